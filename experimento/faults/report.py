"""Render fault results for the terminal and as Markdown, JSON and HTML."""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

import numpy as np

from comun.i18n.figures import THIN, count, decimal, percent
from comun.i18n.language import _
from comun.text import clean, markdown
from experimento.exits import Exit
from experimento.faults.experiment import Load
from experimento.faults.outcome import Phase, Result, is_unobserved
from experimento.faults.runner import Played
from experimento.judgement.measures import measure
from experimento.judgement.wording import duration, number
from experimento.reports.html import make_environment
from experimento.stats.verdict import Verdict

_SLOTS = 200  # bars of a timeline
_WIDTH, _HEIGHT = 1_000, 60  # size of a timeline
STATES = {  # the name of each exit code in JSON and HTML, the most serious first
    Exit.UNAVAILABLE: "failed",
    Exit.BROKEN: "broken",
    Exit.NOT_MET: "not_met",
    Exit.INCONCLUSIVE: "inconclusive",
    Exit.MET: "met",
}
SHORTFALLS = {
    "accounting": _("la contabilidad no cuadra (perdidas: {lost}, duplicadas: {duplicated})"),
    "held": _("{held} siguen sin respuesta"),
    "service": _("el servicio baja de {share}"),
    "recovery": _("tarda en recuperarse"),
    "steady": _("al final no está como antes"),
}


def titles() -> list[str]:
    return [
        *(_("Fallo"), _("Antes"), _("Durante"), _("Después")),
        *(_("Aceptadas"), _("Perdidas"), _("Duplicadas"), _("Hechas sin saberlo el cliente")),
        *(_("Espera más larga de un cliente"), _("Recuperación"), _("Veredicto")),
    ]


def row(played: Played) -> list[str]:
    result, name = played.result, f"{played.fault.name}: {played.fault.title}"
    if result is None:
        return [name, *["—"] * 9, verdict(played)]
    figures = [known(number) for number in (result.accepted, result.lost, result.duplicated, result.unknown)]
    phases = [phase(part) for part in (result.before, result.during, result.after)]
    return [name, *phases, *figures, _time(result.outage or None), _time(result.recovery), verdict(played)]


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
    return _(
        "{verdict} · servicio {service} · perdidas {lost} · duplicadas {duplicated} · recuperación {recovery}",
        verdict=verdict(played),
        service=phase(result.whole),
        lost=known(result.lost),
        duplicated=known(result.duplicated),
        recovery="—" if result.recovery is None else decimal(result.recovery / 1e6, 1) + THIN + "s",
    )


def verdict(played: Played) -> str:
    """Return the verdict with its reasons."""
    if (result := played.result) is None:
        return _("no se pudo hacer: {why}", why=clean("; ".join(played.failed), 200))
    code, why = played.exit, "; ".join(_reasons(played, result))
    if code is Exit.BROKEN:
        return why
    if code is not Exit.MET:
        return _("no cumple: {why}", why=why) if code is Exit.NOT_MET else _("no concluyente: {why}", why=why)
    if result.lost is None:
        return _("cumple según el cliente; nadie dice qué fue de las peticiones aceptadas")
    if played.fault.excuse:
        return _("cumple fuera del fallo y su recuperación, que no cuentan porque {why}", why=played.fault.excuse)
    return _("cumple")


def _reasons(played: Played, result: Result) -> Iterator[str]:
    figures = {"share": percent(result.required), "lost": known(result.lost), "duplicated": known(result.duplicated),
               "held": count(result.held)}  # fmt: skip
    wrong = played.shortfalls
    if played.exit is Exit.BROKEN and "accounting" not in wrong:
        yield _("la contabilidad no cuadra")
    yield from (_(SHORTFALLS[name], **figures) for name in wrong)
    for item in result.summary.get("requirements", ()):
        if item["verdict"] != Verdict.MET and played.exit is not Exit.BROKEN:
            yield f"{item['text']} {Verdict(item['verdict']).text} ({item['reason']})"
    if gaps := result.summary.get("gaps"):
        if result.lost is None:
            yield _("sin contabilizar: nadie dice qué fue de las peticiones aceptadas")
        yield from (*gaps, *result.summary["run"]["warnings"])
    elif is_unobserved(played.fault, result) and not result.held:
        yield _("la carga terminó antes de que se viera la recuperación")


def exit_code(all_played: Sequence[Played]) -> Exit:
    """Return the most serious exit code; INCONCLUSIVE if no fault was run."""
    codes = {played.exit for played in all_played}
    return next((code for code in STATES if code in codes), Exit.INCONCLUSIVE)


def as_markdown(all_played: Sequence[Played]) -> str:
    rows = [titles(), ["---"] * len(titles()), *map(_markdown_row, all_played)]
    return "".join(f"| {' | '.join(cells)} |\n" for cells in rows)


def _markdown_row(played: Played) -> list[str]:
    """Escape the verdict, which quotes error messages. A fault's name has only characters that are safe."""
    *cells, last = row(played)
    return [*cells, markdown(last, len(last))]


def as_document(played: Played) -> dict[str, Any]:
    """Return a fault's result as a JSON object. Times are in microseconds."""
    result = played.result
    return {
        "fault": played.fault.name,
        "verdict": STATES[played.exit],
        "exit": int(played.exit),
        "failed": list(played.failed),
        "shortfalls": played.shortfalls,
        **({} if result is None else _figures(result)),
    }


def as_page(all_played: Sequence[Played], load: Load, made: str, experiment: str = "") -> str:
    return (
        make_environment()
        .get_template("faults.html")
        .render(
            titles=titles(),
            rows=[(played, row(played), timeline(played)) for played in all_played],
            load=load,
            rate=load.rate and number(round(load.rate, 2)),
            made=made,
            experiment=experiment,
            states=STATES,
            width=_WIDTH,
            height=_HEIGHT,
        )
    )


def timeline(played: Played) -> Mapping[str, Any] | None:
    """Return the bars of a fault's timeline: the scheduled and the unserved requests in each time slot."""
    if played.run is None or played.result is None:
        return None
    measures = measure(replace(played.run, plan={**played.run.plan, "maintenance": ()}))
    start, last = int(measures.intended[0]), int(measures.intended[-1])
    span = max(1, last - start)
    slots = np.minimum((measures.intended - start) * _SLOTS // span, _SLOTS - 1)
    total = np.bincount(slots, minlength=_SLOTS)
    bad = np.bincount(slots, ~measures.served, minlength=_SLOTS)
    scale, bar_width = _HEIGHT / max(1, int(total.max())), _WIDTH / _SLOTS

    def x(moment: int) -> float:
        return round((moment - start) / span * _WIDTH, 1)

    bars = [
        (round(slot * bar_width, 1), round(float(total[slot]) * scale, 1), round(float(bad[slot]) * scale, 1))
        for slot in range(_SLOTS)
    ]
    return {
        "bars": bars,
        "wide": round(bar_width * 0.9, 1),
        "marks": (x(played.result.injected), x(played.result.undone)),
        "seconds": round(span / 1e6),
    }


def _figures(result: Result) -> dict[str, Any]:
    parts = {name: getattr(result, name) for name in ("before", "during", "after", "whole")}
    names = ("injected", "undone", "accepted", "lost", "duplicated", "held", "unknown", "outage", "recovery", "steady")
    judged = {name: result.summary.get(name, []) for name in ("requirements", "gaps")}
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
