"""Task states from result backends, the state of a broker, and reasons to distrust a source of evidence."""

from collections.abc import Collection, Mapping
from dataclasses import dataclass, field
from enum import Enum

from comun.causes import Cause


class TaskState(Enum):
    """The state of one task, as a result backend stores it."""

    SUCCEEDED = "succeeded"
    FAILED = "failed"
    REVOKED = "revoked"
    UNFINISHED = "unfinished"  # RECEIVED, STARTED, RETRY or a custom state: no evidence of an end


class Source(Enum):
    """A source of evidence."""

    JOURNAL = "journal"
    BROKER = "broker"
    WITNESS = "witness"


@dataclass(frozen=True, slots=True)
class Doubt:
    """A reason why absence from a source proves nothing. Records that the source does have remain valid."""

    source: Source
    reason: str  # a translated sentence that names the cause, without credentials
    only: Collection[str] | None = None  # the affected queues (broker) or ids (witness); None: all

    def covers(self, name: str) -> bool:
        """Return whether the doubt applies to a queue or an id."""
        return self.only is None or name in self.only


@dataclass(frozen=True, slots=True)
class BrokerDetails:
    """The state of a broker at a snapshot. Times are in epoch seconds, and None means that the broker did not say."""

    transport: str = ""  # `redis` or `amqp`; empty if no broker was read
    time: float = 0.0  # of the snapshot
    started: float | None = None  # Redis started at this time, or up to a second later
    append_only: bool | None = None  # whether Redis writes an append-only file
    evicted: int | None = None  # keys that Redis has evicted since it started
    taken: Mapping[str, float] = field(default_factory=dict)  # unacknowledged task id → time of its delivery
    etas: Mapping[str, float] = field(default_factory=dict)  # unacknowledged task id → its ETA, if it has one
    waiting: Mapping[str, int] = field(default_factory=dict)  # messages by queue
    consumers: Mapping[str, int] = field(default_factory=dict)  # by queue; only RabbitMQ counts them
    eviction_policy: str | None = None  # `maxmemory-policy`; `noeviction` also without a memory limit


@dataclass(frozen=True, slots=True)
class QueueWait:
    """The requests that wait for a worker in one queue, in the broker or prefetched."""

    requests: frozenset[str] = frozenset()
    age: float | None = None  # seconds, of the oldest; None if no journal has a publication
    has_waiting_parents: bool = False  # each task that its workers run has a child among them
    cause: Cause | None = None  # None: the wait is short, or the workers could not be asked
