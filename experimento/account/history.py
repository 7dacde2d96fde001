"""The state of rotated journals when a run begins. Lines that were gone by then cannot be about its requests."""

import os
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from celery_accounting.event import parse
from comun import files
from experimento.account.gaps import Damage, Gap
from experimento.account.segments import find, identify
from experimento.account.tasks import Task

_TAIL = 65_536  # bytes that hold a segment's last lines


@dataclass(frozen=True, slots=True)
class History:
    """Times are compared only with others of the same host, so clock skew does not matter."""

    segments: Collection[Path]
    rotated: Collection[str]  # hosts whose first segments were gone
    clocks: Mapping[str, int]  # host → the time of its latest line, in microseconds

    @classmethod
    def of(cls, folders: Sequence[Path]) -> "History | None":
        """Describe the journals as they are now; None if no segment has been rotated away. Raises OSError."""
        segments = find(folders)
        names = {identify(path) for path in segments}
        rotated = {host for folder, host, number in names if number > 1 and (folder, host, number - 1) not in names}
        clocks: dict[str, int] = {}
        for path in segments if rotated else ():
            host = identify(path)[1]
            with suppress(FileNotFoundError):
                clocks[host] = max(clocks.get(host, 0), _last_time(path))
        return cls(segments, rotated, clocks) if rotated else None

    def has_ended(self, task: Task) -> bool:
        """Return whether a task's last line was written before the run."""
        return task.at <= self.clocks.get(task.host, 0)

    def later(self, gaps: Sequence[Gap]) -> list[Gap]:
        """Return the gaps that may have lines of the run."""
        gaps = [gap for gap in gaps if gap.until > self.clocks.get(gap.host, 0)]
        # A process that was idle since its lines were rotated away shows that gap only with its next line.
        intact = set(self.rotated) - {gap.host for gap in gaps if not _is_leading(gap)}
        return [gap for gap in gaps if not (_is_leading(gap) and gap.host in intact)]


def _is_leading(gap: Gap) -> bool:
    """Return whether a gap has the first lines of a process."""
    return gap.damage is Damage.LINES and gap.first > 0 and not gap.since


def _last_time(path: Path) -> int:
    with files.open_bytes(path, "rb") as source:
        source.seek(max(0, source.seek(0, os.SEEK_END) - _TAIL))
        lines = source.read().split(b"\n")[:-1]
    for line in reversed(lines):
        with suppress(ValueError):
            return int(parse(line.decode()).time)
    return 0
