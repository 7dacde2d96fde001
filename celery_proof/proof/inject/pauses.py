"""Ask workers to pause a task. `celery_accounting.pause` describes the files."""

import json
import os
import secrets
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Self

from celery_accounting import faults, pause
from celery_accounting.effects.digests import Digests
from celery_accounting.effects.record import SUFFIX as EFFECTS_SUFFIX
from celery_accounting.effects.record import EffectKind
from celery_accounting.effects.targets import hash_effect_name
from celery_accounting.publisher_record import SUFFIX as PUBLISHER_SUFFIX
from celery_proof.processes.agent_files import find_worker_folders, write_for_agent
from celery_proof.proof.inject.key_clock import KeyClock
from celery_proof.proof.model.points import CrashPoint, NextEffect
from comun import files
from experimento.journal.containers import find_record_files
from experimento.journal.worker_records import read_workers
from experimento.journal.workers import Worker

_RENEWAL = pause.LEASE_SECONDS / 10
_SALT_PREFIX = "rows-3-"  # celery_accounting 1.9.5 records rows and version 3 of the effects only with this


@dataclass(frozen=True, slots=True)
class PauseStatus:
    """A paused task, as its process reports it. Only a worker's main process reports the last three fields."""

    task: str
    process: str
    is_paused: bool
    has_returned: bool = False  # the task's body has returned
    is_active: bool = False  # the worker counts it as running
    message: str = ""  # kombu's state: RECEIVED, ACK, REJECTED or REQUEUED
    unacknowledged: Sequence[tuple[str, int]] = ()  # the id and attempt of each message not yet acknowledged


class PauseControl:
    """The pause requests for some workers and for the processes that publish.

    The requests, and the salt of the effects' digests, are valid only inside a `with` block. It leaves no file behind.
    """

    def __init__(self, journals: Iterable[Path], workers: Sequence[Worker]) -> None:
        self._folders = _find_agent_folders(tuple(journals), workers)
        self.clock = KeyClock(self._folders)
        self._salt = _SALT_PREFIX + secrets.token_hex(16)
        self._earlier_tasks: set[str] = set()  # the ids of the tasks that have been paused before
        self._is_over = threading.Event()
        self._renewer = threading.Thread(target=self._renew_lease, daemon=True)

    def __enter__(self) -> Self:
        """Raises OSError."""
        self._remove("pause-*")
        self.mark_request()
        self._renewer.start()
        return self

    def __exit__(self, *_error: object) -> None:
        self._is_over.set()
        self._renewer.join()
        self._remove(pause.LEASE)
        self._remove(pause.QUERIES)
        self.clock.remove_files()
        self._remove("pause-*")

    @property
    def digests(self) -> Digests:
        """The digests with which the agents record this proof."""
        return Digests(self._salt.encode())

    def mark_request(self) -> None:
        """Tell the agents that a request begins. They leave timestamps from now on out of the comparison."""
        self.clock.reset()
        self._write(pause.LEASE, f"{self._salt}\n{time.time():.0f}")

    def record_queries(self) -> None:
        """Have the agents record the queries before which an overlap may hold a run. Raises OSError."""
        self._write(pause.QUERIES, "")

    def request(self, step: str, /, **task: Any) -> None:
        """Ask for one pause at a step, of a task with these properties. Raises OSError."""
        self._write(f"pause-{step}.request", json.dumps(task))

    def request_effect(self, task: str, effect: NextEffect) -> None:
        """Ask for a pause before an effect of the task with this id. An empty `task` means a web request."""
        token = secrets.token_hex(8)  # a process counts the occurrences anew for each token
        self.request(pause.EFFECT, task=task, site=effect.site, occurrence=effect.occurrence, token=token)

    def request_write(self, effect: NextEffect) -> None:
        """Ask for a pause before a web request's write. In a transaction, it precedes the statement and its locks."""
        place = {"site": effect.site, "occurrence": effect.occurrence, "is_early": effect.kind is EffectKind.SQL}
        self.request(pause.EFFECT, task="", token=secrets.token_hex(8), **place)

    def release_parked(self, tasks: Iterable[str]) -> None:
        """Let the parked tasks with these ids run. Raises OSError."""
        self._write(f"pause-{pause.PARKED}.released", "\n".join(tasks))

    def advance_run(self, step: str, task: str, effect: NextEffect | None) -> None:
        """Let one of two paused runs go on, to a later effect or to its end. `task` is the first run's id."""
        if effect and step == pause.SECOND:  # pause whichever run comes to it next
            token = secrets.token_hex(8)
            self.request(pause.EFFECT, task=None, is_second=True, site=effect.site, occurrence=1, token=token)
        elif effect:
            self.request_effect(task, effect)
        self._remove(f"pause-{step}.claim")

    def request_fault(self, task: str, point: CrashPoint, polling_tasks: list[str]) -> str:
        """Ask for a point's effect to fail, and return the token. Without an effect, retries are only hurried."""
        place = (point.effect.site, point.effect.occurrence) if point.effect else ("", 1)
        site, occurrence = point.refused_connection or place
        request = faults.FaultRequest(
            token=secrets.token_hex(8),
            task=task,
            site=site,
            occurrence=occurrence,
            fault=point.fault or faults.Fault.REFUSED,
            is_permanent=point.is_permanent,
            polling_tasks=polling_tasks,
        )
        self.request(faults.FAULT, **request._asdict())
        return request.token

    @contextmanager
    def naming_ticks(self, list_ids: Callable[[], Iterable[str]]) -> Iterator[None]:
        """Wrap the start of a second run, and then tell the agents the ids of the ticks whose retries they hurry."""
        self.request(faults.RIVALS, ids=None)
        yield
        self.request(faults.RIVALS, ids=sorted(list_ids()))

    def read_fault_log(self, token: str) -> list[faults.FaultEvent]:
        """Return what the agents have done so far about a fault."""
        events = []
        for folder in self._folders:
            with suppress(OSError, ValueError):  # the last line may be incomplete
                for line in files.read_text(pause.get_path(folder, faults.FAULT, "log")).splitlines():
                    events.append(faults.parse_event(line.encode()))
        return [event for event in events if event.token == token]

    def read_status(self, step: str) -> PauseStatus | None:
        """Return the status of a step's pause; None until a task has reached it."""
        for folder in self._folders:
            with suppress(OSError, ValueError):
                status = json.loads(files.read_text(pause.get_path(folder, step, "status")))
                if status["task"] in self._earlier_tasks:  # a worker reports its last paused task until the next
                    continue
                status["unacknowledged"] = [tuple(run) for run in status.get("unacknowledged", ())]
                return PauseStatus(**status)
        return None

    def are_two_held(self) -> bool:
        """Return whether one run is paused before an effect, and a second one too."""
        steps = (pause.EFFECT, pause.SECOND)
        return all(any(pause.get_path(folder, step, "claim").exists() for folder in self._folders) for step in steps)

    def release(self, step: str) -> None:
        """Withdraw a step's request, and let its task go on."""
        self._remove(f"pause-{step}.request")
        self._remove(f"pause-{step}.claim")

    def clear(self) -> None:
        """Withdraw every request, and forget the pauses so far."""
        if status := self.read_status(pause.RESERVED):
            self._earlier_tasks.add(status.task)
        self._remove("pause-*")

    def _write(self, name: str, text: str) -> None:
        for folder, agent_file in self._folders.items():
            write_for_agent(folder / name, text, agent_file)

    def _renew_lease(self) -> None:
        while not self._is_over.wait(_RENEWAL):
            for folder in self._folders:
                with suppress(OSError):
                    (folder / pause.LEASE).touch()

    def _remove(self, pattern: str) -> None:
        for folder in self._folders:
            for path in folder.glob(pattern):
                path.unlink(missing_ok=True)


@contextmanager
def publish_named_effects(journals: Sequence[Path], names: Sequence[str]) -> Iterator[None]:
    """Tell the agents which effects the experiment file names, so that they mask no part of those targets."""
    folders = _find_agent_folders(journals, read_workers(journals))
    text = "\n".join(map(hash_effect_name, names))
    try:
        for folder, agent_file in folders.items():
            with suppress(OSError):  # `PauseControl` reports a folder that it needs and cannot write to
                write_for_agent(folder / pause.NAMED_EFFECTS, text, agent_file)
        yield
    finally:
        for folder in folders:
            with suppress(OSError):
                (folder / pause.NAMED_EFFECTS).unlink()


def _find_agent_folders(journals: Sequence[Path], workers: Iterable[Worker]) -> dict[Path, Path]:
    """Return the journal folders of these workers and of all publishers, each with a file that an agent wrote there."""
    folders = find_worker_folders(journals, workers)
    for suffix in (PUBLISHER_SUFFIX, EFFECTS_SUFFIX):
        for record in find_record_files(journals, suffix):
            if os.access(record.parent, os.W_OK):  # not a copy of another host's journal
                folders.setdefault(record.parent, record)
    return folders
