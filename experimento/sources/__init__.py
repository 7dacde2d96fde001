"""Read what a system records: its files, commands, tables, URLs and Redis keys (decision 0046).

Witnesses, `[monitor]` and a system's own faults all read through this package. Times are microseconds on the clock that
the source is given, and never the system's own timestamps.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, Protocol

from comun.config.durations import spoken
from comun.errors import ConfigurationError
from comun.i18n.language import N_, _

Clock = Callable[[], int]
LONGEST_BACKLOG = 10.0  # seconds


class Entry(NamedTuple):
    """A line or a row, which appeared after `earliest` and no later than `latest`."""

    text: str
    earliest: int
    latest: int
    may_be_old: bool = False  # the source had this text before, and dropped it: it may have been rebuilt


class Gap(NamedTuple):
    """A period whose entries the source may have missed."""

    start: int
    end: int
    cause: str

    def overlaps(self, start: int, end: int) -> bool:
        return self.start <= end and start <= self.end


class Reading(NamedTuple):
    """What a source has gained since its previous reading."""

    until: int  # nothing from before this time is still unread
    entries: Sequence[Entry] = ()  # whole and new, each in one reading only
    gaps: Sequence[Gap] = ()
    # The last line, while it has no ending. `done 12` may become `done 120`, so it counts only if it stays to the end.
    unfinished: Entry | None = None
    problem: str = ""  # why the source cannot be read now
    is_missing: bool = False  # the problem is only that its file does not exist, so it is empty
    is_behind: bool = False  # more has been written than one reading takes
    dropped: Sequence[str] = ()  # entries of the previous listing that this one lacks


class Flood(ConfigurationError):
    """Raised when a source has more lines than a run can read, as from `yes`."""

    def __init__(self, name: str, why: str) -> None:
        message = N_("«{name}» da demasiadas líneas: {why}. Haga que escriba solo una por cada fallo o alarma")
        super().__init__(_(message, name=name, why=why))


class Backlog:
    """Limits the time for which a source may stay ahead of its readings."""

    def __init__(self, name: str, now: Clock) -> None:
        self._name = name
        self._now = now
        self._since: int | None = None

    def note(self, reading: Reading) -> None:
        """Raises Flood."""
        if not reading.is_behind:
            self._since = None
        elif self._since is None:
            self._since = self._now()
        elif self._now() - self._since > LONGEST_BACKLOG * 1e6:
            why = _("lleva {time} dándolas más deprisa de lo que se leen", time=spoken(LONGEST_BACKLOG))
            raise Flood(self._name, why)


class Source(Protocol):
    """Something that gains entries while a system runs."""

    def read_earlier(self) -> Iterable[str]:
        """Yield what the source has already, which no reading will return. Call it first. Raises SuiteError.

        If it fails, the first reading that succeeds takes its place, and reports a gap.
        """

    def read(self) -> Reading:
        """Return what is new. A failure is the reading's `problem`."""

    def close(self) -> None:
        """Release files and processes."""


def add_gaps(gaps: list[Gap], new_gaps: Iterable[Gap]) -> None:
    """Append to a list. A gap that goes on comes again with the same start, and takes its own place."""
    for gap in new_gaps:
        if gaps and gaps[-1].start == gap.start:
            gaps[-1] = max(gaps[-1], gap)
        else:
            gaps.append(gap)


def skip_earlier(source: Source, since: int, now: Clock) -> Gap:
    """Take a reading as that of the earlier entries. Any from after `since` is among them. Raises SuiteError."""
    for _text in source.read_earlier():
        pass
    return Gap(since, now(), _("no se pudo leer antes de la ejecución, y no se sabe qué es nuevo"))
