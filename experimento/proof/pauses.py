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
from experimento.journal.containers import find_record_files
from experimento.journal.workers import Worker

_RENEWAL = pause.LEASE_SECONDS / 10
_READABLE = 0o644  # a request names a task, and holds no secret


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
        records = (path for path in find_record_files(journals, SUFFIX) if path.name.endswith(endings))
        self._folders = {record.parent: record for record in records}  # each with the record of one of its workers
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
        for folder, record in self._folders.items():
            draft = pause.get_path(folder, step, "draft")
            draft.unlink(missing_ok=True)
            with files.open_bytes(draft, "xb") as file:
                file.write(json.dumps(task).encode())
                # The worker may be another user. It reads the file, and in a sticky folder renames only its own.
                os.fchmod(file.fileno(), _READABLE)
                with suppress(OSError):  # only root can give a file away
                    os.fchown(file.fileno(), record.stat().st_uid, -1)
            draft.replace(pause.get_path(folder, step, "request"))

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
