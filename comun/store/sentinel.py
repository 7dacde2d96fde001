"""A Redis or Valkey that sentinels watch over: each new connection asks them who is the primary now.

How a client asks: https://valkey.io/topics/sentinel-clients/.
"""

from functools import lru_cache
from typing import Any, cast
from urllib.parse import unquote, urlsplit

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from comun.config.addresses import SENTINELS

PORT = 26_379
PATIENCE = 0.5  # seconds for a sentinel: the others know the primary, too

_Login = tuple[str | None, str | None]  # user name and password


class SentinelLoginRefused(redis.AuthenticationError):
    """Raised when no sentinel names the primary and at least one refuses the login."""


def way_to(url: str) -> tuple[str, dict[str, Any]]:
    """Return an address as redis-py reads it, and what a pool has to be told to find the primary, if one is needed."""
    if (found := SENTINELS.fullmatch(url)) is None:
        return url, {}
    login, hosts, database, query = found.groups("")
    options = {name: unquote(value) for name, _, value in (option.partition("=") for option in query.split("&"))}
    first = hosts.partition(",")[0]  # only its place: whoever connects asks the sentinels
    connection_class = _to_primary(hosts, options.get("primary", "mymaster"), _logins(login, options))
    return f"redis://{login}{first}{database}", {"connection_class": connection_class}


def _logins(primary_login: str, options: dict[str, str]) -> tuple[_Login, ...]:
    """Return the logins to try at a sentinel: its own if the address has one; else none, then the primary's."""
    if "sentinel_password" in options:
        return ((options.get("sentinel_username"), options["sentinel_password"]),)
    username, _, password = map(unquote, primary_login.removesuffix("@").partition(":"))
    return ((None, None), (username or None, password)) if password else ((None, None),)


class _Sentinels:
    """Who is the primary, as the first of them says that answers.

    redis-py's `discover_master` reads `SENTINEL MASTERS`. There the one that leads a failover shows the old primary for
    some time after the new one was chosen: whoever finds that restarted works for a server that will forget it all.
    """

    def __init__(self, hosts: str, name: str, logins: tuple[_Login, ...]) -> None:
        addresses = [urlsplit(f"//{host}") for host in hosts.split(",")]
        once = Retry(NoBackoff(), 0)  # whoever connects tries again; by default each of three would, for seconds
        self._clients = [
            [
                redis.Redis(
                    address.hostname or "",
                    address.port or PORT,
                    username=username,
                    password=password,
                    socket_timeout=PATIENCE,
                    socket_connect_timeout=PATIENCE,
                    retry=once,
                    decode_responses=True,
                )
                for username, password in logins
            ]
            for address in addresses
        ]
        self._name = name
        self._heard = 0  # who answered last is asked first

    def primary(self) -> tuple[str, int]:
        """Return its host and port. Raises redis.ConnectionError."""
        failure: type[redis.ConnectionError] = redis.ConnectionError
        for place in range(self._heard, self._heard + len(self._clients)):
            try:
                found = self._ask(self._clients[place % len(self._clients)])
            except redis.AuthenticationError:
                failure = SentinelLoginRefused
            except redis.RedisError:  # also the answer of a server that is no sentinel
                continue
            else:
                if found:
                    self._heard = place % len(self._clients)
                    return cast(tuple[str, int], found)
        raise failure(f"no sentinel names a primary {self._name!r}")

    def _ask(self, clients: list[redis.Redis]) -> Any:
        """Ask one sentinel, with each login in turn while it refuses them."""
        try:
            return clients[0].execute_command("SENTINEL GET-MASTER-ADDR-BY-NAME", self._name)  # type: ignore[no-untyped-call]
        except redis.AuthenticationError:
            if len(clients) == 1:
                raise
            return self._ask(clients[1:])


@lru_cache
def _to_primary(hosts: str, name: str, logins: tuple[_Login, ...]) -> type[redis.Connection]:
    sentinels = _Sentinels(hosts, name, logins)

    class ToPrimary(redis.Connection):
        """A connection to whoever is the primary when it is made."""

        def _connect(self) -> Any:
            # Private, but the only hook that every reconnection passes; tests/unit/comun/test_sentinel.py holds it.
            self.host, self.port = sentinels.primary()
            return super()._connect()  # type: ignore[no-untyped-call]

        def read_response(self, *args: Any, **named: Any) -> Any:
            """Read an answer; that of a server which is the primary no more ends the connection."""
            try:
                return super().read_response(*args, **named)
            except redis.ResponseError as exc:
                if isinstance(exc, redis.ReadOnlyError) or str(exc).startswith("UNBLOCKED"):
                    self.disconnect()  # type: ignore[no-untyped-call]
                    raise redis.ConnectionError("another server is the primary now") from exc
                raise

    return ToPrimary
