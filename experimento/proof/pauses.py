"""Ask workers to pause a task. `celery_accounting.pause` describes the files."""

import json
import os
import threading
from collections.abc import Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from celery_accounting import pause
from celery_accounting.worker_record import SUFFIX
from comun import files
from experimento.journal.workers import Worker

_RENEWAL = pause.LEASE_SECONDS / 10


@dataclass(frozen=True, slots=True)
class PauseStatus:
    """A paused task, as its process reports it. Only a worker's main process reports the last three fields."""

    task: str
    process: str
    is_paused: bool
    has_returned: bool = False  # its body
    is_active: bool = False  # the worker counts it as running
    message: str = ""  # kombu's state: RECEIVED, ACK, REJECTED or REQUEUED
    unacknowledged: Sequence[tuple[str, int]] = ()  # the id and attempt of each such message of this worker


class PauseControl:
    """The pause requests for some workers. They hold only inside a `with` block, which leaves no file behind."""

    def __init__(self, journals: Iterable[Path], workers: Iterable[Worker]) -> None:
        endings = tuple(f".{worker.process}{SUFFIX}" for worker in workers)
        self._folders = {
            Path(directory)
            for folder in journals
            for directory, _folders, names in os.walk(folder)
            if any(name.endswith(endings) for name in names)
        }
        self._is_over = threading.Event()
        self._renewer = threading.Thread(target=self._renew_lease, daemon=True)

    def __enter__(self) -> Self:
        """Raises OSError."""
        self._remove("pause-*")
        for folder in self._folders:
            (folder / pause.LEASE).touch()
        self._renewer.start()
        return self

    def __exit__(self, *_error: object) -> None:
        self._is_over.set()
        self._renewer.join()
        self._remove(pause.LEASE)
        self._remove("pause-*")

    def request(self, step: str, **task: Any) -> None:
        """Ask for one pause at a step, of a task with these properties. Raises OSError."""
        for folder in self._folders:
            files.replace(pause.get_path(folder, step, "request"), json.dumps(task))

    def read_status(self, step: str) -> PauseStatus | None:
        """Return the status of a step's pause; None until a task has reached it."""
        for folder in self._folders:
            with suppress(OSError, ValueError):
                status = json.loads(files.read_text(pause.get_path(folder, step, "status")))
                return PauseStatus(**status | {"unacknowledged": [*map(tuple, status.get("unacknowledged", ()))]})
        return None

    def release(self, step: str) -> None:
        """Withdraw a step's request, and let its task go on."""
        self._remove(f"pause-{step}.request")
        self._remove(f"pause-{step}.claim")

    def _renew_lease(self) -> None:
        while not self._is_over.wait(_RENEWAL):
            for folder in self._folders:
                with suppress(OSError):
                    (folder / pause.LEASE).touch()

    def _remove(self, pattern: str) -> None:
        for path in (path for folder in self._folders for path in folder.glob(pattern)):
            path.unlink(missing_ok=True)
