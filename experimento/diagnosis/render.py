"""Render a diagnosis, and its comparison with an earlier one, for the terminal and as an HTML page."""

from collections.abc import Sequence
from datetime import datetime
from typing import Any, NamedTuple

from rich.console import Console
from rich.table import Table
from rich.text import Text

from comun.i18n.figures import count
from comun.i18n.language import _
from comun.text import clean
from experimento.diagnosis import wording
from experimento.diagnosis.model import COUNTS, Proof, Report
from experimento.diagnosis.verdicts import State, Verdict, exit_of, tested_state, verdicts_of
from experimento.exits import Exit
from experimento.findings.catalogue import Diagnosis
from experimento.findings.render import describe, versions_text
from experimento.reports.html import make_environment

_ABSENT = "—"
_PAGE_STATES = {Exit.MET: "met", Exit.NOT_MET: "not_met", Exit.INCONCLUSIVE: "inconclusive"}


class Entry(NamedTuple):
    """A verdict in words. `rows` holds labels and texts."""

    state: State
    label: str
    title: str
    rows: list[tuple[str, str]]
    link: str


class Grid(NamedTuple):
    """A table of text whose first column names the rows."""

    titles: Sequence[str]
    rows: Sequence[Sequence[str]]


def print_text(screen: Console, report: Report, before: Report | None) -> None:
    screen.print(Text(f"{clean(report.name)}: {wording.headline(report)}", style="bold"))
    screen.print(versions_text(report.versions))
    for note in _notes(report):
        screen.print(_("Nota: {note}", note=note))
    advised: list[tuple[str, str]] = []
    for entry in _entries(report):
        rows, advice = entry.rows[:-2], entry.rows[-2:]  # the last remedy and its price
        rows += [(_("Remedio"), _("El mismo que el anterior."))] if advice == advised else advice
        advised = advice
        colour = "red" if entry.state is State.DEMONSTRATED else "yellow"
        screen.print(Text.assemble("\n", (entry.label, f"bold {colour}"), " · ", (entry.title, "bold")))
        for label, text in rows:
            screen.print(f"  {label}: {text}", soft_wrap=True)
    if tradeoffs := _tradeoffs(report):
        screen.print(Text(f"\n{_('Límites de estos ajustes')}", style="bold"))
        for entry in tradeoffs:
            screen.print(f"  - {entry.rows[0][1]}", soft_wrap=True)
    if before:
        screen.print(Text(f"\n{_('Antes y después')} · {_compared_with(before)}", style="bold"))
    for grid in _comparison(before, report) if before else ():
        screen.print(_table(grid))
    if not before and (grid := _faults(report)).rows:
        screen.print()
        screen.print(_table(grid))


def as_page(report: Report, before: Report | None) -> str:
    """Return the self-contained HTML page."""
    values: dict[str, Any] = {
        "name": report.name,
        "headline": wording.headline(report),
        "state": _PAGE_STATES[exit_of(report)],
        "made": _moment(report),
        "versions": versions_text(report.versions),
        "notes": _notes(report),
        "entries": _entries(report),
        "tradeoffs": _tradeoffs(report),
        "compared_with": _compared_with(before) if before else "",
        "comparison": _comparison(before, report) if before else [],
        "faults": _faults(report),
        "reports": {proof.fault: proof.report for proof in report.proofs if proof.report},
        "settings": Grid((_("Ajuste"), _("Valor")), list(report.settings.items())),
    }
    return make_environment().get_template("diagnosis.html").render(values)


def proof_line(proof: Proof) -> str:
    """Summarise one fault in a line."""
    if proof.error:
        return _("no se pudo hacer: {why}", why=clean(proof.error, 500))
    return ", ".join(
        f"{_(wording.COLUMNS[name]).lower()}: {count(number)}"
        for name in COUNTS
        if (number := proof.counts.get(name, 0)) or name == "accepted"
    )


def _notes(report: Report) -> list[str]:
    errors = [f"`{proof.fault}`: {proof_line(proof)}" for proof in report.proofs if proof.error]
    return [*(wording.sentence(note, wording.NOTES) for note in report.notes), *errors]


def _entries(report: Report) -> list[Entry]:
    return [_entry(report, verdict) for verdict in verdicts_of(report) if verdict.counts or not verdict.risk]


def _tradeoffs(report: Report) -> list[Entry]:
    return [_entry(report, verdict) for verdict in verdicts_of(report) if verdict.risk and not verdict.counts]


def _entry(report: Report, verdict: Verdict) -> Entry:
    risk = verdict.risk
    rows = [(_("Causa"), wording.explanation(risk))] if risk else []
    if risk and risk.tasks:
        rows.append((_("Tareas expuestas"), wording.task_names(risk.tasks)))
    for proof, finding in verdict.findings:
        text = describe(finding)["text"]
        outcome = text["headline"].removesuffix(finding.diagnosis.title).rstrip(" :·")  # the entry has that title
        if f"`{finding.task}`" in text["evidence"]:
            outcome = outcome.partition(" · ")[0]
        rows.append((_("Prueba"), f"`{proof.fault}`: {outcome}. {text['evidence']}".strip()))
    if risk and (outcome := wording.outcome_of_test(report, risk, verdict.state)):
        rows.append((_("Prueba"), outcome))
    remedies = [finding.remedy for _proof, finding in verdict.findings] or ([risk.remedy] if risk else [])
    for remedy in dict.fromkeys(remedies):
        rows += [(_("Remedio"), remedy.text), (_("Precio"), remedy.price)]
    return Entry(verdict.state, _(wording.STATES[verdict.state]), verdict.diagnosis.title, rows, verdict.diagnosis.link)


def _faults(report: Report) -> Grid:
    """Return one row per fault that ran. Columns without any request are left out, except the losses."""
    ran = [proof for proof in report.proofs if not proof.error]
    names = [name for name in COUNTS if name == "lost" or any(proof.counts.get(name) for proof in ran)]
    rows = [(proof.fault, *(count(proof.counts.get(name, 0)) for name in names)) for proof in ran]
    return Grid((_("Fallo"), *(_(wording.COLUMNS[name]) for name in names)), rows)


def _comparison(before: Report, after: Report) -> list[Grid]:
    """Return the changed settings, the state of each risk, and the effect of each fault, before and after."""
    sides = (_("Antes"), _("Después"))
    settings = [
        (name, *values)
        for name in {**before.settings, **after.settings}
        if len(set(values := [report.settings.get(name, _ABSENT) for report in (before, after)])) > 1
    ]
    counted = [verdict for report in (before, after) for verdict in verdicts_of(report) if verdict.counts]
    predicted = {verdict.diagnosis for verdict in counted if verdict.risk and not verdict.risk.is_tradeoff}
    risks = [
        (cause.title, *(_state_in(report, cause, was_predicted=cause in predicted) for report in (before, after)))
        for cause in dict.fromkeys(verdict.diagnosis for verdict in counted)
    ]
    lines = [{proof.fault: proof_line(proof) for proof in report.proofs} for report in (before, after)]
    faults = [(fault, *(side.get(fault, _ABSENT) for side in lines)) for fault in lines[1] | lines[0]]
    tables = ((_("Ajuste"), settings), (_("Riesgo"), risks), (_("Fallo"), faults))
    return [Grid((title, *sides), rows) for title, rows in tables if rows]


def _state_in(report: Report, cause: Diagnosis, *, was_predicted: bool) -> str:
    """Return the worst state of a cause. The settings rule it out only if it `was_predicted` from settings."""
    verdicts = [verdict for verdict in verdicts_of(report) if verdict.diagnosis is cause]
    if counted := [verdict for verdict in verdicts if verdict.counts]:
        return _(wording.STATES[counted[0].state])
    if was_predicted and (verdicts or not report.notes):
        return _("Solo un límite") if verdicts else _("Sin riesgo")
    return _(wording.STATES[tested_state(report, cause)])


def _compared_with(before: Report) -> str:
    return _("comparado con el diagnóstico del {time}", time=_moment(before))


def _moment(report: Report) -> str:
    return f"{datetime.fromtimestamp(report.time).astimezone():%Y-%m-%d %H:%M:%S}"


def _table(grid: Grid) -> Table:
    table = Table(*grid.titles)
    for row in grid.rows:
        table.add_row(*map(clean, row))
    return table
