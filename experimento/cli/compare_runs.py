"""The work of `compare`: read the runs, warn of what weakens their comparison, and write it."""

import json
import sys
from collections.abc import Callable, Collection, Mapping, Sequence
from functools import partial
from pathlib import Path

import click

from comun import files
from comun.errors import AccessDenied, ConfigurationError
from comun.i18n import language
from comun.i18n.language import _
from comun.inputs.text_reader import decode_line
from comun.quoting import join_masked
from comun.reasons import reason
from comun.text import clean
from experimento.cli.localized import was_given
from experimento.cli.options.output import warn_of_wrong_extension
from experimento.comparison import comparability, history_report
from experimento.comparison import report as comparison_report
from experimento.comparison.aspects import Aspect
from experimento.comparison.differences import list_uncompared_request_parts
from experimento.comparison.folder import read_history
from experimento.comparison.history import MIN_HISTORY, get_latest_changes
from experimento.comparison.judged import JudgedSides, judge_sides
from experimento.comparison.page import render_page, summarize_page
from experimento.comparison.repetition import MIN_RUNS
from experimento.comparison.sides import NO_FAULT, RunComparison, compare_folders, find_runs_by_fault
from experimento.comparison.statements import describe_injection
from experimento.comparison.two_runs import Change, find_undecided
from experimento.exits import Exit
from experimento.faults.catalogue import build_suite_faults
from experimento.garbage import pause_garbage_collection
from experimento.judgement.accounting import account_for_checks
from experimento.judgement.logged_values import has_doubtful_values
from experimento.judgement.summary import has_unknowns
from experimento.judgement.wording import explain_partly_read
from experimento.output.terminal import echo, make_painter, measure_width, shorten_path
from experimento.reports import formats as report
from experimento.runs import records
from experimento.runs.run_folder import Run

_LONGEST = 4_000  # maximum characters per message
_FORMATS = (*comparison_report.FORMATS, "html")
_PAGE = "compare.html"
PageRenderer = Callable[[Sequence[JudgedSides]], str]


@pause_garbage_collection()
def compare_runs(
    *,
    runs: tuple[Path, ...],
    after_separator: int | None,  # how many of them follow `--`
    form: str,
    changed: tuple[str, ...],
    anyway: bool,
    out: Path | None,
    shows_all: bool,
    title: str,
) -> Exit:
    allowed = set(Aspect) if anyway else {Aspect(item) for item in changed}
    if len(runs) == 1:
        return _report_history(runs[0], allowed, form, out)
    split = len(runs) - (len(runs) // 2 if after_separator is None else after_separator)
    before = find_runs_by_fault(runs[:split])
    after = find_runs_by_fault(runs[split:])
    if after_separator is None and len(runs) != 2:
        raise click.UsageError(_("Separe los dos lados con --: compare A1 A2 A3 -- B1 B2 B3."))
    comparisons = _compare_common_faults(before, after)
    omission = _warn_omitted({*before, *after} - {comparison.fault_name for comparison in comparisons})
    if not comparisons:
        return Exit.INCOMPARABLE
    all_runs = [run for comparison in comparisons for run in comparison.runs]
    if denied := [run.name for run in all_runs if records.is_denied(run.records)]:
        raise AccessDenied(_("Se denegaron todas las peticiones (401 o 403) en: {names}.", names=", ".join(denied)))
    if blocking := _report_differences(comparisons) - allowed:
        if form != "json":  # the panel shows these messages, and has a button instead of options
            _suggest_overrides(blocking)
        return Exit.INCOMPARABLE
    is_cut = _warn_abandoned(all_runs)
    _warn_partly_read(all_runs)
    _warn_broken(all_runs)

    title = decode_line(title.encode(errors="surrogateescape"))  # a terminal may send Windows-1252
    render_html = partial(
        render_page, omission=omission, command=_spell_command(), title=title, is_test_declared=Aspect.LOAD in changed
    )
    if form == "text" and out is None:
        _print_with_page(comparisons, render_html, runs[-1], shows_all=shows_all)
    elif form == "html":
        _write_report(render_html(_judge_all(comparisons)), form, out)
    else:
        _write_report(_render(comparisons, form), form, out)
    codes = {_decide_exit(comparison) for comparison in comparisons}
    if Exit.NOT_MET in codes:
        return Exit.NOT_MET
    return Exit.INCONCLUSIVE if Exit.INCONCLUSIVE in codes or is_cut or omission else Exit.MET


def _compare_common_faults(before: Mapping[str, list[Path]], after: Mapping[str, list[Path]]) -> list[RunComparison]:
    common = [fault for fault in after if after[fault] and before.get(fault)]
    sizes = [(len(before[fault]), len(after[fault])) for fault in common]
    has_too_few = any(pair != (1, 1) and min(pair) < MIN_RUNS for pair in sizes)
    if has_too_few or not (before and after):
        raise click.UsageError(_("Hace falta una ejecución por lado, o al menos {n} por lado.", n=MIN_RUNS))
    return [compare_folders(fault, before[fault], after[fault]) for fault in common]


def _print_with_page(
    comparisons: Sequence[RunComparison], render_html: PageRenderer, last_path: Path, *, shows_all: bool
) -> None:
    """Write the page and print the tables. In a pipe, even with `2>&1`, the conclusion stays the last line."""
    is_terminal = sys.stdout.isatty()
    notice = _save_page(comparisons, render_html, records.find_folder(last_path) / _PAGE)
    has_load = not all(run.plan.get("no_load") for comparison in comparisons for run in comparison.runs)
    if not (has_load or any(comparison.figures for comparison in comparisons)):
        click.echo(notice)  # the tables are about requests and measures
        return
    if not is_terminal:
        click.echo(notice, err=True)
    folds = is_terminal and not shows_all
    render = partial(comparison_report.render_text, paint=make_painter(), width=measure_width(), folds=folds)
    click.echo("\n".join(_render_one(render, comparison) for comparison in comparisons), nl=False)
    if is_terminal:
        echo(f"\n{notice}", err=True)


def _save_page(comparisons: Sequence[RunComparison], render_html: PageRenderer, path: Path) -> str:
    """Write the page. Return its gist and its path, or why it is missing: the comparison stands without it."""
    try:
        judged = _judge_all(comparisons)
        files.replace(path, render_html(judged))
    except OSError as exc:
        return _(
            "Aviso: no se pudo escribir {path} ({why}). Elija otro lugar con --out compare.html",
            path=shorten_path(path),
            why=reason(exc),
        )
    except ConfigurationError as exc:  # a stored requirement that this release cannot read
        return _("Aviso: {warning}", warning=exc)
    location = _("Página del antes y el después: {path}", path=shorten_path(path))
    return "\n".join([*summarize_page(judged), location])


def _judge_all(comparisons: Sequence[RunComparison]) -> list[JudgedSides]:
    return [judge_sides(comparison, _describe_fault(comparison)) for comparison in comparisons]


def _describe_fault(comparison: RunComparison) -> str:
    """Return what a fault does: the command that the file gave, or the title of a built-in fault; "" if unknown."""
    plan = comparison.runs[-1].plan
    name = plan["fault"]["name"] if "fault" in plan else comparison.fault_name
    if command := describe_injection(plan, name):
        return command
    is_built_in = "fault" in plan or "experiment" not in plan
    fault = build_suite_faults([name.rpartition("-")[0]]).get(name) if name and is_built_in else None
    return fault.title if fault else ""


def _spell_command() -> str:
    return f"{language.command()} {join_masked(*sys.argv[1:])}"


def _render_one(render: Callable[..., str], comparison: RunComparison) -> str:
    return render(*comparison.names, comparison.figures, plan=comparison.runs[-1].plan)


def _render(comparisons: Sequence[RunComparison], form: str) -> str:
    render = comparison_report.FORMATS[form]
    texts = {comparison.fault_name: _render_one(render, comparison) for comparison in comparisons}
    if form == "json" and list(texts) != [NO_FAULT]:
        return json.dumps({"faults": {fault: json.loads(text) for fault, text in texts.items()}}, indent=1) + "\n"
    return "\n".join(texts.values())


def _decide_exit(comparison: RunComparison) -> Exit:
    figures = comparison.figures
    if names := [run.name for run in comparison.runs if has_unknowns(run)]:
        message = _(
            "No concluyente: de algunas peticiones no se sabe cómo o cuándo terminaron en {names}.",
            names=", ".join(names),
        )
        echo(clean(message, _LONGEST), err=True)
        return Exit.INCONCLUSIVE
    if names := [run.name for run in comparison.runs if has_doubtful_values(run)]:
        message = _("No concluyente: faltan valores, o no se pueden leer, en {names}.", names=", ".join(names))
        echo(clean(message, _LONGEST), err=True)
        return Exit.INCONCLUSIVE
    if any(figure.change is Change.WORSE for figure in figures):
        return Exit.NOT_MET
    all_have_requests = all(run.counted or run.plan.get("no_load") for run in comparison.runs)
    is_empty = not figures or not all_have_requests
    differs = any(figure.change is Change.SHIFTED and figure.subject != "reported" for figure in figures)
    return Exit.INCONCLUSIVE if differs or is_empty or find_undecided(figures) else Exit.MET


def _report_history(folder: Path, changed: set[Aspect], form: str, out: Path | None) -> Exit:
    paths = find_runs_by_fault([folder]).get(NO_FAULT, [])
    if len(paths) < 2:
        raise click.UsageError(_("{path}: no hay dos ejecuciones que comparar.", path=folder))
    if form == "html":  # a history has no page
        if was_given("form"):
            raise click.UsageError(_("La página necesita dos lados: compare ANTES DESPUÉS."))
        form = "text"  # only the extension of --out asked for it, and gets a warning
    runs, changes = read_history(paths, changed | {Aspect.CODE})
    _warn_unknown(runs)
    if not changes:
        message = _("Hacen falta al menos {n} ejecuciones comparables, y hay {found}.", n=MIN_HISTORY, found=len(runs))
        echo(message, err=True)
        return Exit.INCOMPARABLE
    if form == "text" and out is None:
        click.echo(history_report.render_text(runs, changes, make_painter(), measure_width()), nl=False)
    else:
        _write_report(history_report.FORMATS[form](runs, changes), form, out, history_report.FORMATS)
    return Exit.NOT_MET if Change.WORSE in get_latest_changes(changes).values() else Exit.MET


def _write_report(text: str, form: str, out: Path | None, formats: Collection[str] = _FORMATS) -> None:
    if out is None:
        click.echo(text, nl=False)
    else:
        report.write_report(out, text)
        warn_of_wrong_extension(out, form, formats)


def _report_differences(comparisons: Sequence[RunComparison]) -> set[Aspect]:
    """Print the known and possible differences between the runs' conditions; return the aspects that differ."""
    aspect_by_line = {
        f"{aspect.differs}: {'; '.join(values)}.": aspect
        for comparison in comparisons
        for aspect, values in comparability.find_differences(comparison.runs).items()
    }
    for line in aspect_by_line:
        echo(clean(line, _LONGEST), err=True)
    _warn_unknown([run for comparison in comparisons for run in comparison.runs])
    return set(aspect_by_line.values())


def _warn_omitted(faults: Collection[str]) -> str:
    """Warn about the faults that only one side ran, and return the warning."""
    if not faults:
        return ""
    names = ", ".join(fault or _("la carga sin fallos") for fault in sorted(faults))
    warning = clean(_("Sin comparar, porque falta su ejecución en algún lado: {names}.", names=names), _LONGEST)
    echo(warning, err=True)
    return warning


def _warn_broken(runs: Sequence[Run]) -> None:
    for run in runs:
        accounting = account_for_checks(run)
        if accounting and not accounting["clean"]:
            echo(_("Aviso: la contabilidad de {name} no cuadra; vea su informe.", name=clean(run.name)), err=True)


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
    if names := ", ".join(list_uncompared_request_parts(runs)):
        warning = _("Sin una clave común (VAR_DIR/digest.key), solo se comparan los nombres en {names}.", names=names)
        echo(clean(warning, _LONGEST), err=True)


def _suggest_overrides(blocking: set[Aspect]) -> None:
    options = " ".join(f"--changed {aspect.text}" for aspect in Aspect if aspect in blocking)
    message = _("No se comparan. Si eso se cambió adrede: {options}. De todos modos: --anyway", options=options)
    echo(message, err=True)
