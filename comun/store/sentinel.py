"""Sentinel support: each new connection asks the sentinels for the current primary.

The protocol is described at https://valkey.io/topics/sentinel-clients/.
"""

import ssl
from functools import lru_cache
from typing import Any, cast
from urllib.parse import unquote, urlencode, urlsplit

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from comun.config.addresses import SENTINELS
from comun.reasons import find_os_error
from comun.store.handshake import HandshakeRefused, shake_hands
from comun.store.tls import split_tls_options

PORT = 26_379
TIMEOUT = 0.5  # timeout per sentinel, in seconds; short, since the others can answer too

_Login = tuple[str | None, str | None]  # user name and password


class SentinelLoginRefused(redis.AuthenticationError):
    """Raised when no sentinel names the primary and at least one refuses the login."""


def resolve_url(url: str) -> tuple[str, dict[str, Any]]:
    """Return a URL that redis-py accepts and, for `sentinel://`, the pool options that find the primary."""
    if (match := SENTINELS.fullmatch(url)) is None:
        return url, {}
    login, hosts, database, query = match.groups("")
    options = {name: unquote(value) for name, _, value in (option.partition("=") for option in query.split("&"))}
    first = hosts.partition(",")[0]  # a placeholder: each connection asks the sentinels
    tls_options = {name: value for name, value in options.items() if name.startswith("ssl_")}
    scheme = "rediss" if "tls" in options else "redis"
    tls_query = f"?{urlencode(tls_options)}" if tls_options else ""
    address = f"{scheme}://{login}{first}{database}{tls_query}"
    name = options.get("primary", "mymaster")
    return address, {"connection_class": _make_connection_class(hosts, name, _list_logins(login, options), address)}


def _list_logins(primary_login: str, options: dict[str, str]) -> tuple[_Login, ...]:
    """Return the logins to try at a sentinel: its own if the address has one; else none, then the primary's."""
    if "sentinel_password" in options:
        return ((options.get("sentinel_username"), options["sentinel_password"]),)
    username, _, password = map(unquote, primary_login.removesuffix("@").partition(":"))
    return ((None, None), (username or None, password)) if password else ((None, None),)


class _Sentinels:
    """Find the primary through the first sentinel that answers.

    redis-py's `discover_master` reads `SENTINEL MASTERS`, where the failover leader still lists the old primary for a
    while after the promotion. If that server has restarted, a client would write to it and lose those writes.
    """

    def __init__(self, hosts: str, name: str, logins: tuple[_Login, ...], tls_options: dict[str, Any]) -> None:
        addresses = [urlsplit(f"//{host}") for host in hosts.split(",")]
        once = Retry(NoBackoff(), 0)  # the caller retries; default retries would take seconds per sentinel
        self._clients = [
            [
                redis.Redis(
                    address.hostname or "",
                    address.port or PORT,
                    username=username,
                    password=password,
                    socket_timeout=TIMEOUT,
                    socket_connect_timeout=TIMEOUT,
                    retry=once,
                    protocol=3,
                    redis_connect_func=shake_hands,  # type: ignore[arg-type]  # it does get the connection
                    decode_responses=True,
                    **tls_options,
                )
                for username, password in logins
            ]
            for address in addresses
        ]
        self._name = name
        self._heard = 0  # index of the sentinel that answered last, which is asked first

    def primary(self) -> tuple[str, int]:
        """Return the primary's host and port. Raises redis.ConnectionError."""
        message = f"no sentinel names a primary {self._name!r}"
        failure = redis.ConnectionError(message)
        for index in range(self._heard, self._heard + len(self._clients)):
            try:
                address = self._query(self._clients[index % len(self._clients)])
            except redis.AuthenticationError:
                failure = SentinelLoginRefused(message)
            except HandshakeRefused as exc:
                failure = HandshakeRefused(f"Sentinel: {exc}")
            except redis.RedisError as exc:  # includes the reply of a server that is not a sentinel
                if isinstance(cause := find_os_error(exc), ssl.SSLError):
                    failure = redis.ConnectionError(f"Sentinel: {cause}")
                    failure.__cause__ = cause
            else:
                if address:
                    self._heard = index % len(self._clients)
                    return cast(tuple[str, int], address)
        raise failure

    def _query(self, clients: list[redis.Redis]) -> Any:
        """Ask one sentinel, with each login in turn while it refuses them."""
        try:
            return clients[0].execute_command("SENTINEL GET-MASTER-ADDR-BY-NAME", self._name)  # type: ignore[no-untyped-call]
        except redis.AuthenticationError:
            if len(clients) == 1:
                raise
            return self._query(clients[1:])


@lru_cache
def _make_connection_class(hosts: str, name: str, logins: tuple[_Login, ...], url: str) -> type[redis.Connection]:
    """The sentinels are asked with the same TLS options as the primary, which `url` has."""
    uses_tls = url.startswith("rediss://")
    _address, tls_options = split_tls_options(url)
    sentinels = _Sentinels(hosts, name, logins, {"ssl": True, **tls_options} if uses_tls else {})
    base: Any = redis.SSLConnection if uses_tls else redis.Connection

    class ToPrimary(base):  # type: ignore[misc]
        """A connection that looks up the primary each time it connects."""

        def _connect(self) -> Any:
            # A private method, but the only one that every reconnection calls. tests/unit/comun/test_sentinel.py covers
            # it.
            self.host, self.port = sentinels.primary()
            return super()._connect()

        def read_response(self, *args: Any, **named: Any) -> Any:
            """Read a reply, and disconnect if it shows that the server is no longer the primary."""
            try:
                return super().read_response(*args, **named)
            except redis.ResponseError as exc:
                if isinstance(exc, redis.ReadOnlyError) or str(exc).startswith("UNBLOCKED"):
                    self.disconnect()
                    raise redis.ConnectionError("another server is the primary now") from exc
                raise

    return ToPrimary
