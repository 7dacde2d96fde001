"""Plays a fault on a suite in a process of its own, and measures what it did."""

import json
import os
import shutil
import signal
import sys
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

import click

from comun import files
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.installation import python_command
from experimento.exits import Exit
from experimento.faults import events
from experimento.faults.catalogue import Fault
from experimento.faults.experiment import Load, experiment, failed, is_steady_after, moments, process_back
from experimento.faults.injections import BURST
from experimento.faults.journal_times import ended_at, events_since, replacement_ready
from experimento.faults.outcome import Result, exit_of, result, shortfalls
from experimento.faults.sandbox import Sandbox, start
from experimento.faults.target import STOCK, Scope
from experimento.runs import records, run_folder, trails
from experimento.runs.records import Outcome
from experimento.runs.run_folder import Run
from experimento.supervision import rollback
from experimento.supervision.running import find
from experimento.system.application import Evidence
from experimento.system.reading import read
from experimento.system.suite import variables

_SIGNALS = (signal.SIGTERM, signal.SIGHUP) if sys.platform != "win32" else (signal.SIGTERM,)

HOUR = 3_600_000_000  # microseconds


@dataclass(frozen=True, slots=True)
class Played:
    fault: Fault
    run: Run | None = None
    result: Result | None = None
    failed: tuple[str, ...] = ()  # what did not happen; then nothing is judged

    @property
    def shortfalls(self) -> list[str]:
        return shortfalls(self.fault, self.result) if self.result else []

    @property
    def exit(self) -> Exit:
        """The verdict, as an exit code."""
        return exit_of(self.fault, self.result) if self.result else Exit.UNAVAILABLE


@contextmanager
def interruptible() -> Iterator[None]:
    """Take a request to end, or a terminal that is closed, for Ctrl-C: what is injected has to be undone first."""

    def interrupt(_number: int, _frame: object) -> None:
        raise KeyboardInterrupt

    heard = [number for number in _SIGNALS if signal.getsignal(number) is not signal.SIG_IGN]  # nohup
    before = [(number, signal.signal(number, interrupt)) for number in heard]
    try:
        yield
    finally:
        for number, handler in before:
            signal.signal(number, handler)


def play(fault: Fault, load: Load, sandbox: Sandbox, folder: Path) -> Played:
    """Play one fault; all that is known of it goes into `folder`. Interrupted, the fault is undone first."""
    folder.mkdir(files.OWN_DIRECTORY, parents=True, exist_ok=True)
    document, journal = folder / "experiment.json", folder / "journal.json"
    file = Path(path) if (path := sandbox.variables.get("EXPERIMENT")) else None
    records.write_document(document, experiment(fault, load, str(folder), file=file, var_dir=sandbox.settings.var_dir))
    argv = [*sandbox.prefix, *python_command("experimento.faults.engine", str(document), str(journal))]
    with (folder / "output.txt").open("wb") as output:
        # Without Ctrl-C, at which it would roll back only after its load has ended.
        engine = start(argv, sandbox.environment, output.fileno(), signal.SIGKILL)
    try:
        engine.wait()
    except KeyboardInterrupt:
        os.killpg(engine.pid, signal.SIGKILL)  # and the load with it
        engine.wait()
        raise
    finally:
        said = rollback.replay(sandbox.var_dir, experiments=False)
        events.tell_ends(sandbox.var_dir)  # before what a closed terminal refuses
        for sentence in said:
            click.echo(sentence)
    try:
        played: Mapping[str, Any] = json.loads(files.read_text(journal))
    except (OSError, ValueError):
        return Played(fault, failed=(_("el motor terminó con el código {code}", code=engine.returncode),))
    if troubles := failed(played):
        return Played(fault, failed=tuple(troubles))
    try:
        run = run_folder.read(Path(files.read_text(folder / "folder")))
        scope = Scope.of_file(sandbox.settings, path)
        return measure_fault(
            fault, run, scope, moments(played), back=process_back(played), steady=is_steady_after(played)
        )
    finally:
        shutil.rmtree(sandbox.var_dir / rollback.FOLDER / BURST, ignore_errors=True)


def measure_fault(
    fault: Fault, run: Run, scope: Scope, times: tuple[int, int], *, back: int | None, steady: bool
) -> Played:
    """Judge the run of a fault that was injected and undone at these `times` (microseconds)."""
    if not run.records:
        return Played(fault, failed=(_("La carga no ha empezado."),))
    start, end = run.records[0].intended, max(each.done or each.intended for each in run.records)
    accepted = {each.id for each in run.records if each.outcome is Outcome.ACCEPTED and each.id}
    unknown: int | None = None
    ended: dict[str, int] = {}
    # The load has read the same sources, and its summary reports one that cannot be read.
    with suppress(SuiteError, OSError):
        if scope.system or scope.file == STOCK:
            evidence = Evidence(scope.system or read(STOCK, variables(scope.settings)), scope.settings)
            journals, _asked = evidence.question(None, 0)
            if back:
                sent = {each.id: each.intended for each in run.records if each.id}
                back = max(back, replacement_ready(events_since(journals, start), sent, *times))
            journals.read()
            ended = ended_at(evidence, journals, list(accepted))
            unknown = evidence.unknown(accepted, start, end)
        elif run.reconciled:
            unknown = _unknown(accepted, scope.settings, start, end)
    return Played(fault, run, result(fault, run, *times, unknown=unknown, steady=steady, back=back, ended=ended))


def _unknown(accepted: Collection[str], settings: Settings, start: int, end: int) -> int:
    """Count the checks made meanwhile that no client had accepted, those of a burst left out."""
    known = set(accepted)
    burst = settings.var_dir / rollback.FOLDER / BURST
    for path in burst.glob("*/"):
        if not path.is_symlink():
            known |= {each.id for each in records.read(path) if each.id}
    shifts = (-HOUR, 0, HOUR)  # ids bear the time of the clock that they were made by
    between = [trails.requested_between(find(settings).logs_dir, start + by, end + by) for by in shifts]
    return len(set().union(*between) - known)


def needs(fault: Fault, why: str) -> SuiteError:
    """Return the error that says what this machine lacks for a fault."""
    return SuiteError(_("«{name}» no se puede hacer aquí: {why}.", name=fault.name, why=why))
