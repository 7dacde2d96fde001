"""The shapes of all requests in large journals, and the tasks of those that have been replayed."""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator, Sequence
from functools import partial

import numpy as np

from experimento.journal.folding.columns import LINE
from experimento.journal.folding.digests import (
    Digests,
    Integers,
    Mask,
    digest_rows,
    digest_texts,
    find_run_starts,
    merge_distinct,
    search_sorted,
)
from experimento.journal.folding.forms import EventRecorder, TaskForms, find_sole_request
from experimento.journal.folding.lines import LineStore, iter_integers
from experimento.journal.folding.shapes import IGNORED, MENTION, OUTSIDE, TASK, compute_shapes, find_shared_groups
from experimento.journal.folding.storage import Buckets, Table, join_tables, make_table
from experimento.journal.lazy import LazyMapping
from experimento.journal.tasks import Task

Classify = Callable[[Table], Digests]
"""Returns the class of the request of each `TASK` row. Requests of one class must have the same shape."""

_FIRST_LINE = np.dtype([("id", "u8"), ("offset", "i8"), ("time", "i8")])
_EXAMPLE = np.dtype([("key", "u8"), ("rank", "i8"), ("group", "u8"), ("place", "i8")])


class RequestIndex:
    """Every group is either *replayed*, with its tasks in `tasks`, or *hidden* behind a replayed one of its shape.

    A group is hidden only if all its tasks have finished and none of its ids occurs in another group. Once replayed,
    it stays so.
    """

    def __init__(self, lines: LineStore, note: EventRecorder) -> None:
        self.lines = lines
        self._record_event = note
        self._forms = TaskForms(lines, note)
        self.tasks: dict[str, Task] = {}  # in the order of their first lines
        self._origins = np.empty(0, LINE)  # the first line of each of them
        self.replayed = merge_distinct()  # groups
        self._indexed = 0  # bytes of text
        self._shapes = Buckets(TASK, "group")
        self._mentions = Buckets(MENTION, "id")
        self._shared = merge_distinct()  # groups that have an id in common with another

    def update(self) -> bool:
        """Replay every group that cannot be hidden, and an example of each shape. Return whether lines were new."""
        self.lines.text.release_deleted()
        if self._indexed == self.lines.text.size:
            return False
        self._shapes = Buckets(TASK, "group")
        self._mentions = Buckets(MENTION, "id")
        names: dict[str, int] = {}
        hosts = np.array([names.setdefault(writer.host, len(names)) for writer in self.lines.writers.listed])
        unfoldable = []
        new_lines = []
        for rows in self.lines.rows.batches():
            shapes = compute_shapes(rows, hosts, self._forms)
            self._shapes.add(shapes.tasks)
            self._mentions.add(shapes.mentions)
            unfoldable.append(shapes.unfoldable)
            if self._indexed:
                new_rows = rows.compress(rows["offset"] >= self._indexed)
                new_lines.append(new_rows.compress(self.is_replayed(new_rows["group"])))
        self._indexed = self.lines.text.size
        self._shared = merge_distinct(*map(find_shared_groups, self._mentions.batches()))
        examples = self.examples(_get_shape)
        # Some rules ask which workers read a queue, and until when a publisher's journal was missing.
        receipts = _select_lowest_ranked(
            (rows, digest_rows(rows["form"], rows["receiver"]), rows["offset"]) for rows in self._iter_foldable_rows()
        )
        latest = _select_lowest_ranked((rows, rows["shape"], -rows["last"]) for rows in self._iter_foldable_rows())
        example_groups = (rows["group"] for rows in (examples, receipts, latest))
        self.replay(merge_distinct(*unfoldable, self._shared, *example_groups), join_tables(new_lines, LINE))
        self.replay_classes(_get_shape, self._find_unsound_shapes(examples))
        return True

    def everything(self) -> dict[str, Task]:
        """Replay all groups, and return their tasks."""
        self.replay(merge_distinct(*(rows["group"] for rows in self.hidden_rows())))
        return self.tasks

    def all_tasks(self) -> LazyMapping[Task]:
        """Return all tasks, without replaying any until a hidden one is needed."""
        hidden = sum(int((rows["form"] != IGNORED).sum()) for rows in self.hidden_rows())
        return LazyMapping(self.tasks, hidden, self.hides(), self.everything)

    def replay(self, groups: Digests, new_lines: Table | None = None) -> None:
        """Build the tasks of these groups. `new_lines` are those that groups replayed earlier have gained."""
        groups = merge_distinct(groups[~self.is_replayed(groups)])
        rows = self.lines.of(groups) if new_lines is None else join_tables([self.lines.of(groups), new_lines], LINE)
        if not len(rows):
            return
        tasks = dict(self.tasks)  # earlier accounts keep the dictionary that they have
        first_rows = []
        task_count = len(tasks)
        for index in self.lines.replay(rows, partial(self._record_event, tasks)):
            if len(tasks) > task_count:
                task_count += 1
                first_rows.append(index)
        origins = join_tables([self._origins, rows.take(first_rows)], LINE)
        ids = list(tasks)
        order = origins["offset"].argsort()
        self.tasks = {ids[position]: tasks[ids[position]] for position in iter_integers(order)}
        self._origins = origins.take(order)
        self.replayed = merge_distinct(self.replayed, groups)

    def replay_classes(self, classify: Classify, classes: Sequence[int]) -> None:
        """Replay all requests of some classes."""
        wanted = merge_distinct(np.array(classes, np.uint64))
        batches = self.hidden_rows() if classes else ()
        self.replay(merge_distinct(*(rows["group"][search_sorted(wanted, classify(rows))[1]] for rows in batches)))

    def replay_since(self, time: float) -> None:
        """Replay the groups that have a line at this time or later."""
        self.replay(merge_distinct(*(rows["group"][rows["last"] >= time] for rows in self.hidden_rows())))

    def is_replayed(self, groups: Digests) -> Mask:
        """Return which of these groups have their tasks in `tasks`."""
        return search_sorted(self.replayed, groups)[1]

    def examples(self, classify: Classify) -> Table:
        """Return the group with the earliest task for each class and place, so that a sample keeps their order.

        The example for place 0 is the *stand-in* of its class, and its `key` is that class.
        """

        def keys(rows: Table) -> Digests:
            classes = classify(rows)
            return np.where(rows["place"] == 0, classes, digest_rows(classes, rows["place"]))

        return _select_lowest_ranked((rows, keys(rows), rows["offset"]) for rows in self._iter_foldable_rows())

    def stand_ins(self, examples: Table) -> dict[int, list[str]]:
        """Return the ids of the tasks of each class's stand-in, which must have been replayed."""
        first = examples.compress(examples["place"] == 0)
        classes = dict(zip(first["group"].tolist(), first["key"].tolist(), strict=True))
        members = defaultdict(list)
        ids = list(self.tasks)
        for position in iter_integers(
            np.flatnonzero(search_sorted(merge_distinct(first["group"]), self._origins["group"])[1])
        ):
            members[classes[int(self._origins["group"][position])]].append(ids[position])
        return dict(members)

    def first_offsets(self) -> Iterator[tuple[str, int]]:
        """Yield the id of each replayed task, and the offset of its first line."""
        return zip(self.tasks, iter_integers(self._origins["offset"]), strict=True)

    def hidden_rows(self, replayed: Digests | None = None) -> Iterator[Table]:
        """Yield the `TASK` rows of the groups that are hidden now, or were when these were the replayed ones."""
        replayed = self.replayed if replayed is None else replayed
        return (rows.compress(~search_sorted(replayed, rows["group"])[1]) for rows in self._shapes.batches())

    def hidden_requests(self, classify: Classify) -> dict[int, int]:
        """Return the number of hidden requests in each class."""
        totals: dict[int, int] = defaultdict(int)
        for rows in self.hidden_rows():
            classes, counts = np.unique(classify(rows.compress(rows["place"] == 0)), return_counts=True)
            for key, count in zip(classes.tolist(), counts.tolist(), strict=True):
                totals[key] += count
        return dict(totals)

    def hidden_ids(self) -> Iterator[tuple[str, str, int]]:
        """Yield the id of each hidden task, that of its request, and the time of the request's first line."""
        tasks = join_tables(map(_select_first_lines, self.hidden_rows()), _FIRST_LINE)
        tasks = tasks.take(tasks["offset"].argsort())
        for event, time in zip(
            self.lines.events(tasks["offset"], tasks["id"]), iter_integers(tasks["time"]), strict=True
        ):
            request = event.request or event.root or event.task
            yield event.task, event.task if request == event.task else request, time

    def locate(self, names: Collection[str]) -> Table:
        """Return a `MENTION` row for each name. Its group is 0 if no line mentions the name."""
        ids = digest_texts(names)
        mention_rows = make_table(MENTION, id=ids, group=0, place=OUTSIDE)
        order = ids.argsort()
        ids = ids[order]
        for rows in self._mentions.buckets_of(ids):
            if len(rows):
                mentions = rows.take(rows["id"].argsort())
                start = ids.searchsorted(mentions["id"][0])
                end = ids.searchsorted(mentions["id"][-1], "right")
                positions, is_present = search_sorted(np.ascontiguousarray(mentions["id"]), ids[start:end])
                mention_rows[order[start:end][is_present]] = mentions.take(positions[is_present])
        return mention_rows

    def is_hidden(self, located: Table) -> Mask:
        """Return which of these names belong to hidden groups."""
        return (located["group"] != 0) & ~self.is_replayed(located["group"])  # type: ignore[no-any-return]

    def hides(self) -> Callable[[str], bool]:
        """Return a test of whether a name belongs to a group that is hidden at this moment."""
        replayed = self.replayed

        def is_hidden(name: str) -> bool:
            groups = self.locate([name])["group"]
            return bool(groups[0]) and not search_sorted(replayed, groups)[1][0]

        return lambda name: bool(name) and is_hidden(name)

    def _iter_foldable_rows(self) -> Iterator[Table]:
        """Yield the `TASK` rows of the groups that may be hidden or stand in for others."""
        return (rows.compress(~search_sorted(self._shared, rows["group"])[1]) for rows in self._shapes.batches())

    def _find_unsound_shapes(self, examples: Table) -> list[int]:
        """Return the shapes whose tasks are not exactly one request, named like its group."""
        groups = dict(zip(examples["key"].tolist(), examples["group"].tolist(), strict=True))
        members = self.stand_ins(examples)
        has_receipts = any(task.received for task in self.tasks.values())
        requests = {
            shape: find_sole_request({name: self.tasks[name] for name in ids}, has_receipts=has_receipts)
            for shape, ids in members.items()
        }
        names = digest_texts([request or "" for request in requests.values()]).tolist()
        return [shape for shape, name in zip(requests, names, strict=True) if name != groups[shape]]


def _select_first_lines(rows: Table) -> Table:
    rows = rows.compress(rows["form"] != IGNORED)
    return make_table(_FIRST_LINE, id=rows["id"], offset=rows["offset"], time=rows["first"])


def _get_shape(rows: Table) -> Digests:
    return rows["shape"]


def _select_lowest_ranked(batches: Iterable[tuple[Table, Digests, Integers]]) -> Table:
    """Return an `_EXAMPLE` for the row of lowest rank with each key. A batch has `TASK` rows, keys and ranks."""
    examples = np.empty(0, _EXAMPLE)
    for rows, keys, ranks in batches:
        new = make_table(_EXAMPLE, key=keys, rank=ranks, group=rows["group"], place=rows["place"])
        examples = join_tables([examples, new], _EXAMPLE)
        examples = examples.take(examples["key"].argsort())
        starts = find_run_starts(examples["key"])
        lowest = np.repeat(np.minimum.reduceat(examples["rank"], starts), np.diff(starts, append=len(examples)))
        examples = examples.compress(examples["rank"] == lowest)
        examples = examples.take(find_run_starts(examples["key"]))
    return examples
