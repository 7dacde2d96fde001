"""Build the page of what a change bought: what was done, the tactic's figure and chart, the verdicts and the edit.

Each run is judged as its own report judges it. `gains.py` decides what the change may be credited with, `caveats.py`
words the doubts, and `tables.py` builds the tables.
"""

from collections.abc import Sequence
from dataclasses import replace
from itertools import groupby

from comun.i18n.figures import count
from comun.i18n.language import N_, _
from experimento.comparison.caveats import SIDE_TITLES, describe_test_changes, iter_alarms, iter_limits, list_warnings
from experimento.comparison.comparability import is_suite_tested
from experimento.comparison.conclusion import has_worsened, state_conclusion
from experimento.comparison.differences import Difference
from experimento.comparison.gains import list_detections, list_gains
from experimento.comparison.judged import JudgedRun, JudgedSides, Side, pick_worst_run
from experimento.comparison.opening import build_procedure, label_text, quote
from experimento.comparison.statements import name_monitor, state_credit, state_figure, state_whole_share
from experimento.comparison.system_files import list_some
from experimento.comparison.tables import (
    add_fault_name,
    build_conditions_section,
    build_latency_section,
    tabulate_faults,
    tabulate_requirements,
)
from experimento.exits import Exit
from experimento.judgement.models import Summary
from experimento.output.document import (
    Answer,
    Block,
    Document,
    Emphasis,
    Paragraph,
    Section,
    Styled,
    Text,
    Tone,
    join,
    to_plain,
)
from experimento.reports import page
from experimento.reports.plots import build_detection_plot, build_value_plot
from experimento.reports.provenance import build_edit_section, build_hypothesis
from experimento.reports.run_report import EXIT_TONES
from experimento.reports.timeline_plot import build_timelines, place_outages
from experimento.reports.value_counts import tabulate_during_faults
from experimento.runs.edits import has_code_beside_roles, list_edits
from experimento.stats.metrics import Benefit

_UNMEASURED = N_("De alguna ejecución no se conoce el resultado de ninguna petición.")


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
            Section(quote(test.fault_name), [*_build_statement(test), *_build_results(test)]) for test in tests
        ]
    document += map(build_latency_section, tests)
    document += _build_edits(tests[0])
    document += map(build_conditions_section, tests)
    subjects = [title, tests[0].after[0].run.plan.get("experiment"), *(test.fault_name for test in tests)]
    name = to_plain(quote(" · ".join(filter(None, subjects))))
    return page.render_page(document, _("Antes y después"), name, footer=command)


def summarize_page(tests: Sequence[JudgedSides]) -> list[str]:
    """Return the page's first lines, for a terminal: the verdicts, the figures under each fault, and the alarms."""
    lines = [_state_verdicts(tests)]
    for test in tests:
        gains = list_gains(test)
        has_whole_share = (
            gains and test.has_load and test.has_comparable_wholes and gains[0].benefit is not Benefit.DETECTION
        )
        texts = [state_whole_share(test)] if has_whole_share else []
        texts += [state_figure(test, gain) for gain in gains] or [_explain_unmeasured(test)]
        texts += [state_credit(gain) for gain in gains[:1]]
        texts += [*describe_test_changes(test), *iter_alarms(test)]
        lines += [to_plain(add_fault_name(test, text)) for text in dict.fromkeys(texts)]
    return lines


def choose_tone(tests: Sequence[JudgedSides], omission: str = "", *, is_test_declared: bool = False) -> Tone:
    """Return the colour of the page. Green means that the later runs pass, and nothing is worse or in doubt."""
    tone = EXIT_TONES[pick_worst_run([run for test in tests for run in test.after]).exit]
    has_other_test = any(test.differences.of_test for test in tests) and not is_test_declared
    has_alarms = bool(omission) or any(any(iter_alarms(test)) for test in tests)
    has_reservations = has_other_test or has_alarms or any(map(_has_worse_figure, tests))
    return Tone.UNSURE if tone is Tone.GOOD and has_reservations else tone


def _has_worse_figure(test: JudgedSides) -> bool:
    return test.has_comparable_wholes and has_worsened(test.figures)


def _build_answer(tests: Sequence[JudgedSides], omission: str, title: str, *, is_test_declared: bool) -> Answer:
    alarms = [
        add_fault_name(test, alarm) if len(tests) > 1 else quote(alarm)
        for test in tests
        for alarm in (*describe_test_changes(test), *iter_alarms(test))
    ]
    if omission:
        alarms.append(quote(omission))
    tactic = Paragraph([label_text(_("Táctica"), title)] if title else [])
    changes = [*build_hypothesis(tests[0].after[-1].run.plan), tactic, _state_changes(tests)]
    if len(tests) == 1:
        blocks = [*changes, *_build_statement(tests[0]), Paragraph(alarms, Emphasis.ALARM), *_build_results(tests[0])]
    else:
        blocks = [*changes, Paragraph(alarms, Emphasis.ALARM), tabulate_faults(tests)]
    return Answer(choose_tone(tests, omission, is_test_declared=is_test_declared), _state_verdicts(tests), blocks)


def _build_statement(test: JudgedSides) -> Document:
    """Return what was done, and then each figure with whether the change caused its difference."""
    results: list[Text] = []
    for credit, gains in groupby(list_gains(test), key=state_credit):
        figures = " ".join(state_figure(test, gain) for gain in gains)
        results.append([Styled(quote(figures), bold=True), " ", credit])
    whole_load = _state_whole_load(test)
    return [
        build_procedure(test.sides, test.fault_name, test.fault_title),
        Paragraph(results or [Styled(_explain_unmeasured(test), bold=True)]),
        Paragraph(whole_load, Emphasis.ALARM) if _has_worse_figure(test) else Paragraph(whole_load),
    ]


def _state_whole_load(test: JudgedSides) -> list[Text]:
    """Return the terminal's conclusion, unless the faults took different parts of the loads."""
    if not (test.figures and test.has_comparable_wholes):
        return []
    sentences = state_conclusion(test.figures, test.after[-1].run.plan)
    return [[Styled(_("Todas las cifras, de antes (A) a después (B)"), bold=True), ". ", join(". ", sentences), "."]]


def _explain_unmeasured(test: JudgedSides) -> str:
    if not test.has_load and not any(judged.run.detection for judged in test.runs):
        return _("En alguna ejecución no se leyó ningún valor.")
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
    changes = [_(phrase, files=list_some(list(files)))] if files else []
    changes += (_format_difference(change) for differences in all_differences for change in differences.of_system)
    text = "; ".join(dict.fromkeys(changes)) or _("no consta ningún cambio en el sistema")
    if unrecorded := dict.fromkeys(name for differences in all_differences for name in differences.unrecorded):
        text += ". " + _("Sin comparar, porque no se anotó: {names}", names="; ".join(unrecorded))
    if uncompared := dict.fromkeys(name for differences in all_differences for name in differences.uncompared):
        text += ". " + _("Sin comparar: {names}", names="; ".join(uncompared))
    return Paragraph([label_text(_("Qué cambió"), f"{text}.")])


def _format_difference(difference: Difference) -> str:
    return f"{difference.name}: {difference.before} → {difference.after}"


def _build_results(test: JudgedSides) -> Document:
    """Return the main figure's chart, the requirements, and what limits them."""
    gains = list_gains(test)
    is_detection = bool(gains) and gains[0].benefit is Benefit.DETECTION
    shown_runs = _pick_median_runs(test)
    counts = [judged.summary.get("count_by") for judged in shown_runs]
    return [
        *(_draw_detections(test, shown_runs) if is_detection else _draw_timelines(test, shown_runs)),
        *_draw_logged_values(test, shown_runs),
        tabulate_requirements(test),
        *([] if is_detection else tabulate_during_faults([*map(_, SIDE_TITLES)], counts)),
        Paragraph([*map(quote, list_warnings(test))], Emphasis.WARNING),
        Paragraph([join(" ", iter_limits(test))], Emphasis.NOTE),
    ]


def _pick_median_runs(test: JudgedSides) -> list[JudgedRun]:
    """Return the run of each side to draw. Of several, it is the median one by its share of good requests."""
    return [
        sorted(side, key=lambda judged: test.count_good(judged) / max(1, judged.requests))[len(side) // 2]
        for side in test.sides
    ]


def _title_charts(test: JudgedSides, names: Sequence[str]) -> list[tuple[str, str]]:
    return [
        (_(title), name if len(side) == 1 else _("{name}, la mediana de {n}", name=name, n=len(side)))
        for title, side, name in zip(SIDE_TITLES, test.sides, names, strict=True)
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
    longest = max(detection.failures.longest or 0 for detection in list_detections(runs))
    summaries: list[Summary] = [{**judged.summary, "requirements": [*judged.results.values()]} for judged in runs]
    plots = [build_detection_plot(summary, longest) for summary in summaries]
    titles = _title_charts(test, [name_monitor([judged]) for judged in runs])
    return [page.draw("plots.html", "paired_dots", titles, plots, "detection_times")] if all(plots) else []


def _draw_logged_values(test: JudgedSides, runs: Sequence[JudgedRun]) -> Document:
    """Draw each measure that both runs have, on one scale."""
    before, after = ({figures["name"]: figures for figures in run.summary.get("measures", ())} for run in runs)
    charts = []
    for pair in ((figures, after[name]) for name, figures in before.items() if name in after):
        longest = max((value for figures in pair for _at, value in figures["points"]), default=0.0)
        plots = [
            build_value_plot(figures, [*run.results.values()], longest) for figures, run in zip(pair, runs, strict=True)
        ]
        titles = _title_charts(test, [_("«{name}», según el sistema", name=figures["name"]) for figures in pair])
        if all(plots):
            charts.append(page.draw("plots.html", "paired_dots", titles, plots, "logged_values"))
    return charts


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
