"""`python -m experimento report`: judge a finished run again from the files in its folder, or render a diagnosis."""

import os
from pathlib import Path

import click

from comun.i18n.language import N_, _
from comun.installation import shell_join
from experimento.cli import extension, localized
from experimento.cli.options import common as common_options
from experimento.cli.options.output import file_option, format_option, warn_of_wrong_extension
from experimento.cli.options.requirements import METRICS, outage, parse_requirements, require
from experimento.exits import Exit
from experimento.output import MARKUP_FORMATS
from experimento.output.terminal import echo, shorten_path
from experimento.runs import records
from experimento.runs.latency import HOPS
from experimento.stats.outage import DeclaredOutage

FORMATS = ("text", "html", *MARKUP_FORMATS, "junit", "csv", "json")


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
@format_option(FORMATS)
@file_option(FORMATS)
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
    from experimento.reports import formats
    from experimento.reports.judge_folder import explain_changed_verdict, judge_folder, read_stored_verdict
    from experimento.reports.run_report import print_report

    if run and run.suffix == ".html" and os.path.isfile(run):  # noqa: PTH113 - the path that a command printed
        run = run.parent
    is_load = not wants_diagnosis and os.path.isfile((run or runs / "latest") / records.PLAN)  # noqa: PTH113 - likewise
    if not is_load and (report_diagnosis := extension.find_hook("report")):
        code: Exit | None = report_diagnosis(
            run, runs, form, out, is_required=wants_diagnosis, has_requirements=bool(texts or outage)
        )
        if code is not None:
            return code
    elif wants_diagnosis:
        extension.refuse_without_package("--diagnosis")
    folder = _resolve_run_folder(run or runs / "latest")
    plan = records.read_plan(folder)
    hops = (*plan.get("hops", HOPS), *plan.get("declared_hops", ()))
    required = parse_requirements(texts, hops, plan.get("measures", {}), with_fault=True)
    stored = read_stored_verdict(folder)
    summary = judge_folder(folder, required, outage)
    if out is not None:
        formats.write_report(out, formats.render(summary, form))
        warn_of_wrong_extension(out, form, FORMATS)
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
