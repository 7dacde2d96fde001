"""Size-based rotation of the two text files. Every method runs under the ledger's write lock.

A rotation takes two transactions. The first registers the file's future name in the ledger; the second renames the
file and starts the next generation. After a kill at any point, the lines are under one of two names that the ledger
knows. Rotated files are never renamed again: the highest number is the newest.
"""

import logging
import sqlite3
from os.path import lexists
from pathlib import Path

from comun.ledger_format import LOGS, ROTATION_SCHEMA, Committed, has_rotated, name_rotated_file
from comun.reasons import describe_error

log = logging.getLogger(__name__)


class Rotation:
    """Rotates a file once it reaches `max_size` bytes, and keeps the newest `kept` rotated files (0 keeps all)."""

    def __init__(self, directory: Path, max_size: int, kept: int) -> None:
        self._directory = directory
        self._max_size = max_size
        self._kept = kept
        self._failing: set[Path] = set()  # files whose failure is already logged

    def is_due(self, mark: Committed) -> bool:
        return mark.lines > 0 and mark.length >= self._max_size

    def register(self, db: sqlite3.Connection, name: str, generation: int, mark: Committed) -> bool:
        """Record the name that the file will get; return True if that must be committed before `rename`."""
        if not has_rotated(db):
            for statement in ROTATION_SCHEMA:
                db.execute(statement)
        query = "SELECT number, base, length, lines FROM rotated WHERE name = ? AND generation = ?"
        row = db.execute(query, (name, generation)).fetchone()
        number = row[0] if row else self._find_last_number(db, name) + 1
        while lexists(self._build_path(name, number)):
            number += 1
        new_row = number, mark.base, mark.length, mark.lines
        if row != new_row:
            db.execute("INSERT OR REPLACE INTO rotated VALUES (?, ?, ?, ?, ?, ?, 1)", (name, generation, *new_row))
        return bool(row != new_row)

    def rename(self, db: sqlite3.Connection, name: str, generation: int) -> bool:
        """Give the file its registered name; return False if that fails, as on Windows while a reader has it open."""
        query = "SELECT number FROM rotated WHERE name = ? AND generation = ?"
        (number,) = db.execute(query, (name, generation)).fetchone()
        path = self._directory / name
        target = self._build_path(name, number)
        try:
            path.rename(target)
        except OSError as exc:
            self._warn(path, "rotation", exc)
            return False
        self._failing.discard(path)
        log.info("file=%s rotated_to=%s", path, target.name)
        return True

    def prune(self, db: sqlite3.Connection, name: str, generation: int) -> None:
        """Delete the rotated files beyond the limit; one that cannot be deleted stays until the next rotation."""
        if not self._kept or not has_rotated(db):
            return
        query = "SELECT number FROM rotated WHERE name = ? AND generation < ? ORDER BY generation DESC"
        for (number,) in db.execute(query, (name, generation)).fetchall()[self._kept :]:
            path = self._build_path(name, number)
            try:
                path.unlink(missing_ok=True)
            except OSError as exc:
                self._warn(path, "deletion", exc)
                continue
            self._failing.discard(path)
            db.execute("DELETE FROM rotated WHERE name = ? AND number = ?", (name, number))
        _drop_earlier_hops(db)

    def _find_last_number(self, db: sqlite3.Connection, name: str) -> int:
        (number,) = db.execute("SELECT max(number) FROM rotated WHERE name = ?", (name,)).fetchone()
        if number is not None:
            return int(number)
        # If the ledger was deleted, continue after the highest number on disk.
        suffixes = (path.suffix[1:] for path in self._directory.glob(f"{name}.{'[0-9]' * 6}"))
        return max(map(int, suffixes), default=0)

    def _build_path(self, name: str, number: int) -> Path:
        return self._directory / name_rotated_file(name, number)

    def _warn(self, path: Path, action: str, exc: OSError) -> None:
        if path not in self._failing:
            self._failing.add(path)
            log.warning("file=%s postponed=%s reason=%s", path, action, describe_error(exc))


def release(db: sqlite3.Connection, name: str, generation: int) -> None:
    """Exclude the rotated files up to `generation` from verification, because their checks are leaving the ledger."""
    db.execute("UPDATE rotated SET compared = 0 WHERE name = ? AND generation <= ? AND compared", (name, generation))
    _drop_earlier_hops(db)


def _drop_earlier_hops(db: sqlite3.Connection) -> None:
    oldest = "SELECT ifnull(min(generation), 1 << 62) FROM rotated WHERE name = ? AND compared"
    db.execute(f"DELETE FROM earlier WHERE generation < ({oldest})", (LOGS,))  # noqa: S608 constants
