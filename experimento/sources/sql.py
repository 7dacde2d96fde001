"""Query a system's database, without holding up its writers."""

import os
import re
import threading
import time
import uuid
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Sequence
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit
from urllib.request import url2pathname

from comun import files
from comun.errors import ConfigurationError, StoreUnavailable, SuiteError
from comun.i18n.language import _
from comun.ids import to_bytes
from comun.inputs.id_spelling import TEXT_FORMS, as_uuid, canonical, id_text
from comun.installation import install_command
from comun.text import clean
from experimento.sources.effects import Effects, EffectSource

Row = tuple[Any, ...]
_Form = Callable[[str], str | bytes]  # spells a UUID

TIMEOUT = 60.0  # seconds for one reading
_ATTEMPTS = 6  # at a reading without locks
_PAUSE = 0.005  # seconds between two of them
_SETTLING = 2.0  # seconds without a write, after which a lock on an SQLite file is unlikely to stop one
_BATCH_SIZE = 500  # ids per query: older SQLite builds allow 999 parameters
_BARE_UUID = (32, 36)  # characters, without and with hyphens
_FORMS: tuple[_Form, ...] = (*TEXT_FORMS, to_bytes)
_SQLITE_HEADER = 100  # bytes, with a counter of the commits
_FORMAT_VERSIONS = slice(18, 20)  # in that header; both are 2 in WAL mode
_SQLITE_STEPS = 1_000_000  # of a query, between two looks at the clock
_IN_IDS = re.compile(r"\bIN\s*(?::ids\b|\(\s*:ids\s*\))", re.IGNORECASE)
_LIMIT = re.compile(r"\s(?:LIMIT\s+\d+|FETCH\s+FIRST\s+\d+\s+ROWS\s+ONLY)\s*;?\s*$", re.IGNORECASE)
# As SQLite, PostgreSQL, MySQL, SQL Server and Oracle report it.
_NO_TABLE = re.compile(r"no such table|\b(?:42P01|42S02|ORA-00942)\b|\(1146,")
_INDEX_CHANGED = re.compile(r"unable to open|readonly database|disk I/O|locking protocol|malformed")
# SQLAlchemy ends a password at its first `@`.
_AT_IN_PASSWORD = re.compile(r"[\w+]+://[^:/]*:[^@]*@(?:[^@/?]*@|[^@=]*@[^@/]*/)")
_DRIVERS = {  # module → package, where they differ
    "psycopg": "psycopg[binary]",
    "psycopg2": "psycopg2-binary",
    "MySQLdb": "mysqlclient",
    "mysql": "mysql-connector-python",
}


class MissingTable(ConfigurationError):
    """Raised when a table, or the file of an SQLite database, does not exist. The system may still create it."""


def list_rows(database: str, query: str, folder: Path, *, during_load: bool) -> list[Row]:
    """Return all the rows of a query, in which `IN :ids` matches any id. A missing table has none.

    `during_load` takes no lock that would stop a writer. Raises ConfigurationError or StoreUnavailable.
    """
    return list_named_rows(database, query, folder, during_load=during_load)[1]


def list_named_rows(database: str, query: str, folder: Path, *, during_load: bool) -> tuple[list[str], list[Row]]:
    """Return the names of a query's columns, and its rows as `list_rows` does. A missing table has neither."""
    columns: list[str] = []

    def select(connection: Any) -> list[Row]:
        from sqlalchemy import text  # noqa: PLC0415 a tenth of a second

        result = connection.execute(text(drop_ids(query)))
        columns[:] = result.keys()
        return list(map(tuple, result))

    try:
        rows = _read_consistently(database, folder, select) if during_load else read_database(database, folder, select)
    except MissingTable:
        return [], []
    return columns, rows


def drop_ids(query: str) -> str:
    """Return a query for every id. A limit that suits one batch of ids would hide most of them."""
    return _LIMIT.sub("", _IN_IDS.sub(" IS NOT NULL", query)) if _IN_IDS.search(query) else query


class IdQuery:
    """A query in which `:ids` stands for the ids that are asked about, in any spelling."""

    def __init__(self, database: str, query: str, folder: Path) -> None:
        self._database = database
        self._query = query
        self._folder = folder
        self._forms: list[_Form] | None = None  # the other spellings of a UUID in its rows; None until it has had one

    def poll(self, ids: Collection[str]) -> list[Row]:
        """Return the rows without locks, and only in the spellings that it has had. A commit may tear the reading."""
        forms = _FORMS if self._forms is None else tuple(self._forms)
        try:
            return read_database(self._database, self._folder, partial(self._select, ids, forms), during_load=True)
        except MissingTable:
            return []

    def read(self, ids: Collection[str]) -> list[Row]:
        """Return the rows. Raises ConfigurationError or StoreUnavailable."""
        select = partial(self._select, ids, _FORMS)
        file = _find_sqlite_file(self._database, self._folder)
        with suppress(OSError, SuiteError):
            if file and time.time() - file.stat().st_mtime < _SETTLING:  # the workers still write their backlog
                return _read_consistently(self._database, self._folder, select)
        return read_database(self._database, self._folder, select)

    def _select(self, ids: Collection[str], forms: Sequence[_Form], connection: Any) -> list[Row]:
        import sqlalchemy  # noqa: PLC0415 a tenth of a second

        statement = sqlalchemy.text(self._query)
        if ":ids" not in self._query:
            return list(map(tuple, connection.execute(statement)))
        statement = statement.bindparams(sqlalchemy.bindparam("ids", expanding=True))

        def select(values: Collection[Any]) -> list[Row]:
            batches = split_into_batches(values)
            return [tuple(row) for batch in batches for row in connection.execute(statement, {"ids": batch})]

        def try_select(values: Collection[Any]) -> list[Row]:
            """Select by a spelling that the column's type may reject. A lock or a lost connection is an error."""
            try:
                return select(set(values) - queried_ids)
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
        is_uuid_column = any(isinstance(row[0], uuid.UUID) and str(row[0]) in uuids for row in matches)
        used_forms = _add_other_spellings(matches, try_select, uuids, forms) if uuids and not is_uuid_column else []
        if matches:
            self._forms = list(dict.fromkeys([*(self._forms or ()), *used_forms]))
        return matches


class SqlWitness(EffectSource):
    """The ids in a query's first column."""

    def __init__(self, database: str, query: str, folder: Path) -> None:
        self._query = IdQuery(database, query, folder)
        self._list_rows = partial(list_rows, database, query, folder, during_load=True)
        self.is_poll_exact = _find_sqlite_file(database, folder) is None

    def __call__(self, ids: Collection[str]) -> Effects:
        return _count_ids(self._query.read(ids))

    def poll(self, ids: Collection[str]) -> Effects:
        return _count_ids(self._query.poll(ids))

    def read_earlier(self) -> Effects:
        return _count_ids(self._list_rows())


def _count_ids(rows: Sequence[Row]) -> Effects:
    return Effects(Counter(id_text(row[0]) for row in rows if row[0] is not None))


def _add_other_spellings(
    matches: list[Row], select: Callable[[Collection[Any]], list[Row]], uuids: set[str], forms: Sequence[_Form]
) -> list[_Form]:
    """Add the rows that store these UUIDs in one of the `forms`, each once. Return the forms that found any."""
    stored = {repr(_unwrap_memoryview(row[0])) for row in matches}
    missing = uuids - {canonical(id_text(row[0])) for row in matches}

    def add(values: Collection[Any]) -> bool:
        new_rows = [row for row in select(values) if repr(_unwrap_memoryview(row[0])) not in stored]
        stored.update(repr(_unwrap_memoryview(row[0])) for row in new_rows)
        missing.difference_update(canonical(id_text(row[0])) for row in new_rows)
        matches.extend(new_rows)
        return bool(new_rows)

    used_forms = []
    for form in forms:
        # Try each form on the ids without a row and on one batch of the others. If it matches, try it on the rest.
        others = sorted(uuids - missing)
        if add([form(name) for name in (*missing, *others[:_BATCH_SIZE])]):
            add([form(name) for name in others[_BATCH_SIZE:]])
            used_forms.append(form)
    return used_forms


def _unwrap_memoryview(value: object) -> object:
    return bytes(value) if isinstance(value, memoryview) else value


def split_into_batches(ids: Collection[Any]) -> list[list[Any]]:
    """Split ids into lists that fit into one query."""
    sorted_ids = sorted(ids)
    return [sorted_ids[start : start + _BATCH_SIZE] for start in range(0, len(sorted_ids), _BATCH_SIZE)]


def read_database[Result](
    database: str, folder: Path, read: Callable[[Any], Result], *, during_load: bool = False, timeout: float = TIMEOUT
) -> Result:
    """Call `read` with an SQLAlchemy connection. An SQLite path is relative to `folder`.

    With `during_load`, SQLite is read without locks unless it is in WAL mode, so `read` may see half of a commit.
    Raises StoreUnavailable after `timeout` seconds, and ConfigurationError, which omits the address.
    """
    for _attempt in range(_ATTEMPTS):
        url = _resolve_url(database, folder, during_load=during_load)
        try:
            return _read_in_thread(url, read, timeout)
        except ConfigurationError as exc:  # the last writer may have just closed the database, and removed its index
            if "readonly_shm" not in url or not _INDEX_CHANGED.search(str(exc)):
                raise
            failure = exc
        time.sleep(_PAUSE)
    raise failure


def _read_in_thread[Result](url: str, read: Callable[[Any], Result], timeout: float) -> Result:
    deadline = time.monotonic() + timeout
    result = Future[Result]()

    def work() -> None:
        try:
            with _connect(url) as connection:
                if connection.dialect.name == "sqlite":  # an abandoned query would keep its lock
                    driver = connection.connection.driver_connection
                    driver.set_progress_handler(lambda: time.monotonic() > deadline + 1, _SQLITE_STEPS)
                value = read(connection)
            result.set_result(value)
        except Exception as exc:  # noqa: BLE001 raised again in the caller's thread
            result.set_exception(exc)

    # Drivers share no option for a time limit, and some ignore Ctrl-C while they wait.
    thread = threading.Thread(target=work, daemon=True)
    thread.start()
    while thread.is_alive() and time.monotonic() < deadline:
        thread.join(0.1)  # on Windows, Ctrl-C does not interrupt a wait
    if not result.done():
        raise StoreUnavailable(_("la base de datos no contestó en {n} s", n=round(timeout)))
    return result.result()


@contextmanager
def _connect(url: str) -> Iterator[Any]:
    from sqlalchemy import create_engine  # noqa: PLC0415 a tenth of a second
    from sqlalchemy.exc import NoSuchModuleError, SQLAlchemyError  # noqa: PLC0415
    from sqlalchemy.pool import NullPool  # noqa: PLC0415

    if _AT_IN_PASSWORD.match(url):  # the driver would quote the password's end as the name of the server
        raise ConfigurationError(_("en la contraseña de la base de datos, el signo @ se escribe %40"))
    error = ConfigurationError
    try:
        with create_engine(url, poolclass=NullPool).connect() as connection:
            yield connection
    except ImportError as exc:
        module = (exc.name or "").partition(".")[0]
        why = clean(str(exc))
        if module:
            command = install_command(_DRIVERS.get(module, module))
            why = _("falta el controlador «{module}»; se instala con: {command}", module=module, command=command)
    except NoSuchModuleError:
        why = _("SQLAlchemy no conoce «{scheme}»", scheme=clean(url.partition(":")[0]))
    except (SQLAlchemyError, ValueError) as exc:
        cause = getattr(exc, "orig", None)
        why = clean(str(cause or type(exc).__name__))
        if _NO_TABLE.search(f"{cause} {getattr(cause, 'sqlstate', '')} {getattr(cause, 'pgcode', '')}"):
            error = MissingTable
    else:
        return
    raise error(_("la base de datos no contesta: {why}", why=why))


def _resolve_url(database: str, folder: Path, *, during_load: bool) -> str:
    """Return the URL to connect to, which is read-only for SQLite. Raises MissingTable."""
    file = _find_sqlite_file(database, folder)
    if file is None:
        return database
    if not os.path.exists(file):  # noqa: PTH110 - Path.exists raises for a name that is too long
        raise MissingTable(_("la base de datos no existe: {path}", path=file))
    options = dict(parse_qsl(database.partition("?")[2])) | {"mode": "ro", "uri": "true"}
    if _has_wal(file):
        options |= files.spare_sqlite_index(file)
    elif during_load or _is_in_wal_mode(file):  # a plain reading would create the index, just as a writer may
        options["immutable"] = "1"
    path = quote(quote(str(file)))  # decoded twice: by SQLAlchemy, then by SQLite
    return f"{database.partition(':')[0]}:///file:{path}?{urlencode(options)}"


def _find_sqlite_file(database: str, folder: Path) -> Path | None:
    kind, _slashes, path = database.partition("?")[0].partition(":///")
    if not (kind.startswith("sqlite") and path):
        return None
    return folder / (url2pathname(urlsplit(unquote(path)).path) if path.startswith("file:") else path)


def _has_wal(file: Path) -> bool:
    """Return whether a database is open in WAL mode, where readers stop no writer. Otherwise its file has every row."""
    try:
        log_size = Path(f"{os.path.realpath(file)}-wal").stat().st_size
    except OSError:
        return False
    return bool(log_size or files.spare_sqlite_index(file))  # a reader may have left an empty log behind


def _is_in_wal_mode(file: Path) -> bool:
    with suppress(OSError), file.open("rb", buffering=0) as stream:
        return stream.read(_SQLITE_HEADER)[_FORMAT_VERSIONS] == b"\2\2"
    return False


def _read_consistently(database: str, folder: Path, select: Callable[[Any], list[Row]]) -> list[Row]:
    """Return a reading without locks that no commit tore: none overlapped it, or the next reading confirms it."""
    file = _find_sqlite_file(database, folder)
    if file is None or _has_wal(file):
        return read_database(database, folder, select, during_load=True)
    previous = None
    failure: Exception = StoreUnavailable(_("la base de datos cambió durante cada lectura"))
    for _attempt in range(_ATTEMPTS):
        version = _read_version(file)
        try:
            rows = read_database(database, folder, select, during_load=True)
        except ConfigurationError as exc:  # half of a commit looks like a damaged file
            if version and version == _read_version(file):
                raise
            failure = exc
        else:
            if rows == previous or (version and version == _read_version(file)):
                return rows
            if previous and (previous in (rows[: len(previous)], rows[-len(previous) :])):
                return previous  # the table has only grown since
            previous = rows
        time.sleep(_PAUSE)
    raise failure


def _read_version(file: Path) -> tuple[bytes, int] | None:
    """Return a value that changes with each commit; None if one may be under way."""
    with suppress(OSError), file.open("rb", buffering=0) as stream:
        if not (_has_wal(file) or Path(f"{file.resolve()}-journal").exists()):
            return stream.read(_SQLITE_HEADER), os.fstat(stream.fileno()).st_mtime_ns
    return None
