"""The one path from a trial's evidence to its harms, and from those to the row that a diagnosis stores."""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

from celery_accounting.faults import MAX_ATTEMPTS, FaultEventKind
from comun.i18n.language import _
from experimento.causes.catalogue import Diagnosis
from experimento.causes.effects import BREAKS_LATER_REQUESTS
from experimento.causes.findings import Finding
from experimento.causes.model import Fact
from experimento.proof.compare.bookkeeping import find_payments
from experimento.proof.compare.request import ObservedRequest
from experimento.proof.compare.usual import UsualRequest
from experimento.proof.judge import crash_policy, error_policy, late_write_policy, overlap_policy
from experimento.proof.judge.continuation import add_stale_locks, blame_held_locks, blame_long_claim, may_claim_lapse
from experimento.proof.judge.doubts import add_doubts
from experimento.proof.judge.excuses import excuse_differences, list_excused
from experimento.proof.judge.handling import separate_handlers
from experimento.proof.judge.model import Analysis, Verdict
from experimento.proof.judge.rating import rate_verdict
from experimento.proof.judge.totals import add_partial_totals
from experimento.proof.model.evidence import Evidence
from experimento.proof.model.harm import Harm, HarmKind, share_missing_effects
from experimento.proof.model.points import Doubt, EffectDifference
from experimento.proof.model.row import CrashOutcome, CrashRow, ErrorResult, choose_worst
from experimento.proof.model.severity import Occasion, Rating


class Policy(NamedTuple):
    """What a request owes after one kind of fault."""

    compare: Callable[[Analysis, ObservedRequest], Analysis]  # adds the differences
    decide: Callable[[Analysis], Verdict]


CRASH_POLICY = Policy(crash_policy.compare_whole_request, crash_policy.decide)
ERROR_POLICY = Policy(separate_handlers, error_policy.decide)
OVERLAP_POLICY = Policy(overlap_policy.compare_with_sequence, overlap_policy.decide)
LATE_WRITE_POLICY = Policy(late_write_policy.compare_orders, late_write_policy.decide)


def choose_policy(evidence: Evidence) -> Policy:
    """Return the policy for a trial's kind of fault. A request without a fault is judged like a crashed one."""
    if evidence.overlap:
        return LATE_WRITE_POLICY if evidence.point.trial.hits_web else OVERLAP_POLICY
    return ERROR_POLICY if evidence.point.trial.spec.is_error else CRASH_POLICY


def judge(evidence: Evidence, policy: Policy, usual: UsualRequest | None) -> Verdict:
    """Return the harms of a trial. `usual` is None if the workers record no effects."""
    was_observed = evidence.state or (evidence.observation and usual)
    has_tick_ended = evidence.next_tick is None or evidence.next_tick.has_ended
    if not (was_observed and evidence.has_ended and has_tick_ended):
        analysis = Analysis(evidence)
        verdict = Verdict(HarmKind.UNDECIDED, why=evidence.why or _("alguna de sus tareas no terminó"))
    else:
        analysis = analyze(evidence, policy, usual)
        verdict = replace(policy.decide(analysis), excused=list_excused(analysis))
        doubted = add_doubts(analysis)
        may_hide_harm = len(doubted.differences) > len(analysis.differences) or verdict.kind is HarmKind.LOCKED
        if (verdict.harms or may_hide_harm) and doubted.differences != list(analysis.differences):
            verdict = replace(policy.decide(doubted), excused=verdict.excused, worst_case=verdict)
    verdict = blame_long_claim(verdict, analysis, usual)
    verdict = add_stale_locks(verdict, evidence)
    verdict = blame_held_locks(verdict, analysis, usual)
    # The later requests did not wait for the claim either.
    is_wait_to_blame = analysis.may_claim_lapse and verdict.worst_case is not None
    if evidence.is_blamed_for_later_failure and not is_wait_to_blame:
        case = BREAKS_LATER_REQUESTS.blame(Fact.of("later_failed", why=evidence.later_failure))
        harms = [*verdict.harms, Harm.blame(HarmKind.FAILED, evidence.point, case)]
        verdict = replace(verdict, harms=harms, worst_case=None)
    return rate_verdict(verdict, analysis, usual)


def analyze(evidence: Evidence, policy: Policy, usual: UsualRequest | None) -> Analysis:
    """Compare a trial's request with the baselines, and take out the differences that a rule excuses."""
    if usual is None or evidence.observation is None:
        return Analysis(evidence)
    request = ObservedRequest(usual, evidence.observation)
    analysis = Analysis(
        evidence,
        request.recording.effects,
        usual.reference.recordings,
        usual.ignored_effects,
        request.count_extra_runs(evidence.crash),
        is_failed_by_sweeper=request.share.is_failed_by_sweeper,
        is_closed_by_sweeper=request.share.is_closed_by_sweeper,
        declared=usual.declared,
        payments=usual.payments | find_payments(request.recording.effects, usual.declared),
    )
    analysis = replace(analysis, may_claim_lapse=may_claim_lapse(analysis, usual))
    if evidence.rerun:
        after_rerun = replace(evidence, observation=evidence.rerun, rerun=None)
        analysis = replace(analysis, rerun=analyze(after_rerun, policy, usual))
    analysis = excuse_differences(policy.compare(analysis, request))
    if analysis.excused_names:  # a repeat hides lesser differences, such as another total beside `attempts + 1`
        analysis = excuse_differences(policy.compare(analysis, request))
    return analysis if evidence.overlap else add_partial_totals(analysis)


def judge_trial(evidence: Evidence, usual: UsualRequest | None) -> CrashRow:
    """Judge a trial by the policy of its fault, and return its row."""
    row = make_row(judge(evidence, choose_policy(evidence), usual), evidence, usual)
    if evidence.stands_in_for:
        return replace(row, point=evidence.stands_in_for, shared_with=row.point, seconds=0.0, excused=())
    return row


def make_row(verdict: Verdict, evidence: Evidence, usual: UsualRequest | None) -> CrashRow:
    """Return a verdict with the released codes and keys. The reports and the JUnit cases read only this."""
    outcome = verdict.kind.row_outcome
    if any(harm.cause is Diagnosis.BREAKS_LATER_REQUESTS for harm in verdict.harms):
        outcome = choose_worst([outcome, CrashOutcome.FAILED])
    files = usual.describe_effects(verdict.stray_files or ()) if usual and outcome is CrashOutcome.ONCE else []
    requests = [evidence.request] if evidence.request else []
    depends_on_kept_key = any(effect.doubt is Doubt.KEPT_KEY for effect in verdict.effects)
    return CrashRow(
        evidence.point,
        outcome,
        evidence.request,
        held=evidence.crash.held,
        is_stranded=evidence.crash.is_stranded,
        is_counted=verdict.is_counted,
        why=verdict.why,
        seconds=evidence.seconds,
        diagnoses=tuple(harm.to_document(verdict.effects) | {"requests": requests} for harm in verdict.harms),
        others={task: kind.row_outcome for task, kind in verdict.others.items()},
        effects=tuple(verdict.effects),
        is_compared=evidence.observation is not None or not evidence.has_ended,
        sent_at=evidence.sent_at,
        is_void=verdict.stray_files == [],
        breaks_later_requests=bool(evidence.later_failure),
        leftovers=tuple(replace(file, target=evidence.file_paths.get(file.site) or file.target) for file in files),
        needed_later_request=evidence.awaited_later_request and not verdict.effects,
        error=_describe_error(verdict, evidence, usual),
        excused=tuple(verdict.excused),
        expired_keys=tuple(evidence.expired_keys),
        kept_keys=tuple(evidence.kept_keys) if depends_on_kept_key else (),
        worst_case=make_row(verdict.worst_case, evidence, usual) if verdict.worst_case else None,
        next_tick=evidence.next_tick,
        doubt_rating=verdict.doubt_rating,
        overlap=overlap_policy.summarize_overlap(verdict, evidence),
    )


def add_baseline_harms(row: CrashRow, findings: Iterable[Finding], missing: Sequence[EffectDifference]) -> CrashRow:
    """Give the one row of all the requests without a fault their merged findings and missing effects."""
    harms = share_missing_effects([Harm.from_finding(finding, row.point) for finding in findings], missing)
    harms = [replace(harm, rating=Rating(Occasion.NO_FAULT)) for harm in harms]
    return replace(row, diagnoses=tuple(harm.to_document(missing) for harm in harms), effects=tuple(missing))


def _describe_error(verdict: Verdict, evidence: Evidence, usual: UsualRequest | None) -> ErrorResult | None:
    outcome = verdict.kind.error_outcome
    if not (outcome and usual and evidence.fault_log and evidence.has_ended):
        return None
    attempts = max(evidence.failed_attempts, MAX_ATTEMPTS) if evidence.is_endless else evidence.failed_attempts
    left = tuple(usual.describe_effects(verdict.left))
    return ErrorResult(
        outcome,
        attempts,
        evidence.skipped_wait,
        evidence.failure,
        left,
        evidence.rerun_at,
        evidence.failed_handler,
        exception=evidence.find_in_log(FaultEventKind.RAISED),
        time_limit=evidence.find_in_log(FaultEventKind.LIMIT_REACHED),
        callback_exception=evidence.find_in_log(FaultEventKind.CALLBACK_RAISED),
    )
