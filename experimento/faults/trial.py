"""The state that the steps of one Chaos Toolkit experiment share. They run in one process, the load in a thread."""

import subprocess
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass, field
from pathlib import Path

from comun import files
from experimento.faults.detect.sign_watch import SignWatch
from experimento.runs import records
from experimento.runs.detection import INJECTION, Injection
from experimento.workload.load import MonotonicClock


@dataclass
class ExperimentState:
    """One experiment so far. Times are microseconds since the epoch."""

    load: subprocess.Popen[bytes] | None = None
    pointer: Path | None = None  # the file into which the load writes the path of its run
    fault: str = ""
    injected: int = 0
    undone: int = 0
    back: int | None = 0  # when the killed or restarted process ran again; None: never; 0: no such process
    steady: bool = False  # the last result of the steady-state probe
    failure: str = ""  # the error of the first step that failed
    clock: MonotonicClock = field(
        default_factory=MonotonicClock
    )  # the load's kind of clock, which a clock fault does not step
    injection: Injection | None = None
    is_unloaded: bool = False  # its run has begun, and has no load
    sign_watch: SignWatch | None = None  # of a user's command that no key confirms

    @property
    def has_begun(self) -> bool:
        return self.load is not None or self.is_unloaded or bool(self.fault or self.failure)

    @property
    def is_loading(self) -> bool:
        return self.load is not None and self.load.returncode is None

    @property
    def is_over(self) -> bool:
        """Whether there is an outcome: a failure, or a finished load and a fault that was undone."""
        has_run = self.is_unloaded or self.load is not None
        return bool(self.failure) or (has_run and not self.is_loading and bool(self.undone))

    def get_delay(self) -> int:
        """Return by how many microseconds the latest injection was seen to take effect late."""
        return self.sign_watch.get_delay() if self.sign_watch else 0

    def record_injection(self) -> None:
        """Write to the load's run that the injection has just returned."""
        self._write_injection({"injected": self.clock.now(), "undoing": None})

    def record_undo(self) -> None:
        """Write to the load's run that the undo is about to begin."""
        if self.injection is not None:
            undoing = self.clock.now()
            injected = min(undoing, self.injection["injected"] + (0 if self.injection["undoing"] else self.get_delay()))
            self._write_injection({"injected": injected, "undoing": undoing})

    def _write_injection(self, injection: Injection) -> None:
        self.injection = injection
        if self.pointer is not None:
            with suppress(OSError):  # it must not prevent the undo; a run without the file is judged with more doubt
                records.write_document(files.read_path(self.pointer) / INJECTION, injection)

    @contextmanager
    def step(self) -> Iterator[None]:
        """Record a failed step, after which Chaos Toolkit goes on, and kill the load before it reports a verdict."""
        try:
            yield
        except Exception as exc:
            self.failure = self.failure or str(exc) or type(exc).__name__
            if self.load is not None:
                self.load.kill()
            raise
