"""Render fault results for the terminal and as Markdown, JSON and HTML."""

from collections.abc import Iterator, Sequence
from typing import Any, cast

from comun.i18n.figures import THIN, count, decimal, percent
from comun.i18n.language import N_, _
from comun.text import clean
from experimento.causes import findings as finding_texts
from experimento.exits import Exit
from experimento.faults.experiment import Load
from experimento.faults.outcome import Phase, Result, is_unobserved
from experimento.faults.runner import Played
from experimento.faults.timeline import timeline
from experimento.judgement.models import Summary
from experimento.judgement.requirements import MASKED
from experimento.judgement.wording import HEADLINES, duration, number
from experimento.output import markdown
from experimento.output.document import (
    Block,
    Bullets,
    Heading,
    Table,
    Text,
    Untrusted,
)
from experimento.output.terminal import Paint, plain
from experimento.reports.detection import detection_rows, with_interval
from experimento.reports.html import make_environment
from experimento.reports.plots import detection_plot
from experimento.reports.text import finding_items, headline, marked_line, requirement_line
from experimento.stats.verdict import Verdict

_OF_CLIENTS = (4, 7, 8)  # the columns of accepted requests, checks unknown to the client, and the longest wait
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


def titles(ranks: Sequence[str] = ()) -> list[str]:
    """Return the table's titles. `ranks` are the percentiles of the time to detect, if a fault was repeated."""
    detection = [*(_("Detección, {rank}", rank=rank) for rank in ranks), _("Fallos no detectados"), _("Falsas alarmas")]
    return [
        *(_("Fallo"), _("Antes"), _("Durante"), _("Después")),
        *(_("Aceptadas"), _("Perdidas"), _("Duplicadas"), _("Hechas sin saberlo el cliente")),
        *(_("Espera más larga de un cliente"), _("Recuperación"), *(detection if ranks else ()), _("Veredicto")),
    ]


def row(played: Played, ranks: Sequence[str] = ()) -> list[str]:
    result, name = played.result, f"{played.fault.name}: {played.fault.title}"
    if result is None:
        return [name, *["—"] * 9, *_detection_cells(played, ranks), verdict(played)]
    figures = [known(number) for number in (result.accepted, result.lost, result.duplicated, result.unknown)]
    phases = [phase(part) for part in (result.before, result.during, result.after)]
    times = _time(result.outage or None), _time(result.recovery)
    return [name, *phases, *figures, *times, *_detection_cells(played, ranks), verdict(played)]


def known(number: int | None) -> str:
    return "—" if number is None else count(number)


def phase(part: Phase) -> str:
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


def _time(microseconds: int | None) -> str:
    return duration(microseconds) if microseconds else "—" if microseconds is None else f"0{THIN}s"


def line(played: Played) -> str:
    """Return the verdict and the main figures for a terminal."""
    if (result := played.result) is None:
        return verdict(played)
    recovery = "—" if result.recovery is None else decimal(result.recovery / 1e6, 1) + THIN + "s"
    if result.lost is None and details(played):
        figures = {"verdict": verdict(played), "service": phase(result.whole), "recovery": recovery}
        return _("{verdict} · servicio {service} · recuperación {recovery}", **figures)
    return _(
        "{verdict} · servicio {service} · perdidas {lost} · duplicadas {duplicated} · recuperación {recovery}",
        verdict=verdict(played),
        service=phase(result.whole),
        lost=known(result.lost),
        duplicated=known(result.duplicated),
        recovery=recovery,
    )


def details(played: Played) -> list[str]:
    """Return the lines on detection that follow `line`, and on masking if a requirement names it."""
    summary = _summary(played)
    if "detection" not in summary and all(item["subject"] != MASKED for item in summary.get("requirements", ())):
        return []
    return [f"{title}: {text}" for title, text in detection_rows(summary)]


def requirement_lines(played: Played, paint: Paint = plain) -> list[str]:
    """Return one marked line per requirement, after one for the verdict if the requirements do not explain it."""
    return [text for _state, text in _marked_lines(played, paint)]


def _marked_lines(played: Played, paint: Paint = plain) -> list[tuple[str, str]]:
    items = _summary(played).get("requirements", [])
    lines = [(item["verdict"], requirement_line(item, paint)) for item in items]
    overall = {Exit.MET: Verdict.MET, Exit.INCONCLUSIVE: Verdict.INCONCLUSIVE}.get(played.exit, Verdict.NOT_MET)
    if played.exit is not Exit.BROKEN and any(item["verdict"] == overall for item in items):
        return lines
    return [(overall.value, marked_line(overall, verdict(played), paint)), *lines]


def diagnoses(played: Played) -> list[finding_texts.FindingDescription]:
    """Return the causes and remedies of the requests that did not simply finish."""
    return finding_texts.get_run_findings(played.result.summary) if played.result else []


def verdict(played: Played) -> str:
    """Return the verdict with its reasons."""
    if (result := played.result) is None:
        return _("no se pudo hacer: {why}", why=clean("; ".join(played.failed), 200))
    code, why = played.exit, "; ".join(_reasons(played, result))
    if code is Exit.BROKEN:
        return why
    if code is not Exit.MET:
        return _("no cumple: {why}", why=why) if code is Exit.NOT_MET else _("no concluyente: {why}", why=why)
    if result.lost is None and not details(played):
        return _("cumple según el cliente; nadie dice qué fue de las peticiones aceptadas")
    if played.fault.excuse:
        return _("cumple fuera del fallo y su recuperación, que no cuentan porque {why}", why=played.fault.excuse)
    return _("cumple")


def _reasons(played: Played, result: Result) -> Iterator[str]:
    figures = {"headline": _loss_headline(played), "share": percent(result.required), "lost": known(result.lost),
               "duplicated": known(result.duplicated), "held": count(result.held)}  # fmt: skip
    wrong = played.shortfalls
    if played.exit is Exit.BROKEN and "accounting" not in wrong:
        yield _loss_headline(played)
    yield from (_(SHORTFALLS[name], **figures) for name in wrong)
    for item in result.summary.get("requirements", ()):
        if item["verdict"] != Verdict.MET and played.exit is not Exit.BROKEN:
            yield f"{item['text']} {Verdict(item['verdict']).text} ({item['reason']})"
    if gaps := result.summary.get("gaps"):
        if result.lost is None and "detection" not in result.summary:
            yield _("sin contabilizar: nadie dice qué fue de las peticiones aceptadas")
        yield from (*gaps, *result.summary["run"]["warnings"])
    elif is_unobserved(played.fault, result) and not result.held and _was_injected(played):
        yield _("la carga terminó antes de que se viera la recuperación")


def _loss_headline(played: Played) -> str:
    """Name what is wrong with the accounting: a measured loss or duplicate, or evidence that does not add up."""
    summary = _summary(played)
    is_judged = summary.get("exit") == Exit.BROKEN
    return (headline(summary) if is_judged else _(HEADLINES[Exit.BROKEN])).lower()


def _was_injected(played: Played) -> bool:
    detection = _summary(played).get("detection")
    return detection is None or bool(detection["repetitions"])


def exit_code(all_played: Sequence[Played]) -> Exit:
    """Return the most serious exit code; INCONCLUSIVE if no fault was run."""
    codes = {played.exit for played in all_played}
    return next((code for code in STATES if code in codes), Exit.INCONCLUSIVE)


def as_markdown(all_played: Sequence[Played]) -> str:
    ranks = _detection_columns(all_played)
    # The verdict, in the last column, quotes error messages. A fault's name has only characters that are safe.
    rows: list[list[Text]] = [
        [*cells, Untrusted(last, len(last))] for *cells, last in (row(played, ranks) for played in all_played)
    ]
    document: list[Block] = [Table(titles(ranks), rows)]
    for played in filter(details, all_played):
        document += [Heading(played.fault.name, 3), Bullets([Untrusted(text, len(text)) for text in details(played)])]
    for played in filter(diagnoses, all_played):
        heading = Heading(f"{_('Causas y remedios')}: {played.fault.name}", 3)
        document += [heading, Bullets(finding_items(diagnoses(played)))]
    return markdown.render(document)


def as_document(played: Played) -> dict[str, Any]:
    """Return a fault's result as a JSON object. Times are in microseconds."""
    result = played.result
    return {
        "fault": played.fault.name,
        "verdict": STATES[played.exit],
        "exit": int(played.exit),
        "failed": list(played.failed),
        "shortfalls": played.shortfalls,
        **({"diagnoses": diagnoses(played)} if diagnoses(played) else {}),
        **({"report": played.report} if played.report else {}),
        **({} if result is None else _figures(result)),
    }


def as_page(all_played: Sequence[Played], load: Load, made: str, experiment: str = "") -> str:
    """Return faults.html. Its links to the run reports hold while it stays beside the folders of the faults."""
    columns = _detection_columns(all_played)
    rows = [
        {
            "played": played,
            "cells": row(played, columns),
            "diagnoses": diagnoses(played),
            "requirements": _marked_lines(played),
            "picture": timeline(played),
            "figures": detection_rows(_summary(played)),
            "detection": detection_plot(_summary(played)),
        }
        for played in all_played
    ]
    shown = titles(columns)
    # The columns on detection take the place of those on single clients, so that the verdict stays in view.
    hidden = _OF_CLIENTS if columns else ()
    rate = load.rate and number(round(load.rate, 2))
    template = make_environment().get_template("faults.html")
    return template.render(
        titles=shown, hidden=hidden, rows=rows, load=load, rate=rate, made=made, experiment=experiment, states=STATES
    )


def _summary(played: Played) -> Summary:
    return cast("Summary", played.result.summary if played.result else {})


def _detection_columns(all_played: Sequence[Played]) -> list[str]:
    """Return the percentiles of the time to detect that the table shows; none if no fault was repeated."""
    repeated = [detection for played in all_played if (detection := _summary(played).get("detection"))]
    ranks = {rank for detection in repeated for rank in detection["failures"]["percentiles"]}
    return sorted(ranks or (["p95"] if repeated else []), key=lambda rank: float(rank[1:]))


def _detection_cells(played: Played, ranks: Sequence[str]) -> list[str]:
    if not ranks or not (detection := _summary(played).get("detection")):
        return ["—"] * (len(ranks) + 2 if ranks else 0)
    percentiles, misses, alarms = detection["failures"]["percentiles"], detection["misses"], detection["false_alarms"]
    missed = _("{n} de {total}", n=count(misses["count"]), total=count(len(detection["repetitions"])))
    return [
        *(with_interval(percentiles[rank]) if rank in percentiles else "—" for rank in ranks),
        "—" if misses["ratio"] is None else missed,
        "—" if alarms["per_hour"] is None else count(alarms["count"]),
    ]


def _figures(result: Result) -> dict[str, Any]:
    parts = {name: getattr(result, name) for name in ("before", "during", "after", "whole")}
    names = ("injected", "undone", "accepted", "lost", "duplicated", "held", "unknown", "outage", "recovery", "steady")
    judged = {name: result.summary.get(name, []) for name in ("requirements", "gaps")}
    judged |= {name: result.summary[name] for name in ("masked", "detection") if name in result.summary}
    return {**{name: getattr(result, name) for name in names}, **judged} | {
        name: {
            "good": part.service.good,
            "total": part.service.total,
            "low": part.service.interval.low if part.service.bounded else None,
            "high": part.service.interval.high if part.service.bounded else None,
            "by_time": part.by_time,
        }
        for name, part in parts.items()
    }
