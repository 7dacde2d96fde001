"""Maintenance windows of named targets: those in the targets file, and those that a command has started."""

from collections.abc import Iterable, Sequence
from typing import NamedTuple

import redis

from comun import store
from comun.checks import Check
from comun.config.targets import Targets
from comun.ids import get_key, target_key
from comun.store import entries

ALL = "*"  # in place of a name: all named targets
RETENTION = 86_400  # seconds for which an ended window is kept, for answers that arrive late


class Period(NamedTuple):
    """One occurrence of a window, in epoch seconds."""

    start: float
    end: float
    keys: frozenset[str]  # of its targets; empty for all named targets


class Periods:
    """The windows that overlap some stretch of time."""

    def __init__(self, periods: Iterable[Period] = ()) -> None:
        self._periods = list(periods)

    def find_end(self, key: str, first: float, last: float | None = None) -> float | None:
        """Return the end of a target's maintenance at `first`, or at any time up to `last`; None if there is none."""
        ends = (
            end
            for start, end, keys in self._periods
            if start <= (last or first) and first < end and (key in keys if keys else key)
        )
        return max(ends, default=None)

    def count_covered(self, keys: Iterable[str], now: float) -> int:
        return sum(self.find_end(key, now) is not None for key in keys) if self._periods else 0

    def covers(self, check: Check) -> bool:
        """Return whether any part of a check's path fell within its target's maintenance."""
        return bool(self._periods and self.find_end(get_key(check.id), check.trail[0] / 1e6, check.trail[-1] / 1e6))


def read_periods(client: redis.Redis, targets: Targets, first: float, last: float) -> Periods:
    """Read the windows that overlap the time from `first` to `last`. Raises StoreUnavailable."""
    declared = (
        Period(start, end, window.keys)
        for window in targets.current().windows
        for start, end in window.list_occurrences(max(first, last - RETENTION), last)
    )
    started = (period for period in read_started(client).values() if period.start <= last and first < period.end)
    return Periods([*declared, *started])


def read_periods_of(client: redis.Redis, targets: Targets, checks: Sequence[Check]) -> Periods:
    """Read the windows that may cover these checks. Raises StoreUnavailable."""
    if not checks:
        return Periods()
    first = min(check.trail[0] for check in checks)
    last = max(check.trail[-1] for check in checks)
    return read_periods(client, targets, first / 1e6, last / 1e6)


def read_started(client: redis.Redis) -> dict[str, Period]:
    """Read the last window that a command has started for each name. Raises StoreUnavailable."""
    stored = entries.fetch_reply(client, "HGETALL", store.MAINTENANCE) or {}
    return dict(entries.decode_entries(store.MAINTENANCE, stored.items(), _decode_entry))


def start(client: redis.Redis, names: Iterable[str], now: float, duration: float) -> None:
    """Start a window for each name, or move the end of the one that it has. Raises StoreUnavailable."""
    stored = read_started(client)
    starts = {name: period.start for name, period in stored.items() if period.start <= now < period.end}
    with store.translate_errors():
        if ended := [name for name, period in stored.items() if now - period.end > RETENTION]:
            client.hdel(store.MAINTENANCE, *ended)
        client.hset(store.MAINTENANCE, mapping={name: f"{starts.get(name, now)} {now + duration}" for name in names})


def stop(client: redis.Redis, names: Sequence[str], now: float) -> None:
    """End the started windows of these names, or all of them. Raises StoreUnavailable."""
    for name, period in read_started(client).items():
        if now < period.end and (name in names or not names):
            with store.translate_errors():
                client.hset(store.MAINTENANCE, name, f"{period.start} {now}")


def _decode_entry(entry: tuple[str, str]) -> tuple[str, Period]:
    name, text = entry
    first, last = (entries.parse_time(float(word)) for word in text.split())
    return name, Period(first, last, frozenset() if name == ALL else frozenset([target_key(name)]))
