"""Buffer counts in memory and flush them to the store, so that counting survives a broker outage."""

import threading
from collections import Counter, deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from functools import partial

from comun.checks import Check
from comun.config.targets import Targets
from comun.errors import Overloaded, StoreUnavailable, SuiteError
from comun.ids import DEFAULT_KEY, get_key, requested_at
from comun.messages import DEADLINE
from comun.store import UNNUMBERED, Command, Write, Writer, maintenance
from comun.store.retry import Loop
from observatorio.counters import named as target_counters
from observatorio.counters.call_center import CounterStore, count_accepted, count_ended
from observatorio.counters.named import TargetIncrements
from observatorio.counters.time_buckets import Count, Increments

PERIOD = 0.5  # seconds between flushes; a killed process loses its unflushed counts
MAX_BUFFERED_SECONDS = 3_600  # seconds of counts kept while the broker is unavailable
MAX_NAMED_COUNTERS = 10_000  # counters of named targets kept meanwhile, each for one minute
_REASONS: dict[type[SuiteError], Count] = {Overloaded: Count.OVERLOADED, StoreUnavailable: Count.UNCONFIRMED}

PendingWrite = tuple[Write, Increments, Mapping[str, int], TargetIncrements]


class CountBuffer:
    """Counts that have not been written to the store yet.

    A failed flush is retried unchanged, under the same write id, so the store applies it exactly once.
    """

    def __init__(self, figures: CounterStore) -> None:
        self._counters = figures
        self._writer = Writer()
        self._increments: Increments = {}
        self._totals: Counter[str] = Counter()
        self._named: TargetIncrements = Counter()
        self._conditional: deque[PendingWrite] = deque()  # each applies only if the intake's write with that id did not
        self._unconfirmed: PendingWrite | None = None
        self._lock = threading.Lock()
        self._writing = threading.Lock()

    def add(
        self,
        increments: Increments,
        totals: Mapping[str, int],
        unless: Write = UNNUMBERED,
        named: TargetIncrements | None = None,
    ) -> None:
        """Add counts in memory. Beyond MAX_BUFFERED_SECONDS the oldest are dropped, but totals are kept.

        With `unless`, the counts apply only if that write has not reached the store, and they prevent it from applying
        later. Beyond as many such entries, the oldest are counted unconditionally. `named` counts by named target.
        """
        named = named or Counter()
        with self._lock:
            if unless.number:
                self._conditional.append((unless, increments, totals, named))
                if len(self._conditional) <= MAX_BUFFERED_SECONDS:
                    return
                _, increments, totals, named = self._conditional.popleft()
            self._named.update(named)
            while len(self._named) > MAX_NAMED_COUNTERS:
                del self._named[next(iter(self._named))]
            self._totals.update(totals)
            for second, counters in increments.items():
                buffered = self._increments.setdefault(second, {})
                for counter, count in counters.items():
                    buffered[counter] = buffered.get(counter, 0) + count
            while len(self._increments) > MAX_BUFFERED_SECONDS:
                del self._increments[min(self._increments)]

    def flush(self) -> None:
        """Write the buffered counts. Raises StoreUnavailable, and keeps them for the next flush."""
        with self._writing:
            while (pending := self._unconfirmed or self._take_next_write()) is not None:
                write, increments, totals, named = pending
                self._counters.count(increments, totals, write, target_counters.build_count_commands(named))
                self._unconfirmed = None

    def _take_next_write(self) -> PendingWrite | None:
        with self._lock:
            if self._conditional:
                self._unconfirmed = self._conditional.popleft()
            elif self._totals or self._named:
                self._unconfirmed = (self._writer.next(), self._increments, self._totals, self._named)
                self._increments = {}
                self._totals = Counter()
                self._named = Counter()
        return self._unconfirmed


class Tally:
    """The implementation of `monitor.results.Counting`. A background thread flushes its buffer."""

    accepted = staticmethod(count_accepted)

    def __init__(self, figures: CounterStore, deadline: float = DEADLINE, targets: Targets | None = None) -> None:
        """`deadline` is the number of seconds after which an answer counts as late.

        Only with `targets` can a named target's check be accepted, so only then does `count_accepted` examine each id.
        """
        self.counts = CountBuffer(figures)
        self._deadline = deadline
        self._read_maintenance = partial(maintenance.read_periods_of, figures.client, targets) if targets else None
        self._loop = Loop("tally", self.counts.flush, lambda: PERIOD)
        if targets:
            self.accepted = _count_accepted_by_target

    def ended(self, checks: Sequence[Check], duplicates: int) -> list[Command]:
        default, named = _split_by_layout(checks)
        commands = count_ended(default, duplicates, self._deadline)
        if named:
            periods = self._read_maintenance(named) if self._read_maintenance else maintenance.Periods()
            commands += target_counters.count_ended(named, self._deadline, periods.covers)
        return commands

    def refused(self, ids: Iterable[str], why: BaseException, *, unless: Write = UNNUMBERED) -> None:
        """Count checks refused with a 503, by request second. Works while the broker is unavailable."""
        refusals = Counter((get_key(check_id), requested_at(check_id) // 1_000_000) for check_id in ids)
        counters = [Count.REFUSED, *(counter for kind, counter in _REASONS.items() if isinstance(why, kind))]
        increments: Increments = {}
        named: TargetIncrements = Counter()
        for (key, second), count in refusals.items():
            if key == DEFAULT_KEY:
                increments[second] = dict.fromkeys(counters, count)
            else:
                named.update({(key, second - second % 60, counter): count for counter in counters})
        total = sum(counts[Count.REFUSED] for counts in increments.values())
        self._add(increments, {"refused": total}, unless, named)

    def resent(self, count: int) -> None:
        """Count re-sent checks, and flush at once if the store is available."""
        self._add({}, {"resent": count})
        with suppress(StoreUnavailable):
            self.counts.flush()

    def _add(
        self,
        increments: Increments,
        totals: Mapping[str, int],
        unless: Write = UNNUMBERED,
        named: TargetIncrements | None = None,
    ) -> None:
        self.counts.add(increments, totals, unless, named)
        self._loop.start()  # started lazily, by the first count


def _count_accepted_by_target(checks: Iterable[Check]) -> list[Command]:
    default, named = _split_by_layout(list(checks))
    commands = count_accepted(default)
    if named:
        return commands + target_counters.count_accepted(named)
    return commands


def _split_by_layout(checks: Sequence[Check]) -> tuple[Sequence[Check], Sequence[Check]]:
    """Return the call center's checks and the named targets' checks."""
    named = [check for check in checks if get_key(check.id)]
    if not named:
        return checks, named
    default = [check for check in checks if not get_key(check.id)]
    return default, named
