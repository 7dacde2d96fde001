"""Name the causes and remedies of a crash's outcome, and build its row."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from comun.secrets import mask
from experimento.account.outcomes import Outcome
from experimento.causes import effects
from experimento.causes.catalogue import DIAGNOSES, Remedy, find_crash_cause
from experimento.causes.crashed import OTHER_CONTENT, UNCOUNTED_REPEAT
from experimento.causes.duplicates import NOT_IDEMPOTENT
from experimento.causes.endings import describe_ending
from experimento.causes.findings import Finding, to_document
from experimento.causes.held import explain_hold
from experimento.causes.model import UNDECIDED, Advice, Case, CrashFacts, Fact
from experimento.causes.uncommitted import PUBLISH_ON_COMMIT
from experimento.journal.deliveries import Deliveries, is_final_failure
from experimento.journal.tasks import SECOND
from experimento.proof.judge.crash_outcome import (
    Aftermath,
    Crash,
    has_ended_well,
    judge_crash,
    judge_other_tasks,
    judge_request,
    was_restarted,
)
from experimento.proof.model.points import CrashOutcome, CrashPoint, CrashRow, Deviation, EffectDifference, choose_worst

_MAX_FACTS = 5  # the most effects that one finding names
_FINDING_OUTCOMES = {
    CrashOutcome.LOST: Outcome.LOST,
    CrashOutcome.FAILED: Outcome.FAILED,
    CrashOutcome.EFFECT_TWICE: Outcome.EFFECT_TWICE,
}


def make_row(crash: Crash, aftermath: Aftermath, request: str, *, tolerated_hold: float = 0.0) -> CrashRow:
    """Return the row of a request that has come to rest. A hold of up to `tolerated_hold` seconds is no harm."""
    branch_outcome = judge_crash(crash, aftermath)
    outcome = judge_request(branch_outcome, aftermath)
    findings = _explain_crash(crash, aftermath, branch_outcome, tolerated_hold)
    why = _explain_unknown(branch_outcome, aftermath) if outcome is CrashOutcome.UNKNOWN else ""
    harmed_effects = aftermath.list_differences(Deviation.MISSING, Deviation.REPEATED)
    return CrashRow(
        crash.point,
        outcome,
        request,
        held=crash.held,
        is_stranded=crash.is_stranded,
        is_counted=aftermath.is_decided,
        why=why,
        diagnoses=tuple(to_document(replace(finding, requests=(request,))) for finding in findings),
        others=judge_other_tasks(crash, aftermath),
        effects=(*harmed_effects, *aftermath.doubts),
        is_compared=aftermath.differences is not None,
    )


def blame_later_failure(row: CrashRow, why: str) -> CrashRow:
    """Add to a row that the requests after its crash failed, although they were not crashed."""
    evidence = Fact.of("later_failed", why=mask(why).rstrip("."))
    finding = make_finding(row.point.task, effects.BREAKS_LATER_REQUESTS.blame(evidence), Outcome.FAILED)
    return replace(
        row,
        outcome=choose_worst([row.outcome, CrashOutcome.FAILED]),
        diagnoses=(*row.diagnoses, to_document(finding)),
        breaks_later_requests=True,
    )


def _explain_unknown(branch_outcome: CrashOutcome, aftermath: Aftermath) -> str:
    """Describe the ending of the branch that leaves a request unknown; "" if only its effects are in doubt."""
    if branch_outcome is CrashOutcome.UNKNOWN:
        return describe_ending(aftermath.ending, None)
    for branch in aftermath.others:
        if branch.harm:
            return describe_ending(branch.ending, None)
    return ""


def _explain_crash(crash: Crash, aftermath: Aftermath, outcome: CrashOutcome, tolerated_hold: float) -> list[Finding]:
    """Return all the findings of a crash; none if it did no harm. `outcome` covers only the crashed branch."""
    branch_findings = _explain_crashed_branch(crash, aftermath, outcome)
    effect_findings = explain_effects(crash.point, aftermath, is_loss_explained=not has_ended_well(crash, aftermath))
    # A finding about an effect names its source line, so it replaces a general finding of a repeat or a doubt.
    replaced_outcomes = {finding.outcome for finding in effect_findings} - {Outcome.LOST.value}
    findings = [finding for finding in branch_findings if finding.outcome not in replaced_outcomes]
    findings += effect_findings
    findings += _explain_other_branches(crash, aftermath)
    if outcome in (CrashOutcome.LOST, CrashOutcome.FAILED):
        return _explain_deploy(crash, findings) or findings
    findings += _explain_hold(crash, tolerated_hold)
    return _explain_deploy(crash, findings) + findings


def _explain_crashed_branch(crash: Crash, aftermath: Aftermath, outcome: CrashOutcome) -> Sequence[Finding]:
    """Return the cause of the crashed branch's outcome. A rule for crashes takes precedence over the account."""
    task_name = crash.point.task
    if outcome is CrashOutcome.RAN_TWICE and not aftermath.is_decided:
        return [make_finding(task_name, UNCOUNTED_REPEAT.blame(Fact("uncounted")), Outcome.INCOMPLETE)]
    harm = _FINDING_OUTCOMES.get(outcome)
    if harm is None:
        has_survived_crash = bool(crash.task) and outcome is not CrashOutcome.UNKNOWN
        return [] if has_survived_crash else aftermath.findings
    if crash.task:
        case = find_crash_cause(_collect_facts(crash, aftermath), harm)
        if case:
            return [make_finding(task_name, case, harm)]
    return aftermath.findings or [make_finding(task_name, UNDECIDED.blame(), harm)]


def _explain_other_branches(crash: Crash, aftermath: Aftermath) -> Iterator[Finding]:
    """Yield the account's findings for each other branch that was harmed, or an undecided one if it has none."""
    for branch in aftermath.others:
        if branch.harm in _FINDING_OUTCOMES:
            harm = _FINDING_OUTCOMES[branch.harm]
            yield from branch.findings or [make_finding(crash.point.task, UNDECIDED.blame(), harm)]


def _explain_hold(crash: Crash, tolerated_hold: float) -> list[Finding]:
    harmful_hold = crash.held if crash.held > tolerated_hold else 0.0
    cases = explain_hold(crash.worker, crash.time / SECOND, held=harmful_hold, is_stranded=crash.is_stranded)
    return [make_finding(crash.point.task, case, Outcome.UNDER_WAY) for case in cases]


def _explain_deploy(crash: Crash, findings: Sequence[Finding]) -> list[Finding]:
    """Return the finding that blames a faulty deploy for the first harm among `findings`, or an empty list."""
    harms = [finding for finding in findings if finding.outcome != Outcome.INCOMPLETE.value]
    if not (harms and crash.deploy and crash.worker):
        return []
    case = crash.deploy.blame(crash.worker, was_interrupted=not crash.has_returned)
    if not case:
        return []
    return [make_finding(crash.point.task, case, Outcome(harms[0].outcome))]


def explain_effects(point: CrashPoint, aftermath: Aftermath, *, is_loss_explained: bool) -> list[Finding]:
    """Return the findings about missing, repeated and doubtful effects.

    With `is_loss_explained`, a lost or failed task already accounts for the missing effects.
    """
    findings = []
    missing = aftermath.list_differences(Deviation.MISSING)
    if missing and not is_loss_explained:
        findings.append(_explain_missing(point, missing))
    findings += _explain_repeats(aftermath.list_differences(Deviation.REPEATED))
    findings += _explain_doubts(point, aftermath.doubts)
    return findings


def _explain_missing(point: CrashPoint, missing: Sequence[EffectDifference]) -> Finding:
    is_web = point.trial.hits_web
    cause = effects.SPLIT_REQUEST if is_web else effects.HALF_DONE
    if is_web and point.effect and point.effect.follows_early_publication:
        remedy = PUBLISH_ON_COMMIT
    elif not is_web and point.effect and point.effect.follows_lock:
        remedy = effects.OUTLAST_LOCK
    else:
        remedy = effects.advise_on_loss(missing[0].kind, is_web=is_web)
    case = cause.blame(*describe_differences(missing), remedy=remedy)
    return make_finding(point.task, case, Outcome.LOST)


def _explain_repeats(repeats: Sequence[EffectDifference]) -> Iterator[Finding]:
    """Yield one finding for each task and remedy."""
    groups: dict[tuple[str, Advice], list[EffectDifference]] = {}
    for repeat in repeats:
        remedy = effects.advise_on_repeat(repeat.kind)
        groups.setdefault((repeat.task, remedy), []).append(repeat)
    for (task_name, remedy), group in groups.items():
        case = NOT_IDEMPOTENT.blame(*describe_differences(group), remedy=remedy)
        yield make_finding(task_name, case, Outcome.EFFECT_TWICE)


def _explain_doubts(point: CrashPoint, doubts: Sequence[EffectDifference]) -> Iterator[Finding]:
    """Yield one finding for the effects with other content, and one for the remaining doubts."""
    altered = [doubt for doubt in doubts if doubt.deviation is Deviation.ALTERED]
    uncounted = [doubt for doubt in doubts if doubt.deviation is not Deviation.ALTERED]
    for cause, group in ((OTHER_CONTENT, altered), (UNCOUNTED_REPEAT, uncounted)):
        if group:
            case = cause.blame(*describe_differences(group))
            yield make_finding(point.task, case, Outcome.INCOMPLETE)


def describe_differences(differences: Sequence[EffectDifference]) -> Iterator[Fact]:
    for difference in differences[:_MAX_FACTS]:
        lines = [line for line in (difference.where, difference.caller) if line]
        yield Fact.of(
            f"effect_{difference.deviation}",
            where=" ← ".join(lines) or difference.task,
            kind=difference.kind.value,
            target=difference.target,
            n=difference.count,
            expected=difference.expected,
        )
        if difference.changed not in ((), (difference.target,)):
            yield Fact.of("effect_left", changed=", ".join(difference.changed))


def _collect_facts(crash: Crash, aftermath: Aftermath) -> CrashFacts:
    return CrashFacts(
        crash.point.trial,
        crash.point.task,
        crash.worker,
        aftermath.ending,
        was_in_pool=crash.point.step.is_in_pool,
        was_cut=crash.was_cut,
        was_restarted=was_restarted(crash, aftermath.events),
        is_dropped=crash.is_dropped,
        rerun_error=_find_rerun_error(crash, aftermath),
    )


def _find_rerun_error(crash: Crash, aftermath: Aftermath) -> str:
    """Return the error with which a task failed when it ran again, if its crashed run had begun; otherwise ""."""
    if not crash.has_begun:
        return ""
    for run in Deliveries(aftermath.events):
        is_rerun = run.task == crash.task and run.start is not None and int(run.start.time) > crash.time
        if is_rerun and run.end and is_final_failure(run.end):
            return mask(run.end.detail)
    return ""


def make_finding(task_name: str, case: Case, outcome: Outcome) -> Finding:
    return Finding(
        diagnosis=DIAGNOSES[case.cause.code],
        outcome=outcome.value,
        count=1,
        remedy=Remedy(case.remedy.code),
        task=task_name,
        evidence=case.evidence,
    )
