"""The scope of a reconciliation: all checks, or a given list of ids."""

import numpy as np
from numpy.typing import NDArray

from comun.messages import EARLIEST, LATEST
from experimento.reconciliation.evidence import Evidence
from experimento.reconciliation.id_columns import Ids, Integers
from experimento.reconciliation.log_lines import QUARTER

Mask = NDArray[np.bool_]
_EDGE_QUARTERS = 12  # quarter hours examined at each end of a span; no clock goes back further


class Scope:
    """`rows` masks the ledger rows in scope; `outside` holds the ids in scope that the ledger lacks."""

    def __init__(self, evidence: Evidence, wanted: Ids | None) -> None:
        self.everything = wanted is None
        self.plain = np.full(len(evidence.plain), self.everything)
        known = evidence.rows.ids
        meant = evidence.pending if wanted is None else wanted
        positions = known.positions(meant)
        self.outside = meant.subset(positions < 0)
        self.rows = np.full(len(known), self.everything)
        if wanted is not None:
            self.rows[positions[positions >= 0]] = True
            self._span = _span(evidence, self.rows, wanted)

    def spans(self, walls: Integers) -> Mask:
        """Return a mask of the wall times at which an unexpected line is in scope."""
        if self.everything:
            return np.ones(len(walls), dtype=bool)
        first, last = self._span
        return (walls >= first) & (walls <= last)


def _span(evidence: Evidence, chosen: Mask, wanted: Ids) -> tuple[int, int]:
    """Return the wall times of the first and the last event of the wanted checks."""
    if not len(wanted):
        return 0, -1
    requested = wanted.requested
    last = max([int(requested.max()), *(int(times[chosen].max(initial=0)) for times in evidence.rows.times)])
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
