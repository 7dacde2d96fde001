"""`python -m experimento report`: judge a finished run again from the files in its folder."""

from pathlib import Path

import click

from comun.i18n.language import N_, _
from experimento.cli import localized
from experimento.cli.options.output import file_option, format_option
from experimento.cli.options.requirements import METRICS, outage, parse_requirements, require
from experimento.exits import Exit
from experimento.output.terminal import make_painter
from experimento.reports import formats
from experimento.reports.judge_folder import judge_folder
from experimento.reports.text import render_text
from experimento.runs import records
from experimento.runs.latency import HOPS
from experimento.runs.records import RUNS
from experimento.stats.outage import DeclaredOutage


@localized.command(
    help=N_("""Vuelve a juzgar una ejecución ya hecha, también con otros requisitos; por omisión, runs/latest.

    Une todos los records*.jsonl de su carpeta y renueva en ella summary.json y report.html. No necesita que la suite
    esté en marcha.

    \b
    Ejemplos:
      python -m experimento report
      python -m experimento report runs/latest --require 'service>=99.9%' --require 'end_to_end_p99<1s'
      python -m experimento report runs/latest --outage 5s
      python -m experimento report runs/latest --out junit.xml
      python -m experimento report runs/latest --format markdown >> "$GITHUB_STEP_SUMMARY"

    Termina con 0 si cumple, 1 si no cumple, 2 si no es concluyente, 3 si hay peticiones perdidas o duplicadas o la
    evidencia se contradice y 77 si el servicio no dejó entrar a nadie.
    """),
    epilog=METRICS,
)
@localized.argument("run", type=click.Path(path_type=Path), required=False)
@localized.option("--runs", type=click.Path(path_type=Path), default=RUNS, envvar="RUNS_DIR", hidden=True)
@require
@outage
@format_option(formats.FORMATS)
@file_option(formats.FORMATS)
def command(
    *, run: Path | None, runs: Path, texts: tuple[str, ...], outage: DeclaredOutage | None, form: str, out: Path | None
) -> Exit:
    folder = _resolve_run_folder(run or runs / "latest")
    plan = records.read_plan(folder)
    required = parse_requirements(texts, (*plan.get("hops", HOPS), *plan.get("declared_hops", ())), with_fault=True)
    summary = judge_folder(folder, required, outage)
    if out is not None:
        formats.write_report(out, formats.render(summary, form))
    else:
        click.echo(render_text(summary, make_painter()) if form == "text" else formats.render(summary, form), nl=False)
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
