"""What a queue target remembers between checks. It is kept in the suite's store, for all receptors."""

import json
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field

import redis

from comun import store
from comun.errors import StoreUnavailable

_RETENTION = 30 * 86_400  # seconds
_CLOCK_STEP = 1.0  # seconds


@dataclass(slots=True)
class QueueHistory:
    """Times are epoch seconds of the store's clock; 0 means never."""

    since: float = 0.0  # the start of the current wait, which a resend does not interrupt
    sent: float = 0.0  # of the outstanding probe
    seen: float = 0.0  # the last check
    served: float = 0.0  # the end of the last wait
    moved: float = 0.0  # the last time that a message was seen to leave the queue
    last_wait: float = 0.0  # the length of the last wait
    resends: int = 0
    vanished: int = 0  # consecutive probes that left the queue and were not executed
    ahead: int = 0  # messages that were waiting when the probe was sent, or when a wait without a probe began
    drained: int = 0  # messages known to have left since
    length: int = 0
    heads: list[int] = field(default_factory=list)
    late: str = ""  # the packed cause, from a late probe until one is executed in time
    generation: int = 0  # of the probe's id
    obstacle: str = ""  # why no probe is sent
    is_examined: bool = False  # whether `obstacle` comes from a survey that found a worker
    workers: int = 0  # a hash of the worker processes that a survey last found
    has_sent: bool = False  # whether a reply may arrive
    blocked: float = 0.0  # when RabbitMQ last held back a probe, unless it has been run since


class StoredHistory:
    """One target's history in the store."""

    def __init__(self, client: redis.Redis, key: str) -> None:
        self._client = client
        self._key = key

    @contextmanager
    def hold(self, timeout: float) -> Iterator[tuple[QueueHistory, float]]:
        """Load the history under a lock that excludes other receptors, and save it. Raises StoreUnavailable.

        Also yields the store's clock minus the monotonic one.
        """
        lock = f"{self._key}:lock"
        deadline = time.monotonic() + timeout / 2
        with store.translate_errors():
            while not self._client.set(lock, 1, nx=True, px=int(timeout * 1_000)):
                if time.monotonic() > deadline:
                    raise StoreUnavailable("another receptor is checking this queue")
                time.sleep(0.05)
            pipe = self._client.pipeline(transaction=False)
            pipe.get(self._key)
            pipe.time()
            text, (seconds, microseconds) = pipe.execute()
        history = QueueHistory()
        with suppress(TypeError, ValueError):
            history = QueueHistory(**json.loads(text))
        try:
            yield history, seconds + microseconds / 1e6 - time.monotonic()
        finally:
            self.save(history)
            with store.translate_errors():
                self._client.delete(lock)

    def save(self, history: QueueHistory) -> None:
        with suppress(redis.RedisError):  # a store that is away is reported when the lock is released
            self._client.set(self._key, json.dumps(asdict(history)), ex=_RETENTION)


def refine_clock_offset(known: float, measured: float) -> float:
    """Return the better estimate of the store's clock minus the monotonic one.

    A measurement is too low by the time that its reply took. Following that jitter would move a survey to before the
    start of a wait and back, so that an outage would seem to end. Only a step of the store's clock lowers the estimate.
    """
    return known if known - _CLOCK_STEP < measured < known else measured
