"""Decide the outcome of one crash, and its causes.

The account of a request has to guess how far a dead run got. Here that is known, so it corrects the account.
"""

from collections import Counter
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, replace

from celery_accounting.event import BROADCAST, CHORD_UNLOCK, Event, Kind, Role
from experimento.account.evidence import TaskState
from experimento.account.outcomes import Ending, Outcome
from experimento.causes.catalogue import DIAGNOSES, Diagnosis, Remedy, choose_remedy
from experimento.causes.deploy import Deploy
from experimento.causes.findings import Finding
from experimento.causes.held import ADD_RESTORER
from experimento.causes.model import Fact, Trial
from experimento.faults.crash_points import CrashOutcome, CrashPoint, CrashStep, read_attempt
from experimento.journal.tasks import SECOND, Stage
from experimento.journal.workers import Worker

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
    is_stored = is_member and crash.point.step is CrashStep.PUBLISHED and crash.has_returned
    return is_stored and not any(event.kind == Kind.FAILED for event in own_events)


def _was_restarted(crash: Crash, own_events: Sequence[Event]) -> bool:
    return any(event.kind == Kind.STARTED and int(event.time) > crash.time for event in own_events)


def _did_its_work(crash: Crash, aftermath: Aftermath, own_events: Sequence[Event], *, is_blamed: bool) -> bool:
    """Return whether a run that never ended had nothing left to do. `is_blamed`: the account thinks otherwise."""
    if not crash.has_returned:  # only a witness can tell that a publication was the last thing that a body had to do
        return crash.point.step is CrashStep.PUBLISHED and bool(aftermath.effects) and not is_blamed
    if aftermath.effects is None and aftermath.has_backend and crash.task in (event.request for event in own_events):
        return aftermath.state is TaskState.SUCCEEDED  # the client waits for this result
    has_successors = any(event.kind == Kind.EXPECTS for event in own_events)
    return not is_blamed or (aftermath.effects is None and not has_successors)


def _ran_twice(crash: Crash, events: Sequence[Event]) -> bool:
    """Return whether some body began twice. A retry that the task asked for is another attempt, not a repeat."""
    starts = [
        event
        for event in events
        if event.kind == Kind.STARTED and event.name != CHORD_UNLOCK and not event.detail.endswith(BROADCAST)
    ]
    runs = Counter((event.task, event.name, read_attempt(event)) for event in starts)
    crashed_run = (crash.task, crash.point.task, crash.point.attempt)
    if not crash.has_begun and crash.point.step not in (CrashStep.QUEUED, CrashStep.RESERVED):
        runs[crashed_run] -= 1
    # With `retry_on_worker_lost`, the worker publishes the next attempt, and the task does not.
    is_own_retry = any(event.kind == Kind.PUBLISHED and event.task == event.parent == crash.task for event in events)
    was_retried = (crash.task, crash.point.task, crash.point.attempt + 1) in runs and not is_own_retry
    return max(runs.values(), default=0) > 1 or (crash.has_begun and was_retried)


def explain_crash(crash: Crash, aftermath: Aftermath, outcome: CrashOutcome, *, tolerated_hold: float) -> list[Finding]:
    """Return the findings of a crash; none if it did no harm. A hold of up to `tolerated_hold` seconds is none."""
    findings = list(_find_causes(crash, aftermath, outcome))
    if crash.held > tolerated_hold and outcome not in (CrashOutcome.LOST, CrashOutcome.FAILED):
        hold = Fact.of("would_hold", limit=crash.held, until=crash.time / SECOND + crash.held)
        findings.append(_blame(crash, Diagnosis.HELD, Outcome.UNDER_WAY, hold))
    if crash.is_stranded and crash.worker and outcome not in (CrashOutcome.LOST, CrashOutcome.FAILED):
        finding = _blame(crash, Diagnosis.HELD, Outcome.UNDER_WAY, Fact.of("no_sweep", pool=crash.worker.pool))
        findings.append(replace(finding, remedy=Remedy(ADD_RESTORER.code)))
    harms = [finding for finding in findings if finding.outcome != Outcome.INCOMPLETE.value]
    case = crash.deploy and crash.worker and crash.deploy.blame(crash.worker, was_interrupted=not crash.has_returned)
    if harms and case:
        blamed = _blame(crash, DIAGNOSES[case.cause.code], Outcome(harms[0].outcome), *case.evidence)
        return [blamed] if outcome in (CrashOutcome.LOST, CrashOutcome.FAILED) else [blamed, *findings]
    return findings


def _find_causes(crash: Crash, aftermath: Aftermath, outcome: CrashOutcome) -> Iterator[Finding]:
    point, fate = crash.point, _FINDING_OUTCOMES.get(outcome)
    is_late = bool(crash.worker and crash.worker.task(point.task).acks_late)
    early = Fact.of("acked_early", task=point.task)
    is_restarted = _was_restarted(crash, [event for event in aftermath.events if event.task == crash.task])
    if outcome is CrashOutcome.RAN_TWICE and not aftermath.is_counted:
        yield _blame(crash, Diagnosis.UNCOUNTED_REPEAT, Outcome.INCOMPLETE, Fact("uncounted"))
    elif fate is None:
        yield from aftermath.findings if not crash.task or outcome is CrashOutcome.UNKNOWN else ()
    elif crash.task and fate is Outcome.EFFECT_TWICE:
        yield _blame(crash, Diagnosis.NOT_IDEMPOTENT, fate, Fact("several_effects"))
    elif point.trial is Trial.CHILD_KILL and crash.is_dropped:
        cause = Fact("acked_when_lost") if is_late else early
        yield _blame(crash, Diagnosis.KILLED_CHILD, fate, Fact("child_died"), cause)
    elif point.trial is Trial.BROKER_KILL and not is_restarted:
        yield _blame(crash, Diagnosis.BROKER_RESTART, fate, Fact("gone_with_broker"))
    elif crash.task and not is_late and not is_restarted and point.step is not CrashStep.RESERVED and _was_cut(crash):
        yield _blame(crash, Diagnosis.EARLY_ACK, fate, early)
    elif not _was_cut(crash) and aftermath.ending.cause is Stage.HANDED_OVER and _has_old_kombu(crash.worker):
        yield _blame(crash, Diagnosis.FAULTY_SHUTDOWN, fate, Fact("popped_while_stopping"))
    else:
        yield from aftermath.findings or [_blame(crash, Diagnosis.UNDECIDED, fate)]


def _has_old_kombu(worker: Worker | None) -> bool:
    """Return whether a worker reads Redis with a kombu from before 5.7, which returns a message popped as it stops."""
    version = worker.versions.get("kombu", "") if worker and worker.transport == "redis" else ""
    return version.startswith(tuple(f"5.{minor}." for minor in range(7)))


def _was_cut(crash: Crash) -> bool:
    return crash.deploy is None or crash.deploy.was_killed


def _blame(crash: Crash, diagnosis: Diagnosis, outcome: Outcome, *evidence: Fact) -> Finding:
    remedy = choose_remedy(diagnosis, crash.worker, crash.point.task)
    return Finding(diagnosis, outcome.value, 1, remedy, crash.point.task, evidence=evidence)
