"""The input of a reconciliation as NumPy columns, and its scope: all checks, or a given list of ids."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from comun.checks import EARLIEST, LATEST
from comun.messages import Hop
from experimento.reconciliation.id_columns import IdColumns, Integers
from experimento.reconciliation.log_lines import QUARTER, LogLines, Statuses, to_wall_times

NO_LINE = -1
Mask = NDArray[np.bool_]
_EDGE_QUARTERS = 12  # quarter hours examined at each end of a span; no clock goes back further


@dataclass(frozen=True, slots=True, eq=False)
class LedgerRows:
    """The ledger's rows, sorted by id."""

    ids: IdColumns
    hops: Integers  # bit n - 1 set: the line of hop n was written
    archived: Integers  # the bits of `hops` whose line is in a file that has been rotated away
    status: Integers  # comun.messages.Status
    times: Sequence[Integers]  # of hops 1 to 6, microseconds since the epoch, 0 for none
    line: Integers  # zero-based line number in the answers file, or NO_LINE

    def present(self, hop: Hop) -> NDArray[np.bool_]:
        """Return a mask of the rows whose line for `hop` must be in `logs.txt`."""
        return (self.hops & ~self.archived & 1 << (hop - 1)).astype(bool)


class TrimmedTotals(NamedTuple):
    """Totals of the finished checks that were trimmed from the ledger. Their lines are in rotated files."""

    up_to: str = ""  # the greatest trimmed id; an unknown id below it may have been trimmed
    unavailable: int = 0
    available: int = 0
    unanswered: int = 0

    @property
    def total(self) -> int:
        return self.unavailable + self.available + self.unanswered


@dataclass(frozen=True, slots=True, eq=False)
class SuiteSnapshot:
    """A consistent snapshot of the outbox, the ledger and both text files."""

    pending: IdColumns  # the outbox, read before the ledger
    rows: LedgerRows
    plain: Sequence[tuple[str, str]]  # (task id, line) of the lines that other components sent
    plain_archived: int
    answers_written: int  # committed lines in the answers files, according to the ledger
    logs: LogLines | None  # None: rotated or deleted, so its lines count as archived
    answers: Statuses | None  # None: as for `logs`
    missing: IdColumns = field(default=IdColumns.from_raw(b""))  # accepted, but in neither the outbox nor the ledger
    first_answer: int = 1  # line number of the first answer
    notes: tuple[str, ...] = field(default=())
    cut: TrimmedTotals = field(default=TrimmedTotals())
    walls: Callable[[Integers], Integers] = to_wall_times  # converts timestamps to the local times in `logs.txt`
    # Format a line number of `logs` or `answers` for the user. Both may span several files.
    logs_place: Callable[[int], str] = str
    answers_place: Callable[[int], str] = str


class Scope:
    """`rows` masks the ledger rows in scope; `outside` holds the ids in scope that the ledger lacks."""

    def __init__(self, evidence: SuiteSnapshot, wanted: IdColumns | None) -> None:
        self.everything = wanted is None
        self.plain = np.full(len(evidence.plain), self.everything)
        ledger_ids = evidence.rows.ids
        ids = evidence.pending.joined(evidence.missing) if wanted is None else wanted
        positions = ledger_ids.positions(ids)
        self.outside = ids.subset(positions < 0)
        self.rows = np.full(len(ledger_ids), self.everything)
        if wanted is not None:
            self.rows[positions[positions >= 0]] = True
            self._span = _find_time_span(evidence, self.rows, wanted)

    def spans(self, walls: Integers) -> Mask:
        """Return a mask of the wall times at which an unexpected line is in scope."""
        if self.everything:
            return np.ones(len(walls), dtype=bool)
        first, last = self._span
        return (walls >= first) & (walls <= last)


def _find_time_span(evidence: SuiteSnapshot, in_scope: Mask, wanted: IdColumns) -> tuple[int, int]:
    """Return the wall times of the first and the last event of the wanted checks."""
    if not len(wanted):
        return 0, -1
    requested = wanted.requested
    last = max([int(requested.max()), *(int(times[in_scope].max(initial=0)) for times in evidence.rows.times)])
    # If the clocks go back within the span, its first and last events need not have the extreme wall times.
    start, end = np.clip([requested.min(), last], EARLIEST, LATEST) // QUARTER
    quarters = np.arange(start + 1, end + 1) * QUARTER
    quarters = (
        quarters
        if len(quarters) < 2 * _EDGE_QUARTERS
        else np.concatenate((quarters[:_EDGE_QUARTERS], quarters[-_EDGE_QUARTERS:]))
    )
    walls = evidence.walls(np.concatenate(([requested.min()], quarters - 1, quarters, [last])))
    return int(walls.min()), int(walls.max())
