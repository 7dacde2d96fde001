"""Follow the events that are appended to journals from now on, without reading their history."""

import os
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from celery_accounting.event import Event, parse
from comun import files

_SUFFIX = ".tsv"


class Entry(NamedTuple):
    """An event, and its journal's folder and host."""

    folder: Path
    host: str
    event: Event


class Tail:
    """A reader of new journal lines. A folder that is missing or unreadable has none."""

    def __init__(self, folders: Iterable[Path], *, backlog: int = 0) -> None:
        """Start `backlog` bytes before the end of each segment."""
        self._folders = tuple(folders)
        self._offsets = {path: max(0, size - backlog) for _folder, path, size in self._segments()}

    def read(self, kind: str = "") -> list[Entry]:
        """Return the complete lines since the last call; with `kind`, only those of that kind."""
        entries, mark = [], f"\t{kind}\t".encode() if kind else b""
        for folder, path, size in self._segments():
            if (offset := self._offsets.get(path, 0)) == size:
                continue
            offset = offset if offset < size else 0  # the file was replaced
            try:
                with files.open_bytes(Path(path), "rb") as source:
                    source.seek(offset)
                    block = source.read(size - offset)
            except OSError:
                continue
            self._offsets[path] = offset + block.rfind(b"\n") + 1
            host = Path(path).stem.rpartition(".")[0]
            for line in block.split(b"\n")[:-1]:
                if mark in line:
                    with suppress(ValueError):
                        event = parse(line.decode().removesuffix("\r"))
                        if event.time.isdecimal() and kind in ("", event.kind):
                            entries.append(Entry(folder, host, event))
        return entries

    def _segments(self) -> Iterator[tuple[Path, str, int]]:
        for folder in self._folders:
            for place, _folders, names in os.walk(folder):
                for name in sorted((name for name in names if name.endswith(_SUFFIX)), key=lambda n: (len(n), n)):
                    with suppress(OSError):
                        path = f"{place}{os.sep}{name}"
                        yield folder, path, os.stat(path).st_size  # noqa: PTH116 - twice per request; Path is slower
