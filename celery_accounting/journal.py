"""Writes events to the journal, one `os.write` each, and never harms who has something to tell."""

from __future__ import annotations

import errno
import logging
import os
import socket
from contextlib import suppress
from itertools import count
from pathlib import Path
from threading import RLock
from time import monotonic, time_ns
from typing import NamedTuple

from celery_accounting.event import Kind, compose
from celery_accounting.segments import Segments

LOOKED_AFTER = 256  # events, or a second: how long a process may write to a segment that is full, or that is gone
_SECOND = 1_000_000  # microseconds
_QUIET = 60  # seconds between two warnings

_log = logging.getLogger(__name__)


class _Author(NamedTuple):
    process: str
    numbers: count[int]


class Journal:
    """The journal of this host as one process writes it; its threads and greenlets share it, and need no lock.

    What cannot be written is dropped. Its number is used up, so that a reader finds the gap.
    """

    def __init__(self, folder: Path, *, segments: int = 8, segment_size: int = 32 * 1024 * 1024) -> None:
        self._segments = Segments(folder, socket.gethostname(), kept=segments, size=segment_size)
        self._path = folder  # of the segment
        self._descriptor = -1
        self._identity: os.stat_result | None = None  # of the file that the descriptor was opened for
        self._trouble: OSError | None = None  # why there is no segment to write to
        self._torn = False  # the segment may end in a part of a line
        self._missing = 0  # events since the last warning
        self._quiet_until = 0.0
        self._looked = 0  # when the segment was looked at last
        self._begin()
        if hasattr(os, "register_at_fork"):  # not on Windows
            os.register_at_fork(after_in_child=self._begin_anew)

    def write(self, kind: Kind, *said: str) -> None:
        """Write one event; `said` are the columns of `Event` from the task on."""
        now = time_ns() // 1000
        process, numbers = self._author
        number = next(numbers)
        is_open = self._descriptor >= 0 or self._trouble
        if not is_open or not number % LOOKED_AFTER or not 0 <= now - self._looked < _SECOND:
            self._looked = now
            with self._looking:
                self._look()
        if self._trouble:
            self._tell(self._trouble)
            return
        line = compose(process, number, now, kind, *said)
        if self._torn:
            line = b"\n" + line
        try:
            self._torn = os.write(self._descriptor, line) < len(line)
        except OSError as exc:
            self._torn = True  # where a disk is full, the line of another process may have been cut
            self._tell(exc)
        else:
            if self._torn:
                self._tell(OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)))

    def miss(self, reason: Exception) -> None:
        """Leave a gap for an event that could not even be put together."""
        next(self._author.numbers)
        self._tell(reason)

    @property
    def segment(self) -> Path:
        """The file that this process wrote to last."""
        return self._path

    def record_length(self) -> None:
        """Record how long the journal is by now, so that a reader notices if it is truncated later."""
        if self._descriptor >= 0:
            with suppress(OSError, ValueError, NotImplementedError):
                self._segments.record_length()

    def _begin(self) -> None:
        self._author = _Author(f"{os.getpid()}.{_born()}-{_namespace()}-{os.urandom(4).hex()}", count(1))
        self._looked = 0
        self._looking = RLock()  # a signal's handler may publish a task

    def _begin_anew(self) -> None:
        """Share neither numbers nor file with the process that this one was forked from.

        The file is closed here, before a daemon closes all that it inherited and the descriptor becomes another file's.
        """
        if self._held():
            os.close(self._descriptor)
        self._descriptor = -1
        self._begin()

    def _look(self) -> None:
        """Go on in the newest segment if this one is full, removed or replaced."""
        held = self._held()
        if held and self._segments.is_usable(self._path, held):
            self._trouble = None
            return
        try:
            descriptor, self._path = self._segments.open_newest()
        except OSError as exc:
            self._trouble = exc
            return
        self._identity, self._trouble = os.fstat(descriptor), None
        if held:
            # Another thread may be about to write: what it writes to must never become a file of the application's.
            os.dup2(descriptor, self._descriptor, inheritable=False)
            os.close(descriptor)
        else:
            self._descriptor = descriptor

    def _held(self) -> os.stat_result | None:
        """Return what is known of the open segment; None if there is none, or if the application has closed it."""
        try:
            found = os.fstat(self._descriptor)
        except OSError:
            return None
        return found if self._identity and os.path.samestat(found, self._identity) else None

    def _tell(self, reason: Exception) -> None:
        """Say that an event is missing: at once, then at most once a minute."""
        self._missing += 1
        now = monotonic()
        if now < self._quiet_until:
            return
        self._quiet_until = now + _QUIET  # before the log is written: it may publish a task, and come here again
        missing, self._missing = self._missing, 0
        _log.warning("events missing in the journal in %s: %d (%s)", self._segments.folder, missing, reason)
        with suppress(OSError, NotImplementedError):  # the gap in the numbers tells, if anything follows
            self._segments.mark_incomplete()


def _born() -> str:
    """Return when this process began, by no clock that anybody sets (proc(5), field 22); nothing without /proc."""
    with suppress(OSError):
        return Path("/proc/self/stat").read_text("utf-8", errors="replace").rpartition(")")[2].split()[19]
    return ""


def _namespace() -> str:
    """Return among which processes this one has its number (pid_namespaces(7)); nothing without /proc."""
    with suppress(OSError):
        return str(Path("/proc/self/ns/pid").stat().st_ino)
    return ""
