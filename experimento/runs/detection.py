"""`detection.json`: the repetitions of a fault, and the monitor's reports as an observer saw them.

A fault that no monitor times has `injection.json` instead. `signs.json` has what this machine showed of a user's
`inject`. `incidents.json` has the incidents that the suite's monitor recorded during the run.

Timestamps and durations are microseconds on the observer's clock, so the monitor's own clock does not matter.
"""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Literal, NotRequired, TypedDict

from experimento.output.echo_masking import mask_echoes
from experimento.output.request_masking import mask_address
from experimento.runs import records, stored_messages
from experimento.runs.validation import Integer, Number, Text

DETECTION = "detection.json"
INJECTION = "injection.json"
SIGNS = "signs.json"
DRAINING = "draining"  # in the run folder: `inject` has returned, and its component has yet to be seen broken
STOP = "stop"  # in the run folder: the repetitions are over, so the load ends

SightingOutcome = Literal["seen", "missed", "unobserved"]
ObstacleCode = Literal[
    "unreadable",  # the log or URL could not be read; the detail says why
    "unmatched",  # nothing ever matched `down`, and nothing showed the component as up
    "unmatched_up",  # nothing ever matched `up`
    "no_up",  # the monitor's description has no `up` pattern
    "already_down",  # the monitor reported the component as down before the fault
    "undetected",  # the failure was not reported, so there was no recovery to report
    "ended_early",  # something else ended the fault before the monitor's time was up
    "refuted",  # the remaining repetitions could not have changed the verdict
    "unrecovered",  # requests still failed at the end of the fault's recovery limit
    "load_ended",
    "unseen",  # nothing showed that the user's `inject` broke anything
    "late_start",  # a port closed well after the user's `inject`, so the fault may have begun that late
    "gap",  # the alarm or the fault may be among lines that were not read; the detail says why
    # Only for the faults that a system makes itself:
    "no_fault",  # no line matched `line`; the detail is the last one
    "all_served",  # the faults are the requests that were not served, and there was none
    "no_alarm",  # like "unmatched"
    "unreadable_faults",  # their log could not be read; the detail says why
    "other_ids",  # no alarm had the id of any fault; the detail has one of each
    "buffered",  # the lines arrived in blocks, so the alarm may be unread, or cannot be told from others
    "default_timeout",  # an alarm came after a timeout that the file did not set
    "overlapping",  # faults cannot be told apart, and another one's alarm may have answered this one too
    "interrupted",
]


class Obstacle(TypedDict):
    """The reason why a report could not be observed, or why the repetitions stopped early."""

    code: ObstacleCode
    detail: Text


class Sighting(TypedDict):
    """An action, either the injection or the undo, and the monitor's report of it.

    The action took effect between `start` and `end`. The monitor reported it after `after` and no later than `at`.
    """

    start: Integer
    end: Integer
    outcome: SightingOutcome
    after: Integer
    at: Integer | None  # None unless the outcome is "seen"
    obstacle: Obstacle | None  # None unless the outcome is "unobserved"
    last_working: NotRequired[Integer]  # the component was seen working then, so the fault began later
    late: NotRequired[Integer]  # the alarm of a miss came then, after the timeout
    may_be_later: NotRequired[bool]  # set when it is judged: the fault may have begun long after `end`, or never
    outlived: NotRequired[bool]  # in older runs, of a miss: a process ended only after the timeout


class Repetition(TypedDict):
    """One injection of the fault."""

    wait: Integer  # the random wait before the injection
    failure: Sighting
    recovery: Sighting  # if the fault ended before its undo, `start` and `end` enclose that moment instead
    ended: NotRequired[Integer]  # the monitor and the service had recovered, or the wait for that was over
    id: NotRequired[Text]  # of an own fault that was paired by id, without secrets


class FalseAlarm(TypedDict):
    """A report of "down" while no fault was active."""

    at: Integer
    cleared: Integer | None
    id: NotRequired[Text]  # as in `Repetition`


class OwnFaults(TypedDict):
    """How the faults that a system makes itself were read. Each is a repetition whose end is unknown."""

    source: Text  # the key of `[[fault]]` that was read: "log", "command", "sql" or "unserved"
    name: Text  # its path or program, without secrets
    watched: Integer  # the time in which faults counted
    lines: Integer  # of those faults; one fault may have several
    lasts: Integer  # lines closer than this were one fault; 0 if the file does not set it
    alarms: Integer
    unsure_alarms: Integer  # they have no fault, and yet may not be false
    is_by_id: bool  # otherwise faults and alarms were paired by arrival
    is_buffered: bool  # either log arrived in blocks, so no time is known
    chance: Number  # that a fault which the monitor missed was paired all the same


class Observations(TypedDict):
    """The content of `detection.json`."""

    fault: Text
    source: Text  # the key of `[monitor]` that was read: "log", "command", "sql", "url" or "target"; or "panel"
    monitor: Text  # its path, program, URL, target or process name, without secrets
    seed: Integer
    spread: Integer  # each wait is uniform between 0 and this
    period: Integer | None  # the monitor's polling period, if known
    timeout: Integer  # a fault that is not reported within this time is a miss
    hold: NotRequired[Integer]  # the least time from the end of an injection to its undo; absent in older runs
    poll: Integer  # the planned interval between two readings
    planned: Integer  # repetitions
    repetitions: list[Repetition]
    false_alarms: list[FalseAlarm]
    healthy: Integer  # time in which a false alarm would have been seen
    blind: Integer  # time without a fault in which the monitor could not be read
    stopped: Obstacle | None  # the reason for ending before `planned`
    unchecked: NotRequired[bool]  # the fault is a command whose effect nothing confirmed; absent in older runs
    own: NotRequired[OwnFaults]  # absent if the faults were injected
    last_entry: NotRequired[Integer]  # when the monitor's last line or row came; absent or 0 if unknown
    other_readings: NotRequired[list[LineReading]]  # of own faults, if some lines may or may not be new


LineDoubt = Literal[
    "recurring",  # an id came again without an alarm of its own; the other reading takes it for the same fault
    "order",  # the alarm of a fault may be the slow answer to an earlier one of its id, as the other reading has it
    "components",  # few ids kept coming back, and were taken for components; in the other reading they name faults
    # The other reading takes these for new:
    "returned",  # entries came back after their source had dropped them
    "history",  # a command's first entries came together
    "reprinted",  # entries came again together, in the same order
    "marked",  # with `unserved`, accepted responses had a mark of an error
]


class LineReading(TypedDict):
    """What a run of own faults observed if its doubtful lines mean the other thing."""

    doubt: LineDoubt
    source: Text  # the name of the log that has them
    entries: Integer
    observations: Observations


class Injection(TypedDict):
    """One injection of a fault. The run's events have its start, and the end of its undo."""

    injected: Integer  # the injection returned, or its component was first seen broken if that came later
    last_working: NotRequired[Integer]  # as in `Sighting`; 0 or absent if that was not seen
    undoing: Integer | None  # the undo began; None if it has not


class _InjectionFile(Injection):
    """The content of `injection.json`: the latest injection."""

    earlier: NotRequired[list[Injection]]


def write_injections(run: Path, injections: Sequence[Injection]) -> None:
    """Write at least one injection to a run folder. Raises OSError."""
    *earlier, latest = injections
    records.write_document(run / INJECTION, {**latest, "earlier": earlier})


def read_injections(run: Path) -> list[Injection]:
    """Return a run's injections in time order; none if a monitor timed them. Raises UnreadableRun."""
    document = records.read_model(run / INJECTION, _InjectionFile)
    return [] if document is None else [*document.pop("earlier", ()), document]


SignCode = Literal[
    "ended",  # a process ended; the detail names it
    "stopped",  # or was suspended
    "port",  # or closed its port; the detail is its number
    "alarm",  # the monitor reported a fault that it does not time
    # These show no fault:
    "closed",  # some port of this machine closed with `inject`; the detail is its number
    "closed_late",  # or between the return of `inject` and the undo
    "held_longer",  # the fault was kept beyond `lasts`, in a vain wait for a `[[process]]` to end
]


class Sign(TypedDict):
    """Something that happened at a user's `inject`."""

    injection: Integer  # its number in the run, from 0
    code: SignCode
    detail: Text


class _SignsFile(TypedDict):
    signs: list[Sign]


def write_signs(run: Path, signs: Sequence[Sign]) -> None:
    """Write the signs to a run folder. An empty list says that nothing has shown its fault. Raises OSError."""
    records.write_document(run / SIGNS, {"signs": list(signs)})


def read_signs(run: Path) -> list[Sign] | None:
    """Return a run's signs; None if none were looked for. Raises UnreadableRun."""
    document = records.read_model(run / SIGNS, _SignsFile)
    return None if document is None else document["signs"]


def write_observations(run: Path, observations: Observations) -> None:
    """Write the observations to a run folder. Raises OSError."""
    records.write_document(run / DETECTION, stored_messages.encode(mask_details(_mask_monitor(observations))))


def read_observations(run: Path) -> Observations | None:
    """Return a run's observations; None if it repeated no fault. Raises UnreadableRun."""
    observations: Observations | None = records.read_model(run / DETECTION, Observations)
    return observations and _mask_monitor(observations)  # earlier releases stored the whole path


def _mask_monitor(observations: Observations) -> Observations:
    if observations["source"] != "url":
        return observations
    return {**observations, "monitor": mask_address(observations["monitor"])}


def mask_details(value: Any) -> Any:
    """Mask the requests' values in each obstacle. It quotes an answer or a line, such as that of an access log."""
    if isinstance(value, dict):
        return {key: mask_echoes(item) if key == "detail" else mask_details(item) for key, item in value.items()}
    return list(map(mask_details, value)) if isinstance(value, list) else value


INCIDENTS = "incidents.json"


class MonitorIncident(TypedDict):
    """A period in which the monitor considered a target to be down."""

    target: Text
    status: Text  # "unavailable" or "unanswered"
    cause: Text | None  # as `comun.causes.Cause.packed`
    first_failure: Integer
    detected: Integer | None
    recovered: Integer | None  # None: still open at the end of the run
    # Durations as in `observatorio.watch.incidents.Incident`; older runs lack them.
    unobserved: NotRequired[Integer | None]
    uptime_before: NotRequired[Integer | None]
    removed: NotRequired[bool]  # the target stopped being watched at `recovered`


class _IncidentsFile(TypedDict):
    incidents: list[MonitorIncident]


def write_incidents(run: Path, incidents: Sequence[MonitorIncident]) -> None:
    """Write a run's incidents to its folder. Raises OSError."""
    records.write_document(run / INCIDENTS, {"incidents": list(incidents)})


def read_incidents(run: Path) -> list[MonitorIncident] | None:
    """Return a run's incidents; None if the monitor was not asked or did not answer. Raises UnreadableRun."""
    document = records.read_model(run / INCIDENTS, _IncidentsFile)
    return None if document is None else document["incidents"]
