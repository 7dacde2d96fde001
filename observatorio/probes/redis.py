"""The probe of a `redis://` or `rediss://` target."""

import logging
import time
from math import inf
from typing import Any
from urllib.parse import urlsplit

import redis
from redis.maint_notifications import MaintNotificationsConfig

from comun.brokers.limits import name_client_limit
from comun.brokers.sockets import race_addresses
from comun.causes import Cause, Code
from comun.config.receptor_model import Component
from comun.config.targets import Target
from comun.store import refusal
from observatorio.probes.base import BlockingProbe, Probe, get_stuck_limit
from observatorio.probes.event_loop import MAX_PROBES
from observatorio.probes.failures import Failure, classify_network_error, classify_timeout

BURST = 0.05  # seconds after a new connection in which checks may share old ones; below the shortest `interval`
_GRACE = 0.25  # seconds for a call that has timed out to report what it was waiting for
_SETUP_TRIPS = 6  # round trips that a new connection may take: its name, TCP, two of TLS, HELLO and SELECT

logging.getLogger("redis.connection").setLevel(logging.ERROR)  # it would warn at each check of a Redis before 6


class RedisProbe(BlockingProbe):
    """Available if the server answers PING on a new connection.

    A server that is full, or has a new password, goes on serving the connections that it has.
    """

    grace = _GRACE

    def __init__(self, url: str, timeout: float, most_stuck: int) -> None:
        super().__init__(most_stuck)
        parts = urlsplit(url)
        self.host = parts.hostname or ""
        self._timeout = timeout
        options: dict[str, Any] = {"socket_timeout": timeout, "socket_connect_timeout": timeout}
        # Each of these would cost every check a round trip.
        options |= {"driver_info": None, "maint_notifications_config": MaintNotificationsConfig(enabled=False)}
        self._pool = redis.ConnectionPool.from_url(url, max_connections=MAX_PROBES, **options)
        race_addresses(self._pool)
        self._client = redis.Redis(connection_pool=self._pool)
        self._admitted_at = -inf  # monotonic seconds; when the server last took a new connection
        self._shared_at = -inf  # when a check last used the pool

    async def run(self, check_id: str) -> Failure | None:
        started = time.monotonic()
        failure = await super().run(check_id)
        if time.monotonic() - started >= self._timeout:  # an answer during the grace is late too
            raise TimeoutError from (failure.error if failure else None)
        return failure

    def _ping(self) -> bool:
        """Under a load of checks, only some open a connection. One for each would use up this machine's ports."""
        started = time.monotonic()
        if started - self._admitted_at < BURST:
            self._shared_at = started
            self.untimed = 0.0
            return bool(self._client.ping())
        if started - self._shared_at > BURST:
            self._pool.disconnect(inuse_connections=False)
        return self._ping_as_new_client()

    def _ping_as_new_client(self) -> bool:
        """The latency leaves out the usual cost of connecting, but not a stall that the server has meanwhile."""
        started = time.monotonic()
        earlier_cpu = time.thread_time()
        untimed = 0.0
        connection = self._pool.connection_class(**self._pool.connection_kwargs)
        try:
            connection.connect()
            connected = self._admitted_at = time.monotonic()
            own_work = time.thread_time() - earlier_cpu  # mostly TLS
            connection.send_command("PING")
            reply = connection.read_response()
            untimed = min(connected - started, own_work + _SETUP_TRIPS * (time.monotonic() - connected))
            return reply in (b"PONG", "PONG")
        finally:
            connection.disconnect()
            self.untimed = untimed  # last, because calls may overlap

    def call(self, check_id: str) -> Failure | None:
        try:
            return None if self._ping() else Failure(Cause(Code.PROTOCOL, "PING"))
        except redis.TimeoutError as exc:
            return Failure(classify_timeout(exc, self.host, self._timeout), exc)
        except redis.ResponseError as exc:
            return Failure(Cause(Code.STATUS, f"Redis {refusal(exc) or 'ERR'}"), exc)
        except (redis.AuthenticationError, redis.BusyLoadingError) as exc:  # error replies, despite their base class
            return Failure(Cause(Code.STATUS, f"Redis {type(exc).__name__}"), exc)
        except redis.ConnectionError as exc:
            limit = name_client_limit(exc)
            cause = Cause(Code.REFUSED, limit) if limit else classify_network_error(exc, self.host)
            return Failure(cause or Cause(Code.CONNECTION, "EOF"), exc)
        except Exception as exc:  # noqa: BLE001 redis-py raises all kinds of errors for another protocol's replies
            return Failure(classify_network_error(exc, self.host) or Cause(Code.PROTOCOL, "≠ Redis"), exc)


def build_probe(target: Target, component: Component) -> Probe:
    return RedisProbe(component.target, target.timeout, get_stuck_limit(target))
