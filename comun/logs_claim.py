"""Reserve a log directory for one suite. Two suites would mix their lines, and neither could be verified.

A suite is identified by the address of its store. Its supervisor and each of its log managers hold a shared lock on a
small SQLite file that names that address. SQLite's locks work on every system and end with their process.
"""

import logging
import secrets
import socket
import sqlite3
import time
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from comun import files
from comun.config.addresses import normalize_store_address
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.ledger_format import LEDGER, LOGS
from comun.text import clean

log = logging.getLogger(__name__)
CLAIM = f"{LEDGER}-suite"
_ATTEMPTS = 200  # while other processes are writing their claim
_locks: list[sqlite3.Connection] = []  # keeps the locks until the process ends


class LogsInUse(SuiteError):
    """Raised when a running suite with another store writes to the log directory."""


def claim_directory(directory: Path, store_urls: Iterable[str]) -> sqlite3.Connection | None:
    """Reserve the directory until this process ends or closes the result. Raises LogsInUse.

    `store_urls` are the addresses of this suite's store. Returns None if the lock file is unusable: the log manager
    reports an unusable directory itself, and waits for it.
    """
    own_addresses = {normalize_store_address(url, socket.gethostname()) for url in store_urls}
    path = directory / CLAIM
    try:
        files.check_directory(directory, shared=True)
        with suppress(FileExistsError):
            files.open_bytes(path, "xb").close()
        files.stat_regular(path)  # without opening it: closing any descriptor would release this process's locks
        db, holder_addresses = _open(path, own_addresses)
    except (OSError, sqlite3.Error) as exc:
        why = files.explain_sqlite_error(exc, directory) if isinstance(exc, sqlite3.Error) else exc
        log.warning("file=%s unusable=%s: a second suite would not be detected", path, why)
        return None
    if own_addresses.isdisjoint(holder_addresses):
        db.close()
        raise LogsInUse(
            _(
                "Otra suite en marcha ya escribe en {file}; su almacén es {store}. "
                "Dos suites no pueden compartir los archivos: indique otra carpeta en LOGS_DIR.",
                file=directory / LOGS,
                store=clean(holder_addresses[0]),
            )
        )
    _locks.append(db)
    return db


def identify_directory(directory: Path, claim: sqlite3.Connection | None) -> str:
    """Return a name for the claimed directory that survives a move or a new container, and that a copy lacks.

    The token in the file tells two volumes apart, whose inode numbers may coincide. The inode tells a copy apart.
    """
    signature = files.read_signature(directory / CLAIM)
    if claim is None or signature is None:
        return f"{socket.gethostname()}:{directory}"
    return f"{_read_token(claim)}:{signature.inode}"


def _read_token(db: sqlite3.Connection) -> int:
    return int(db.execute("PRAGMA user_version").fetchone()[0])


def _open(path: Path, own_addresses: set[str], *, repair: bool = True) -> tuple[sqlite3.Connection, list[str]]:
    db = sqlite3.connect(path, timeout=0, isolation_level=None, check_same_thread=False)
    try:
        return db, _lock(db, own_addresses)
    except sqlite3.Error as exc:
        db.close()
        if not repair or isinstance(exc, sqlite3.OperationalError):
            raise
    files.open_bytes(path, "wb").close()  # it is damaged, and an empty file is a valid database
    return _open(path, own_addresses, repair=False)


def _lock(db: sqlite3.Connection, own_addresses: set[str]) -> list[str]:
    """Write our addresses unless a process holds the lock. Then take the shared lock and return the holder's."""
    for _attempt in range(_ATTEMPTS):
        with suppress(sqlite3.OperationalError):  # locked
            db.execute("BEGIN EXCLUSIVE")
            db.execute("CREATE TABLE IF NOT EXISTS store (address TEXT)")
            db.execute(f"PRAGMA user_version = {_read_token(db) or secrets.randbits(31)}")
            db.execute("DELETE FROM store")
            db.executemany("INSERT INTO store VALUES (?)", [(address,) for address in sorted(own_addresses)])
            db.execute("COMMIT")
        db.rollback()
        with suppress(sqlite3.OperationalError):  # another process is writing its claim
            db.execute("BEGIN")
            if addresses := [str(address) for (address,) in db.execute("SELECT address FROM store")]:
                return addresses
        db.rollback()
        time.sleep(0.01)
    raise sqlite3.OperationalError("the claim can be neither written nor read")
