"""Read the operations that `celery_accounting` records under its opt-in."""

from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from celery_accounting.effects.record import SUFFIX, Operation, parse
from comun import files
from experimento.journal.containers import find_record_files


class EffectEntry(NamedTuple):
    """A line, and its file's folder and host."""

    folder: Path
    host: str
    operation: Operation


class EffectTail:
    """A reader of new lines. A folder that is missing or unreadable has none."""

    def __init__(self, folders: Iterable[Path], *, from_start: bool = False) -> None:
        self._folders = tuple(folders)
        self._offsets = {} if from_start else dict(self._measure_files())
        self.is_damaged = False  # a line could not be read

    def read(self) -> list[EffectEntry]:
        """Return the complete lines since the last call."""
        entries = []
        for path, size in self._measure_files():
            if (offset := self._offsets.get(path, 0)) == size:
                continue
            offset = 0 if size < offset else offset  # the agent has begun the file again
            with suppress(OSError), files.open_bytes(path, "rb") as source:
                source.seek(offset)
                *lines, rest = source.read().split(b"\n")
                self._offsets[path] = source.tell() - len(rest)
                for line in filter(None, lines):
                    try:
                        entries.append(EffectEntry(path.parent, path.name.removesuffix(SUFFIX), parse(line)))
                    except ValueError:
                        self.is_damaged = True
        return entries

    def _measure_files(self) -> Iterator[tuple[Path, int]]:
        for path in find_record_files(self._folders, SUFFIX):
            with suppress(OSError):
                yield path, path.stat().st_size
