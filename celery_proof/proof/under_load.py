"""The faults that show an application's risks under load, and the summary of each fault's outcome."""

from collections import defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, NamedTuple

from celery_proof.processes.services import check_single_broker
from celery_proof.proof.inject.crasher import LoadSetup, WorkerTable
from celery_proof.proof.inject.kinds import load_crasher
from celery_proof.proof.model.row import CrashRow, merge_findings
from comun import files
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.inputs.quantities import spelled
from experimento.causes.catalogue import Diagnosis
from experimento.causes.findings import Finding, from_documents, to_document
from experimento.causes.trials import Trial
from experimento.faults.catalogue import Fault
from experimento.faults.inject.sandbox import Sandbox
from experimento.faults.plan import ExperimentPlan, FaultLoad
from experimento.faults.report.fault_run import FaultRun
from experimento.faults.runner import run_fault
from experimento.faults.target import ApplicationTarget, list_faults
from experimento.journal.workers import Worker
from experimento.judgement.masking import NOTHING
from experimento.processes.find import is_table_running, require_instance
from experimento.processes.pids import list_process_tree
from experimento.system.reading import System

_SHORTEST_LOAD = 15.0  # seconds per fault, by default
_LONGEST_LOAD = 120.0
_REQUESTS = 8  # the requests to aim for in each fault's load, within those durations
_MAX_TIMEOUT = 120.0  # the longest visibility timeout that is waited out, in seconds
_RESTORE_INTERVAL = 110.0  # kombu looks for overdue messages every 100 s


@dataclass(frozen=True, slots=True)
class Proof:
    """One fault and the outcome of the requests that were sent meanwhile."""

    trial: Trial
    fault: str  # its name, as `faults run` takes it
    error: str = ""  # why it could not be injected
    report: str = ""  # the run's report, relative to the diagnosis folder
    counts: Mapping[str, int] = field(default_factory=dict)  # the requests for each key in COUNTS that was measured
    is_partial: bool = False  # a source of evidence was incomplete
    diagnoses: tuple[Mapping[str, Any], ...] = ()  # the findings, in their stored form
    refused: int = 0  # the requests that the application answered and did not accept
    refusal: str = ""  # the most frequent reason why a request was not accepted
    accepted_delays: int = 0  # the pending requests whose finding an `[[accept]]` table covers

    @property
    def is_mostly_refused(self) -> bool:
        return self.refused > self.counts.get("accepted", 0)

    @property
    def findings(self) -> list[Finding]:
        return from_documents(self.diagnoses)


COUNTS = ("accepted", "done", "failed", "lost", "duplicated", "pending", "unknown")


def summarize_crashes(rows: Sequence[CrashRow]) -> Iterator[Proof]:
    """Yield the crashes of each kind and process as one fault, with a request per crash."""
    groups: dict[tuple[Trial, str], list[CrashRow]] = defaultdict(list)
    for row in rows:
        fault = row.point.trial.spec.fault_name.format(process=row.point.process or "?")
        groups[row.point.trial, fault].append(row)
    for (trial, fault), group in groups.items():
        findings = merge_findings([finding for row in group for finding in row.findings])
        counts = {"accepted": len(group), "unknown": sum(row.is_undecided for row in group)}
        yield Proof(trial, fault, counts=counts, diagnoses=tuple(map(to_document, findings)))


class ProofStep(NamedTuple):
    trial: Trial
    fault: Fault


class LoadRunner:
    """Runs faults under load, and writes their runs into the diagnosis's `folder`."""

    def __init__(self, system: System, settings: Settings, history_folder: Path, folder: Path) -> None:
        variables = ApplicationTarget(settings, system.file.resolve(), system).environment
        self._sandbox = Sandbox(history_folder, settings, variables=variables)
        self._system = system
        self._folder = folder

    def run(self, step: ProofStep, load: FaultLoad) -> Proof:
        if step.trial is Trial.BROKER_KILL:
            try:
                check_single_broker(self._system)
            except SuiteError as exc:
                return Proof(step.trial, step.fault.name, error=str(exc))
        fault_run = run_fault(ExperimentPlan(step.fault, load, self._folder / step.fault.name), self._sandbox)
        return summarize_proof(step.trial, fault_run, self._folder)


def plan_proof(system: System, workers: Sequence[Worker], causes: Collection[Diagnosis]) -> list[ProofStep]:
    """Return a load without any fault, followed by the faults that each kind asks for."""
    faults = list_faults(system)
    setup = LoadSetup(list(_find_worker_tables(system, workers)), causes, faults)
    steps = []
    for trial in Trial:
        if trial.spec.is_error:
            continue
        names = load_crasher(trial).list_load_faults(setup) if trial.is_fault else [NOTHING]
        steps += [ProofStep(trial, faults[name]) for name in names]
    return steps


def _find_worker_tables(system: System, workers: Sequence[Worker]) -> Iterator[WorkerTable]:
    """Yield each `[[process]]` that runs one of these workers.

    A worker counts for one table. A table that names only a pool process is the last choice.
    """
    covered: set[str] = set()
    for process in sorted(system.tables.process, key=lambda process: process.part == "child"):
        try:
            instance = require_instance(system, process.name)
        except SuiteError:
            continue  # the steady-state check reports that it is not running
        keys = set(instance.worker_keys) - covered
        covered |= keys
        pools = {worker.pool for worker in workers if worker.key in keys}
        if pools:
            yield WorkerTable(
                process.name,
                is_prefork="prefork" in pools,
                is_whole=process.part != "child",
                signals_all=process.sigterm == "all",
            )


def choose_load_duration(rate: float) -> float:
    """Return the default duration of each fault's load."""
    seconds = float(round(_REQUESTS / rate))
    return min(max(seconds, _SHORTEST_LOAD), _LONGEST_LOAD)


def list_restarted_processes(system: System) -> Iterator[tuple[str, int]]:
    """Yield the name and PID of each running process that has a `start` command."""
    for process in system.tables.process:
        if process.start and process.part != "child":
            with suppress(SuiteError):  # it is not running, or is a container, which restarts unchanged
                yield process.name, list_process_tree(system, process.name)[0]


def list_running_processes(system: System) -> set[str]:
    """Return the names of the processes that run and are not suspended."""
    return {process.name for process in system.tables.process if is_table_running(system, process)}


def choose_settle_time(system: System, workers: Sequence[Worker]) -> float:
    """Return the seconds to wait for pending requests: long enough for a short visibility timeout to return them."""
    if system.tables.load.settle is not None:
        return system.tables.load.settle
    timeout = max((worker.visibility_timeout or 0.0 for worker in workers), default=0.0)
    hold = timeout + _RESTORE_INTERVAL if 0 < timeout <= _MAX_TIMEOUT else 0.0
    return system.tables.require.deadline + hold


def make_load(rate: float, seconds: float, settle: float) -> FaultLoad:
    options = ("--rate", f"{spelled(rate)}/s", "--duration", f"{spelled(seconds)}s", "--settle", f"{spelled(settle)}s")
    return FaultLoad(seconds=seconds, options=options, rate=rate)


def summarize_proof(trial: Trial, played: FaultRun, folder: Path) -> Proof:
    """Summarise a fault's run. `folder` is the diagnosis folder."""
    if played.run is None or played.result is None:
        return Proof(trial, played.fault.name, error="; ".join(played.failed))
    accounting = played.result.summary["accounting"]
    requests = played.result.summary["requests"]
    run_folder = files.read_path(folder / played.fault.name / "folder")
    duplicates = accounting["duplicated"]["count"]
    counts = {
        "accepted": accounting["accepted"],
        "done": accounting["available"] - (duplicates or 0),
        "failed": accounting["unanswered"],
        "lost": None if accounting["lost"]["count"] is None else accounting["lost_checks"],
        "duplicated": duplicates,
        "pending": accounting["in_flight"],
        "unknown": accounting["unknown"],
    }
    return Proof(
        trial,
        played.fault.name,
        report=(run_folder / "report.html").relative_to(folder).as_posix(),
        counts={name: number for name, number in counts.items() if number is not None},
        refused=requests["refused"],
        refusal=str(requests["reasons"][0]["reason"]) if requests["reasons"] else "",
        is_partial=accounting["partial"],
        diagnoses=tuple(to_document(finding) for finding in from_documents(accounting.get("diagnoses"))),
    )
