"""Decide which operation fails, as the suite asks through `celery_accounting.faults`. Each watcher makes it fail.

Processes share what has happened through markers: empty files beside the request, which the suite removes with it.
"""

from __future__ import annotations

import json
import os
import time
from collections.abc import Callable
from contextlib import suppress
from contextvars import ContextVar
from hashlib import blake2b
from itertools import count
from pathlib import Path
from typing import Any, NamedTuple

from celery_accounting import pause
from celery_accounting.effects.origin import find_library_call
from celery_accounting.effects.record import EffectKind
from celery_accounting.effects.runs import Run
from celery_accounting.faults import FAULT, MAX_ATTEMPTS, Fault, FaultEvent, FaultEventKind, FaultRequest

_SAFE_FLAGS = getattr(os, "O_NOFOLLOW", 0) | getattr(os, "O_NONBLOCK", 0) | getattr(os, "O_BINARY", 0)
APPEND_FLAGS = os.O_WRONLY | os.O_APPEND | os.O_CREAT | _SAFE_FLAGS
_MAX_REQUEST = 65_536  # bytes
_OUTAGE = 20.0  # seconds that one error lasts, as while a server restarts
_FIELD_TYPES = (str, str, str, int, str, bool, list)  # of a stored `FaultRequest`
FAILED_RUN = "failed"  # the markers: one for each run in which an attempt failed
_EXHAUSTED = "exhausted"  # a permanent fault has reached its limit
DESCENDANT = "descendant"  # one for each task that descends from the request's


class ActiveFault(NamedTuple):
    """A request that was in force when it was read, with its log and its markers."""

    folder: Path
    request: FaultRequest

    def is_in_force(self) -> bool:
        return read_fault(self.folder) == self

    def covers(self, task_id: str) -> bool:
        """Return whether a task is the request's own, or descends from it."""
        if not task_id:
            return False
        return task_id == self.request.task or self.has_marker(DESCENDANT, task_id)

    def log(self, kind: FaultEventKind, process: str, number: int = 0, seconds: float = 0.0, detail: str = "") -> None:
        event = FaultEvent(self.request.token, kind, process, number, seconds, detail)
        append_event(pause.get_path(self.folder, FAULT, "log"), event)

    def add_marker(self, name: str, key: object = "") -> bool:
        """Create a marker, and return whether this call did. Only one process can."""
        try:
            os.close(os.open(self._get_marker(name, key), APPEND_FLAGS | os.O_EXCL, 0o600))
        except OSError:
            return False
        return True

    def has_marker(self, name: str, key: object = "") -> bool:
        return os.path.lexists(self._get_marker(name, key))

    def remove_marker(self, name: str, key: object) -> None:
        with suppress(OSError):
            self._get_marker(name, key).unlink()

    def claim_slot(self, name: str, limit: int) -> bool:
        """Take one of `limit` numbered markers, and return whether any was left."""
        return any(self.add_marker(name, slot) for slot in range(limit))

    def _get_marker(self, name: str, key: object) -> Path:
        # A task's id is the application's choice, and need not be a valid file name.
        digest = blake2b(ascii((self.request.token, key)).encode(), digest_size=12).hexdigest()
        return pause.get_path(self.folder, FAULT, f"{name}-{digest}")


class FaultTally:
    """What one run, or one marked web request, has met of a fault."""

    def __init__(self, token: str) -> None:
        self.token = token
        self.occurrences = count(1)  # numbers its operations at the fault's site
        self.failures = 0
        self._call: object = None  # the one that failed last
        self._failed_at = 0.0  # when it first did

    def identify_error(self, call: object) -> str:
        """Return the id of a call's failure. A library's own retries share it, unless they outlast a short outage."""
        if call != self._call or time.time() - self._failed_at > _OUTAGE:
            self._call = call
            self._failed_at = time.time()
        return repr(self._failed_at)


marked_request: ContextVar[FaultTally | None] = ContextVar("marked_request", default=None)
"""Set while the code of the proof's own web request runs."""


class Injection:
    """The fault of one operation. A library that retries by itself makes several attempts in one operation."""

    def __init__(self, active: ActiveFault, tally: FaultTally, run: Run, process: str, number: int) -> None:
        self.fault = active.request.fault
        self.site = active.request.site
        self.was_consulted = False
        self.old_client = ""  # the name and version of a library that is too old to be made to fail
        # The result and the error that the end record follows, if the caller was shown something else.
        self.true_outcome: tuple[Any, BaseException | None] | None = None
        self.end_operation: Callable[[], None] = lambda: None  # writes the end record, before the process is killed
        self.run = run
        self._active = active
        self._tally = tally
        self._process = process
        self._number = number

    def take(self) -> Fault | None:
        """Return how the attempt that begins now has to fail; None if it may succeed."""
        self.was_consulted = True
        if not self._active.is_in_force():
            return None
        if not self._claim_attempt():
            self._log(FaultEventKind.PASSED)
            return None
        self._tally.failures += 1
        if self._tally.failures >= MAX_ATTEMPTS:
            self._active.add_marker(_EXHAUSTED)
        self._log(FaultEventKind.INJECTED, self._tally.identify_error(self._identify_call()))
        return self.fault

    def close(self) -> None:
        """Report the fault as unsupported if the watcher never asked for it."""
        if not self.was_consulted and self._active.is_in_force():
            self._log(FaultEventKind.UNSUPPORTED, self.old_client)

    def _identify_call(self) -> object:
        """Each retry of an HTTP client is another operation, so tag the frame that the application called.

        Keeping that frame instead would keep the application's files and connections open.
        """
        if not self.site.startswith(EffectKind.HTTP):
            return self._number
        return find_library_call(self.run).f_locals.setdefault("_celery_accounting_call", self._number)

    def _claim_attempt(self) -> bool:
        if not self._active.request.is_permanent:
            return self._active.claim_slot(FAILED_RUN, 1)
        if self._tally.failures >= MAX_ATTEMPTS or self._active.has_marker(_EXHAUSTED):
            return False
        if self._tally.failures or self._active.claim_slot(FAILED_RUN, MAX_ATTEMPTS):
            return True
        self._active.add_marker(_EXHAUSTED)
        return False

    def _log(self, kind: FaultEventKind, detail: str = "") -> None:
        self._active.log(kind, self._process, self._number, detail=detail)


def find_injection(active: ActiveFault, run: Run, site: str, process: str, number: int) -> Injection | None:
    """Return the fault that the suite has requested for an operation that is about to begin."""
    request = active.request
    if request.site != site:
        return None
    tally = _find_tally(active, run)
    if not tally:
        return None
    is_named_operation = run.task == request.task and next(tally.occurrences) == request.occurrence
    if is_named_operation or active.has_marker(FAILED_RUN, 0):
        return Injection(active, tally, run, process, number)
    return None


def has_met_fault(run: Run) -> bool:
    """Return whether an operation of the calling run or web request has been made to fail."""
    tallies = [marked_request.get(), *run.fault_tallies.values()]
    return any(tally.failures for tally in tallies if tally)


def _find_tally(active: ActiveFault, run: Run) -> FaultTally | None:
    """Return the tally of the calling run or web request; None if the fault does not cover it."""
    token = active.request.token
    if active.covers(run.task):
        run_tally: FaultTally = run.fault_tallies.setdefault(token, FaultTally(token))
        return run_tally
    tally = marked_request.get()
    if tally and tally.token == token and not run.task:
        return tally
    return None


def append_event(path: Path, event: tuple[object, ...]) -> None:
    """Add a line of JSON to a file that several processes write."""
    with suppress(OSError):
        descriptor = os.open(path, APPEND_FLAGS, 0o600)
        try:
            os.write(descriptor, json.dumps(event).encode() + b"\n")
        finally:
            os.close(descriptor)


def call_marked(tally: FaultTally | None, function: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Call a function as part of the marked web request."""
    token = marked_request.set(tally)
    try:
        return function(*args, **kwargs)
    finally:
        marked_request.reset(token)


def read_fault(folder: Path) -> ActiveFault | None:
    """Return the suite's request; None if it is missing or damaged, or if the lease has lapsed."""
    if not pause.is_leased(folder):
        return None
    try:
        descriptor = os.open(pause.get_path(folder, FAULT, "request"), os.O_RDONLY | _SAFE_FLAGS)
        try:
            request = FaultRequest(**json.loads(os.read(descriptor, _MAX_REQUEST)))
        finally:
            os.close(descriptor)
        if tuple(map(type, request)) != _FIELD_TYPES or not request.token:
            return None
        return ActiveFault(folder, request._replace(fault=Fault(request.fault)))
    except (OSError, ValueError, TypeError, RecursionError):
        return None
