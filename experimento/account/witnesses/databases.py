"""SQL and Redis witnesses.

A witness takes request ids and returns the number of effects for each. It may identify a request by the id of any of
its tasks.
"""

import time
import uuid
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from itertools import chain, islice
from typing import Any

import redis

from comun import store
from comun.config import addresses
from comun.errors import ConfigurationError, StoreUnavailable
from comun.i18n.language import _
from comun.inputs.id_spelling import TEXT_FORMS, as_uuid, canonical, id_text, other_spellings, uuid_bytes
from comun.installation import install_command
from comun.text import clean
from experimento.account.brokers.address import BrokerAddress
from experimento.account.brokers.connection import connected, redis_client, translated
from experimento.account.effects import Ask, Effects

_TIMEOUT = 60.0  # timeout in seconds
_SLICE = 500  # ids per query: older SQLite builds allow 999 parameters
_BARE_UUID = (32, 36)  # characters, without and with hyphens
_NO_KEY, _NO_EXPIRY = -2, -1  # replies of PTTL
_DRIVERS = {  # module → package, where they differ
    "psycopg": "psycopg[binary]",
    "psycopg2": "psycopg2-binary",
    "MySQLdb": "mysqlclient",
    "mysql": "mysql-connector-python",
}


def by_sql(database: str, query: str) -> Ask:
    """Return a witness that counts the ids in a query's first column. `:ids` expands to the requested ids."""

    def ask(ids: Collection[str]) -> Mapping[str, int]:
        return Counter(id_text(row[0]) for row in rows(database, query, ids) if row[0] is not None)

    return ask


@contextmanager
def sql_connection(database: str) -> Iterator[Any]:
    """Connect with SQLAlchemy. Raises ConfigurationError, without the address."""
    from sqlalchemy import create_engine  # noqa: PLC0415 a tenth of a second
    from sqlalchemy.exc import NoSuchModuleError, SQLAlchemyError  # noqa: PLC0415
    from sqlalchemy.pool import NullPool  # noqa: PLC0415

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


def rows(database: str, query: str, ids: Collection[str]) -> list[Sequence[Any]]:
    """Return a query's rows, binding `:ids` in batches. Raises ConfigurationError, which omits the address."""
    import sqlalchemy  # noqa: PLC0415 a tenth of a second

    statement = sqlalchemy.text(query)
    with sql_connection(database) as connection:
        if ":ids" not in query:
            return [tuple(row) for row in connection.execute(statement)]
        statement = statement.bindparams(sqlalchemy.bindparam("ids", expanding=True))

        def select(values: Collection[Any]) -> list[Sequence[Any]]:
            return [tuple(row) for part in slices(values) for row in connection.execute(statement, {"ids": part})]

        def attempt(values: Collection[Any]) -> list[Sequence[Any]]:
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
        asked = {name if len(name) in _BARE_UUID else canonical(name) for name in ids}
        matches = select(asked)
        uuids = {plain for name in ids if (plain := as_uuid(name))}
        if uuids and not any(isinstance(row[0], uuid.UUID) and str(row[0]) in uuids for row in matches):
            _add_other_spellings(matches, lambda values: attempt(rest) if (rest := set(values) - asked) else [], uuids)
        return matches


def _add_other_spellings(
    found: list[Sequence[Any]], select: Callable[[Collection[Any]], list[Sequence[Any]]], uuids: set[str]
) -> None:
    """Add the rows that store these UUIDs in another spelling. A row that several spellings match counts once."""
    stored = {repr(_plain(row[0])) for row in found}
    missing = uuids - {canonical(id_text(row[0])) for row in found}

    def add(values: Collection[Any]) -> bool:
        new = [row for row in select(values) if repr(_plain(row[0])) not in stored]
        stored.update(repr(_plain(row[0])) for row in new)
        missing.difference_update(canonical(id_text(row[0])) for row in new)
        found.extend(new)
        return bool(new)

    for form in (*TEXT_FORMS, uuid_bytes):
        # Try each form on the ids without a row and on one batch of the others. If it matches, try it on the rest.
        others = sorted(uuids - missing)
        if add([form(name) for name in (*missing, *others[:_SLICE])]):
            add([form(name) for name in others[_SLICE:]])


def _plain(value: object) -> object:
    return bytes(value) if isinstance(value, memoryview) else value


def slices(ids: Collection[Any]) -> list[list[Any]]:
    """Split ids into lists that fit into one query."""
    chosen = sorted(ids)
    return [chosen[start : start + _SLICE] for start in range(0, len(chosen), _SLICE)]


@contextmanager
def redis_at(url: str | BrokerAddress) -> Iterator[Any]:
    """Connect to a witness's Redis with redis-py if it accepts the address, otherwise with kombu."""
    address = BrokerAddress(url) if isinstance(url, str) else url
    try:
        if address.options or address.tls or not _is_store(address.url):
            with connected(address, _TIMEOUT) as connection:
                yield redis_client(connection)
        else:
            with translated(), store.connect(address.url, timeout=_TIMEOUT) as client:
                client.connection_pool.connection_kwargs["decode_responses"] = False  # an id may be 16 raw bytes
                yield client
    except StoreUnavailable as exc:
        raise StoreUnavailable(_("el Redis del testigo no contesta ({why})", why=exc)) from exc


def _is_store(url: str) -> bool:
    try:
        return bool(addresses.store(url))
    except ValueError:
        return False


def by_redis(url: str | BrokerAddress, key: str) -> Ask:
    """Return a Redis witness: one key per request if `key` contains `{id}`, else a list, set or stream of ids."""

    def ask(ids: Collection[str]) -> Mapping[str, int]:
        with redis_at(url) as client:
            return _keys(client, key, list(ids)) if "{id}" in key else _members(client, key)

    return ask


def _keys(client: Any, key: str, ids: Sequence[str]) -> Effects:
    lifetimes = _lifetimes(client, key, [[request.encode()] for request in ids])
    missing = [at for at, left in enumerate(lifetimes) if left == _NO_KEY and as_uuid(ids[at])]
    spellings = [[*map(str.encode, other_spellings(ids[at])), uuid_bytes(canonical(ids[at]))] for at in missing]
    for at, left in zip(missing, _lifetimes(client, key, spellings), strict=True):
        lifetimes[at] = left
    effects = Effects(
        {request: int(left != _NO_KEY) for request, left in zip(ids, lifetimes, strict=True)}, counts=False
    )
    if not any(effects.values()):
        effects.hint = _no_key(client, key)
    elif (longest := max(lifetimes)) > _NO_EXPIRY:  # keys live at least that long
        effects.complete_since = time.time() - longest / 1_000, _("las claves «{key}» caducan", key=clean(key))
    return effects


def _lifetimes(client: Any, key: str, requests: Sequence[Sequence[bytes]]) -> list[int]:
    """Return the PTTL of each request's key, under whichever spelling exists."""
    lifetimes = []
    for start in range(0, len(requests), _SLICE):
        part, pipe = requests[start : start + _SLICE], client.pipeline(transaction=False)
        for name in chain.from_iterable(part):
            pipe.pttl(key.encode().replace(b"{id}", name))
        replies = iter(pipe.execute())
        lifetimes += [max(islice(replies, len(names))) for names in part]
    return lifetimes


def _members(client: Any, key: str) -> Effects:
    kind = id_text(client.type(key))
    if kind == "none":
        return Effects(doubt=_no_key(client, key))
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


def _no_key(client: Any, key: str) -> str:
    return _(
        "no hay ninguna clave «{key}» en la base de datos {number}; revise el servidor, el número y el nombre",
        key=clean(key),
        number=client.connection_pool.connection_kwargs.get("db", 0),
    )
