"""Facts about a broker that explain why a message is late or gone."""

from collections.abc import Mapping
from dataclasses import dataclass, field


@dataclass(frozen=True, slots=True)
class Details:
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
