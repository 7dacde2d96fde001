"""Deliver the watchdog's alerts to one channel, without the broker."""

import json
import threading
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import redis

from comun import files
from comun.store import entries
from comun.store.retry import Loop
from observatorio.watch.alerts.channels import Deliver
from observatorio.watch.alerts.courier import Courier
from observatorio.watch.alerts.delivery import Delivery, decode_delivery, encode_delivery, is_pager, name_subject

TICK = 0.5  # seconds between polls while alerts are undelivered


def name_backlog_file(state_file: Path, channel: str) -> Path:
    """Return where a channel's undelivered alerts are kept, beside the watchdog's `state_file`."""
    return state_file.with_suffix(f".{channel}.pending")


class FileBacklog:
    """A `Backlog` in memory, with a copy in a file for the next start. Thread-safe; it works on a full disk too."""

    def __init__(self, file: Path | None, *, per_incident: bool) -> None:
        self._file = file
        self._per_incident = per_incident
        self._lock = threading.Lock()
        self._queue: list[Mapping[str, Any]] = []
        self._deferred: dict[str, dict[str, Any]] = {}  # encoded, by subject
        self._is_loaded = False
        self._is_saved = False

    @property
    def is_empty(self) -> bool:
        with self._lock:
            return not self._queue and not self._deferred

    @property
    def is_durable(self) -> bool:
        """Whether a restart would lose no alert."""
        return self.is_empty or self._is_saved

    def load(self) -> None:
        """Take over what the last run left, once. A damaged file is ignored."""
        with self._lock, suppress(OSError, *entries.DECODE_ERRORS):
            if self._is_loaded or self._file is None:
                return
            self._is_loaded = True
            stored = files.read_state(self._file)
            self._queue = [decode_delivery(alert).alert for alert in stored["queue"]]
            self._deferred = {self._name_subject(decode_delivery(alert).alert): alert for alert in stored["deferred"]}
            self._is_saved = True

    def has_subject(self, alert: Mapping[str, Any]) -> bool:
        self.load()
        with self._lock:
            return self._name_subject(alert) in {*self._deferred, *map(self._name_subject, self._queue)}

    def add(self, alert: Mapping[str, Any]) -> None:
        self.load()
        with self._lock:
            self._queue.append(alert)
            self._save()

    def next_alert(self) -> Mapping[str, Any] | None:
        with self._lock:
            return next(iter(self._queue), None)

    def list_deferred(self) -> list[Delivery]:
        with self._lock:
            return list(map(decode_delivery, self._deferred.values()))

    def settle(self, delivery: Delivery, *, is_finished: bool) -> None:
        subject = self._name_subject(delivery.alert)
        with self._lock:
            with suppress(ValueError):
                self._queue.remove(delivery.alert)
            self._deferred.pop(subject, None)
            if not is_finished:
                self._deferred[subject] = encode_delivery(delivery)
            self._save()

    def _name_subject(self, alert: Mapping[str, Any]) -> str:
        return name_subject(alert, per_incident=self._per_incident)

    def _save(self) -> None:
        self._is_saved = False
        if self._file is None:
            return
        with suppress(OSError):
            if self._queue or self._deferred:
                self._file.parent.mkdir(mode=files.OWN_DIRECTORY, parents=True, exist_ok=True)
                files.replace(self._file, json.dumps({"queue": self._queue, "deferred": list(self._deferred.values())}))
            else:
                self._file.unlink(missing_ok=True)
            self._is_saved = True


class Outlet:
    """Delivers one channel's backlog from a thread."""

    def __init__(
        self, name: str, deliver: Deliver, client: redis.Redis, file: Path | None, report: Callable[[str], object]
    ) -> None:
        self.name = name
        self.was_used = False
        self.backlog = FileBacklog(file, per_incident=is_pager(deliver))
        self._courier = Courier(name, deliver, self.backlog, client, report=report)
        self._loop = Loop(f"watchdog-{name}", self._drain, lambda: None if self.backlog.is_empty else TICK)

    def put(self, alert: Mapping[str, Any]) -> None:
        self.was_used = True
        self.backlog.add(alert)
        self._loop.wake()

    def resume(self) -> None:
        """Go on with the alerts that the last run did not deliver."""
        self.backlog.load()
        if not self.backlog.is_empty:
            self._loop.wake()

    def stop(self) -> None:
        self._loop.stop()

    def _drain(self) -> None:
        if self._courier.deliver_next():
            self._loop.wake()
