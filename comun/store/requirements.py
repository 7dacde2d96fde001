"""Check that a Redis or Valkey offers the commands, keys and channels that the suite needs.

Managed services and ACLs withhold some of them. The probes are queued in a MULTI block that is never executed: the
server checks permissions and cluster slots when it queues a command, so the check writes nothing.
"""

from collections.abc import Iterator
from typing import Any

import redis

from comun import formats, store
from comun.config.addresses import is_rabbitmq
from comun.config.settings import Settings
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.messages import QUEUES
from comun.secrets import mask_url
from comun.store import entries
from comun.store.handshake import HandshakeRefused
from comun.store.windows_advice import add_windows_advice

_KEY = "suite:probe"
# Commands by their arguments; scripts need permission for the commands that they call, too.
_STORE_COMMANDS = {
    "": "INFO PING TIME",
    _KEY: "DEL EXISTS GET HGETALL HKEYS HLEN LLEN PTTL RPOP TYPE ZCARD",
    f"{_KEY} 1": (
        "DECRBY EXPIRE EXPIREAT HDEL HEXISTS HGET HMGET INCRBY LINDEX LPUSH PEXPIRE RPUSH SET ZMSCORE ZREM ZSCORE"
    ),
    f"{_KEY} 1 1": "HINCRBY HSET LRANGE LREM LTRIM SETRANGE ZADD ZRANGE ZRANGEBYSCORE",
    f"{_KEY} {_KEY}": "RENAMENX",
    f"{_KEY} INCRBY u32 0 0": "BITFIELD",
    "return 0": "EVAL EVALSHA",
}
_BROKER_COMMANDS = {
    _KEY: "SMEMBERS",
    "LOAD return": "SCRIPT",
    "EXISTS 0": "SCRIPT",
    f"{_KEY} 1": "BRPOP SADD SREM",
    f"{_KEY} {_KEY} RIGHT RIGHT 1": "BLMOVE",
}


def check(settings: Settings, *, timeout: float = 2.0) -> None:
    """Raise ConfigurationError with the cause if the store or the Redis broker cannot serve the suite.

    Raises StoreUnavailable if a server does not answer.
    """
    if settings.store != settings.broker_url:
        _check_server(settings.store, is_broker=False, replicas=settings.store_replicas, timeout=timeout)
    if not is_rabbitmq(settings.broker_url):
        replicas = settings.store_replicas if settings.store == settings.broker_url else 0
        _check_server(settings.broker_url, is_broker=True, replicas=replicas, timeout=timeout)
    with store.connect(settings.store, timeout=timeout) as client:
        check_format(client)


def check_format(client: redis.Redis) -> None:
    """Raise NewerFormat if a later release has changed the store's keys. Raises StoreUnavailable."""
    version = entries.fetch_reply(client, "GET", store.FORMAT)
    formats.check_version(f"broker ({store.FORMAT})", version, formats.BROKER_VERSION)


def list_probe_commands(*, is_broker: bool, replicas: int = 0, database: int = 0) -> Iterator[list[str]]:
    """Yield one well-formed call of each command that the suite sends to a server."""
    for arguments, names in [*_STORE_COMMANDS.items(), *(_BROKER_COMMANDS.items() if is_broker else ())]:
        yield from ([name, *arguments.split()] for name in names.split())
    yield ["EXISTS", store.OUTBOX, store.CLOCK]  # keys in two cluster slots
    if replicas:
        yield ["WAIT", "0", "1"]
    if is_broker:
        yield from (["EXISTS", key] for key in (*QUEUES, *store.REMOTE_BINDINGS))
        yield from (["EXISTS", f"{queue}\x06\x163"] for queue in QUEUES)  # kombu's list for a priority
        channel = f"/{database}.celery.pidbox"  # Celery's remote control, which every worker subscribes to
        yield from (["PSUBSCRIBE", channel], ["PUNSUBSCRIBE", channel], ["PUBLISH", channel, ""])


def _check_server(url: str, *, is_broker: bool, replicas: int, timeout: float) -> None:
    pool = store.connect(url, timeout=timeout).connection_pool
    calls = list(
        list_probe_commands(is_broker=is_broker, replicas=replicas, database=int(pool.connection_kwargs.get("db", 0)))
    )
    connection = pool.make_connection()
    try:
        with store.translate_errors():
            refusals = _find_refusals(connection, calls)
    finally:
        connection.disconnect()  # type: ignore[no-untyped-call]  # discards the MULTI block
    if causes := _describe_refusals(refusals):
        message = _(
            "el Redis de {url} no sirve para la suite: {causes}. Requisitos: docs/es/operations.md",
            url=mask_url(url),
            causes="; ".join(causes),
        )
        is_too_old = any("unknown command" in str(error) for _call, error in refusals)  # 6.0 knows HELLO, not BLMOVE
        raise ConfigurationError(add_windows_advice(message) if is_too_old else message)


def _find_refusals(connection: Any, calls: list[list[str]]) -> list[tuple[list[str], redis.ResponseError]]:
    """Return each refused call with the server's error."""
    try:
        connection.connect()
    except HandshakeRefused as exc:
        reply = exc.__cause__
        if isinstance(reply, redis.ResponseError) and ("cluster" in str(reply) or store.refusal(reply) == "NOPERM"):
            return [(["SELECT"], reply)]
        raise
    for name in ("MULTI", "EXEC", "MULTI"):
        if errors := _send(connection, [[name]]):
            return errors  # outside a MULTI block the probes would run
    return _send(connection, calls)


def _send(connection: Any, calls: list[list[str]]) -> list[tuple[list[str], redis.ResponseError]]:
    connection.send_packed_command(connection.pack_commands(calls))
    errors = []
    for call in calls:
        try:
            connection.read_response()
        except redis.ResponseError as exc:
            errors.append((call, exc))
    return errors


def _describe_refusals(refusals: list[tuple[list[str], redis.ResponseError]]) -> list[str]:
    """Describe the permanent refusals. Transient ones, such as a full disk or a failover, are retried elsewhere."""
    commands = set()
    keys = set()
    channels = set()
    for call, exc in refusals:
        code = store.refusal(exc)
        text = str(exc)
        if code in ("CROSSSLOT", "MOVED", "CLUSTERDOWN") or "cluster mode" in text:
            return [_("está en modo clúster, y la suite usa varias claves en una misma orden; desactive ese modo")]
        if "unknown command" in text or ("NOPERM" in f"{code} {text}" and "to run" in text):
            commands.add(call[0])
        elif code == "NOPERM" and call[0] in ("PSUBSCRIBE", "PUBLISH"):
            channels.add(call[1])
        elif code == "NOPERM":
            keys.add("suite:*" if call[1].startswith("suite:") else call[1].replace("\x06\x163", "*"))
    causes = (
        (commands, _("no permite o no conoce las órdenes {names}", names=", ".join(sorted(commands)))),
        (keys, _("el usuario no tiene acceso a las claves {names}", names=", ".join(sorted(keys)))),
        (channels, _("el usuario no tiene acceso al canal {names}", names=", ".join(sorted(channels)))),
    )
    return [cause for names, cause in causes if names]
