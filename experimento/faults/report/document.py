"""Lay out the report of `faults run`: `faults.html`, `faults.md`, and what the terminal prints.

`runner.py` injects each fault under a load, and returns a `FaultRun` with its verdict. This file decides nothing. It
arranges the figures in a document, which `experimento/output/` renders. `outcome.decide_exit` decides whether a fault
is "Met", and `verdict_text.py` says why. `json_row.py` writes `faults.json`.
"""

from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from comun.i18n.figures import THIN, count, decimal, percent
from comun.i18n.language import N_, _, ngettext
from comun.messages import Status
from experimento.causes import findings as finding_texts
from experimento.comparison.judged import JudgedRun
from experimento.comparison.opening import build_run_opening
from experimento.comparison.sides import StoredFault
from experimento.comparison.statements import describe_injection
from experimento.exits import Exit
from experimento.faults.plan import FaultLoad
from experimento.faults.report.fault_run import FaultRun
from experimento.faults.report.outcome import Phase
from experimento.faults.report.verdict_text import (
    STATES,
    TONES,
    build_next_step,
    describe_verdict,
    format_count,
    get_diagnoses,
    has_fault_figures,
    list_checks,
    list_detection_lines,
    list_figure_lines,
    name_verdict,
    pick_worst_exit,
    quote_whole,
)
from experimento.judgement.detection import Detection
from experimento.judgement.masking import list_active_faults
from experimento.judgement.measures import measure_run
from experimento.judgement.models import Summary
from experimento.judgement.wording import explain_assumption, format_sentences, format_setting
from experimento.output import markdown
from experimento.output.document import (
    Answer,
    Block,
    Bullets,
    Document,
    Emphasis,
    Facts,
    Item,
    Marked,
    OnPage,
    Paragraph,
    Section,
    Styled,
    Table,
    Text,
)
from experimento.output.terminal import render_items
from experimento.reports import page
from experimento.reports.detection import build_error_lists, list_detection_cells, list_measured_rows, list_method_rows
from experimento.reports.logged_values import build_measure_sections
from experimento.reports.plots import build_detection_plot
from experimento.reports.provenance import build_edit_section, build_hypothesis, build_tested_blocks
from experimento.reports.requirements import explain_under_fault
from experimento.reports.timeline_plot import build_timelines, place_outages
from experimento.reports.value_counts import build_value_section
from experimento.runs.edits import list_edits
from experimento.runs.models import Provenance
from experimento.stats.formatting import format_duration
from experimento.stats.verdict import Verdict

# The page splits the table of `list_column_titles`, so that it fits. These are the positions after the fault's name.
_SERVICE_COLUMNS = (1, 2, 3, 9)  # before, during, after, recovery
_REQUEST_COLUMNS = (4, 5, 6, 7, 8)  # from "accepted" to "longest wait"
_FIGURES = len(_SERVICE_COLUMNS + _REQUEST_COLUMNS)


def build_document(fault_runs: Sequence[FaultRun], load: FaultLoad | None = None, rerun: str = "") -> Document:
    """Return the report: the answer, each fault's charts, the table of figures, and the intervals and method."""
    is_single = len(fault_runs) == 1
    return [
        _build_first_screen(fault_runs, rerun),
        *(_build_fault_section(fault_run, is_single=is_single) for fault_run in fault_runs),
        Section(_("Tabla de fallos"), _build_tables(fault_runs), anchor="figures"),
        OnPage(_build_edits(fault_runs)),
        Section(_("Intervalos y método"), _build_method(fault_runs, load), anchor="method"),
    ]


def render_page(
    all_played: Sequence[FaultRun], load: FaultLoad, made: str, experiment: str = "", rerun: str = ""
) -> str:
    """Return faults.html. Its links to the run reports hold while it stays beside the folders of the faults."""
    kind = _("Fallos inyectados") if _has_injections(all_played) else _("Fallos del propio sistema")
    return page.render_page(build_document(all_played, load, rerun), kind, experiment, footer=made)


def render_markdown(all_played: Sequence[FaultRun], load: FaultLoad | None = None, rerun: str = "") -> str:
    """Return faults.md."""
    return markdown.render(build_document(all_played, load, rerun))


def build_answer(fault_runs: Sequence[FaultRun], path: str = "", rerun: str = "") -> Answer:
    """Return the report's opening: the verdict, what was tested, a line for each requirement, and the next step.

    A terminal prints only this, with the `path` of the page. `rerun` is a command that would decide an inconclusive
    result.
    """
    blocks: list[Block] = [
        Paragraph([_describe_faults(fault_runs), *_describe_early_undo(fault_runs)]),
        OnPage([_describe_request(fault_runs)]),
        *build_tested_blocks(*list_provenances(fault_runs)),
        Bullets(_list_all_checks(fault_runs)),
        *build_next_step(fault_runs, path, rerun),
    ]
    return Answer(TONES[pick_worst_exit(fault_runs)], name_verdict(fault_runs), blocks, label=_("Veredicto") + ": ")


def _describe_faults(fault_runs: Sequence[FaultRun]) -> str:
    """Name the fault and its repetitions. Of several faults, say how many the system passed."""
    if len(fault_runs) != 1:
        met = sum(fault_run.exit is Exit.MET for fault_run in fault_runs)
        return _("El sistema cumple con {n} de {total} fallos.", n=count(met), total=count(len(fault_runs)))
    (fault_run,) = fault_runs
    name = fault_run.fault.name
    detection = fault_run.detection
    times = len(list_active_faults(fault_run.run)) if fault_run.run and fault_run.run.is_repeated else 0
    sentence = N_("Fallos «{name}» que el propio sistema produjo en {time}: {n}.")
    if counts := fault_run.summary.get("own_faults"):
        return _(sentence, name=name, time=format_duration(counts["watched"]), n=count(counts["faults"]))
    if detection and detection.own:
        return _(sentence, name=name, time=format_duration(detection.own.watched), n=count(len(detection.repetitions)))
    if not times:
        return _("Prueba con el fallo «{name}».", name=name)
    return ngettext(
        "El fallo «{name}» se inyectó {n} vez.",
        "El fallo «{name}» se inyectó {n} veces.",
        times,
        name=name,
        n=count(times),
    )


def _describe_early_undo(fault_runs: Sequence[FaultRun]) -> list[str]:
    """Say that the faults ended at the monitor's report. A system may survive those, and not a longer one."""
    undone = [detection for detection in _list_detections(fault_runs) if detection.has_ends]
    if _has_load(fault_runs) and any(detection.failures.seen and not detection.hold for detection in undone):
        return [_("Cada fallo se deshizo al avisar el monitor: no se probó uno más largo.")]
    return []


def _list_detections(fault_runs: Sequence[FaultRun]) -> list[Detection]:
    return [detection for fault_run in fault_runs if (detection := fault_run.detection)]


def _has_injections(fault_runs: Sequence[FaultRun]) -> bool:
    return not fault_runs or not all(fault_run.fault.is_own for fault_run in fault_runs)


def _has_load(fault_runs: Sequence[FaultRun]) -> bool:
    return not any(fault_run.run and fault_run.run.plan.get("no_load") for fault_run in fault_runs)


def _describe_request(fault_runs: Sequence[FaultRun]) -> Paragraph:
    """Return a line such as "Request: http://…/vote · 10 requests/s · component: replica-2 · 2027-01-03 16:00 UTC"."""
    loads = [fault_run.summary["run"] for fault_run in fault_runs if "run" in fault_run.summary]
    if not loads:
        return Paragraph([])
    plan = loads[0]["plan"]  # every fault gets the same load
    parts = []
    if request := plan.get("url") or plan.get("request"):
        parts.append(_("Petición: {request}", request=request))
    if rate := plan.get("rate"):
        parts.append(_("{n} peticiones/s", n=format_setting(round(rate, 1))))
    users_faults = [fault_run.fault for fault_run in fault_runs if fault_run.fault.action == "command"]
    components = dict.fromkeys(fault.component for fault in users_faults if fault.component != fault.name)
    if components:
        parts.append(_("componente: {name}", name=", ".join(components)))
    minute = page.format_timestamp(loads[0]["started"])[: len("2027-01-03 16:00")]
    parts.append(f"{minute} UTC")
    return Paragraph([quote_whole(" · ".join(parts))], Emphasis.NOTE)


def _list_all_checks(fault_runs: Sequence[FaultRun]) -> list[Item]:
    """Return one fault's checklist in full. Several faults each get a shorter one under their name, the worst first."""
    if len(fault_runs) == 1:
        return list_checks(fault_runs[0], explains_met=True)
    worst_first = list(STATES)
    items = []
    for fault_run in sorted(fault_runs, key=lambda fault_run: worst_first.index(fault_run.exit)):
        checks = list_checks(fault_run, explains_met=False)
        items.append(Item(Styled(fault_run.fault.name, bold=True), checks, TONES[fault_run.exit]))
    return items


def _build_first_screen(fault_runs: Sequence[FaultRun], rerun: str) -> Answer:
    """Return the answer under the author's hypothesis. The page of a single fault shows that fault's opening."""
    answer = build_answer(fault_runs, rerun=rerun)
    plans = [fault_run.run.plan for fault_run in fault_runs if fault_run.run]
    hypothesis = build_hypothesis(plans[0]) if plans else []
    opening = _build_opening(fault_runs[0]) if len(fault_runs) == 1 else []
    if not opening:
        return replace(answer, blocks=[*hypothesis, *answer.blocks])
    (fault_run,) = fault_runs
    page_blocks = [
        *opening,
        Bullets(list_checks(fault_run, explains_met=True, has_requirements=False)),
        Paragraph(_describe_early_undo(fault_runs), Emphasis.NOTE),
        *build_tested_blocks(*list_provenances(fault_runs)),
        _describe_request(fault_runs),
        *([] if fault_run.exit is Exit.MET else build_next_step(fault_runs, "", rerun)),
    ]
    return replace(answer, blocks=[*hypothesis, OnPage(page_blocks, answer.blocks)])


def _build_opening(fault_run: FaultRun) -> Document:
    """Return what was done and what it showed, as the before-and-after page says it; nothing if the fault failed."""
    run = fault_run.run
    result = fault_run.result
    if run is None or result is None or not fault_run.was_injected:
        return []
    summary = fault_run.summary
    name = fault_run.fault.name
    stored = StoredFault(fault=name, exit=fault_run.exit, injected=result.injected, undone=result.undone)
    results = {item["text"]: item for item in summary["requirements"]}
    judged = JudgedRun(run, stored, measure_run(run), summary, results)
    title = describe_injection(run.plan, name) or fault_run.fault.title
    return build_run_opening(judged, name, title, _draw_charts(fault_run)[:1])


def _draw_charts(fault_run: FaultRun) -> Document:
    """Return the times to detect, if the fault was repeated, and the requests, if it had a load."""
    charts = []
    if detection_plot := build_detection_plot(fault_run.summary):
        charts.append(page.draw("plots.html", "detection_times", detection_plot))
    if timeline := build_timeline(fault_run):
        outages = place_outages(fault_run.summary, timeline)
        charts.append(page.draw("plots.html", "fault_timeline", {**timeline, "outages": outages}))
    return charts


def build_timeline(played: FaultRun) -> Mapping[str, Any] | None:
    """Return the chart of a fault's requests over time; None if the fault could not be run, or had no load."""
    if played.run is None or played.result is None or not played.run.records:
        return None
    (timeline,) = build_timelines([(played.run, (played.result.injected, played.result.undone))])
    return timeline


def _build_fault_section(fault_run: FaultRun, *, is_single: bool) -> Section:
    """Return one fault's charts and figures, and the causes of any lost request.

    A single fault has its opening, with the first chart, at the top of the page.
    """
    summary = fault_run.summary
    link: Text = ""
    if fault_run.report:
        link = [" · ", Styled(_("Informe de la ejecución"), link=page.link_to(fault_run.report))]
    blocks: list[Block] = [Paragraph([[quote_whole(fault_run.fault.title), link]], Emphasis.NOTE)]
    if not is_single:
        blocks.append(OnPage(_build_opening(fault_run)))
    has_opening = fault_run.was_injected
    blocks += _draw_charts(fault_run)[1 if has_opening else 0 :]
    blocks.append(Facts([(title, quote_whole(text)) for title, text in list_measured_rows(summary)]))
    blocks += build_error_lists(summary)
    blocks += build_measure_sections(summary)
    blocks += build_value_section(summary.get("count_by"))
    causes = finding_texts.list_finding_items(get_diagnoses(fault_run))
    blocks.append(Section(_("Causas y remedios"), [Bullets(causes)]))
    return Section(fault_run.fault.name, blocks, TONES[fault_run.exit])


def _build_tables(fault_runs: Sequence[FaultRun]) -> Document:
    """Return the figures, with a row for each fault: as one table in Markdown, and as narrower ones on the page."""
    ranks = _list_detection_ranks(fault_runs)
    titles = list_column_titles(ranks)
    rows = [build_row(fault_run, ranks) for fault_run in fault_runs]

    if not _has_load(fault_runs):
        kept = [0, *range(_FIGURES + 1, len(titles))]
        cells: list[list[Text]] = [[quote_whole(row[column]) for column in kept] for row in rows]
        return [Table([titles[column] for column in kept], cells, is_prose=True)]

    def select_columns(heading: str, columns: Sequence[int]) -> Section:
        cells: list[list[Text]] = []
        for fault_run, row in zip(fault_runs, rows, strict=True):
            name = Marked(TONES[fault_run.exit], fault_run.fault.name)
            cells.append([name, *(row[column] for column in columns)])
        return Section(heading, [Table([_("Fallo"), *(titles[column] for column in columns)], cells, is_prose=True)])

    has_periods = _has_injections(fault_runs)
    narrow_tables = [select_columns(_("Disponibilidad del servicio"), _SERVICE_COLUMNS)] if has_periods else []
    narrow_tables.append(select_columns(_("Peticiones"), _REQUEST_COLUMNS))
    if ranks and len(fault_runs) > 1:  # a single fault has these figures in its own section
        verdict_column = len(titles) - 1
        narrow_tables.append(select_columns(_("Detección"), range(_FIGURES + 1, verdict_column)))
    # The verdict quotes error messages. A fault's name has only characters that are safe.
    whole_table = Table(titles, [[*cells, quote_whole(verdict)] for *cells, verdict in rows])
    notes = _explain_columns(has_periods=has_periods)
    return [OnPage([*narrow_tables, notes], [whole_table]), *_build_answers_table(fault_runs)]


def list_column_titles(ranks: Sequence[str] = ()) -> list[str]:
    """Return the table's titles. `ranks` are the percentiles of the time to detect, if a fault was repeated."""
    titles = [_("Fallo"), _("Antes"), _("Durante"), _("Después")]
    titles += [_("Aceptadas"), _("Perdidas"), _("Duplicadas"), _("Procesadas aunque el cliente vio un error")]
    titles += [_("Espera más larga de un cliente"), _("Recuperación")]
    if ranks:
        titles += [_("Detección, {rank}", rank=rank) for rank in ranks]
        titles += [_("Fallos no detectados"), _("Falsas alarmas")]
    return [*titles, _("Veredicto")]


def build_row(played: FaultRun, ranks: Sequence[str] = ()) -> list[str]:
    """Return a fault's cells, in the order of `list_column_titles`. A dash stands for what was not measured."""
    result = played.result
    cells = [f"{played.fault.name}: {played.fault.title}"]
    if result is None:  # the fault could not be injected or undone
        cells += ["—"] * _FIGURES
    else:
        cells += map(format_phase, (result.before, result.during, result.after))
        cells += map(format_count, (result.accepted, result.lost, result.duplicated, result.unknown))
        longest_wait = result.outage or None  # a load with `--rate` has no clients to wait
        cells += map(format_duration, (longest_wait, played.recovery))
    if ranks:
        detection = played.detection
        cells += list_detection_cells(detection, ranks) if detection else ["—"] * (len(ranks) + 2)
    return [*cells, describe_verdict(played)]


def format_phase(part: Phase) -> str:
    """Format the share served before, during or after a fault, as in "97 % (96–98 %); by time 95 %"."""
    service = part.service
    if service.ratio is None or part.is_unjudged:
        return "—"
    if service.good == service.total:
        return percent(1.0)  # then every moment was served too
    text = percent(service.ratio)
    if service.bounded:
        text += f" ({percent(service.interval.low)}–{percent(service.interval.high)})"
    return text if part.by_time is None else _("{served}; por tiempo {share}", served=text, share=percent(part.by_time))


def _list_detection_ranks(fault_runs: Sequence[FaultRun]) -> list[str]:
    """Return the percentiles of the time to detect that the table shows, such as p50 and p95, in order."""
    detections = _list_detections(fault_runs)
    if not detections:  # no fault was repeated
        return []
    ranks = {rank for detection in detections for rank in detection.failures.percentiles}
    if not ranks:  # the monitor could never be observed, so this column gets dashes
        return ["p95"]
    return sorted(ranks, key=lambda rank: float(rank.removeprefix("p")))


def _explain_columns(*, has_periods: bool) -> Paragraph:
    periods = _(
        "«Durante» abarca al menos 5 s desde que empieza cada inyección, así que puede incluir peticiones "
        "anteriores o posteriores al fallo. Para el enmascaramiento, cite la cifra de «masked», que no las cuenta. "
        "«Recuperación» es lo que tarda el servicio, y no el monitor, tras deshacer el fallo."
    )
    dashes = _("«—» indica que la cifra no se midió o no se aplica a esta prueba.")
    return Paragraph([periods, dashes] if has_periods else [dashes], Emphasis.NOTE)


def _build_answers_table(fault_runs: Sequence[FaultRun]) -> Document:
    """Return the share of `No disponible` before, during and after each fault; nothing for another system."""
    rows: list[list[Text]] = []
    for fault_run in fault_runs:
        result = fault_run.result
        if result is None:
            continue
        shares = [phase.unavailable for phase in (result.before, result.during, result.after)]
        if any(share is not None for share in shares):
            rows.append([fault_run.fault.name, *map(percent, shares)])
    if not rows:
        return []
    table = Table([_("Fallo"), _("Antes"), _("Durante"), _("Después")], rows, is_prose=True)
    return [Section(_("Respuestas «{status}»", status=_(Status.UNAVAILABLE.text)), [table])]


def _build_edits(fault_runs: Sequence[FaultRun]) -> Document:
    """Return the section with the diffs. One that several faults share is shown once."""
    edits = (edit for made_with in list_provenances(fault_runs) for edit in list_edits(made_with))
    distinct = {(edit["file"], edit["diff"]): edit for edit in edits}
    return build_edit_section({"edits": list(distinct.values())})


def list_provenances(fault_runs: Sequence[FaultRun]) -> list[Provenance]:
    """Return the code, services and settings with which each fault was run."""
    return [fault_run.run.plan.get("made_with") or {} for fault_run in fault_runs if fault_run.run]


def _build_method(fault_runs: Sequence[FaultRun], load: FaultLoad | None) -> Document:
    """Return the report's last section: the load, what "met" means, and each fault's margins of error."""
    confidence = _(
        "Un requisito sobre un porcentaje o un percentil solo cumple si la muestra lo demuestra con un {sure} de "
        "confianza. Un recuento, como misses==0, habla solo de esta ejecución.",
        sure=percent(0.95),
    )
    sentences = [_describe_load(load), confidence] if load and _has_injections(fault_runs) else [confidence]
    blocks: list[Block] = [Paragraph(sentences)]
    for fault_run in fault_runs:
        # With several faults, the report's opening gives no reason for a met requirement.
        facts = _build_method_facts(fault_run.summary, explains_met=len(fault_runs) > 1)
        blocks.append(Section(fault_run.fault.name, [facts]))
    return blocks


def _build_method_facts(summary: Summary, *, explains_met: bool) -> Facts:
    """Return what each requirement's verdict assumes, and how detection and masking were measured."""
    rows = []
    for item in summary.get("requirements", ()):
        text = explain_assumption(item)
        if explains_met and item["verdict"] == Verdict.MET:
            text = f"{format_sentences(explain_under_fault(item, summary))} {text}".strip()
        if text:
            rows.append((item["text"], text))
    if has_fault_figures(summary):
        rows += list_method_rows(summary)
    return Facts([(quote_whole(title), quote_whole(text)) for title, text in rows])


def _describe_load(load: FaultLoad) -> str:
    """Describe the load in a sentence, such as "100 requests/s; each fault starts after 7.2 s"."""
    if load.repeat:
        return _("Repeticiones previstas de cada fallo, en momentos al azar: {n}.", n=count(load.repeat.times))
    before = decimal(load.before, 1)
    if load.rate:
        rate = format_setting(round(load.rate, 2))
        return _("{rate} peticiones/s; cada fallo empieza a los {before} s.", rate=rate, before=before)
    return _("{threads} usuarios a la vez; cada fallo empieza a los {before} s.", threads=load.threads, before=before)


def build_progress(fault_run: FaultRun) -> Document:
    """Return what is printed as soon as a fault has ended."""
    details = [
        *list_figure_lines(fault_run),
        *finding_texts.format_findings(get_diagnoses(fault_run)),
    ]
    value_counts = build_value_section(fault_run.summary.get("count_by"))
    progress = Bullets([Item(format_summary_line(fault_run), details)])
    return [progress, *build_error_lists(fault_run.summary), *build_measure_sections(fault_run.summary), *value_counts]


def format_summary_line(played: FaultRun) -> str:
    """Return a line such as "met · service 100 % · lost 0 · duplicated 0 · recovery 0.2 s"."""
    verdict = describe_verdict(played)
    result = played.result
    if result is None or not _has_load([played]):
        return verdict
    if played.fault.is_own:
        return _("{verdict} · servicio {service}", verdict=verdict, service=format_phase(result.whole))
    recovery = "—" if played.recovery is None else decimal(played.recovery / 1e6, 1) + THIN + "s"
    figures = {"verdict": verdict, "service": format_phase(result.whole), "recovery": recovery}
    # A test of detection or masking needs no count of losses, so two dashes would only distract.
    if result.lost is None and list_detection_lines(played):
        return _("{verdict} · servicio {service} · recuperación {recovery}", **figures)
    return _(
        "{verdict} · servicio {service} · perdidas {lost} · duplicadas {duplicated} · recuperación {recovery}",
        lost=format_count(result.lost),
        duplicated=format_count(result.duplicated),
        **figures,
    )


def list_requirement_lines(played: FaultRun) -> list[str]:
    """Return the fault's checklist as lines: warnings, failed conditions, and then one line per requirement."""
    return list(render_items(list_checks(played, explains_met=False)))
