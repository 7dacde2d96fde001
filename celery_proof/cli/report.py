"""The part of `report` that renders a stored diagnosis."""

import os
from pathlib import Path

import click

from celery_proof.diagnosis import history
from celery_proof.diagnosis.model import choose_command_exit_code
from celery_proof.diagnosis.report import render
from comun.i18n.language import _
from experimento.cli.options.output import warn_of_wrong_extension
from experimento.exits import Exit
from experimento.output.terminal import make_screen
from experimento.reports import formats
from experimento.runs import records


def report_diagnosis(
    run: Path | None, runs: Path, form: str, out: Path | None, *, is_required: bool, has_requirements: bool
) -> Exit | None:
    """Render a diagnosis, and return the exit code that `diagnose` had; None if the user means a load."""
    folder = _find_diagnosis(run, runs, is_required=is_required)
    if folder is None:
        return None
    if has_requirements:
        raise click.UsageError(_("--require y --outage juzgan una ejecución con carga, y no un diagnóstico."))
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


def _find_diagnosis(run: Path | None, runs: Path, *, is_required: bool) -> Path | None:
    """Return the folder of the diagnosis to render. Without a folder, the last load comes first."""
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
