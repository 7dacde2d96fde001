"""The probe of a `redis://` or `rediss://` target."""

from urllib.parse import urlsplit

import redis

from comun.causes import Cause, Code
from comun.config.receptor_model import Component
from comun.config.targets import Target
from comun.store import refusal
from observatorio.probes.base import BlockingProbe, Probe, get_stuck_limit
from observatorio.probes.event_loop import MAX_PROBES
from observatorio.probes.failures import Failure, classify_network_error, classify_timeout


class RedisProbe(BlockingProbe):
    """Available if the server answers PING."""

    def __init__(self, url: str, timeout: float, most_stuck: int) -> None:
        super().__init__(most_stuck)
        self.host = urlsplit(url).hostname or ""
        self._timeout = timeout
        self._client = redis.Redis.from_url(
            url, socket_timeout=timeout, socket_connect_timeout=timeout, max_connections=MAX_PROBES
        )

    def call(self, check_id: str) -> Failure | None:
        try:
            return None if self._client.ping() else Failure(Cause(Code.PROTOCOL, "PING"))
        except redis.TimeoutError as exc:
            return Failure(classify_timeout(exc, self.host, self._timeout), exc)
        except redis.ResponseError as exc:
            return Failure(Cause(Code.STATUS, f"Redis {refusal(exc) or 'ERR'}"), exc)
        except (redis.AuthenticationError, redis.BusyLoadingError) as exc:  # error replies, despite their base class
            return Failure(Cause(Code.STATUS, f"Redis {type(exc).__name__}"), exc)
        except redis.ConnectionError as exc:
            return Failure(classify_network_error(exc, self.host) or Cause(Code.CONNECTION, "EOF"), exc)
        except Exception as exc:  # noqa: BLE001 redis-py raises all kinds of errors for another protocol's replies
            return Failure(classify_network_error(exc, self.host) or Cause(Code.PROTOCOL, "≠ Redis"), exc)


def build_probe(target: Target, component: Component) -> Probe:
    return RedisProbe(component.target, target.timeout, get_stuck_limit(target))
