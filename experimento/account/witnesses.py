"""Witnesses: who knows which requests had their effect. Each is asked for some ids, and returns how often it has each.

A witness may name a request by the id of any of its tasks.
"""

import glob
import re
import subprocess
import time
from collections import Counter
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import redis

from comun import addresses, files, store
from comun.errors import ConfigurationError, StoreUnavailable
from comun.installation import install_command
from comun.language import _
from comun.settings import users_environment
from comun.text import clean
from experimento.account.bindings import text
from experimento.account.broker_address import BrokerAddress
from experimento.account.broker_connection import connected, redis_client, translated
from experimento.account.effects import Ask, Effects, Together
from experimento.account.url_witness import by_url

__all__ = ["Ask", "Together", "by_command", "by_file", "by_redis", "by_sql", "by_url", "rows"]

_PATIENCE = 60.0  # seconds for all that a witness has to say
_SLICE = 500  # ids in one query: SQLite takes 999 parameters in its oldest builds
_NO_KEY, _NO_EXPIRY = -2, -1  # replies of PTTL
_DRIVERS = {  # module → package, where they differ
    "psycopg": "psycopg[binary]",
    "psycopg2": "psycopg2-binary",
    "MySQLdb": "mysqlclient",
    "mysql": "mysql-connector-python",
}


def by_command(command: str, folder: Path | None = None, patience: float = _PATIENCE) -> Ask:
    """Ask a program that writes an id a line, for `patience` seconds at most.

    When it is asked: raises StoreUnavailable if it takes longer, and ConfigurationError if it fails.
    """

    def ask(_ids: Collection[str]) -> Mapping[str, int]:
        try:
            done = subprocess.run(  # noqa: S602 a user's
                command,
                shell=True,
                capture_output=True,
                text=True,
                errors="replace",
                timeout=patience,
                check=False,
                stdin=subprocess.DEVNULL,
                cwd=folder,
                env=users_environment(),
            )
        except subprocess.TimeoutExpired:
            raise StoreUnavailable(_("El testigo no contestó en {n} s.", n=round(patience))) from None
        if done.returncode:
            why = clean(done.stderr.strip().rpartition("\n")[2])
            raise ConfigurationError(_("el testigo terminó con {code}: {why}", code=done.returncode, why=why or "—"))
        return Counter(line.strip() for line in done.stdout.splitlines() if line.strip())

    return ask


def by_file(path: Path, line: str) -> Ask:
    """Read a file, in which each line that matches is an effect of the id in its first group.

    A missing file is a doubt, not an error: the first effect may still create it.
    """
    shape = re.compile(line)

    def ask(_ids: Collection[str]) -> Mapping[str, int]:
        try:
            lines = files.read_bytes(path).decode("utf-8-sig", errors="replace").splitlines()
        except FileNotFoundError:
            return Effects(doubt=_("el archivo {path} no existe", path=path))
        except OSError as exc:
            raise ConfigurationError(files.in_words(exc)) from exc
        seen = Counter(found[1] if shape.groups else found[0] for found in map(shape.search, lines) if found)
        return Effects(seen, complete_since=(_last_rotation(path), _("el archivo {path} se rotó", path=path)))

    return ask


def _last_rotation(path: Path) -> float:
    """Return when the newest rotated copy (`log.1`, `log-20260101.gz`) was written, 0 without any."""
    times = [0.0]
    for copy in path.parent.glob(f"{glob.escape(path.name)}[.-][0-9]*"):
        with suppress(OSError):
            times.append(copy.stat().st_mtime)
    return max(times)


def by_sql(database: str, query: str) -> Ask:
    """Ask a database for a column of ids, of those that are asked for where the query says `:ids`."""

    def ask(ids: Collection[str]) -> Mapping[str, int]:
        return Counter(_decoded(row[0]) for row in rows(database, query, ids))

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
    """Return what a query finds, asking for some ids at a time. Raises ConfigurationError, without the address."""
    import sqlalchemy  # noqa: PLC0415 a tenth of a second

    statement = sqlalchemy.text(query)
    if ":ids" in query:
        statement = statement.bindparams(sqlalchemy.bindparam("ids", expanding=True))
    asked = [{"ids": part} for part in slices(ids)] if ":ids" in query else [{}]
    with sql_connection(database) as connection:
        return [tuple(row) for part in asked for row in connection.execute(statement, part)]


def slices(ids: Collection[str]) -> list[list[str]]:
    """Split ids into lists that fit into one query."""
    chosen = sorted(ids)
    return [chosen[start : start + _SLICE] for start in range(0, len(chosen), _SLICE)]


@contextmanager
def redis_at(url: str | BrokerAddress) -> Iterator[Any]:
    """Connect to a witness's Redis: as redis-py does if it takes the address, else as kombu does."""
    address = BrokerAddress(url) if isinstance(url, str) else url
    try:
        if address.options or address.tls or not _is_store(address.url):
            with connected(address, _PATIENCE) as connection:
                yield redis_client(connection)
        else:
            with translated(), store.connect(address.url, timeout=_PATIENCE) as client:
                yield client
    except StoreUnavailable as exc:
        raise StoreUnavailable(_("el Redis del testigo no contesta ({why})", why=exc)) from exc


def _is_store(url: str) -> bool:
    try:
        return bool(addresses.store(url))
    except ValueError:
        return False


def by_redis(url: str | BrokerAddress, key: str) -> Ask:
    """Ask a Redis: for a key of each request if `{id}` is in its name, else for all ids in a list, set or stream."""

    def ask(ids: Collection[str]) -> Mapping[str, int]:
        with redis_at(url) as client:
            return _keys(client, key, list(ids)) if "{id}" in key else _members(client, key)

    return ask


def _keys(client: Any, key: str, ids: Sequence[str]) -> Effects:
    pipe = client.pipeline(transaction=False)
    for request in ids:
        pipe.pttl(key.replace("{id}", request))
    lifetimes = pipe.execute()
    effects = Effects(
        {request: int(left != _NO_KEY) for request, left in zip(ids, lifetimes, strict=True)}, counts=False
    )
    if not any(effects.values()):
        effects.hint = _no_key(client, key)
    elif (longest := max(lifetimes)) > _NO_EXPIRY:  # keys live at least that long
        effects.complete_since = time.time() - longest / 1_000, _("las claves «{key}» caducan", key=clean(key))
    return effects


def _members(client: Any, key: str) -> Effects:
    kind = _decoded(client.type(key))
    if kind == "none":
        return Effects(doubt=_no_key(client, key))
    if kind == "list":
        return Effects(Counter(map(_decoded, client.lrange(key, 0, -1))))
    if kind in ("set", "zset"):
        members = client.smembers(key) if kind == "set" else client.zrange(key, 0, -1)
        return Effects(Counter(map(_decoded, members)), counts=False)
    if kind != "stream":
        raise ConfigurationError(
            _("la clave «{key}» del testigo no es una lista, un conjunto ni un stream", key=clean(key))
        )
    entries = client.xrange(key)
    effects = Effects(Counter(_decoded(value) for _at, fields in entries for value in fields.values()))
    with suppress(redis.ResponseError):
        if entries and client.xinfo_stream(key).get("entries-added", 0) > len(entries):
            first = int(_decoded(entries[0][0]).partition("-")[0]) / 1_000  # an entry's id begins with its time
            effects.complete_since = first, _("el stream «{key}» se recortó", key=clean(key))
    return effects


def _no_key(client: Any, key: str) -> str:
    return _(
        "no hay ninguna clave «{key}» en la base de datos {number}; revise el servidor, el número y el nombre",
        key=clean(key),
        number=client.connection_pool.connection_kwargs.get("db", 0),
    )


def _decoded(value: object) -> str:
    return text(value) if isinstance(value, bytes) else str(value)
