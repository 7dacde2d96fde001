"""Run a fault's experiment in a subprocess, and measure the outcome."""

import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Collection, Mapping
from contextlib import suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, cast

from comun import files
from comun.config.durations import spoken
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.installation import python_command
from comun.shell import end_command
from experimento.exits import Exit
from experimento.faults.catalogue import Fault
from experimento.faults.detect.detection import estimate_end
from experimento.faults.experiment import (
    FaultLoad,
    build_experiment,
    is_steady_after,
    list_errors,
    read_fault_times,
    read_restart_time,
)
from experimento.faults.inject.injections import BURST
from experimento.faults.inject.sandbox import KILL, Sandbox, start_program
from experimento.faults.report.journal_times import find_end_times, find_replacement_time
from experimento.faults.report.outcome import FaultResult, decide_exit, list_shortfalls, measure_result
from experimento.faults.target import STOCK, FaultScope
from experimento.journal.reader import read_deliveries
from experimento.journal.rotation import pin_segments
from experimento.judgement.detection import Detection, read_detection
from experimento.judgement.masking import NOTHING
from experimento.judgement.models import Summary
from experimento.judgement.wording import lacks_work_times
from experimento.output.progress import ProgressBar, make_console
from experimento.output.terminal import echo
from experimento.reports.judge_folder import store_fault_times
from experimento.runs import detection, records, run_folder, trails
from experimento.runs.fault_record import build_fault_record
from experimento.runs.models import FaultDefinition
from experimento.runs.records import RequestOutcome
from experimento.runs.run_folder import Run
from experimento.supervision import fault_events, rollback
from experimento.supervision.running import find
from experimento.system.evidence.application import ApplicationEvidence
from experimento.system.reading import read_system
from experimento.system.suite import make_variable_lookup
from experimento.workload.load import MonotonicClock

HOUR = 3_600_000_000  # microseconds
_PROGRESS = 1.0  # seconds between two updates of the progress bar


@dataclass(frozen=True, slots=True)
class FaultRun:
    """A fault that was run, with either its result or its errors."""

    fault: Fault
    run: Run | None = None
    result: FaultResult | None = None
    failed: tuple[str, ...] = ()  # errors of the experiment; if there are any, there is no result
    report: str = ""  # the path of its run's report.html, relative to the parent of the fault's folder
    output: str = ""  # after errors, the path of the file with what the engine and its load printed

    @property
    def summary(self) -> Summary:
        """The summary of its load; empty if the experiment failed."""
        return cast("Summary", self.result.summary if self.result else {})

    @property
    def detection(self) -> Detection | None:
        """The figures of its monitor; None unless it was repeated."""
        return read_detection(self.summary)

    @property
    def was_injected(self) -> bool:
        """False if a repeated fault stopped before its first repetition, as when its monitor cannot be read."""
        detection = self.detection
        return detection is None or bool(detection.repetitions)

    @property
    def is_unseen(self) -> bool:
        """Whether it is a user's command, and nothing showed that it broke anything."""
        return self.summary.get("fault_signs") == []

    @property
    def recovery(self) -> int | None:
        """The microseconds to recover; None if that was not seen, or if there was no fault to recover from."""
        had_fault = self.fault.name != NOTHING and self.was_injected
        if not (self.result and had_fault) or self.result.is_recovery_unclear:
            return None
        is_unmeasured = self.result.recovery == 0 and "service" in self.summary and lacks_work_times(self.summary)
        return None if is_unmeasured else self.result.recovery

    @property
    def shortfalls(self) -> list[str]:
        return list_shortfalls(self.fault, self.result) if self.result else []

    @property
    def exit(self) -> Exit:
        """The verdict, as an exit code."""
        return decide_exit(self.fault, self.result) if self.result else Exit.UNAVAILABLE


def run_fault(fault: Fault, load: FaultLoad, sandbox: Sandbox, folder: Path) -> FaultRun:
    """Run one fault's experiment and write its files to `folder`. On interruption, the fault is undone first."""
    system = FaultScope.of_file(sandbox.settings, sandbox.variables.get("EXPERIMENT")).system
    with pin_segments(system.journals if system else (), for_run=True):  # they are read again after the load has exited
        return _run_engine(fault, load, sandbox, folder)


def _run_engine(fault: Fault, load: FaultLoad, sandbox: Sandbox, folder: Path) -> FaultRun:
    folder.mkdir(files.OWN_DIRECTORY, parents=True, exist_ok=True)
    document = folder / "experiment.json"
    journal = folder / "journal.json"
    file = Path(path) if (path := sandbox.variables.get("EXPERIMENT")) else None
    records.write_document(
        document, build_experiment(fault, load, str(folder), file=file, var_dir=sandbox.settings.var_dir)
    )
    argv = [*sandbox.prefix, *python_command("experimento.faults.engine", str(document), str(journal))]
    shared_locks = []
    if (lock := fault_events.get_held_lock(sandbox.var_dir)) is not None:  # otherwise the engine takes it
        shared_locks.append(lock)
        argv += [str(sandbox.var_dir.resolve()), str(lock), str(os.getpid())]
    with (folder / "output.txt").open("wb") as output:
        # The engine must not receive Ctrl-C: it would roll back only after its load had finished.
        engine = start_program(argv, sandbox.environment, output.fileno(), KILL, shared_locks)
    try:
        if fault.is_own:
            _show_own_faults(engine, folder, load)
        elif load.repeat:
            _show_repetitions(engine, folder, load, load.repeat.times)
        while engine.poll() is None:
            _wait_briefly(engine)
    except KeyboardInterrupt:
        _kill_engine(engine)
        raise
    finally:
        messages = rollback.replay(sandbox.var_dir, experiments=False)
        fault_events.record_missing_ends(sandbox.var_dir)  # before printing, which fails on a closed terminal
        with suppress(OSError, ValueError):  # the load may not have started
            _record_fault(files.read_path(folder / "folder"), fault, load)
        for message in messages:
            echo(message)
    try:
        entries: Mapping[str, Any] = files.read_json(journal)
    except OSError, ValueError:
        error = _("el motor terminó con el código {code}", code=engine.returncode)
        return FaultRun(fault, failed=(error,), output=output.name)
    if errors := list_errors(entries):
        return FaultRun(fault, failed=tuple(errors), output=output.name)
    try:
        run_path = files.read_path(folder / "folder")
        run = run_folder.read_run(run_path)
        scope = FaultScope.of_file(sandbox.settings, path)
        fault_run = measure_fault(
            fault,
            run,
            scope,
            read_fault_times(entries),
            back=read_restart_time(entries),
            steady=is_steady_after(entries),
        )
        if fault_run.result:
            store_fault_times(run_path, run, fault_run.result.times)
        return replace(fault_run, report=f"{folder.name}/{run.name}/report.html")
    finally:
        shutil.rmtree(sandbox.var_dir / rollback.FOLDER / BURST, ignore_errors=True)


def _record_fault(run_path: Path, fault: Fault, load: FaultLoad) -> None:
    """Add to `run.json` what its load could not know."""
    arguments = {} if fault.action in ("command", "own") else fault.arguments  # those only repeat its `[[fault]]` table
    definition: FaultDefinition = {
        "name": fault.name,
        "action": fault.action,
        "arguments": {name: str(value) for name, value in arguments.items()},
        "lasts": fault.lasts,
        "is_repeated": load.repeat is not None,
    }
    plan = files.read_json(run_path / records.PLAN) | {"fault": definition, **load.hypothesis}
    plan["experiment_file"] = [*plan.get("experiment_file", ()), *load.monitor_entries]
    records.write_document(run_path / records.PLAN, plan)


def _wait_briefly(engine: subprocess.Popen[bytes]) -> None:
    """On Windows, Ctrl-C takes effect only once a wait for a process has ended."""
    with suppress(subprocess.TimeoutExpired):
        engine.wait(_PROGRESS)


def _kill_engine(engine: subprocess.Popen[bytes]) -> None:
    """Kill the engine with its load and its running `inject`. What an earlier `undo` has started keeps running."""
    if sys.platform == "win32":
        end_command(engine)
    else:
        os.killpg(engine.pid, signal.SIGKILL)
        engine.wait()


def _show_repetitions(engine: subprocess.Popen[bytes], folder: Path, load: FaultLoad, planned: int) -> None:
    """Show the progress of a repeated fault and the time left, until the engine exits."""
    console = make_console()
    now = MonotonicClock().now
    with ProgressBar(console, _("Repeticiones"), planned) as bar:
        while engine.poll() is None:
            _wait_briefly(engine)
            with suppress(OSError, SuiteError):  # the load has not started yet
                observations = detection.read_observations(files.read_path(folder / "folder"))
                if observations and (finished := observations["repetitions"]):
                    # Without a terminal each change is a new line, so the time counts down once per repetition.
                    remaining = estimate_end(observations, load) - (
                        now() if console.is_interactive else finished[-1]["ended"]
                    )
                    text = _("detectadas: {n}", n=count(build_fault_record(observations).failures.seen))
                    is_running = observations["stopped"] is None and remaining > 0
                    time_left = _("tiempo restante: {time}", time=spoken(remaining / 1e6))
                    bar.update(len(finished), f"{text} · {time_left}" if is_running else text)


def _show_own_faults(engine: subprocess.Popen[bytes], folder: Path, load: FaultLoad) -> None:
    """Show the seconds, faults and alarms so far, until the engine exits."""
    total = round(load.seconds)
    with ProgressBar(make_console(), _("Segundos"), total) as bar:
        while engine.poll() is None:
            _wait_briefly(engine)
            with suppress(OSError, SuiteError):  # the run has not started yet
                observations = detection.read_observations(files.read_path(folder / "folder"))
                if observations and (log := build_fault_record(observations).log):
                    numbers = {"faults": count(len(observations["repetitions"])), "alarms": count(log.alarms)}
                    seconds = min(total, round(log.watched / 1e6))
                    bar.update(seconds, _("fallos: {faults} · alarmas: {alarms}", **numbers))


def measure_fault(
    fault: Fault, run: Run, scope: FaultScope, times: tuple[int, int], *, back: int | None, steady: bool
) -> FaultRun:
    """Judge the run of a fault that was injected and undone at these `times` (microseconds)."""
    if run.plan.get("no_load"):
        return FaultRun(fault, run, measure_result(fault, run, *times, unknown=None, steady=steady))
    if not run.records:
        return FaultRun(fault, failed=(_("La carga no ha empezado."),))
    start = run.records[0].intended
    end = max(record.done or record.intended for record in run.records)
    accepted = {record.id for record in run.records if record.outcome is RequestOutcome.ACCEPTED and record.id}
    unknown: int | None = None
    ended: dict[str, int] = {}
    # The load has read the same sources, and its summary reports one that cannot be read.
    with suppress(SuiteError, OSError):
        if scope.system or scope.file == STOCK:
            evidence = ApplicationEvidence(
                scope.system or read_system(STOCK, make_variable_lookup(scope.settings)), scope.settings
            )
            journals, _question = evidence.question(None, 0)
            if back:
                sent = {record.id: record.intended for record in run.records if record.id}
                back = max(back, find_replacement_time(read_deliveries(journals, start), sent, *times))
            journals.read()
            ended = find_end_times(evidence, journals, list(accepted))
            unknown = evidence.unknown(accepted, start, end)
        elif run.reconciled:
            unknown = _count_unacknowledged_checks(accepted, scope.settings, start, end)
    return FaultRun(
        fault, run, measure_result(fault, run, *times, unknown=unknown, steady=steady, back=back, ended=ended)
    )


def _count_unacknowledged_checks(accepted: Collection[str], settings: Settings, start: int, end: int) -> int:
    """Count the checks created during the run whose ids no client received, excluding those of an overload fault."""
    known = set(accepted)
    burst = settings.var_dir / rollback.FOLDER / BURST
    for path in burst.glob("*/"):
        if not path.is_symlink():
            known |= {record.id for record in records.read_records(path) if record.id}
    shifts = (-HOUR, 0, HOUR)  # ids embed the wall clock, which a clock fault shifts
    ids_by_shift = [trails.find_ids_between(find(settings).logs_dir, start + shift, end + shift) for shift in shifts]
    return len(set().union(*ids_by_shift) - known)


def make_unsupported_error(fault: Fault, why: str) -> SuiteError:
    """Return the error for a fault that this machine cannot run."""
    return SuiteError(_("«{name}» no se puede inyectar aquí: {why}.", name=fault.name, why=why))
