"""Render fault results for the terminal and as Markdown, JSON and HTML."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any, cast

import numpy as np

from comun.i18n.figures import THIN, count, decimal, percent
from comun.i18n.language import N_, _
from comun.text import clean
from experimento.causes import findings as finding_texts
from experimento.exits import Exit
from experimento.faults.experiment import FaultLoad
from experimento.faults.outcome import FaultResult, Phase, is_unobserved
from experimento.faults.runner import FaultRun
from experimento.judgement.masking import list_fault_spans
from experimento.judgement.measures import measure_run
from experimento.judgement.models import Summary
from experimento.judgement.requirements import MASKED
from experimento.judgement.summary import list_caveats
from experimento.judgement.wording import HEADLINES, format_setting
from experimento.output import markdown
from experimento.output.document import Block, Bullets, Heading, Table, Text, Untrusted
from experimento.output.terminal import Paint, plain
from experimento.reports.detection import format_percentile, list_detection_rows
from experimento.reports.page import make_environment
from experimento.reports.plots import build_detection_plot, choose_ticks, scale_to_axis
from experimento.reports.text import format_requirement, get_headline, mark_with_verdict
from experimento.stats.formatting import format_duration
from experimento.stats.verdict import Verdict

_SLOTS = 120  # most columns
_PER_SLOT = 8  # least mean requests in a column, so that its height shows the rate and not the rounding


def build_timeline(played: FaultRun) -> Mapping[str, Any] | None:
    """Return the axes, the periods of the fault, and each column's served, unavailable and unserved requests."""
    if played.run is None or played.result is None:
        return None
    measures = measure_run(replace(played.run, plan={**played.run.plan, "maintenance": ()}))
    start = int(measures.intended[0])
    span = max(1, int(measures.intended[-1]) - start)
    columns = min(_SLOTS, max(10, len(measures.intended) // _PER_SLOT))
    slots = np.minimum((measures.intended - start) * columns // span, columns - 1)
    unavailable = measures.served & measures.answered & ~measures.available
    # Each layer is drawn over the one before it, from the axis up.
    layers = {
        "served": np.ones(len(slots)),
        "unavailable": unavailable | ~measures.served,
        "unserved": ~measures.served,
    }
    rates = {name: np.bincount(slots, flags, columns) * columns / (span / 1e6) for name, flags in layers.items()}
    if not unavailable.any():
        del rates["unavailable"]
    high = float(rates["served"].max())
    is_repeated = played.run.observations is not None
    spans = (list_fault_spans(played.run) if is_repeated else []) or [(played.result.injected, played.result.undone)]
    return {
        "x": [(scale_to_axis(tick, span / 1e6), format_setting(tick)) for tick in choose_ticks(span / 1e6)],
        "y": [(100 - scale_to_axis(tick, high), format_setting(tick)) for tick in choose_ticks(high, 3)],
        "columns": [
            (
                scale_to_axis(slot, columns),
                [(name, scale_to_axis(float(rate[slot]), high)) for name, rate in rates.items()],
            )
            for slot in range(columns)
        ],
        "column": round(90 / columns, 2),
        "spans": [(scale_to_axis(first - start, span), scale_to_axis(last - start, span)) for first, last in spans],
        "has_unavailable": "unavailable" in rates,
        "seconds": round(span / 1e6),
    }


_CLIENT_COLUMNS = (4, 7, 8)  # the columns of accepted requests, checks unknown to the client, and the longest wait
STATES = {  # the name of each exit code in JSON and HTML, the most serious first
    Exit.UNAVAILABLE: "failed",
    Exit.BROKEN: "broken",
    Exit.NOT_MET: "not_met",
    Exit.INCONCLUSIVE: "inconclusive",
    Exit.MET: "met",
}
SHORTFALLS = {
    "accounting": N_("{headline} (perdidas: {lost}, duplicadas: {duplicated})"),
    "held": N_("{held} siguen sin respuesta"),
    "service": N_("el servicio baja de {share}"),
    "recovery": N_("tarda en recuperarse"),
    "steady": N_("al final no está como antes"),
}


def list_column_titles(ranks: Sequence[str] = ()) -> list[str]:
    """Return the table's titles. `ranks` are the percentiles of the time to detect, if a fault was repeated."""
    detection = [*(_("Detección, {rank}", rank=rank) for rank in ranks), _("Fallos no detectados"), _("Falsas alarmas")]
    return [
        *(_("Fallo"), _("Antes"), _("Durante"), _("Después")),
        *(_("Aceptadas"), _("Perdidas"), _("Duplicadas"), _("Hechas sin saberlo el cliente")),
        *(_("Espera más larga de un cliente"), _("Recuperación"), *(detection if ranks else ()), _("Veredicto")),
    ]


def build_row(played: FaultRun, ranks: Sequence[str] = ()) -> list[str]:
    result, name = played.result, f"{played.fault.name}: {played.fault.title}"
    if result is None:
        return [name, *["—"] * 9, *_format_detection_cells(played, ranks), describe_verdict(played)]
    figures = [format_count(number) for number in (result.accepted, result.lost, result.duplicated, result.unknown)]
    phases = [format_phase(part) for part in (result.before, result.during, result.after)]
    times = format_duration(result.outage or None), format_duration(result.recovery)
    return [name, *phases, *figures, *times, *_format_detection_cells(played, ranks), describe_verdict(played)]


def format_count(number: int | None) -> str:
    return "—" if number is None else count(number)


def format_phase(part: Phase) -> str:
    """Format a phase's availability: by request, with its confidence interval, and by time."""
    service = part.service
    if service.ratio is None:
        return "—"
    if service.good == service.total:
        return percent(1.0)  # then every moment was served too
    text = percent(service.ratio)
    if service.bounded:
        text += f" ({percent(service.interval.low)}–{percent(service.interval.high)})"
    return text if part.by_time is None else _("{served}; por tiempo {share}", served=text, share=percent(part.by_time))


def format_summary_line(played: FaultRun) -> str:
    """Return the verdict and the main figures for a terminal."""
    if (result := played.result) is None:
        return describe_verdict(played)
    recovery = "—" if result.recovery is None else decimal(result.recovery / 1e6, 1) + THIN + "s"
    if result.lost is None and list_detection_lines(played):
        figures = {"verdict": describe_verdict(played), "service": format_phase(result.whole), "recovery": recovery}
        return _("{verdict} · servicio {service} · recuperación {recovery}", **figures)
    return _(
        "{verdict} · servicio {service} · perdidas {lost} · duplicadas {duplicated} · recuperación {recovery}",
        verdict=describe_verdict(played),
        service=format_phase(result.whole),
        lost=format_count(result.lost),
        duplicated=format_count(result.duplicated),
        recovery=recovery,
    )


def list_detection_lines(played: FaultRun) -> list[str]:
    """Return the lines on detection that follow `format_summary_line`, and on masking if a requirement names it."""
    summary = _get_summary(played)
    if "detection" not in summary and all(item["subject"] != MASKED for item in summary.get("requirements", ())):
        return []
    return [f"{title}: {text}" for title, text in list_detection_rows(summary)]


def list_requirement_lines(played: FaultRun, paint: Paint = plain) -> list[str]:
    """Return one marked line per requirement, after one for the verdict if the requirements do not explain it."""
    return [text for _state, text in _list_marked_lines(played, paint)]


def _list_marked_lines(fault_run: FaultRun, paint: Paint = plain) -> list[tuple[str, str]]:
    items = _get_summary(fault_run).get("requirements", [])
    lines = [(item["verdict"], format_requirement(item, paint)) for item in items]
    if "run" in (summary := _get_summary(fault_run)):
        caveats = list_caveats(summary["run"]["plan"], summary["accounting"])
        lines[:0] = [(Verdict.INCONCLUSIVE.value, _("Aviso: {warning}", warning=caveat)) for caveat in caveats]
    overall = {Exit.MET: Verdict.MET, Exit.INCONCLUSIVE: Verdict.INCONCLUSIVE}.get(fault_run.exit, Verdict.NOT_MET)
    if fault_run.exit is not Exit.BROKEN and any(item["verdict"] == overall for item in items):
        return lines
    return [(overall.value, mark_with_verdict(overall, describe_verdict(fault_run), paint)), *lines]


def get_diagnoses(played: FaultRun) -> list[finding_texts.FindingDescription]:
    """Return the causes and remedies of the requests that did not simply finish."""
    return finding_texts.get_run_findings(played.result.summary) if played.result else []


def describe_verdict(played: FaultRun) -> str:
    """Return the verdict with its reasons."""
    if (result := played.result) is None:
        return _("no se pudo hacer: {why}", why=clean("; ".join(played.failed), 200))
    code, why = played.exit, "; ".join(_iter_reasons(played, result))
    if code is Exit.BROKEN:
        return why
    if code is not Exit.MET:
        return _("no cumple: {why}", why=why) if code is Exit.NOT_MET else _("no concluyente: {why}", why=why)
    if result.lost is None and not list_detection_lines(played):
        return _("cumple según el cliente; nadie dice qué fue de las peticiones aceptadas")
    if played.fault.excuse:
        return _("cumple fuera del fallo y su recuperación, que no cuentan porque {why}", why=played.fault.excuse)
    return _("cumple")


def _iter_reasons(fault_run: FaultRun, result: FaultResult) -> Iterator[str]:
    figures = {
        "headline": _name_accounting_problem(fault_run),
        "share": percent(result.required),
        "lost": format_count(result.lost),
        "duplicated": format_count(result.duplicated),
        "held": count(result.held),
    }
    failed_conditions = fault_run.shortfalls
    if fault_run.exit is Exit.BROKEN and "accounting" not in failed_conditions:
        yield _name_accounting_problem(fault_run)
    yield from (_(SHORTFALLS[name], **figures) for name in failed_conditions)
    for item in sorted(result.summary.get("requirements", ()), key=lambda item: item["verdict"] != Verdict.NOT_MET):
        if item["verdict"] != Verdict.MET and fault_run.exit is not Exit.BROKEN:
            yield f"{item['text']} {Verdict(item['verdict']).text} ({item['reason']})"
    if gaps := result.summary.get("gaps"):
        if result.lost is None and "detection" not in result.summary:
            yield _("sin contabilizar: nadie dice qué fue de las peticiones aceptadas")
        yield from (*gaps, *result.summary["run"]["warnings"])
    elif is_unobserved(fault_run.fault, result) and not result.held and _was_injected(fault_run):
        yield _("la carga terminó antes de que se viera la recuperación")


def _name_accounting_problem(fault_run: FaultRun) -> str:
    """Name what is wrong with the accounting: a measured loss or duplicate, or evidence that does not add up."""
    summary = _get_summary(fault_run)
    is_judged = summary.get("exit") == Exit.BROKEN
    return (get_headline(summary) if is_judged else _(HEADLINES[Exit.BROKEN])).lower()


def _was_injected(fault_run: FaultRun) -> bool:
    detection = _get_summary(fault_run).get("detection")
    return detection is None or bool(detection["repetitions"])


def pick_worst_exit(all_played: Sequence[FaultRun]) -> Exit:
    """Return the most serious exit code; INCONCLUSIVE if no fault was run."""
    codes = {fault_run.exit for fault_run in all_played}
    return next((code for code in STATES if code in codes), Exit.INCONCLUSIVE)


def render_markdown(all_played: Sequence[FaultRun]) -> str:
    ranks = _list_detection_ranks(all_played)
    # The verdict, in the last column, quotes error messages. A fault's name has only characters that are safe.
    rows: list[list[Text]] = [
        [*cells, Untrusted(last, len(last))]
        for *cells, last in (build_row(fault_run, ranks) for fault_run in all_played)
    ]
    document: list[Block] = [Table(list_column_titles(ranks), rows)]
    for fault_run in filter(list_detection_lines, all_played):
        document += [
            Heading(fault_run.fault.name, 3),
            Bullets([Untrusted(text, len(text)) for text in list_detection_lines(fault_run)]),
        ]
    for fault_run in filter(get_diagnoses, all_played):
        heading = Heading(f"{_('Causas y remedios')}: {fault_run.fault.name}", 3)
        document += [heading, Bullets(finding_texts.list_finding_items(get_diagnoses(fault_run)))]
    return markdown.render(document)


def serialise_fault_run(played: FaultRun) -> dict[str, Any]:
    """Return a fault's result as a JSON object. Times are in microseconds."""
    result = played.result
    return {
        "fault": played.fault.name,
        "verdict": STATES[played.exit],
        "exit": int(played.exit),
        "failed": list(played.failed),
        "shortfalls": played.shortfalls,
        **({"diagnoses": get_diagnoses(played)} if get_diagnoses(played) else {}),
        **({"report": played.report} if played.report else {}),
        **({} if result is None else _serialise_result(result)),
    }


def render_page(all_played: Sequence[FaultRun], load: FaultLoad, made: str, experiment: str = "") -> str:
    """Return faults.html. Its links to the run reports hold while it stays beside the folders of the faults."""
    columns = _list_detection_ranks(all_played)
    rows = [
        {
            "played": fault_run,
            "cells": build_row(fault_run, columns),
            "diagnoses": get_diagnoses(fault_run),
            "requirements": _list_marked_lines(fault_run),
            "picture": build_timeline(fault_run),
            "figures": list_detection_rows(_get_summary(fault_run)),
            "detection": build_detection_plot(_get_summary(fault_run)),
        }
        for fault_run in all_played
    ]
    column_titles = list_column_titles(columns)
    # The columns on detection take the place of those on single clients, so that the verdict stays in view.
    hidden = _CLIENT_COLUMNS if columns else ()
    rate = load.rate and format_setting(round(load.rate, 2))
    template = make_environment().get_template("faults.html")
    return template.render(
        titles=column_titles,
        hidden=hidden,
        rows=rows,
        load=load,
        rate=rate,
        made=made,
        experiment=experiment,
        states=STATES,
    )


def _get_summary(fault_run: FaultRun) -> Summary:
    return cast("Summary", fault_run.result.summary if fault_run.result else {})


def _list_detection_ranks(fault_runs: Sequence[FaultRun]) -> list[str]:
    """Return the percentiles of the time to detect that the table shows; none if no fault was repeated."""
    repeated = [detection for fault_run in fault_runs if (detection := _get_summary(fault_run).get("detection"))]
    ranks = {rank for detection in repeated for rank in detection["failures"]["percentiles"]}
    return sorted(ranks or (["p95"] if repeated else []), key=lambda rank: float(rank[1:]))


def _format_detection_cells(fault_run: FaultRun, ranks: Sequence[str]) -> list[str]:
    if not ranks or not (detection := _get_summary(fault_run).get("detection")):
        return ["—"] * (len(ranks) + 2 if ranks else 0)
    percentiles, misses, alarms = detection["failures"]["percentiles"], detection["misses"], detection["false_alarms"]
    missed = _("{n} de {total}", n=count(misses["count"]), total=count(len(detection["repetitions"])))
    return [
        *(format_percentile(percentiles[rank]) if rank in percentiles else "—" for rank in ranks),
        "—" if misses["ratio"] is None else missed,
        "—" if alarms["per_hour"] is None else count(alarms["count"]),
    ]


def _serialise_result(result: FaultResult) -> dict[str, Any]:
    parts = {name: getattr(result, name) for name in ("before", "during", "after", "whole")}
    names = ("injected", "undone", "accepted", "lost", "duplicated", "held", "unknown", "outage", "recovery", "steady")
    judged_fields = {name: result.summary.get(name, []) for name in ("requirements", "gaps")}
    judged_fields |= {name: result.summary[name] for name in ("masked", "detection") if name in result.summary}
    return {**{name: getattr(result, name) for name in names}, **judged_fields} | {
        name: {
            "good": part.service.good,
            "total": part.service.total,
            "low": part.service.interval.low if part.service.bounded else None,
            "high": part.service.interval.high if part.service.bounded else None,
            "by_time": part.by_time,
        }
        for name, part in parts.items()
    }
