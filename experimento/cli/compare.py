"""`python -m experimento compare`: compare two runs, two groups of runs, or a folder of runs over time."""

import sys
from collections.abc import Callable, Mapping, Sequence
from functools import partial
from pathlib import Path

import click

from comun.errors import AccessDenied
from comun.i18n.language import LANGUAGES, N_, _, use_language
from comun.text import clean
from experimento.cli import localized
from experimento.cli.options.output import file_option, format_option, warn_of_wrong_extension
from experimento.cli.options.quantities import Choice
from experimento.comparison import comparability, history_report
from experimento.comparison import report as comparison_report
from experimento.comparison.comparability import Aspect
from experimento.comparison.folder import read_history
from experimento.comparison.history import MIN_HISTORY, get_latest_changes
from experimento.comparison.repetition import MIN_RUNS, compare_runs
from experimento.comparison.two_runs import Change, compare_two_runs, find_undecided
from experimento.exits import Exit
from experimento.judgement.measures import measure_run
from experimento.judgement.summary import has_unknowns
from experimento.judgement.wording import explain_partly_read
from experimento.output.terminal import echo, make_painter, measure_width
from experimento.reports import formats as report
from experimento.runs import records, run_folder
from experimento.runs.run_folder import Run

_LONGEST = 4_000  # maximum characters per message
_AFTER = "experimento.after"  # context key: the number of arguments after `--`


class _AspectChoice(Choice):
    """An aspect name in any supported language, so that scripts keep working when the language changes."""

    def convert(self, value: str, param: click.Parameter | None, ctx: click.Context | None) -> str:
        for language in LANGUAGES:
            with use_language(language):
                known = {aspect.text: aspect.value for aspect in Aspect}
            if value in known:
                return known[value]
        return super().convert(value, param, ctx)


class _TwoSidedCommand(localized.Command):
    """A command that records how many arguments follow `--`, because click drops the separator."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        if "--" in args:
            ctx.meta[_AFTER] = len(args) - args.index("--") - 1
        return super().parse_args(ctx, args)


@localized.command(
    cls=_TwoSidedCommand,
    help=N_("""Compara dos ejecuciones, A y B, o varias por lado: disponibilidad y cada percentil, por salto.

    Con una ejecución por lado, señala las diferencias que el muestreo no explica, pero no las califica de peores,
    porque se desconoce la variación entre ejecuciones. Con tres o más por lado, o dos carpetas que las contengan, cada
    ejecución cuenta como una observación y el cambio se juzga.

    Con una sola carpeta de ocho ejecuciones o más, indica en qué ejecución y commit mejoró o empeoró cada medida.
    Excluye y enumera las que no son comparables con la última.

    Entre ejecuciones del mismo sistema, en 19 de cada 20 comparaciones no aparece ningún cambio. Una petición sin
    respuesta cuenta con latencia infinita (∞).

    \b
    Ejemplos:
      python -m experimento compare runs/20241118-101500-antes runs/latest
      python -m experimento compare A1 A2 A3 -- B1 B2 B3
      python -m experimento compare --changed código antes/ despues/
      python -m experimento compare runs/
      python -m experimento compare antes/ despues/ --format markdown --out cambio.md

    Termina con 0 si nada empeora y con 1 si algo empeora (tres o más por lado, o una carpeta).

    Termina con 2 si dos ejecuciones sueltas difieren en la disponibilidad del servicio o en algún tiempo. También si no
    se pueden comparar la disponibilidad del servicio, el p50 o el p99: hay muy pocas peticiones independientes, o el
    percentil es ∞ en un solo lado.

    Termina con 4, sin comparar, si difieren la carga, los ajustes, el código o la máquina y no se declara con
    --changed, o si una carpeta tiene menos de ocho ejecuciones comparables.
    """),
)
@localized.argument("runs", metavar="A... [--] B...", type=click.Path(path_type=Path), nargs=-1, required=True)
@format_option(comparison_report.FORMATS)
@localized.option(
    "--changed",
    multiple=True,
    type=_AspectChoice([aspect.text for aspect in Aspect]),
    help=N_("Aspecto cambiado adrede entre A y B: se informa, pero no impide comparar. Se puede repetir."),
)
@localized.option(
    "--anyway", is_flag=True, help=N_("Compara aunque difiera cualquier aspecto; las diferencias se informan.")
)
@localized.option(
    "--all", "shows_all", is_flag=True, help=N_("En una terminal, muestra también las cifras que no difieren.")
)
@file_option(comparison_report.FORMATS)
@click.pass_context
def command(
    ctx: click.Context,
    *,
    runs: tuple[Path, ...],
    form: str,
    changed: tuple[str, ...],
    anyway: bool,
    out: Path | None,
    shows_all: bool = False,
) -> Exit:
    allowed = set(Aspect) if anyway else {Aspect(item) for item in changed}
    if len(runs) == 1 and len(history := _expand_folders(runs)) > 1:
        return _report_history(history, allowed, form, out)
    if len(runs) == 1:
        raise click.UsageError(_("{path}: no hay dos ejecuciones que comparar.", path=runs[0]))
    split = len(runs) - ctx.meta.get(_AFTER, len(runs) // 2)
    before = _expand_folders(runs[:split])
    after = _expand_folders(runs[split:])
    if _AFTER not in ctx.meta and len(runs) != 2:
        raise click.UsageError(_("Separe los dos lados con --: compare A1 A2 A3 -- B1 B2 B3."))
    single = len(before) == len(after) == 1
    if not single and min(len(before), len(after)) < MIN_RUNS:
        raise click.UsageError(_("Hace falta una ejecución por lado, o al menos {n} por lado.", n=MIN_RUNS))
    sides = [[run_folder.read_run(path) for path in side] for side in (before, after)]
    all_runs = [run for side in sides for run in side]
    if denied := [run.name for run in all_runs if records.is_denied(run.records)]:
        raise AccessDenied(_("Se denegaron todas las peticiones (401 o 403) en: {names}.", names=", ".join(denied)))
    blocking = _report_differences(all_runs) - allowed
    if blocking:
        _suggest_overrides(blocking)
        return Exit.INCOMPARABLE
    measured = [[measure_run(run) for run in side] for side in sides]
    name_a, name_b = [", ".join(run.name for run in side) for side in (before, after)]
    samples_before, samples_after = map(list, measured)
    figures = (
        compare_two_runs(samples_before[0], samples_after[0]) if single else compare_runs(samples_before, samples_after)
    )
    is_cut = _warn_abandoned(all_runs)
    _warn_partly_read(all_runs)
    folds = out is None and sys.stdout.isatty() and not shows_all
    formats = comparison_report.FORMATS | {"text": partial(comparison_report.render_text, folds=folds)}
    _write_report(formats, form, out, name_a, name_b, figures)
    if names := [run.name for run in all_runs if has_unknowns(run)]:
        message = _(
            "No concluyente: de algunas peticiones no se sabe cómo o cuándo terminaron en {names}.",
            names=", ".join(names),
        )
        echo(clean(message, _LONGEST), err=True)
        return Exit.INCONCLUSIVE
    if any(figure.change is Change.WORSE for figure in figures):
        return Exit.NOT_MET
    all_have_requests = all(len(sample.intended) for sample in (*samples_before, *samples_after))
    is_empty = not figures or not all_have_requests
    differs = any(figure.change is Change.SHIFTED and figure.subject != "reported" for figure in figures)
    return Exit.INCONCLUSIVE if differs or is_empty or find_undecided(figures) or is_cut else Exit.MET


def _report_history(paths: Sequence[Path], changed: set[Aspect], form: str, out: Path | None) -> Exit:
    runs, changes = read_history(paths, changed | {Aspect.CODE})
    _warn_unknown(runs)
    if not changes:
        message = _("Hacen falta al menos {n} ejecuciones comparables, y hay {found}.", n=MIN_HISTORY, found=len(runs))
        echo(message, err=True)
        return Exit.INCOMPARABLE
    _write_report(history_report.FORMATS, form, out, runs, changes)
    return Exit.NOT_MET if Change.WORSE in get_latest_changes(changes).values() else Exit.MET


def _write_report(formats: Mapping[str, Callable[..., str]], form: str, out: Path | None, *arguments: object) -> None:
    """Write the report to `out`, or to stdout (in colour for the text format)."""
    if out is not None:
        report.write_report(out, formats[form](*arguments))
        warn_of_wrong_extension(out, form, formats)
    else:
        click.echo(formats[form](*arguments, *([make_painter(), measure_width()] if form == "text" else [])), nl=False)


def _report_differences(runs: Sequence[Run]) -> set[Aspect]:
    """Print the known and possible differences between the runs' conditions; return the aspects that differ."""
    differences = comparability.find_differences(runs)
    for aspect, values in differences.items():
        echo(clean(f"{aspect.differs}: {'; '.join(values)}.", _LONGEST), err=True)
    _warn_unknown(runs)
    return set(differences)


def _warn_partly_read(runs: Sequence[Run]) -> None:
    if partly_read := sum(bool(record.partly_read) for run in runs for record in run.records):
        echo(_("Aviso: {warning}", warning=explain_partly_read(partly_read)), err=True)


def _warn_abandoned(runs: Sequence[Run]) -> bool:
    """Warn about aborted runs, whose in-flight requests (possibly hung) have no record. Return whether any exist."""
    if names := [run.name for run in runs if run.plan.get("abandoned")]:
        message = _(
            "La carga no ha llegado a su final, y faltan las peticiones en curso: {names}.", names=", ".join(names)
        )
        echo(clean(message, _LONGEST), err=True)
    return bool(names)


def _warn_unknown(runs: Sequence[Run]) -> None:
    if unknown := comparability.find_unrecorded(runs):
        parts = "; ".join(
            aspect.text if len(names) == len(runs) else f"{aspect.text} ({', '.join(names)})"
            for aspect, names in unknown.items()
        )
        echo(clean(_("Sin comprobar, porque no consta del todo: {parts}.", parts=parts), _LONGEST), err=True)


def _suggest_overrides(blocking: set[Aspect]) -> None:
    options = " ".join(f"--changed {aspect.text}" for aspect in Aspect if aspect in blocking)
    message = _("No se comparan. Si eso se cambió adrede: {options}. De todos modos: --anyway", options=options)
    echo(message, err=True)


def _expand_folders(paths: tuple[Path, ...]) -> list[Path]:
    """Return the run folders, replacing a folder of runs with the runs inside it. Raises UnreadableRun."""
    folders: list[Path] = []
    for folder in map(records.find_folder, paths):
        inside = {path.parent.resolve() for path in folder.glob("*/records*.jsonl")}
        folders += [folder] if any(folder.glob("records*.jsonl")) or not inside else sorted(inside)
    return folders
