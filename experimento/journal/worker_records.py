"""Read the workers' settings from journal folders, and check which of their processes are alive."""

import json
import socket
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import lru_cache
from pathlib import Path
from typing import Any

from celery_accounting import beat_record, delays, publisher_record
from celery_accounting.worker_record import SUFFIX, VERSION
from comun.files import STATE_LIMIT
from comun.formats import check_version
from comun.inputs.text_reader import TooLarge, UnreadableText, read_text, refuse_if_out_of_memory
from comun.process_start import read_start_time
from experimento.journal.containers import ENDED, Container, find_record_files, name_mark
from experimento.journal.workers import AgentRecord, Beat, Launch, Publisher, Worker
from experimento.runs.validation import make_adapter

_NAMESPACE = Path("/proc/self/ns/pid")  # its inode identifies this process's PID namespace
_DAMAGE = (OSError, ValueError, LookupError, TypeError, AttributeError, RecursionError)


class Liveness:
    """Whether the processes of some journals are alive: by their PID, a look inside their container, or a mark."""

    def __init__(self, folders: Iterable[Path] = (), containers: Sequence[Container] = ()) -> None:
        self._marks = {path.name for path in find_record_files(folders, ENDED)}
        self._containers = containers
        self._hostname = socket.gethostname()

    def check(self, host: str, process: str, worker: str = "") -> bool | None:
        """Return None if it is unknown. `worker` is the main process of a pool process, which ended with it."""
        if name_mark(host, process) in self._marks:
            return False
        answers = [container.is_running(host, process) for container in self._containers]
        answers += [is_running(process)] if host == self._hostname else []
        if known := [answer for answer in answers if answer is not None]:
            return any(known)
        return False if worker and name_mark(host, worker) in self._marks else None


def read_workers(folders: Iterable[Path], containers: Sequence[Container] = ()) -> list[Worker]:
    """Return every recorded life of a worker under these folders, oldest first. Raises NewerFormat or TooLarge.

    The oldest journals have no records. A damaged record counts as a missing one.
    """
    folders = tuple(folders)
    paths = find_record_files(folders, SUFFIX)
    records = sorted(filter(None, map(_read_record, paths)), key=lambda worker: (worker.started, worker.stopped or 0))
    workers = {worker.key: worker for worker in records}.values()  # a folder may be given twice, or be a copy
    latest = {(worker.role, worker.pid): worker for worker in workers}
    liveness = Liveness(folders, containers)
    return [
        replace(worker, is_alive=_is_alive(worker, latest[worker.role, worker.pid], liveness)) for worker in workers
    ]


def read_beats(folders: Iterable[Path]) -> list[Beat]:
    """Return the beat processes that have published a task."""
    beats = {}
    for path in sorted(find_record_files(folders, beat_record.SUFFIX)):
        with suppress(*_DAMAGE):
            beat = make_adapter(Beat).validate_python(_load(path))
            is_alive = is_running(beat.process) if beat.host == socket.gethostname() else None
            beats[beat.host, beat.process] = replace(beat, is_alive=is_alive)
    return list(beats.values())


def read_publishers(folders: Iterable[Path]) -> list[Publisher]:
    """Return the processes that have published and are no workers, oldest first."""
    folders = tuple(folders)
    publishers = {}
    liveness = Liveness(folders)
    for path in find_record_files(folders, publisher_record.SUFFIX):
        with suppress(*_DAMAGE):
            record = _load(path)
            for app in record["apps"]:
                publisher = make_adapter(Publisher).validate_python({**record, **app})
                is_alive = liveness.check(publisher.host, publisher.process)
                publishers[publisher.key] = replace(publisher, is_alive=False if publisher.stopped else is_alive)
    return sorted(publishers.values(), key=lambda publisher: publisher.started)


def read_launches(folders: Sequence[Path]) -> list[Launch]:
    """Return how the workers and publishers that use `setproctitle` were started."""
    launches = []
    for suffix in (SUFFIX, publisher_record.SUFFIX):
        for path in find_record_files(folders, suffix):
            with suppress(*_DAMAGE):
                launches.append(make_adapter(Launch).validate_python(_load(path)))
    return launches


def read_agents(folders: Sequence[Path]) -> list[AgentRecord]:
    """Return the agent of every recorded worker, publisher and beat process, whether or not that still runs."""
    agents = []
    for suffix in (SUFFIX, publisher_record.SUFFIX, beat_record.SUFFIX):
        for path in find_record_files(folders, suffix):
            with suppress(*_DAMAGE):
                record = _load(path)
                is_outdated = suffix == SUFFIX and record.keys().isdisjoint({"agent_version", "checks_ownership"})
                agents.append(make_adapter(AgentRecord).validate_python({**record, "is_outdated": is_outdated}))
    return agents


def is_running(process: str) -> bool | None:
    """Return whether a process of this host is alive, allowing for PID reuse; None if it is in another PID namespace.

    The wall clock is not used, because it may have been adjusted.
    """
    pid, _dot, token = process.partition(".")
    recorded_start, dash, rest = token.partition("-")
    namespace = rest.rpartition("-")[0]  # absent in older journals
    if namespace and not (_NAMESPACE.exists() and namespace == str(_NAMESPACE.stat().st_ino)):
        return None
    start_time = read_start_time(int(pid)) if pid.isdecimal() else None
    return start_time is not None and (not dash or start_time in (recorded_start, ""))


def _is_alive(worker: Worker, latest: Worker, liveness: Liveness) -> bool | None:
    """Check a visible process. For any other, a later worker with its role and PID means a restarted container."""
    if worker.stopped is not None:
        return False
    is_alive = liveness.check(worker.host, worker.process)
    return False if is_alive is None and worker is not latest else is_alive


def _load(path: Path) -> Any:
    return _parse_record(path, _read_file(path))


def _read_file(path: Path) -> str:
    try:
        return read_text(path, STATE_LIMIT) if path.is_file() else ""  # a FIFO would block
    except TooLarge:
        raise
    except UnreadableText:
        return ""


def _parse_record(path: Path, text: str) -> Any:
    with refuse_if_out_of_memory(path):
        record = json.loads(text)
    check_version(path, record["version"], VERSION)
    return record


def _read_record(path: Path) -> Worker | None:
    try:
        worker = _parse_worker(path, _read_file(path))
    except _DAMAGE:
        return None
    return worker if worker.process.partition(".")[0].isdecimal() else None


@lru_cache(maxsize=256)  # while a worker starts, a proof polls the records of all its earlier lives
def _parse_worker(path: Path, text: str) -> Worker:
    record = _parse_record(path, text)
    tasks = {name: {**record["defaults"], **overrides} for name, overrides in record["tasks"].items()}
    worker: Worker = make_adapter(Worker).validate_python({**record, "tasks": tasks})
    return worker


def read_delays(journals: Sequence[Path]) -> dict[str, float]:
    """Return the seconds for which each of the latest scheduled tasks was to wait, by its id."""
    recorded: dict[str, float] = {}
    for path in find_record_files(journals, delays.SUFFIX):
        if path.is_file():  # a FIFO would block
            recorded |= delays.read_delays(path)
    return recorded
