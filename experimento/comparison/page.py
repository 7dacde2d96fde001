"""Build the page of what a change bought: what was done, the tactic's figure and chart, the verdicts and the edit.

Each run is judged as its own report judges it. `gains.py` decides what the change may be credited with.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import replace
from functools import partial
from itertools import groupby
from math import isfinite
from typing import Any, Literal

from comun.i18n.figures import count, decimal, percent
from comun.i18n.language import N_, _
from experimento.comparison import report
from experimento.comparison.comparability import is_suite_tested
from experimento.comparison.differences import Difference, list_used_entries
from experimento.comparison.gains import Gain, Obstacle, has_better_verdict, list_gains
from experimento.comparison.judged import JudgedRun, JudgedSides, Side, pick_worst_run
from experimento.comparison.opening import Row, build_procedure, label_text, list_requirement_rows, list_usual_answers
from experimento.comparison.statements import (
    count_requests,
    format_share,
    name_monitor,
    state_credit,
    state_figure,
    state_whole_share,
)
from experimento.comparison.tail import measure_ranks
from experimento.comparison.two_runs import Change, Figure, extract_columns
from experimento.exits import Exit
from experimento.judgement import wording
from experimento.judgement.circumstances import doubt_injection
from experimento.judgement.interventions import explain_replaced_receptors
from experimento.judgement.models import Summary
from experimento.judgement.timeline import compute_served_percentiles
from experimento.judgement.unmeasured import get_measured_count
from experimento.output.document import (
    Answer,
    Block,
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
    Tone,
    Untrusted,
    join,
    to_plain,
)
from experimento.reports import page
from experimento.reports.detection import list_measured_rows
from experimento.reports.plots import build_detection_plot
from experimento.reports.provenance import (
    build_edit_section,
    build_hypothesis,
    describe_tested,
    list_code_warnings,
    list_provenance_rows,
)
from experimento.reports.run_report import EXIT_TONES
from experimento.reports.timeline_plot import build_timelines, place_outages
from experimento.reports.value_counts import tabulate_during_faults
from experimento.runs.edits import has_code_beside_roles, list_edits, warn_of_edits_during_load
from experimento.runs.latency import CLIENT_STAGES, PERCENTILES
from experimento.stats.formatting import format_duration
from experimento.stats.metrics import Benefit, Metric
from experimento.stats.verdict import Verdict

_SIDE_TITLES = (N_("Antes"), N_("Después"))
_FAULT_CONDITIONS = {  # what fails a fault although no requirement names it
    "recovery": N_("tarda demasiado en recuperarse"),
    "steady": N_("al final no está como antes"),
    "held": N_("quedan peticiones sin respuesta"),
}
_UNMEASURED = N_("De alguna ejecución no se conoce el resultado de ninguna petición.")
_NARROW_MISS = N_("no es concluyente, porque un requisito falla por tan poco que puede ser azar")
_UNSEEN_RECOVERY = N_("no es concluyente, porque la carga terminó antes de que se viera la recuperación")
_MOST_FILES = 12  # that are named
_quote = partial(Untrusted, limit=1_000)


def render_page(
    tests: Sequence[JudgedSides],
    omission: str = "",
    command: str = "",
    *,
    title: str = "",
    is_test_declared: bool = False,
) -> str:
    """Return the page, with one comparison for each fault.

    `omission` names the faults that could not be compared, and `title` is the author's name for the tactic.
    `is_test_declared` says that the author changed the test on purpose.
    """
    document: list[Block] = [_build_answer(tests, omission, title, is_test_declared=is_test_declared)]
    if len(tests) > 1:
        document += [
            Section(_quote(test.fault_name), [*_build_statement(test), *_build_results(test)]) for test in tests
        ]
    document += map(_build_latencies, tests)
    document += _build_edits(tests[0])
    document += map(_build_conditions, tests)
    subjects = [title, tests[0].after[0].run.plan.get("experiment"), *(test.fault_name for test in tests)]
    name = to_plain(_quote(" · ".join(filter(None, subjects))))
    return page.render_page(document, _("Antes y después"), name, footer=command)


def summarize_page(tests: Sequence[JudgedSides]) -> list[str]:
    """Return the page's first lines, for a terminal: the verdicts, the figures under each fault, and the alarms."""
    lines = [_state_verdicts(tests)]
    for test in tests:
        gains = list_gains(test)
        has_whole_share = gains and test.has_comparable_wholes and gains[0].benefit is not Benefit.DETECTION
        texts = [state_whole_share(test)] if has_whole_share else []
        texts += [state_figure(test, gain) for gain in gains] or [_explain_unmeasured(test)]
        texts += [state_credit(gain) for gain in gains[:1]]
        texts += [*_describe_test_changes(test), *_iter_alarms(test)]
        lines += [to_plain(_add_fault_name(test, text)) for text in dict.fromkeys(texts)]
    return lines


def choose_tone(tests: Sequence[JudgedSides], omission: str = "", *, is_test_declared: bool = False) -> Tone:
    """Return the colour of the page. It is green only if the runs after the change pass, and nothing is in doubt."""
    tone = EXIT_TONES[pick_worst_run([run for test in tests for run in test.after]).exit]
    has_other_test = any(test.differences.of_test for test in tests) and not is_test_declared
    has_alarms = bool(omission) or any(any(_iter_alarms(test)) for test in tests)
    return Tone.UNSURE if tone is Tone.GOOD and (has_other_test or has_alarms) else tone


def shows_commands(tests: Sequence[JudgedSides]) -> bool:
    """Return whether the page quotes a command: the fault's, the monitor's, a service's or one that changed."""
    for test in tests:
        always_shown = ["fault.inject"] if test.fault_name else []
        always_shown += ["monitor.command"] if any(judged.run.observations for judged in test.runs) else []
        keys = {entry["key"] for judged in test.runs for entry in list_used_entries(judged.run)}
        has_services = any(judged.run.plan.get("made_with", {}).get("services") for judged in test.runs)
        if test.differences.has_commands or has_services or not keys.isdisjoint(always_shown):
            return True
    return False


def _build_answer(tests: Sequence[JudgedSides], omission: str, title: str, *, is_test_declared: bool) -> Answer:
    alarms = [
        _add_fault_name(test, alarm) if len(tests) > 1 else _quote(alarm)
        for test in tests
        for alarm in (*_describe_test_changes(test), *_iter_alarms(test))
    ]
    if omission:
        alarms.append(_quote(omission))
    tactic = Paragraph([label_text(_("Táctica"), title)] if title else [])
    changes = [*build_hypothesis(tests[0].after[-1].run.plan), tactic, _state_changes(tests)]
    if len(tests) == 1:
        blocks = [*changes, *_build_statement(tests[0]), Paragraph(alarms, Emphasis.ALARM), *_build_results(tests[0])]
    else:
        blocks = [*changes, Paragraph(alarms, Emphasis.ALARM), _build_overview(tests)]
    return Answer(choose_tone(tests, omission, is_test_declared=is_test_declared), _state_verdicts(tests), blocks)


def _build_statement(test: JudgedSides) -> Document:
    """Return what was done, and then each figure with whether the change caused its difference."""
    results: list[Text] = []
    for credit, gains in groupby(list_gains(test), key=state_credit):
        figures = " ".join(state_figure(test, gain) for gain in gains)
        results.append([Styled(_quote(figures), bold=True), " ", credit])
    return [
        build_procedure(test.sides, test.fault_name, test.fault_title),
        Paragraph(results or [Styled(_explain_unmeasured(test), bold=True)]),
    ]


def _explain_unmeasured(test: JudgedSides) -> str:
    return _(_UNMEASURED) if test.has_load else _("En alguna ejecución no se observó la detección de ningún fallo.")


def _state_verdicts(tests: Sequence[JudgedSides]) -> str:
    if any(test.has_other_requirements or test.has_other_recovery_limits for test in tests):
        return _("No se exigió lo mismo antes y después.")
    before = _state_verdict([test.before for test in tests])
    after = _state_verdict([test.after for test in tests])
    return _("Antes: {before}. Después: {after}.", before=before, after=after)


def _state_verdict(sides: Sequence[Side]) -> str:
    """Return a side's verdict, given its runs under each fault. Broken accounting outranks a count of faults."""
    worst_by_fault = [pick_worst_run(side) for side in sides]
    worst = pick_worst_run(worst_by_fault)
    met = sum(judged.exit is Exit.MET for judged in worst_by_fault)
    if worst.exit is Exit.BROKEN or met in (0, len(sides)):
        return worst.verdict
    return _("cumple con {n} de {total} fallos", n=count(met), total=count(len(sides)))


def _state_changes(tests: Sequence[JudgedSides]) -> Paragraph:
    """List the changes of the system, and what the runs did not record."""
    all_differences = [test.differences for test in tests]
    files = dict.fromkeys(file for differences in all_differences for file in differences.files)
    phrase = N_("el código de {files}") if is_suite_tested(tests[0].after[0].run) else N_("el contenido de {files}")
    changes = [_(phrase, files=_list_some(list(files)))] if files else []
    changes += (_format_difference(change) for differences in all_differences for change in differences.of_system)
    text = "; ".join(dict.fromkeys(changes)) or _("no consta ningún cambio en el sistema")
    if unrecorded := dict.fromkeys(name for differences in all_differences for name in differences.unrecorded):
        text += ". " + _("Sin comparar, porque no se anotó: {names}", names="; ".join(unrecorded))
    if uncompared := dict.fromkeys(name for differences in all_differences for name in differences.uncompared):
        text += ". " + _("Sin comparar: {names}", names="; ".join(uncompared))
    return Paragraph([label_text(_("Qué cambió"), f"{text}.")])


def _list_some(names: Sequence[str]) -> str:
    listed = ", ".join(names[:_MOST_FILES])
    return listed if len(names) <= _MOST_FILES else f"{listed} {_('y {n} más', n=count(len(names) - _MOST_FILES))}"


def _format_difference(difference: Difference) -> str:
    return f"{difference.name}: {difference.before} → {difference.after}"


def _describe_test_changes(test: JudgedSides) -> list[str]:
    sentence = N_("La prueba no fue la misma. {name} era «{before}», y ahora es «{after}».")
    return [
        _(sentence, name=wording.capitalise_first(change.name), before=change.before, after=change.after)
        for change in test.differences.of_test
    ]


def _iter_alarms(test: JudgedSides) -> Iterator[str]:
    """Yield what a reader must know before believing the figures."""
    yield from _label_notes(test, _list_problems)
    if has_better_verdict(test) and not any(map(_may_explain_verdict, list_gains(test))):
        yield _("El veredicto mejora, pero nada muestra que sea por un cambio del sistema.")
    if test.has_other_requirements:
        yield _("No se exigió lo mismo a todas las ejecuciones: compare cada requisito, y no los veredictos.")
    if test.has_other_recovery_limits:
        yield _("No se dio el mismo plazo de recuperación (--recovers) a todas las ejecuciones.")
    if test.has_fewer_good_requests:
        yield _("Tras el cambio terminan bien menos peticiones, diga lo que diga el veredicto.")
    if test.has_dropped_answers:
        before, after = (format_share(sum(run.unanswered for run in side), count_requests(side)) for side in test.sides)
        yield _(
            "El porcentaje de «Disponible» sube, pero solo cuenta las respuestas que llegaron. Las peticiones sin "
            "respuesta pasan de {before} a {after}.",
            before=before,
            after=after,
        )


def _may_explain_verdict(gain: Gain) -> bool:
    """A changed test has its own warning, which the author can declare."""
    return gain.change is Change.BETTER and set(gain.obstacles) <= {Obstacle.OTHER_TEST}


def _list_problems(judged: JudgedRun) -> list[str]:
    problems = [*judged.summary["gaps"], *list_code_warnings(judged.run.plan.get("made_with", {}))]
    problems += warn_of_edits_during_load(judged.run.plan.get("system_files"))
    problems += explain_replaced_receptors(judged.run.plan.get("replaced_receptors", ()))
    if judged.exit is Exit.BROKEN:
        names = ("lost", "duplicated", "altered", "unexpected")
        counts = {name: count(get_measured_count(judged.summary["accounting"], name)) for name in names}
        sentence = N_(
            "la contabilidad no cuadra (perdidas {lost}, duplicadas {duplicated}, alteradas {altered}, "
            "inesperadas {unexpected})"
        )
        problems.append(_(sentence, **counts))
    if judged.is_cut_short:
        problems.append(_("la prueba se interrumpió"))
    if judged.is_unconfirmed:
        problems.append(doubt_injection(judged.summary))
    return problems


def _list_failed_conditions(judged: JudgedRun) -> list[str]:
    shortfalls = judged.fault.get("shortfalls", []) if judged.fault else []
    return [_(text) for name, text in _FAULT_CONDITIONS.items() if name in shortfalls]


def _list_doubts(judged: JudgedRun) -> list[str]:
    """Return why a run is inconclusive, and its other doubts that are no alarm."""
    summary = judged.summary
    undecided = [item for item in summary["requirements"] if item["verdict"] == Verdict.INCONCLUSIVE]
    doubts = [_("{name} no es concluyente: {reason}", name=item["text"], reason=item["reason"]) for item in undecided]
    if judged.exit is Exit.INCONCLUSIVE and not (undecided or summary["gaps"]):
        is_narrow_miss = any(item["verdict"] == Verdict.NOT_MET for item in summary["requirements"])
        doubts.append(_(_NARROW_MISS if is_narrow_miss else _UNSEEN_RECOVERY))
    if shares := summary.get("masked", {}).get("unavailable"):  # its bound on a rise is for the run's own report
        in_full = wording.explain_possible_rise(shares)
        doubts = [doubt.replace(in_full, wording.explain_added_answers(shares)) for doubt in doubts]
    doubts += [summary.get("detection", {}).get("stopped", ""), *summary.get("problems", ())]
    return [*doubts, *(warning for warning in summary["run"]["warnings"] if warning not in _list_problems(judged))]


def _build_overview(tests: Sequence[JudgedSides]) -> Table:
    """Return each fault's verdict, with its requirements under it."""
    rows: list[Row] = []
    for test in tests:
        worst_runs = map(pick_worst_run, test.sides)
        verdicts = [Styled(Marked(EXIT_TONES[run.exit], run.verdict), bold=True) for run in worst_runs]
        rows += [
            [Styled(_quote(test.fault_name), bold=True), *verdicts],
            *list_requirement_rows(test.requirements, test.sides),
        ]
    return _tabulate(_("Fallo"), rows)


def _build_results(test: JudgedSides) -> Document:
    """Return the main figure's chart, the requirements, and what limits them."""
    rows = list_requirement_rows(test.requirements, test.sides)
    if test.has_load and test.has_comparable_wholes:
        rows.append(_build_share_row(test, "service"))
        rows += [_build_share_row(test, "reported")] if test.has_answers else []
    gains = list_gains(test)
    is_detection = bool(gains) and gains[0].benefit is Benefit.DETECTION
    shown_runs = _pick_median_runs(test)
    counts = [judged.summary.get("count_by") for judged in shown_runs]
    doubts = [*_label_notes(test, _list_failed_conditions), *_label_notes(test, _list_doubts)]
    return [
        *(_draw_detections(test, shown_runs) if is_detection else _draw_timelines(test, shown_runs)),
        _tabulate(_("Requisito o cifra"), rows),
        *([] if is_detection else tabulate_during_faults([*map(_, _SIDE_TITLES)], counts)),
        Paragraph([*map(_quote, doubts)], Emphasis.WARNING),
        Paragraph([join(" ", _iter_limits(test))], Emphasis.NOTE),
    ]


def _build_share_row(test: JudgedSides, subject: Literal["service", "reported"]) -> Row:
    def format_cell(judged: JudgedRun) -> str:
        share = judged.summary[subject]
        if not share or share["ratio"] is None:
            return "—"
        has_room_for_counts = len(test.before) == 1
        return format_share(share["good"], share["total"]) if has_room_for_counts else percent(share["ratio"])

    return _build_row(report.label_figure((subject, None)), test, format_cell)


def _pick_median_runs(test: JudgedSides) -> list[JudgedRun]:
    """Return the run of each side to draw. Of several, it is the median one by its share of good requests."""
    return [
        sorted(side, key=lambda judged: test.count_good(judged) / max(1, judged.requests))[len(side) // 2]
        for side in test.sides
    ]


def _title_charts(test: JudgedSides, names: Sequence[str]) -> list[tuple[str, str]]:
    return [
        (_(title), name if len(side) == 1 else _("{name}, la mediana de {n}", name=name, n=len(side)))
        for title, side, name in zip(_SIDE_TITLES, test.sides, names, strict=True)
    ]


def _draw_timelines(test: JudgedSides, runs: Sequence[JudgedRun]) -> Document:
    if not all(judged.requests for judged in test.runs):
        return []
    timelines = build_timelines([(judged.run, judged.fault_span) for judged in runs])
    pictures = [
        {**timeline, "outages": place_outages(judged.summary, timeline)}
        for judged, timeline in zip(runs, timelines, strict=True)
    ]
    titles = _title_charts(test, [judged.summary["name"] for judged in runs])
    return [page.draw("plots.html", "paired_timelines", titles, pictures)]


def _draw_detections(test: JudgedSides, runs: Sequence[JudgedRun]) -> Document:
    """Draw each repetition's time on one scale, against the limits of either side."""
    longest = max(judged.summary["detection"]["failures"]["longest"] or 0 for judged in runs)
    summaries: list[Summary] = [{**judged.summary, "requirements": [*judged.results.values()]} for judged in runs]
    plots = [build_detection_plot(summary, longest) for summary in summaries]
    titles = _title_charts(test, [name_monitor([judged]) for judged in runs])
    return [page.draw("plots.html", "paired_detections", titles, plots)] if all(plots) else []


def _iter_limits(test: JudgedSides) -> Iterator[Text]:
    """Yield what the difference in availability does and does not show."""
    yield from map(_quote, _label_notes(test, list_usual_answers))
    yield from map(_quote, _label_notes(test, _list_possible_rises))
    for figure in test.figures if test.has_comparable_wholes else ():
        if figure.rank is None and figure.change is not Change.UNKNOWN:
            yield [report.label_figure((figure.subject, None)), ": ", _describe_chance(figure), "."]
    if test.has_load and test.has_other_holds:
        yield _("El fallo no se mantuvo el mismo tiempo, así que los porcentajes de toda la carga no se comparan.")
    elif test.has_load and not test.has_comparable_wholes:
        yield _("Las cargas no duraron lo mismo, y un mismo corte pesa menos en la más larga.")
    if len(test.before) == 1:
        yield _("Hay una sola ejecución por lado. Para saber si el resultado se repite, compare tres o más por lado.")
    if any(judged.run.windows for judged in test.runs):
        yield _("Las cifras no cuentan las ventanas de mantenimiento; los gráficos sí las muestran.")


def _list_possible_rises(judged: JudgedRun) -> list[str]:
    """Return what a pass of `masked` leaves open."""
    shares = judged.summary.get("masked", {}).get("unavailable")
    verdicts = [result["verdict"] for result in judged.summary["requirements"] if result["subject"] == Metric.MASKED]
    if not (shares and Verdict.MET in verdicts):
        return []
    observed = wording.explain_added_answers(shares)
    if not shares["most_added"]:
        return [observed]
    highest = percent(min(1.0, shares["usual"] + shares["most_added"]), 0)
    return [
        _(
            "{observed}; la muestra es pequeña, y la cifra real podría llegar al {highest}",
            observed=observed,
            highest=highest,
        )
    ]


def _describe_chance(figure: Figure) -> str:
    low, high = (("+" if bound > 0 else "") + decimal(100 * bound, 2) for bound in figure.difference)
    if figure.change.is_real:
        return _("la diferencia está entre {low} y {high} puntos", low=low, high=high)
    return _("sin cambio claro; podría estar entre {low} y {high} puntos", low=low, high=high)


def _build_latencies(test: JudgedSides) -> Section:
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
    latency_notes = _label_notes(test, lambda judged: [wording.join_latency_notes(judged.summary)])
    blocks: Document = [
        Table([_("Cifra"), *map(_, _SIDE_TITLES), _("Diferencia")], rows, is_prose=True),
        Paragraph([*map(_quote, latency_notes)], Emphasis.WARNING),
        Paragraph([" ".join(notes)], Emphasis.NOTE),
    ]
    return Section(_add_fault_name(test, _("Tiempos de respuesta")), blocks if rows else [])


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
    is_infinite = any("p99" in latency and latency["p99"] is None for latency in latencies)
    return is_infinite and any(compute_served_percentiles(judged.measures, stage) for judged in test.runs)


def _build_served_row(test: JudgedSides, stage: str, rank: str) -> Row:
    def format_latency(judged: JudgedRun) -> str:
        return format_duration(compute_served_percentiles(judged.measures, stage).get(rank))

    title = report.label_figure((stage, _("{rank} de las servidas", rank=rank)), test.after[0].measures.request)
    return [*_build_row(title, test, format_latency), ""]


def _build_latency_row(test: JudgedSides, figure: Figure) -> Row:
    def format_latency(judged: JudgedRun) -> str:
        percentiles: Mapping[str, Any] = judged.summary["latency"].get(figure.subject, {})
        rank = str(figure.rank)
        if rank in percentiles:
            return wording.format_latency(percentiles[rank])
        if rank in PERCENTILES or "p99" not in percentiles:
            return "—"
        _shares, times = extract_columns(judged.measures)  # a summary has no p85, which may stand in for the p99
        return format_duration(measure_ranks(times[figure.subject])[rank])

    change = figure.after - figure.before
    difference = report.format_difference(figure, change) if isfinite(change) else "—"
    if figure.change is Change.NONE:
        difference = _("{difference} (puede ser azar)", difference=difference)
    elif figure.change is Change.UNKNOWN and isfinite(change):
        difference = _("{difference} (pocos datos)", difference=difference)
    title = report.label_figure((figure.subject, figure.rank), figure.request)
    return [*_build_row(title, test, format_latency), difference]


def _format_surplus(judged: JudgedRun) -> str:
    """A run stores no surplus of 0. Neither does one that could not count: an old one, or one of a remote suite."""
    plan = judged.run.plan
    was_counted = "surplus_checks" in plan or "code" in plan.get("made_with", {})
    return count(plan.get("surplus_checks", 0)) if was_counted else "—"


def _build_edits(test: JudgedSides) -> Document:
    before, after = (side[-1].run.plan.get("made_with", {}) for side in test.sides)
    versions = {_("El código de después"): after, _("El código de antes"): before}
    if list_edits(before) == list_edits(after):
        is_all_code = not has_code_beside_roles(after)
        versions = {_("El código, antes y después") if is_all_code else _("Cambios que ya estaban antes"): after}
    return [
        replace(section, title=title, anchor="")
        for title, made_with in versions.items()
        for section in build_edit_section(made_with)
        if isinstance(section, Section)
    ]


def _build_conditions(test: JudgedSides) -> Section:
    facts_by_side = [[_collect_facts(judged) for judged in side] for side in test.sides]
    titles = dict.fromkeys(title for side in facts_by_side for facts in side for title in facts)
    rows: list[Row] = []
    shared: list[tuple[Text, Text]] = []
    for title in titles:
        before, after = (" | ".join(dict.fromkeys(facts.get(title, "—") for facts in side)) for side in facts_by_side)
        if before == after:
            shared.append((title, _quote(before)))
        else:
            rows.append([title, _quote(before), _quote(after)])
    blocks: Document = [
        _tabulate(_("Dato"), rows),
        Section(_("Igual antes y después"), [Facts(shared)]),
        *([Details(_("Todas las cifras"), report.build_all_figures(test.figures))] if test.has_load else []),
    ]
    return Section(_add_fault_name(test, _("Las ejecuciones")), blocks)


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


def _label_notes(test: JudgedSides, list_notes: Callable[[JudgedRun], Sequence[str]]) -> Iterator[str]:
    """Yield each run's notes after the name of its side, and its own name if the side has several runs.

    A note that every run has comes once.
    """
    notes_by_run = [[note.removesuffix(".") for note in list_notes(judged) if note] for judged in test.runs]
    shared = [note for note in notes_by_run[0] if all(note in notes for notes in notes_by_run)]
    yield from (f"{_('Antes y después')}: {note}." for note in shared)
    sides = [(title, side, judged) for title, side in zip(_SIDE_TITLES, test.sides, strict=True) for judged in side]
    for (title, side, judged), notes in zip(sides, notes_by_run, strict=True):
        label = _(title) if len(side) == 1 else f"{_(title)} ({judged.summary['name']})"
        yield from (f"{label}: {note}." for note in notes if note not in shared)


def _add_fault_name(test: JudgedSides, text: str) -> Text:
    return _quote(f"{test.fault_name} · {text}" if test.fault_name else text)


def _build_row(title: Text, test: JudgedSides, format_cell: Callable[[JudgedRun], Text]) -> Row:
    """Return a row with the value of every run, since a mean could hide a bad one."""
    return [title, *(join("; ", map(format_cell, side)) for side in test.sides)]


def _tabulate(title: str, rows: Sequence[Row]) -> Table:
    return Table([title, *map(_, _SIDE_TITLES)], rows, is_prose=True)
