"""Render a comparison of runs as terminal text, Markdown or JSON."""

import json
from collections.abc import Callable, Sequence
from math import inf, isfinite, isnan

from comun.i18n.figures import THIN, count, decimal, percent
from comun.i18n.language import N_, _, ngettext
from experimento.comparison.conclusion import format_value, label_figure, state_conclusion
from experimento.comparison.two_runs import Change, Figure, find_stand_ins, find_undecided, get_measure_name
from experimento.output import markup_renderers, terminal
from experimento.output.document import (
    Details,
    Document,
    Heading,
    Paragraph,
    Styled,
    Table,
    Text,
    Untrusted,
    interpolate,
    join,
    to_plain,
)
from experimento.output.terminal import Paint, plain
from experimento.runs.latency import END_TO_END, GET
from experimento.runs.models import RunPlan
from experimento.stats.formatting import format_duration

_LONGEST_TABLE = 12  # rows that a terminal shows without folding
SIGNS = {Change.NONE: "=", Change.BETTER: "✓", Change.WORSE: "✕", Change.SHIFTED: "≠", Change.UNKNOWN: "?"}
_WORDS = {
    Change.BETTER: N_("mejor"),
    Change.WORSE: N_("peor"),
    Change.SHIFTED: N_("distinto"),
    Change.UNKNOWN: N_("no se puede decir"),
}


def render_text(
    before: str,
    after: str,
    figures: Sequence[Figure],
    paint: Paint = plain,
    width: int = terminal.WIDE,
    *,
    folds: bool = False,
    plan: RunPlan | None = None,
) -> str:
    """Return the table for a terminal, the conclusion last; `paint` colours that.

    If it `folds`, a long table has only what differs, and then the availabilities. `plan` is that of a run of B.
    """
    shown = figures
    if folds and len(figures) > _LONGEST_TABLE:
        changed = _list_changed(figures)
        shown = changed + [figure for figure in figures if figure.rank is None and figure not in changed]
    folded = [figure for figure in figures if figure not in shown]
    conclusion = join(". ", state_conclusion(figures, plan))
    document: Document = [
        Paragraph([["A: ", Untrusted(before)], ["B: ", Untrusted(after)]]),
        _build_table(shown, _("intervalo"), "<<>>>><"),
        *([Paragraph([_describe_folded(folded)])] if folded else []),
        Paragraph([_describe_scope(figures), Styled(conclusion, colour=_choose_colour(figures))]),
    ]
    return terminal.render(document, paint, width)


def build_document(before: str, after: str, figures: Sequence[Figure], *, plan: RunPlan | None = None) -> Document:
    """Return the comparison as a pull request comment: changed figures first, then the full table collapsed."""
    changed = _list_changed(figures)
    changes, everything = (_build_table(rows, _("Intervalo"), "<<>>>^<") for rows in (changed, figures))
    headline, *details = state_conclusion(figures, plan)
    return [
        Heading(headline),
        Paragraph([[sentence, "."] for sentence in details]),
        Paragraph([["A: ", Untrusted(before), " · B: ", Untrusted(after)]]),
        *([changes] if changed else []),
        Details(_("Todas las cifras"), [everything]),
        Paragraph([_describe_scope(figures)]),
    ]


def build_all_figures(figures: Sequence[Figure]) -> Document:
    """Return the whole table, and how it was computed."""
    return [_build_table(figures, _("Intervalo"), "<<>>>^<"), Paragraph([_describe_scope(figures)])]


def render_json(before: str, after: str, figures: Sequence[Figure], *, plan: RunPlan | None = None) -> str:
    """Return the comparison for programs. Shares range from 0 to 1, times are in microseconds, and infinity is null."""
    rows = [
        {
            "subject": figure.subject,
            "rank": figure.rank,
            "title": to_plain(_label(figure)),
            "before": finite_or_none(figure.before),
            "after": finite_or_none(figure.after),
            "low": finite_or_none(figure.difference.low),
            "high": finite_or_none(figure.difference.high),
            "change": figure.change.value,
        }
        for figure in figures
    ]
    conclusion = join(". ", state_conclusion(figures, plan))
    text = render_text(before, after, figures, plan=plan)
    sentences = {"conclusion": to_plain(conclusion), "scope": to_plain(_describe_scope(figures))}
    document = {"a": before, "b": after, "figures": rows, **sentences, "text": text}
    return json.dumps(document, indent=1) + "\n"


FORMATS: dict[str, Callable[..., str]] = {"text": render_text, **markup_renderers(build_document), "json": render_json}


def finite_or_none(amount: float) -> float | None:
    """Return None for infinity and NaN, which JSON cannot represent."""
    return float(amount) if isfinite(amount) else None


def _list_changed(figures: Sequence[Figure]) -> list[Figure]:
    """Return the figures that differ, and the important ones that may."""
    undecided = find_undecided(figures)
    return [figure for figure in figures if figure.change.is_real or figure in undecided]


def _describe_folded(folded: Sequence[Figure]) -> str:
    unknown = sum(figure.change is Change.UNKNOWN for figure in folded)
    return _(
        "Otras cifras: {same} sin cambio demostrado y {unknown} sin datos suficientes. Para verlas, añada --all.",
        same=count(len(folded) - unknown),
        unknown=count(unknown),
    )


def _choose_colour(figures: Sequence[Figure]) -> str:
    changes = {figure.change for figure in figures}
    if Change.WORSE in changes:
        return "red"
    return "yellow" if Change.SHIFTED in changes or find_undecided(figures) else "green"


def _describe_scope(figures: Sequence[Figure]) -> Text:
    """Say how the figures were compared and, if nothing changed, what that does not rule out."""
    if not figures or find_undecided(figures) or any(figure.change.is_real for figure in figures):
        return _describe_method(figures)
    sizes = [(_label(figure), " ", _format_interval(figure)) for figure in _select_main_figures(figures)]
    caveat = _("Un cambio que quede dentro de su intervalo no se puede descartar.")
    missed = interpolate(_("Pudo pasar inadvertido: {changes}."), changes=join("; ", sizes))
    return join(" ", [caveat, missed, _describe_method(figures)])


def _select_main_figures(figures: Sequence[Figure]) -> list[Figure]:
    """Return the availabilities, the main percentiles of the primary stage, and the median of each measure."""
    stage = END_TO_END if any(figure.subject == END_TO_END for figure in figures) else GET
    shares = [figure for figure in figures if figure.rank is None]
    logged_medians = [figure for figure in figures if figure.rank == "p50" and get_measure_name(figure.subject)]
    return shares + select_main_percentiles(figures, stage) + logged_medians


def select_main_percentiles(figures: Sequence[Figure], stage: str) -> list[Figure]:
    """Return a stage's p50 and p99 and, if that is infinite, what stands in for it."""
    of_stage = [figure for figure in figures if figure.subject == stage]
    stand_ins = find_stand_ins(of_stage)
    return [figure for figure in of_stage if figure.rank in ("p50", "p99") or figure in stand_ins]


def _describe_method(figures: Sequence[Figure]) -> Text:
    if all(figure.detectable is None for figure in figures):
        return _(
            "Intervalos conjuntos del {sure} sobre {figures}. Dos ejecuciones sueltas no dicen cuánto cambia la "
            "máquina de una a otra. Para saber si es mejor o peor, compare tres o más por lado: "
            "python -m experimento compare A1 A2 A3 -- B1 B2 B3",
            sure=percent(0.95),
            figures=_format_figure_count(figures),
        )
    leaders = _select_main_figures(figures)
    parts = [
        (_label(leader), f" ±{format_difference(leader, leader.detectable or inf).lstrip('+')}") for leader in leaders
    ]
    template = _(
        "Cada ejecución cuenta como una observación (Welch); en conjunto, un {error} de error sobre {figures}. "
        "Cambio que se vería cuatro de cada cinco veces: {changes}."
    )
    return interpolate(template, error=percent(0.05), figures=_format_figure_count(figures), changes=join("; ", parts))


def _format_figure_count(figures: Sequence[Figure]) -> str:
    return ngettext("{n} cifra", "{n} cifras", len(figures), n=count(len(figures)))


def _label(figure: Figure) -> Text:
    return label_figure((figure.subject, figure.rank), figure.request)


def _build_table(figures: Sequence[Figure], interval_title: str, align: str) -> Table:
    return Table(
        ("", _("Cifra"), "A", "B", "B - A", interval_title, ""), [_format_cells(figure) for figure in figures], align
    )


def _format_cells(figure: Figure) -> Sequence[Text]:
    values = (format_value((figure.subject, figure.rank), amount) for amount in (figure.before, figure.after))
    change = format_difference(figure, figure.after - figure.before)
    word = [_(_WORDS[figure.change])] if figure.change in _WORDS else []
    return SIGNS[figure.change], _label(figure), *values, change, _format_interval(figure), word


def _format_interval(figure: Figure) -> str:
    """Format the interval of a figure's difference, such as "[-0,50 pp; +1,20 pp]"."""
    low, high = (format_difference(figure, bound) for bound in figure.difference)
    return f"[{low}; {high}]"


def format_difference(figure: Figure, difference: float) -> str:
    """Format a signed difference, in percentage points or as a duration."""
    if isnan(difference):
        return "—"
    if not isfinite(difference):
        return "-∞" if difference < 0 else "+∞"
    sign = "-" if difference < 0 else "+" if difference > 0 else ""
    return f"{sign}{format_points(difference) if figure.rank is None else format_duration(abs(difference))}"


def format_points(difference: float) -> str:
    return f"{decimal(abs(difference) * 100, 2)}{THIN}pp"
