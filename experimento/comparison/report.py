"""Render a comparison of runs as terminal text, Markdown or JSON."""

import json
from collections.abc import Callable, Sequence
from math import inf, isfinite, isnan

from comun.i18n.figures import THIN, count, decimal, percent
from comun.i18n.language import N_, _, ngettext
from comun.text import clean, markdown
from experimento.comparison.repetition import Key
from experimento.comparison.two_runs import Change, Figure, untold
from experimento.judgement.wording import duration, stage_title
from experimento.output.terminal import Paint, plain
from experimento.runs.latency import END_TO_END

Escape = Callable[[str], str]  # makes the name of a hop or a request safe for the output format

_TITLES = {"service": _("Disponibilidad del servicio"), "reported": _("Disponible, según el receptor")}
_LEADERS = ("service", END_TO_END)
SIGNS = {Change.NONE: "=", Change.BETTER: "✓", Change.WORSE: "✕", Change.SHIFTED: "≠", Change.UNKNOWN: "?"}
_WORDS = {
    Change.BETTER: _("mejor"),
    Change.WORSE: _("peor"),
    Change.SHIFTED: _("distinto"),
    Change.UNKNOWN: _("no se puede decir"),
}
_CONCLUSIONS = {
    Change.WORSE: N_("Empeora: {figures}"),
    Change.BETTER: N_("Mejora: {figures}"),
    Change.SHIFTED: N_("Difiere más de lo que explica el muestreo: {figures}"),
}


def render_text(before: str, after: str, figures: Sequence[Figure], paint: Paint = plain) -> str:
    """Return the table for a terminal, the conclusion last; `paint` colours that."""
    rows = [("", _("Cifra"), "A", "B", "B - A", _("intervalo"), "")]
    rows += [(SIGNS[figure.change], _title(figure), *_cells(figure), _word(figure)) for figure in figures]
    lines = aligned(rows, (0, 1, 6))
    header = [f"A: {clean(before)}", f"B: {clean(after)}", ""]
    conclusion = paint(_conclusion(figures), _colour(figures))
    return "\n".join([*header, *lines, "", _scope(figures), conclusion]) + "\n"


def render_markdown(before: str, after: str, figures: Sequence[Figure]) -> str:
    """Return the comparison as a pull request comment: changed figures first, then the full table collapsed."""
    titles = (_("Cifra"), "A", "B", "B - A", _("Intervalo"))
    head = [f"| | {' | '.join(titles)} | |", "| --- | --- | ---: | ---: | ---: | :---: | --- |"]
    changed = [figure for figure in figures if figure.change.is_real or figure in untold(figures)]
    lines = [f"## {_conclusion(figures, markdown)}", "", f"A: {markdown(before)} · B: {markdown(after)}", ""]
    if changed:
        lines += [*head, *map(_markdown_row, changed), ""]
    title = _("Todas las cifras")
    lines += [f"<details><summary>{title}</summary>", "", *head, *map(_markdown_row, figures), "", "</details>"]
    return "\n".join([*lines, "", _scope(figures, markdown)]) + "\n"


def render_json(before: str, after: str, figures: Sequence[Figure]) -> str:
    """Return the comparison for programs. Shares range from 0 to 1, times are in microseconds, and infinity is null."""
    rows = [
        {
            "subject": figure.subject,
            "rank": figure.rank,
            "title": _title(figure),
            "before": finite(figure.before),
            "after": finite(figure.after),
            "low": finite(figure.difference.low),
            "high": finite(figure.difference.high),
            "change": figure.change.value,
        }
        for figure in figures
    ]
    document = {"a": before, "b": after, "figures": rows, "conclusion": _conclusion(figures), "scope": _scope(figures)}
    return json.dumps({**document, "text": render_text(before, after, figures)}, indent=1) + "\n"


FORMATS: dict[str, Callable[[str, str, Sequence[Figure]], str]] = {
    "text": render_text,
    "markdown": render_markdown,
    "json": render_json,
}


def finite(amount: float) -> float | None:
    """Return None for infinity and NaN, which JSON cannot represent."""
    return float(amount) if isfinite(amount) else None


def _conclusion(figures: Sequence[Figure], escape: Escape = clean) -> str:
    """Summarize the changes in one sentence, grouping the percentiles of each stage."""
    if not figures:
        return _("Nada que comparar: las dos ejecuciones no tienen ninguna cifra en común")
    parts = []
    for change, conclusion in _CONCLUSIONS.items():
        ranks: dict[str, list[str]] = {}
        for figure in figures:
            if figure.change is change:
                name = title((figure.subject, None), figure.request, escape)
                ranks.setdefault(name, []).extend([figure.rank] if figure.rank else [])
        names = [f"{name} ({', '.join(percentiles)})" if percentiles else name for name, percentiles in ranks.items()]
        parts += [_(conclusion, figures=", ".join(names))] if names else []
    if unknown := [_title(figure, escape) for figure in untold(figures)]:
        parts.append(_("No se puede decir: {figures}", figures=", ".join(unknown)))
    return "; ".join(parts) or _("Sin cambio real")


def _colour(figures: Sequence[Figure]) -> str:
    changes = {figure.change for figure in figures}
    if Change.WORSE in changes:
        return "red"
    return "yellow" if Change.SHIFTED in changes or untold(figures) else "green"


def _scope(figures: Sequence[Figure], escape: Escape = clean) -> str:
    if all(figure.detectable is None for figure in figures):
        return _(
            "Intervalos conjuntos del {sure} sobre {figures}. Dos ejecuciones sueltas no dicen cuánto cambia la "
            "máquina de una a otra: para saber si es mejor o peor, compare tres o más por lado (compare A1 A2 A3 -- "
            "B1 B2 B3).",
            sure=percent(0.95),
            figures=_number(figures),
        )
    leaders = [figure for figure in figures if figure.rank in (None, "p50", "p99") and figure.subject in _LEADERS]
    parts = [f"{_title(leader, escape)} ±{_signed(leader, leader.detectable or inf).lstrip('+')}" for leader in leaders]
    return _(
        "Cada ejecución cuenta como una observación (Welch); en conjunto, un {error} de error sobre {figures}. Cambio "
        "que se vería cuatro de cada cinco veces: {changes}.",
        error=percent(0.05),
        figures=_number(figures),
        changes="; ".join(parts),
    )


def _number(figures: Sequence[Figure]) -> str:
    return ngettext("{n} cifra", "{n} cifras", len(figures), n=count(len(figures)))


def _title(figure: Figure, escape: Escape = clean) -> str:
    return title((figure.subject, figure.rank), figure.request, escape)


def title(key: Key, request: str = "", escape: Escape = clean) -> str:
    """Return a figure's title. `request` names the request when the system under test is not the suite."""
    subject, rank = key
    name = _TITLES.get(subject) or escape(stage_title(subject, request))
    return f"{name}, {rank}" if rank else name


def value(key: Key, figure: float) -> str:
    return percent(figure) if key[1] is None else duration(figure) if isfinite(figure) else "∞"


def _word(figure: Figure) -> str:
    return _WORDS.get(figure.change, "")


def _cells(figure: Figure) -> tuple[str, str, str, str]:
    one, other = (value((figure.subject, figure.rank), amount) for amount in (figure.before, figure.after))
    low, high = (_signed(figure, end) for end in figure.difference)
    return one, other, _signed(figure, figure.after - figure.before), f"[{low}; {high}]"


def _signed(figure: Figure, difference: float) -> str:
    """Format a signed difference, in percentage points or as a duration."""
    if isnan(difference):
        return "—"
    if not isfinite(difference):
        return "-∞" if difference < 0 else "+∞"
    sign = "-" if difference < 0 else "+" if difference > 0 else ""
    return f"{sign}{points(difference) if figure.rank is None else duration(abs(difference))}"


def points(difference: float) -> str:
    return f"{decimal(abs(difference) * 100, 2)}{THIN}pp"


def aligned(rows: Sequence[Sequence[str]], left: Sequence[int]) -> list[str]:
    """Format rows as text columns. The columns listed in `left` are left-aligned, the others right-aligned."""
    widths = [max(map(len, column)) for column in zip(*rows, strict=True)]
    return [
        "  ".join(
            cell.ljust(width) if column in left else cell.rjust(width)
            for column, (cell, width) in enumerate(zip(row, widths, strict=True))
        ).rstrip()
        for row in rows
    ]


def _markdown_row(figure: Figure) -> str:
    return f"| {' | '.join((SIGNS[figure.change], _title(figure, markdown), *_cells(figure), _word(figure)))} |"
