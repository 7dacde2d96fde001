"""Show the values that a system recorded itself: their figures, their doubts, and a chart against their limits."""

from collections.abc import Iterator, Sequence
from typing import Any

from comun.i18n.figures import count, percent
from comun.i18n.language import _, ngettext
from experimento.judgement.models import LoggedFigures, RequirementResult, Summary
from experimento.judgement.wording import capitalise_first
from experimento.output.document import Document, Emphasis, OnPage, Paragraph, Section, Untrusted
from experimento.reports.detection import describe_source
from experimento.reports.page import draw
from experimento.reports.plots import build_value_plot
from experimento.stats.formatting import format_duration

_RANKS = ("p50", "p95", "p99", "max")
_LONGEST = 1_000  # characters of a line


def build_measure_sections(summary: Summary) -> Document:
    """Return a section for each `[[measure]]` of a run."""
    return [_build_section(figures, summary["requirements"]) for figures in summary.get("measures", ())]


def _build_section(figures: LoggedFigures, results: Sequence[RequirementResult]) -> Section:
    origin = _(
        "El propio sistema informó estos valores ({source}); nadie más los midió.",
        source=describe_source(figures["source"], figures["source_name"]),
    )
    reasons = " ".join(result["reason"] for result in results)
    doubts = [f"{capitalise_first(doubt)}." for doubt in figures["doubts"] if doubt not in reasons]
    chart = [draw("plots.html", "logged_values", plot)] if (plot := build_value_plot(figures, results)) else []
    blocks: Document = [
        Paragraph([describe_values(figures), Untrusted(origin, _LONGEST)]),
        Paragraph([Untrusted(doubt, _LONGEST) for doubt in doubts], Emphasis.WARNING),
        OnPage(chart),
    ]
    return Section(Untrusted(_("Medida «{name}»", name=figures["name"])), blocks)


def describe_values(figures: LoggedFigures) -> str:
    """Return a line such as "412 values · p50 12 ms · p95 40 ms · p99 61 ms · max 80 ms"."""
    total = figures["count"]
    parts = [ngettext("{n} valor", "{n} valores", total, n=count(total))]
    if "percentiles" in figures:
        parts += [f"{rank} {format_duration(figures['percentiles'][rank])}" for rank in _RANKS]
    if "yes" in figures:
        parts.append(_("«sí»: {n} ({share})", n=count(figures["yes"]), share=percent(figures["yes"] / total)))
    if figures["unknown"]:
        parts.append(_("sin contar, por ilegibles o dudosos: {n}", n=count(figures["unknown"])))
    return " · ".join(parts)


def iter_measure_csv_sections(summary: Summary) -> Iterator[tuple[str, str, dict[str, Any]]]:
    for figures in summary.get("measures", ()):
        counts = {"count": figures["count"], "unknown": figures["unknown"], "yes": figures.get("yes")}
        yield "measure", figures["name"], {**counts, **figures.get("percentiles", {})}
