"""Find gaps in the journals, and decide which tasks and requests they could hide."""

from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping
from dataclasses import dataclass, field, replace
from enum import Enum
from math import inf

from experimento.journal.tasks import Stage, Task

SKEW = 2 * 3_600_000_000  # allowed clock skew between hosts, in microseconds: covers daylight saving errors
_MARGIN = 1_000_000  # microseconds: the first messages of one request are published close together
_UNSHARED_STREAK = 20  # consecutive messages that rule out an unknown consumer, given round-robin delivery


class Damage(Enum):
    """The kind of a gap."""

    LINES = "lines"  # numbered lines are missing, were rotated away, or could not be written
    CORRUPT = "corrupt"  # lines cannot be parsed, or contradict each other
    TRUNCATED = "truncated"  # a segment is empty, gone, or shorter than it was
    PARENT = "parent"  # tasks were published by a task that no journal has
    PUBLISHER = "publisher"  # messages were received whose publication no journal has
    WORKER = "worker"  # a peer worker was seen, but its journal is missing


@dataclass(slots=True)
class Gap:
    """Journal lines that are missing or could not be written. `first` and `last` are line numbers, or 0."""

    host: str
    first: int
    last: int
    until: float  # time of the next available line, in microseconds on that host's clock
    made_way: bool = False  # old segments were rotated away, so the number of lines is unknown
    since: float = 0  # time of the preceding line; for WORKER, when the worker was first seen
    damage: Damage = Damage.LINES
    name: str = ""  # of the task (PUBLISHER, PARENT) or the worker (WORKER)

    def may_hide(self, task: Task) -> bool:
        """Return whether the gap could contain events of this task after its last known one."""
        if self.damage is Damage.PUBLISHER:  # a corrupt id splits a task into an unreceived and an unpublished one
            return task.is_unseen and task.name == self.name
        if self.damage is Damage.WORKER:
            return task.finished < task.publications
        # With several runs, a missing end of any of them looks like a loss.
        known = task.at if max(task.published, task.received, task.started) < 2 else task.first
        return self.until + (0 if task.host == self.host else SKEW) >= known

    def overlaps(self, first: int, last: float, hosts: Collection[str]) -> bool:
        """Return whether it may hide a task of a request that has events from `first` to `last` on these hosts."""
        if self.damage in (Damage.PUBLISHER, Damage.WORKER):
            return False
        slack = _MARGIN if all(host == self.host for host in hosts) else SKEW
        return self.since - slack <= last and first <= self.until + slack

    def thresholds(self) -> tuple[float, ...]:
        """Return every time with which the rules compare a task's times on account of this gap."""
        if self.damage in (Damage.PUBLISHER, Damage.WORKER):
            return (self.since,) if self.damage is Damage.WORKER else ()
        return self.since - SKEW, self.since - _MARGIN, self.until, self.until + _MARGIN, self.until + SKEW

    def without(self, number: int) -> Iterator[Gap]:
        """Yield the remaining parts of the gap after one of its lines is found."""
        if not self.first <= number <= self.last:
            yield self
            return
        if self.first < number:
            yield replace(self, last=number - 1)
        if number < self.last:
            yield replace(self, first=number + 1)


def infer_gaps(
    tasks: Mapping[str, Task], ignored: Collection[str], is_past: Callable[[Task], bool] | None = None
) -> list[Gap]:
    """Return the gaps that the tasks themselves reveal.

    `ignored`: ids that were left out on purpose. `is_past` selects tasks whose gaps do not matter. A request header
    proves that the publisher keeps a journal.
    """
    gaps: dict[tuple[Damage, str], Gap] = {}
    has_receipts = any(task.received for task in tasks.values())  # a custom task strategy sends no such signal
    for task in tasks.values():
        is_garbled = task.is_mixed and task.published < 2 and task.received < 2 and not task.replaced
        if task.is_shared or is_garbled or (has_receipts and _skips_a_step(task)):
            damage = Damage.CORRUPT
            name = ""
        elif task.request and task.parent and task.parent not in tasks and task.parent not in ignored:
            damage = Damage.PARENT
            name = task.name
        elif task.request and task.published <= task.resent and not task.unsent and not task.parent:
            damage = Damage.PUBLISHER
            name = task.name
        elif task.request and not (task.published or task.unsent) and _has_ended(tasks.get(task.parent)):
            damage = Damage.PUBLISHER  # a killed parent may not have written the line
            name = task.name
        else:
            continue
        if damage is Damage.PARENT and task.published:
            continue  # its publisher's journal is here: the parent is a task of another application
        if is_past and is_past(task):
            continue
        gap = gaps.setdefault((damage, name or task.host), Gap(task.host, 0, 0, 0, since=inf, damage=damage, name=name))
        gap.since = min(gap.since, task.first)
        gap.until = max(gap.until, task.at)
    return list(gaps.values())


def reads_other_queues(gap: Gap, tasks: Collection[Task]) -> bool:
    """Return whether a gap is a worker that evidently does not consume the queues of these tasks.

    That holds if known workers received all of the messages, and each queue had many. The tasks must have their stages
    set, and include every message published for their requests.
    """
    if gap.damage is not Damage.WORKER or not tasks:
        return False
    if any(task.is_unseen and task.stage is not Stage.QUEUED for task in tasks):
        return False
    received = Counter[str]()
    for task in tasks:
        if task.received and task.first > gap.since:
            received[task.queue] += task.copies
    return all(received[task.queue] >= _UNSHARED_STREAK for task in tasks)


def _skips_a_step(task: Task) -> bool:
    """Return whether a task has an attempt without a delivery, or an end without a run.

    The counts need not match. If a child dies before it has confirmed a task, the pool starts the same delivery in
    another. A worker that finds a stored result ends a redelivery without starting it.
    """
    ends = task.finished + task.ignored
    if not task.started:
        return ends > 0
    attempts = task.attempts.bit_count() or task.started  # older journals do not number them
    return task.received < attempts or max(task.started, task.received) < ends


def _has_ended(task: Task | None) -> bool:
    return task is not None and task.finished > 0 and task.finished >= task.started


@dataclass(slots=True)
class Writer:
    """A process that writes a journal: its highest line number so far, and the gaps below it."""

    host: str
    name: str  # `HOST/PROCESS`
    index: int  # in the order of appearance
    last: int = 0
    at: int = 0  # the time of that line
    gaps: list[Gap] = field(default_factory=list)

    def has(self, number: int) -> bool:
        """Return whether this line was read before."""
        return number <= self.last and not any(gap.first <= number <= gap.last for gap in self.gaps)

    def note(self, number: int, at: int) -> None:
        """Record a new line."""
        if number > self.last:
            if number > self.last + 1:
                self.gaps.append(Gap(self.host, self.last + 1, number - 1, at, since=self.at))
            self.last = number
            self.at = at
        else:  # threads may write their lines out of order
            self.gaps = [part for gap in self.gaps for part in gap.without(number)]


class Writers(dict[tuple[str, str], Writer]):
    """The writers by host and process. Looking one up creates it."""

    def __init__(self) -> None:
        super().__init__()
        self.listed: list[Writer] = []  # by index

    def __missing__(self, key: tuple[str, str]) -> Writer:
        self[key] = writer = Writer(key[0], "/".join(key), len(self))
        self.listed.append(writer)
        return writer
