"""Released names that the monitor no longer uses, or calls with other arguments. Only `aliases.txt` leads here."""

from collections.abc import Callable, Sequence
from typing import Any

import redis
from prometheus_client import CollectorRegistry

from comun.checks import Check
from comun.config.settings import Settings
from comun.messages import DEADLINE, Status
from comun.messaging import queues
from comun.middleware import Wsgi
from comun.store import Command
from monitor.intake import Intake
from observatorio.counters.call_center import CounterStore, count_ended
from observatorio.counters.time_buckets import Chunk
from observatorio.panel import api, metrics
from observatorio.panel.snapshot import Snapshot, make_empty_snapshot, read_snapshot
from observatorio.watch import watcher
from observatorio.watch.targets.state import TargetState


class Figures(CounterStore):
    """The counters, which `Resender` used to take in place of a `Counting`."""

    def resent(self, count: int) -> None:
        self.count({}, {"resent": count})


class _EndedCounter:
    """A function that `Results` used to take in place of a `Counting`."""

    def ended(self, checks: Sequence[Check], duplicates: int = 0) -> list[Command]:
        return count_ended(checks, duplicates, DEADLINE)

    __call__ = ended


commands = _EndedCounter()


def read_facts(client: redis.Redis, chunks: Sequence[Chunk], now: float) -> Snapshot:
    return read_snapshot(client, queues.RedisQueues(client), chunks, now)


class Watcher(watcher.Watcher):
    """A `Watcher` that also works without its `queues` argument."""

    def __init__(self, settings: Settings, client: redis.Redis, *args: Any, **options: Any) -> None:
        is_complete = "queues" in options or (args and not isinstance(args[0], CounterStore))
        super().__init__(settings, client, *(args if is_complete else (queues.RedisQueues(client), *args)), **options)


def build_sources(*args: Any, client: object = None, **sources: Any) -> api.Sources:
    return api.Sources(*args, **sources)


def build_registry(read: Callable[..., Snapshot], target: float | None = None, *args: float) -> CollectorRegistry:
    """Return the metrics. Without `target`, `read` takes only the time, so the error budget has no data."""
    if target is not None:
        return metrics.build_registry(read, target, *args)

    def read_without_history(chunks: Sequence[Chunk], now: float) -> Snapshot:
        return read(now)._replace(chunks=make_empty_snapshot(chunks).chunks)

    return metrics.build_registry(read_without_history, Settings().monitor_target)


def accepting(wsgi: Wsgi, intake: Intake) -> Wsgi:
    """Return `wsgi` itself, whose view gives the same answer. `serving` has the shortcut now."""
    return wsgi


def is_confirmed_down(receptor: TargetState, arrived: Sequence[Check], failures: int) -> bool:
    """Return whether the down state is certain enough for an alert.

    A state set by the very first answer needs `failures` consecutive failures first. `arrived` may include in-flight
    checks that have missed their deadline. The suite itself gets this from `apply_check`, as a flip.
    """
    last = arrived[-failures:]
    return receptor.said > 0 or (len(last) == failures and all(check.status is not Status.AVAILABLE for check in last))
