"""Record which tasks a beat process publishes, so that readers notice two that run the same schedule."""

from __future__ import annotations

from pathlib import Path
from time import time

from celery_accounting.worker_record import WorkerRecord

SUFFIX = ".beat.json"


class BeatRecord:
    """The file `<host>.<process>.beat.json`, with the times of each task's first and last two publications."""

    def __init__(self, folder: Path, process: str) -> None:
        self._record = WorkerRecord(folder, process, {}, suffix=SUFFIX)
        self._sent: dict[str, tuple[float, float, float]] = {}

    def add(self, task: str) -> None:
        now = time()
        first, _previous, last = self._sent.get(task, (now, now, now))
        self._sent = {**self._sent, task: (first, last, now)}
        self._record.update({"sent": self._sent}, 0)
