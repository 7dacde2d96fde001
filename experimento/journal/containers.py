"""What is known of the processes in containers, which this host cannot check by their PID.

A look inside a container shows who lives there now. A mark, `<host>.<process>.ended` beside the worker's record, says
that the suite ended that process and saw it gone; it still holds when the container has been replaced.
"""

import os
from collections.abc import Iterable, Iterator, Mapping
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import NamedTuple

from celery_accounting.worker_record import SUFFIX
from comun import files
from experimento.journal.workers import Worker

ENDED = ".ended"


class ProcessId(NamedTuple):
    """The parts of a process's name in a journal, `PID.START-NAMESPACE-RANDOM`. Older journals lack some."""

    pid: str
    start: str  # in clock ticks since boot
    namespace: str

    @classmethod
    def of(cls, process: str) -> ProcessId:
        pid, _dot, token = process.partition(".")
        start, _dash, rest = token.partition("-")
        return cls(pid, start, rest.rpartition("-")[0])


class ContainerProcess(NamedTuple):
    """A living process, from its `/proc/PID/stat`."""

    name: str
    parent: str
    start: str


@dataclass(frozen=True, slots=True)
class Container:
    """One look inside a container."""

    host: str
    namespace: str  # the inode of its PID namespace; empty if it could not be read
    now: int  # when the look began, in clock ticks since boot
    booted: float  # by the container's own clock, in epoch seconds
    processes: Mapping[str, ContainerProcess]  # by PID
    broker_url: str = field(default="", repr=False)  # its variable BROKER_URL

    def has(self, process: str) -> bool:
        """Return whether a process lives here. PIDs recur after a restart, so compare start times."""
        pid, start, namespace = ProcessId.of(process)
        is_same_namespace = not (namespace and self.namespace) or namespace == self.namespace
        return is_same_namespace and pid in self.processes and self.processes[pid].start == start

    def has_worker(self, worker: Worker) -> bool:
        return worker.host == self.host and self.has(worker.process)

    def is_running(self, host: str, process: str) -> bool | None:
        """Return whether a process is alive; None if it is not of this container, or is newer than this look."""
        if host != self.host:
            return None
        if self.has(process):
            return True
        _pid, start, namespace = ProcessId.of(process)
        is_earlier = start.isdecimal() and int(start) < self.now
        return False if namespace and namespace == self.namespace and is_earlier else None


def find_record_files(folders: Iterable[Path], suffix: str) -> Iterator[Path]:
    """Yield the files under these folders whose name ends in `suffix`."""
    for folder in folders:
        for directory, _folders, names in os.walk(folder):
            yield from (Path(directory, name) for name in names if name.endswith(suffix))


def mark_ended(folders: Iterable[Path], worker: Worker, process: str = "") -> None:
    """Record the end of a worker with its pool, or of one `process` of that pool. A read-only folder gets no mark."""
    for record in find_record_files(folders, f".{worker.process}{SUFFIX}"):
        with suppress(OSError):
            files.open_bytes(record.with_name(name_mark(worker.host, process or worker.process)), "ab").close()


def name_mark(host: str, process: str) -> str:
    """Return the name of the file that marks a process's end."""
    return f"{host}.{process}{ENDED}".replace(os.sep, "_")
