"""A fault from its injection to its undo. Times are microseconds since the epoch."""

import time
from contextlib import suppress
from types import TracebackType
from typing import Self

from comun import files
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.faults.catalogue import LONGEST_HOLD, Fault
from experimento.faults.inject.early_end import EndWatch, make_end_check
from experimento.faults.inject.guard import Guard
from experimento.faults.inject.injections import INJECTIONS
from experimento.faults.inject.injector import Injector
from experimento.faults.inject.support import require_supported
from experimento.faults.load import Load
from experimento.faults.plan import FaultPeriod, Span
from experimento.faults.target import Target
from experimento.judgement.fault_signs import is_shown_by_requests
from experimento.judgement.measures import measure_run
from experimento.processes.waiting import READY, wait_until
from experimento.runs import detection
from experimento.runs.detection import Injection
from experimento.runs.events import Event, EventKind
from experimento.runs.run_folder import Run
from experimento.supervision import fault_events, rollback
from experimento.workload.load import MonotonicClock

_POLL = 0.05  # seconds
_REST = 3.0  # seconds between a repair and the next injection, in which a failure that the undo caused would show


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
        self.watch = target.watch_signs(fault, self.now, reads_monitor=is_watched and not is_repeated)
        self._confirmation = self.watch.confirmation if self.watch else None
        self._injector: Injector | None = None  # None: it is not active
        self._guard: Guard | None = None
        self._load: Load | None = None  # None unless it has a run
        self._events: list[Event] = []
        self._injections: list[Injection] = []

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
        if self.watch:
            self.watch.close()

    @property
    def is_active(self) -> bool:
        return self._injector is not None

    def inject(self, load: Load | None = None) -> Span:
        """Break the component, and return when the fault began."""
        fault = self.definition
        require_supported(fault)
        injector = self.target.make_injector(fault, is_repeated=self._is_repeated)
        if load and load.has_run:
            injector.load_began = load.began
            self._load = load
        is_over = make_end_check(injector, fault, self._confirmation) if self._is_repeated else None
        if self.watch:
            self.watch.before_injection()
        if self._is_watched and fault.process:
            self._guard = Guard(self.target.history)

        def run_injection() -> Span:
            start = self.now()
            INJECTIONS[fault.action](injector, **fault.arguments)
            self._injections[-1]["injected"] = self.now()
            self._mark_draining(is_draining=self.watch is not None)
            return Span(start, self._injections[-1]["injected"])

        self._injector = injector
        self._record_event(EventKind.INJECTED)
        self._injections.append({"injected": self.now(), "undoing": None})
        self._store()
        try:
            beginning = (
                self.watch.time_injection(run_injection, self._is_seen_by_clients) if self.watch else run_injection()
            )
        finally:
            self._mark_draining(is_draining=False)
        self._injections[-1] |= {"injected": beginning.end, "last_working": beginning.last_working}
        self._store()
        self.early_end.start(is_over, self.now, beginning.end)
        return beginning

    def hold(self) -> None:
        """Keep the fault for `lasts` from its beginning."""
        time.sleep(max(0, self._injections[-1]["injected"] - self.now() + self.definition.lasts * 1e6) / 1e6)

    def undo(self) -> FaultPeriod:
        """End a fault that no monitor times, and wait for the process that it has ended."""
        self._outlast_outage()
        injected = self._events[-1].at
        undone = self._repair().end
        return FaultPeriod(injected, undone, self._wait_for_process())

    def wait_to_repeat(self) -> bool:
        """Let the system recover from an undo, and return whether `masked` needs another injection."""
        if not (self.definition.repeats_to_mask and self.watch and self._load and self._load.is_running):
            return False
        self.watch.wait_for_repair()
        time.sleep(_REST)
        return self.lacks_masked_requests(self._make_run(self._load))

    def lacks_masked_requests(self, run: Run) -> bool:
        """Return whether the run so far needs another injection for `masked`, and has the time for it."""
        fault = self.definition
        has_time = (self.now() - self._events[0].at) / 1e6 + fault.lasts < LONGEST_HOLD
        return bool(
            fault.repeats_to_mask and has_time and self._load and self._load.requests.lacks_masked_requests(run)
        )

    def undo_repetition(self) -> Span:
        """End a repeated fault, so that it can be injected again."""
        fault = self.definition
        self._outlast_outage()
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
        if self.watch:
            self.watch.before_undo()
        start = self._injections[-1]["undoing"] = self.now()
        self._store()
        if injector:
            injector.undo()
        end = self.now()
        if self._guard:
            self._guard.dismiss()
        self._record_event(EventKind.UNDONE)
        if self._confirmation:
            self._confirmation.require_repaired()
        return Span(start, end)

    def _outlast_outage(self) -> None:
        """Delay the undo while it would end an outage that is still within its limit, as one that a cache delayed."""
        while self.definition.outlasts and (load := self._load) and load.is_running:
            start = load.requests.find_outage_start(self._make_run(load), self.now())
            if start is None or self.now() > start + self.definition.outlasts * 1e6:
                return
            time.sleep(_POLL)

    def _is_seen_by_clients(self) -> bool:
        if self._load is None:
            return True  # without a run, there is nothing to wait for
        run = self._make_run(self._load)
        return is_shown_by_requests(run, measure_run(run))

    def _make_run(self, load: Load) -> Run:
        """Return the run so far, as if an active fault were undone now."""
        injections = [{**injection, "undoing": injection["undoing"] or self.now()} for injection in self._injections]
        return load.requests.make_run(events=self._events, injections=injections)

    def _wait_for_process(self) -> int | None:
        """Return `FaultPeriod.back`. Wait while the load runs, and at least for the fault's recovery time."""
        if not (self.definition.ends_process and self._load):
            return 0
        limit = time.monotonic() + self.definition.recovers
        while not self._is_process_running():
            if not self._load.is_running and time.monotonic() > limit:
                return None
            time.sleep(_POLL)
        return self.now()

    def _is_process_running(self) -> bool:
        return self.target.make_injector(self.definition).is_running(self.definition.process)

    def _record_event(self, kind: EventKind) -> None:
        self.target.record_event(self.definition, kind)
        self._events.append(Event(kind, self.definition.name, self.now()))

    def _mark_draining(self, *, is_draining: bool) -> None:
        """Tell the engine's parent that an `undo` would come too early: it would find the port still taken."""
        with suppress(OSError):
            if self._load:
                marker = self._load.folder / detection.DRAINING
                if is_draining:
                    files.replace(marker, "")
                else:
                    marker.unlink()

    def _store(self) -> None:
        """Write the times and the signs to the run. `detection.json` has the times of a fault that a monitor times."""
        with suppress(OSError):  # it must not prevent the undo; a run without these files is judged with more doubt
            if self._load and not self._is_repeated:
                detection.write_injections(self._load.folder, self._injections)
            if self._load and self.watch and self.definition.is_unchecked:
                detection.write_signs(self._load.folder, self.watch.signs)
