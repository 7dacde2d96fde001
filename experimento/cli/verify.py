"""`python -m experimento verify`: reconcile the outbox, the ledger and both text logs."""

import json
from dataclasses import replace
from pathlib import Path

import click
from rich.console import Console
from rich.table import Table
from rich.text import Text

from comun.config.settings import Settings
from comun.errors import MalformedMessage
from comun.i18n.figures import count
from comun.i18n.language import N_, _, ngettext
from comun.text import clean
from experimento.cli import localized
from experimento.cli.options.common import logs_dir_option
from experimento.cli.options.ids import IdsFile
from experimento.cli.options.output import json_or_text
from experimento.exits import Exit
from experimento.output.terminal import echo, make_screen
from experimento.reconciliation.findings import END_TITLES, FINDING_TITLES, Kind, ReconciliationReport

MAX_SAMPLES = 10  # findings of each kind in the table
COLOURS = {Kind.LOST: "red", Kind.DUPLICATED: "magenta", Kind.UNEXPECTED: "yellow", Kind.ALTERED: "cyan"}


@localized.command(
    help=N_("""Comprueba que los dos archivos tienen cada consulta de la suite una sola vez, y dice qué falta o sobra.

    Termina con 0 si todo cuadra y con 3 si no.

    \b
    Ejemplos:
      python -m experimento verify
      python -m experimento verify --format json
      python -m experimento verify --ids aceptadas.txt
      jq -r 'select(.outcome == "accepted").id' runs/latest/records.jsonl | python -m experimento verify --ids -
    """)
)
@localized.option(
    "--ids", type=IdsFile(), metavar=N_("ARCHIVO"), help=N_("Solo estas consultas: un id por línea; «-» es stdin.")
)
@logs_dir_option
@json_or_text
def command(ids: list[str] | None, logs_dir: Path | None, as_json: bool) -> Exit:
    from experimento.reconciliation.verify import reconcile_all, reconcile_suite
    from experimento.supervision.external_workers import list_problems
    from experimento.supervision.running import explain_store_errors, find

    settings = Settings.load()
    suite = find(settings)
    if logs_dir is not None:
        suite = replace(suite, logs_dir=logs_dir)
    try:
        with explain_store_errors(suite, settings):
            report = reconcile_all(suite, settings) if ids is None else reconcile_suite(suite, ids)
    except MalformedMessage as exc:
        raise click.UsageError(f"--ids: {exc}") from exc
    if as_json:
        click.echo(json.dumps(report.as_dict(), indent=1))  # ASCII only: it quotes lines from files
    else:
        _print_report(report, make_screen())
        if report.in_flight:
            for problem in list_problems(suite):
                echo(problem)
    return Exit.MET if report.clean else Exit.BROKEN


def _print_report(report: ReconciliationReport, console: Console) -> None:
    console.print(_tabulate_counts(report))
    if report.findings:
        console.print(_tabulate_samples(report))
    for note in report.notes:
        console.print(Text(_("Nota: {note}", note=clean(note))))
    if report.clean:
        message = Text.from_markup(_("[bold green]Todo cuadra:[/] nada se perdió, se duplicó, se alteró ni sobra."))
        if report.archived:
            message += " " + ngettext(
                "{n} línea está en archivos rotados o borrados y no se compara.",
                "{n} líneas están en archivos rotados o borrados y no se comparan.",
                report.archived,
                n=count(report.archived),
            )
        console.print(message, highlight=False)
    else:
        console.print(Text.from_markup(_("[bold red]No cuadra:[/] {counts}.", counts=report.told())))
        if ids := next((finding.ids for finding in report.findings if finding.ids and not finding.is_reworded), ()):
            echo(_("Para seguir una consulta: python -m experimento trail {id}", id=ids[0]))


def _tabulate_counts(report: ReconciliationReport) -> Table:
    title = _("Conciliación") if report.accepted is None else _("Conciliación de las consultas indicadas")
    table = Table("", _("Cuenta"), title=title, title_justify="left")
    table.columns[1].justify = "right"
    for attribute, name in END_TITLES.items():
        if attribute != "cut" or report.cut:
            table.add_row(_(name), count(getattr(report, attribute)))
    table.add_section()
    table.add_row(_("Consultas"), count(report.checks), style="bold", end_section=True)
    for name, lines in report.lines.items():
        table.add_row(_("Líneas en {name}", name=name), count(lines))
    table.add_row(_("Líneas archivadas"), count(report.archived))
    if report.leaving:
        table.add_row(_("Recién terminadas"), count(report.leaving))
    return table


def _tabulate_samples(report: ReconciliationReport) -> Table:
    table = Table(
        *(_("Hallazgo"), _("Testigo"), _("Salto"), _("Consulta"), _("Detalle")),
        title=_("Hallazgos"),
        title_justify="left",
    )
    table.columns[3].overflow = "fold"  # a truncated id is useless
    for kind, style in COLOURS.items():
        title = _(FINDING_TITLES[kind.value])
        findings = [finding for finding in report.findings if finding.kind is kind]
        for finding in findings[:MAX_SAMPLES]:
            others = len(finding.ids) - 1
            more = (
                ngettext("y {n} candidata más", "y {n} candidatas más", others, n=count(others)) if others > 0 else ""
            )
            times = f" ×{count(finding.count)}" if finding.count > 1 else ""
            hop = f"{finding.hop:d}" if finding.hop else "—"
            name = f"{finding.ids[0]}\n{more}".rstrip() if finding.ids and not finding.is_reworded else "—"
            detail = Text(clean(finding.detail))
            label = _("Otra redacción") if finding.is_reworded else title
            table.add_row(Text(f"{label}{times}", style), finding.witness.value, hop, name, detail)
        rest = report.counts[kind] - sum(finding.count for finding in findings[:MAX_SAMPLES])
        if rest > 0:
            table.add_row(Text(title, style), "", "", "", _("… y {rest} más", rest=count(rest)))
    return table
