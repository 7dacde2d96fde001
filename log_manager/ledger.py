"""The ledger: a SQLite database that ensures each line is written to the two text files exactly once.

A file's generation increases whenever it is rotated, deleted or replaced.
"""

import errno
import logging
import sqlite3
import threading
import time
from collections import Counter
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from functools import partial
from os.path import lexists
from pathlib import Path
from typing import NamedTuple

from comun import files as own
from comun.causes import UNRECORDED, unpack
from comun.checks import Check
from comun.errors import FilesUnavailable, FileUnwritable
from comun.i18n.language import _, use_session_language
from comun.ids import from_bytes, new_id, to_bytes
from comun.ledger_format import (
    ANSWERS,
    LEDGER,
    LOGS,
    MARK,
    PRESENT,
    SCHEMA,
    TARGETS_SCHEMA,
    UPGRADE,
    VERSION,
    Committed,
    Event,
    format_answers,
    format_events,
    has_rotated,
)
from comun.messages import Hop, Status
from comun.reasons import DAMAGED, WORDS, describe_error, reason
from log_manager.files import AppendedFile
from log_manager.lines import Row, plan_additions
from log_manager.rotation import Rotation, release

log = logging.getLogger(__name__)
_SAVE_NAME = "INSERT OR REPLACE INTO targets VALUES (?, ?)"
LOCK_WAIT = 5.0  # seconds to wait for the write lock before logging and retrying; 10 s would count as a hang
_ENDS = (Hop.RECEIVED, Hop.ABANDONED)
_EVERY_HOP = (1 << len(Hop)) - 1
_CHUNK = 900  # parameters of one SELECT; SQLite before 3.32 allows 999

LOOKED_AT = _CHUNK  # rows examined per call of `cut`

# A check can be deleted once it has ended and has no line in either current file.
CUTTABLE = (
    "status IS NOT NULL"
    f" AND (logs < {PRESENT.format(LOGS)} OR hops & ~archived = 0)"
    f" AND (line IS NULL OR answers < {PRESENT.format(ANSWERS)})"
)
CUT = """
UPDATE cut SET up_to = max(up_to, ?), unavailable = unavailable + ?, available = available + ?,
    unanswered = unanswered + ?
"""

UPSERT = """
INSERT INTO checks (id, hops, status, t2, t3, t4, t5, t6, line, logs, answers) VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, ?, ?)
ON CONFLICT (id) DO UPDATE SET
    archived = CASE logs WHEN excluded.logs THEN archived ELSE hops END, logs = excluded.logs,
    hops = hops | excluded.hops, status = coalesce(status, excluded.status),
    t2 = coalesce(t2, excluded.t2), t3 = coalesce(t3, excluded.t3), t4 = coalesce(t4, excluded.t4),
    t5 = coalesce(t5, excluded.t5), t6 = coalesce(t6, excluded.t6),
    answers = CASE WHEN excluded.line IS NULL THEN answers ELSE excluded.answers END,
    line = coalesce(excluded.line, line)
"""

# Records the UTC offset in which lines are written, if it differs from the last one recorded. Daylight saving changes
# fall on a quarter hour, so a change in the current quarter is dated to its start. Any other new offset means that the
# log manager was restarted in another time zone. Earlier lines then keep their offset, except in the seconds whose
# messages were still queued at the restart.
NOTE_ZONE = """
INSERT OR REPLACE INTO zones SELECT :since, :offset
WHERE (SELECT utc_offset FROM zones WHERE since <= :second ORDER BY since DESC LIMIT 1) IS NOT :offset
"""


class _Identity(NamedTuple):
    """What must stay the same for an open connection to remain valid."""

    directory_owner: int
    directory_mode: int
    database_inode: int | None


class NewLines(NamedTuple):
    """The events and answers of a batch that are not written yet."""

    events: list[Event]
    answers: list[tuple[str, Status]]  # each with its check's id
    append: Callable[[str, str], None]  # takes the name of one of the two files, and whole lines


class Ledger:
    """The ledger and both text files of one directory. Safe for use by several processes.

    Each batch is one transaction: take the write lock, restore the files to their committed length, append, sync,
    commit. A crash or a power cut leaves at most an uncommitted tail, which the next transaction truncates.
    """

    def __init__(
        self,
        directory: Path,
        in_flight: Callable[[Sequence[str]], Collection[str]] = tuple,
        *,
        max_size: int = 0,
        kept: int = 0,
        quiet: float = 0.0,
        names: Mapping[str, str] | Callable[[], Mapping[str, str]] | None = None,
        overrule: Callable[[Sequence[Check]], object] = bool,
    ) -> None:
        """`in_flight` returns those of the given ids that are in the outbox; it may raise StoreUnavailable.

        `max_size` (bytes; 0 disables rotation) and `kept` are passed to Rotation, and `quiet` to AppendedFile.
        `names` maps the keys of named targets to their names, or returns a new such mapping after each edit.
        `overrule` gets the recorded results that a batch contradicts; it may raise StoreUnavailable too.
        """
        self._directory = directory
        self._path = directory / LEDGER
        self._files = {name: AppendedFile(directory / name, quiet) for name in (LOGS, ANSWERS)}
        self._rotation = Rotation(directory, max_size, kept) if max_size else None
        self._pruned: dict[str, int] = {}  # generation of each file when its rotated ones were last pruned
        self._db: sqlite3.Connection | None = None
        self._generations: dict[str, int] = {}  # file name → generation, in the current transaction
        self._in_flight = in_flight
        self._overrule = overrule
        self._read_names = names if callable(names) else None
        self._names = names() if callable(names) else names or {}
        self._cut_from = b""  # the cursor of `cut`
        self._cut_in: dict[str, int] = {}  # the generations for which that cursor is valid
        self._opened = _Identity(0, 0, None)
        self._wal: int | None = None  # inode of the write-ahead log
        self._thread_lock = threading.Lock()

    def record(self, hop: Hop, checks: Sequence[Check]) -> int:
        """Write the new lines of a batch as the unedited `write_log` does, and return the number of event lines."""
        with self.open_batch(hop, checks) as new:
            new.append(LOGS, format_events(new.events))
            new.append(ANSWERS, format_answers(new.answers))
        return len(new.events)

    @contextmanager
    def open_batch(self, hop: Hop, checks: Sequence[Check]) -> Iterator[NewLines]:
        """Yield what a batch at `hop` adds to the files, for the caller to append. Then commit it as written.

        Raises FilesUnavailable, in which case nothing is recorded and a retry is safe.
        """
        with self._transaction() as (db, files):
            # 1. Decide what is new.
            written_hops = self._read_written_hops(db, checks)
            additions = plan_additions(written_hops, hop, checks)
            has_repeated_ends = hop in _ENDS and len(additions.rows) < len(checks)
            if has_repeated_ends and (recorded := _read_contradicted_results(db, hop, checks)):
                self._overrule(recorded)
            # 2. Upsert a row for each check, with the number of its line in the answers file.
            first_line = files[ANSWERS].lines
            line_numbers = {check_id: first_line + n for n, (check_id, _) in enumerate(additions.answers)}
            generations = self._generations[LOGS], self._generations[ANSWERS]
            rows = [
                (to_bytes(row.id), row.hops, row.status, *row.times, line_numbers.get(row.id), *generations)
                for row in additions.rows
            ]
            db.executemany(UPSERT, rows)
            if hop is Hop.RECEIVED:
                db.executemany("INSERT OR IGNORE INTO causes VALUES (?, ?)", _list_causes(checks, additions.rows))
            _record_utc_offsets(db, additions.events)
            # 3. Let the caller append the lines.
            yield NewLines(additions.events, additions.answers, partial(self._append, files))

    def _append(self, files: dict[str, Committed], name: str, text: str) -> None:
        if name not in self._files:
            with use_session_language():
                raise ValueError(_("los nombres de los archivos son fijos: {names}", names=", ".join(self._files)))
        files[name] = self._files[name].append(files[name], text)

    def record_plain(self, task_id: str, line: str) -> None:
        """Write a custom event's line, once per Celery task id. Raises FilesUnavailable."""
        with self._transaction() as (db, files):
            values = task_id, line, self._generations[LOGS]
            if db.execute("INSERT OR IGNORE INTO plain (task_id, line, logs) VALUES (?, ?, ?)", values).rowcount:
                self._append(files, LOGS, line)

    def cut(self, before: int) -> int:
        """Delete checks that were requested before `before` (microseconds), have ended and have left the outbox.

        A check is deleted only if all its lines have been rotated away, so the current files can always be verified
        line by line. Each call examines the next LOOKED_AT rows at most, and returns how many it examined. Raises
        FilesUnavailable or StoreUnavailable.
        """
        with self._transaction() as (db, _files):
            if self._cut_in != self._generations:  # after a rotation, skipped rows may have become deletable
                self._cut_from = b""
                self._cut_in = dict(self._generations)
            query = f"SELECT id, status, {CUTTABLE} FROM checks WHERE id > ? AND id < ? ORDER BY id LIMIT {LOOKED_AT}"  # noqa: S608 constants
            rows = db.execute(query, (self._cut_from, to_bytes(new_id(before, 0)))).fetchall()
            if not rows:
                return 0
            ended = {from_bytes(raw): status for raw, status, cuttable in rows if cuttable}
            in_flight = self._in_flight(list(ended)) if ended else ()
            for check_id in in_flight:
                del ended[check_id]  # more messages for it may still arrive
            if ended:
                self._delete_checks(db, ended)
        self._cut_from, _status, _cuttable = rows[-1]
        return len(rows)

    def _delete_checks(self, db: sqlite3.Connection, status_by_id: Mapping[str, int]) -> None:
        """Delete the rows of ended checks, and add them to the totals of deleted checks."""
        self._release(db, list(status_by_id))
        keys = [(to_bytes(check_id),) for check_id in status_by_id]
        db.executemany("DELETE FROM checks WHERE id = ?", keys)
        db.executemany("DELETE FROM causes WHERE id = ?", keys)
        newest = to_bytes(max(status_by_id))
        counts = Counter(status_by_id.values())
        db.execute(CUT, (newest, counts[Status.UNAVAILABLE], counts[Status.AVAILABLE], counts[Status.UNANSWERED]))

    def close(self) -> None:
        """Close the database; it is opened again when needed."""
        if self._db is not None:
            self._db.close()
            self._db = None

    def _release(self, db: sqlite3.Connection, ids: Sequence[str]) -> None:
        """Exclude from verification the rotated files that have lines of checks about to be deleted."""
        if not has_rotated(db):
            return
        newest = "max(logs), max(CASE WHEN line IS NULL THEN -1 ELSE answers END)"
        query = f"SELECT {newest} FROM checks WHERE id IN ({','.join('?' * len(ids))})"  # noqa: S608 question marks
        generations = db.execute(query, [to_bytes(check_id) for check_id in ids]).fetchone()
        for name, generation in zip((LOGS, ANSWERS), generations, strict=True):
            release(db, name, generation)

    def _read_written_hops(self, db: sqlite3.Connection, checks: Sequence[Check]) -> dict[str, int]:
        """Return the written hop bits of each known check. A deleted check that is redelivered has all bits set."""
        ids = {to_bytes(check.id): check.id for check in checks}
        keys = list(ids)
        known = dict[str, int]()
        for start in range(0, len(keys), _CHUNK):
            chunk = keys[start : start + _CHUNK]
            marks = ",".join("?" * len(chunk))
            rows = db.execute(f"SELECT id, hops FROM checks WHERE id IN ({marks})", chunk)  # noqa: S608 only question marks
            known.update((ids[key], hops) for key, hops in rows)
        # An unknown check was deleted earlier if it is no newer than the last deleted one and is not in flight.
        (up_to,) = db.execute("SELECT up_to FROM cut").fetchone()
        if not up_to:
            return known
        old_ids = [check_id for key, check_id in ids.items() if key <= up_to and check_id not in known]
        if old_ids:
            deleted_ids = set(old_ids).difference(self._in_flight(old_ids))
            known |= dict.fromkeys(deleted_ids, _EVERY_HOP)
        return known

    @contextmanager
    def _transaction(self) -> Iterator[tuple[sqlite3.Connection, dict[str, Committed]]]:
        """Yield the database and the committed state of both files, then commit. Raises FilesUnavailable."""
        with self._thread_lock:
            try:
                db = self._ensure_open()
                try:
                    files = self._begin(db)
                    names = self._read_names() if self._read_names else self._names
                    if names is not self._names:
                        db.executemany(_SAVE_NAME, names.items())
                    before = files.copy()
                    yield db, files
                    grown = [(mark.length, mark.lines, name) for name, mark in files.items() if mark != before[name]]
                    for _length, _lines, name in grown:  # the ledger must never list a line that a power cut can take
                        self._files[name].sync()
                    db.executemany("UPDATE files SET length = ?, lines = ? WHERE name = ?", grown)
                    db.execute("COMMIT")
                    self._names = names
                finally:
                    if db.in_transaction:
                        db.execute("ROLLBACK")
            except OSError as exc:
                if exc.errno == errno.EAGAIN:  # an editor is saving the file
                    raise FilesUnavailable(f"no se puede escribir: {describe_error(exc)}") from exc
                raise FileUnwritable(exc.filename2 or exc.filename or self._directory, reason(exc)) from exc
            except sqlite3.Error as exc:
                why = own.explain_sqlite_error(exc, self._directory)
                if why in (DAMAGED, WORDS[errno.EACCES]):
                    self.close()  # Windows renames no open file, and a connection that was opened read-only stays so
                raise FileUnwritable(self._path, why) from exc

    def _begin(self, db: sqlite3.Connection) -> dict[str, Committed]:
        """Take the write lock and restore both files to their committed length.

        A replaced or edited file is committed in a transaction of its own before anything is appended. Otherwise, after
        a crash, the appended lines would be mistaken for the file's earlier content.
        """
        rotatable = set(self._files)  # rotate each file at most once per batch
        while True:
            db.execute("BEGIN IMMEDIATE")
            files = {}
            needs_commit = False
            for name in self._files:
                files[name], has_changed = self._restore_file(db, name, rotatable)
                if has_changed:
                    needs_commit = True
                self._prune_rotated_files(db, name)
            if not needs_commit:
                return files
            db.execute("COMMIT")

    def _restore_file(self, db: sqlite3.Connection, name: str, rotatable: set[str]) -> tuple[Committed, bool]:
        """Repair a file, and rotate it if it is due. Return its state, and whether the ledger has a change to commit.

        A rotation takes two calls. The first registers it in the ledger. The second renames the file, and removes its
        name from `rotatable`.
        """
        recorded, generation = _read_file_record(db, name)
        self._generations[name] = generation
        actual = self._files[name].settle(recorded)
        may_rotate = name in rotatable and actual == recorded
        if may_rotate and self._rotation and self._rotation.is_due(actual):
            if self._rotation.register(db, name, generation, actual):
                return actual, True
            rotatable.remove(name)
            if self._rotation.rename(db, name, generation):
                actual = self._files[name].settle(None)
        if actual == recorded:
            return actual, False

        is_new_file = not actual.lines
        if is_new_file and recorded is not None:
            self._generations[name] += 1
        row = (name, *actual, self._generations[name])
        db.execute("INSERT OR REPLACE INTO files VALUES (?, ?, ?, ?, ?, ?, ?)", row)
        if is_new_file and name == LOGS and not has_rotated(db):  # verifying rotated files needs their zones
            db.execute("DELETE FROM zones")
        return actual, True

    def _prune_rotated_files(self, db: sqlite3.Connection, name: str) -> None:
        """Delete a file's oldest rotated copies, once for each generation."""
        generation = self._generations[name]
        if self._rotation and self._pruned.get(name) != generation:
            self._rotation.prune(db, name, generation)
            self._pruned[name] = generation

    def _ensure_open(self) -> sqlite3.Connection:
        """Return the connection. Reopen it if the database, or the directory's owner or mode, has changed."""
        directory_stat = self._directory.stat()
        identity = _Identity(directory_stat.st_uid, directory_stat.st_mode, _get_inode(self._path))
        if self._db and identity == self._opened:
            return self._db
        return self._open()

    def _open(self) -> sqlite3.Connection:
        """Open the database, after checking the directory's ownership.

        Also called when the file was deleted or replaced, because SQLite would keep writing to the unlinked file.
        """
        own.check_directory(self._directory, shared=True)
        if self._db is not None:
            log.warning("file=%s changed=deleted, replaced or otherwise protected: opened again", self._path)
            self.close()
        with own.lock_directory(self._directory):  # several processes may try to recreate the database
            wal, shm, new = (self._path.with_name(self._path.name + end) for end in ("-wal", "-shm", "-new"))
            inode = _get_inode(self._path)
            is_replaced = inode != self._opened.database_inode
            has_previous_wal = self._wal and self._wal == _get_inode(wal)
            if inode is None or (is_replaced and has_previous_wal):
                for leftover in (wal, shm):  # left by the previous database, which another process may still have open
                    leftover.unlink(missing_ok=True)
                self._wal = None
            if inode is None:
                _connect(new, journal="DELETE").close()  # without a WAL, the single file is complete
                new.rename(self._path)  # atomic, so readers never see a ledger without tables
                own.sync_directory(self._directory)
            db = _connect(self._path, names=self._names)
            self._wal = _get_inode(wal)
        directory_stat = self._directory.stat()
        self._opened = _Identity(directory_stat.st_uid, directory_stat.st_mode, own.stat_regular(self._path).st_ino)
        self._db = db
        return db


def _read_file_record(db: sqlite3.Connection, name: str) -> tuple[Committed | None, int]:
    """Return a text file's committed state and its generation; None and 0 before its first use."""
    row = db.execute(f"SELECT {MARK}, generation FROM files WHERE name = ?", (name,)).fetchone()  # noqa: S608 constants
    if row is None:
        return None, 0
    *state, generation = row
    return Committed(*state), generation


def _read_contradicted_results(db: sqlite3.Connection, hop: Hop, checks: Sequence[Check]) -> list[Check]:
    """Return the recorded result of each check that now ends with another status.

    A store that has lost a result asks again, and may get "unavailable" where the files already say "available".
    """
    query = (
        "SELECT status, t2, t3, t4, t5, t6, cause FROM checks LEFT JOIN causes USING (id) WHERE id = ? AND status != ?"
    )
    results = []
    for check in checks:
        new_status = check.status if hop is Hop.RECEIVED else Status.UNANSWERED
        for status, *path_times, abandoned_at, cause in db.execute(query, (to_bytes(check.id), new_status)):
            times = [abandoned_at] if status == Status.UNANSWERED else path_times
            trail = (check.trail[0], *times)
            results.append(Check(check.id, Status(status), trail, unpack(cause) if cause else UNRECORDED))
    return results


def _record_utc_offsets(db: sqlite3.Connection, events: Sequence[Event]) -> None:
    """Record the UTC offset of the first and of the last event, because it may change between them. See NOTE_ZONE."""
    first_and_last = [*events[:1], *events[-1:]]
    seconds = dict.fromkeys(microseconds // 1_000_000 for microseconds, _hop, _status in first_and_last)
    for second in seconds:
        offset = time.localtime(second).tm_gmtoff
        quarter_hour = second - second % 900
        earlier_offset = time.localtime(quarter_hour - 1).tm_gmtoff
        since = quarter_hour if earlier_offset != offset else second
        db.execute(NOTE_ZONE, {"second": second, "offset": offset, "since": since})


def _list_causes(checks: Sequence[Check], rows: Sequence[Row]) -> list[tuple[bytes, str]]:
    """Return the id and cause of each check that `rows` end as unavailable."""
    ended = {row.id for row in rows if row.status is Status.UNAVAILABLE}
    failed = ((check.id, check.cause) for check in checks if check.id in ended)
    return [(to_bytes(check_id), cause.packed) for check_id, cause in failed if cause and cause is not UNRECORDED]


def _get_inode(path: Path) -> int | None:
    """Return a file's inode number, or None if it does not exist."""
    return path.lstat().st_ino if lexists(path) else None


def _connect(path: Path, journal: str = "WAL", names: Mapping[str, str] | None = None) -> sqlite3.Connection:
    own.open_bytes(path, "ab").close()  # SQLite gives its other files the permissions of this one
    db = sqlite3.connect(path, timeout=LOCK_WAIT, isolation_level=None, check_same_thread=False)
    try:
        db.execute(f"PRAGMA journal_mode = {journal}")
        own.sync_each_commit(db)
        _prepare(db, path, names or {})
        db.execute("PRAGMA wal_checkpoint(PASSIVE)")  # syncs a commit whose process was killed before it could
    except BaseException:
        db.close()  # otherwise it keeps its locks until garbage collection
        raise
    return db


def _prepare(db: sqlite3.Connection, path: Path, names: Mapping[str, str]) -> None:
    """Create or migrate the schema, and record the targets' names. Safe for concurrent processes."""
    db.execute("BEGIN IMMEDIATE")
    (version,) = db.execute("PRAGMA user_version").fetchone()
    if version > VERSION:
        db.close()
        raise FilesUnavailable(
            _(
                "{path}: el libro de registro es de una versión posterior (formato {found}; esta versión admite hasta "
                "el {known}). Actualice la suite.",
                path=path,
                found=version,
                known=VERSION,
            )
        )
    if version < VERSION:
        is_new = db.execute("SELECT 1 FROM sqlite_master WHERE name = 'checks'").fetchone() is None
        statements = SCHEMA if is_new else UPGRADE[version]
        for statement in statements:
            db.execute(statement)
        db.execute(f"PRAGMA user_version = {VERSION}")
    for statement in TARGETS_SCHEMA:
        db.execute(statement)
    db.executemany(_SAVE_NAME, names.items())
    db.execute("COMMIT")
