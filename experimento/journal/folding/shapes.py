"""Give equal shapes to requests whose lines differ only in their ids, times and processes.

A *group* is the set of lines that name one request. A task's *form* is what `Task.note` makes of its lines. A group's
shape is the sequence of its tasks' forms, with every id replaced by the position of its task in that sequence.
"""

from collections.abc import Callable
from dataclasses import dataclass
from typing import Any

import numpy as np
from numpy.typing import NDArray

from experimento.journal.folding.digests import (
    Digests,
    Integers,
    Mask,
    digest_rows,
    find_run_starts,
    merge_distinct,
    scramble,
    search_sorted,
)
from experimento.journal.folding.storage import Table, join_tables, make_table

# Forms that are not those of a finished task.
UNFOLDABLE = -1
IGNORED = 0
# Places of ids that are no task of their group: its own name, and any other id.
REQUEST = -1
OUTSIDE = -2

TASK = np.dtype(
    [
        ("group", "u8"),
        ("id", "u8"),
        ("shape", "u8"),  # of the group
        ("hosts", "u8"),  # a digest of the host of each line in the group
        ("first", "i8"),  # the group's earliest time
        ("last", "i8"),
        ("offset", "i8"),  # of the task's first line
        ("receiver", "i4"),  # the writer of its last receipt
        ("process", "i4"),  # the writer of its last line from a worker
        ("form", "i4"),
        ("place", "i4"),  # in the group, by first line
        ("is_head", "?"),  # the first task in the group that is not ignored
    ],
    align=True,
)
MENTION = np.dtype([("id", "u8"), ("group", "u8"), ("place", "i8")])

Forms = Callable[[Digests, Callable[[int], Table]], Integers]
"""Returns the form for each signature, given a function from a signature's index to the lines of such a task."""


@dataclass(frozen=True, slots=True)
class Shapes:
    """The result for some whole groups."""

    tasks: Table  # `TASK` rows of the groups that may be folded
    mentions: Table  # `MENTION` rows: every id in every group
    unfoldable: Digests  # the other groups


class _Runs:
    """The runs of equal keys in a sorted array."""

    def __init__(self, keys: Digests) -> None:
        self.starts = find_run_starts(keys)
        self.lengths = np.diff(self.starts, append=len(keys))
        self.index = np.repeat(np.arange(len(self.starts)), self.lengths)  # the run of each row
        self.positions = np.arange(len(keys)) - self.starts[self.index]  # the position of each row in its run

    def reduce(self, function: np.ufunc, values: NDArray[Any]) -> NDArray[Any]:
        return function.reduceat(values, self.starts)


def compute_shapes(lines: Table, hosts: Integers, forms_of: Forms) -> Shapes:
    """Compute the shapes of whole groups, from their `LINE` rows in reading order. `hosts` is indexed by writer."""
    # 1. Reduce each task's lines to its form. Tasks are sorted by their key.
    keys = _make_key(lines["group"], lines["task"])
    order = keys.argsort(kind="stable")
    lines = lines.take(order)
    by_task = _Runs(keys[order])
    keys = keys[order[by_task.starts]]
    heads = lines.take(by_task.starts)
    groups = heads["group"]
    ids = heads["task"]
    forms = _compute_forms(lines, by_task, forms_of)
    parents = by_task.reduce(np.maximum, lines["parent"])
    # 2. Number the tasks of each group, and replace the ids that refer to them.
    order = np.lexsort((heads["offset"], groups))
    by_group = _Runs(groups[order])
    positions = np.empty_like(order)
    group_index = np.empty_like(order)
    positions[order] = by_group.positions
    group_index[order] = by_group.index

    def find_position(group: Digests, names: Digests) -> Integers:
        rows, is_present = search_sorted(keys, _make_key(group, names))
        return np.where(is_present, positions[rows], OUTSIDE)

    def reduce_by_group(function: np.ufunc, values: NDArray[Any]) -> NDArray[Any]:
        return np.asarray(by_group.reduce(function, values[order])[group_index])

    expects = np.flatnonzero(lines["successor"])
    successors = find_position(lines["group"][expects], lines["successor"][expects])
    links = np.zeros(len(keys), np.uint64)
    np.add.at(links, by_task.index[expects], digest_rows(lines["code"][expects], successors))
    parent_positions = np.where(parents == 0, REQUEST, find_position(groups, parents))
    shapes = reduce_by_group(np.add, digest_rows(positions, forms, parent_positions, links, ids == groups))
    # 3. A group that refers to an unknown task, or contradicts itself, is left to the rules.
    has_stray_parent = (lines["parent"] != 0) & (
        (lines["parent"] != parents[by_task.index]) | (parent_positions == OUTSIDE)[by_task.index]
    )
    is_odd = has_stray_parent | (lines["time"] == 0) | (lines["task"] == 0)
    is_odd[expects[successors == OUTSIDE]] = True
    is_unfoldable = reduce_by_group(np.logical_or, by_task.reduce(np.logical_or, is_odd) | (forms == UNFOLDABLE))
    # 4. Collect what gaps and other sources of evidence can tell apart.
    times = np.where(lines["is_annotation"], heads["time"][by_task.index], lines["time"])
    task_hosts = by_task.reduce(np.add, digest_rows(by_task.positions, hosts[lines["writer"]]))
    tasks = make_table(
        TASK,
        group=groups,
        id=ids,
        shape=shapes,
        hosts=reduce_by_group(np.add, digest_rows(positions, task_hosts)),
        first=reduce_by_group(np.minimum, by_task.reduce(np.minimum, times)),
        last=reduce_by_group(np.maximum, by_task.reduce(np.maximum, times)),
        offset=heads["offset"],
        receiver=_find_last_writer(lines, by_task, lines["is_receipt"]),
        process=_find_last_writer(lines, by_task, ~(lines["is_publication"] | lines["is_annotation"])),
        form=forms,
        place=positions,
        is_head=positions == reduce_by_group(np.minimum, np.where(forms == IGNORED, len(positions), positions)),
    )
    is_name_row = (positions == 0) & ~reduce_by_group(np.logical_or, ids == groups)
    is_empty = ~reduce_by_group(np.logical_or, forms != IGNORED)
    strays = lines[has_stray_parent]
    unsent = lines[expects[successors == OUTSIDE]]
    mentions = [
        make_table(MENTION, id=ids, group=groups, place=np.where(forms == IGNORED, OUTSIDE, positions)),
        make_table(
            MENTION,
            id=groups[is_name_row],
            group=groups[is_name_row],
            place=np.where(is_empty[is_name_row], OUTSIDE, REQUEST),
        ),
        make_table(MENTION, id=strays["parent"], group=strays["group"], place=OUTSIDE),
        make_table(MENTION, id=parents[is_unfoldable], group=groups[is_unfoldable], place=OUTSIDE),
        make_table(MENTION, id=unsent["successor"], group=unsent["group"], place=OUTSIDE),
    ]
    mentioned = join_tables(mentions, MENTION)
    return Shapes(
        tasks.compress(~is_unfoldable), mentioned.compress(mentioned["id"] != 0), merge_distinct(groups[is_unfoldable])
    )


def _make_key(groups: Digests, ids: Digests) -> Digests:
    return scramble(groups) + ids


def _find_last_writer(lines: Table, by_task: _Runs, is_wanted: Mask) -> Integers:
    """Return the writer of each task's last wanted line; -1 if it has none."""
    last = by_task.reduce(np.maximum, np.where(is_wanted, np.arange(len(lines)), -1))
    return np.asarray(np.where(last < 0, -1, lines["writer"][last]))


def _compute_forms(lines: Table, by_task: _Runs, forms_of: Forms) -> Integers:
    """Return each task's form. Its signature covers the codes of its lines, and which of them share a process."""
    _pairs, first_rows, pair_index = np.unique(by_task.index << 32 | lines["writer"], True, True)
    steps = digest_rows(lines["code"], by_task.positions << 32 | by_task.positions[first_rows][pair_index])
    signatures, examples, signature_index = np.unique(by_task.reduce(np.add, steps), True, True)

    def get_example_lines(signature: int) -> Table:
        start = by_task.starts[examples[signature]]
        return lines[start : start + by_task.lengths[examples[signature]]]

    return forms_of(signatures, get_example_lines)[signature_index]


def find_shared_groups(mentions: Table) -> Digests:
    """Return the groups that mention an id that another group mentions too. All rows of an id must be present."""
    order = mentions["id"].argsort()
    groups = mentions["group"][order]
    by_id = _Runs(mentions["id"][order])
    is_shared = by_id.reduce(np.minimum, groups) != by_id.reduce(np.maximum, groups)
    return merge_distinct(groups[is_shared[by_id.index]])
