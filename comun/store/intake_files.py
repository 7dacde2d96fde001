"""Keep each accepted check on the API's own disk until it has ended, so that no store can lose it (decision 0045).

Each API process appends its groups of ids to an *intake file* of its own, a SQLite database in VAR_DIR/intake. The
write that puts a group in the outbox also leaves a marker for each id in the store, which the log manager changes once
that check has ended. A group is deleted only when all its markers say so. If the store has lost them, or has lost an
unfinished id from the outbox, the group is written again.

Each folder also has a note of every other API's folder, so that `verify` knows of them after the store has forgotten.
And it notes the address of each store, so that a suite with another one can say where those checks wait.
"""

import hashlib
import itertools
import json
import logging
import os
import secrets
import sqlite3
import threading
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from multiprocessing.util import Finalize
from pathlib import Path
from typing import NamedTuple

import redis

from comun import files, formats
from comun.checks import Check, make_requested
from comun.config.addresses import normalize_store_address
from comun.config.settings import Settings
from comun.errors import FilesUnavailable, MalformedMessage, SuiteError
from comun.i18n.language import N_
from comun.ids import parse_id
from comun.reasons import reason
from comun.secrets import mask_url
from comun.store import Command, heartbeat
from comun.store.outbox import GroupState, Outbox
from comun.store.retry import start_periodic
from comun.text import clean

log = logging.getLogger(__name__)
FOLDER = "intake"  # in VAR_DIR
VERSION = 1  # PRAGMA user_version
SWEEP_PERIOD = 0.5  # seconds
_EXIT_WAIT = 2.0  # seconds that an exiting API waits for its checks to end
_SELECT_GROUPS = "SELECT number, ids FROM groups ORDER BY number"
_FILE_ERRORS = (OSError, sqlite3.Error, formats.NewerFormat)
_NOT_SAVED = N_("no se puede guardar la consulta en VAR_DIR: {why}")  # clients get it, so it has no path
Group = str  # the ids that were accepted in one write, separated by spaces


class ApiFolder(NamedTuple):
    """The VAR_DIR of an API. Containers share paths and change names, so a random token in the folder identifies it."""

    token: str
    host: str
    var_dir: str

    def is_at(self, var_dir: Path) -> bool:
        return os.path.exists(var_dir / FOLDER / f"{self.token}.id")  # noqa: PTH110 - this never raises


class OtherStore(NamedTuple):
    """The checks that were accepted in a VAR_DIR while its suite used another store."""

    ids: list[str]
    files: Path  # a pattern that matches their intake files
    setting: str  # BROKER_URL or STORE_URL; empty if unknown
    url: str  # that setting's value, with its login masked


class IntakeFile:
    """One intake file, which this process has locked. Thread-safe. Its methods raise OSError and sqlite3.Error."""

    def __init__(self, lock_path: Path, lock: int) -> None:
        self.path = lock_path.with_suffix(".sqlite3")
        self._lock_path = lock_path
        self._lock = lock
        self._db: sqlite3.Connection | None = None
        self._inode = 0  # of the database that `_db` has open
        self._in_use = threading.Lock()
        self._unconfirmed: int | None = None  # the group whose write to the outbox is under way

    @classmethod
    def claim(cls, lock_path: Path) -> IntakeFile | None:
        """Return the file of this lock, or None if another process has it."""
        lock = files.take_lock(lock_path)
        return None if lock is None else cls(lock_path, lock)

    @property
    def is_deleted(self) -> bool:
        """Whether someone has removed the folder, so that the lock excludes nobody."""
        signature = files.read_signature(self._lock_path)
        return signature is None or signature.inode != os.fstat(self._lock).st_ino

    def add(self, group: Group) -> None:
        """Sync a group to the disk. Sweeps ignore it until `confirm` or `withdraw`."""
        with self._open() as db:
            self._unconfirmed = db.execute("INSERT INTO groups (ids) VALUES (?)", (group,)).lastrowid

    def confirm(self) -> None:
        self._unconfirmed = None

    def withdraw(self) -> None:
        """Delete the group that was added last."""
        try:
            with self._open() as db:
                db.execute("DELETE FROM groups WHERE number = ?", (self._unconfirmed,))
        finally:
            self._unconfirmed = None

    def read_groups(self) -> dict[int, Group]:
        """Return the confirmed groups by their number, oldest first."""
        if self._db is None and not self.path.exists():
            return {}
        with self._open() as db:
            return {number: ids for number, ids in db.execute(_SELECT_GROUPS) if number != self._unconfirmed}

    def replace_group(self, number: int, group: Group) -> None:
        with self._open() as db:
            db.execute("UPDATE groups SET ids = ? WHERE number = ?", (group, number))

    def delete_groups(self, groups: dict[int, Group]) -> None:
        with self._open() as db, db:
            db.execute("BEGIN")
            db.executemany("DELETE FROM groups WHERE number = ? AND ids = ?", groups.items())

    def test_write(self) -> None:
        with self._open() as db:
            db.execute(f"PRAGMA user_version = {VERSION}")

    def release(self) -> None:
        """Close and unlock the file. An empty one is deleted, so that no sweep has to open it again."""
        with self._in_use:
            if self._db:
                with suppress(OSError, sqlite3.Error):  # Windows deletes no file that `verify` is reading
                    is_empty = self._db.execute("SELECT 1 FROM groups").fetchone() is None
                    self._db.close()
                    if is_empty:
                        self.path.unlink()
                self._db = None
            os.close(self._lock)

    @contextmanager
    def _open(self) -> Iterator[sqlite3.Connection]:
        """Yield the connection. It is opened anew after an error, and if the database was deleted or replaced."""
        with self._in_use:
            try:
                signature = files.read_signature(self.path)
                if self._db is None or signature is None or signature.inode != self._inode:
                    self._disconnect()
                    self._db = _connect(self.path)
                    self._inode = self.path.stat().st_ino
                yield self._db
            except sqlite3.Error as exc:
                self._disconnect()
                if exc.sqlite_errorcode in (sqlite3.SQLITE_CORRUPT, sqlite3.SQLITE_NOTADB):
                    log.error("file=%s damaged=%s kept_in=%s", self.path, exc, files.move_aside(self.path))
                raise

    def _disconnect(self) -> None:
        if self._db:
            self._db.close()
            self._db = None


class IntakeFiles:
    """The intake files of one store: this process's own, and those that ended processes have left."""

    def __init__(
        self, settings: Settings, client: redis.Redis, count_accepted: Callable[[Sequence[Check]], Sequence[Command]]
    ) -> None:
        """`count_accepted` returns the commands that count checks: a store that lost them has lost their count too."""
        self._folder = settings.var_dir.absolute() / FOLDER
        self._prefix = _identify_store(settings.var_dir, settings.store)
        self._store_setting = "BROKER_URL" if settings.store == settings.broker_url else "STORE_URL"
        self._masked_store = mask_url(settings.store)
        self._grace = int(settings.resend_grace * 1e6)
        self._client = client
        self._outbox = Outbox(client, settings.store_replicas)
        self._count_accepted = count_accepted
        self._own: IntakeFile | None = None
        self._claiming = threading.Lock()
        self._sweeping = threading.Lock()
        # For the API's heartbeat. `disk_failure` is why the latest write failed, or "" if it did not.
        self.beat_fields = {"var_dir": str(settings.var_dir.resolve()), "folder_token": "", "disk_failure": ""}

    def start(self) -> None:
        """Sweep from now on, and a last time at exit, so that a graceful stop leaves no ended check behind."""
        start_periodic(SWEEP_PERIOD, self.sweep, name="intake-files")
        # granian's workers skip `atexit`. This runs in them too, and in no forked child.
        Finalize(None, self._sweep_at_exit, exitpriority=0)

    def start_accepting(self) -> None:
        """Start in an API process. Its lock file shows `verify` that this VAR_DIR is an API's."""
        with suppress(FilesUnavailable), self._report_failure():  # each request then gets the cause
            self._claim_own()
        self.start()

    @contextmanager
    def save(self, ids: Sequence[str]) -> Iterator[None]:
        """Sync a group to the disk, for the block to write it to the outbox. If the block raises, delete it again.

        Only one thread may call this. Raises FilesUnavailable.
        """
        with self._report_failure():
            file = self._claim_own()
            file.add(" ".join(ids))
        try:
            yield
        except BaseException:
            with suppress(OSError, sqlite3.Error):  # then it stays accepted, which its 503 allows for
                file.withdraw()
            raise
        file.confirm()

    def check(self) -> None:
        """Raise FilesUnavailable if the latest group could not be saved, and the disk still takes no write."""
        if self.beat_fields["disk_failure"]:
            with self._report_failure():
                self._claim_own().test_write()

    def sweep(self) -> None:
        """Write again the groups that the store has lost, and delete those that have ended.

        Raises StoreUnavailable or FilesUnavailable.
        """
        with suppress(FilesUnavailable):  # the heartbeat reports it; this notices a recovery without a request
            self.check()
        with self._sweeping, _translate_errors(self._folder):
            own = self._own
            if own:
                self._sweep_file(own)
            for path in sorted(self._folder.glob(f"{self._prefix}-*.sqlite3")):
                if (own is None or path != own.path) and (left := IntakeFile.claim(path.with_suffix(".lock"))):
                    try:
                        self._sweep_file(left)
                    finally:
                        left.release()
            self._note_other_folders()

    def _note_other_folders(self) -> None:
        if not self._folder.is_dir():  # no API has run here, which `verify` says
            return
        for folder in _read_beating_folders(self._client):
            path = self._folder / f"{self._prefix}-{folder.token}.peer"
            if not folder.is_at(self._folder.parent) and not path.exists():
                files.replace(path, json.dumps(folder._asdict()))
                files.sync_directory(self._folder)

    @contextmanager
    def _report_failure(self) -> Iterator[None]:
        """Put the outcome of a write in the heartbeat. Raises FilesUnavailable."""
        try:
            yield
        except _FILE_ERRORS as exc:
            self.beat_fields["disk_failure"] = why = _describe_cause(exc, self._folder)
            raise FilesUnavailable(_NOT_SAVED.format(why=why)) from exc
        self.beat_fields["disk_failure"] = ""

    def _sweep_file(self, file: IntakeFile) -> None:
        groups = file.read_groups()
        states = self._outbox.read_group_states(list(groups.values()))
        ended: dict[int, Group] = {}
        restored = 0
        for (number, group), state in zip(groups.items(), states, strict=True):
            if state is GroupState.ENDED:
                ended[number] = group
            elif state is not GroupState.IN_FLIGHT:
                ids = _parse_group(group)
                if " ".join(ids) != group:  # a damaged id would never end
                    file.replace_group(number, " ".join(ids))
                elif ids:
                    self._restore(ids, state)
                    restored += len(ids)
                else:
                    ended[number] = group
        if restored:
            log.warning("Consultas aceptadas que el broker había perdido, devueltas al outbox: %d", restored)
        if ended:
            file.delete_groups(ended)  # first: a group that outlived its markers would count as lost
            self._outbox.unmark(list(ended.values()))

    def _restore(self, ids: Sequence[str], state: GroupState) -> None:
        """Write a group again. The ledger adds no line for those of its checks that had ended."""
        if state is GroupState.EVICTED:  # it is counted already
            self._outbox.unmark([" ".join(ids)])
            self._outbox.add(ids, self._grace, marks=True)
        else:
            self._outbox.add(ids, self._grace, counting=self._count_accepted(make_requested(ids)), marks=True)

    def _sweep_at_exit(self) -> None:
        """Wait briefly for this API's checks to end. One that ended later would return if the store were emptied."""
        deadline = time.monotonic() + _EXIT_WAIT
        with suppress(SuiteError, *_FILE_ERRORS):
            self.sweep()
            while self._own and self._own.read_groups() and time.monotonic() < deadline:
                time.sleep(0.05)
                self.sweep()

    def _claim_own(self) -> IntakeFile:
        """Return this process's file: the first that no other process has."""
        with self._claiming:
            if self._own and self._own.is_deleted:
                with self._sweeping:
                    self._own.release()
                    self._own = None
            numbers = itertools.count(1)
            while self._own is None:
                files.make_synced_directory(self._folder)
                self.beat_fields["folder_token"] = _identify_folder(self._folder)
                address = {"setting": self._store_setting, "url": self._masked_store}
                files.replace(self._folder / f"{self._prefix}.address", json.dumps(address))
                self._own = IntakeFile.claim(self._folder / f"{self._prefix}-{next(numbers)}.lock")
            return self._own


def read_saved_ids(var_dir: Path, store_url: str) -> list[str] | None:
    """Return the ids in a store's intake files, or None if no API has kept any in this VAR_DIR. Changes nothing.

    Raises FilesUnavailable or NewerFormat.
    """
    prefix = _identify_store(var_dir, store_url)
    if not any((var_dir / FOLDER).glob(f"{prefix}-*.lock")):
        return None
    return _read_ids(var_dir / FOLDER, prefix)


def list_other_stores(var_dir: Path, store_url: str) -> list[OtherStore]:
    """Return the saved checks of every store but this one. Changes nothing. Raises as `read_saved_ids` does."""
    folder = var_dir.absolute() / FOLDER
    prefixes = {path.name.partition("-")[0] for path in folder.glob("*-*.sqlite3")}
    stores = []
    for prefix in sorted(prefixes - {_identify_store(var_dir, store_url)}):
        setting = url = ""
        with suppress(OSError, ValueError, LookupError, TypeError):
            address = files.read_json(folder / f"{prefix}.address")
            setting, url = clean(address["setting"]), clean(address["url"])
        stores.append(OtherStore(_read_ids(folder, prefix), folder / f"{prefix}-*", setting, url))
    return stores


def _read_ids(folder: Path, prefix: str) -> list[str]:
    ids = []
    for path in folder.resolve().glob(f"{prefix}-*.sqlite3"):
        try:
            with closing(sqlite3.connect(f"{path.as_uri()}?mode=ro", uri=True)) as db:
                if _read_version(db, path):  # or else it is being created
                    ids += [
                        check_id for _number, group in db.execute(_SELECT_GROUPS) for check_id in _parse_group(group)
                    ]
        except sqlite3.Error as exc:
            if path.exists():  # an empty one is deleted
                raise FilesUnavailable(f"{path}: {files.explain_sqlite_error(exc, path.parent)}") from exc
    return ids


def list_other_folders(var_dir: Path, store_url: str, client: redis.Redis) -> list[ApiFolder]:
    """Return the other VAR_DIRs in which an API of this store runs or has run. Raises StoreUnavailable."""
    folders = _read_beating_folders(client)
    for path in (var_dir / FOLDER).glob(f"{_identify_store(var_dir, store_url)}-*.peer"):
        try:
            noted = files.read_json(path)
            folders.append(ApiFolder(*(str(noted[field]) for field in ApiFolder._fields)))
        except OSError, ValueError, LookupError, TypeError:  # damaged, but it still shows that the folder existed
            folders.append(ApiFolder(path.stem.partition("-")[2], "?", "?"))
    by_token = {folder.token: folder for folder in reversed(folders)}
    return [folder for folder in by_token.values() if not folder.is_at(var_dir)]


def _read_beating_folders(client: redis.Redis) -> list[ApiFolder]:
    beats = heartbeat.read_beats(client).values()
    return [
        ApiFolder(beat["folder_token"], beat["host"], beat["var_dir"])
        for beat in beats
        if beat["folder_token"].isalnum()  # it becomes part of a file name
    ]


def _identify_folder(folder: Path) -> str:
    """Return a folder's token. Processes that start together may each make one, and all are valid."""
    for path in folder.glob("*.id"):
        return path.stem
    token = secrets.token_hex(8)
    files.open_bytes(folder / f"{token}.id", "ab").close()
    return token


def _identify_store(var_dir: Path, store_url: str) -> str:
    """Return the prefix of a store's files. It stays if the machine is renamed, or VAR_DIR moves with its socket."""
    address = normalize_store_address(store_url, this_host="localhost").replace(str(var_dir.resolve()), "")
    return hashlib.sha256(os.fsencode(address)).hexdigest()[:12]


def _connect(path: Path) -> sqlite3.Connection:
    files.open_bytes(path, "ab").close()  # SQLite gives its other files the permissions of this one
    db = sqlite3.connect(path, isolation_level=None, check_same_thread=False)
    try:
        is_new = not _read_version(db, path)
        files.sync_each_commit(db)
        db.execute("PRAGMA journal_mode = WAL")
        if is_new:
            db.executescript(
                f"BEGIN; CREATE TABLE groups (number INTEGER PRIMARY KEY, ids TEXT NOT NULL); "
                f"PRAGMA user_version = {VERSION}; COMMIT"
            )
            files.sync_directory(path.parent)
    except BaseException:
        db.close()
        raise
    return db


def _read_version(db: sqlite3.Connection, path: Path) -> int:
    version: int = db.execute("PRAGMA user_version").fetchone()[0]
    formats.check_version(path.name, version, VERSION)
    return version


def _parse_group(group: Group) -> list[str]:
    ids = []
    for word in group.split():
        with suppress(MalformedMessage):  # the file was edited or damaged
            ids.append(parse_id(word))
    return ids


@contextmanager
def _translate_errors(folder: Path) -> Iterator[None]:
    try:
        yield
    except _FILE_ERRORS as exc:
        raise FilesUnavailable(_NOT_SAVED.format(why=_describe_cause(exc, folder))) from exc


def _describe_cause(exc: Exception, folder: Path) -> str:
    if isinstance(exc, OSError):
        return reason(exc)
    return files.explain_sqlite_error(exc, folder) if isinstance(exc, sqlite3.Error) else str(exc)
