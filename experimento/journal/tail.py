"""Follow the events that are appended to journals from now on, without reading their history."""

import os
import time
from collections.abc import Iterable, Iterator
from contextlib import suppress
from math import inf
from pathlib import Path
from typing import NamedTuple

from celery_accounting.event import Event
from comun import files
from experimento.journal.segments import SUFFIX, Segment, read_events


class JournalEntry(NamedTuple):
    """An event, and its journal's folder and host."""

    folder: Path
    host: str
    event: Event


class JournalTail:
    """A reader of new journal lines. A folder that is missing or unreadable has none."""

    def __init__(self, folders: Iterable[Path], *, backlog: int = 0, relist: float = 0.0) -> None:
        """Start `backlog` bytes before the end of each segment, and look for new segments every `relist` seconds."""
        self._folders = tuple(folders)
        self._relist = relist
        self._paths: list[tuple[Path, str]] = []
        self._listed_at = -inf
        self._segments = {path: Segment(max(0, size - backlog)) for _folder, path, size in self._measure_segments()}

    def read(self, kind: str = "") -> list[JournalEntry]:
        """Return the complete lines since the last call; with `kind`, only those of that kind."""
        entries: list[JournalEntry] = []
        for folder, name, size in self._measure_segments():
            if (segment := self._segments.setdefault(name, Segment())).end != size:
                path = Path(name)
                host = path.stem.rpartition(".")[0]
                with suppress(OSError), files.open_bytes(path, "rb") as source:
                    entries += (JournalEntry(folder, host, event) for event in read_events(source, path, segment, kind))
        return entries

    def relist(self) -> None:
        """Make the next read look for new segments."""
        self._listed_at = -inf

    def _measure_segments(self) -> Iterator[tuple[Path, str, int]]:
        if time.monotonic() - self._listed_at >= self._relist:
            self._listed_at = time.monotonic()
            self._paths = [
                (folder, f"{directory}{os.sep}{name}")
                for folder in self._folders
                for directory, _subfolders, names in os.walk(folder)
                for name in sorted((name for name in names if name.endswith(SUFFIX)), key=lambda n: (len(n), n))
            ]
        for folder, path in self._paths:
            with suppress(OSError):  # rotated away
                yield folder, path, os.stat(path).st_size  # noqa: PTH116 - twice per request; Path is slower
