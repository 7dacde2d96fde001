"""Run a fault's experiment in the engine's process, show its progress, and judge its run."""

import os
import shutil
import signal
import subprocess
import sys
from contextlib import ExitStack, suppress
from dataclasses import replace
from functools import lru_cache
from pathlib import Path
from typing import NamedTuple

from comun import files
from comun.clock import Clock
from comun.config.durations import spoken
from comun.errors import SuiteError
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.installation import python_command
from comun.shell import end_command
from experimento.faults.detect.detection import estimate_end
from experimento.faults.inject.injections import BURST
from experimento.faults.inject.locks import hold_lock, undo_leftovers
from experimento.faults.inject.sandbox import KILL, Sandbox, start_program
from experimento.faults.plan import OUTCOME, PLAN, EngineResult, ExperimentPlan
from experimento.faults.report.fault_run import FaultRun, judge_fault
from experimento.faults.target import find_target
from experimento.journal.rotation import pin_segments
from experimento.output.progress import ProgressBar, make_console
from experimento.output.terminal import echo
from experimento.processes.waiting import wait_until
from experimento.runs import detection, records
from experimento.runs.detection import Observations
from experimento.runs.fault_record import FaultRecord, build_fault_record
from experimento.runs.models import FaultDefinition
from experimento.runs.settling import read_progress
from experimento.runs.validation import make_adapter
from experimento.supervision import fault_events, rollback

_OUTPUT = "output.txt"  # in the experiment's folder: what the engine and its load printed
_BRIEF_WAIT = 10_000_000  # microseconds; a shorter wait for late work gets no progress bar
_PROGRESS = 1.0  # seconds between two updates of the progress bar


class _Stage(NamedTuple):
    """How far an experiment has got, as a progress bar shows it."""

    title: str
    done: int
    total: int
    text: str


def run_fault(plan: ExperimentPlan, sandbox: Sandbox) -> FaultRun:
    """Run one fault's experiment and write its files. On interruption, the fault is undone first."""
    target = find_target(sandbox.settings, sandbox.variables.get("EXPERIMENT"))
    system = target.find_journaled_system()
    plan.folder.mkdir(files.OWN_DIRECTORY, parents=True, exist_ok=True)
    # The journals are read again after the load has exited.
    with hold_lock(sandbox.var_dir), pin_segments(system.journals if system else (), for_run=True):
        try:
            result = _run_engine(plan, sandbox)
            if result.outcome is None:
                return FaultRun(plan.fault, failed=result.errors, output=str(plan.folder / _OUTPUT))
            run_path = files.read_path(plan.pointer)
            fault_run = judge_fault(target, plan.fault, run_path, result.outcome)
            return replace(fault_run, report=f"{plan.folder.name}/{run_path.name}/report.html")
        finally:
            shutil.rmtree(sandbox.var_dir / rollback.FOLDER / BURST, ignore_errors=True)


def _run_engine(plan: ExperimentPlan, sandbox: Sandbox) -> EngineResult:
    records.write_document(plan.folder / PLAN, make_adapter(ExperimentPlan).dump_python(plan, mode="json"))
    lock = fault_events.get_held_lock(sandbox.var_dir)
    assert lock is not None  # noqa: S101 narrows the type
    command = python_command("experimento.faults.engine", str(plan.folder), str(lock), str(os.getpid()))
    with (plan.folder / _OUTPUT).open("wb") as output:
        engine = start_program([*sandbox.prefix, *command], sandbox.environment, output.fileno(), KILL, [lock])
    try:
        _show_progress(engine, plan)
    except BaseException:
        _wait_for_drain(engine, plan)
        _kill_engine(engine)
        raise
    finally:
        try:
            undo_leftovers(sandbox.var_dir)
        finally:  # printing fails on a closed terminal
            with suppress(OSError, ValueError):  # the load may not have started
                _record_fault(plan)
    try:
        result: EngineResult = make_adapter(EngineResult).validate_python(files.read_json(plan.folder / OUTCOME))
    except OSError:
        return EngineResult(errors=(_("el motor terminó con el código {code}", code=engine.returncode),))
    return result


def _record_fault(plan: ExperimentPlan) -> None:
    """Add to `run.json` what its load could not know."""
    fault = plan.fault
    load = plan.load
    arguments = {} if fault.action in ("command", "own") else fault.arguments  # those only repeat its `[[fault]]` table
    definition: FaultDefinition = {
        "name": fault.name,
        "action": fault.action,
        "arguments": {name: str(value) for name, value in arguments.items()},
        "lasts": fault.lasts,
        "is_repeated": load.repeat is not None,
    }
    path = files.read_path(plan.pointer) / records.PLAN
    run_plan = files.read_json(path) | {"fault": definition, **load.hypothesis}
    run_plan["experiment_file"] = [*run_plan.get("experiment_file", ()), *load.monitor_entries]
    records.write_document(path, run_plan)


def _wait_for_drain(engine: subprocess.Popen[bytes], plan: ExperimentPlan) -> None:
    """After an interrupt, let a component finish stopping. An earlier `undo` would leave it stopped in the end."""
    with suppress(OSError, KeyboardInterrupt):
        marker = files.read_path(plan.pointer) / detection.DRAINING
        if marker.exists():
            with suppress(OSError):  # the terminal may be closed
                echo(_("El fallo se deshará cuando el componente termine de pararse. Otro Ctrl-C lo deshace ya."))
            wait_until(lambda: engine.poll() is not None or not marker.exists(), plan.fault.recovers)


def _kill_engine(engine: subprocess.Popen[bytes]) -> None:
    """Kill the engine with its load and its running `inject`. What an earlier `undo` has started keeps running."""
    if sys.platform == "win32":
        end_command(engine)
        return
    with suppress(ProcessLookupError, PermissionError):  # it has just ended; macOS refuses to signal a group of zombies
        os.killpg(engine.pid, signal.SIGKILL)
    engine.wait()


def _show_progress(engine: subprocess.Popen[bytes], plan: ExperimentPlan) -> None:
    """Show a bar for the faults that a monitor times, and one for the wait for late work, until the engine exits."""
    console = make_console()
    with ExitStack() as stack:
        title = bar = None
        while engine.poll() is None:
            with suppress(subprocess.TimeoutExpired):  # on Windows, Ctrl-C takes effect only once this wait has ended
                engine.wait(_PROGRESS)
            with suppress(OSError, SuiteError):  # the run has not started yet
                if stage := _read_stage(plan, is_live=console.is_interactive):
                    if bar is None or stage.title != title:
                        stack.close()
                        title, bar = stage.title, stack.enter_context(ProgressBar(console, stage.title, stage.total))
                    bar.update(min(stage.done, stage.total), stage.text)


def _read_stage(plan: ExperimentPlan, *, is_live: bool) -> _Stage | None:
    """Without a terminal that `is_live`, each change is a new line, so the time counts down once per repetition."""
    folder = files.read_path(plan.pointer)
    if ended := records.read_plan(folder).get("ended"):
        settling = read_progress(folder) if Clock().now() - ended > _BRIEF_WAIT else None
        return _Stage(_("Entrega"), *settling) if settling else None
    if not (plan.repeat and (stored := _read_observations(folder, files.read_signature(folder / detection.DETECTION)))):
        return None
    observations, record = stored
    finished = observations["repetitions"]
    if record.log:
        text = _("fallos: {faults} · alarmas: {alarms}", faults=count(len(finished)), alarms=count(record.log.alarms))
        return _Stage(_("Segundos"), round(record.log.watched / 1e6), round(plan.load.seconds), text)
    if not finished:
        return None
    text = _("detectadas: {n}", n=count(record.failures.seen))
    remaining = estimate_end(observations, plan.load) - (Clock().now() if is_live else finished[-1]["ended"])
    if observations["stopped"] is None and remaining > 0:
        text += " · " + _("tiempo restante: {time}", time=spoken(remaining / 1e6))
    return _Stage(_("Repeticiones"), len(finished), plan.repeat.times, text)


@lru_cache(maxsize=1)
def _read_observations(folder: Path, _signature: files.FileSignature | None) -> tuple[Observations, FaultRecord] | None:
    """Read the file once for each version of it. With thousands of faults, that takes longer than a poll."""
    observations = detection.read_observations(folder)
    return (observations, build_fault_record(observations)) if observations else None
