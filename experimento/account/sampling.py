"""Account for large journals by applying the rules to a sample in which one request stands for each class.

Two requests are in one class if they have the same shape, the other sources say the same of them, and no gap in the
journals tells them apart. If a stand-in is not DONE, its whole class joins the sample and the rules run again.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache
from heapq import merge
from itertools import compress
from operator import itemgetter

import numpy as np

from experimento.account.accounting import find_leaking_queues
from experimento.account.evidence import Doubt, Source, TaskState
from experimento.account.outcomes import Account, BrokerSnapshot, Ending, Outcome, RequestModel
from experimento.journal.folding.digests import (
    Digests,
    Integers,
    Mask,
    digest_rows,
    find_run_starts,
    merge_distinct,
    search_sorted,
)
from experimento.journal.folding.index import Classify, RequestIndex
from experimento.journal.folding.lines import iter_integers
from experimento.journal.folding.shapes import OUTSIDE
from experimento.journal.folding.storage import Table, join_tables, make_table
from experimento.journal.gaps import Damage, Gap
from experimento.journal.lazy import LazyMapping
from experimento.journal.tasks import Task, find_request

_STATES = {state: number for number, state in enumerate(TaskState)}
_HEAD = np.dtype(
    [("rank", "i8"), ("offset", "i8"), ("id", "u8"), ("group", "u8"), ("class", "u8"), ("process", "i8")]
)  # the first task of a hidden request, which is the task that its outcome names
_CHUNK = 20_000  # requests whose lines are read at once


@dataclass(frozen=True, slots=True)
class Answers:
    """The statements of clients and witnesses about single ids. See `build_account` for the fields."""

    accepted: Collection[str] | None = None
    effects: Mapping[str, int] | None = None
    states: Mapping[str, TaskState] | None = None


Judge = Callable[[Mapping[str, Task], Answers], Account]


def judge_by_sample(
    index: RequestIndex,
    judge: Judge,
    answers: Answers,
    *,
    held: BrokerSnapshot,
    gaps: Sequence[Gap],
    doubts: Sequence[Doubt],
) -> Account:
    """Return an account equal to `judge(all tasks, answers)`. The judge uses this broker snapshot, gaps and doubts."""
    effects = answers.effects or {}
    states = answers.states or {}
    accepted, effect_rows, state_rows, held_rows = map(
        index.locate, (answers.accepted or (), effects, states, held.ids)
    )
    statements: list[tuple[Table, int | Integers]] = [
        (accepted, 0),
        (effect_rows, np.fromiter(effects.values(), np.int64, len(effects))),
        (state_rows, np.fromiter(map(_STATES.__getitem__, states.values()), np.int64, len(states))),
        (held_rows, 0),
        *((index.locate(doubt.only), 0) for doubt in doubts if doubt.source is Source.WITNESS and doubt.only),
    ]
    classify = _make_classifier(statements, gaps)
    examples = index.examples(classify)
    # The rules count held messages, and an id that is no task of its group is a request of its own.
    named_groups = [held_rows["group"], *(names["group"][names["place"] == OUTSIDE] for names, _values in statements)]
    index.replay(np.concatenate([examples["group"], *(groups[groups != 0] for groups in named_groups)]))
    stand_ins = index.stand_ins(examples)
    while True:
        hidden = index.hidden_requests(classify)
        sample = dict(index.tasks)
        members = {key: stand_ins[key] for key in hidden.keys() & stand_ins.keys()}  # ignored tasks have none
        for key, ids in members.items():
            sample |= {task_id: replace(sample[task_id], copies=1 + hidden[key]) for task_id in ids}
        sample_answers = Answers(
            None if answers.accepted is None else list(compress(answers.accepted, _mark_sampled(index, accepted))),
            None if answers.effects is None else dict(compress(effects.items(), _mark_sampled(index, effect_rows))),
            None if answers.states is None else dict(compress(states.items(), _mark_sampled(index, state_rows))),
        )
        account = judge(sample, sample_answers)
        if not (
            unfoldable_classes := list(
                _find_unfoldable_classes(account, members, has_witness=answers.effects is not None)
            )
        ):
            break
        index.replay_classes(classify, unfoldable_classes)
    models = {key: ids[0] for key, ids in members.items() if find_request(ids[0], sample) in account.endings}
    done = sum(hidden[key] for key in models)
    tasks = sum(hidden[key] * len(ids) for key, ids in members.items())
    is_hidden = index.hides()
    if not tasks:
        return account

    @cache
    def unfold_account() -> Account:
        """Replay the requests of the account, or else all of them."""
        if answers.accepted is None or not done:
            return judge(index.everything(), answers)
        index.replay(accepted["group"][accepted["group"] != 0])
        return judge_by_sample(index, judge, answers, held=held, gaps=gaps, doubts=doubts)

    return replace(
        account,
        endings=LazyMapping(account.endings, done, is_hidden, lambda: unfold_account().endings)
        if done
        else account.endings,
        tasks=LazyMapping(sample, tasks, is_hidden, lambda: unfold_account().tasks),
        listing=RequestListing(index, classify, index.replayed, sample, models, answers.accepted),
    )


def _mark_sampled(index: RequestIndex, located: Table) -> Iterator[int]:
    is_kept: Mask = ~index.is_hidden(located)
    return iter(is_kept.tobytes())


def _find_unfoldable_classes(account: Account, members: Mapping[int, list[str]], *, has_witness: bool) -> Iterator[int]:
    """Yield the classes whose requests must all be judged: they are not done, or their order in a queue matters."""
    tasks = account.tasks
    leaking = set() if has_witness else find_leaking_queues(tasks)
    for key, ids in members.items():
        ending = account.endings.get(find_request(ids[0], tasks))
        is_plain = ending in (None, Ending(Outcome.DONE, task=ids[0]))
        if not is_plain or any(tasks[task_id].queue in leaking for task_id in ids if task_id in tasks):
            yield key


def _make_classifier(statements: Sequence[tuple[Table, int | Integers]], gaps: Sequence[Gap]) -> Classify:
    """Return the function that assigns classes. Each statement has the located names and a value for each."""
    groups = np.concatenate([names["group"] for names, _values in statements])
    marks = np.concatenate(
        [
            digest_rows(names["place"], np.full(len(names), source), np.broadcast_to(values, len(names)))
            for source, (names, values) in enumerate(statements)
        ]
    )
    order = groups.argsort()
    starts = find_run_starts(groups[order])
    marked = groups[order[starts]]
    totals = np.append(np.add.reduceat(marks[order], starts), np.uint64(0))
    thresholds = np.sort([time for gap in gaps for time in gap.thresholds()])
    compares_hosts = any(gap.damage not in (Damage.PUBLISHER, Damage.WORKER) for gap in gaps)

    def classify(rows: Table) -> Digests:
        columns = [rows["shape"]]
        if len(marked):
            indexes, is_marked = search_sorted(marked, rows["group"])
            columns.append(totals[np.where(is_marked, indexes, -1)])
        if len(thresholds):
            period = thresholds.searchsorted(rows["first"])
            spans_one = period != thresholds.searchsorted(rows["last"], "right")  # such a request has its own class
            columns += [period, np.where(spans_one, rows["group"], 0)]
        return digest_rows(*columns, rows["hosts"]) if compares_hosts else digest_rows(*columns)

    return classify


@dataclass(frozen=True, slots=True)
class RequestListing:
    """The state of an index when an account was made from it."""

    index: RequestIndex
    classify: Classify
    replayed: Digests
    sample: Mapping[str, Task]
    models: Mapping[int, str]  # class → the first task of its stand-in, for the hidden requests of the account
    accepted: Collection[str] | None

    def __call__(self) -> Iterator[RequestModel]:
        """Yield the requests in the order of `Account.endings`."""
        heads = join_tables(map(self._select_heads, self.index.hidden_rows(self.replayed)), _HEAD)
        ranks: dict[str, int] = {}  # of the requests in the sample
        ranked_ids: Iterator[tuple[int, str]]
        if self.accepted is None:
            ranked_ids = ((offset, name) for name, offset in self.index.first_offsets() if name in self.sample)
        else:
            ranked_ids = self._rank_by_acceptance(heads, self.accepted)
        for rank, name in ranked_ids:
            ranks.setdefault(find_request(name, self.sample), rank)
        # The reasons of retries and of other failed attempts vary, so those tasks are built after all.
        retrying = [key for key, name in self.models.items() if self.sample[name].retried + self.sample[name].failures]
        self.index.replay(heads["group"][np.isin(heads["class"], np.array(retrying, np.uint64))])
        sampled_requests = ((rank, RequestModel(request, request)) for request, rank in ranks.items())
        return map(itemgetter(1), merge(sampled_requests, self._list_hidden(heads)))

    def _select_heads(self, rows: Table) -> Table:
        rows = rows.compress(rows["is_head"])
        columns = {name: rows[name] for name in ("offset", "id", "group", "process")}
        heads = make_table(_HEAD, rank=rows["offset"], **columns, **{"class": self.classify(rows)})
        return heads.compress(search_sorted(merge_distinct(np.array(list(self.models), np.uint64)), heads["class"])[1])

    def _rank_by_acceptance(self, heads: Table, accepted: Collection[str]) -> Iterator[tuple[int, str]]:
        """Rank the hidden requests by their first accepted id, and return the other ids with their positions."""
        groups = self.index.locate(accepted)["group"]
        ordered, first_positions = np.unique(groups, return_index=True)
        heads["rank"] = first_positions[search_sorted(ordered, heads["group"])[0]]
        is_hidden = search_sorted(merge_distinct(heads["group"]), groups)[1].tobytes()
        return ((rank, name) for rank, name in enumerate(accepted) if not is_hidden[rank])

    def _list_hidden(self, heads: Table) -> Iterator[tuple[int, RequestModel]]:
        models = {key: find_request(name, self.sample) for key, name in self.models.items()}
        writers = self.index.lines.writers.listed
        tasks = self.index.tasks
        by_rank = heads["rank"].argsort()
        for start in range(0, len(heads), _CHUNK):
            rows = heads.take(by_rank[start : start + _CHUNK])
            order = rows["offset"].argsort()
            events = list(self.index.lines.events(rows["offset"][order], rows["id"][order]))
            columns = (order.argsort(), rows["rank"], rows["class"], rows["process"])
            for position, rank, key, process in zip(*map(iter_integers, columns), strict=True):
                event = events[position]
                why = task.why if (task := tasks.get(event.task)) else ""
                yield (
                    rank,
                    RequestModel(event.request or event.root or event.task, models[key], writers[process].name, why),
                )
