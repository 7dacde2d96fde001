"""Decide the outcome of one crash, and its causes.

The account of a request has to guess how far a dead run got. Here that is known, so it corrects the account.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass

from celery_accounting.event import BROADCAST, Event, Kind, Role
from comun.secrets import mask
from experimento.account.evidence import TaskState
from experimento.account.outcomes import Ending, Outcome
from experimento.causes.catalogue import DIAGNOSES, Remedy, find_crash_cause
from experimento.causes.crashed import UNCOUNTED_REPEAT
from experimento.causes.deploy import Deploy
from experimento.causes.findings import Finding
from experimento.causes.held import explain_hold
from experimento.causes.model import UNDECIDED, Case, CrashFacts, Fact, Trial
from experimento.journal.deliveries import Deliveries, is_final_failure
from experimento.journal.tasks import SECOND, Stage
from experimento.journal.workers import Worker
from experimento.proof.points import CrashOutcome, CrashPoint

_FINDING_OUTCOMES = {
    CrashOutcome.LOST: Outcome.LOST,
    CrashOutcome.FAILED: Outcome.FAILED,
    CrashOutcome.EFFECT_TWICE: Outcome.EFFECT_TWICE,
}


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
class Aftermath:
    """The evidence about a request that has come to rest."""

    events: Sequence[Event]
    ending: Ending
    findings: Sequence[Finding] = ()  # of the account
    effects: int | None = None  # as a multiple of those expected; None without a witness of effects
    is_counted: bool = False  # a witness would show a second effect
    has_backend: bool = False  # a result backend is among the witnesses
    state: TaskState | None = None  # of the crashed task, in that backend


def judge_crash(crash: Crash, aftermath: Aftermath) -> CrashOutcome:
    """Return what became of the request."""
    ending, ran_twice = aftermath.ending, _ran_twice(crash, aftermath.events)
    own_events = [event for event in aftermath.events if event.task == crash.task]
    has_finished = any(event.kind == Kind.FINISHED for event in own_events)
    is_abandoned = bool(crash.task) and not has_finished and not _was_restarted(crash, own_events)
    is_dropped = is_abandoned and crash.is_dropped and not _counts_as_success(crash, own_events)
    if ending.fate is Outcome.FAILED or aftermath.state is TaskState.FAILED or is_dropped:
        return CrashOutcome.FAILED
    # If the account only misses the end of the crashed run, or still waits for it, the step decides.
    is_about_run = is_abandoned and ending.task == crash.task and ending.cause in (Stage.BROKEN_OFF, Stage.RUNNING)
    if ending.fate in (Outcome.UNDER_WAY, Outcome.INCOMPLETE) and not is_about_run:
        return CrashOutcome.UNKNOWN
    is_cut_short = is_abandoned and not _did_its_work(crash, aftermath, own_events, is_blamed=not ending.fate.is_done)
    is_made_up_for = ran_twice and bool(aftermath.effects)  # the second run published the lost task again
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
    if not crash.has_returned:  # only a witness can tell that a publication was the last thing that a body had to do
        return crash.point.step.follows_publication and bool(aftermath.effects) and not is_blamed
    if aftermath.effects is None and aftermath.has_backend and crash.task in (event.request for event in own_events):
        return aftermath.state is TaskState.SUCCEEDED  # the client waits for this result
    has_successors = any(event.kind == Kind.EXPECTS for event in own_events)
    return not is_blamed or (aftermath.effects is None and not has_successors)


def _ran_twice(crash: Crash, events: Sequence[Event]) -> bool:
    """Return whether some body began twice. A retry that the task asked for is another attempt, not a repeat."""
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
    return max(runs.values(), default=0) > 1 or (crash.has_begun and was_retried)


def explain_crash(crash: Crash, aftermath: Aftermath, outcome: CrashOutcome, *, tolerated_hold: float) -> list[Finding]:
    """Return the findings of a crash; none if it did no harm. A hold of up to `tolerated_hold` seconds is none."""
    findings = list(_find_causes(crash, aftermath, outcome))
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


def _find_causes(crash: Crash, aftermath: Aftermath, outcome: CrashOutcome) -> Iterator[Finding]:
    fate = _FINDING_OUTCOMES.get(outcome)
    if outcome is CrashOutcome.RAN_TWICE and not aftermath.is_counted:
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
