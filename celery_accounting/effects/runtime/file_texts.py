"""Digest the words that a run wrote to its files, so that `failed` in a delivery log differs from `sent`.

No audit event shows what is written. So the files are read when the run ends, and only during a proof.
"""

from __future__ import annotations

import os
import stat
from collections.abc import Collection
from contextlib import suppress

from celery_accounting.effects.parts import describe_parts
from celery_accounting.effects.record import Action, Effect
from celery_accounting.effects.recorder import RECORDER
from celery_accounting.effects.runs import Run, WrittenFile

_MAX_WRITES = 32  # of one run
_MAX_TEXT = 4_096  # bytes of one write


def remember_write(run: Run, effect: Effect, path: str, *, is_append: bool) -> None:
    """Note where a write that is about to happen will start."""
    if not (run.task and effect.item) or effect.action is Action.REMOVE:
        return
    if not is_append:  # it replaces what the earlier writes left
        run.written_files = [old._replace(path="") if old.path == path else old for old in run.written_files]
    if len(run.written_files) < _MAX_WRITES:
        offset = 0
        with suppress(OSError):
            offset = os.path.getsize(path) if is_append else 0
        run.written_files.append(WrittenFile(effect, path, offset, is_append))


def describe_writes(run: Run, open_files: Collection[os.stat_result]) -> list[Effect]:
    """Return a run's writes to files, in order and with their parts."""
    digests = RECORDER.read_digests()
    return [
        write.effect._replace(parts=describe_parts(digests, {"": _read_text(write, open_files)}))
        for write in run.written_files
    ]


def _read_text(write: WrittenFile, open_files: Collection[os.stat_result]) -> bytes:
    """Return the start of a written text. Of an appended one, return one line: the next may be another task's."""
    try:
        info = os.stat(write.path)
        is_open = any(os.path.samestat(info, other) for other in open_files)
        if is_open or not stat.S_ISREG(info.st_mode):  # closing a file would release the process's POSIX locks on it
            return b""
        with open(write.path, "rb") as file:
            file.seek(write.offset)
            text = file.readline(_MAX_TEXT) if write.is_append else file.read(_MAX_TEXT)
    except OSError:
        return b""
    return b"" if b"\0" in text else text
