"""A fault from its injection to its undo. Times are microseconds since the epoch."""

import time
from contextlib import suppress
from pathlib import Path
from types import TracebackType
from typing import Self

from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.faults.catalogue import Fault
from experimento.faults.inject.early_end import EndWatch, make_end_check
from experimento.faults.inject.guard import Guard
from experimento.faults.inject.injections import INJECTIONS, QUIET
from experimento.faults.inject.injector import Injector
from experimento.faults.inject.support import require_supported
from experimento.faults.load import Load
from experimento.faults.plan import FaultPeriod, Span
from experimento.faults.target import Target
from experimento.processes.waiting import READY, wait_until
from experimento.runs import records
from experimento.runs.detection import INJECTION, Injection
from experimento.runs.events import EventKind
from experimento.supervision import fault_events, rollback
from experimento.workload.load import MonotonicClock

_POLL = 0.05  # seconds


class ActiveFault:
    """Inject a fault and undo it, once or many times. Leaving its `with` block undoes it. Methods raise SuiteError."""

    def __init__(self, target: Target, fault: Fault, *, is_repeated: bool = False, is_watched: bool = True) -> None:
        """A fault that is not watched has no run, and may outlive this process, for another one to end it."""
        self.definition = fault
        self.now = MonotonicClock().now
        self.early_end = EndWatch()
        self.target = target
        self._is_repeated = is_repeated
        self._is_watched = is_watched
        self._confirmation = target.find_confirmation(fault)
        self._signs = target.watch_signs(fault, self.now, reads_monitor=not is_repeated) if is_watched else None
        self._injector: Injector | None = None  # None: it is not active
        self._guard: Guard | None = None
        self._folder: Path | None = None
        self._injection = Span(0, 0)  # the latest
        self._held_since = 0

    def __enter__(self) -> Self:
        return self

    def __exit__(self, kind: object, error: BaseException | None, traceback: TracebackType | None) -> None:
        try:
            if self.is_active:
                self._repair()
        except SuiteError as exc:
            if error is None:
                raise
            error.add_note(str(exc))  # the first error is the cause, and this one says what is still broken
        finally:
            self.close()

    def close(self) -> None:
        """Stop looking for signs."""
        if self._signs:
            self._signs.close()

    @property
    def is_active(self) -> bool:
        return self._injector is not None

    def inject(self, load: Load | None = None) -> Span:
        """Break the component."""
        fault = self.definition
        require_supported(fault)
        injector = self.target.make_injector(fault, is_repeated=self._is_repeated)
        if load and load.has_run:
            injector.load_began = load.began
            self._folder = load.folder
        is_over = make_end_check(injector, fault, self._confirmation) if self._is_repeated else None
        if self._confirmation:
            self._confirmation.require_working()
        if self._signs:
            self._signs.before_injection(self._folder)
        if self._is_watched and fault.process:
            self._guard = Guard(self.target.history)

        self._injector = injector
        self.target.record_event(fault, EventKind.INJECTED)
        start = self.now()
        INJECTIONS[fault.action](injector, **fault.arguments)
        end = self.now()
        if self._confirmation:
            end += self._confirmation.require_broken()
        if self._signs:
            self._signs.after_injection()

        self.early_end.start(is_over, self.now, end)
        self._injection = Span(start, end)
        self._held_since = self.now()
        self._write_injection({"injected": self._held_since, "undoing": None})
        return self._injection

    def get_delay(self) -> int:
        """Return by how many microseconds the latest injection was seen to take effect late."""
        return self._signs.get_delay() if self._signs else 0

    def undo(self, load: Load | None = None) -> FaultPeriod:
        """End a single fault, and wait for the process that it has ended."""
        time.sleep(min(QUIET, self.get_delay() / 1e6))  # a fault that began late is kept for as long as was planned
        undoing = self.now()
        self._write_injection({"injected": min(undoing, self._held_since + self.get_delay()), "undoing": undoing})
        undone = self._repair().end
        return FaultPeriod(self._injection.start, undone, self._wait_for_process(load) if load else 0)

    def undo_repetition(self) -> Span:
        """End a repeated fault, so that it can be injected again."""
        fault = self.definition
        self.early_end.stop()
        if fault.ends_process and self.early_end.is_still_over():  # its `start` would add a second instance
            rollback.forget(self.target.history, fault.name)
        undo = self._repair()
        if fault.ends_process and not wait_until(self._is_process_running, READY):
            message = _("«{name}» no vuelve a arrancar, así que el fallo no se puede repetir.", name=fault.process)
            raise SuiteError(message)
        return undo

    def _repair(self) -> Span:
        fault = self.definition
        injector, self._injector = self._injector, None
        if fault.action == "kill" and rollback.will_start(self.target.history, fault.name):
            fault_events.record_start(self.target.history, fault.process, fault.name)
        if self._signs:
            self._signs.before_undo()
        start = self.now()
        if injector:
            injector.undo()
        end = self.now()
        if self._guard:
            self._guard.dismiss()
        self.target.record_event(fault, EventKind.UNDONE)
        if self._confirmation:
            self._confirmation.require_repaired()
        if self._signs:
            self._signs.after_undo()
        return Span(start, end)

    def _wait_for_process(self, load: Load) -> int | None:
        """Return `FaultPeriod.back`. Wait while the load runs, and at least for the fault's recovery time."""
        if not self.definition.ends_process:
            return 0
        limit = time.monotonic() + self.definition.recovers
        while not self._is_process_running():
            if not load.is_running and time.monotonic() > limit:
                return None
            time.sleep(_POLL)
        return self.now()

    def _is_process_running(self) -> bool:
        return self.target.make_injector(self.definition).is_running(self.definition.process)

    def _write_injection(self, injection: Injection) -> None:
        if self._folder and not self._is_repeated:  # `detection.json` has the times of a repeated fault
            with suppress(OSError):  # it must not prevent the undo; a run without the file is judged with more doubt
                records.write_document(self._folder / INJECTION, injection)
