"""Notice a read-only file or a damaged ledger before a check needs it, so that an idle suite does not look sound."""

import errno
import os
import sqlite3
from contextlib import closing
from pathlib import Path

from comun import files
from comun.errors import FileUnwritable
from comun.ledger_format import ANSWERS, LEDGER, LOGS
from comun.messaging.bus import Bus
from comun.reasons import DAMAGED, WORDS


def watch_files(bus: Bus, directory: Path) -> None:
    """Have `status` and the panel name a file that the log manager cannot write, from before its first heartbeat."""
    watch = FileWatch(directory)

    def start() -> None:
        bus.code_watch.report_wait(watch.find_error(scans=False))
        bus.code_watch.find_file_error = watch.find_error

    bus.celery.start_checks.append(start)


class FileWatch:
    """Examines the log manager's files without writing to them."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._ledger = directory / LEDGER
        self._sound_ledger: files.FileSignature | None = None  # as it was when it last passed

    def find_error(self, *, scans: bool = True) -> FileUnwritable | None:
        """Return why a write would fail, if that shows without one. With `scans`, it may read the whole ledger."""
        # SQLite gives its two other files the ledger's permissions, and they stay when the ledger gets its own back.
        for name in (LOGS, ANSWERS, LEDGER, f"{LEDGER}-wal", f"{LEDGER}-shm", "."):
            path = self._directory / name
            if not os.access(path, os.W_OK) and os.access(path, os.F_OK):
                is_disk_read_only = hasattr(os, "statvfs") and os.statvfs(path).f_flag & os.ST_RDONLY
                return FileUnwritable(path, WORDS[errno.EROFS if is_disk_read_only else errno.EACCES])

        signature = files.read_signature(self._ledger)
        if signature and self._may_be_damaged(signature) and self._is_damaged(scans=scans):
            self._sound_ledger = None  # it may grow to its former size again, with holes
            return FileUnwritable(self._ledger, DAMAGED)
        if scans:
            self._sound_ledger = signature
        return None

    def _may_be_damaged(self, signature: files.FileSignature) -> bool:
        """A ledger that has passed is read again only if it shrinks, as it never does by itself."""
        if self._sound_ledger is None:
            return True
        return signature.inode == self._sound_ledger.inode and signature.size < self._sound_ledger.size

    def _is_damaged(self, *, scans: bool) -> bool:
        query = "PRAGMA quick_check(1)" if scans else "SELECT 'ok', count(*) FROM sqlite_master"
        try:
            with closing(sqlite3.connect(f"{self._ledger.as_uri()}?mode=ro", uri=True)) as db:
                return bool(db.execute(query).fetchone()[0] != "ok")
        except sqlite3.Error as exc:  # the next write reports any other error
            return exc.sqlite_errorname.startswith(("SQLITE_CORRUPT", "SQLITE_NOTADB"))
