"""Choose the faults that would show an application's risks, and run them with the fault runner."""

from collections.abc import Collection, Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from comun import files
from comun.errors import SuiteError
from comun.inputs.quantities import spelled
from experimento.diagnosis.model import Proof, Trial
from experimento.faults.busy_worker import busy_faults, pid_of, tree
from experimento.faults.catalogue import NOTHING, Fault
from experimento.faults.experiment import Load
from experimento.faults.runner import Played
from experimento.faults.target import faults_for, is_there
from experimento.findings.catalogue import Diagnosis
from experimento.findings.finding import from_documents, to_document
from experimento.findings.worker import Worker
from experimento.system.reading import System

RATE = 2.0  # requests per second, unless the file has a rate
_SECONDS = (15.0, 120.0)  # limits of the default load per fault
_REQUESTS = 8  # per fault, within those limits
_AWAITED = 120.0  # the longest visibility timeout that is waited out, in seconds
_RESTORE = 110.0  # kombu looks for overdue messages every 100 s


class Step(NamedTuple):
    trial: Trial
    fault: Fault


def plan(system: System, workers: Sequence[Worker], causes: Collection[Diagnosis]) -> list[Step]:
    """Return the faults to run. Workers are killed whatever their settings, since a sound one must survive it too.

    The broker is killed only if the file has a process named `broker`, and its restart is among the `causes`.
    """
    known = faults_for(system) | busy_faults(system)
    steps = [Step(Trial.BASELINE, known[NOTHING])]
    for name, pools in _worker_processes(system, workers):
        if "prefork" in pools:
            steps.append(Step(Trial.CHILD_KILL, known[f"{name}-kill-child"]))
        if any(process.name == name and process.part != "child" for process in system.tables.process):
            steps.append(Step(Trial.WORKER_KILL, known[f"{name}-kill-busy"]))
    if Diagnosis.BROKER_RESTART in causes and "broker-kill" in known:
        steps.append(Step(Trial.BROKER_KILL, known["broker-kill"]))
    return sorted(steps, key=lambda step: list(Trial).index(step.trial))


def _worker_processes(system: System, workers: Sequence[Worker]) -> Iterator[tuple[str, set[str]]]:
    """Yield the name and the pools of each `[[process]]` that is a worker or has one among its descendants."""
    covered: set[str] = set()
    for process in sorted(system.tables.process, key=lambda process: process.part == "child"):
        with suppress(SuiteError):  # not running: the steady-state check reports it
            pids = tree(system, process.name)
            if own := [worker for worker in workers if worker.key not in covered and pid_of(worker.process, pids)]:
                covered.update(worker.key for worker in own)
                yield process.name, {worker.pool for worker in own}


def seconds_for(rate: float) -> float:
    """Return the default duration of each fault's load."""
    return float(min(max(_SECONDS[0], round(_REQUESTS / rate)), _SECONDS[1]))


def restarted(system: System, steps: Sequence[Step]) -> Iterator[tuple[str, int]]:
    """Yield the name and PID of each killed process that now runs from its `start` command."""
    killed = {step.fault.arguments["process"] for step in steps if step.trial in (Trial.WORKER_KILL, Trial.BROKER_KILL)}
    for process in system.tables.process:
        if process.name in killed and process.start:
            with suppress(SuiteError):
                yield process.name, tree(system, process.name)[0]


def running(system: System) -> set[str]:
    """Return the names of the processes that run and are not suspended."""
    return {process.name for process in system.tables.process if is_there(process, system.folder)}


def settle_for(system: System, workers: Sequence[Worker]) -> float:
    """Return the seconds to wait for pending requests: long enough for a short visibility timeout to return them."""
    if system.tables.load.settle is not None:
        return system.tables.load.settle
    timeout = max((worker.visibility_timeout or 0.0 for worker in workers), default=0.0)
    return system.tables.require.deadline + (timeout + _RESTORE if 0 < timeout <= _AWAITED else 0.0)


def load_of(rate: float, seconds: float, settle: float) -> Load:
    options = ("--rate", f"{spelled(rate)}/s", "--duration", f"{spelled(seconds)}s", "--settle", f"{spelled(settle)}s")
    return Load(seconds=seconds, options=options, rate=rate)


def proof_of(trial: Trial, played: Played, folder: Path) -> Proof:
    """Summarise a fault's run. `folder` is that of the diagnosis."""
    if played.run is None or played.result is None:
        return Proof(trial, played.fault.name, error="; ".join(played.failed))
    accounting = played.result.summary["accounting"]
    run_folder = Path(files.read_text(folder / played.fault.name / "folder"))
    counts = {
        "accepted": accounting["accepted"],
        "done": accounting["available"] - accounting["duplicated"]["count"],
        "failed": accounting["unanswered"],
        "lost": accounting["lost_checks"],
        "duplicated": accounting["duplicated"]["count"],
        "pending": accounting["in_flight"],
        "unknown": accounting["unknown"],
    }
    return Proof(
        trial,
        played.fault.name,
        report=(run_folder / "report.html").relative_to(folder).as_posix(),
        counts=counts,
        is_partial=accounting["partial"],
        diagnoses=tuple(to_document(finding) for finding in from_documents(accounting.get("diagnoses"))),
    )
