"""Decide the outcome of one crash, and its causes.

The account of a request has to guess how far a dead run got. Here that is known, so it corrects the account.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace

from celery_accounting.event import BROADCAST, Event, Kind, Role
from comun.secrets import mask
from experimento.account.evidence import TaskState
from experimento.account.outcomes import Ending, Outcome, Reason
from experimento.causes import effects
from experimento.causes.catalogue import DIAGNOSES, Remedy, find_crash_cause
from experimento.causes.crashed import OTHER_CONTENT, UNCOUNTED_REPEAT
from experimento.causes.deploy import Deploy
from experimento.causes.duplicates import NOT_IDEMPOTENT
from experimento.causes.endings import describe_ending
from experimento.causes.findings import Finding, to_document
from experimento.causes.held import explain_hold
from experimento.causes.model import UNDECIDED, Case, CrashFacts, Fact, Trial
from experimento.causes.uncommitted import PUBLISH_ON_COMMIT
from experimento.journal.deliveries import Deliveries, is_final_failure
from experimento.journal.tasks import SECOND, Stage
from experimento.journal.workers import Worker
from experimento.proof.points import CrashOutcome, CrashPoint, CrashRow, Deviation, EffectDifference
from experimento.proof.steps import CrashStep

_MAX_FACTS = 5  # effects that a finding names
_FINDING_OUTCOMES = {
    CrashOutcome.LOST: Outcome.LOST,
    CrashOutcome.FAILED: Outcome.FAILED,
    CrashOutcome.EFFECT_TWICE: Outcome.EFFECT_TWICE,
}
_BRANCH_OUTCOMES = {Outcome.LOST: CrashOutcome.LOST, Outcome.FAILED: CrashOutcome.FAILED}
_EXPLAIN_MISSING = (CrashOutcome.LOST, CrashOutcome.FAILED, CrashOutcome.UNKNOWN)  # its task did not end well


@dataclass(frozen=True, slots=True)
class Crash:
    """What the suite did to one task, and what it saw then."""

    point: CrashPoint
    task: str = ""  # its id; empty without a crash
    worker: Worker | None = None
    time: int = 0  # when its process was gone, in epoch microseconds
    has_begun: bool = False  # its body
    has_returned: bool = False
    is_dropped: bool = False  # the worker outlived its pool process, and did not requeue the message
    held: float = 0.0  # the visibility timeout that the suite cut short, in seconds
    is_stranded: bool = False  # no running worker would have returned the message after that
    deploy: Deploy | None = None
    returned: Sequence[str] = ()  # the ids of the messages that would have been held

    @property
    def was_cut(self) -> bool:
        """Whether its process was killed, and did not shut down by itself."""
        return self.deploy is None or self.deploy.was_killed

    def has_ended(self, receipt: Event) -> bool:
        """Return whether this crash ended a delivery: any of a killed worker, or that of a killed pool process."""
        is_earlier = (
            self.worker is not None and receipt.process == self.worker.process and int(receipt.time) < self.time
        )
        return is_earlier and (self.point.trial is not Trial.CHILD_KILL or receipt.task == self.task)


@dataclass(frozen=True, slots=True)
class Branch:
    """One of the tasks that a request publishes independently, with its descendants."""

    tasks: Mapping[str, str]  # their names by id
    ending: Ending  # by the journals alone
    findings: Sequence[Finding] = ()

    @property
    def harm(self) -> CrashOutcome | None:
        """Its outcome, unless it did its work."""
        return None if self.ending.fate.is_done else _BRANCH_OUTCOMES.get(self.ending.fate, CrashOutcome.UNKNOWN)


@dataclass(frozen=True, slots=True)
class Aftermath:
    """The evidence about a request that has come to rest. `ending` and `findings` are of the crashed branch."""

    events: Sequence[Event]
    ending: Ending
    findings: Sequence[Finding] = ()  # of the account
    effects: int | None = None  # as a multiple of those expected; None without a witness of effects
    is_counted: bool = False  # a witness would show a second effect
    has_backend: bool = False  # a result backend is among the witnesses
    state: TaskState | None = None  # of the crashed task, in that backend
    others: Sequence[Branch] = ()
    is_sibling: bool = False  # the crashed task does not carry the request's id, so its ending ignores the witnesses
    differences: Sequence[EffectDifference] | None = None  # in the effects that the agent recorded; None without any

    def list_differences(self, *deviations: Deviation) -> list[EffectDifference]:
        return [one for one in self.differences or () if one.deviation in deviations]

    @property
    def doubts(self) -> list[EffectDifference]:
        """What the agent cannot judge, unless a witness counts the effects."""
        doubts = [one for one in self.differences or () if not one.deviation.is_harm]
        return [one for one in doubts if one.is_uncountable or not self.is_counted]

    @property
    def is_whole(self) -> bool:
        """Whether the agent saw every effect of the request without a crash."""
        return self.differences is not None and not self.list_differences(Deviation.MISSING, Deviation.UNSEEN)

    @property
    def is_decided(self) -> bool:
        """Whether a second effect would have been seen, by the agent or by a witness."""
        return (self.is_counted or self.differences is not None) and not self.doubts

    def add_branches(self, crash: Crash, branches: Sequence[Branch]) -> "Aftermath":
        """Return the evidence about all branches. This is that of the first, which carries the request's id."""
        crashed = next((branch for branch in branches if crash.task and crash.task in branch.tasks), branches[0])
        whole = replace(self, others=[branch for branch in branches if branch is not crashed])
        if crashed is not branches[0]:
            whole = replace(whole, has_backend=False, is_sibling=True)  # no client waits for its result
            if crashed.harm or branches[0].harm or self.ending.fate.is_done:  # else only the witnesses object
                whole = replace(whole, ending=crashed.ending, findings=crashed.findings)
        is_explained = any(other.harm in _BRANCH_OUTCOMES.values() for other in whole.others)
        if is_explained and whole.ending.cause is Reason.NO_EFFECT:
            return replace(whole, ending=crashed.ending, findings=crashed.findings, effects=None)
        return whole


def judge_request(own: CrashOutcome, aftermath: Aftermath) -> CrashOutcome:
    """Return the worst of the outcome of the crashed branch, those of the others, and that of the effects."""
    outcomes = {own, *(other.harm for other in aftermath.others if other.harm)}
    if aftermath.list_differences(Deviation.MISSING) and outcomes.isdisjoint(_EXPLAIN_MISSING):
        outcomes.add(CrashOutcome.LOST)
    if aftermath.list_differences(Deviation.REPEATED):
        outcomes.add(CrashOutcome.EFFECT_TWICE)
    if aftermath.doubts and CrashOutcome.RAN_TWICE not in outcomes:
        outcomes.add(CrashOutcome.UNKNOWN)
    if CrashOutcome.UNKNOWN in outcomes:
        outcomes.discard(CrashOutcome.RAN_TWICE)
    return min(outcomes, key=list(CrashOutcome).index)


def has_ended_well(crash: Crash, aftermath: Aftermath) -> bool:
    """Return whether Celery did its part, so that only the application's code can explain a missing effect."""
    return judge_crash(crash, aftermath) not in _EXPLAIN_MISSING and not any(one.harm for one in aftermath.others)


def list_side_effects(crash: Crash, aftermath: Aftermath) -> dict[str, CrashOutcome]:
    """Return what a crash did to the tasks of the other branches, by name."""
    repeated = {task for task, _name, _attempt in list_repeated_runs(crash, aftermath.events)}
    tasks = {task: name for other in aftermath.others for task, name in other.tasks.items()}
    outcomes = {name: CrashOutcome.HELD for task, name in tasks.items() if task in crash.returned}
    outcomes |= {name: CrashOutcome.RAN_TWICE for task, name in tasks.items() if task in repeated}
    for other in aftermath.others:
        if other.harm:
            outcomes[other.tasks.get(other.ending.task) or next(iter(other.tasks.values()), "?")] = other.harm
    return outcomes


def judge_crash(crash: Crash, aftermath: Aftermath) -> CrashOutcome:
    """Return what became of the crashed branch, and of the request's effects."""
    ending, ran_twice = aftermath.ending, bool(list_repeated_runs(crash, aftermath.events))
    own_events = [event for event in aftermath.events if event.task == crash.task]
    has_finished = any(event.kind == Kind.FINISHED for event in own_events)
    is_abandoned = bool(crash.task) and not has_finished and not _was_restarted(crash, own_events)
    is_success = crash.is_dropped and _counts_as_success(crash, own_events)
    is_dropped = is_abandoned and crash.is_dropped and not is_success
    if ending.fate is Outcome.FAILED or aftermath.state is TaskState.FAILED or is_dropped:
        return CrashOutcome.FAILED
    # If the account only misses the end of the crashed run, or still waits for it, the step decides.
    is_about_run = is_abandoned and ending.task == crash.task and ending.cause in (Stage.BROKEN_OFF, Stage.RUNNING)
    if ending.fate in (Outcome.UNDER_WAY, Outcome.INCOMPLETE) and not is_about_run:
        return CrashOutcome.UNKNOWN
    is_blamed = not (ending.fate.is_done or (is_success and aftermath.effects != 0))
    is_cut_short = is_abandoned and not _did_its_work(crash, aftermath, own_events, is_blamed=is_blamed)
    has_effects = aftermath.is_whole if aftermath.effects is None else bool(aftermath.effects)
    is_made_up_for = ran_twice and has_effects  # the second run published the lost task again
    if is_cut_short or (ending.fate is Outcome.LOST and not is_about_run and not is_made_up_for):
        return CrashOutcome.LOST
    if (aftermath.effects or 0) > 1:
        return CrashOutcome.EFFECT_TWICE
    if ran_twice or (ending.fate is Outcome.EFFECT_TWICE and not crash.task):
        return CrashOutcome.RAN_TWICE
    return CrashOutcome.HELD if crash.held else CrashOutcome.ONCE


def _counts_as_success(crash: Crash, own_events: Sequence[Event]) -> bool:
    """Return whether Celery found a killed run's result. A chord's member stores it before it publishes the body."""
    is_member = any(event.kind == Kind.EXPECTS and event.detail.startswith(Role.CHORD) for event in own_events)
    is_stored = is_member and crash.point.step.follows_publication and crash.has_returned
    return is_stored and not any(event.kind == Kind.FAILED for event in own_events)


def _was_restarted(crash: Crash, own_events: Sequence[Event]) -> bool:
    return any(event.kind == Kind.STARTED and int(event.time) > crash.time for event in own_events)


def _did_its_work(crash: Crash, aftermath: Aftermath, own_events: Sequence[Event], *, is_blamed: bool) -> bool:
    """Return whether a run that never ended had nothing left to do. `is_blamed`: the account thinks otherwise."""
    is_awaited = aftermath.has_backend and crash.task in (event.request for event in own_events)
    if not crash.has_returned:  # only the effects can tell that a body had nothing more to do
        step = crash.point.step
        if aftermath.is_whole and aftermath.effects is None and not is_awaited:
            return step.follows_publication or step is CrashStep.EFFECT
        return step.follows_publication and bool(aftermath.effects) and not is_blamed
    if aftermath.effects is None and is_awaited:
        return aftermath.state is TaskState.SUCCEEDED  # the client waits for this result
    has_successors = any(event.kind == Kind.EXPECTS for event in own_events)
    is_unwitnessed = aftermath.effects is None or (aftermath.is_sibling and aftermath.effects > 0)
    return not is_blamed or (is_unwitnessed and not has_successors)


def list_repeated_runs(crash: Crash, events: Sequence[Event]) -> list[tuple[str, str, int]]:
    """Return the id, name and attempt of each body that began twice. A retry that the task asked for is no repeat."""
    runs = Counter(
        (delivery.task, delivery.name, delivery.attempt)
        for delivery in Deliveries(events)
        if delivery.start and not delivery.is_poll and not delivery.start.detail.endswith(BROADCAST)
    )
    crashed_run = (crash.task, crash.point.task, crash.point.attempt)
    if not crash.has_begun and crash.point.step.is_in_pool:
        runs[crashed_run] -= 1
    # With `retry_on_worker_lost`, the worker publishes the next attempt, and the task does not.
    is_own_retry = any(event.kind == Kind.PUBLISHED and event.task == event.parent == crash.task for event in events)
    was_retried = (crash.task, crash.point.task, crash.point.attempt + 1) in runs and not is_own_retry
    return [run for run, times in runs.items() if times > 1 or (run == crashed_run and crash.has_begun and was_retried)]


def explain_crash(crash: Crash, aftermath: Aftermath, outcome: CrashOutcome, *, tolerated_hold: float) -> list[Finding]:
    """Return the findings of a crash; none if it did no harm. A hold of up to `tolerated_hold` seconds is none.

    `outcome` is that of `judge_crash`.
    """
    findings = list(_find_causes(crash, aftermath, outcome))
    is_explained = not has_ended_well(crash, aftermath)
    if effect_findings := explain_effects(crash.point, aftermath, is_loss_explained=is_explained):
        named = {finding.outcome for finding in effect_findings} - {Outcome.LOST.value}  # these have the line
        findings = [one for one in findings if one.outcome not in named]
        findings += effect_findings
    for other in aftermath.others:
        if fate := _FINDING_OUTCOMES.get(other.harm or CrashOutcome.ONCE):
            findings += other.findings or [_make_finding(crash, UNDECIDED.blame(), fate)]
    is_gone = outcome in (CrashOutcome.LOST, CrashOutcome.FAILED)
    if not is_gone:
        held = crash.held if crash.held > tolerated_hold else 0.0
        holds = explain_hold(crash.worker, crash.time / SECOND, held=held, is_stranded=crash.is_stranded)
        findings += [_make_finding(crash, case, Outcome.UNDER_WAY) for case in holds]
    harms = [finding for finding in findings if finding.outcome != Outcome.INCOMPLETE.value]
    case = crash.deploy and crash.worker and crash.deploy.blame(crash.worker, was_interrupted=not crash.has_returned)
    if harms and case:
        return [_make_finding(crash, case, Outcome(harms[0].outcome)), *(() if is_gone else findings)]
    return findings


def explain_effects(point: CrashPoint, aftermath: Aftermath, *, is_loss_explained: bool) -> list[Finding]:
    """Return the findings of the effects that differ: a loss, each task and remedy of a repeat, and the doubts."""
    findings, is_web = [], point.trial is Trial.WEB_KILL

    def add(case: Case, outcome: Outcome, task: str) -> None:
        findings.append(replace(_make_finding(Crash(point), case, outcome), task=task))

    if (missing := aftermath.list_differences(Deviation.MISSING)) and not is_loss_explained:
        remedy = effects.advise_on_loss(missing[0].kind, is_web=is_web)
        if is_web and point.effect and point.effect.follows_early_publication:
            remedy = PUBLISH_ON_COMMIT
        cause = effects.SPLIT_REQUEST if is_web else effects.HALF_DONE
        add(cause.blame(*_describe_differences(missing), remedy=remedy), Outcome.LOST, point.task)
    repeats = aftermath.list_differences(Deviation.REPEATED)
    for task, remedy in dict.fromkeys((one.task, effects.advise_on_repeat(one.kind)) for one in repeats):
        own = [one for one in repeats if (one.task, effects.advise_on_repeat(one.kind)) == (task, remedy)]
        add(NOT_IDEMPOTENT.blame(*_describe_differences(own), remedy=remedy), Outcome.EFFECT_TWICE, task)
    for cause, is_altered in ((OTHER_CONTENT, True), (UNCOUNTED_REPEAT, False)):
        if doubts := [one for one in aftermath.doubts if (one.deviation is Deviation.ALTERED) is is_altered]:
            add(cause.blame(*_describe_differences(doubts)), Outcome.INCOMPLETE, point.task)
    return findings


def _describe_differences(differences: Sequence[EffectDifference]) -> Iterator[Fact]:
    for one in differences[:_MAX_FACTS]:
        values = {
            "where": " ← ".join(filter(None, (one.where, one.caller))) or one.task,
            "kind": one.kind.value,
            "target": one.target,
        }
        yield Fact.of(f"effect_{one.deviation}", **values, n=one.count, expected=one.expected)


def _find_causes(crash: Crash, aftermath: Aftermath, outcome: CrashOutcome) -> Iterator[Finding]:
    fate = _FINDING_OUTCOMES.get(outcome)
    if outcome is CrashOutcome.RAN_TWICE and not aftermath.is_decided:
        yield _make_finding(crash, UNCOUNTED_REPEAT.blame(Fact("uncounted")), Outcome.INCOMPLETE)
    elif fate is None:
        yield from aftermath.findings if not crash.task or outcome is CrashOutcome.UNKNOWN else ()
    elif crash.task and (case := find_crash_cause(_collect_facts(crash, aftermath), fate)):
        yield _make_finding(crash, case, fate)
    else:
        yield from aftermath.findings or [_make_finding(crash, UNDECIDED.blame(), fate)]


def _collect_facts(crash: Crash, aftermath: Aftermath) -> CrashFacts:
    reruns = (one for one in Deliveries(aftermath.events) if one.start and int(one.start.time) > crash.time)
    failures = (one.end for one in reruns if one.task == crash.task and one.end and is_final_failure(one.end))
    return CrashFacts(
        crash.point.trial,
        crash.point.task,
        crash.worker,
        aftermath.ending,
        was_in_pool=crash.point.step.is_in_pool,
        was_cut=crash.was_cut,
        was_restarted=_was_restarted(crash, [event for event in aftermath.events if event.task == crash.task]),
        is_dropped=crash.is_dropped,
        rerun_error=next((mask(end.detail) for end in failures if crash.has_begun), ""),
    )


def _make_finding(crash: Crash, case: Case, outcome: Outcome) -> Finding:
    diagnosis, remedy = DIAGNOSES[case.cause.code], Remedy(case.remedy.code)
    return Finding(diagnosis, outcome.value, 1, remedy, crash.point.task, evidence=case.evidence)


def make_row(crash: Crash, aftermath: Aftermath, request: str, *, tolerated_hold: float = 0.0) -> CrashRow:
    """Return the row of a request that has come to rest. `tolerated_hold` is as in `explain_crash`."""
    own = judge_crash(crash, aftermath)
    findings = explain_crash(crash, aftermath, own, tolerated_hold=tolerated_hold)
    harmed = [other.ending for other in aftermath.others if other.harm]
    endings = [aftermath.ending] if own is CrashOutcome.UNKNOWN else harmed
    outcome = judge_request(own, aftermath)
    return CrashRow(
        crash.point,
        outcome,
        request,
        crash.held,
        crash.is_stranded,
        aftermath.is_decided,
        describe_ending(endings[0], None) if outcome is CrashOutcome.UNKNOWN and endings else "",
        diagnoses=tuple(to_document(replace(finding, requests=(request,))) for finding in findings),
        others=list_side_effects(crash, aftermath),
        effects=(*aftermath.list_differences(Deviation.MISSING, Deviation.REPEATED), *aftermath.doubts),
        is_compared=aftermath.differences is not None,
    )


def blame_later_failure(row: CrashRow, why: str) -> CrashRow:
    """Return the row of a crash after which requests went wrong by themselves."""
    case = effects.BREAKS_LATER_REQUESTS.blame(Fact.of("later_failed", why=mask(why).rstrip(".")))
    finding = to_document(_make_finding(Crash(row.point), case, Outcome.FAILED))
    outcome = min(row.outcome, CrashOutcome.FAILED, key=list(CrashOutcome).index)
    return replace(row, outcome=outcome, diagnoses=(*row.diagnoses, finding), breaks_later_requests=True)
