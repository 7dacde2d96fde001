"""Plays a fault on a suite in a process of its own, and measures what it did."""

import json
import os
import shutil
import signal
import sys
from collections.abc import Collection, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any

import click

from comun import files
from comun.errors import SuiteError
from comun.installation import python_command
from comun.language import _
from experimento.faults import marks
from experimento.faults.catalogue import Fault
from experimento.faults.experiment import Load, experiment, failed, is_steady_after, moments
from experimento.faults.outcome import Result, result, shortfalls
from experimento.faults.places import Sandbox, start
from experimento.runs import records, run_folder, trails
from experimento.runs.records import Outcome
from experimento.runs.run_folder import Run
from experimento.supervision import undo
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
    records.write_document(document, experiment(fault, load, str(folder)))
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
        said = undo.replay(sandbox.var_dir)
        marks.tell_ends(sandbox.var_dir)  # before what a closed terminal refuses
        for sentence in said:
            click.echo(sentence)
    try:
        played: Mapping[str, Any] = json.loads(files.read_text(journal))
    except (OSError, ValueError):
        return Played(fault, failed=(_("el motor terminó con el código {code}", code=engine.returncode),))
    if troubles := failed(played):
        return Played(fault, failed=tuple(troubles))
    return _measured(fault, played, sandbox, folder)


def _measured(fault: Fault, journal: Mapping[str, Any], sandbox: Sandbox, folder: Path) -> Played:
    injected, undone = moments(journal)
    run = run_folder.read(Path(files.read_text(folder / "folder")))
    start, end = run.records[0].intended, max(each.done or each.intended for each in run.records)
    accepted = {each.id for each in run.records if each.outcome is Outcome.ACCEPTED and each.id}
    if path := sandbox.variables.get("EXPERIMENT"):
        system = read(Path(path), variables(sandbox.settings))
        unknown = Evidence(system, sandbox.settings).unknown(accepted, start, end)
    else:
        run = _put_right(run)
        unknown = _unknown(accepted, sandbox, start, end) if run.reconciled else 0
    steady = is_steady_after(journal)
    return Played(fault, run, result(fault, run, injected, undone, unknown=unknown, steady=steady))


def _put_right(run: Run) -> Run:
    """Take whole hours out of the times of checks: a clock that was set is no wait, and no check takes that long."""
    intended = {each.id: each.intended for each in run.records}

    def nearest(time: int | None, start: int) -> int | None:
        return None if time is None else time - round((time - start) / HOUR) * HOUR

    return replace(
        run,
        trails={
            check_id: trail._replace(times=tuple(nearest(time, intended[check_id]) for time in trail.times))
            for check_id, trail in run.trails.items()
            if check_id in intended
        },
    )


def _unknown(accepted: Collection[str], sandbox: Sandbox, start: int, end: int) -> int:
    """Count the checks made meanwhile that no client had accepted, those of a burst left out."""
    known = set(accepted)
    burst = sandbox.var_dir / undo.FOLDER / "burst"
    for path in burst.glob("*/"):
        if not path.is_symlink():
            known |= {each.id for each in records.read(path) if each.id}
    shutil.rmtree(burst, ignore_errors=True)
    shifts = (-HOUR, 0, HOUR)  # ids bear the time of the clock that they were made by
    between = [trails.requested_between(sandbox.settings.logs_dir, start + by, end + by) for by in shifts]
    return len(set().union(*between) - known)


def needs(fault: Fault, why: str) -> SuiteError:
    """Return the error that says what this machine lacks for a fault."""
    return SuiteError(_("«{name}» no se puede hacer aquí: {why}.", name=fault.name, why=why))
