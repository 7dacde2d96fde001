"""The load of an experiment: the process that sends its requests, and the run that it writes."""

import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager
from functools import cached_property
from pathlib import Path

from comun import files
from comun.config.durations import spoken
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.faults.inject.injections import has_records, start_load
from experimento.faults.live_requests import LiveRequests
from experimento.faults.plan import ExperimentPlan
from experimento.faults.target import Target, require_application
from experimento.processes.waiting import wait_until
from experimento.runs import detection, records
from experimento.workload.without_load import UnloadedRun

_SETUP_TIMEOUT = 120.0  # seconds for the load to import its libraries and create its run
_START_TIMEOUT = 90.0  # further seconds for its first record, of which its witnesses may take 60


class Load:
    """The command `load`, which stores its requests and their evidence, and leaves the verdict to the experiment."""

    def __init__(self, target: Target, pointer: Path) -> None:
        """`pointer` is the file into which the load writes the path of its run."""
        self._target = target
        self._pointer = pointer
        self._process: subprocess.Popen[bytes] | None = None

    @property
    def has_run(self) -> bool:
        return self._pointer.exists()

    @property
    def folder(self) -> Path:
        """The folder of its run. Raises OSError until it `has_run`."""
        return files.read_path(self._pointer)

    @property
    def began(self) -> int:
        """A time just before its first request, in microseconds since the epoch."""
        return self._pointer.stat().st_mtime_ns // 1_000

    @cached_property
    def requests(self) -> LiveRequests:
        """Those that have ended so far. Raises UnreadableRun until the load has started."""
        return LiveRequests(self.folder)

    @property
    def is_running(self) -> bool:
        return self._process is not None and self._process.poll() is None

    @property
    def has_ended(self) -> bool:
        """Whether all its requests have ended, and so has the wait for their work. Raises SuiteError."""
        self._require_no_error()
        return not self.is_running and self.has_run and "ended" in records.read_plan(self.folder)

    @property
    def ended(self) -> int:
        """When the last request of a load that `has_ended` did, in microseconds since the epoch."""
        return records.read_plan(self.folder)["ended"]

    def start(self, options: Sequence[str], out: Path) -> None:
        """Start the load, which creates its run below `out`. Raises SuiteError."""
        run_options = ["--runs", str(out), "--folder-in", str(self._pointer), "--name", "faults", "--with-fault"]
        arguments = [*options, *run_options, *self._target.list_load_options()]
        self._pointer.unlink(missing_ok=True)
        self._process = start_load(arguments, self._target.environment)

    def wait_for_start(self) -> Path:
        """Wait for the first request, and return the run's folder. Raises SuiteError."""

        def has_run() -> bool:
            self._require_no_error()
            return self.has_run

        def has_started() -> bool:
            if not has_run():
                return False
            if self._target.makes_own_faults:  # the first requests may stall until their timeout
                return (self.folder / records.RECORDS).exists()
            return has_records(self.folder)

        wait_until(has_run, _SETUP_TIMEOUT)
        if not wait_until(has_started, _START_TIMEOUT):
            raise SuiteError(_("La carga no completó ninguna petición en {time}.", time=spoken(_START_TIMEOUT)))
        return self.folder

    def warm_up(self, seconds: float) -> None:
        """Wait for the first request, and then for `seconds` more. Raises SuiteError."""
        self.wait_for_start()
        time.sleep(seconds)
        self._require_no_error()

    def stop(self) -> None:
        """Tell a load that runs until it is stopped to send no more requests."""
        files.replace(self.folder / detection.STOP, "")

    def finish(self) -> None:
        """Wait until the run has all its files. Raises SuiteError."""
        if self._process:
            self._process.wait()
        self._require_no_error()

    def kill(self) -> None:
        if self._process:
            self._process.kill()
            self._process.wait()

    def _require_no_error(self) -> None:
        if self._process and (code := self._process.poll()):
            raise SuiteError(_("La carga ha terminado con el código {code}.", code=code))


class NoLoad(Load):
    """The run of a file without `[put]`. It has no requests, and so no `load` that would create it."""

    _run: UnloadedRun | None = None  # while it is open

    @property
    def is_running(self) -> bool:
        return self._run is not None

    def open_run(self, requirements: Sequence[str], out: Path) -> None:
        """Create a run below `out`. It counts as interrupted until it is finished. Raises SuiteError or OSError."""
        system = require_application(self._target).system
        self._run = UnloadedRun(system, self._target.settings, requirements, out, "faults")
        files.replace(self._pointer, str(self._run.folder), errors="surrogateescape")

    def wait_for_start(self) -> Path:
        return self.folder

    def warm_up(self, seconds: float) -> None:
        """There are no requests to wait for."""

    def finish(self) -> None:
        run, self._run = self._run, None
        if run:
            run.finish()
        (self.folder / detection.STOP).unlink(missing_ok=True)

    def kill(self) -> None:
        if self._run:
            self._run.close()


@contextmanager
def run_load(target: Target, plan: ExperimentPlan) -> Iterator[Load]:
    """Start an experiment's load. On leaving, wait for its end; after an error, kill it."""
    load: Load
    if requirements := plan.load.unloaded_requirements:
        load = NoLoad(target, plan.pointer)
        load.open_run(requirements, plan.folder)
    else:
        load = Load(target, plan.pointer)
        load.start(plan.list_load_options(), plan.folder)
    try:
        yield load
        load.finish()
    finally:
        load.kill()
