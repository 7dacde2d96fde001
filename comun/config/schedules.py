"""Cron schedules with a time zone, and maintenance windows. Times are epoch seconds."""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime, tzinfo
from itertools import islice, pairwise
from math import inf

from cronsim import CronSim, CronSimError

from comun.i18n.language import _

_MACROS = {
    "@hourly": "0 * * * *",
    **dict.fromkeys(("@daily", "@midnight"), "0 0 * * *"),
    "@weekly": "0 0 * * 0",
    "@monthly": "0 0 1 * *",
    **dict.fromkeys(("@yearly", "@annually"), "0 0 1 1 *"),
}
_SAMPLE_START = datetime(2024, 1, 1, tzinfo=UTC)  # fixed, so that all processes compute the same period


@dataclass(frozen=True, slots=True)
class Cron:
    """A cron expression. When the clocks change, it follows Debian's cron: a daily job runs once on that day too."""

    expression: str
    zone: tzinfo = UTC

    def __str__(self) -> str:
        return f"{self.expression} ({self.zone})"

    def find_next(self, after: float) -> float:
        """Return the first scheduled time later than `after`; infinity if there is none."""
        times = (time.timestamp() for time in CronSim(self.expression, datetime.fromtimestamp(after, self.zone)))
        return next((time for time in times if time > after), inf)  # within a repeated hour, the first may be earlier

    def find_previous(self, before: float) -> float:
        """Return the last scheduled time earlier than `before`."""
        times = CronSim(self.expression, datetime.fromtimestamp(before, self.zone), reverse=True)
        return next((time.timestamp() for time in times if time.timestamp() < before), -inf)

    def measure_period(self) -> float:
        """Return the shortest time between the first few runs of a year."""
        times = islice(CronSim(self.expression, _SAMPLE_START), 8)
        return min((later - earlier).total_seconds() for earlier, later in pairwise(times))


@dataclass(frozen=True, slots=True)
class Window:
    """A maintenance window, once or at each time of a schedule."""

    start: float | Cron
    duration: float  # seconds
    keys: frozenset[str] = frozenset()  # of its targets; empty for all named targets

    def list_occurrences(self, first: float, last: float) -> Iterator[tuple[float, float]]:
        """Yield the start and end of each occurrence that overlaps the period from `first` to `last`."""
        if not isinstance(self.start, Cron):
            if self.start <= last and first < self.start + self.duration:
                yield self.start, self.start + self.duration
            return
        start = first - self.duration
        while (start := self.start.find_next(start)) <= last:
            yield start, start + self.duration


def parse_cron(value: object) -> str:
    """Return a valid cron expression, with a macro such as `@daily` spelled out. Raises ValueError."""
    expression = " ".join(value.split()) if isinstance(value, str) else ""
    expression = _MACROS.get(expression.lower(), expression)
    try:
        Cron(expression).measure_period()  # raises ValueError for a date that never comes
    except (CronSimError, ValueError, TypeError, AssertionError):
        raise ValueError(_('una expresión de cron, como "30 3 * * MON-FRI" o "@daily"')) from None
    return expression


def parse_zone(value: object) -> tzinfo:
    """Return the time zone of an IANA name. Raises ValueError."""
    from zoneinfo import ZoneInfo  # noqa: PLC0415 only a file with time zones needs it

    try:
        return ZoneInfo(str(value).strip())
    except (LookupError, ValueError, OSError):
        raise ValueError(_('una zona horaria, como "America/Bogota" o "UTC"')) from None
