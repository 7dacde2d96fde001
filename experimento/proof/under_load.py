"""The faults that show an application's risks under load, and the summary of each fault's outcome."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from comun import files
from comun.errors import SuiteError
from comun.inputs.quantities import spelled
from experimento.account.outcomes import Outcome, load_counts
from experimento.causes.catalogue import Diagnosis
from experimento.causes.findings import Finding, from_documents, to_document
from experimento.causes.model import Trial
from experimento.faults.catalogue import NOTHING, Fault
from experimento.faults.experiment import FaultLoad
from experimento.faults.runner import FaultRun
from experimento.faults.target import list_faults
from experimento.journal.workers import Worker
from experimento.processes.find import is_table_running, require_instance
from experimento.processes.pids import list_process_tree
from experimento.proof.points import CrashRow, merge_findings
from experimento.system.reading import System

DEFAULT_RATE = 2.0  # requests per second, unless the file has a rate
_DURATION_LIMITS = (15.0, 120.0)  # limits of the default load per fault
_REQUESTS = 8  # per fault, within those limits
_MAX_TIMEOUT = 120.0  # the longest visibility timeout that is waited out, in seconds
_RESTORE_INTERVAL = 110.0  # kombu looks for overdue messages every 100 s


@dataclass(frozen=True, slots=True)
class Proof:
    """One fault and the outcome of the requests that were sent meanwhile."""

    trial: Trial
    fault: str  # its name, as `faults run` takes it
    error: str = ""  # why it could not be injected
    report: str = ""  # the run's report, relative to the diagnosis folder
    counts: Mapping[str, int] = field(default_factory=dict)  # by each of COUNTS
    is_partial: bool = False  # a source of evidence was incomplete
    diagnoses: tuple[Mapping[str, Any], ...] = ()  # as the run stores them

    @property
    def findings(self) -> list[Finding]:
        return from_documents(self.diagnoses)


COUNTS = ("accepted", "done", "failed", "lost", "duplicated", "pending", "unknown")


_FAULT_NAMES = {  # under which the crashes of each kind are summed up
    Trial.BASELINE: NOTHING,
    Trial.CHILD_KILL: "{process}-kill-child",
    Trial.WORKER_KILL: "{process}-kill",
    Trial.DEPLOY: "{process}-deploy",
    Trial.BROKER_KILL: "broker-kill",
    Trial.WEB_KILL: "{process}-kill",
}


def summarize_crashes(rows: Sequence[CrashRow]) -> Iterator[Proof]:
    """Yield the crashes of each kind and process as one fault, with a request per crash."""
    groups: dict[tuple[Trial, str], list[CrashRow]] = defaultdict(list)
    for row in rows:
        groups[row.point.trial, _FAULT_NAMES[row.point.trial].format(process=row.point.process or "?")].append(row)
    for (trial, fault), group in groups.items():
        findings = merge_findings([finding for row in group for finding in row.findings])
        counts = {"accepted": len(group), "unknown": sum(row.is_undecided for row in group)}
        yield Proof(trial, fault, counts=counts, diagnoses=tuple(map(to_document, findings)))


class ProofStep(NamedTuple):
    trial: Trial
    fault: Fault


def plan_proof(system: System, workers: Sequence[Worker], causes: Collection[Diagnosis]) -> list[ProofStep]:
    """Return the faults to run. Workers are killed whatever their settings, since a sound one must survive it too.

    The broker is killed only if the file has a process named `broker`, and its restart is among the `causes`.
    """
    faults = list_faults(system)
    steps = [ProofStep(Trial.BASELINE, faults[NOTHING])]
    for name, pools in _find_worker_processes(system, workers):
        if "prefork" in pools:
            steps.append(ProofStep(Trial.CHILD_KILL, faults[f"{name}-kill-child"]))
        if any(process.name == name and process.part != "child" for process in system.tables.process):
            steps.append(ProofStep(Trial.WORKER_KILL, faults[f"{name}-kill-busy"]))
            to_all = any(process.name == name and process.sigterm == "all" for process in system.tables.process)
            steps.append(ProofStep(Trial.DEPLOY, faults[f"{name}-deploy-all" if to_all else f"{name}-deploy"]))
    if Diagnosis.BROKER_RESTART in causes and "broker-kill" in faults:
        steps.append(ProofStep(Trial.BROKER_KILL, faults["broker-kill"]))
    return sorted(steps, key=lambda step: list(Trial).index(step.trial))


def _find_worker_processes(system: System, workers: Sequence[Worker]) -> Iterator[tuple[str, set[str]]]:
    """Yield the name and the pools of each `[[process]]` that is a worker or has one among its descendants."""
    covered: set[str] = set()
    for process in sorted(system.tables.process, key=lambda process: process.part == "child"):
        with suppress(SuiteError):  # not running: the steady-state check reports it
            keys = {worker.key for worker in require_instance(system, process.name).workers} - covered
            if process_workers := [worker for worker in workers if worker.key in keys]:
                covered.update(worker.key for worker in process_workers)
                yield process.name, {worker.pool for worker in process_workers}


def choose_load_duration(rate: float) -> float:
    """Return the default duration of each fault's load."""
    return float(min(max(_DURATION_LIMITS[0], round(_REQUESTS / rate)), _DURATION_LIMITS[1]))


def list_restarted_processes(system: System, steps: Sequence[ProofStep] | None = None) -> Iterator[tuple[str, int]]:
    """Yield the name and PID of each running process that has a `start` command; with `steps`, of those they kill."""
    kills = (step for step in steps or () if step.trial in (Trial.WORKER_KILL, Trial.BROKER_KILL))
    killed = {step.fault.arguments["process"] for step in kills}
    for process in system.tables.process:
        if process.start and process.part != "child" and (steps is None or process.name in killed):
            with suppress(SuiteError):  # also for a container, which runs as it did
                yield process.name, list_process_tree(system, process.name)[0]


def list_running_processes(system: System) -> set[str]:
    """Return the names of the processes that run and are not suspended."""
    return {process.name for process in system.tables.process if is_table_running(system, process)}


def choose_settle_time(system: System, workers: Sequence[Worker]) -> float:
    """Return the seconds to wait for pending requests: long enough for a short visibility timeout to return them."""
    if system.tables.load.settle is not None:
        return system.tables.load.settle
    timeout = max((worker.visibility_timeout or 0.0 for worker in workers), default=0.0)
    return system.tables.require.deadline + (timeout + _RESTORE_INTERVAL if 0 < timeout <= _MAX_TIMEOUT else 0.0)


def make_load(rate: float, seconds: float, settle: float) -> FaultLoad:
    options = ("--rate", f"{spelled(rate)}/s", "--duration", f"{spelled(seconds)}s", "--settle", f"{spelled(settle)}s")
    return FaultLoad(seconds=seconds, options=options, rate=rate)


def summarize_proof(trial: Trial, played: FaultRun, folder: Path) -> Proof:
    """Summarise a fault's run. `folder` is that of the diagnosis."""
    if played.run is None or played.result is None:
        return Proof(trial, played.fault.name, error="; ".join(played.failed))
    accounting = played.result.summary["accounting"]
    run_folder = Path(files.read_text(folder / played.fault.name / "folder"))
    outcomes, duplicates = load_counts(accounting), accounting["duplicated"]["count"]
    counts = {
        "accepted": accounting["accepted"],
        "done": outcomes[Outcome.DONE] - duplicates,
        "failed": outcomes[Outcome.FAILED],
        "lost": outcomes[Outcome.LOST],
        "duplicated": duplicates,
        "pending": outcomes[Outcome.UNDER_WAY],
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
