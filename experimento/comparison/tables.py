"""Build the tables of the before-and-after page, which have a column for each side."""

from collections.abc import Callable, Iterator, Mapping, Sequence
from math import isfinite
from typing import Any, Literal

from comun.i18n.figures import count, percent
from comun.i18n.language import _
from experimento.comparison import report
from experimento.comparison.caveats import SIDE_TITLES, label_notes
from experimento.comparison.conclusion import label_figure
from experimento.comparison.judged import JudgedRun, JudgedSides, pick_worst_run
from experimento.comparison.opening import Row, list_requirement_rows, quote
from experimento.comparison.statements import format_share
from experimento.comparison.tail import measure_ranks
from experimento.comparison.two_runs import Change, Figure, extract_columns
from experimento.judgement import wording
from experimento.judgement.timeline import compute_served_percentiles
from experimento.output.document import (
    Details,
    Document,
    Emphasis,
    Facts,
    Marked,
    Paragraph,
    Section,
    Styled,
    Table,
    Text,
    join,
)
from experimento.reports.detection import list_measured_rows
from experimento.reports.provenance import describe_tested, list_provenance_rows
from experimento.reports.run_report import EXIT_TONES
from experimento.runs.latency import CLIENT_STAGES
from experimento.stats.formatting import format_duration


def tabulate_faults(tests: Sequence[JudgedSides]) -> Table:
    """Return each fault's verdict, with its requirements under it."""
    rows: list[Row] = []
    for test in tests:
        worst_runs = map(pick_worst_run, test.sides)
        verdicts = [Styled(Marked(EXIT_TONES[run.exit], run.verdict), bold=True) for run in worst_runs]
        rows += [
            [Styled(quote(test.fault_name), bold=True), *verdicts],
            *list_requirement_rows(test.requirements, test.sides),
        ]
    return _tabulate(_("Fallo"), rows)


def tabulate_requirements(test: JudgedSides) -> Table:
    """Return one fault's requirements, and the availabilities of the whole load if those can be compared."""
    rows = list_requirement_rows(test.requirements, test.sides)
    if test.has_load and test.has_comparable_wholes:
        rows.append(_build_share_row(test, "service"))
        rows += [_build_share_row(test, "reported")] if test.has_answers else []
    return _tabulate(_("Requisito o cifra"), rows)


def _build_share_row(test: JudgedSides, subject: Literal["service", "reported"]) -> Row:
    def format_cell(judged: JudgedRun) -> str:
        share = judged.summary[subject]
        if not share or share["good"] is None:
            return "—"
        has_room_for_counts = len(test.before) == 1
        is_served = subject == "service"
        if has_room_for_counts:
            return format_share(share["good"], share["total"], is_served=is_served)
        return percent(wording.round_service_ratio(judged.summary) if is_served else share["ratio"])

    return _build_row(label_figure((subject, None)), test, format_cell)


def build_latency_section(test: JudgedSides) -> Section:
    """Return the section of response times. It is empty if the runs have none."""
    rows = [row for stage in CLIENT_STAGES for row in _iter_latency_rows(test, stage)]
    notes = [
        _(
            "La mitad de las peticiones tarda como mucho el p50, y 99 de cada 100, el p99. "
            "Sin respuesta, el tiempo es ∞."
        )
    ]
    if any(_shows_served(test, stage) for stage in CLIENT_STAGES):
        notes.append(_("Los tiempos de las servidas no se juzgan: también bajan si las más lentas fallan."))
    if len(test.before) == 1:
        notes.append(_("Entre dos ejecuciones sueltas, una diferencia de tiempo también puede deberse a la máquina."))
    if any(judged.run.plan.get("surplus_checks") for judged in test.runs):
        rows.append([*_build_row(_("Consultas añadidas por reintentos u otros clientes"), test, _format_surplus), ""])
    latency_notes = label_notes(test, lambda judged: [wording.join_latency_notes(judged.summary)])
    blocks: Document = [
        Table([_("Cifra"), *map(_, SIDE_TITLES), _("Diferencia")], rows, is_prose=True),
        Paragraph([*map(quote, latency_notes)], Emphasis.WARNING),
        Paragraph([" ".join(notes)], Emphasis.NOTE),
    ]
    return Section(add_fault_name(test, _("Tiempos de respuesta")), blocks if rows else [])


def _iter_latency_rows(test: JudgedSides, stage: str) -> Iterator[Row]:
    """Yield a stage's main percentiles and, if failures make any infinite, those of the served requests."""
    for figure in report.select_main_percentiles(test.figures, stage):
        has_changed = figure.change.is_real and test.has_comparable_wholes
        if figure.rank in ("p50", "p99") or has_changed:  # a stand-in is only worth a row if it changed
            yield _build_latency_row(test, figure)
    if _shows_served(test, stage):
        yield from (_build_served_row(test, stage, rank) for rank in ("p50", "p99"))


def _shows_served(test: JudgedSides, stage: str) -> bool:
    """Return whether any run has an infinite p99, and any run served requests that can be shown instead."""
    latencies = [judged.summary["latency"][stage] for judged in test.runs]
    is_infinite = any(latency["unanswered"] and latency["p99"] is None for latency in latencies)
    return is_infinite and any(compute_served_percentiles(judged.measures, stage) for judged in test.runs)


def _build_served_row(test: JudgedSides, stage: str, rank: str) -> Row:
    def format_latency(judged: JudgedRun) -> str:
        return format_duration(compute_served_percentiles(judged.measures, stage).get(rank))

    title = label_figure((stage, _("{rank} de las servidas", rank=rank)), test.after[0].measures.request)
    return [*_build_row(title, test, format_latency), ""]


def _build_latency_row(test: JudgedSides, figure: Figure) -> Row:
    def format_latency(judged: JudgedRun) -> str:
        percentiles: Mapping[str, Any] = judged.summary["latency"].get(figure.subject, {})
        rank = str(figure.rank)
        if percentiles.get("unanswered") is None:  # the stage was not timed
            return "—"
        if rank in percentiles:
            return wording.format_latency(percentiles[rank])
        _shares, times = extract_columns(judged.measures)  # a summary has no p85, which may stand in for the p99
        return format_duration(measure_ranks(times[figure.subject])[rank])

    change = figure.after - figure.before
    difference = report.format_difference(figure, change) if isfinite(change) else "—"
    if figure.change is Change.NONE:
        difference = _("{difference} (puede ser azar)", difference=difference)
    elif figure.change is Change.UNKNOWN and isfinite(change):
        difference = _("{difference} (pocos datos)", difference=difference)
    title = label_figure((figure.subject, figure.rank), figure.request)
    return [*_build_row(title, test, format_latency), difference]


def _format_surplus(judged: JudgedRun) -> str:
    """A run stores no surplus of 0. Neither does one that could not count: an old one, or one of a remote suite."""
    plan = judged.run.plan
    was_counted = "surplus_checks" in plan or "code" in plan.get("made_with", {})
    return count(plan.get("surplus_checks", 0)) if was_counted else "—"


def _join_facts(by_run: Sequence[str]) -> str:
    """Return the value that all runs of a side share, or else that of each run, in the order of their names."""
    return by_run[0] if len(set(by_run)) == 1 else " | ".join(by_run)


def build_conditions_section(test: JudgedSides) -> Section:
    """Return the section of how the runs were made: first what differs, and then what they share."""
    facts_by_side = [[_collect_facts(judged) for judged in side] for side in test.sides]
    titles = dict.fromkeys(title for side in facts_by_side for facts in side for title in facts)
    rows: list[Row] = []
    shared: list[tuple[Text, Text]] = []
    for title in titles:
        before, after = (_join_facts([facts.get(title, "—") for facts in side]) for side in facts_by_side)
        if before == after:
            shared.append((title, quote(before)))
        else:
            rows.append([title, quote(before), quote(after)])
    blocks: Document = [
        _tabulate(_("Dato"), rows),
        Section(_("Igual antes y después"), [Facts(shared)]),
        *(
            [Details(_("Todas las cifras"), report.build_all_figures(test.figures))]
            if test.has_load or test.figures
            else []
        ),
    ]
    return Section(add_fault_name(test, _("Las ejecuciones")), blocks)


def _collect_facts(judged: JudgedRun) -> dict[str, str]:
    facts = {_("Nombre"): judged.summary["name"], **dict(list_measured_rows(judged.summary))}
    if tested := describe_tested(judged.run.plan.get("made_with", {})):
        facts[_("Qué se probó")] = ". ".join(tested)
    if judged.fault and "recovery" not in judged.fault.get("unmeasured", ()):
        facts[_("Recuperación, desde que se deshace el fallo")] = format_duration(judged.fault.get("recovery"))
    facts |= dict(list_provenance_rows(judged.summary["run"]))
    for title in (_("Código"), _("Código de los roles"), _("Código de ajustes y servicios")):
        facts.pop(title, None)  # "what changed" says it without digests
    if "experiment" in judged.run.plan:  # they are the suite's, and would pass for that system's
        facts.pop(_("Versiones"), None)
    if tested:  # it has the settings that matter, without the ports and folders of a temporary suite
        facts.pop(_("Ajustes cambiados"), None)
    return facts


def add_fault_name(test: JudgedSides, text: str) -> Text:
    """Return a text such as "broker-kill · Response times"; without a fault, only the text."""
    return quote(f"{test.fault_name} · {text}" if test.fault_name else text)


def _build_row(title: Text, test: JudgedSides, format_cell: Callable[[JudgedRun], Text]) -> Row:
    """Return a row with the value of every run, since a mean could hide a bad one."""
    return [title, *(join("; ", map(format_cell, side)) for side in test.sides)]


def _tabulate(title: str, rows: Sequence[Row]) -> Table:
    return Table([title, *map(_, SIDE_TITLES)], rows, is_prose=True)
