"""Run a fault's experiment in a subprocess, and measure the outcome."""

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import click

from comun import files
from comun.config.durations import spoken
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.installation import python_command
from experimento.exits import Exit
from experimento.faults import events
from experimento.faults.catalogue import Fault
from experimento.faults.detection import expected_end
from experimento.faults.experiment import Load, experiment, failed, is_steady_after, moments, process_back
from experimento.faults.injections import BURST
from experimento.faults.journal_times import find_end_times, find_replacement_time
from experimento.faults.outcome import Result, exit_of, result, shortfalls
from experimento.faults.sandbox import Sandbox, start
from experimento.faults.target import STOCK, Scope
from experimento.journal.reader import read_deliveries
from experimento.journal.rotation import pin_segments
from experimento.judgement.detection import number_of
from experimento.progress import Bar, make_console
from experimento.runs import detection, records, run_folder, trails
from experimento.runs.records import Outcome
from experimento.runs.run_folder import Run
from experimento.supervision import rollback
from experimento.supervision.running import find
from experimento.system.application import ApplicationEvidence
from experimento.system.reading import read
from experimento.system.suite import variables
from experimento.workload.load import Watch

_SIGNALS = (signal.SIGTERM, signal.SIGHUP) if sys.platform != "win32" else (signal.SIGTERM,)

HOUR = 3_600_000_000  # microseconds
_PROGRESS = 1.0  # seconds between two updates of the progress bar


@dataclass(frozen=True, slots=True)
class Played:
    """A fault that was run, with either its result or its errors."""

    fault: Fault
    run: Run | None = None
    result: Result | None = None
    failed: tuple[str, ...] = ()  # errors of the experiment; if there are any, there is no result
    report: str = ""  # the path of its run's report.html, relative to the parent of the fault's folder

    @property
    def shortfalls(self) -> list[str]:
        return shortfalls(self.fault, self.result) if self.result else []

    @property
    def exit(self) -> Exit:
        """The verdict, as an exit code."""
        return exit_of(self.fault, self.result) if self.result else Exit.UNAVAILABLE


@contextmanager
def interruptible() -> Iterator[None]:
    """Treat SIGTERM and SIGHUP like Ctrl-C, so that an injected fault is undone before the program exits."""

    def interrupt(_number: int, _frame: object) -> None:
        raise KeyboardInterrupt

    handled = [number for number in _SIGNALS if signal.getsignal(number) is not signal.SIG_IGN]  # nohup
    previous = [(number, signal.signal(number, interrupt)) for number in handled]
    try:
        yield
    finally:
        for number, handler in previous:
            signal.signal(number, handler)


def play(fault: Fault, load: Load, sandbox: Sandbox, folder: Path) -> Played:
    """Run one fault's experiment and write its files to `folder`. On interruption, the fault is undone first."""
    system = Scope.of_file(sandbox.settings, sandbox.variables.get("EXPERIMENT")).system
    with pin_segments(system.journals if system else (), for_run=True):  # they are read again after the load has exited
        return _play(fault, load, sandbox, folder)


def _play(fault: Fault, load: Load, sandbox: Sandbox, folder: Path) -> Played:
    folder.mkdir(files.OWN_DIRECTORY, parents=True, exist_ok=True)
    document, journal = folder / "experiment.json", folder / "journal.json"
    file = Path(path) if (path := sandbox.variables.get("EXPERIMENT")) else None
    records.write_document(document, experiment(fault, load, str(folder), file=file, var_dir=sandbox.settings.var_dir))
    argv = [*sandbox.prefix, *python_command("experimento.faults.engine", str(document), str(journal))]
    with (folder / "output.txt").open("wb") as output:
        # The engine must not receive Ctrl-C: it would roll back only after its load had finished.
        engine = start(argv, sandbox.environment, output.fileno(), signal.SIGKILL)
    try:
        if load.repeat:
            _show_repetitions(engine, folder, load, load.repeat.times)
        engine.wait()
    except KeyboardInterrupt:
        os.killpg(engine.pid, signal.SIGKILL)  # and the load with it
        engine.wait()
        raise
    finally:
        messages = rollback.replay(sandbox.var_dir, experiments=False)
        events.tell_ends(sandbox.var_dir)  # before printing, which fails on a closed terminal
        for message in messages:
            click.echo(message)
    try:
        entries: Mapping[str, Any] = json.loads(files.read_text(journal))
    except (OSError, ValueError):
        return Played(fault, failed=(_("el motor terminó con el código {code}", code=engine.returncode),))
    if errors := failed(entries):
        return Played(fault, failed=tuple(errors))
    try:
        run = run_folder.read(Path(files.read_text(folder / "folder")))
        scope = Scope.of_file(sandbox.settings, path)
        played = measure_fault(
            fault, run, scope, moments(entries), back=process_back(entries), steady=is_steady_after(entries)
        )
        return replace(played, report=f"{folder.name}/{run.name}/report.html")
    finally:
        shutil.rmtree(sandbox.var_dir / rollback.FOLDER / BURST, ignore_errors=True)


def _show_repetitions(engine: subprocess.Popen[bytes], folder: Path, load: Load, planned: int) -> None:
    """Show the progress of a repeated fault and the time left, until the engine exits."""
    console, now = make_console(), Watch().now
    with Bar(console, _("Repeticiones"), planned) as bar:
        while engine.poll() is None:
            with suppress(subprocess.TimeoutExpired):
                engine.wait(_PROGRESS)
            with suppress(OSError, SuiteError):  # the load has not started yet
                observations = detection.read(Path(files.read_text(folder / "folder")))
                if observations and (done := observations["repetitions"]):
                    # Without a terminal each change is a new line, so the time counts down once per repetition.
                    left = expected_end(observations, load) - (now() if console.is_interactive else done[-1]["ended"])
                    text = _("detectadas: {n}", n=count(number_of((each["failure"] for each in done), "seen")))
                    is_going_on = observations["stopped"] is None and left > 0
                    time_left = _("tiempo restante: {time}", time=spoken(left / 1e6))
                    bar.update(len(done), f"{text} · {time_left}" if is_going_on else text)


def measure_fault(
    fault: Fault, run: Run, scope: Scope, times: tuple[int, int], *, back: int | None, steady: bool
) -> Played:
    """Judge the run of a fault that was injected and undone at these `times` (microseconds)."""
    if not run.records:
        return Played(fault, failed=(_("La carga no ha empezado."),))
    start, end = run.records[0].intended, max(record.done or record.intended for record in run.records)
    accepted = {record.id for record in run.records if record.outcome is Outcome.ACCEPTED and record.id}
    unknown: int | None = None
    ended: dict[str, int] = {}
    # The load has read the same sources, and its summary reports one that cannot be read.
    with suppress(SuiteError, OSError):
        if scope.system or scope.file == STOCK:
            evidence = ApplicationEvidence(scope.system or read(STOCK, variables(scope.settings)), scope.settings)
            journals, _asked = evidence.question(None, 0)
            if back:
                sent = {record.id: record.intended for record in run.records if record.id}
                back = max(back, find_replacement_time(read_deliveries(journals, start), sent, *times))
            journals.read()
            ended = find_end_times(evidence, journals, list(accepted))
            unknown = evidence.unknown(accepted, start, end)
        elif run.reconciled:
            unknown = _unknown(accepted, scope.settings, start, end)
    return Played(fault, run, result(fault, run, *times, unknown=unknown, steady=steady, back=back, ended=ended))


def _unknown(accepted: Collection[str], settings: Settings, start: int, end: int) -> int:
    """Count the checks created during the run whose ids no client received, excluding those of an overload fault."""
    known = set(accepted)
    burst = settings.var_dir / rollback.FOLDER / BURST
    for path in burst.glob("*/"):
        if not path.is_symlink():
            known |= {record.id for record in records.read(path) if record.id}
    shifts = (-HOUR, 0, HOUR)  # ids embed the wall clock, which a clock fault shifts
    between = [trails.requested_between(find(settings).logs_dir, start + shift, end + shift) for shift in shifts]
    return len(set().union(*between) - known)


def needs(fault: Fault, why: str) -> SuiteError:
    """Return the error for a fault that this machine cannot run."""
    return SuiteError(_("«{name}» no se puede inyectar aquí: {why}.", name=fault.name, why=why))
