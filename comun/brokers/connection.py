"""Connect to an application's broker through kombu, and translate the errors of its clients."""

import re
import ssl
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from typing import Any
from urllib.parse import quote, urlencode

import redis
from amqp.exceptions import AccessRefused, AMQPError, NotAllowed
from kombu.connection import Connection
from kombu.exceptions import KombuError
from redis.sentinel import MasterNotFoundError

from comun import store
from comun.brokers.address import BrokerAddress
from comun.brokers.limits import name_client_limit
from comun.errors import ConfigurationError, StoreUnavailable
from comun.i18n.language import _
from comun.reasons import reason
from comun.store.handshake import describe_refusal, is_protected_mode
from comun.text import clean

TIMEOUT = 10.0  # seconds for a connection or a reply
CLIENT_ERRORS = (redis.RedisError, AMQPError, KombuError, OSError)
_REFUSED_CERTIFICATE = re.compile(r"certificate verify failed: (.+?) \(_ssl\.c")


@contextmanager
def translate_errors() -> Iterator[None]:
    """Translate client errors, whose messages may contain the URL, to StoreUnavailable or ConfigurationError."""
    try:
        with store.translate_errors():
            try:
                yield
            except MasterNotFoundError as exc:
                if refused := _REFUSED_CERTIFICATE.search(str(exc)):  # redis-py keeps only the text of each error
                    why = _("fallo de TLS ({why})", why=refused[1].rstrip("."))
                    raise StoreUnavailable(_("el broker no responde: {why}", why=why)) from exc
                raise StoreUnavailable(
                    _("ningún centinela responde con ese primario; revise master_name y sentinel_kwargs")
                ) from exc
    except NotAllowed as exc:
        if limit := name_client_limit(exc):
            raise StoreUnavailable(_("el broker no admite más conexiones: {limit}", limit=limit)) from exc
        raise ConfigurationError(_("el vhost no existe en el broker, o el usuario no tiene acceso a él")) from exc
    except (AccessRefused, redis.exceptions.NoPermissionError) as exc:
        raise ConfigurationError(_("el broker rechaza el usuario o la contraseña, o faltan permisos")) from exc
    except redis.ResponseError as exc:
        if is_protected_mode(exc):
            raise ConfigurationError(describe_refusal(exc)) from exc
        raise ConfigurationError(_("el broker rechaza una orden: {why}", why=clean(str(exc), 200))) from exc
    except CLIENT_ERRORS as exc:
        why = reason(exc) if isinstance(exc, OSError) else type(exc).__name__
        raise StoreUnavailable(_("el broker no responde: {why}", why=why)) from exc


def open_connections(address: BrokerAddress, timeout: float = TIMEOUT) -> Iterator[Connection]:
    """Yield an open connection to each server of the failover list that answers; the caller closes it.

    Raises ConfigurationError, or StoreUnavailable if no server answers.
    """
    failures = []
    connections = address.connections(timeout)
    for connection in connections:
        try:
            _open(connection)
        except StoreUnavailable as exc:
            close(connection)
            failures.append(exc)
        else:
            yield connection
    if not connections:
        raise ConfigurationError(_("falta la dirección del broker"))
    if len(failures) == len(connections):
        raise failures[0]


def _open(connection: Connection) -> None:
    try:
        with translate_errors():
            connection.ensure_connection(max_retries=0, reraise_as_library_errors=False)  # type: ignore[no-untyped-call]
    except (ValueError, TypeError, ImportError, AttributeError) as exc:  # kombu checks most settings only now
        why = clean(str(exc), 200) if "://" not in str(exc) else type(exc).__name__
        raise ConfigurationError(_("kombu rechaza la configuración del broker: {why}", why=why)) from None


def close(connection: Connection) -> None:
    """Close a connection, which may be broken."""
    with suppress(*CLIENT_ERRORS):
        connection.release()  # type: ignore[no-untyped-call]


@contextmanager
def connect(address: BrokerAddress, timeout: float = TIMEOUT) -> Iterator[Connection]:
    """Connect to the first server that answers, as the application does. Raises as `open_connections` does."""
    connection = next(open_connections(address, timeout))
    try:
        with translate_errors():
            yield connection
    finally:
        close(connection)


def get_redis_channel(connection: Connection) -> Any:
    """Return the channel of a Redis connection; its attributes are the effective transport options."""
    return connection.default_channel


def make_redis_client(connection: Connection) -> Any:
    """Return a client of a connection's Redis that adds no key prefix and returns bytes."""
    return redis.Redis(connection_pool=get_redis_channel(connection).pool)


def resolve_direct_url(address: BrokerAddress) -> str:
    """Return a `comun.store` address of the Redis server that the application uses now. Raises as `connect` does."""
    with connect(address) as connection:
        pool = get_redis_channel(connection).pool
        server = pool.get_connection()
        settings = pool.connection_kwargs
        user, password = (quote(settings.get(name) or "", safe="") for name in ("username", "password"))
        login = f"{user}:{password}@" if user or password else ""
        if isinstance(server, redis.UnixDomainSocketConnection):
            return f"unix://{login}{quote(server.path)}?db={server.db}"
        host = f"[{server.host}]" if ":" in server.host else server.host
        location = f"{login}{host}:{server.port}/{server.db}"
        if not isinstance(server, redis.SSLConnection):
            return f"redis://{location}"
        tls = {name: value for name, value in settings.items() if name.startswith("ssl_") and value is not None}
        tls["ssl_cert_reqs"] = ssl.VerifyMode(server.cert_reqs).name.removeprefix("CERT_").lower()
        return f"rediss://{location}?{urlencode(tls)}"
