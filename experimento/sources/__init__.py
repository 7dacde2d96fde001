"""Read what a system records: its files, commands, tables, URLs and Redis keys (decision 0046).

Witnesses, `[monitor]` and a system's own faults all read through this package. Times are microseconds on the clock that
the source is given, and never the system's own timestamps.
"""

from collections.abc import Callable, Iterable, Sequence
from typing import NamedTuple, Protocol

from comun.i18n.language import _

Clock = Callable[[], int]


class Entry(NamedTuple):
    """A line or a row, which appeared after `earliest` and no later than `latest`."""

    text: str
    earliest: int
    latest: int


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
