"""Decide which operation fails, as the suite asks through `celery_accounting.faults`. Each watcher makes it fail."""

from __future__ import annotations

import json
import os
from contextlib import suppress
from pathlib import Path

from celery_accounting import pause
from celery_accounting.effects.runs import Run
from celery_accounting.faults import FAULT, MAX_ATTEMPTS, Fault, FaultEvent, FaultEventKind, FaultRequest


class Injection:
    """The fault of one operation. A library that retries by itself makes several attempts in one operation."""

    def __init__(self, folder: Path, request: FaultRequest, run: Run, process: str, number: int) -> None:
        self.fault = request.fault
        self._folder = folder
        self._request = request
        self._run = run
        self._process = process
        self._number = number
        self._was_consulted = False

    def take(self) -> Fault | None:
        """Return how the attempt that begins now has to fail; None if it may succeed."""
        self._was_consulted = True
        if not self._claim_attempt():
            self._log(FaultEventKind.PASSED)
            return None
        self._log(FaultEventKind.INJECTED)
        return self.fault

    def close(self) -> None:
        """Report the fault as unsupported if the watcher never asked for it."""
        if not self._was_consulted:
            self._log(FaultEventKind.UNSUPPORTED)

    def _claim_attempt(self) -> bool:
        if read_request(self._folder) != self._request:
            return False
        for attempt in range(MAX_ATTEMPTS if self._request.is_permanent else 1):
            with suppress(OSError):  # only one process can create each file
                _get_claim(self._folder, self._request, attempt).touch(exist_ok=False)
                return True
        return False

    def _log(self, kind: FaultEventKind) -> None:
        event = FaultEvent(self._request.token, kind, self._process, self._number)
        with suppress(OSError):
            descriptor = os.open(pause.get_path(self._folder, FAULT, "log"), os.O_WRONLY | os.O_APPEND | os.O_CREAT)
            os.write(descriptor, json.dumps(event).encode() + b"\n")
            os.close(descriptor)


def find_injection(folder: Path, run: Run, site: str, process: str, number: int) -> Injection | None:
    """Return the fault that the suite has requested for an operation that is about to begin."""
    request = read_request(folder)
    if not request or not run.task or request.task != run.task or request.site != site:
        return None
    run.fault_matches += 1
    if run.fault_matches < request.occurrence and not _get_claim(folder, request, 0).exists():
        return None
    return Injection(folder, request, run, process, number)


def read_request(folder: Path) -> FaultRequest | None:
    try:
        request = FaultRequest(**json.loads(pause.get_path(folder, FAULT, "request").read_bytes()))
        return request._replace(fault=Fault(request.fault))
    except (OSError, ValueError, TypeError):
        return None


def _get_claim(folder: Path, request: FaultRequest, attempt: int) -> Path:
    return pause.get_path(folder, FAULT, f"{request.token}-{attempt}")
