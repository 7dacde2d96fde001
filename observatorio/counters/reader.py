"""One interface to a target's counters, whether they have the call center's layout or a named target's."""

from collections.abc import Mapping, Sequence
from typing import Protocol

import redis

from comun.checks import Check
from comun.ids import DEFAULT_KEY
from comun.messages import Status
from observatorio.counters import named_layout
from observatorio.counters.call_center import CounterStore
from observatorio.counters.named import TargetCounters
from observatorio.counters.time_buckets import Chunk, Level

Chunks = Mapping[Chunk, Sequence[int]]


class Counters(Protocol):
    """The counters of one target. Every method raises StoreUnavailable."""

    @property
    def levels(self) -> Sequence[Level]:
        """The resolutions at which they are stored, finest first."""

    def chunks(self, wanted: Sequence[Chunk]) -> Chunks:
        """Read whole chunks of counters in one round trip."""

    def sketches(self, wanted: Sequence[Chunk]) -> Chunks | None:
        """Read whole chunks of latency sketches; None if the layout has none."""

    def recent(self, limit: int, status: Status | None = None) -> list[Check]:
        """Read the most recently ended checks, newest request first."""


class _NamedCounters:
    levels = named_layout.LEVELS

    def __init__(self, counters: TargetCounters, key: str) -> None:
        self._counters = counters
        self._key = key

    def chunks(self, wanted: Sequence[Chunk]) -> Chunks:
        (chunks,) = self._counters.chunks([self._key], wanted)
        return chunks

    def sketches(self, wanted: Sequence[Chunk]) -> None:
        return None

    def recent(self, limit: int, status: Status | None = None) -> list[Check]:
        return self._counters.recent(self._key, limit, status)


class CounterReader:
    """The counters of all targets, by key."""

    def __init__(self, client: redis.Redis) -> None:
        self.call_center = CounterStore(client)  # it also counts the seconds in which the monitor was running
        self.named = TargetCounters(client)

    def __getitem__(self, key: str) -> Counters:
        return self.call_center if key == DEFAULT_KEY else _NamedCounters(self.named, key)
