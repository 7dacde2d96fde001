"""The task graph of an application: publications between task names, counts per stage, and lost requests."""

from collections import Counter, defaultdict
from collections.abc import Mapping
from dataclasses import dataclass, field

from experimento.account.accounting import Account, Cause, Ending, Fate, request_of
from experimento.account.lazy import loaded
from experimento.account.tasks import Stage, Task

BEFORE = (Stage.HANDED_OVER, Cause.NO_JOURNAL, Cause.SOME_WAIT)  # causes of a loss before any worker received the task


@dataclass(slots=True)
class Hop:
    """Totals for all tasks with one name. `vanished` counts requests; the other fields count tasks or events."""

    name: str
    queues: set[str] = field(default_factory=set)
    stages: Counter[Stage] = field(default_factory=Counter)
    published: int = 0  # messages, including retries
    started: int = 0  # runs
    vanished: Counter[bool] = field(default_factory=Counter)  # requests lost here; True: before a worker had them
    depth: int = 0  # distance from a root task

    @property
    def total(self) -> int:
        return self.stages.total()


@dataclass(frozen=True, slots=True)
class Path:
    """The task graph: hops sorted by depth, and the number of tasks published along each edge."""

    hops: tuple[Hop, ...]
    edges: Mapping[tuple[str, str], int]


def path_of(account: Account) -> Path:
    """Build the task graph of the requests in an account."""
    tasks, endings = account.sample, loaded(account.endings)
    hops: dict[str, Hop] = {}
    edges = Counter[tuple[str, str]]()
    for task_id, task in tasks.items():
        if request_of(task_id, tasks) in endings:
            hop = hops.get(task.name) or hops.setdefault(task.name, Hop(task.name))
            hop.queues.add(task.queue)
            hop.stages[task.stage] += task.copies
            hop.published += task.published * task.copies
            hop.started += task.started * task.copies
            edges[_name(tasks.get(task.parent)), task.name] += task.copies
    for ending in account.of(Fate.LOST).values():
        if ending.task:
            hops[tasks[ending.task].name].vanished[_is_before(ending)] += 1
    _measure_depth(hops, edges)
    inner = {pair: times for pair, times in edges.items() if pair[0] in hops and pair[0] != pair[1]}
    return Path(tuple(sorted(hops.values(), key=lambda hop: hop.depth)), inner)


def _name(task: Task | None) -> str:
    return task.name if task else ""


def _is_before(ending: Ending) -> bool:
    return ending.cause in BEFORE


def _measure_depth(hops: Mapping[str, Hop], edges: Mapping[tuple[str, str], int]) -> None:
    """Set each hop's depth by a breadth-first search from the root tasks. Cycles are allowed."""
    after: dict[str, list[str]] = defaultdict(list)
    for before, name in edges:
        after[before].append(name)
    row, depth = after[""] or list(hops), 0
    while row:
        for name in row:
            hops[name].depth = depth
        depth += 1
        below = dict.fromkeys(name for before in row for name in after.pop(before, ()))
        row = [name for name in below if name in after or not hops[name].depth]
