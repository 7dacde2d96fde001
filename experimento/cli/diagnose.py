"""`python -m experimento diagnose`: list the risks of a Celery application's settings, and demonstrate them."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from datetime import datetime
from pathlib import Path

import click

from comun import files
from comun.config.durations import spoken
from comun.config.settings import Settings
from comun.i18n.figures import count
from comun.i18n.language import N_, _
from experimento.causes.model import Fact, Trial
from experimento.cli import localized
from experimento.cli.options import common as common_options
from experimento.cli.options import system as system_options
from experimento.cli.options.load import select_typed_options
from experimento.cli.options.quantities import Rate, Seconds
from experimento.diagnosis import history, render
from experimento.diagnosis.inspection import inspect_settings, read_current_workers
from experimento.diagnosis.model import DiagnosisReport, choose_exit_code
from experimento.exits import Exit
from experimento.faults import proof as proving
from experimento.faults.experiment import FaultLoad
from experimento.faults.proof import Proof
from experimento.faults.runner import interrupt_on_signals, run_fault
from experimento.faults.sandbox import Sandbox, lock_faults
from experimento.faults.target import FaultScope
from experimento.output.terminal import make_screen, shorten_path
from experimento.runs import records
from experimento.supervision import fault_history, rollback
from experimento.system.reading import System


@localized.command(
    help=N_("""Lista los riesgos de los ajustes de una aplicación de Celery, con su remedio y su precio.

    Sin --prove solo lee los diarios y el broker. Con --prove envía peticiones y mata con kill -9 los procesos que
    nombra el archivo: no lo use en producción. Tras cambiar un ajuste, muestra el antes y el después.

    Códigos de salida: 0 sin riesgos, 1 con algún riesgo, 2 si falta evidencia.

    \b
    Ejemplos:
      python -m experimento diagnose --experiment experiment.toml
      python -m experimento diagnose --experiment experiment.toml --prove
    """)
)
@system_options.experiment
@localized.option("--prove", is_flag=True, help=N_("Inyecta los fallos que mostrarían cada riesgo."))
@localized.option(
    "--rate",
    type=Rate(),
    default=f"{proving.DEFAULT_RATE:g}/s",
    show_default=True,
    help=N_("Con --prove: peticiones por segundo."),
)
@localized.option(
    "--seconds",
    type=Seconds(1, 3_600),
    help=N_("Con --prove: duración de la carga de cada fallo; por omisión, de 15 a 120\u202fs según el ritmo."),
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
        raise click.UsageError(_("--{option} requiere --prove.", option=name))
    workers = read_current_workers(described)
    report = replace(inspect_settings(described, workers), is_proved=prove)
    earlier = history.read_report(before) if before else history.find_earlier_report(out, report)
    folder = records.make_folder(out.resolve(), _("diagnostico"), datetime.now().astimezone(), is_run=False)
    if not prove:
        _save_and_print(report, earlier, folder)
        return choose_exit_code(report)
    causes = {risk.diagnosis for diagnosis in (report, earlier or report) for risk in diagnosis.risks}
    steps = proving.plan_proof(described, workers, causes)
    if not any(step.trial in (Trial.WORKER_KILL, Trial.CHILD_KILL) for step in steps):
        report = replace(report, notes=(*report.notes, Fact("no_worker_process")))
    seconds, settle = seconds or proving.choose_load_duration(rate), proving.choose_settle_time(described, workers)
    _announce_plan(steps, rate, seconds, settle)
    initial_processes, is_interrupted = set(proving.list_restarted_processes(described, steps)), False
    initially_running = proving.list_running_processes(described)
    try:
        for proof in _run_proof(described, steps, proving.make_load(rate, seconds, settle), folder):
            report = replace(report, proofs=(*report.proofs, proof))
    except KeyboardInterrupt:  # the fault is already undone; the finished ones are worth keeping
        report, is_interrupted = replace(report, notes=(*report.notes, Fact("interrupted"))), True
    click.echo()
    _save_and_print(report, earlier, folder)
    for name, pid in sorted(set(proving.list_restarted_processes(described, steps)) - initial_processes):
        click.echo(
            _(
                "«{name}» se ejecuta ahora en segundo plano, con el PID {pid}. Deténgalo con «kill {pid}» antes de "
                "arrancar el suyo.",
                name=name,
                pid=pid,
            )
        )
    for name in sorted(initially_running - proving.list_running_processes(described)):
        click.echo(_("«{name}» ya no está en marcha: revise su registro y arránquelo de nuevo.", name=name))
    return Exit.INTERRUPTED if is_interrupted else choose_exit_code(report)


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


def _run_proof(system: System, steps: Sequence[proving.ProofStep], load: FaultLoad, folder: Path) -> Iterator[Proof]:
    settings = Settings.load()
    settings = replace(settings, var_dir=settings.var_dir.resolve())  # child processes start in another folder
    history_folder = fault_history.create(settings.var_dir, system.file)
    for message in rollback.replay(history_folder, experiments=False):
        click.echo(message)
    with interrupt_on_signals(), lock_faults(history_folder):
        sandbox = Sandbox(history_folder, settings, variables=FaultScope(settings, system.file.resolve()).environment)
        for trial, fault in steps:
            title = _("carga sin ningún fallo") if trial is Trial.BASELINE else fault.title
            click.echo(_("{name}: {title}…", name=fault.name, title=title))
            proof = proving.summarize_proof(trial, run_fault(fault, load, sandbox, folder / fault.name), folder)
            click.echo(f"  {render.format_proof(proof)}")
            yield proof


def _save_and_print(report: DiagnosisReport, earlier: DiagnosisReport | None, folder: Path) -> None:
    history.write_report(folder, report)
    files.replace(folder / history.PAGE, render.render_page(report, earlier))
    render.print_text(make_screen(), report, earlier)
    if not report.is_proved and choose_exit_code(report) is Exit.NOT_MET:
        click.echo(_("\nAñada --prove para demostrarlos con fallos reales."))
    click.echo(_("Informe: {path}", path=shorten_path(folder / history.PAGE)))
