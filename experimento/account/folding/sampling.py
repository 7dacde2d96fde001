"""Account for large journals by applying the rules to a sample in which one request stands for each class.

Two requests are in one class if they have the same shape, the other sources say the same of them, and no gap in the
journals tells them apart. If a stand-in is not DONE, its whole class joins the sample and the rules run again.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, replace
from functools import cache
from itertools import compress

import numpy as np

from experimento.account.accounting import leaking_queues
from experimento.account.endings import Account, Ending, Fate, Held, request_of
from experimento.account.evidence import Doubt, Source, State
from experimento.account.folding.digests import Digests, Integers, Mask, combine, find, run_starts
from experimento.account.folding.index import Classify, Index
from experimento.account.folding.listing import Listing
from experimento.account.folding.shapes import OUTSIDE
from experimento.account.folding.storage import Table
from experimento.account.gaps import Damage, Gap
from experimento.account.lazy import Lazy
from experimento.account.tasks import Task

_STATES = {state: number for number, state in enumerate(State)}


@dataclass(frozen=True, slots=True)
class Answers:
    """The statements of clients and witnesses about single ids. See `account` for the fields."""

    accepted: Collection[str] | None = None
    effects: Mapping[str, int] | None = None
    states: Mapping[str, State] | None = None


Judge = Callable[[Mapping[str, Task], Answers], Account]


def sampled(
    index: Index, judge: Judge, answers: Answers, *, held: Held, gaps: Sequence[Gap], doubts: Sequence[Doubt]
) -> Account:
    """Return an account equal to `judge(all tasks, answers)`. The judge uses this broker snapshot, gaps and doubts."""
    effects, states = answers.effects or {}, answers.states or {}
    accepted, counted, stated, waiting = map(index.locate, (answers.accepted or (), effects, states, held.ids))
    statements: list[tuple[Table, int | Integers]] = [
        (accepted, 0),
        (counted, np.fromiter(effects.values(), np.int64, len(effects))),
        (stated, np.fromiter(map(_STATES.__getitem__, states.values()), np.int64, len(states))),
        (waiting, 0),
        *((index.locate(doubt.only), 0) for doubt in doubts if doubt.source is Source.WITNESS and doubt.only),
    ]
    classify = _classifier(statements, gaps)
    examples = index.examples(classify)
    # The rules count held messages, and an id that is no task of its group is a request of its own.
    named = [waiting["group"], *(names["group"][names["place"] == OUTSIDE] for names, _values in statements)]
    index.replay(np.concatenate([examples["group"], *(groups[groups != 0] for groups in named)]))
    stand_ins = index.stand_ins(examples)
    while True:
        hidden, sample = index.hidden_requests(classify), dict(index.tasks)
        members = {key: stand_ins[key] for key in hidden.keys() & stand_ins.keys()}  # ignored tasks have none
        for key, ids in members.items():
            sample |= {task_id: replace(sample[task_id], copies=1 + hidden[key]) for task_id in ids}
        own = Answers(
            None if answers.accepted is None else list(compress(answers.accepted, _kept(index, accepted))),
            None if answers.effects is None else dict(compress(effects.items(), _kept(index, counted))),
            None if answers.states is None else dict(compress(states.items(), _kept(index, stated))),
        )
        account = judge(sample, own)
        if not (needed := list(_needed(account, members, has_witness=answers.effects is not None))):
            break
        index.replay_classes(classify, needed)
    models = {key: ids[0] for key, ids in members.items() if request_of(ids[0], sample) in account.endings}
    done = sum(hidden[key] for key in models)
    tasks, hides = sum(hidden[key] * len(ids) for key, ids in members.items()), index.hides()
    if not tasks:
        return account

    @cache
    def unfolded() -> Account:
        """Replay the requests of the account, or else all of them."""
        if answers.accepted is None or not done:
            return judge(index.everything(), answers)
        index.replay(accepted["group"][accepted["group"] != 0])
        return sampled(index, judge, answers, held=held, gaps=gaps, doubts=doubts)

    return replace(
        account,
        endings=Lazy(account.endings, done, hides, lambda: unfolded().endings) if done else account.endings,
        tasks=Lazy(sample, tasks, hides, lambda: unfolded().tasks),
        listing=Listing(index, classify, index.replayed, sample, models, answers.accepted),
    )


def _kept(index: Index, located: Table) -> Iterator[int]:
    is_kept: Mask = ~index.is_hidden(located)
    return iter(is_kept.tobytes())


def _needed(account: Account, members: Mapping[int, list[str]], *, has_witness: bool) -> Iterator[int]:
    """Yield the classes whose requests must all be judged: they are not done, or their order in a queue matters."""
    tasks = account.tasks
    leaking = set() if has_witness else leaking_queues(tasks)
    for key, ids in members.items():
        ending = account.endings.get(request_of(ids[0], tasks))
        is_plain = ending in (None, Ending(Fate.DONE, task=ids[0]))
        if not is_plain or any(tasks[task_id].queue in leaking for task_id in ids):
            yield key


def _classifier(statements: Sequence[tuple[Table, int | Integers]], gaps: Sequence[Gap]) -> Classify:
    """Return the function that assigns classes. Each statement has the located names and a value for each."""
    groups = np.concatenate([names["group"] for names, _values in statements])
    marks = np.concatenate(
        [
            combine(names["place"], np.full(len(names), source), np.broadcast_to(values, len(names)))
            for source, (names, values) in enumerate(statements)
        ]
    )
    order = groups.argsort()
    starts = run_starts(groups[order])
    marked, totals = groups[order[starts]], np.append(np.add.reduceat(marks[order], starts), np.uint64(0))
    thresholds = np.sort([time for gap in gaps for time in gap.thresholds()])
    compares_hosts = any(gap.damage not in (Damage.PUBLISHER, Damage.WORKER) for gap in gaps)

    def classify(rows: Table) -> Digests:
        columns = [rows["shape"]]
        if len(marked):
            places, is_marked = find(marked, rows["group"])
            columns.append(totals[np.where(is_marked, places, -1)])
        if len(thresholds):
            period = thresholds.searchsorted(rows["first"])
            spans_one = period != thresholds.searchsorted(rows["last"], "right")  # such a request has its own class
            columns += [period, np.where(spans_one, rows["group"], 0)]
        return combine(*columns, rows["hosts"]) if compares_hosts else combine(*columns)

    return classify
