"""The files through which `diagnose --errors` makes one effect of its own request fail.

They are in the journal's folder, and count only under the opt-in and the lease of `celery_accounting.pause`.

- `pause-fault.request` holds a `FaultRequest`. A task's fault hits only that task and its descendants. A web
  server's fault hits only the request whose `HEADER` has the token.
- `pause-fault.log` gets one `FaultEvent` for each thing that an agent does about it.
- `pause-rerun.request` holds `{"task": ID}`, for the task that was last paused as `reserved`. Its worker claims
  the file, and publishes the same message again, once.
- `pause.clock` has the suite's `ClockEvent`s, and `pause.clock.log` the agents'. They also serve crashes, and last
  until the next request. So do `pause.clock.writes`, which shows who created each key in Redis,
  `pause.clock.scripted`, with the expiries that scripts have set, and `pause.clock.kept`, with the overdue keys that
  a run consulted and that were not the request's to remove.
- `pause-rivals.request` holds the `ids` of the ticks that the suite has sent to overlap a task. They are `null` while
  one is on its way, since the application may choose its id.
- `pause-successors.request` holds the usual delay in seconds of each task that the request schedules for much later.
"""

from __future__ import annotations

import json
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any, NamedTuple, TypeVar

from celery_accounting.event import _StrEnum

FAULT = "fault"  # these four name files, as the steps of a pause do
RIVALS = "rivals"
SUCCESSORS = "successors"
RERUN = "rerun"
CLOCK = "pause.clock"
CLOCK_LOG = "pause.clock.log"
CLOCK_WRITES = "pause.clock.writes"
CLOCK_SCRIPTED = "pause.clock.scripted"
CLOCK_KEPT = "pause.clock.kept"
ANY_TASK = "*"  # among the `tasks` of a `ClockEvent`: the id of a tick may be unknown until it runs
EVERY_TIME = "_every_time"  # follows the code of a permanent fault in an experiment file
HEADER = "X-Celery-Accounting-Fault"
MAX_ATTEMPTS = 25  # a permanent fault ends after this many runs, or this many attempts in one run
MAX_HURRIED = MAX_ATTEMPTS + 5  # the retries of one request that are brought forward

_Record = TypeVar("_Record")


class Fault(_StrEnum):
    """How an operation fails."""

    REFUSED = "refused"  # nothing happened
    ANSWER_LOST = "answer_lost"  # it happened, and then the caller got a timeout or a broken connection
    UNAVAILABLE = "unavailable"  # nothing happened, and an HTTP call got a 503
    # An effect's `extra_faults` say which of the following it can have.
    HANG_UP = "hang_up"  # it happened, and the server hung up before the caller's timeout
    TIME_LIMIT = "time_limit"  # the call happened, or a child process hung, and the task's time limit expired
    CUT = "cut"  # a mail server hung up before it got the mail
    TIMEOUT = "timeout"  # a child process did nothing until the caller's timeout

    @property
    def loses_answer(self) -> bool:
        """Whether the server gets the call, although the caller gets an error."""
        return self in (Fault.ANSWER_LOST, Fault.HANG_UP, Fault.TIME_LIMIT)


class FaultRequest(NamedTuple):
    """The operation to fail."""

    token: str
    task: str  # the task's id; empty for a web request
    site: str  # `Effect.site` of the operation's first effect. If empty, nothing fails but retries are still hurried
    occurrence: int  # its position among that site's operations in one run, from 1
    fault: Fault
    is_permanent: bool  # after the first failure, every attempt at that site fails too
    polling_tasks: Sequence[str] = ()  # they retry to wait for something, so only a failed run of theirs is hurried


class FaultEventKind(_StrEnum):
    """What an agent did."""

    MARKED = "marked"  # a web server recognised the proof's request
    ADOPTED = "adopted"  # that request is publishing a task
    INJECTED = "injected"  # it made one attempt fail
    PASSED = "passed"  # it let a later attempt at that site through: the fault was single, or had reached its limit
    UNSUPPORTED = "unsupported"  # this library cannot be made to fail in this way, so the operation went on
    HURRIED = "hurried"  # it brought a retry forward
    HANDLER_FAILED = "handler_failed"  # the code that handled the error raised another
    CALLBACK_RAISED = "callback_raised"  # that other error was caught, as Celery catches those of `on_failure`
    RAISED = "raised"  # the task ended with an exception
    LIMIT_REACHED = "limit_reached"  # a call is waiting for the pool to enforce a time limit
    LIMIT_ENFORCED = "limit_enforced"  # the pool has done so, and has called the task's handlers


class FaultEvent(NamedTuple):
    """One line of the log."""

    token: str
    kind: FaultEventKind
    process: str = ""  # with `number`, it identifies the operation in the file of effects
    number: int = 0
    seconds: float = 0.0  # the wait that a hurried retry skipped
    # By kind: an adopted task's id, a failed handler's `file:line`, an exception's full name, or `soft` or `hard`.
    # For an injected error, an id that it shares with a library's own retries of the same call.
    # For an unsupported one, the client and its version, if that is the reason.
    detail: str = ""


class ClockEventKind(_StrEnum):
    """What happened to the time of the proof's request."""

    SET = "set"  # the request gave a key in Redis an expiry
    SKIPPED = "skipped"  # the proof skipped the wait of some tasks
    EXPIRED = "expired"  # an agent removed a key that would have expired during such waits


class ClockEvent(NamedTuple):
    """One line of `pause.clock`."""

    kind: ClockEventKind
    key: str = ""  # `Effect.key`
    name: str = ""  # that key, masked
    time: float = 0.0  # when it was set, in epoch seconds
    expiry: float = 0.0  # in seconds from then
    wait: float = 0.0  # the seconds that were skipped
    tasks: Sequence[str] = ()  # the ids of the tasks that did not wait, or that set the key; "" is a web request

    @classmethod
    def parse(cls, fields: Sequence[Any]) -> ClockEvent:
        """Raises ValueError or TypeError."""
        kind, *others = fields
        return cls(ClockEventKind(kind), *others)


def read_json_lines(path: Path, parse: Callable[[Any], _Record], *, containing: str = "") -> list[_Record]:
    """Parse the lines of a file that contain a text, up to the first that cannot be read."""
    records = []
    with suppress(OSError, ValueError, TypeError), path.open(encoding="utf-8") as file:
        for line in file:
            if containing in line:
                records += [parse(json.loads(line))]
    return records


def read_clock(folder: Path) -> list[ClockEvent]:
    """Return the events of the current request."""
    events = []
    for name in (CLOCK, CLOCK_LOG):
        events += read_json_lines(folder / name, ClockEvent.parse)
    return events


def select_overdue_keys(events: Iterable[ClockEvent]) -> dict[str, ClockEvent]:
    """Return the last `SET` of each key that the skipped waits outlast, with their sum and all its setters."""
    keys: dict[str, ClockEvent] = {}
    for event in events:
        if event.kind is ClockEventKind.SET:
            earlier_tasks = keys[event.key].tasks if event.key in keys else ()
            keys[event.key] = event._replace(tasks=sorted({*earlier_tasks, *event.tasks}))
        elif event.kind is ClockEventKind.EXPIRED:
            keys.pop(event.key, None)
        else:
            keys = {digest: key._replace(wait=key.wait + event.wait) for digest, key in keys.items()}
    return {digest: key for digest, key in keys.items() if key.wait >= key.expiry}


def parse_event(line: bytes) -> FaultEvent:
    """Parse a line of the log. Raises ValueError if it is damaged."""
    try:
        token, kind, process, number, seconds, detail = json.loads(line)
        return FaultEvent(str(token), FaultEventKind(kind), str(process), int(number), float(seconds), str(detail))
    except (TypeError, OverflowError, RecursionError) as exc:
        raise ValueError(line[:100]) from exc
