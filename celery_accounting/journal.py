"""Append events to the journal with one `os.write` each. Write errors never reach the application."""

from __future__ import annotations

import errno
import logging
import os
import socket
from contextlib import suppress
from itertools import count, islice
from pathlib import Path
from threading import RLock
from time import monotonic, time_ns
from typing import NamedTuple

from celery_accounting.event import PROBE_ID_PREFIX, Kind, column, compose
from celery_accounting.process_name import PROCESS_NAME
from celery_accounting.segments import Segments

LOOKED_AFTER = 256  # events between checks for a full or removed segment; also checked after a second
_SEARCHED_BLOCKS = 32  # of 1 MiB; a search of the whole journal would hold up the worker's main process
_SECOND = 1_000_000  # microseconds
_WARNING_INTERVAL = 60  # seconds between two warnings

_log = logging.getLogger(__name__)


class _Writer(NamedTuple):
    process: str
    numbers: count[int]


class Journal:
    """One process's writer for this host's journal. Threads and greenlets can share it without a lock.

    An event that cannot be written is dropped. It still uses a sequence number, so readers see the gap.
    """

    def __init__(self, folder: Path, *, segments: int = 8, segment_size: int = 32 * 1024 * 1024) -> None:
        self._segments = Segments(folder, socket.gethostname(), kept=segments, size=segment_size)
        self._path = folder  # the current segment, once one is open
        self._descriptor = -1
        self._identity: os.stat_result | None = None  # identifies the file that the descriptor was opened on
        self._open_error: OSError | None = None  # the error that prevented opening a segment
        self._is_torn = False  # the segment may end in a partial line
        self._dropped_events = 0  # events dropped since the last warning
        self._quiet_until = 0.0
        self._checked_at = 0  # time of the last segment check, in microseconds
        self._reset_writer()
        if hasattr(os, "register_at_fork"):  # not on Windows
            os.register_at_fork(after_in_child=self._after_fork)

    def write(self, kind: Kind, *columns: str) -> None:
        """Write one event. `columns` are those of `Event` from `task` on."""
        if str(columns[0]).startswith(PROBE_ID_PREFIX):
            return
        now = time_ns() // 1000
        process, numbers = self._writer
        number = next(numbers)
        is_open = self._descriptor >= 0 or self._open_error
        if not is_open or not number % LOOKED_AFTER or not 0 <= now - self._checked_at < _SECOND:
            self._checked_at = now
            with self._check_lock:
                self._check_segment()
        if self._open_error:
            self._report_loss(self._open_error)
            return
        line = compose(process, number, now, kind, *columns)
        if self._is_torn:
            line = b"\n" + line
        try:
            self._is_torn = os.write(self._descriptor, line) < len(line)
        except OSError as exc:
            self._is_torn = True  # on a full disk, another process may have left a partial line
            self._report_loss(exc)
        else:
            if self._is_torn:
                self._report_loss(OSError(errno.ENOSPC, os.strerror(errno.ENOSPC)))

    def miss(self, reason: Exception) -> None:
        """Skip a sequence number for an event that could not be built, and report the loss."""
        next(self._writer.numbers)
        self._report_loss(reason)

    def has_unfinished_run(self, task_id: str) -> bool:
        """Return whether this host's recent lines have a task's start, and no later `finished` line. Raises OSError."""
        started, finished = (f"\t{kind}\t{column(task_id)}\t".encode() for kind in (Kind.STARTED, Kind.FINISHED))
        for block in islice(self._segments.read_backwards(), _SEARCHED_BLOCKS):
            if started in block or finished in block:
                return block.rfind(started) > block.rfind(finished)
        return False

    @property
    def folder(self) -> Path:
        """The folder of the journal's files."""
        return self._segments.folder

    @property
    def process(self) -> str:
        """This process's name in the journal's lines."""
        return self._writer.process

    @property
    def segment(self) -> Path:
        """The file that this process wrote to last."""
        return self._path

    def record_length(self) -> None:
        """Record the journal's current length, so that readers can detect later truncation."""
        if self._descriptor >= 0:
            with suppress(OSError, ValueError, NotImplementedError):
                self._segments.record_length()

    def _reset_writer(self) -> None:
        self._writer = _Writer(PROCESS_NAME.take(), count(1))
        self._checked_at = 0
        self._check_lock = RLock()  # reentrant: a signal handler may publish a task

    def _after_fork(self) -> None:
        """Give a forked child its own sequence numbers and file descriptor.

        The inherited descriptor is closed now, because a daemonising child may close it and reuse the number for
        another file.
        """
        if self._stat_segment():
            os.close(self._descriptor)
        self._descriptor = -1
        self._reset_writer()

    def _check_segment(self) -> None:
        """Switch to the newest segment if the current one is full, removed or replaced."""
        segment_stat = self._stat_segment()
        if segment_stat and self._segments.is_usable(self._path, segment_stat):
            self._open_error = None
            return
        try:
            descriptor, self._path = self._segments.open_newest()
        except OSError as exc:
            self._open_error = exc
            return
        self._identity = os.fstat(descriptor)
        self._open_error = None
        if segment_stat:
            # Keep the descriptor's number: another thread may be about to write to it, and a closed number could be
            # reused for one of the application's files.
            os.dup2(descriptor, self._descriptor, inheritable=False)
            os.close(descriptor)
        else:
            self._descriptor = descriptor

    def _stat_segment(self) -> os.stat_result | None:
        """Return the open segment's `fstat`, or None if there is none or the application has closed it."""
        try:
            info = os.fstat(self._descriptor)
        except OSError:
            return None
        return info if self._identity and os.path.samestat(info, self._identity) else None

    def _report_loss(self, reason: Exception) -> None:
        """Count a dropped event, and warn at most once a minute."""
        self._dropped_events += 1
        now = monotonic()
        if now < self._quiet_until:
            return
        self._quiet_until = now + _WARNING_INTERVAL  # set first: a log handler may publish a task and re-enter here
        dropped_events = self._dropped_events
        self._dropped_events = 0
        _log.warning("events missing in the journal in %s: %d (%s)", self._segments.folder, dropped_events, reason)
        with suppress(OSError, NotImplementedError):  # if this fails, a later event still reveals the gap
            self._segments.mark_incomplete()
