"""Keep a worker's settings in `<host>.<process>.worker.json`, a file of the journal that rotation does not remove."""

from __future__ import annotations

import json
import logging
import os
import socket
from collections.abc import Mapping
from contextlib import suppress
from pathlib import Path
from time import monotonic, time
from typing import Any

from celery_accounting import __version__
from celery_accounting.launch import describe_launch

SUFFIX = ".worker.json"
VERSION = 1
KEPT = 256  # records per host; a running worker rewrites its own if it is removed
_RECONNECTIONS = 20  # the latest ones are kept
_INTERVAL = 1.0  # seconds between two checks of the file

_log = logging.getLogger(__name__)


class WorkerRecord:
    """The record of this worker process. Times are in seconds since the epoch. Write errors are only logged."""

    def __init__(self, folder: Path, process: str, settings: Mapping[str, Any], *, suffix: str = SUFFIX) -> None:
        host = socket.gethostname().replace(os.sep, "_")
        self._prefix = f"{host}."
        self._suffix = suffix
        self._path = folder / f"{host}.{process}{suffix}"
        self._content = {"version": VERSION, "host": host, "process": process, "started": time(), **settings}
        self._content.update(describe_launch(), agent_version=__version__)
        self._pid = os.getpid()
        self._connections: int | None = None
        self._checked_at = float("-inf")
        self._is_saved = self._has_warned = False

    def is_due(self, connections: int) -> bool:
        """Return whether it is time for another `update`."""
        return connections != self._connections or monotonic() - self._checked_at >= _INTERVAL

    def update(self, changes: Mapping[str, Any], connections: int) -> None:
        """Rewrite the file if it is outdated or gone. `connections` grows whenever the worker reconnects."""
        self._checked_at = monotonic()
        if self._connections not in (None, connections):
            changes = {**changes, "reconnected": [*self._content.get("reconnected", ()), time()][-_RECONNECTIONS:]}
        self._connections = connections
        content = {**self._content, **changes}
        if content != self._content or not self._is_saved or not os.path.exists(self._path):  # noqa: PTH110 never raises
            self._content = content
            self._save()

    def note_stop_signal(self) -> None:
        """Record when the worker was first told to shut down."""
        self._content.setdefault("stopping", time())
        self._save()

    def close(self) -> None:
        """Record that the worker shut down, as opposed to being killed."""
        self._content["stopped"] = time()
        self._save()

    def _save(self) -> None:
        if os.getpid() != self._pid:  # a pool child inherits this object
            return
        self._is_saved = False
        temporary = self._path.with_suffix(".tmp")
        try:
            self._path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
            temporary.unlink(missing_ok=True)
            with open(temporary, "x", encoding="utf-8", opener=lambda path, flags: os.open(path, flags, 0o600)) as file:
                json.dump(self._content, file, indent=1)
            temporary.replace(self._path)
        except OSError as exc:
            with suppress(OSError):
                temporary.unlink()
            if not self._has_warned:
                self._has_warned = True
                _log.warning("cannot record the worker's settings in %s (%s)", self._path.parent, exc)
            return
        self._is_saved = True
        with suppress(OSError):  # another worker is pruning too
            self._prune()

    def _list_own_host(self) -> list[Path]:
        return [path for path in self._path.parent.glob(f"*{self._suffix}") if path.name.startswith(self._prefix)]

    def _prune(self) -> None:
        for path in sorted(self._list_own_host(), key=lambda path: path.stat().st_mtime)[:-KEPT]:
            path.unlink()
