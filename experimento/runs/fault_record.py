"""What is known of each fault of a run, and of the monitor's reports. Times are microseconds on the observer's clock.

A fault that the suite injects and one that a system logs have the same record. They differ in what is known: a log
does not say when its fault ends, nor for certain which alarm answers it.
"""

from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import Enum, StrEnum, auto

from comun.text import clean
from experimento.runs.detection import Observations, Obstacle, Repetition, Sighting


class ReportOutcome(StrEnum):
    """Whether the monitor reported the start, or the end, of a fault."""

    SEEN = "seen"
    MISSED = "missed"  # no report came in time
    UNOBSERVED = "unobserved"  # an obstacle hides whether one came


class PairingMethod(Enum):
    """How an alarm was matched with its fault."""

    ONE_AT_A_TIME = auto()  # each fault was over before the next was injected
    BY_ID = auto()  # both have the same id
    BY_ARRIVAL = auto()  # an alarm went to the oldest fault that still waited for one


@dataclass(frozen=True, slots=True)
class Transition:
    """The start or the end of a fault, which lies between `earliest` and `latest`, and the monitor's report of it."""

    earliest: int
    latest: int
    outcome: ReportOutcome
    silent_until: int  # the monitor had not reported it by then
    reported_at: int | None = None  # None unless it was SEEN
    obstacle: Obstacle | None = None  # why it was UNOBSERVED
    late_at: int | None = None  # the report of a MISSED one came then
    is_outlived: bool = False  # a watched process ended only after the monitor's time was up
    may_be_later: bool = False  # than `latest`, so a slow report refutes nothing
    commanded_at: int = 0  # its command started, which may have been well before `earliest`

    @property
    def delay(self) -> int | None:
        """The longest time that the report may have taken; None if it was not seen."""
        return None if self.reported_at is None else max(0, self.reported_at - self.earliest)


@dataclass(frozen=True, slots=True)
class Transitions:
    """The starts of a run's faults, or their ends."""

    members: Sequence[Transition]

    def __len__(self) -> int:
        return len(self.members)

    @property
    def seen(self) -> int:
        return self._count(ReportOutcome.SEEN)

    @property
    def missed(self) -> int:
        return self._count(ReportOutcome.MISSED)

    @property
    def unobserved(self) -> int:
        return self._count(ReportOutcome.UNOBSERVED)

    @property
    def late(self) -> int:
        """The number of misses whose report came afterwards."""
        return sum(member.late_at is not None for member in self.members)

    @property
    def delays(self) -> list[int]:
        """The times of the reports that were seen."""
        return [delay for member in self.members if (delay := member.delay) is not None]

    @property
    def resolution(self) -> int | None:
        """The longest time between two readings of the monitor that a report fell into."""
        gaps = (member.reported_at - member.silent_until for member in self.members if member.reported_at is not None)
        return max(gaps, default=None)

    @property
    def uncertainty(self) -> int | None:
        """The longest time in which one of them may have taken place, such as the slowest injection."""
        return max((member.latest - member.earliest for member in self.members), default=None)

    def _count(self, outcome: ReportOutcome) -> int:
        return sum(member.outcome is outcome for member in self.members)


@dataclass(frozen=True, slots=True)
class ObservedFault:
    """One occurrence of a fault."""

    start: Transition
    end: Transition | None  # None: nothing marks it
    known_at: int  # its injection had returned, or its first line had been read
    id: str = ""
    wait: int = 0  # the random time before its injection


@dataclass(frozen=True, slots=True)
class Alarm:
    """A report of "down"."""

    at: int
    id: str = ""


@dataclass(frozen=True, slots=True)
class FaultLog:
    """How a system's own faults were read. `OwnFaults` explains the fields."""

    source: str
    name: str
    watched: int
    lines: int
    lasts: int
    alarms: int
    unsure_alarms: int
    is_by_id: bool
    is_buffered: bool
    chance: float

    @property
    def is_of_requests(self) -> bool:
        """Whether the faults are the requests that were not served, and so no lines."""
        return self.source == "unserved"


@dataclass(frozen=True, slots=True)
class FaultRecord:
    """The faults of a run and its monitor's alarms. `Observations` explains the settings."""

    name: str
    faults: Sequence[ObservedFault]
    false_alarms: Sequence[Alarm]
    healthy: int  # time in which a false alarm would have been seen
    blind: int  # time in which the monitor could not be read
    stopped: Obstacle | None
    planned: int | None  # None: the system decides how many faults there are
    period: int | None
    timeout: int
    hold: int
    poll: int
    is_unchecked: bool
    log: FaultLog | None = None  # None: the faults were injected
    has_ends: bool = True  # the end of every fault is known
    pairing: PairingMethod = PairingMethod.ONE_AT_A_TIME
    stray_chance: float = 0.0  # that the pairing gave an alarm to a fault which the monitor missed
    unsure_alarms: int = 0  # they have no fault, and yet may not be false
    is_buffered: bool = False  # faults or alarms arrived in blocks
    last_entry: int = 0  # of the monitor's log; 0 if unknown

    @property
    def failures(self) -> Transitions:
        return Transitions([fault.start for fault in self.faults])

    @property
    def recoveries(self) -> Transitions:
        """The known ends. A failure that was not reported has no recovery to report, so it is left out."""
        return Transitions([end for start, end in self.list_periods() if start.outcome is ReportOutcome.SEEN])

    def list_periods(self) -> list[tuple[Transition, Transition]]:
        """Return the start and the end of each fault whose end is known."""
        return [(fault.start, fault.end) for fault in self.faults if fault.end]

    @property
    def is_timed(self) -> bool:
        """Whether the times from the faults to their alarms mean anything.

        A buffer shortens them if its log has the faults, and else lengthens them. A pair that chance could explain may
        have another fault's alarm.
        """
        may_be_mispaired = self.pairing is PairingMethod.BY_ARRIVAL and self.stray_chance >= 1
        return not (self.is_buffered or may_be_mispaired)

    @property
    def detection_times(self) -> list[int]:
        """The times to detect the faults that were seen; none if they mean nothing."""
        return self.failures.delays if self.is_timed else []


def build_fault_record(observations: Observations) -> FaultRecord:
    """Return the typed record of a `detection.json`."""
    own = observations.get("own")
    record = FaultRecord(
        name=clean(observations["fault"]),
        faults=[_build_fault(repetition, has_end=own is None) for repetition in observations["repetitions"]],
        false_alarms=[Alarm(alarm["at"], alarm.get("id", "")) for alarm in observations["false_alarms"]],
        healthy=observations["healthy"],
        blind=observations["blind"],
        stopped=observations["stopped"],
        planned=observations["planned"],
        period=observations["period"],
        timeout=observations["timeout"],
        hold=observations.get("hold", 0),
        poll=observations["poll"],
        is_unchecked=observations.get("unchecked", False),
        last_entry=observations.get("last_entry", 0),
    )
    if own is None:
        return record
    log = replace(FaultLog(**own), source=clean(own["source"]), name=clean(own["name"]))
    return replace(
        record,
        planned=None,
        log=log,
        has_ends=False,
        pairing=PairingMethod.BY_ID if log.is_by_id else PairingMethod.BY_ARRIVAL,
        stray_chance=log.chance,
        unsure_alarms=log.unsure_alarms,
        is_buffered=log.is_buffered,
    )


def _build_fault(repetition: Repetition, *, has_end: bool) -> ObservedFault:
    start = _build_transition(repetition["failure"])
    if has_end:
        return ObservedFault(start, _build_transition(repetition["recovery"]), start.latest, wait=repetition["wait"])
    # In place of an end, the arrival of its line is stored. `start.latest` may be that of a later fault.
    return ObservedFault(start, None, repetition["recovery"]["end"], repetition.get("id", ""))


def _build_transition(sighting: Sighting) -> Transition:
    return Transition(
        earliest=sighting.get("last_working", sighting["start"]),
        latest=sighting["end"],
        outcome=ReportOutcome(sighting["outcome"]),
        silent_until=sighting["after"],
        reported_at=sighting["at"],
        obstacle=sighting["obstacle"],
        late_at=sighting.get("late"),
        is_outlived=sighting.get("outlived", False),
        may_be_later=sighting.get("may_be_later", False),
        commanded_at=sighting["start"],
    )
