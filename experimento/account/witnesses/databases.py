"""SQL and Redis witnesses.

A witness takes request ids and returns the number of effects for each. It may identify a request by the id of any of
its tasks.
"""

import re
import time
import uuid
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import chain, islice
from typing import Any

import redis

from comun import store
from comun.brokers.address import BrokerAddress
from comun.brokers.connection import connect, make_redis_client, translate_errors
from comun.config import addresses
from comun.errors import ConfigurationError, StoreUnavailable
from comun.i18n.language import _
from comun.inputs.id_spelling import TEXT_FORMS, as_uuid, canonical, id_text, other_spellings, uuid_bytes
from comun.installation import install_command
from comun.text import clean
from experimento.account.effects import Effects, WitnessReader

_TIMEOUT = 60.0  # timeout in seconds
_BATCH_SIZE = 500  # ids per query: older SQLite builds allow 999 parameters
_BARE_UUID = (32, 36)  # characters, without and with hyphens
# Replies of PTTL.
_NO_KEY = -2
_NO_EXPIRY = -1
_AT_IN_PASSWORD = re.compile(
    r"[\w+]+://[^:/]*:[^@]*@(?:[^@/?]*@|[^@=]*@[^@/]*/)"
)  # SQLAlchemy ends it at the first `@`
_DRIVERS = {  # module → package, where they differ
    "psycopg": "psycopg[binary]",
    "psycopg2": "psycopg2-binary",
    "MySQLdb": "mysqlclient",
    "mysql": "mysql-connector-python",
}


def make_sql_witness(database: str, query: str) -> WitnessReader:
    """Return a witness that counts the ids in a query's first column. `:ids` expands to the requested ids."""

    def read_effects(ids: Collection[str]) -> Mapping[str, int]:
        return Counter(id_text(row[0]) for row in query_rows(database, query, ids) if row[0] is not None)

    return read_effects


@contextmanager
def connect_sql(database: str) -> Iterator[Any]:
    """Connect with SQLAlchemy. Raises ConfigurationError, without the address."""
    from sqlalchemy import create_engine  # noqa: PLC0415 a tenth of a second
    from sqlalchemy.exc import NoSuchModuleError, SQLAlchemyError  # noqa: PLC0415
    from sqlalchemy.pool import NullPool  # noqa: PLC0415

    if _AT_IN_PASSWORD.match(database):  # the driver would quote the password's end as the name of the server
        raise ConfigurationError(_("en la contraseña de la base de datos del testigo, el signo @ se escribe %40"))
    try:
        with create_engine(database, poolclass=NullPool).connect() as connection:
            yield connection
    except ImportError as exc:
        module = (exc.name or "").partition(".")[0]
        why = clean(str(exc))
        if module:
            command = install_command(_DRIVERS.get(module, module))
            why = _("falta el controlador «{module}»; se instala con: {command}", module=module, command=command)
    except NoSuchModuleError:
        why = _("SQLAlchemy no conoce «{scheme}»", scheme=clean(database.partition(":")[0]))
    except (SQLAlchemyError, ValueError) as exc:
        why = clean(str(getattr(exc, "orig", None) or type(exc).__name__))
    else:
        return
    raise ConfigurationError(_("la base de datos del testigo no contesta: {why}", why=why))


def query_rows(database: str, query: str, ids: Collection[str]) -> list[Sequence[Any]]:
    """Return a query's rows, binding `:ids` in batches. Raises ConfigurationError, which omits the address."""
    import sqlalchemy  # noqa: PLC0415 a tenth of a second

    statement = sqlalchemy.text(query)
    with connect_sql(database) as connection:
        if ":ids" not in query:
            return [tuple(row) for row in connection.execute(statement)]
        statement = statement.bindparams(sqlalchemy.bindparam("ids", expanding=True))

        def select(values: Collection[Any]) -> list[Sequence[Any]]:
            return [
                tuple(row)
                for batch in split_into_batches(values)
                for row in connection.execute(statement, {"ids": batch})
            ]

        def try_select(values: Collection[Any]) -> list[Sequence[Any]]:
            """Select by a spelling that the column's type may reject. A lock or a lost connection is an error."""
            try:
                return select(values)
            except sqlalchemy.exc.DBAPIError as exc:
                is_text = isinstance(next(iter(values)), str)
                if exc.connection_invalidated or (is_text and isinstance(exc, sqlalchemy.exc.OperationalError)):
                    raise
                connection.rollback()
                return []

        # A UUID column accepts the 32- and 36-character forms, but not every prefix or bracket.
        queried_ids = {name if len(name) in _BARE_UUID else canonical(name) for name in ids}
        matches = select(queried_ids)
        uuids = {plain for name in ids if (plain := as_uuid(name))}
        if uuids and not any(isinstance(row[0], uuid.UUID) and str(row[0]) in uuids for row in matches):
            _add_other_spellings(
                matches, lambda values: try_select(rest) if (rest := set(values) - queried_ids) else [], uuids
            )
        return matches


def _add_other_spellings(
    matches: list[Sequence[Any]], select: Callable[[Collection[Any]], list[Sequence[Any]]], uuids: set[str]
) -> None:
    """Add the rows that store these UUIDs in another spelling. A row that several spellings match counts once."""
    stored = {repr(_unwrap_memoryview(row[0])) for row in matches}
    missing = uuids - {canonical(id_text(row[0])) for row in matches}

    def add(values: Collection[Any]) -> bool:
        new_rows = [row for row in select(values) if repr(_unwrap_memoryview(row[0])) not in stored]
        stored.update(repr(_unwrap_memoryview(row[0])) for row in new_rows)
        missing.difference_update(canonical(id_text(row[0])) for row in new_rows)
        matches.extend(new_rows)
        return bool(new_rows)

    for form in (*TEXT_FORMS, uuid_bytes):
        # Try each form on the ids without a row and on one batch of the others. If it matches, try it on the rest.
        others = sorted(uuids - missing)
        if add([form(name) for name in (*missing, *others[:_BATCH_SIZE])]):
            add([form(name) for name in others[_BATCH_SIZE:]])


def _unwrap_memoryview(value: object) -> object:
    return bytes(value) if isinstance(value, memoryview) else value


def split_into_batches(ids: Collection[Any]) -> list[list[Any]]:
    """Split ids into lists that fit into one query."""
    sorted_ids = sorted(ids)
    return [sorted_ids[start : start + _BATCH_SIZE] for start in range(0, len(sorted_ids), _BATCH_SIZE)]


@contextmanager
def connect_redis(url: str | BrokerAddress) -> Iterator[Any]:
    """Connect to a witness's Redis with redis-py if it accepts the address, otherwise with kombu."""
    address = BrokerAddress(url) if isinstance(url, str) else url
    try:
        if address.options or address.tls or not _is_store_url(address.url):
            with connect(address, _TIMEOUT) as connection:
                yield make_redis_client(connection)
        else:
            with translate_errors(), store.connect(address.url, timeout=_TIMEOUT) as client:
                client.connection_pool.connection_kwargs["decode_responses"] = False  # an id may be 16 raw bytes
                yield client
    except StoreUnavailable as exc:
        raise StoreUnavailable(_("el Redis del testigo no contesta ({why})", why=exc)) from exc


def _is_store_url(url: str) -> bool:
    try:
        return bool(addresses.store(url))
    except ValueError:
        return False


def make_redis_witness(url: str | BrokerAddress, key: str) -> WitnessReader:
    """Return a Redis witness: one key per request if `key` contains `{id}`, else a list, set or stream of ids."""

    def read_effects(ids: Collection[str]) -> Mapping[str, int]:
        with connect_redis(url) as client:
            return _read_keys(client, key, list(ids)) if "{id}" in key else _read_members(client, key)

    return read_effects


def _read_keys(client: Any, key: str, ids: Sequence[str]) -> Effects:
    lifetimes = _read_lifetimes(client, key, [[request.encode()] for request in ids])
    missing = [index for index, ttl in enumerate(lifetimes) if ttl == _NO_KEY and as_uuid(ids[index])]
    spellings = [
        [*map(str.encode, other_spellings(ids[index])), uuid_bytes(canonical(ids[index]))] for index in missing
    ]
    for index, ttl in zip(missing, _read_lifetimes(client, key, spellings), strict=True):
        lifetimes[index] = ttl
    effects = Effects({request: int(ttl != _NO_KEY) for request, ttl in zip(ids, lifetimes, strict=True)}, counts=False)
    if not any(effects.values()):
        effects.hint = _describe_missing_key(client, key)
    elif (longest := max(lifetimes)) > _NO_EXPIRY:  # keys live at least that long
        effects.complete_since = time.time() - longest / 1_000, _("las claves «{key}» caducan", key=clean(key))
    return effects


def _read_lifetimes(client: Any, key: str, requests: Sequence[Sequence[bytes]]) -> list[int]:
    """Return the PTTL of each request's key, under whichever spelling exists."""
    lifetimes = []
    for start in range(0, len(requests), _BATCH_SIZE):
        batch = requests[start : start + _BATCH_SIZE]
        pipe = client.pipeline(transaction=False)
        for name in chain.from_iterable(batch):
            pipe.pttl(key.encode().replace(b"{id}", name))
        replies = iter(pipe.execute())
        lifetimes += [max(islice(replies, len(names))) for names in batch]
    return lifetimes


def _read_members(client: Any, key: str) -> Effects:
    kind = id_text(client.type(key))
    if kind == "none":
        return Effects(doubt=_describe_missing_key(client, key))
    if kind == "list":
        return Effects(Counter(map(id_text, client.lrange(key, 0, -1))))
    if kind in ("set", "zset"):
        members = client.smembers(key) if kind == "set" else client.zrange(key, 0, -1)
        return Effects(Counter(map(id_text, members)), counts=False)
    if kind != "stream":
        raise ConfigurationError(
            _("la clave «{key}» del testigo no es una lista, un conjunto ni un stream", key=clean(key))
        )
    entries = client.xrange(key)
    effects = Effects(Counter(id_text(value) for _at, fields in entries for value in fields.values()))
    with suppress(redis.ResponseError):
        if entries and client.xinfo_stream(key).get("entries-added", 0) > len(entries):
            first = int(id_text(entries[0][0]).partition("-")[0]) / 1_000  # an entry's id begins with its time
            effects.complete_since = first, _("el stream «{key}» se recortó", key=clean(key))
    return effects


def _describe_missing_key(client: Any, key: str) -> str:
    return _(
        "no hay ninguna clave «{key}» en la base de datos {number}; revise el servidor, el número y el nombre",
        key=clean(key),
        number=client.connection_pool.connection_kwargs.get("db", 0),
    )
