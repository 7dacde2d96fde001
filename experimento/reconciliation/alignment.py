"""Align two sequences of statuses by minimum edit distance, and locate the regions where they differ.

Uses furthest-reaching points on diagonals: E. Myers, "An O(ND) difference algorithm and its variations" (1986), with
substitution as a third edit: G. Landau and U. Vishkin (1989).
"""

from typing import NamedTuple

import numpy as np

from experimento.reconciliation.id_columns import Integers
from experimento.reconciliation.log_lines import Statuses

# Maximum edit distance, since the cost is quadratic in it. Beyond it, all differences form one region.
LIMIT = 200


class Region(NamedTuple):
    """A mismatch between `expected[a:b]` and `seen[c:d]`."""

    a: int
    b: int
    c: int
    d: int


def find_differences(expected: Statuses, seen: Statuses, limit: int = LIMIT) -> list[Region]:
    """Return the regions in which the sequences differ.

    One alignment places each edit as late as possible, another as early as possible. Items that both match to the same
    line are certain, and the rest may contain an edit. A line dropped from a run of equal lines therefore yields the
    whole run.
    """
    if len(expected) == len(seen):
        # With equal lengths, prefer substitutions unless insertions and deletions need fewer edits.
        altered = np.flatnonzero(expected != seen)
        if len(altered) <= limit and _align(expected, seen, len(altered) - 1) is None:
            return [Region(i, i + 1, i, i + 1) for i in altered.tolist()]
    late = _align(expected, seen, limit)
    mirrored = _align(expected[::-1], seen[::-1], limit)
    if late is None or mirrored is None:
        return [_find_differing_middle(expected, seen)]
    # Aligning the reversed sequences places edits as early as possible. Convert its indices back.
    early = np.where(mirrored < 0, -1, len(seen) - 1 - mirrored)[::-1]
    certain = np.flatnonzero((late >= 0) & (late == early))
    # A region lies between consecutive certain pairs that are not adjacent. Both ends count as certain pairs.
    x = np.concatenate(([-1], certain, [len(expected)]))
    y = np.concatenate(([-1], late[certain], [len(seen)]))
    gaps = np.flatnonzero((np.diff(x) > 1) | (np.diff(y) > 1))
    return [Region(int(x[i]) + 1, int(x[i + 1]), int(y[i]) + 1, int(y[i + 1])) for i in gaps]


def _align(expected: Statuses, actual: Statuses, limit: int) -> Integers | None:
    """Return each expected item's index in `actual`, or -1; None if more than `limit` edits are needed.

    `reach[e][k]` is the number of `expected` items consumed with e edits when `actual` is k items ahead. Unreachable
    diagonals have no entry. Each edit is placed as late as possible.
    """
    final_diagonal = len(actual) - len(expected)
    reach: list[dict[int, int]] = []
    for edits in range(limit + 1):
        row: dict[int, int] = {}
        for diagonal in range(-edits, edits + 1):
            start = _find_furthest_start(reach, edits, diagonal)
            # Only the furthest point of a diagonal can be on a shortest path, so skip the equal items that follow.
            # Points outside either sequence are unreachable.
            if 0 <= start <= len(expected) and 0 <= start + diagonal <= len(actual):
                row[diagonal] = start + _measure_common_prefix(expected[start:], actual[start + diagonal :])
        reach.append(row)
        if row.get(final_diagonal, -1) == len(expected):
            return _trace_back(reach, final_diagonal, len(expected))
    return None


def _find_furthest_start(reach: list[dict[int, int]], edits: int, diagonal: int) -> int:
    """Return the furthest position in `expected` after one more substitution, insertion or deletion."""
    if edits == 0:
        return 0
    previous = reach[edits - 1]
    return max(previous.get(diagonal, -2) + 1, previous.get(diagonal - 1, -1), previous.get(diagonal + 1, -2) + 1)


def _trace_back(reach: list[dict[int, int]], diagonal: int, size: int) -> Integers:
    # Backtrack: record the matches after each edit, then undo that edit. On a tie, prefer a substitution.
    partners = np.full(size, -1, dtype=np.int64)
    for edits in range(len(reach) - 1, -1, -1):
        start = _find_furthest_start(reach, edits, diagonal)
        end = reach[edits][diagonal]
        partners[start:end] = np.arange(start + diagonal, end + diagonal)
        if edits:
            previous = reach[edits - 1]
            if previous.get(diagonal, -2) + 1 != start:
                diagonal += -1 if previous.get(diagonal - 1, -1) == start else 1
    return partners


def _measure_common_prefix(left: Statuses, right: Statuses) -> int:
    """Return the length of the common prefix, comparing chunks of growing size."""
    # Most prefixes are short, so avoid comparing up to a million remaining items on every call.
    size = min(len(left), len(right))
    offset = 0
    step = 32
    while offset < size:
        different = left[offset : offset + step][: size - offset] != right[offset : offset + step][: size - offset]
        first = int(different.argmax())
        if different[first]:
            return offset + first
        offset += len(different)
        step *= 4
    return size


def _find_differing_middle(expected: Statuses, actual: Statuses) -> Region:
    """Return everything between the common prefix and the common suffix as one region."""
    start = _measure_common_prefix(expected, actual)
    end = _measure_common_prefix(expected[::-1], actual[::-1])
    size = min(len(expected), len(actual))
    if start + end > size:  # prefix and suffix overlap: the edit may be anywhere in the overlap
        start, end = size - end, size - start
    return Region(start, len(expected) - end, start, len(actual) - end)
