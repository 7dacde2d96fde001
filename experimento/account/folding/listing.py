"""List every request of a sampled account in order, without building the tasks of the hidden ones."""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass
from heapq import merge
from operator import itemgetter

import numpy as np

from experimento.account.endings import Likeness, request_of
from experimento.account.folding.digests import Digests, distinct, find
from experimento.account.folding.index import Classify, Index
from experimento.account.folding.lines import each
from experimento.account.folding.storage import Table, join, table
from experimento.account.tasks import Task

_HEAD = np.dtype(
    [("rank", "i8"), ("offset", "i8"), ("id", "u8"), ("group", "u8"), ("class", "u8"), ("process", "i8")]
)  # the first task of a hidden request, which is the task that its outcome names
_CHUNK = 20_000  # requests whose lines are read at once


@dataclass(frozen=True, slots=True)
class Listing:
    """The state of an index when an account was made from it."""

    index: Index
    classify: Classify
    replayed: Digests
    sample: Mapping[str, Task]
    models: Mapping[int, str]  # class → the first task of its stand-in, for the hidden requests of the account
    accepted: Collection[str] | None

    def __call__(self) -> Iterator[Likeness]:
        """Yield the requests in the order of `Account.endings`."""
        heads = join(map(self._heads, self.index.hidden_rows(self.replayed)), _HEAD)
        ranks: dict[str, int] = {}  # of the requests in the sample
        named: Iterator[tuple[int, str]]
        if self.accepted is None:
            named = ((offset, name) for name, offset in self.index.first_offsets() if name in self.sample)
        else:
            named = self._rank_by_acceptance(heads, self.accepted)
        for rank, name in named:
            ranks.setdefault(request_of(name, self.sample), rank)
        # The reasons of retries and of other failed attempts vary, so those tasks are built after all.
        retrying = [key for key, name in self.models.items() if self.sample[name].retried + self.sample[name].failures]
        self.index.replay(heads["group"][np.isin(heads["class"], np.array(retrying, np.uint64))])
        own = ((rank, Likeness(request, request)) for request, rank in ranks.items())
        return map(itemgetter(1), merge(own, self._hidden(heads)))

    def _heads(self, rows: Table) -> Table:
        rows = rows.compress(rows["is_head"])
        columns = {name: rows[name] for name in ("offset", "id", "group", "process")}
        heads = table(_HEAD, rank=rows["offset"], **columns, **{"class": self.classify(rows)})
        return heads.compress(find(distinct(np.array(list(self.models), np.uint64)), heads["class"])[1])

    def _rank_by_acceptance(self, heads: Table, accepted: Collection[str]) -> Iterator[tuple[int, str]]:
        """Rank the hidden requests by their first accepted id, and return the other ids with their positions."""
        groups = self.index.locate(accepted)["group"]
        ordered, firsts = np.unique(groups, return_index=True)
        heads["rank"] = firsts[find(ordered, heads["group"])[0]]
        is_hidden = find(distinct(heads["group"]), groups)[1].tobytes()
        return ((rank, name) for rank, name in enumerate(accepted) if not is_hidden[rank])

    def _hidden(self, heads: Table) -> Iterator[tuple[int, Likeness]]:
        models = {key: request_of(name, self.sample) for key, name in self.models.items()}
        writers, tasks, by_rank = self.index.lines.writers.listed, self.index.tasks, heads["rank"].argsort()
        for start in range(0, len(heads), _CHUNK):
            rows = heads.take(by_rank[start : start + _CHUNK])
            order = rows["offset"].argsort()
            events = list(self.index.lines.events(rows["offset"][order], rows["id"][order]))
            columns = (order.argsort(), rows["rank"], rows["class"], rows["process"])
            for place, rank, key, process in zip(*map(each, columns), strict=True):
                event = events[place]
                why = task.why if (task := tasks.get(event.task)) else ""
                yield rank, Likeness(event.request or event.root or event.task, models[key], writers[process].name, why)
