"""The state machine of a task's deliveries: each message is published, received, started and ended.

Journal lines name a task, not a message, and a retry or a redelivery reuses the task's id. Each event therefore goes to
the delivery that it can belong to. Any event may be missing, as when a publisher keeps no journal or a worker dies.
"""

import re
from collections.abc import Iterable, Iterator
from dataclasses import dataclass
from enum import Enum

from celery_accounting.event import CHORD_UNLOCK, REQUEUED, Event, Kind

LONG_RUN = 1.0  # seconds from which a measured task counts as long
_ATTEMPT = re.compile(r"attempt (\d+)")
_FAILURES = (Kind.FAILED, Kind.REJECTED, Kind.REVOKED)
_ENDS = (Kind.FINISHED, Kind.RETRIED, *_FAILURES)


class DeliveryState(Enum):
    """How far a message has got, as far as the journals show."""

    QUEUED = "queued"  # published, and not received
    RESERVED = "reserved"  # a worker has it, and has not started it
    RUNNING = "running"  # also if its process died without a record
    ENDED = "ended"  # it finished, failed, or asked for another delivery


@dataclass(slots=True, eq=False)
class Delivery:
    """The events of one message."""

    task: str
    name: str
    publication: Event | None = None
    receipt: Event | None = None
    start: Event | None = None
    end: Event | None = None

    @property
    def state(self) -> DeliveryState:
        if self.end:
            return DeliveryState.ENDED
        if self.start:
            return DeliveryState.RUNNING
        return DeliveryState.RESERVED if self.receipt else DeliveryState.QUEUED

    @property
    def attempt(self) -> int:
        """The number of its run, above 1 for a retry; 1 until it has started."""
        return int(match[1]) if self.start and (match := _ATTEMPT.match(self.start.detail)) else 1

    @property
    def is_poll(self) -> bool:
        """Whether it is Celery's own task that polls for the end of a chord's header."""
        return self.name == CHORD_UNLOCK


class Deliveries:
    """The deliveries of some tasks. Add the events in order of time."""

    def __init__(self, events: Iterable[Event] = ()) -> None:
        self._by_task: dict[str, list[Delivery]] = {}
        for event in events:
            self.add(event)

    def __iter__(self) -> Iterator[Delivery]:
        return (delivery for deliveries in self._by_task.values() for delivery in deliveries)

    def select(self, *states: DeliveryState) -> list[Delivery]:
        """Return the deliveries in these states."""
        return [delivery for delivery in self if delivery.state in states]

    def add(self, event: Event) -> None:
        """Record an event. Celery reports one failure up to three times, so an end without a delivery is ignored."""
        deliveries = self._by_task.get(event.task, [])
        unended = [delivery for delivery in deliveries if delivery.end is None]
        if event.kind == Kind.PUBLISHED:  # its line may be later than that of the receipt
            self._pick(event, [delivery for delivery in deliveries if delivery.publication is None]).publication = event
        elif event.kind == Kind.RECEIVED:
            self._pick(event, [delivery for delivery in unended if delivery.receipt is None]).receipt = event
        elif event.kind == Kind.STARTED:  # the latest receipt, since an earlier one may have died with its worker
            waiting = sorted(
                (delivery for delivery in unended if delivery.start is None), key=_get_receipt_time, reverse=True
            )
            delivery = self._pick(event, waiting)
            delivery.start = event
            delivery.name = event.name
        elif event.kind in _ENDS and (ended := _find_ended(event, unended)):
            ended.end = event

    def pop_ended(self) -> list[Delivery]:
        """Remove and return the deliveries that have ended, so that following a long load needs little memory."""
        ended = self.select(DeliveryState.ENDED)
        for delivery in ended:
            self._by_task[delivery.task].remove(delivery)
            if not self._by_task[delivery.task]:
                del self._by_task[delivery.task]
        return ended

    def _pick(self, event: Event, candidates: list[Delivery]) -> Delivery:
        if not candidates:
            candidates = [Delivery(event.task, event.name)]
            self._by_task.setdefault(event.task, []).extend(candidates)
        return candidates[0]


def _get_receipt_time(delivery: Delivery) -> int:
    return int(delivery.receipt.time) if delivery.receipt else 0


def _find_ended(end: Event, unended: list[Delivery]) -> Delivery | None:
    """Return the delivery that an event ends. A run's process reports its end, or the worker if that process died."""
    own = [delivery for delivery in unended if delivery.start and delivery.start.process == end.process]
    received = [delivery for delivery in unended if delivery.receipt and delivery.receipt.process == end.process]
    if end.kind == Kind.REVOKED:  # a worker discards a revoked message instead of starting it
        return _first([delivery for delivery in unended if delivery.start is None]) or _first(own) or _first(received)
    return _first(own) or _first([delivery for delivery in received if delivery.start]) or _first(received)


def _first(deliveries: list[Delivery]) -> Delivery | None:
    return deliveries[0] if deliveries else None


def is_final_failure(event: Event) -> bool:
    """Return whether an event ends a message without success, and without another delivery."""
    return event.kind in _FAILURES and event.detail != REQUEUED


def is_final(event: Event) -> bool:
    """Return whether an event ends its task for good."""
    return event.kind == Kind.FINISHED or is_final_failure(event)


def is_expiry(event: Event) -> bool:
    """Return whether a worker discarded a message because of its `expires`."""
    return event.kind == Kind.REVOKED and event.detail == "expired"
