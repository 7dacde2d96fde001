"""Build the report of a run as one document, and render it for a terminal. `run_page` has what only the page shows."""

from bisect import bisect_right
from collections.abc import Mapping, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import click

from comun.config.durations import spoken
from comun.i18n.figures import count, percent
from comun.i18n.language import _
from experimento.causes import findings as finding_texts
from experimento.exits import Exit
from experimento.judgement import wording
from experimento.judgement.accounting import count_unallowed, explain_unchecked
from experimento.judgement.detection import read_detection
from experimento.judgement.measures import is_closed_model
from experimento.judgement.models import Summary
from experimento.judgement.unmeasured import get_measured_count
from experimento.output import markup_renderers, terminal
from experimento.output.document import (
    Answer,
    Bullets,
    Code,
    Details,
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
    Tone,
    Untrusted,
    interpolate,
)
from experimento.output.terminal import Paint, plain
from experimento.reconciliation.findings import FINDING_TITLES
from experimento.reports import advice, run_page
from experimento.reports.detection import (
    build_error_lists,
    describe_incidents,
    describe_reliability,
    list_detection_rows,
)
from experimento.reports.logged_values import build_measure_sections
from experimento.reports.provenance import (
    build_edit_section,
    build_hypothesis,
    build_tested_blocks,
    list_code_warnings,
    list_provenance_rows,
)
from experimento.reports.requirements import build_requirement_item, list_brief_requirement_lines
from experimento.reports.run_events import summarize_events
from experimento.reports.value_counts import build_value_section
from experimento.runs.latency import PERCENTILES
from experimento.runs.legacy_messages import MAX_MESSAGE_LENGTH
from experimento.runs.run_folder import FINDINGS
from experimento.stats.metrics import Metric
from experimento.stats.verdict import Verdict, count_requests_needed

EXIT_TONES = {Exit.MET: Tone.GOOD, Exit.NOT_MET: Tone.BAD, Exit.INCONCLUSIVE: Tone.UNSURE, Exit.BROKEN: Tone.BROKEN}
EXIT_COLOURS = {code: tone.colour for code, tone in EXIT_TONES.items()}
_RANKS = ("p50", "p90", "p99", "max")  # the page has room for more
_quote = partial(Untrusted, limit=MAX_MESSAGE_LENGTH)


def build_document(summary: Summary, *, for_terminal: bool = False) -> Document:
    """Return the report.

    A terminal shows the verdict last, so `for_terminal` puts the cause of a failure apart from it, on the first line.
    """
    cause = Paragraph([*map(_quote, wording.describe_cause(summary))], Emphasis.ALARM)
    answer = _build_answer(summary)
    opening: Document = [cause, answer] if for_terminal else [replace(answer, blocks=[cause, *answer.blocks])]
    provenance_rows = list_provenance_rows(summary["run"])
    provenance = Section(_("Con qué se hizo"), [Facts([(title, _quote(text)) for title, text in provenance_rows])])
    if summary["run"]["plan"].get("no_load"):
        sections = [_build_detection(summary), *build_measure_sections(summary), provenance]
        return [*opening, *sections, OnPage([], [_build_warnings(summary)])]
    findings = finding_texts.list_finding_items(finding_texts.get_run_findings(summary))
    sums = _describe_accounting(summary)
    availability = run_page.build_availability(
        summary, get_service_target(summary), describe_error_budget(summary), is_answers_only=is_answers_only(summary)
    )
    return [
        *opening,
        Section(_("Causas y remedios"), [Bullets(findings)]),
        _build_detection(summary),
        *build_measure_sections(summary),
        OnPage(availability, [Paragraph([*sums, *_describe_availability(summary)])]),
        *build_value_section(summary.get("count_by")),
        _build_timeline(summary),
        _build_latencies(summary),
        OnPage([] if is_answers_only(summary) else [run_page.build_trails(summary)]),
        _build_accounting(summary),
        OnPage(build_edit_section(summary["run"]["made_with"])),
        provenance,
        # The caveats come here so that a terminal ends with the requirements.
        OnPage([run_page.explain_method(summary)], [*_build_limits(summary), _build_warnings(summary)]),
    ]


MARKUP_RENDERERS = markup_renderers(build_document)


def render_text(summary: Summary, paint: Paint = plain, width: int = terminal.WIDE) -> str:
    """Render the report for a terminal of `width` columns, or by default for a pipe. The verdict comes last."""
    return terminal.render(build_document(summary, for_terminal=True), paint, width)


def print_report(summary: Summary) -> None:
    """Print the report to stdout."""
    click.echo(render_text(summary, terminal.make_painter(), terminal.measure_width()), nl=False)


def _build_answer(summary: Summary) -> Answer:
    results = [build_requirement_item(item, summary) for item in summary["requirements"]]
    results += [Item(_quote(gap), tone=Tone.UNSURE) for gap in _list_unmentioned_gaps(summary)]
    content: Document = [
        OnPage(
            [
                *build_hypothesis(summary["run"]["plan"]),
                Paragraph([run_page.describe_load(summary)], Emphasis.NOTE),
                Paragraph(_list_alarms(summary), Emphasis.ALARM),
            ]
        ),
        *build_tested_blocks(summary["run"]["made_with"]),
        OnPage(_build_page_checklist(summary, results), [Bullets(results), *_build_problems(summary)]),
    ]
    return Answer(
        EXIT_TONES[Exit(summary["exit"])],
        get_headline(summary),
        content,
        _("Veredicto: {verdict}", verdict=""),
        Untrusted(summary["name"]),
    )


def _build_page_checklist(summary: Summary, results: Sequence[Item]) -> Document:
    """Return the requirements and this run's warnings. The first assumption is shown, and other limits are folded."""
    checklist = list(results)
    assuming = [(index, item) for index, item in enumerate(summary["requirements"]) if item["groups"]]
    assumptions = []
    for index, item in assuming[1:]:
        checklist[index] = build_requirement_item({**item, "groups": None}, summary)
        assumptions.append((Styled(item["text"], code=True), wording.explain_assumption(item)))
    limits = Details(_("Qué no demuestra esta ejecución"), [Facts(assumptions), *_build_limits(summary)])
    return [Bullets(checklist), *_build_problems(summary), _build_warnings(summary), limits]


def _build_problems(summary: Summary) -> Document:
    """Return the parts of the suite that were not running. A problem may end with ": " and the command to cure it."""
    blocks: list[Paragraph | Code] = []
    for problem in summary.get("problems", ()):
        text, separator, command = problem.partition(": ")
        blocks.append(Paragraph([_quote(text + separator.strip())]))
        if command:
            blocks.append(Code(command))
    return blocks


def _build_limits(summary: Summary) -> Document:
    """Return what no run of this length or load model can show, each with the command that shows it."""
    limits: list[Paragraph | Code] = []
    if any(item["groups"] and item["subject"] != Metric.MASKED for item in summary["requirements"]):
        outage, seconds, command = advice.plan_longer_outage(summary)
        remedy = _("Cubrir cortes de {outage} pide una carga de {time}.", outage=spoken(outage), time=spoken(seconds))
        limits.append(Paragraph([f"{wording.explain_unseen_outages()} {remedy}"], Emphasis.NOTE))
        if seconds <= advice.LONGEST_ADVISED:
            limits.append(Code(command))
    if is_closed_model(summary["run"]["plan"]):
        explanation = wording.explain_closed_model(get_service_target(summary) or 0.99)
        warning = _("Aviso: {warning}", warning=explanation) + ":"
        limits += [Paragraph([warning], Emphasis.NOTE), Code(advice.build_open_load_command(summary))]
    return limits


def _build_warnings(summary: Summary) -> Paragraph:
    warnings = [interpolate(_("Aviso: {warning}"), warning=_quote(warning)) for warning in _list_warnings(summary)]
    return Paragraph(warnings, Emphasis.WARNING)


def _list_alarms(summary: Summary) -> list[str]:
    if is_contradictory(summary):
        return [_("Los testigos no concuerdan: mientras no se explique, ninguna cifra de abajo es de fiar.")]
    if summary["exit"] != Exit.BROKEN or not (accounting := summary["accounting"]):
        return []
    numbers = {name: count(get_measured_count(accounting, name)) for name in ("lost", "duplicated")}
    return [
        _(
            "Comprobado id por id: perdidas {lost}, duplicadas {duplicated}. Las cifras de abajo las incluyen.",
            **numbers,
        )
    ]


def _build_detection(summary: Summary) -> Section:
    detection = read_detection(summary)
    title: Text = _("Enmascaramiento") if "own_faults" in summary else _("Durante el fallo")
    if detection:
        title = _quote(_("Detección del fallo «{name}»", name=detection.fault))
    rows = [(name, _quote(text)) for name, text in list_detection_rows(summary)]
    return Section(title, [Facts(rows), OnPage(run_page.build_detection_chart(summary)), *build_error_lists(summary)])


def _build_timeline(summary: Summary) -> OnPage:
    title = _("Qué ocurrió entretanto")
    lines = summarize_events(summary)
    events = [line.sentence for line in lines]
    uncut = [line.sentence for line in summarize_events(summary, most=None) if line not in lines]
    folded = [Details(_("Mostrar más"), [Bullets(uncut)])] if uncut else []
    # The page draws each incident, so it lists only their mean times.
    means = describe_reliability(incidents) if (incidents := summary.get("incidents")) else []
    charts = [
        *run_page.build_time_charts(summary, get_service_target(summary)),
        Section(title, [Bullets([*events, *map(_quote, means)]), *folded], anchor="events"),
    ]
    return OnPage(
        [
            Section(
                _("Disponibilidad del servicio a lo largo del tiempo"),
                charts if summary["requests"]["intended"] else [],
            )
        ],
        [Section(title, [Bullets([*events, *map(_quote, describe_incidents(summary))])])],
    )


def _build_latencies(summary: Summary) -> OnPage:
    titles = wording.get_stage_titles(summary)
    latencies: Mapping[str, Mapping[str, Any]] = summary["latency"]
    has_other_answers = summary["requests"]["refused"] or summary["requests"].get("unjudged")
    missing_title = _("no servidas") if has_other_answers else _("sin respuesta")

    def tabulate(ranks: Sequence[str], indent: str = "") -> Table:
        rows: list[list[Text]] = []
        for stage, row in latencies.items():
            if row["unanswered"] is None:
                continue
            times = [wording.format_latency(row[rank]) for rank in ranks]
            rows.append([[indent, Untrusted(titles[stage])], *times, percent(row["unanswered"])])
            if served := summary.get("served_latency", {}).get(stage):
                times = [wording.format_latency(served[rank]) for rank in ranks]
                rows.append([[indent, indent, _("(solo las servidas)")], *times, ""])
        minor = [index for index, rank in enumerate(ranks, 1) if rank not in ("p50", "p99", "max")]
        return Table((_("Latencia"), *ranks, missing_title), rows, "<>", (36, *[11] * len(ranks), 16), minor=minor)

    note = wording.join_latency_notes(summary)
    notes = [Paragraph([wording.format_sentences(note)], Emphasis.NOTE)] if note else []
    title = _("Latencia por salto") if run_page.has_hops(summary) else _("Latencia")
    return OnPage(
        [Section(title, [run_page.explain_latencies(summary), tabulate(list(PERCENTILES)), *notes])],
        [tabulate(_RANKS, "  "), *notes],
    )


def _build_accounting(summary: Summary) -> OnPage:
    reasons = Section(_("Por qué no se aceptaron"), [Bullets([*map(_quote, _list_refusal_reasons(summary))])])
    notes = [f"{line}." for line in (*wording.describe_late_answers(summary), *list_unchecked_findings(summary))]
    if is_answers_only(summary):
        notes.append(_("Sin diarios ni testigos, solo cuentan las respuestas que recibió el cliente."))
    elif summary["accounting"] is None:
        notes.append(
            _(
                "La ejecución no se pudo conciliar con el libro de registro: no se sabe cómo terminó cada consulta "
                "aceptada."
            )
        )
    tables = run_page.tabulate_accounting(summary, get_headline(summary))
    content: Document = [tables, Paragraph(notes, Emphasis.NOTE), reasons, run_page.list_samples(summary)]
    return OnPage([Section(_("Contabilidad"), content)], [reasons])


def list_brief_lines(summary: Summary, paint: Paint = plain) -> list[str]:
    """Return the short report: the cause, losses, the interval, the requirements, warnings and the verdict."""
    lines = wording.describe_cause(summary)
    lines += [*_describe_accounting(summary)[1:], _describe_availability(summary)[0], *_list_refusal_reasons(summary)]
    lines += wording.describe_edited_difference(summary)
    for item in summary["requirements"]:
        lines += list_brief_requirement_lines(item, paint)
    lines += [terminal.render_text(Marked(Tone.UNSURE, gap), paint) for gap in _list_unmentioned_gaps(summary)]
    lines += [_("Aviso: {warning}", warning=warning) for warning in summary["run"]["warnings"]]
    lines += list_code_warnings(summary["run"]["made_with"])
    verdict = paint(get_headline(summary), EXIT_COLOURS[Exit(summary["exit"])])
    return [*lines, _("Veredicto: {verdict}", verdict=verdict), *summary.get("problems", ())]


def _list_unmentioned_gaps(summary: Summary) -> list[str]:
    """Return the gaps that are not already the reason of a requirement."""
    reasons = {item["reason"] for item in summary["requirements"]}
    return [gap for gap in get_gaps(summary) if gap not in reasons]


def get_headline(summary: Summary) -> str:
    """Return the run's result in a few words. Losses, duplicates and broken accounting come before the verdict."""
    accounting = summary["accounting"]
    if _is_acceptance_only(summary) and summary["exit"] != Exit.NOT_MET:  # no answer could undo a "not met"
        verdict = _(wording.HEADLINES[Exit(summary["exit"])])
        return _("{verdict} (solo la aceptación: no se pudieron leer las respuestas)", verdict=verdict)
    if summary["exit"] != Exit.BROKEN:
        return wording.qualify_if_partly_read(_(wording.HEADLINES[Exit(summary["exit"])]), summary)
    if accounting is None or is_contradictory(summary):
        return _(wording.HEADLINES[Exit.BROKEN])
    if not count_unallowed(accounting, "duplicated"):
        return _("Hay peticiones perdidas")
    has_losses = count_unallowed(accounting, "lost")
    return _("Hay peticiones perdidas y duplicadas") if has_losses else _("Hay peticiones duplicadas")


def get_gaps(summary: Summary) -> list[str]:
    """Return the gaps in a run's evidence; a stored summary may lack the key."""
    return list(summary.get("gaps", ()))


def is_answers_only(summary: Summary) -> bool:
    """Return whether the system has no journals or witnesses, so that its responses are all the evidence there is."""
    return "experiment" in summary["run"]["plan"] and summary["accounting"] is None and not get_gaps(summary)


def _is_acceptance_only(summary: Summary) -> bool:
    """Return whether the suite accepted checks, and had no source from which their answers could be read."""
    if "experiment" in summary["run"]["plan"] or get_gaps(summary):
        return False
    return summary["service"]["basis"] == "accepted" and summary["requests"]["accepted"] > 0


def is_contradictory(summary: Summary) -> bool:
    """Return whether broken accounting puts the figures in doubt, as opposed to being a measured loss or duplicate."""
    if (accounting := summary["accounting"]) is None or summary["exit"] != Exit.BROKEN:
        return False
    if not accounting["balanced"] or accounting["partial"] or count_unallowed(accounting, "altered"):
        return True
    # In the suite itself, any other finding means that the log files differ from the ledger.
    is_suite = "experiment" not in summary["run"]["plan"]
    return is_suite and bool(
        accounting["unexpected"]["count"]
        or accounting["duplicated"]["count"]
        or (accounting["lost"]["count"] or 0) > accounting["lost_checks"]
    )


def get_service_target(summary: Summary) -> float | None:
    """Return the target of the first `service` requirement, if there is one."""
    return next((item["target"] for item in summary["requirements"] if item["subject"] == "service"), None)


def describe_error_budget(summary: Summary) -> str | None:
    """Describe the requests that were not served, and how many a run of this size can have and still prove `service`.

    Of 400 requests, 1 % is 4. But 399 of 400 do not prove 99 %, so none is allowed.
    """
    service = summary["service"]
    result = next((item for item in summary["requirements"] if item["subject"] == "service"), None)
    if result is None or service["good"] is None or summary["run"]["sequential"] or result["target"] >= 1:
        return None
    unserved = service["total"] - service["good"]
    count_needed = partial(count_requests_needed, target=result["target"], outage=round(service["effect"]))
    allowed = bisect_right(range(service["total"]), service["total"], key=count_needed) - 1
    if result["verdict"] == Verdict.MET:
        allowed = max(allowed, unserved)
    if allowed < 0:  # the requirement's own line says what would decide it
        return None
    return _(
        "Presupuesto de errores: sin servir {spent}; con estas peticiones, «cumple» admite hasta {allowed}",
        spent=count(unserved),
        allowed=count(allowed),
    )


def _describe_accounting(summary: Summary) -> list[str]:
    """Return the lines that add up the requests."""
    requests: Mapping[str, Any] = summary["requests"]  # indexed by the keys of the title table
    accounting = summary["accounting"]
    outcomes = wording.omit_misleading_zeros(wording.count_outcomes_by_title(requests), summary)
    parts = [f"{title.lower()} {count(number)}" for title, number in outcomes.items()]
    lines = [_("Peticiones: {total} = {parts}", total=count(requests["intended"]), parts=" + ".join(parts))]
    if is_answers_only(summary):
        return lines
    if accounting is None:
        return [*lines, _("Consultas: la ejecución no se pudo conciliar")]
    titles = wording.get_end_titles(summary)
    ends = {
        title: get_measured_count(accounting, name)
        for name, title in titles.items()
        if accounting["cut"] or name != "cut"
    }
    parts = [f"{title} {count(number)}" for title, number in wording.omit_misleading_zeros(ends, summary).items()]
    values = {"total": count(accounting["accepted"]), "parts": " + ".join(parts)}
    if "experiment" in summary["run"]["plan"]:
        lines.append(_("Peticiones aceptadas: {total} = {parts}", **values))
    else:
        lines.append(_("Consultas aceptadas: {total} = {parts}", **values))
    lines += wording.describe_late_answers(summary)
    if accounting.get("from_monitor") and accounting["clean"]:
        return lines  # a warning says that the files were not compared
    findings = [f"{_(FINDING_TITLES[name]).lower()} {count(get_measured_count(accounting, name))}" for name in FINDINGS]
    if accounting["clean"] and not accounting.get("complete", True):
        lines.append(_("Conciliación incompleta: {parts}", parts=", ".join(findings)))
    else:
        lines.append(_("Conciliación: {parts}", parts=", ".join(findings)))
    return lines + [f"  {line}" for line in list_unchecked_findings(summary)]


def list_unchecked_findings(summary: Summary) -> list[str]:
    """Return a line for each kind of finding that the run's sources could not show."""
    unchecked = summary["accounting"].get("unchecked", {}) if summary["accounting"] else {}
    return [
        f"{_(FINDING_TITLES[name])}: {explain_unchecked(name, unchecked[name])}"
        for name in FINDINGS
        if name in unchecked
    ]


def _list_refusal_reasons(summary: Summary) -> list[str]:
    """Return a line per reason for unaccepted requests, with its count, and one for the unlisted reasons."""
    requests = summary["requests"]
    lines = [f"{count(item['count'])} × {item['reason']}" for item in requests["reasons"]]
    more = requests["more_reasons"]
    return [*lines, wording.describe_more_reasons(more)] if more["count"] else lines


def _describe_availability(summary: Summary) -> list[str]:
    service = summary["service"]
    reported = summary["reported"]
    share = wording.format_share(wording.round_service_ratio(summary), service, summary)
    if wording.lacks_work_times(summary):
        lines = [_("Disponibilidad del servicio: {share} (terminadas, sin medir cuándo)", share=share)]
    elif service["basis"] == "answered":
        lines = [_("Disponibilidad del servicio: {share} (atendidas a tiempo)", share=share)]
    elif is_answers_only(summary):
        lines = [_("Disponibilidad del servicio: {share} (según las respuestas; sin diarios ni testigos)", share=share)]
    else:
        line = _("Disponibilidad del servicio: {share} (aceptadas; no se pudo conciliar su respuesta)", share=share)
        lines = [line]
    if service["by_time"] is not None:
        lines += wording.describe_time_availability(percent(service["by_time"]), summary["downtime"])
    if budget := describe_error_budget(summary):
        lines.append(budget)
    if reported is not None:
        share = wording.format_share(reported["ratio"], reported, summary)
        line = _("Disponibilidad que informa el receptor: {share}", share=share)
        if reported["setting"] is not None:
            line += _(", configurado al {share}", share=percent(reported["setting"]))
        lines.append(line)
    return lines + wording.describe_edited_difference(summary)


def _list_warnings(summary: Summary) -> list[str]:
    reported = summary["reported"]
    warnings = list(summary["run"]["warnings"])
    if reported is not None and reported["fits"] is False:
        warnings.append(_("lo que informa el receptor no encaja con su configuración: revise el instrumento"))
    if summary["run"]["interrupted"]:
        warnings.append(_("la ejecución no ha llegado a su final: se juzga lo que se hizo"))
    if wording.is_rerun_tempting(summary) and not summary["run"]["plan"].get("no_load"):  # its figures are of requests
        warnings.append(wording.warn_against_reruns())
    return warnings
