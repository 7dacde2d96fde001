"""`python -m experimento diagnose`: list the risks of a Celery application's settings, and demonstrate them."""

from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from datetime import datetime
from math import ceil
from pathlib import Path
from typing import NamedTuple

import click

from comun import files
from comun.config.durations import spoken
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.figures import count
from comun.i18n.language import N_, _
from comun.text import clean
from experimento.causes.catalogue import Diagnosis
from experimento.causes.model import Fact, Trial
from experimento.cli import localized
from experimento.cli.options import common as common_options
from experimento.cli.options import system as system_options
from experimento.cli.options.load import select_typed_options
from experimento.cli.options.quantities import Rate, Seconds
from experimento.diagnosis import crash_table, history, render
from experimento.diagnosis.inspection import inspect_settings, read_current_workers
from experimento.diagnosis.model import DiagnosisReport, choose_exit_code
from experimento.exits import Exit
from experimento.faults import proof as proving
from experimento.faults.catalogue import FAULTS, NOTHING, SandboxKind
from experimento.faults.crash_points import BASELINE, CrashPoint, CrashRow
from experimento.faults.crashes import CrashProof, ResponseWaits
from experimento.faults.instances import Restarter, find_instances
from experimento.faults.proof import Proof
from experimento.faults.runner import interrupt_on_signals, make_unsupported_error, run_fault
from experimento.faults.sandbox import Sandbox, find_missing_prerequisite, lock_faults
from experimento.faults.target import FaultScope
from experimento.output.terminal import make_screen, shorten_path
from experimento.runs import records
from experimento.supervision import fault_history, rollback
from experimento.system.reading import System


@localized.command(
    help=N_("""Lista los riesgos de los ajustes de una aplicación de Celery, con su remedio y su precio.

    Sin --prove solo lee los diarios y el broker. Con --prove provoca una caída en cada paso de cada tarea de una
    petición, con kill -9 a los procesos que nombra el archivo: no lo use en producción. Tras cambiar un ajuste,
    muestra el antes y el después.

    Códigos de salida: 0 sin riesgos, 1 con algún riesgo, 2 si falta evidencia.

    \b
    Ejemplos:
      python -m experimento diagnose --experiment experiment.toml
      python -m experimento diagnose --experiment experiment.toml --prove
    """)
)
@system_options.application
@localized.option("--prove", is_flag=True, help=N_("Provoca una caída en cada paso de una petición."))
@localized.option(
    "--rate",
    type=Rate(),
    default=f"{proving.DEFAULT_RATE:g}/s",
    show_default=True,
    help=N_("Con --prove: mata también bajo carga, con estas peticiones por segundo."),
)
@localized.option(
    "--duration",
    "seconds",
    aliases=["--seconds"],
    type=Seconds(1, 3_600),
    help=N_("Con --prove: mata también bajo una carga de esta duración; por omisión, de 15 a 120\u202fs."),
)
@localized.option(
    "--before",
    type=click.Path(path_type=Path, exists=True, file_okay=False),
    metavar=N_("CARPETA"),
    help=N_("Diagnóstico con el que comparar; por omisión, el último anterior al cambio de ajustes."),
)
@common_options.out
@click.pass_context
def command(
    ctx: click.Context,
    *,
    described: System | None,
    prove: bool,
    rate: float,
    seconds: float | None,
    before: Path | None,
    out: Path,
) -> Exit:
    if described is None or described.is_suite:
        raise click.UsageError(_("Hace falta --experiment con el archivo de su aplicación; «init --curl» lo escribe."))
    for name in () if prove else select_typed_options(ctx, ("rate", "seconds")):
        raise click.UsageError(_("--{option} requiere --prove.", option="duration" if name == "seconds" else name))
    workers = read_current_workers(described)
    report = replace(inspect_settings(described, workers), is_proved=prove)
    earlier = history.read_report(before) if before else history.find_earlier_report(out, report)
    folder = records.make_folder(out.resolve(), _("diagnostico"), datetime.now().astimezone(), is_run=False)
    if not prove:
        _save_and_print(report, earlier, folder)
        return choose_exit_code(report)
    if why := find_missing_prerequisite(SandboxKind.PLAIN):
        raise make_unsupported_error(FAULTS[NOTHING], why)
    causes = {risk.diagnosis for diagnosis in (report, earlier or report) for risk in diagnosis.risks}
    holds = (
        risk.fact.values.get("timeout", 0) for risk in report.risks if risk.fact.code == "held" and risk.is_tradeoff
    )
    is_explicit = bool(select_typed_options(ctx, ("rate", "seconds")))
    request = _ProofRequest(rate, seconds, is_explicit, causes, max(map(float, holds), default=0.0))
    kills = proving.plan_proof(described, workers, {Diagnosis.BROKER_RESTART})  # of every process that may die
    initial_processes = set(proving.list_restarted_processes(described, kills))
    initially_running, results = proving.list_running_processes(described), _Results()
    try:
        _run_proof(described, request, folder, results)
    except KeyboardInterrupt:  # the fault is already undone; the finished ones are worth keeping
        results.notes.append(Fact("interrupted"))
    report = replace(
        report, crashes=results.sort_rows(), proofs=tuple(results.proofs), notes=(*report.notes, *results.notes)
    )
    click.echo()
    _save_and_print(report, earlier, folder)
    _report_processes(
        set(proving.list_restarted_processes(described, kills)) - initial_processes,
        initially_running - proving.list_running_processes(described),
    )
    return Exit.INTERRUPTED if report.is_interrupted else choose_exit_code(report)


class _ProofRequest(NamedTuple):
    """The options of the proof. The first four concern the kills under load."""

    rate: float
    seconds: float | None
    is_explicit: bool
    causes: Collection[Diagnosis]  # that are or were a risk
    tolerated_hold: float  # seconds: a visibility timeout that the diagnosis lists only as a limit


@dataclass
class _Results:
    """What the proof has found so far. It outlives an interrupt."""

    points: list[CrashPoint] = field(default_factory=list)
    rows: list[CrashRow] = field(default_factory=list)
    proofs: list[Proof] = field(default_factory=list)
    notes: list[Fact] = field(default_factory=list)

    def sort_rows(self) -> tuple[CrashRow, ...]:
        """Return the rows in the order of the request's tasks and steps, rather than as they were made."""
        return tuple(sorted(self.rows, key=lambda row: [BASELINE, *self.points].index(row.point)))


def _run_proof(system: System, request: _ProofRequest, folder: Path, results: _Results) -> None:
    settings = Settings.load()
    settings = replace(settings, var_dir=settings.var_dir.resolve())  # child processes start in another folder
    history_folder = fault_history.create(settings.var_dir, system.file)
    for message in rollback.replay(history_folder, experiments=False):
        click.echo(message)
    with interrupt_on_signals(), lock_faults(history_folder):
        try:
            restarter = Restarter(system, history_folder)
            proof = CrashProof(system, settings, restarter, tolerated_hold=request.tolerated_hold)
            has_table = bool(find_instances(system)) and _crash_each_step(proof, restarter, results)
        except (SuiteError, OSError) as exc:
            results.notes.append(Fact.of("proof_aborted", why=str(exc)))
            return
        if request.is_explicit or not has_table:
            variables = FaultScope(settings, system.file.resolve()).environment
            _kill_under_load(system, request, Sandbox(history_folder, settings, variables=variables), folder, results)


def _crash_each_step(proof: CrashProof, restarter: Restarter, results: _Results) -> bool:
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


def _make_crashes(proof: CrashProof, results: _Results) -> None:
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
        click.echo(f"[{number}/{len(points)}] {crash_table.format_point(point)}: ", nl=False)
        results.rows.append(proof.crash(point))
        click.echo(crash_table.format_outcome(results.rows[-1]))


def _kill_under_load(system: System, request: _ProofRequest, sandbox: Sandbox, folder: Path, results: _Results) -> None:
    workers = read_current_workers(system)
    steps = proving.plan_proof(system, workers, request.causes)
    if not any(step.trial in (Trial.WORKER_KILL, Trial.CHILD_KILL) for step in steps):
        results.notes.append(Fact("no_worker_process"))
    elif not results.rows and not results.notes:  # the file names only a pool process
        results.notes.append(Fact.of("no_pauses", node=workers[0].node))
    seconds = request.seconds or proving.choose_load_duration(request.rate)
    settle = proving.choose_settle_time(system, workers)
    _announce_plan(steps, request.rate, seconds, settle)
    load = proving.make_load(request.rate, seconds, settle)
    for trial, fault in steps:
        title = _("carga sin ningún fallo") if trial is Trial.BASELINE else fault.title
        click.echo(_("{name}: {title}…", name=fault.name, title=title))
        results.proofs.append(
            proving.summarize_proof(trial, run_fault(fault, load, sandbox, folder / fault.name), folder)
        )
        click.echo(f"  {render.format_proof(results.proofs[-1])}")


def _report_processes(restarted: Iterable[tuple[str, int]], dead: Iterable[str]) -> None:
    for name, pid in sorted(restarted):
        click.echo(
            _(
                "«{name}» se ejecuta ahora en segundo plano, con el PID {pid}. Deténgalo con «kill {pid}» antes de "
                "arrancar el suyo.",
                name=name,
                pid=pid,
            )
        )
    for name in sorted(dead):
        click.echo(_("«{name}» ya no está en marcha: revise su registro y arránquelo de nuevo.", name=name))


def _announce_plan(steps: Sequence[proving.ProofStep], rate: float, seconds: float, settle: float) -> None:
    click.echo(
        _(
            "Se ejecutarán: {faults}. Cada uno lleva unas {n} peticiones en {seconds}, y hasta {settle} de espera.",
            faults=", ".join(step.fault.name for step in steps),
            n=count(max(1, round(rate * seconds))),
            seconds=spoken(seconds),
            settle=spoken(settle),
        )
    )


def _save_and_print(report: DiagnosisReport, earlier: DiagnosisReport | None, folder: Path) -> None:
    history.write_report(folder, report)
    files.replace(folder / history.PAGE, render.render_page(report, earlier))
    files.replace(folder / history.JUNIT, render.render_junit(report))
    render.print_text(make_screen(), report, earlier)
    if not report.is_proved and choose_exit_code(report) is Exit.NOT_MET:
        click.echo(_("\nAñada --prove para demostrarlos con fallos reales."))
    click.echo(_("Informe: {path}", path=shorten_path(folder / history.PAGE)))
