"""Query a system's database, without holding up its writers."""

import os
import re
import threading
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any, TypeVar
from urllib.parse import parse_qsl, quote, unquote, urlencode, urlsplit
from urllib.request import url2pathname

from comun.errors import ConfigurationError, StoreUnavailable
from comun.i18n.language import _
from comun.installation import install_command
from comun.text import clean

Row = tuple[Any, ...]
_Result = TypeVar("_Result")

TIMEOUT = 60.0  # seconds for one reading
_ATTEMPTS = 6  # at a reading without locks
_PAUSE = 0.005  # seconds between two of them
_SQLITE_HEADER = 100  # bytes, with a counter of the commits
_SQLITE_STEPS = 1_000_000  # of a query, between two looks at the clock
_IN_IDS = re.compile(r"\bIN\s*(?::ids\b|\(\s*:ids\s*\))", re.IGNORECASE)
# As SQLite, PostgreSQL, MySQL, SQL Server and Oracle report it.
_NO_TABLE = re.compile(r"no such table|\b(?:42P01|42S02|ORA-00942)\b|\(1146,")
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

    def select(connection: Any) -> list[Row]:
        from sqlalchemy import text  # noqa: PLC0415 a tenth of a second

        return list(map(tuple, connection.execute(text(_IN_IDS.sub(" IS NOT NULL", query)))))

    def read() -> list[Row]:
        try:
            return read_database(database, folder, select, during_load=during_load)
        except MissingTable:
            return []

    file = _find_sqlite_file(database, folder)
    return _read_consistently(read, file) if during_load and file and not _has_wal(file) else read()


def read_database(
    database: str, folder: Path, read: Callable[[Any], _Result], *, during_load: bool = False, timeout: float = TIMEOUT
) -> _Result:
    """Call `read` with an SQLAlchemy connection. An SQLite path is relative to `folder`.

    With `during_load`, SQLite is read without locks unless it is in WAL mode, so `read` may see half of a commit.
    Raises StoreUnavailable after `timeout` seconds, and ConfigurationError, which omits the address.
    """
    url = _resolve_url(database, folder, during_load=during_load)
    deadline = time.monotonic() + timeout
    result = Future[_Result]()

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
    if during_load and not _has_wal(file):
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
    return os.path.exists(f"{os.path.realpath(file)}-wal")  # noqa: PTH110 - as above


def _read_consistently(read: Callable[[], list[Row]], file: Path) -> list[Row]:
    """Return a reading without locks that no commit tore: none overlapped it, or the next reading confirms it."""
    previous = None
    failure: Exception = StoreUnavailable(_("la base de datos cambió durante cada lectura"))
    for _attempt in range(_ATTEMPTS):
        version = _read_version(file)
        try:
            rows = read()
        except ConfigurationError as exc:  # half of a commit looks like a damaged file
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
