"""Run a whole proof, and print its progress."""

from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field, replace
from math import ceil
from pathlib import Path
from typing import NamedTuple

import click

from comun.config.durations import spoken
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.figures import count
from comun.i18n.language import _
from comun.text import clean
from experimento.causes.catalogue import Diagnosis
from experimento.causes.model import Fact, Trial
from experimento.faults.instances import find_instances
from experimento.faults.runner import interrupt_on_signals, run_fault
from experimento.faults.sandbox import Sandbox, lock_faults
from experimento.faults.target import FaultScope
from experimento.journal.worker_records import read_workers
from experimento.journal.workers import select_current_workers
from experimento.proof import under_load
from experimento.proof.crashes import CrashProof, ResponseWaits
from experimento.proof.points import BASELINE, CrashPoint, CrashRow
from experimento.proof.restarter import Restarter
from experimento.proof.under_load import Proof
from experimento.proof.wording import format_outcome, format_point
from experimento.supervision import fault_history, rollback
from experimento.system.reading import System


class ProofRequest(NamedTuple):
    """The options of the proof. The first four concern the kills under load."""

    rate: float
    seconds: float | None
    is_explicit: bool
    causes: Collection[Diagnosis]  # that are or were a risk
    tolerated_hold: float  # seconds: a visibility timeout that the diagnosis lists only as a limit
    format_proof: Callable[[Proof], str]  # words the result of a kill under load


@dataclass
class ProofResults:
    """What the proof has found so far. It outlives an interrupt."""

    points: list[CrashPoint] = field(default_factory=list)
    rows: list[CrashRow] = field(default_factory=list)
    proofs: list[Proof] = field(default_factory=list)
    notes: list[Fact] = field(default_factory=list)

    def sort_rows(self) -> tuple[CrashRow, ...]:
        """Return the rows in the order of the request's tasks and steps, rather than as they were made."""
        return tuple(sorted(self.rows, key=lambda row: [BASELINE, *self.points].index(row.point)))


def run_proof(system: System, request: ProofRequest, folder: Path, results: ProofResults) -> None:
    """Make the crashes, and the kills under load if they are asked for or no worker can be paused."""
    settings = Settings.load()
    settings = replace(settings, var_dir=settings.var_dir.resolve())  # child processes start in another folder
    history_folder = fault_history.create(settings.var_dir, system.file)
    for message in rollback.replay(history_folder, experiments=False):
        click.echo(message)
    with interrupt_on_signals(), lock_faults(history_folder):
        try:
            restarter = Restarter(system, history_folder, click.echo)
            proof = CrashProof(system, settings, restarter, tolerated_hold=request.tolerated_hold)
            has_table = bool(find_instances(system)) and _crash_each_step(proof, restarter, results)
        except (SuiteError, OSError) as exc:
            results.notes.append(Fact.of("proof_aborted", why=str(exc)))
            return
        if request.is_explicit or not has_table:
            variables = FaultScope(settings, system.file.resolve()).environment
            _kill_under_load(system, request, Sandbox(history_folder, settings, variables=variables), folder, results)


def _crash_each_step(proof: CrashProof, restarter: Restarter, results: ProofResults) -> bool:
    """Make the table of crashes. Return False if the workers cannot be paused. Raises SuiteError or OSError."""
    click.echo(_("Siguiendo una petición sin ninguna caída…"))
    baseline, results.points = proof.follow_request()
    if not results.points:
        results.rows.append(baseline)
        results.notes.append(Fact("request_failed"))
        return True
    try:
        if unpausable := proof.enable_pauses(lambda name: click.echo(_("Reiniciando «{name}» con pausas…", name=name))):
            results.notes += [Fact.of("no_pauses", node=worker.node) for worker in unpausable]
            return False
        results.rows.append(baseline)
        _make_crashes(proof, results)
    except ResponseWaits:
        results.notes.append(Fact("response_waits"))
        return False
    finally:
        try:
            restarter.restore()
        except SuiteError as exc:  # it must not hide an earlier error, nor an interrupt
            results.notes.append(Fact.of("proof_aborted", why=str(exc)))
    return True


def _make_crashes(proof: CrashProof, results: ProofResults) -> None:
    """Announce the crashes and make them, the least invasive first."""
    points = sorted(results.points, key=lambda point: list(Trial).index(point.trial))
    restarts = sum(point.trial is not Trial.CHILD_KILL for point in points)
    seconds = len(points) * proof.request_seconds + restarts * proof.start_seconds
    click.echo(
        _(
            "Caídas: {n}, en los pasos de {tasks}. Reinicios: {restarts}. Duración estimada: {time}.",
            n=count(len(points)),
            tasks=clean(", ".join(dict.fromkeys(point.task for point in results.points)), 500),
            restarts=count(restarts),
            time=spoken(ceil(seconds)),
        )
    )
    for number, point in enumerate(points, 1):
        click.echo(f"[{number}/{len(points)}] {format_point(point)}: ", nl=False)
        results.rows.append(proof.crash(point))
        click.echo(format_outcome(results.rows[-1]))


def _kill_under_load(
    system: System, request: ProofRequest, sandbox: Sandbox, folder: Path, results: ProofResults
) -> None:
    workers = select_current_workers(read_workers(system.journals))
    steps = under_load.plan_proof(system, workers, request.causes)
    if not any(step.trial in (Trial.WORKER_KILL, Trial.CHILD_KILL) for step in steps):
        results.notes.append(Fact("no_worker_process"))
    elif not results.rows and not results.notes:  # the file names only a pool process
        results.notes.append(Fact.of("no_pauses", node=workers[0].node))
    seconds = request.seconds or under_load.choose_load_duration(request.rate)
    settle = under_load.choose_settle_time(system, workers)
    _announce_plan(steps, request.rate, seconds, settle)
    load = under_load.make_load(request.rate, seconds, settle)
    for trial, fault in steps:
        title = _("carga sin ningún fallo") if trial is Trial.BASELINE else fault.title
        click.echo(_("{name}: {title}…", name=fault.name, title=title))
        results.proofs.append(
            under_load.summarize_proof(trial, run_fault(fault, load, sandbox, folder / fault.name), folder)
        )
        click.echo(f"  {request.format_proof(results.proofs[-1])}")


def _announce_plan(steps: Sequence[under_load.ProofStep], rate: float, seconds: float, settle: float) -> None:
    click.echo(
        _(
            "Se ejecutarán: {faults}. Cada uno lleva unas {n} peticiones en {seconds}, y hasta {settle} de espera.",
            faults=", ".join(step.fault.name for step in steps),
            n=count(max(1, round(rate * seconds))),
            seconds=spoken(seconds),
            settle=spoken(settle),
        )
    )
