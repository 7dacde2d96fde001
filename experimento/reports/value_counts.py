"""Show the counts of `[request] count_by` as a table, a chart over time and CSV rows."""

from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from comun.i18n.figures import count
from comun.i18n.language import N_, _
from experimento.judgement.models import Tally, ValueCounts, ValueRow
from experimento.judgement.wording import format_setting
from experimento.output.document import Document, Section, Styled, Table, Text, Untrusted, interpolate, to_plain
from experimento.reports.page import draw
from experimento.reports.plots import choose_ticks, scale_to_axis
from experimento.runs.records import NoValue

NO_VALUE_TITLES = {
    NoValue.OTHER: N_("otros valores"),
    NoValue.NOT_SCALAR: N_("un objeto o una lista"),
    NoValue.ABSENT: N_("sin ese campo"),
    NoValue.NOT_JSON: N_("no es JSON"),
    NoValue.UNREAD: N_("respuesta leída en parte"),
    NoValue.UNRECORDED: N_("valor sin anotar"),
    NoValue.NO_RESPONSE: N_("sin respuesta"),
}
_PERIOD_TITLES = {"before": N_("Antes"), "during": N_("Durante"), "after": N_("Después")}


def build_value_section(counts: ValueCounts | None) -> Document:
    """Return the table and the chart; nothing for a run without `count_by` or without requests."""
    if not counts or not counts["rows"]:
        return []
    title = interpolate(_("Respuestas según {pointer}"), pointer=Untrusted(counts["pointer"]))
    return [Section(title, [_tabulate(counts["rows"]), draw("plots.html", "value_lanes", _lay_out_lanes(counts))])]


def tabulate_during_faults(titles: Sequence[Text], counts_by_run: Sequence[ValueCounts | None]) -> Document:
    """Return a table of who answered during the faults, with a column for each run; nothing without counts."""
    rows_by_run = [[row for row in counts["rows"] if "periods" in row] if counts else [] for counts in counts_by_run]
    if not (all(rows_by_run) and counts_by_run[-1]):
        return []
    columns = []
    names: dict[tuple[str | None, str | None], Text] = {}
    for rows in rows_by_run:
        total = sum(row["periods"]["during"]["count"] for row in rows)
        seen = [row for row in rows if row["periods"]["during"]["count"]]
        columns.append(
            {(row["value"], row["no_value"]): _format_tally(row["periods"]["during"], total) for row in seen}
        )
        names |= {(row["value"], row["no_value"]): _name_row(row) for row in seen}
    title = interpolate(
        _("Respuestas durante el fallo, según {pointer}"), pointer=Untrusted(counts_by_run[-1]["pointer"])
    )
    cells = [[name, *(column.get(key, "0") for column in columns)] for key, name in names.items()]
    return [Table([title, *titles], cells, is_prose=True)]


def iter_value_csv_sections(counts: ValueCounts | None) -> Iterator[tuple[str, str, Mapping[str, Any]]]:
    """Yield the section, subject and figures of each row."""
    for row in counts["rows"] if counts else ():
        figures = {"count": row["whole"]["count"], "unserved": row["whole"]["unserved"]}
        for period, tally in row.get("periods", {}).items():
            figures |= {period: tally["count"], f"{period}_unserved": tally["unserved"]}
        if row["value"] is None:
            yield "no_value", row["no_value"] or "", figures
        else:
            yield "value", row["value"], figures


def _tabulate(rows: Sequence[ValueRow]) -> Table:
    periods = list(rows[0].get("periods", ()))
    tallies = [[*(row["periods"][period] for period in periods), row["whole"]] for row in rows]
    totals = [sum(tally["count"] for tally in column) for column in zip(*tallies, strict=True)]
    cells: list[list[Text]] = [
        [_name_row(row), *map(_format_tally, row_tallies, totals, strict=False)]
        for row, row_tallies in zip(rows, tallies, strict=True)
    ]
    sums: list[Text] = [Styled(text, bold=True) for text in (_("Total"), *map(count, totals))]
    titles = [_("Valor"), *(_(_PERIOD_TITLES[period]) for period in periods), _("Peticiones")]
    return Table(titles, [*cells, sums], "<>")


def _format_tally(tally: Tally, period_total: int) -> str:
    if not period_total:  # a period without requests says nothing about who would have answered
        return "—"
    if not tally["unserved"]:
        return count(tally["count"])
    return _("{n} ({unserved} sin servir)", n=count(tally["count"]), unserved=count(tally["unserved"]))


def _name_row(row: ValueRow) -> Text:
    """Return a value, or in brackets the reason for none. Quotes mark a value that could be misread, such as ""."""
    value = row["value"]
    if value is None:
        return f"({_(NO_VALUE_TITLES[NoValue(row['no_value'] or '')])})"
    needs_quotes = not value or value != value.strip() or value.startswith("(") or value == _("Total")
    return Untrusted(f'"{value}"' if needs_quotes else value)


def _lay_out_lanes(counts: ValueCounts) -> dict[str, Any]:
    """Return a lane for each row, whose bars are its percentage of each step's requests."""
    totals = [sum(column) for column in zip(*(row["steps"] for row in counts["rows"]), strict=True)]
    start = counts["start"]
    span = counts["span"]

    def list_bars(numbers: Sequence[int]) -> list[tuple[float, float]]:
        steps = enumerate(zip(numbers, totals, strict=True))
        return [(scale_to_axis(step, len(totals)), scale_to_axis(part, total)) for step, (part, total) in steps if part]

    return {
        "x": [(scale_to_axis(tick, span / 1e6), format_setting(tick)) for tick in choose_ticks(span / 1e6)],
        "column": round(90 / len(totals), 2),
        "spans": [[scale_to_axis(moment - start, span) for moment in fault] for fault in counts["faults"]],
        "lanes": [
            (
                to_plain(_name_row(row)),
                {"served": list_bars(row["steps"]), "unserved": list_bars(row["unserved_steps"])},
            )
            for row in counts["rows"]
        ],
    }
