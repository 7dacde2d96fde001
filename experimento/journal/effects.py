"""Read the operations that `celery_accounting` records under its opt-in."""

import re
from collections.abc import Iterable, Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from celery_accounting.effects.record import RUN_BOUNDARY, SUFFIX, Effect, Operation, parse
from comun import files
from comun.inputs.text_reader import read_bounded, refuse_if_out_of_memory
from experimento.journal.containers import find_record_files

_RECORD_START = re.compile(rb'\[\d+,"(?P<process>[\w.-]+)",')


class EffectEntry(NamedTuple):
    """A line, and its file's folder and host."""

    folder: Path
    host: str
    operation: Operation


class EffectTail:
    """A reader of new lines. A folder that is missing or unreadable has none."""

    def __init__(self, folders: Iterable[Path], *, from_start: bool = False, is_whole: bool = False) -> None:
        """With `is_whole`, it also returns the reads and the boundaries of runs."""
        self._is_whole = is_whole
        self._folders = tuple(folders)
        self._offsets = {} if from_start else dict(self._measure_files())
        self.is_damaged = False  # a line could not be read, other than the last one of a killed process
        self._cut_processes: set[str] = set()

    def read(self) -> list[EffectEntry]:
        """Return the complete lines since the last call. Raises TooLarge."""
        entries = []
        for path, size in self._measure_files():
            if (offset := self._offsets.get(path, 0)) == size:
                continue
            offset = 0 if size < offset else offset  # the agent has begun the file again
            with suppress(OSError), refuse_if_out_of_memory(path), files.open_bytes(path, "rb") as source:
                source.seek(max(0, offset - 1))
                is_inside_line = offset > 0 and source.read(1) != b"\n"
                *lines, rest = read_bounded(source, path, files.GROWING_LIMIT).split(b"\n")
                self._offsets[path] = source.tell() - len(rest)
                if is_inside_line and lines and not _RECORD_START.match(lines[0]):
                    del lines[0]  # it was being written when this reader began
                for operation in filter(None, map(self._parse_line, filter(None, lines))):
                    entries.append(EffectEntry(path.parent, path.name.removesuffix(SUFFIX), operation))
        return [entry for entry in entries if self._is_whole or _may_change(entry.operation)]

    def _parse_line(self, line: bytes) -> Operation | None:
        try:
            operation = parse(line)
        except ValueError:
            return self._parse_after_cut(line)
        if operation.process in self._cut_processes:  # it lived on, so no kill cut its line
            self.is_damaged = True
        return operation

    def _parse_after_cut(self, line: bytes) -> Operation | None:
        """Return the record that another process appended to the unfinished last line of a killed one."""
        starts = list(_RECORD_START.finditer(line))
        if not line.startswith(b"[") or not starts or starts[-1].start() == 0:
            self.is_damaged = True
            return None
        self._cut_processes.update(start["process"].decode() for start in starts[:-1])
        return self._parse_line(line[starts[-1].start() :])

    def _measure_files(self) -> Iterator[tuple[Path, int]]:
        for path in find_record_files(self._folders, SUFFIX):
            with suppress(OSError):
                yield path, path.stat().st_size


def add_file_parts(operations: list[Operation], run_end: Operation) -> None:
    """Complete a run's writes to files with the words that the agent read when the run ended."""
    pending = list(run_end.effects)

    def complete(effect: Effect) -> Effect:
        described = next((write for write in pending if write._replace(parts={}) == effect), None)
        if described:
            pending.remove(described)
        return described or effect

    for position, operation in enumerate(operations if pending else ()):
        if operation.run == run_end.run and operation.has_ended:
            operations[position] = operation._replace(effects=list(map(complete, operation.effects)))


def _may_change(operation: Operation) -> bool:
    return operation.number != RUN_BOUNDARY and not operation.is_read
