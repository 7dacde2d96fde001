"""The points at which a request is crashed, and the stored result of each crash. Durations are in seconds."""

import re
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from typing import Any

from celery_accounting import pause
from celery_accounting.event import CHORD_UNLOCK, Event, Kind, Role
from experimento.causes.findings import Finding, from_documents
from experimento.causes.model import Trial
from experimento.journal.workers import Worker

_ATTEMPT = re.compile(r"attempt (\d+)")
ENDS = (Kind.FINISHED, Kind.FAILED, Kind.RETRIED, Kind.REJECTED, Kind.REVOKED)  # of a run or of a message


class CrashStep(StrEnum):
    """Where a task is when it is crashed. `celery_accounting.pause` explains the steps that it knows."""

    NONE = "none"  # the request that is followed without a crash
    QUEUED = "queued"  # its message waits in the broker
    RESERVED = pause.RESERVED
    STARTED = pause.STARTED
    FINISHED = pause.FINISHED
    PUBLISHED = pause.PUBLISHED
    STORED = pause.STORED
    RUNNING = "running"  # from its start on, for as long as a deploy lets it


class CrashOutcome(StrEnum):
    """What became of a crashed request, the worst first."""

    LOST = "lost"
    FAILED = "failed"
    EFFECT_TWICE = "effect_twice"
    RAN_TWICE = "ran_twice"  # a body did; harmless only if a witness counted one effect
    UNKNOWN = "unknown"
    HELD = "held"  # done once, after the visibility timeout
    ONCE = "once"


@dataclass(frozen=True, slots=True)
class CrashPoint:
    """One crash to make."""

    task: str
    step: CrashStep
    trial: Trial  # who dies
    attempt: int = 1  # above 1, a retry
    process: str = ""  # the `[[process]]` of its worker; empty if the file has none


@dataclass(frozen=True, slots=True)
class CrashRow:
    """One crash and its outcome."""

    point: CrashPoint
    outcome: CrashOutcome
    request: str = ""
    held: float = 0.0  # how long production would have kept its message from the queue
    is_stranded: bool = False  # no running worker would return it even then
    is_counted: bool = False  # a witness counted the request's effects
    why: str = ""  # of an unknown outcome
    seconds: float = 0.0
    diagnoses: tuple[Mapping[str, Any], ...] = ()

    @property
    def findings(self) -> list[Finding]:
        return from_documents(self.diagnoses)

    @property
    def is_undecided(self) -> bool:
        return self.outcome is CrashOutcome.UNKNOWN or (self.outcome is CrashOutcome.RAN_TWICE and not self.is_counted)


BASELINE = CrashPoint("", CrashStep.NONE, Trial.BASELINE)


def read_attempt(start: Event) -> int:
    """Return the attempt number of a `started` event."""
    return int(match[1]) if (match := _ATTEMPT.match(start.detail)) else 1


def plan_crashes(
    events: Sequence[Event], workers: Mapping[str, tuple[str, Worker]], *, has_broker: bool
) -> list[CrashPoint]:
    """Return the crashes for a request with these events, in the order of its tasks and their steps.

    `workers` has the `[[process]]` and the worker of each process that the suite can kill. Of the tasks with one name,
    one is crashed; of its retries, the last.
    """
    points = []
    starts = [event for event in events if event.kind == Kind.STARTED and event.name != CHORD_UNLOCK]
    for name in dict.fromkeys(event.name for event in starts):
        own_starts = [event for event in starts if event.name == name]
        receivers = (event.process for event in events if event.kind == Kind.RECEIVED and event.name == name)
        process, worker = next((workers[one] for one in receivers if one in workers), ("", None))
        for attempt in dict.fromkeys((1, max(map(read_attempt, own_starts)))):
            start = next((event for event in own_starts if read_attempt(event) == attempt), own_starts[0])
            trials = [(CrashStep.QUEUED, Trial.BROKER_KILL)] if has_broker else []
            trials.append((CrashStep.RESERVED, Trial.WORKER_KILL))
            for step in _list_run_steps(start, events):
                trials += [(step, Trial.CHILD_KILL)] if worker and worker.pool == "prefork" else []
                trials.append((step, Trial.WORKER_KILL))
            trials.append((CrashStep.RUNNING, Trial.DEPLOY))
            points += [CrashPoint(name, step, trial, attempt, process) for step, trial in trials]
    return points


def _list_run_steps(start: Event, events: Sequence[Event]) -> Iterator[CrashStep]:
    """Yield the steps of the run that began with `start`, in the order in which Celery takes them."""
    later = [event for event in events if int(event.time) >= int(start.time) and event.process == start.process]
    end = next((event for event in later if event.task == start.task and event.kind in ENDS), start)
    run = [event for event in later if int(event.time) <= int(end.time)]
    roles = {event.detail.split()[0] for event in run if event.kind == Kind.EXPECTS and event.task == start.task}
    has_published = any(event.kind == Kind.PUBLISHED and event.parent == start.task for event in run)
    has_returned = end.kind == Kind.FINISHED and not end.detail  # not retried, replaced or ignored
    # The member of a chord that ends last publishes its body, unless a polling task does.
    joins_chord = Role.CHORD in roles and not any(event.name == CHORD_UNLOCK for event in events)
    continues_canvas = has_returned and (joins_chord or bool(roles - {Role.CHORD}))
    yield CrashStep.STARTED
    if has_published and not continues_canvas:
        yield CrashStep.PUBLISHED
    if has_returned:
        yield CrashStep.FINISHED
    if continues_canvas:
        yield CrashStep.PUBLISHED
    yield CrashStep.STORED


def merge_findings(findings: Sequence[Finding]) -> list[Finding]:
    """Add up the findings that differ only in their crash."""
    merged: dict[tuple[object, ...], Finding] = {}
    for finding in findings:
        key = (finding.diagnosis, finding.outcome, finding.remedy, finding.task)
        merged[key] = replace(finding, count=finding.count + merged[key].count) if key in merged else finding
    return list(merged.values())
