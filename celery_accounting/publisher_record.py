"""Record the settings of a process that publishes tasks and is no worker, such as a web server, beat or a script."""

from __future__ import annotations

import json
import logging
import os
import sys
from contextlib import suppress
from pathlib import Path
from threading import Lock
from time import time
from typing import Any

from celery_accounting.worker_record import KEPT, WorkerRecord

SUFFIX = ".publisher.json"
_MAX_SIZE = 16 * 1024 * 1024  # bytes of a record that is read
REFRESH = 10.0  # seconds between two updates of `seen`, while the process publishes
_MAX_APPS = 8
_MAX_TASKS = 1_000  # per application

_log = logging.getLogger(__name__)


class PublisherRecord(WorkerRecord):
    """The file `<host>.<process>.publisher.json`, which is first written at the process's first publication."""

    def __init__(self, folder: Path, process: str, program: str = "") -> None:
        super().__init__(folder, process, {"program": program or _name_program()}, suffix=SUFFIX)
        self._apps: dict[str, dict[str, Any] | None] = {}  # by name and broker; None if it cannot be described
        self._latest: tuple[Any, str] = (None, "")
        self._seen = 0.0
        self._lock = Lock()
        self._is_pruned = False

    def add(self, app: Any, task: str, serializer: str | None) -> None:
        """Note a publication. The file is rewritten only for a new task name, and every `REFRESH` seconds."""
        latest, key = self._latest
        if app is not latest:
            key = f"{app.main} {app.conf.broker_write_url}"  # never written
            self._latest = app, key
        known = self._apps.get(key, {"serializers": ()})
        is_new = known is not None and task not in known["serializers"] and len(known["serializers"]) < _MAX_TASKS
        # Never wait: the holder may be the very code that a signal handler has interrupted.
        if (is_new or self.is_due(0)) and self._lock.acquire(blocking=False):
            try:
                self._write(app, key, {task: str(serializer or app.conf.task_serializer)} if is_new else {})
            finally:
                self._lock.release()

    def _write(self, app: Any, key: str, serializers: dict[str, str]) -> None:
        from celery_accounting.delivery import describe_publishing  # noqa: PLC0415 - readers do not need Celery

        if key not in self._apps and len(self._apps) < _MAX_APPS:
            self._apps[key] = None
            try:
                self._apps[key] = {**describe_publishing(app), "serializers": {}}
            except Exception as exc:  # noqa: BLE001 - such as an unknown transport; no event is missing
                _log.warning("cannot read the publisher's settings (%s)", type(exc).__name__)
        if known := self._apps.get(key):
            self._apps[key] = {**known, "serializers": {**known["serializers"], **serializers}}
        if not 0 <= time() - self._seen < REFRESH:
            self._seen = time()
        self.update({"seen": self._seen, "apps": list(filter(None, self._apps.values()))}, 0)

    def _prune(self) -> None:
        """Remove the ended runs of this program, once. Beyond `KEPT`, other ended processes go before running ones."""
        if self._is_pruned:
            return
        self._is_pruned = True
        kept = []
        for path in self._list_own_host():
            with suppress(OSError, ValueError, LookupError, TypeError, OverflowError):  # damaged, or just removed
                is_readable = path.is_file() and path.stat().st_size <= _MAX_SIZE
                record = json.loads(path.read_text("utf-8")) if is_readable else {}
                is_over = "stopped" in record or _has_ended(str(record["process"]), self._content["process"])
                if is_over and path != self._path and _identify(record) == _identify(self._content):
                    path.unlink()
                else:
                    kept.append((not is_over, path.stat().st_mtime, path))
        for _is_running, _time, path in sorted(kept)[:-KEPT]:
            path.unlink(missing_ok=True)


def _has_ended(process: str, own: str) -> bool:
    """Return whether a process of this host is known to be gone. Both are named as in the journal's lines."""
    if os.name != "posix" or process.split("-")[1] != own.split("-")[1]:  # another PID namespace
        return False
    try:
        os.kill(int(process.partition(".")[0]), 0)  # sends no signal
    except OSError as exc:
        return isinstance(exc, ProcessLookupError)
    return False


def _identify(record: dict[str, Any]) -> tuple[str, list[str]]:
    return record["program"], [app["main"] for app in record["apps"][:1]]


def _name_program() -> str:
    """Return the name of the script or of the `-m` module. Its arguments may be secrets."""
    if spec := getattr(sys.modules.get("__main__"), "__spec__", None):
        return str(spec.name).removesuffix(".__main__")
    script = os.path.basename(next(iter(getattr(sys, "argv", ())), ""))  # noqa: PTH119 - it need not be a path
    return "python" if script in ("", "-", "-c") else script
