"""`python -m experimento report`: judge a finished run again from the files in its folder, or render a diagnosis."""

import os
from pathlib import Path

import click

from comun.i18n.language import N_, _
from comun.installation import shell_join
from experimento.cli import localized
from experimento.cli.options import common as common_options
from experimento.cli.options.output import file_option, format_option, warn_of_wrong_extension
from experimento.cli.options.requirements import METRICS, outage, parse_requirements, require
from experimento.exits import Exit
from experimento.output.terminal import echo, make_screen, shorten_path
from experimento.reports import formats
from experimento.reports.judge_folder import explain_changed_verdict, judge_folder, read_stored_verdict
from experimento.reports.run_report import print_report
from experimento.runs import records
from experimento.runs.latency import HOPS
from experimento.stats.outage import DeclaredOutage


@localized.command(
    help=N_("""Vuelve a juzgar una ejecución ya hecha, también con otros requisitos; por omisión, runs/latest.

    Une todos los records*.jsonl de su carpeta y renueva en ella summary.json y report.html. No necesita que la suite
    esté en marcha.

    Con la carpeta de un diagnóstico, o con --diagnosis para el último, muestra ese diagnóstico y termina con el código
    con el que terminó diagnose.

    \b
    Ejemplos:
      python -m experimento report
      python -m experimento report runs/latest --require "service>=99.9%" --require "end_to_end_p99<1s"
      python -m experimento report runs/latest --outage 5s
      python -m experimento report runs/latest --out junit.xml
      python -m experimento report runs/latest --format markdown >> "$GITHUB_STEP_SUMMARY"
      python -m experimento report --diagnosis --out diagnosis.md

    Termina con 0 si cumple, 1 si no cumple, 2 si no es concluyente, 3 si hay peticiones perdidas o duplicadas o la
    evidencia se contradice y 77 si el servicio no dejó entrar a nadie.
    """),
    epilog=METRICS,
)
@localized.argument("run", type=click.Path(path_type=Path), required=False)
@common_options.runs()
@localized.option("--diagnosis", "wants_diagnosis", is_flag=True, help=N_("Muestra el último diagnóstico de diagnose."))
@require
@outage
@format_option(formats.FORMATS)
@file_option(formats.FORMATS)
def command(
    *,
    run: Path | None,
    runs: Path,
    texts: tuple[str, ...],
    outage: DeclaredOutage | None,
    form: str,
    out: Path | None,
    wants_diagnosis: bool,
) -> Exit:
    if run and run.suffix == ".html" and os.path.isfile(run):  # noqa: PTH113 - the path that a command printed
        run = run.parent
    if diagnosis := _find_diagnosis(run, runs, is_required=wants_diagnosis):
        if texts or outage:
            raise click.UsageError(_("--require y --outage juzgan una ejecución con carga, y no un diagnóstico."))
        return _report_diagnosis(diagnosis, form, out)
    folder = _resolve_run_folder(run or runs / "latest")
    plan = records.read_plan(folder)
    required = parse_requirements(texts, (*plan.get("hops", HOPS), *plan.get("declared_hops", ())), with_fault=True)
    stored = read_stored_verdict(folder)
    summary = judge_folder(folder, required, outage)
    if out is not None:
        formats.write_report(out, formats.render(summary, form))
        warn_of_wrong_extension(out, form, formats.FORMATS)
    elif form == "text":
        print_report(summary)
    else:
        click.echo(formats.render(summary, form), nl=False)
    if stored and not outage:
        for line in explain_changed_verdict(stored, summary, has_new_requirements=bool(texts)):
            echo(line, err=True)
    if texts or outage:
        notice = _(
            "El informe guardado tiene ahora este veredicto. Para restaurarlo: python -m experimento report {path}",
            path=shell_join(str(shorten_path(folder))),
        )
        echo(notice, err=True)
    return Exit(summary["exit"])


def _find_diagnosis(run: Path | None, runs: Path, *, is_required: bool) -> Path | None:
    """Return the folder of the diagnosis to render, or None for a run. Without a folder, the last run comes first."""
    if not is_required and os.path.isfile((run or runs / "latest") / records.PLAN):  # noqa: PTH113 - as below
        return None
    from experimento.diagnosis import history  # noqa: PLC0415 a run's report needs no aiohttp, kombu or redis

    if run and os.path.isfile(run / history.DOCUMENT):  # noqa: PTH113 - Path raises for a long name
        return run
    if not is_required and (run or os.path.lexists(runs / "latest")):
        return None
    latest = history.find_latest_folder(run or runs)
    if is_required and not latest:
        raise records.UnreadableRun(
            _("{path}: no tiene ningún diagnóstico; lo crea la orden diagnose", path=run or runs)
        )
    return latest


def _report_diagnosis(folder: Path, form: str, out: Path | None) -> Exit:
    from experimento.diagnosis import history  # noqa: PLC0415 as above
    from experimento.diagnosis.model import choose_command_exit_code  # noqa: PLC0415
    from experimento.diagnosis.report import render  # noqa: PLC0415 as above

    if form not in render.FORMATS:
        message = _("un diagnóstico tiene estos formatos: {formats}", formats=", ".join(render.FORMATS))
        raise click.BadParameter(message, param_hint="--format")
    report = history.read_report(folder)
    earlier = history.find_earlier_report(folder.resolve().parent, report)
    if out is not None:
        formats.write_report(out, render.FORMATS[form](report, earlier))
        warn_of_wrong_extension(out, form, render.FORMATS)
    elif form == "text":
        render.print_text(make_screen(), report, earlier)
    else:
        click.echo(render.FORMATS[form](report, earlier), nl=False)
    return choose_command_exit_code(report)


def _resolve_run_folder(path: Path) -> Path:
    """Return the run at a path, which may also be the folder of `faults run` or of one of its faults."""
    folder = records.find_folder(path)
    if any(folder.glob("records*.jsonl")):
        return folder
    links = list(folder.glob("latest")) or sorted(folder.glob("*/latest"))
    if len(links) > 1:
        choices = ", ".join(str(path / link.parent.name) for link in links)
        raise records.UnreadableRun(
            _("{path} tiene varias ejecuciones; elija una: {choices}", path=path, choices=choices)
        )
    return records.find_folder(links[0]) if links else folder
