"""`python -m experimento trail ID`: show one check's target, result, cause, hops and lines of `logs.txt`."""

import json
from contextlib import suppress
from datetime import UTC, datetime, timedelta
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from comun.config.settings import Settings
from comun.errors import ConfigurationError, MalformedMessage, StoreUnavailable, SuiteError
from comun.i18n.figures import decimal
from comun.i18n.language import N_, _
from comun.ids import parse_id
from comun.ledger_format import LOGS
from comun.text import clean
from experimento.cli import localized
from experimento.cli.options.common import logs_dir_option
from experimento.cli.options.output import json_or_text
from experimento.exits import Exit
from experimento.output.document import Table
from experimento.output.terminal import echo, make_screen, to_rich_table
from experimento.supervision.running import Running, find

if TYPE_CHECKING:
    from experimento.reconciliation.one_check import RecordedCheck


@localized.command(
    help=N_("""Muestra el recorrido de una consulta: destino, resultado, causa, saltos y sus líneas de logs.txt.

    Lee los archivos del log manager, así que también funciona con la suite detenida. El ID es el que devuelve
    GET /status, o el que muestra el panel.

    \b
    Ejemplos:
      python -m experimento trail 019b5a3c-7e21-7145-9c0d-52f1a8e4b6d7
      python -m experimento trail 019b5a3c-7e21-7145-9c0d-52f1a8e4b6d7 --format json
    """)
)
@localized.argument("text", metavar="ID")
@logs_dir_option
@json_or_text
def command(text: str, logs_dir: Path | None, as_json: bool) -> Exit:
    try:
        check_id = parse_id(text.strip().rpartition("/")[2].lower())  # also a pasted /status/<id> address
    except MalformedMessage as exc:
        raise click.UsageError(str(exc)) from exc

    from experimento.reconciliation import one_check

    suite = find(Settings.load())
    logs_dir = logs_dir or suite.logs_dir
    check = one_check.read_check(logs_dir, check_id)
    if check is None:
        raise SuiteError(_explain_missing_check(suite, logs_dir, check_id))
    if as_json:
        click.echo(json.dumps(_build_document(check_id, check), indent=1))
    else:
        _print_check(check_id, check)
    return Exit.MET


def _explain_missing_check(suite: Running, logs_dir: Path, check_id: str) -> str:
    from comun import store
    from comun.store.outbox import Outbox

    with suppress(ConfigurationError, StoreUnavailable):
        if suite.pid is not None and Outbox(store.connect(suite.store)).holds(check_id):
            return _("La consulta {id} está en curso, y el log manager aún no ha anotado ningún salto.", id=check_id)
    return _(
        "El libro de registro de {folder} no tiene la consulta {id}: es de otra suite (véase --logs-dir), "
        "aún no se ha anotado, o LEDGER_KEPT ya la retiró.",
        folder=logs_dir,
        id=check_id,
    )


def _print_check(check_id: str, check: RecordedCheck) -> None:
    facts = {_("Consulta"): check_id, _("Destino"): clean(check.target), _("Resultado"): _(check.status.text)}
    if check.cause:
        facts[_("Causa")] = check.cause.describe()
    for title, value in facts.items():
        click.echo(f"{title:<{max(map(len, facts))}}  {value}")
    rows = []
    for step in check.steps:
        elapsed = f"{decimal((step.at - check.steps[0].at) / 1e3, 3)} ms"
        location = f"{clean(step.file)}:{step.number}" if step.file else "—"
        rows.append((f"{step.hop:d}", _(step.hop.component), elapsed, location))
    titles = (_("Salto"), _("Componente"), _("Desde la solicitud"), _("Línea"))
    make_screen().print(to_rich_table(Table(titles, rows, "<<><")))
    for step in check.steps:
        click.echo(step.line)  # not through rich, which would wrap it
    if not all(step.file for step in check.steps):
        echo(_("Las líneas con «—» ya no están en {name}; se reconstruyen del libro de registro.", name=LOGS))


def _build_document(check_id: str, check: RecordedCheck) -> dict[str, Any]:
    """Return the fields of `GET /status/<id>`, and the place of each line."""
    epoch = datetime.fromtimestamp(0, UTC)
    return {
        "id": check_id,
        "status": check.status.name.lower(),
        "text": check.status.text,
        "target": check.target,
        "cause": check.cause.as_json() if check.cause else None,
        "hops": {
            step.hop.name.lower(): f"{epoch + timedelta(microseconds=step.at):%Y-%m-%dT%H:%M:%S.%fZ}"
            for step in check.steps
        },
        "lines": [step.line for step in check.steps],
        "places": [{"file": step.file, "line": step.number} if step.file else None for step in check.steps],
    }
