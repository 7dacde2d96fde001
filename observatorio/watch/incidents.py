"""The incident model, and the definitions of MTTR and MTBF that the panel and the run reports share."""

from collections.abc import Iterable, Sequence
from dataclasses import dataclass
from statistics import fmean
from typing import Annotated, NotRequired, TypedDict

from comun.causes import Cause, CauseJson, is_warning
from comun.json_types import Amount, Count, Keywords
from comun.messages import Status


class IncidentJson(TypedDict):
    """An incident as the HTTP API shows it."""

    target: str
    status: Annotated[str, Keywords(enum=("unavailable", "unanswered"))]
    cause: CauseJson | None
    first_failure: float
    detected: Amount | None
    recovered: Amount | None
    closed: Amount | None
    duration: Amount | None
    unobserved: Amount | None
    uptime_before: Amount | None
    removed: NotRequired[bool]


class Reliability(TypedDict):
    """MTTR and MTBF in seconds, with their sample sizes. A mean without a sample is None."""

    incidents: Count
    mttr: Amount | None
    repairs: Count
    mtbf: Amount | None
    intervals: Count


@dataclass(frozen=True, slots=True)
class Incident:
    """One period in which a target was down. Times are epoch seconds.

    Releases without incidents stored only the state changes, so theirs have no `detected` and no `unobserved`.
    """

    target: str
    status: Status  # UNAVAILABLE, or UNANSWERED for a silent call center
    first_failure: float  # the first failure of the streak that opened it
    cause: Cause | None = None  # of the failure that opened it
    detected: float | None = None  # the monitor decided that the target was down, and queued the alert
    recovered: float | None = None  # the first success of the streak that closed it
    closed: float | None = None  # the monitor decided that the target was up, and queued the alert
    unobserved: float | None = None  # seconds of the incident without answers
    uptime_before: float | None = None  # observed seconds from the previous recovery to `first_failure`
    was_up: bool = True  # False if the target was down from its first answer
    removed: bool = False  # it ended because the target was no longer watched: `recovered` is only that moment
    escalated: float | None = None  # the start of the current real outage, if it followed a warning
    escalation_cause: Cause | None = None
    ended_outages: int = 0  # real outages that ended while a warning kept the target down
    late_warning: Cause | None = None  # the warning that outlasted the outage which opened the incident

    @property
    def is_open(self) -> bool:
        return self.recovered is None

    @property
    def is_only_warned(self) -> bool:
        return self.is_open and self.escalated is None and (is_warning(self.cause) or self.late_warning is not None)

    @property
    def duration(self) -> float | None:
        """The seconds from the first failure to the recovery; None while open, or if the clock was set back."""
        return None if self.recovered is None else measure_interval(self.first_failure, self.recovered)

    def overlaps(self, start: float, end: float) -> bool:
        return self.first_failure < end and (self.recovered is None or self.recovered >= start)

    def as_json(self) -> IncidentJson:
        return {
            "target": self.target,
            "status": self.status.name.lower(),
            "cause": self.cause.as_json() if self.cause else None,
            "first_failure": self.first_failure,
            "detected": self.detected,
            "recovered": self.recovered,
            "closed": self.closed,
            "duration": self.duration,
            "unobserved": self.unobserved,
            "uptime_before": self.uptime_before,
            "removed": self.removed,
        }


def measure_interval(start: float, end: float) -> float | None:
    """Return the seconds from `start` to `end`, or None if they are out of order."""
    return round(end - start, 6) if end >= start else None


def sort_incidents(incidents: Iterable[Incident]) -> list[Incident]:
    """Return the incidents without duplicates: the open ones first, and the newest first in each group."""
    unique = {(incident.target, incident.first_failure): incident for incident in incidents}
    return sorted(unique.values(), key=lambda incident: (not incident.is_open, -incident.first_failure))


def compute_reliability(incidents: Sequence[Incident]) -> Reliability:
    """Return the MTTR and MTBF of these incidents.

    MTTR is the mean duration of the closed incidents that were observed throughout. MTBF is the mean observed uptime
    between a recovery and the next first failure.
    """
    repairs = [
        incident.duration for incident in incidents if incident.duration is not None and incident.unobserved == 0
    ]
    intervals = [incident.uptime_before for incident in incidents if incident.uptime_before is not None]
    return {
        "incidents": len(incidents),
        "mttr": fmean(repairs) if repairs else None,
        "repairs": len(repairs),
        "mtbf": fmean(intervals) if intervals else None,
        "intervals": len(intervals),
    }
