"""The input of a reconciliation: the outbox, the ledger and the text files as NumPy columns."""

from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

import numpy as np
from numpy.typing import NDArray

from comun.messages import Hop
from experimento.reconciliation.id_columns import Ids, Integers
from experimento.reconciliation.log_lines import Lines, Statuses, wall_times

NO_LINE = -1


@dataclass(frozen=True, slots=True, eq=False)
class Rows:
    """The ledger's rows, sorted by id."""

    ids: Ids
    hops: Integers  # bit n - 1 set: the line of hop n was written
    archived: Integers  # the bits of `hops` whose line is in a file that has been rotated away
    status: Integers  # comun.messages.Status
    times: Sequence[Integers]  # of hops 1 to 6, microseconds since the epoch, 0 for none
    line: Integers  # zero-based line number in the answers file, or NO_LINE

    def present(self, hop: Hop) -> NDArray[np.bool_]:
        """Return a mask of the rows whose line for `hop` must be in `logs.txt`."""
        return (self.hops & ~self.archived & 1 << (hop - 1)).astype(bool)


class Cut(NamedTuple):
    """Totals of the finished checks that were trimmed from the ledger. Their lines are in rotated files."""

    up_to: str = ""  # the greatest trimmed id; an unknown id below it may have been trimmed
    unavailable: int = 0
    available: int = 0
    unanswered: int = 0

    @property
    def total(self) -> int:
        return self.unavailable + self.available + self.unanswered


@dataclass(frozen=True, slots=True, eq=False)
class Evidence:
    """A consistent snapshot of the outbox, the ledger and both text files."""

    pending: Ids  # the outbox, read before the ledger
    rows: Rows
    plain: Sequence[tuple[str, str]]  # (task id, line) of the lines that other components sent
    plain_archived: int
    answers_written: int  # committed lines in the answers files, according to the ledger
    logs: Lines | None  # None: rotated or deleted, so its lines count as archived
    answers: Statuses | None  # None: as for `logs`
    first_answer: int = 1  # line number of the first answer
    notes: tuple[str, ...] = field(default=())
    cut: Cut = field(default=Cut())
    walls: Callable[[Integers], Integers] = wall_times  # converts timestamps to the local times in `logs.txt`
    # Format a line number of `logs` or `answers` for the user. Both may span several files.
    logs_place: Callable[[int], str] = str
    answers_place: Callable[[int], str] = str
