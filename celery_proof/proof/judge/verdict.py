"""Take a trial from its evidence to its verdict, and from that to the row that a diagnosis stores.

This is the judge's entry point, for live and stored trials alike. The package's docstring defines the terms.
"""

from collections.abc import Callable, Iterable, Sequence
from dataclasses import replace
from typing import NamedTuple

from celery_accounting.faults import MAX_ATTEMPTS, FaultEventKind
from celery_proof.proof.compare.bookkeeping import find_payments
from celery_proof.proof.compare.request import ObservedRequest
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.judge import crash_policy, error_policy, late_write_policy, overlap_policy, redelivery_policy
from celery_proof.proof.judge.continuation import may_claim_lapse
from celery_proof.proof.judge.doubts import add_doubts
from celery_proof.proof.judge.excusing import excuse_differences, list_excused
from celery_proof.proof.judge.handling import separate_handlers
from celery_proof.proof.judge.held_claims import add_stale_locks, blame_held_locks, blame_long_claim
from celery_proof.proof.judge.model import Analysis, TrialVerdict
from celery_proof.proof.judge.rating import rate_verdict
from celery_proof.proof.judge.totals import add_partial_totals
from celery_proof.proof.model.evidence import Evidence
from celery_proof.proof.model.harm import Harm, HarmKind, share_missing_effects
from celery_proof.proof.model.points import Doubt, EffectDifference, RequestEffect
from celery_proof.proof.model.row import CrashOutcome, CrashRow, ErrorOutcome, ErrorResult, choose_worst
from celery_proof.proof.model.severity import Occasion, Rating
from comun.i18n.language import _
from experimento.causes.catalogue import Diagnosis
from experimento.causes.effects import BREAKS_LATER_REQUESTS, RESET_SESSION
from experimento.causes.findings import Finding
from experimento.causes.model import Fact


class Policy(NamedTuple):
    """What a request owes after one kind of fault."""

    compare: Callable[[Analysis, ObservedRequest], Analysis]  # adds the differences
    decide: Callable[[Analysis], TrialVerdict]


CRASH_POLICY = Policy(crash_policy.compare_whole_request, crash_policy.decide)
ERROR_POLICY = Policy(separate_handlers, error_policy.decide)
OVERLAP_POLICY = Policy(redelivery_policy.compare_overlap, overlap_policy.decide)
LATE_WRITE_POLICY = Policy(late_write_policy.compare_orders, late_write_policy.decide)


def judge_trial(evidence: Evidence, usual: UsualRequest | None) -> CrashRow:
    """Return the report's row for a trial. `usual` has the baselines, and is None if the workers record no effects."""
    policy = choose_policy(evidence)
    verdict = judge(evidence, policy, usual)
    row = replace(make_row(verdict, evidence, usual), needs_result=True)
    if evidence.stands_in_for:  # that point was skipped, and borrows the result of this harmless trial
        return replace(row, point=evidence.stands_in_for, shared_with=row.point, seconds=0.0, excused=())
    return row


def choose_policy(evidence: Evidence) -> Policy:
    """Return the policy for a trial's kind of fault. A request without a fault is judged like a crashed one."""
    if evidence.overlap:
        return LATE_WRITE_POLICY if evidence.point.trial.hits_web else OVERLAP_POLICY
    return ERROR_POLICY if evidence.point.trial.spec.is_error else CRASH_POLICY


def judge(evidence: Evidence, policy: Policy, usual: UsualRequest | None) -> TrialVerdict:
    """Return the verdict of a trial: its harms, each with its severity."""
    if _was_observed_to_end(evidence, usual):
        analysis = analyze(evidence, policy, usual)
        verdict = _decide_with_doubts(analysis, policy)
    else:
        analysis = Analysis(evidence)
        verdict = TrialVerdict(HarmKind.UNDECIDED, why=evidence.why or _("alguna de sus tareas no terminó"))
    verdict = blame_long_claim(verdict, analysis, usual)
    verdict = add_stale_locks(verdict, evidence)
    verdict = blame_held_locks(verdict, analysis, usual)
    verdict = _add_later_failure(verdict, analysis)
    return rate_verdict(verdict, analysis, usual)


def _was_observed_to_end(evidence: Evidence, usual: UsualRequest | None) -> bool:
    """Return whether all of a trial's tasks ended, and left Celery's records or effects to judge them by."""
    if not evidence.has_ended:
        return False
    if evidence.next_tick and not evidence.next_tick.has_ended:
        return False
    can_compare_effects = evidence.observation is not None and usual is not None
    return can_compare_effects or evidence.state is not None


def analyze(evidence: Evidence, policy: Policy, usual: UsualRequest | None) -> Analysis:
    """Return how a trial's request differs from the baselines, without the differences that a rule excuses."""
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
        bookkeeping=usual.bookkeeping,
    )
    analysis = replace(analysis, may_claim_lapse=may_claim_lapse(analysis, usual))
    if evidence.rerun:  # the proof ran the failed task once more, to see whether it was stuck
        after_rerun = replace(evidence, observation=evidence.rerun, rerun=None)
        analysis = replace(analysis, rerun=analyze(after_rerun, policy, usual))
    analysis = excuse_differences(policy.compare(analysis, request))
    if analysis.excused_names:
        # An excused `attempts + 1` may have hidden a wrong total in the same write. Compare again without it.
        analysis = excuse_differences(policy.compare(analysis, request))
    return analysis if evidence.overlap else add_partial_totals(analysis)


def _decide_with_doubts(analysis: Analysis, policy: Policy) -> TrialVerdict:
    """Return the policy's verdict. If a rule of `doubts` applies, decide again and keep the first as `worst_case`.

    A retry sends the same `PATCH` twice. That is undecided, and a repeat in the worst case.
    """
    verdict = replace(policy.decide(analysis), excused=list_excused(analysis))
    with_doubts = add_doubts(analysis)
    if with_doubts.differences == list(analysis.differences):
        return verdict
    has_new_differences = len(with_doubts.differences) > len(analysis.differences)
    may_hide_harm = has_new_differences or verdict.kind is HarmKind.LOCKED
    if verdict.harms or may_hide_harm:
        return replace(policy.decide(with_doubts), excused=verdict.excused, worst_case=verdict)
    return verdict  # a result that is harmless even in the worst case needs no doubt


def _add_later_failure(verdict: TrialVerdict, analysis: Analysis) -> TrialVerdict:
    """Return the verdict with one more harm, if the fault made later requests fail through data or a process."""
    evidence = analysis.evidence
    if not evidence.is_blamed_for_later_failure:
        return verdict
    is_in_doubt = verdict.worst_case is not None
    if is_in_doubt and analysis.may_claim_lapse:
        return verdict  # they may have failed only because the proof did not wait for the claim to lapse
    failure = Fact.of("later_failed", why=evidence.later_failure)
    if evidence.was_cured_by_restart:
        case = BREAKS_LATER_REQUESTS.blame(failure, Fact("cured_by_restart"), remedy=RESET_SESSION)
    else:
        case = BREAKS_LATER_REQUESTS.blame(failure)
    harm = Harm.blame(HarmKind.FAILED, evidence.point, case)
    return replace(verdict, harms=[*verdict.harms, harm], worst_case=None)


def make_row(verdict: TrialVerdict, evidence: Evidence, usual: UsualRequest | None) -> CrashRow:
    """Return a verdict as the row that a diagnosis stores. The reports and the JUnit cases read only this."""
    outcome = verdict.kind.row_outcome
    if any(harm.cause is Diagnosis.BREAKS_LATER_REQUESTS for harm in verdict.harms):
        outcome = choose_worst([outcome, CrashOutcome.FAILED])
    stray_files = _describe_stray_files(verdict, evidence, usual) if outcome is CrashOutcome.ONCE else ()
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
        is_compared=evidence.has_ended and evidence.observation is not None,
        never_ended=not evidence.has_ended,
        is_looping=evidence.is_looping,
        sent_at=evidence.sent_at,
        is_void=verdict.stray_files == [],  # it got no response, and left not even a file
        breaks_later_requests=bool(evidence.later_failure),
        leftovers=stray_files,
        needed_later_request=evidence.awaited_later_request and not verdict.effects,
        error=_describe_error(verdict, evidence, usual),
        excused=tuple(verdict.excused),
        expired_keys=tuple(evidence.expired_keys),
        kept_keys=tuple(evidence.kept_keys) if depends_on_kept_key else (),
        worst_case=make_row(verdict.worst_case, evidence, usual) if verdict.worst_case else None,
        next_tick=evidence.next_tick,
        doubt_rating=verdict.doubt_rating,
        overlap=overlap_policy.summarize_overlap(verdict, evidence),
        was_taken_over=verdict.was_taken_over,
    )


def add_baseline_harms(row: CrashRow, findings: Iterable[Finding], missing: Sequence[EffectDifference]) -> CrashRow:
    """Return the row "no crash" with the findings and the missing effects of all the requests without a fault."""
    harms = share_missing_effects([Harm.from_finding(finding, row.point) for finding in findings], missing)
    harms = [replace(harm, rating=Rating(Occasion.NO_FAULT)) for harm in harms]
    return replace(row, diagnoses=tuple(harm.to_document(missing) for harm in harms), effects=tuple(missing))


def _describe_stray_files(
    verdict: TrialVerdict, evidence: Evidence, usual: UsualRequest | None
) -> tuple[RequestEffect, ...]:
    """Return the files that an unanswered request left, each with its real path if the proof found that."""
    if usual is None:
        return ()
    files = usual.describe_effects(verdict.stray_files or ())
    return tuple(replace(file, target=evidence.file_paths.get(file.site) or file.target) for file in files)


def _describe_error(verdict: TrialVerdict, evidence: Evidence, usual: UsualRequest | None) -> ErrorResult | None:
    """Return what a row says about its injected error; None if there was none, or it could not be judged."""
    if not evidence.fault_log:
        return None
    if not evidence.has_ended:
        return None
    outcome = verdict.kind.error_outcome
    if outcome is None or usual is None:
        return None
    attempts = evidence.failed_attempts
    if outcome is ErrorOutcome.ENDLESS:  # that row counts the retries, also those in which nothing was made to fail
        attempts = max(attempts, MAX_ATTEMPTS)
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
        callback_exception=evidence.handler_exception,
    )
