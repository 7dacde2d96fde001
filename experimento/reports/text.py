"""Render the report as terminal text, Markdown or CSV."""

import csv
import io
from collections.abc import Callable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any

from comun.i18n.figures import count, percent
from comun.i18n.language import _
from comun.text import csv_cell
from experimento.causes import findings as finding_texts
from experimento.exits import Exit
from experimento.judgement import wording
from experimento.judgement.accounting import explain_unchecked
from experimento.judgement.judging import is_closed_model
from experimento.judgement.models import Downtime, RequirementResult, Share, Summary
from experimento.judgement.requirements import OF_MONITOR
from experimento.output import markup_renderers, terminal
from experimento.output.document import (
    Block,
    Bullets,
    Document,
    Heading,
    Item,
    Paragraph,
    Styled,
    Table,
    Text,
    Untrusted,
    interpolate,
)
from experimento.output.terminal import Paint, plain
from experimento.reconciliation.findings import FINDING_TITLES
from experimento.reports.detection import describe_incidents, iter_csv_sections, list_detection_rows
from experimento.reports.provenance import list_provenance_rows
from experimento.reports.run_events import summarize_events
from experimento.runs.legacy_messages import MAX_MESSAGE_LENGTH
from experimento.runs.run_folder import ENDS, FINDINGS
from experimento.stats.verdict import Verdict

_SIGNS = {Verdict.MET: "✓", Verdict.NOT_MET: "✕", Verdict.INCONCLUSIVE: "≈"}
_COLOURS = {Verdict.MET: "green", Verdict.NOT_MET: "red", Verdict.INCONCLUSIVE: "yellow"}
EXIT_COLOURS = {Exit.MET: "green", Exit.NOT_MET: "red", Exit.INCONCLUSIVE: "yellow", Exit.BROKEN: "red"}
_RANKS = ("p50", "p90", "p99", "max")
_NO_INTERVAL = "too few independent requests"  # a CSV value; the CSV is always in English


def render_text(summary: Summary, paint: Paint = plain) -> str:
    """Render the summary for a terminal: accounting, availability, latency and finally the verdict.

    `paint` colours the verdicts.
    """
    sections = {
        _("Qué ocurrió entretanto:"): _describe_events(summary),
        "": [f"{title}: {text}" for title, text in list_detection_rows(summary)],
        _("Por qué no se aceptaron:"): _list_refusal_reasons(summary),
        _("Causas y remedios") + ":": list(finding_texts.format_findings(finding_texts.get_run_findings(summary))),
    }
    latencies = _build_latency_table(summary, "  {}".format, widths=(36, 11, 11, 11, 11, 16))
    document: list[Block] = [Paragraph([*_describe_accounting(summary), *_describe_availability(summary)]), latencies]
    for title, lines in sections.items():
        document += [Heading(title), Bullets(lines)] if title and lines else [Paragraph(lines)]
    *provenance, settings = [f"{title}: {text}" for title, text in list_provenance_rows(summary["run"])]
    verdict = Styled(get_headline(summary), colour=EXIT_COLOURS[Exit(summary["exit"])])
    results = [f"{format_requirement(item, paint)} ({item['reason']})" for item in summary["requirements"]]
    results += [mark_with_verdict(Verdict.INCONCLUSIVE, gap, paint) for gap in get_gaps(summary)]
    warnings = [_("Aviso: {warning}", warning=warning) for warning in _list_warnings(summary)]
    document += [
        Paragraph([". ".join(provenance), settings]),
        Paragraph(
            [*warnings, interpolate(_("Veredicto: {verdict}"), verdict=verdict), *(f"  {line}" for line in results)]
        ),
    ]
    return terminal.render(document, paint)


def list_brief_lines(summary: Summary, paint: Paint = plain) -> list[str]:
    """Return what the bare share of accepted requests hides: losses, the interval, unmet requirements, the verdict."""
    lines = [*_describe_accounting(summary)[1:], _describe_availability(summary)[0], *_list_refusal_reasons(summary)]
    unmet = [item for item in summary["requirements"] if item["verdict"] != Verdict.MET and not _is_evident(item)]
    lines += [f"{format_requirement(item, paint)} ({item['reason']})" for item in unmet]
    lines += [mark_with_verdict(Verdict.INCONCLUSIVE, gap, paint) for gap in get_gaps(summary)]
    lines += [_("Aviso: {warning}", warning=warning) for warning in summary["run"]["warnings"]]
    verdict = paint(get_headline(summary), EXIT_COLOURS[Exit(summary["exit"])])
    return [*lines, _("Veredicto: {verdict}", verdict=verdict)]


def _is_evident(item: RequirementResult) -> bool:
    """Return whether the service's interval, or the advice of a longer run, already explains this result."""
    is_refuted = item["verdict"] == Verdict.NOT_MET and item["high"] is not None and item["high"] < item["target"]
    return item["subject"] == "service" and (is_refuted or bool(item["more"]))


def build_document(summary: Summary) -> Document:
    """Return the summary for markup formats, for example for a pull request: the verdict comes first."""
    quote = partial(Untrusted, limit=MAX_MESSAGE_LENGTH)
    verdicts: list[list[Text]] = [
        [
            _SIGNS[Verdict(item["verdict"])],
            Styled(item["text"], code=True),
            Styled(wording.describe_requirement_verdict(item), bold=True),
            quote(item["reason"]) if item["subject"] in OF_MONITOR else item["reason"],  # it may quote the monitor
        ]
        for item in summary["requirements"]
    ]
    inconclusive = Styled(Verdict.INCONCLUSIVE.text, bold=True)
    verdicts += [[_SIGNS[Verdict.INCONCLUSIVE], "", inconclusive, gap] for gap in get_gaps(summary)]
    figures: list[Text | Item] = [
        *_describe_accounting(summary),
        *_describe_availability(summary),
        *map(quote, _describe_events(summary)),
        *((title, ": ", quote(text)) for title, text in list_detection_rows(summary)),
        *map(quote, _list_refusal_reasons(summary)),
        *((Styled(_("Aviso:"), bold=True), " ", quote(warning)) for warning in _list_warnings(summary)),
        *finding_texts.list_finding_items(finding_texts.get_run_findings(summary)),
    ]
    return [
        Heading([get_headline(summary), " · ", Untrusted(summary["name"])]),
        Table(("", _("Requisito"), _("Veredicto"), _("Por qué")), verdicts),
        Bullets(figures),
        _build_latency_table(summary, Untrusted),
        Bullets([[title, ": ", quote(text)] for title, text in list_provenance_rows(summary["run"])]),
    ]


MARKUP_RENDERERS = markup_renderers(build_document)
render_markdown = MARKUP_RENDERERS["markdown"]


def render_csv(summary: Summary) -> str:
    """Return every figure as a row `section,subject,figure,value`; shares from 0 to 1, times in microseconds."""
    out = io.StringIO()
    writer = csv.writer(out, lineterminator="\n")
    writer.writerow(("section", "subject", "figure", "value"))
    model = summary["run"]["plan"].get("model")  # in a closed model, shares and percentiles are per request
    writer.writerows(
        _to_csv_rows("run", summary["name"], {**{name: summary[name] for name in ("verdict", "exit")}, "model": model})
    )
    for item in summary["requirements"]:
        figures: dict[str, object] = {
            name: item[name]
            for name in ("verdict", "observed", "target", "limit", "low", "high", "more", "groups", "by_time")
        }
        if item["effect"] and item["low"] is None:
            figures["interval"] = _NO_INTERVAL
        writer.writerows(_to_csv_rows("requirement", item["text"], figures))
    for name, share in (
        ("service", summary["service"]),
        ("reported", summary["reported"]),
        ("masked", summary.get("masked")),
    ):
        if not share:
            continue
        figures = {key: value for key, value in share.items() if key not in ("basis", "bounded", "doubt")}
        if not share["bounded"]:
            figures |= {"low": None, "high": None, "interval": _NO_INTERVAL}
        writer.writerows(_to_csv_rows("availability", name, figures))
    requests: Mapping[str, Any] = summary["requests"]
    writer.writerows(
        _to_csv_rows("requests", "", {name: requests[name] for name in ("intended", *wording.OUTCOME_TITLES)})
    )
    if accounting := summary["accounting"]:
        writer.writerows(
            _to_csv_rows("checks", "", {"accepted": accounting["accepted"], **{end: accounting[end] for end in ENDS}})
        )
        writer.writerows(_to_csv_rows("findings", "", {name: accounting[name]["count"] for name in FINDINGS}))
    downtime = {**summary["downtime"], **(summary["downtime"]["proven"] or {})}
    del downtime["proven"]
    writer.writerows(_to_csv_rows("downtime", "", downtime))
    for outage in summary["events"]["stretches"]:
        writer.writerows(_to_csv_rows("outage", str(outage["from"]), outage))
    for event in summary["events"]["list"]:
        writer.writerow(("event", csv_cell(event["name"]), event["kind"], event["at"]))
    for stage, row in summary["latency"].items():
        writer.writerows(_to_csv_rows("latency", stage, row))
    for section in iter_csv_sections(summary):
        writer.writerows(_to_csv_rows(*section))
    return out.getvalue()


def get_headline(summary: Summary) -> str:
    """Return the run's result in a few words. Losses, duplicates and broken accounting come before the verdict."""
    accounting = summary["accounting"]
    if summary["exit"] != Exit.BROKEN or accounting is None or is_contradictory(summary):
        return _(wording.HEADLINES[Exit(summary["exit"])])
    if not accounting["duplicated"]["count"]:
        return _("Hay peticiones perdidas")
    return _("Hay peticiones perdidas y duplicadas") if accounting["lost"]["count"] else _("Hay peticiones duplicadas")


def format_requirement(item: RequirementResult, paint: Paint = plain) -> str:
    """Return a requirement with its sign and verdict, such as `✓ lost==0: cumple`."""
    return mark_with_verdict(
        Verdict(item["verdict"]), f"{item['text']}: {wording.describe_requirement_verdict(item)}", paint
    )


def mark_with_verdict(verdict: Verdict, text: str, paint: Paint = plain) -> str:
    """Return the text after the verdict's sign, in its colour."""
    return paint(f"{_SIGNS[verdict]} {text}", _COLOURS[verdict])


def get_gaps(summary: Summary) -> list[str]:
    """Return the gaps in a run's evidence; a stored summary may lack the key."""
    return list(summary.get("gaps", ()))


def is_answers_only(summary: Summary) -> bool:
    """Return whether the system has no journals or witnesses, so that its responses are all the evidence there is."""
    return "experiment" in summary["run"]["plan"] and summary["accounting"] is None and not get_gaps(summary)


def is_contradictory(summary: Summary) -> bool:
    """Return whether broken accounting puts the figures in doubt, as opposed to being a measured loss or duplicate."""
    if (accounting := summary["accounting"]) is None or accounting["clean"]:
        return False
    if not accounting["balanced"] or accounting["partial"] or accounting["altered"]["count"]:
        return True
    # In the suite itself, any other finding means that the log files differ from the ledger.
    is_suite = "experiment" not in summary["run"]["plan"]
    return is_suite and bool(
        accounting["unexpected"]["count"]
        or accounting["duplicated"]["count"]
        or accounting["lost"]["count"] > accounting["lost_checks"]
    )


def _describe_events(summary: Summary) -> list[str]:
    return [*(fault.sentence for fault in summarize_events(summary)), *describe_incidents(summary)]


def _to_csv_rows(section: str, subject: str, figures: Mapping[str, Any]) -> Iterable[tuple[str, str, str, Any]]:
    return ((section, csv_cell(subject), name, value) for name, value in figures.items() if value is not None)


def get_service_target(summary: Summary) -> float | None:
    """Return the target of the first `service` requirement, if there is one."""
    return next((item["target"] for item in summary["requirements"] if item["subject"] == "service"), None)


def describe_error_budget(summary: Summary) -> str | None:
    """Describe the failures that occurred and the number that the `service` requirement allows."""
    service, target = summary["service"], get_service_target(summary)
    if target is None or not service["total"]:
        return None
    allowed = int(round((1 - target) * service["total"], 6))  # 1 - 0.9 falls short of 0.1 in binary
    failures = count(service["total"] - service["good"])
    return _("Presupuesto de errores: fallos {spent}, permitidos {allowed}", spent=failures, allowed=count(allowed))


def _describe_accounting(summary: Summary) -> list[str]:
    requests: Mapping[str, Any] = summary["requests"]  # both are indexed by the keys of the title tables
    accounting: Mapping[str, Any] | None = summary["accounting"]
    parts = [f"{_(title).lower()} {count(requests[name])}" for name, title in wording.OUTCOME_TITLES.items()]
    lines = [_("Peticiones: {total} = {parts}", total=count(requests["intended"]), parts=" + ".join(parts))]
    if is_answers_only(summary):
        return lines
    if accounting is None:
        return [*lines, _("Consultas: la ejecución no se pudo conciliar")]
    final_states = (
        (name, title) for name, title in wording.get_end_titles(summary).items() if accounting[name] or name != "cut"
    )
    values = {
        "total": count(accounting["accepted"]),
        "parts": " + ".join(f"{title} {count(accounting[name])}" for name, title in final_states),
    }
    if "experiment" in summary["run"]["plan"]:
        lines.append(_("Peticiones aceptadas: {total} = {parts}", **values))
    else:
        lines.append(_("Consultas aceptadas: {total} = {parts}", **values))
    findings = [f"{_(FINDING_TITLES[name]).lower()} {count(accounting[name]['count'])}" for name in FINDINGS]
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
    service, reported = summary["service"], summary["reported"]
    share = _format_share(service)
    if service["basis"] == "answered":
        lines = [_("Disponibilidad del servicio: {share} (atendidas a tiempo)", share=share)]
    elif is_answers_only(summary):
        lines = [_("Disponibilidad del servicio: {share} (según las respuestas; sin diarios ni testigos)", share=share)]
    else:
        line = _("Disponibilidad del servicio: {share} (aceptadas; no se pudo conciliar su respuesta)", share=share)
        lines = [line]
    if service["by_time"] is not None:
        lines += _describe_time_availability(percent(service["by_time"]), summary["downtime"])
    if budget := describe_error_budget(summary):
        lines.append(budget)
    if reported is not None:
        line = _("Disponibilidad que informa el receptor: {share}", share=_format_share(reported))
        if reported["setting"] is not None:
            line += _(", configurado al {share}", share=percent(reported["setting"]))
        lines.append(line)
    return lines


def _describe_time_availability(share: str, downtime: Downtime) -> Iterable[str]:
    if (proven := downtime["proven"]) is None:
        yield _("Disponibilidad del servicio por tiempo: {share} ({how})", share=share, how=_(wording.BY_TIME))
        return
    share += f" [{percent(proven['low'])}; {percent(proven['high'])}]"
    explanation = wording.describe_outages(downtime)
    if proven["verdict"] is not None:
        explanation += f"; {wording.describe_time_verdict(proven)}"
    yield _("Disponibilidad del servicio por tiempo: {share} ({how})", share=share, how=explanation)
    if downtime["outages"]:
        yield wording.capitalise_first(wording.describe_mean_times(proven))


def _format_share(share: Share) -> str:
    if not share["bounded"]:
        return f"{percent(share['ratio'])}; {wording.explain_small_sample(share['total'] / share['effect'])}"
    return f"{percent(share['ratio'])} [{percent(share['low'])}; {percent(share['high'])}]"


def _build_latency_table(summary: Summary, style_title: Callable[[str], Text], widths: Sequence[int] = ()) -> Table:
    titles = wording.get_stage_titles(summary)
    latencies: Mapping[str, Mapping[str, Any]] = summary["latency"]
    cells = [
        [
            style_title(titles[stage]),
            *(wording.format_latency(row[rank]) for rank in _RANKS),
            percent(row["unanswered"]),
        ]
        for stage, row in latencies.items()
        if row["unanswered"] is not None
    ]
    return Table((_("Latencia"), *_RANKS, _("sin respuesta")), cells, "<>", widths)


def _list_warnings(summary: Summary) -> list[str]:
    reported = summary["reported"]
    warnings = list(summary["run"]["warnings"])
    if reported is not None and reported["fits"] is False:
        warnings.append(_("lo que informa el receptor no encaja con su configuración: revise el instrumento"))
    if is_closed_model(summary["run"]["plan"]):
        warnings.append(wording.explain_closed_model())
    if summary["run"]["interrupted"]:
        warnings.append(_("la ejecución no ha llegado a su final: se juzga lo que se hizo"))
    if wording.is_rerun_tempting(summary):
        warnings.append(wording.warn_against_reruns())
    return warnings
