"""Judge a request after a crash of a task or of the web server, or without any fault. It owes all its effects, once."""

from collections.abc import Iterator, Sequence
from dataclasses import replace

from celery_accounting.effects.record import Action, EffectKind
from celery_proof.proof.compare.request import ObservedRequest
from celery_proof.proof.judge.crash_causes import explain_hold, find_crash_cause
from celery_proof.proof.judge.crash_outcome import (
    ComparedState,
    has_ended_well,
    has_expired_in_hold,
    judge_branch,
    judge_other_tasks,
    judge_request,
    was_restarted,
)
from celery_proof.proof.judge.excuses import has_left_work, list_changes
from celery_proof.proof.judge.model import Analysis, TrialVerdict
from celery_proof.proof.judge.repeats import explain_avoidable_repeat
from celery_proof.proof.model.evidence import Crash, RequestState
from celery_proof.proof.model.harm import Harm, HarmKind, describe_differences, share_missing_effects
from celery_proof.proof.model.mechanism import Mechanism, classify_loss, classify_repeat
from celery_proof.proof.model.points import CrashPoint, Deviation, EffectDifference
from celery_proof.proof.model.recording import OwnedEffect
from experimento.account.outcomes import Ending, Outcome
from experimento.causes import effects
from experimento.causes.crashed import OTHER_CONTENT, UNCOUNTED_REPEAT
from experimento.causes.discarded import EXPIRED, OUTLAST_HOLD
from experimento.causes.duplicates import NOT_IDEMPOTENT
from experimento.causes.endings import describe_ending
from experimento.causes.findings import Finding
from experimento.causes.model import UNDECIDED, Fact

_CERTAIN = (HarmKind.LOST, HarmKind.FAILED, HarmKind.REPEATED)


def compare_whole_request(analysis: Analysis, request: ObservedRequest) -> Analysis:
    differences = request.compare(analysis.evidence.crash, excused=analysis.excused_names)
    return replace(analysis, differences=differences, taken_over=request.list_taken_over())


def decide(analysis: Analysis) -> TrialVerdict:
    """Return the harms of a crash, each with its cause and its mechanism."""
    evidence = analysis.evidence
    crash = evidence.crash
    state = _combine_state(analysis)
    branch_kind = judge_branch(crash, state)
    if evidence.state is None and analysis.extra_runs:
        branch_kind = HarmKind.RAN_TWICE
    kind = judge_request(branch_kind, state)
    harms = _list_harms(crash, state, branch_kind, evidence.tolerated_hold)
    if evidence.was_retried_by_tick:  # a held tick delays no work beyond the next one
        harms = [harm for harm in harms if harm.kind is not HarmKind.DELAYED]
    return TrialVerdict(
        kind,
        share_missing_effects(harms, analysis.differences),
        effects=[*analysis.select(Deviation.MISSING, Deviation.REPEATED), *state.doubts],
        is_counted=state.is_decided,
        why=_explain_unknown(branch_kind, state) if kind is HarmKind.UNDECIDED else "",
        others=judge_other_tasks(crash, state),
        stray_files=_list_stray_files(analysis),
        was_taken_over=crash.point.task in state.taken_over and state.has_all_effects and state.effects != 0,
    )


def may_be_relayed(analysis: Analysis) -> bool:
    """Return whether effects are missing although Celery did its part, so that a relay may still supply them."""
    state = replace(_combine_state(analysis), taken_over=())
    return bool(analysis.missing) and has_ended_well(analysis.evidence.crash, state)


def _combine_state(analysis: Analysis) -> ComparedState:
    """A request whose web server died has no id, and so no account. Only its effects decide."""
    evidence = analysis.evidence
    state = evidence.state or RequestState((), Ending(Outcome.DONE))
    differences = analysis.differences if evidence.observation else None
    repeats = analysis.select(Deviation.REPEATED)
    return ComparedState(
        **vars(state),
        differences=differences,
        taken_over=analysis.taken_over,
        do_effects_decide=_do_effects_decide(analysis, state),
        repeat_mechanisms={repeat: explain_avoidable_repeat(repeat, analysis) for repeat in repeats},
    )


def _do_effects_decide(analysis: Analysis, state: RequestState) -> bool:
    """Return whether a tick followed the crash, or the task loops without ever doing its work.

    A tick marks a row and publishes its mail. If Celery drops that mail's task, its settings are still to blame.
    """
    if analysis.missing:
        return analysis.evidence.was_retried_by_tick or analysis.evidence.is_looping
    return analysis.evidence.next_tick is not None and state.effects != 0


def _list_stray_files(analysis: Analysis) -> list[OwnedEffect] | None:
    """Return one new file for each site; None if the request was answered, or left any work."""
    if not analysis.evidence.is_unanswered or has_left_work(analysis.effects, analysis):
        return None
    files: dict[str, OwnedEffect] = {}
    for change in list_changes(analysis.effects, analysis):
        if change.effect.action is Action.REMOVE:  # such as the first name of a file that was renamed
            files.pop(change.effect.item, None)
        elif change.effect.kind is EffectKind.FILE:
            files.setdefault(change.effect.item, change)
    return list({file.site: file for file in files.values()}.values())


def _list_harms(crash: Crash, state: ComparedState, branch_kind: HarmKind, tolerated_hold: float) -> list[Harm]:
    effect_harms = list(_explain_effects(crash, state))
    # A harm with effects names their source lines, so it replaces a general repeat or doubt.
    replaced_kinds = {harm.kind for harm in effect_harms} - {HarmKind.LOST}
    harms = [harm for harm in _explain_crashed_branch(crash, state, branch_kind) if harm.kind not in replaced_kinds]
    harms += effect_harms
    for branch in state.others:
        if branch.harm in _CERTAIN:
            harms += _adopt_findings(branch.findings, branch.harm, crash, state)
    if branch_kind in (HarmKind.LOST, HarmKind.FAILED):
        return _explain_deploy(crash, state, harms) or harms
    harms += explain_hold(crash, tolerated_hold)
    return _explain_deploy(crash, state, harms) + harms


def _explain_crashed_branch(crash: Crash, state: ComparedState, kind: HarmKind) -> list[Harm]:
    """Return the cause of the crashed branch's outcome. A rule for crashes takes precedence over the account."""
    if kind is HarmKind.RAN_TWICE and not state.is_decided:
        return [Harm.blame(HarmKind.UNDECIDED, crash.point, UNCOUNTED_REPEAT.blame(Fact("uncounted")))]
    if kind is HarmKind.LOST and has_expired_in_hold(crash, state):
        expiry = EXPIRED.blame(Fact.of("expired_in_hold", seconds=crash.held), remedy=OUTLAST_HOLD)
        return [Harm.blame(kind, crash.point, expiry)]
    if crash.task and kind in _CERTAIN:
        if case := find_crash_cause(crash, state, kind):
            return [Harm.blame(kind, crash.point, case)]
    elif crash.task and kind is not HarmKind.UNDECIDED:  # it survived its crash
        return []
    return _adopt_findings(state.findings, kind, crash, state)


def _adopt_findings(findings: Sequence[Finding], kind: HarmKind, crash: Crash, state: ComparedState) -> list[Harm]:
    """Return the harms that the account found in a branch. If it found none, a certain harm has no known cause."""
    if not findings and kind in _CERTAIN:
        return [Harm.blame(kind, crash.point, UNDECIDED.blame())]
    return [Harm.from_finding(finding, crash.point, judge_other_tasks(crash, state)) for finding in findings]


def _explain_deploy(crash: Crash, state: ComparedState, harms: Sequence[Harm]) -> list[Harm]:
    """Return the harm that blames a faulty deploy for the first of `harms` that is decided, or an empty list."""
    kind = next((harm.kind for harm in harms if harm.kind is not HarmKind.UNDECIDED), None)
    if not (kind and crash.deploy and crash.worker):
        return []
    case = crash.deploy.blame(crash.worker, was_interrupted=not crash.has_returned)
    if not case:
        return []
    repeats = [effect for effect in state.list_differences(Deviation.REPEATED) if effect.task == crash.point.task]
    return [Harm.blame(kind, crash.point, case, repeats if kind is HarmKind.REPEATED else ())]


def _explain_effects(crash: Crash, state: ComparedState) -> Iterator[Harm]:
    """Yield the harms of the differing effects.

    A task that was lost or failed already explains the missing ones. If it ran only once, it repeated no unseen one.
    """
    missing = state.list_differences(Deviation.MISSING)
    if missing and has_ended_well(crash, state):
        yield _explain_missing(crash.point, missing)
    yield from _explain_repeats(crash.point, state)
    doubts = state.doubts
    if judge_branch(crash, state) in (HarmKind.LOST, HarmKind.FAILED) and not was_restarted(crash, state.events):
        doubts = [doubt for doubt in doubts if (doubt.deviation, doubt.task) != (Deviation.UNSEEN, crash.point.task)]
    yield from _explain_doubts(crash.point, doubts)


def _explain_missing(point: CrashPoint, missing: Sequence[EffectDifference]) -> Harm:
    is_web = point.trial.hits_web
    cause = effects.SPLIT_REQUEST if is_web else effects.HALF_DONE
    if is_web and point.effect and point.effect.follows_early_publication:
        mechanism = Mechanism.EARLY_PUBLICATION
    elif missing[0].is_partial_total:
        mechanism = Mechanism.TOTAL_IN_MEMORY
    elif not is_web and point.effect and point.effect.follows_lock:
        mechanism = Mechanism.DEAD_LOCK_HOLDER
    else:
        mechanism = classify_loss(missing[0].kind, is_web=is_web)
    case = cause.blame(*describe_differences(missing))
    return Harm.blame(HarmKind.LOST, point, case, missing, mechanism)


def _explain_repeats(point: CrashPoint, state: ComparedState) -> Iterator[Harm]:
    """Yield one harm for each task and mechanism."""
    groups: dict[tuple[str, Mechanism], list[EffectDifference]] = {}
    for repeat in state.list_differences(Deviation.REPEATED):
        mechanism = state.repeat_mechanisms.get(repeat) or classify_repeat(repeat.kind)
        groups.setdefault((repeat.task, mechanism), []).append(repeat)
    for (_task, mechanism), group in groups.items():
        case = NOT_IDEMPOTENT.blame(*describe_differences(group))
        yield Harm.blame(HarmKind.REPEATED, point, case, group, mechanism)


def _explain_doubts(point: CrashPoint, doubts: Sequence[EffectDifference]) -> Iterator[Harm]:
    """Yield one harm for the effects with other content, and one for the remaining doubts."""
    altered = [doubt for doubt in doubts if doubt.deviation is Deviation.ALTERED]
    uncounted = [doubt for doubt in doubts if doubt.deviation is not Deviation.ALTERED]
    for cause, group in ((OTHER_CONTENT, altered), (UNCOUNTED_REPEAT, uncounted)):
        if group:
            case = cause.blame(*describe_differences(group))
            yield Harm.blame(HarmKind.UNDECIDED, point, case, group)


def _explain_unknown(branch_outcome: HarmKind, state: ComparedState) -> str:
    """Describe the ending of the branch that leaves a request unknown; "" if only its effects are in doubt."""
    if branch_outcome is HarmKind.UNDECIDED:
        return describe_ending(state.ending, None)
    for branch in state.others:
        if branch.harm:
            return describe_ending(branch.ending, None)
    return ""
