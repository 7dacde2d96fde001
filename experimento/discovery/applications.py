"""Tell one application's workers and journals from another's. A shared parent folder is no evidence."""

import os
import socket
from collections.abc import Collection, Iterable, Mapping, Sequence
from dataclasses import replace
from pathlib import Path

from experimento.journal.trace import Trace
from experimento.journal.worker_records import is_running, read_workers
from experimento.journal.workers import Worker, select_current_workers


def list_directories(folders: Iterable[Path]) -> list[Path]:
    """Return the folders and all their subfolders, each after its parent."""
    return sorted({path for folder in folders for path in (folder, *(Path(name) for name, *_rest in os.walk(folder)))})


def group_workers(folders: Iterable[Path]) -> dict[Path, list[Worker]]:
    """Return the current workers that each folder or subfolder records itself."""
    homes = {
        worker.key: (directory, worker)
        for directory in list_directories(folders)
        for worker in read_workers([directory])
    }
    return {
        directory: select_current_workers([worker for home, worker in homes.values() if home == directory])
        for directory in sorted({home for home, _worker in homes.values()})
    }


def is_same_application(worker: Worker, known: Iterable[Worker]) -> bool:
    """Return whether a worker has the broker of one of the `known` ones, and a task in common with it."""
    return any(
        _identify_broker(worker) == _identify_broker(other)
        and not (worker.own_tasks and other.own_tasks and worker.own_tasks.keys().isdisjoint(other.own_tasks))
        for other in known
    )


def is_one_application(workers: Sequence[Worker]) -> bool:
    """Return whether the workers that have not stopped belong together."""
    running = [worker for worker in workers if worker.is_alive is not False]
    return all(is_same_application(worker, running[:1]) for worker in running)


def find_serving_workers(trace: Trace, by_directory: Mapping[Path, Sequence[Worker]]) -> list[Worker]:
    """Return the workers that received the request's tasks, and those of their application that share the queues.

    If none received any, return those that know the tasks and share the publisher's journal, if they belong together.
    """
    recorded = {worker.key: worker for workers in by_directory.values() for worker in workers}
    receivers = [
        recorded.get(f"{host}/{process}") or _make_unrecorded_worker(host, process)
        for host, process in sorted(trace.receivers)
    ]
    beside = [
        worker
        for folder in trace.folders
        for worker in by_directory.get(folder, ())
        if not worker.tasks or worker.tasks.keys() & trace.hops.keys()
    ]
    known = receivers or (beside if is_one_application(beside) else [])
    peers = [
        worker for worker in recorded.values() if is_same_application(worker, known) and trace.queues & {*worker.queues}
    ]
    stopped = [replace(worker, is_alive=False) for worker in known[:1]]  # still names the broker
    return list({worker.key: worker for worker in (*receivers, *peers)}.values()) or stopped


def choose_journals(own: Iterable[Path], foreign: Collection[Path], watched: Sequence[Path]) -> list[Path]:
    """Return the folders that cover the `own` directories: a whole `watched` one only if it holds no `foreign` one."""
    unshared = [folder for folder in watched if not any(path.is_relative_to(folder) for path in foreign)]
    chosen = dict.fromkeys(next(filter(path.is_relative_to, unshared), path) for path in own)
    return [path for path in chosen if chosen.keys().isdisjoint(path.parents)]


def _make_unrecorded_worker(host: str, process: str) -> Worker:
    """Describe a worker whose version of celery_accounting records no settings."""
    return Worker(host, process, is_alive=is_running(process) if host == socket.gethostname() else None)


def _identify_broker(worker: Worker) -> tuple[str, str]:
    return worker.broker_url.replace("localhost", "127.0.0.1"), str(worker.broker_options.get("global_keyprefix") or "")
