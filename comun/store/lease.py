"""Leader election among monitor workers, based on a lease that expires unless it is renewed."""

import time
import uuid

import redis

from comun import store

DURATION = 5_000  # milliseconds until an unrenewed lease expires


class Lease:
    """A lease held as a Redis key with an expiry (https://redis.io/docs/latest/commands/set/).

    Expiry follows the Redis server's wall clock. Setting that clock back would extend a dead leader's lease, so `renew`
    shortens any lease that has more than DURATION left.
    """

    def __init__(self, client: redis.Redis, key: str) -> None:
        self._client = client
        self._key = key
        self._name = uuid.uuid4().hex
        self._until = 0.0

    @property
    def held(self) -> bool:
        """Whether this process's last renewal is still valid."""
        return time.monotonic() < self._until

    def renew(self) -> bool:
        """Acquire or extend the lease, and return whether this process holds it. Raises StoreUnavailable."""
        started = time.monotonic()
        with store.translate_errors():
            # SET and GET are separate commands because `SET NX GET` needs Redis 7. Only the holder extends the lease.
            taken = self._client.set(self._key, self._name, nx=True, px=DURATION)
            if not taken and self._client.get(self._key) == self._name:
                taken = self._client.pexpire(self._key, DURATION)
            elif not taken and not 0 <= self._client.pttl(self._key) <= DURATION:  # -1 means no expiry
                self._client.pexpire(self._key, DURATION)
        self._until = started + DURATION / 1_000 if taken else 0.0
        return self.held
