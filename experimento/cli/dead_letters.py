"""`python -m experimento dead-letters`: list, replay or drop the messages that no worker could handle."""

import json
import sys
from datetime import datetime
from typing import TYPE_CHECKING, Any

import click

from comun.config.settings import Settings
from comun.i18n.figures import count
from comun.i18n.language import N_, _, ngettext
from comun.messages import QUEUES
from comun.messaging.interface import Queues
from comun.text import clean
from experimento.cli import localized
from experimento.cli.options.output import json_or_text
from experimento.cli.questions import ask_yes_or_no
from experimento.exits import Exit
from experimento.output.document import Document, Heading, Styled, Table, Text
from experimento.output.terminal import echo, print_document
from experimento.runs.legacy_messages import translate_stored_reason

if TYPE_CHECKING:
    from comun.messaging.dead_letters import DeadLetters

Letter = dict[str, Any]


@localized.command(
    help=N_("""Muestra los mensajes inválidos que se apartaron, con su motivo; los reenvía o los descarta.

    Un mensaje reenviado que vuelva a fallar aparece aquí de nuevo.

    \b
    Ejemplos:
      python -m experimento dead-letters
      python -m experimento dead-letters --format json
      python -m experimento dead-letters --resend
      python -m experimento dead-letters --drop --yes
    """)
)
@localized.option(
    "--resend",
    "replaying",
    is_flag=True,
    help=N_("Devuelve cada mensaje a su cola, sin cambios."),
)
@localized.option("--drop", "dropping", is_flag=True, help=N_("Elimina los mensajes."))
@localized.option("--yes", is_flag=True, help=N_("No pide confirmación. Sin terminal nunca se pide."))
@json_or_text
def command(replaying: bool, dropping: bool, yes: bool, as_json: bool) -> Exit:
    if replaying + dropping + as_json > 1:
        raise click.UsageError(_("Elija una sola opción: --resend, --drop o --format json."))

    from comun import store
    from comun.messaging import queues
    from comun.messaging.dead_letters import DeadLetters, export_letter
    from comun.store import entries, heartbeat
    from comun.store.requirements import check_format
    from experimento.supervision.running import explain_store_errors, find

    settings = Settings.load()
    suite = find(settings)
    client = store.connect(suite.store, timeout=10)
    dead_letters = DeadLetters(client)
    with explain_store_errors(suite, settings), entries.count_skipped() as unreadable:
        check_format(client)
        letters = dead_letters.peek()
    with explain_store_errors(suite, settings):
        beats = heartbeat.read_beats(client).values()
    own_queues = {*QUEUES, *(queue for beat in beats for queue in beat["user_queues"])}
    if unreadable and not dropping:
        others = unreadable.total()
        message = ngettext(
            "En la lista hay {n} entrada que no es un mensaje; --drop también la quita.",
            "En la lista hay {n} entradas que no son mensajes; --drop también las quita.",
            others,
            n=count(others),
        )
        echo(message, err=True)
    if as_json:
        click.echo(json.dumps([*map(export_letter, letters)], indent=1))  # ASCII only: escapes terminal control codes
    elif not letters and not (dropping and unreadable):
        echo(_("No hay mensajes inválidos."))
    elif replaying:
        _replay(queues.connect(suite.broker_url, client), own_queues, letters, dead_letters, yes)
    elif dropping:
        _drop(letters, dead_letters, yes, unreadable.total())
    else:
        print_document(_build_listing(letters, own_queues))
    return Exit.MET


def _replay(queues: Queues, own_queues: set[str], letters: list[Letter], box: DeadLetters, yes: bool) -> None:
    oldest_first = letters[::-1]
    replayable = [letter for letter in oldest_first if _find_obstacle(letter, own_queues) is None]
    for letter in oldest_first:
        if reason := _find_obstacle(letter, own_queues):
            echo(
                _(
                    "Se conserva el de las {time} (cola «{queue}»): {reason}.",
                    time=_format_time(letter),
                    queue=clean(letter["queue"]),
                    reason=reason,
                )
            )
    if replayable and _ask_confirmation(
        ngettext("¿Reenviar {n} mensaje?", "¿Reenviar {n} mensajes?", len(replayable), n=count(len(replayable))), yes
    ):
        sent_count = 0
        try:
            for letter in replayable:
                box.put_back(letter, queues)
                sent_count += 1
        finally:
            echo(_("Reenviados: {sent} de {all}.", sent=count(sent_count), all=count(len(letters))))
    if len(replayable) < len(letters):
        echo(_("Para quitar los que no se pueden reenviar: python -m experimento dead-letters --drop"))


def _find_obstacle(letter: Letter, own_queues: set[str]) -> str | None:
    """Return the reason a dead letter cannot be replayed, or None. `own_queues` are those that the roles consume."""
    from comun.messaging.dead_letters import is_truncated

    if is_truncated(letter):
        return _("se guardó recortado")
    if letter["queue"] not in own_queues:
        return _("ningún trabajador de la suite consume su cola")
    return None


def _drop(letters: list[Letter], box: DeadLetters, yes: bool, unreadable: int) -> None:
    what = ngettext("{n} mensaje", "{n} mensajes", len(letters), n=count(len(letters)))
    if unreadable:
        others = ngettext(
            "{n} entrada que no es un mensaje",
            "{n} entradas que no son mensajes",
            unreadable,
            n=count(unreadable),
        )
        what = _("{what} y {others}", what=what, others=others)
    if _ask_confirmation(_("¿Eliminar {what} para siempre?", what=what), yes):
        for letter in reversed(letters):  # only those listed: later arrivals are kept
            box.remove(letter)
        dropped = len(letters) + (box.drop_unreadable() if unreadable else 0)
        echo(_("Eliminados: {n}.", n=count(dropped)))


def _ask_confirmation(question: str, yes: bool) -> bool:
    if yes or not sys.stdin.isatty():
        return True
    return ask_yes_or_no(question)


def _format_time(letter: Letter) -> str:
    return f"{datetime.fromtimestamp(letter['at']).astimezone():%Y-%m-%d %H:%M:%S}"


def _build_listing(letters: list[Letter], own_queues: set[str]) -> Document:
    titles = (_("Hora"), _("Motivo"), _("Cola"), _("Tarea"), _("Bytes"))
    table = Table(titles, [_build_row(letter, own_queues) for letter in letters], "<<<<>")
    return [Heading(_("Mensajes inválidos: {n}", n=count(len(letters)))), table]


def _build_row(letter: Letter, own_queues: set[str]) -> list[Text]:
    reason: list[Text] = [_build_cell(translate_stored_reason(str(letter["reason"])))]
    if note := _find_obstacle(letter, own_queues):
        reason += [" · ", Styled(_("No se puede reenviar: {note}", note=note), colour="yellow")]
    return [_format_time(letter), reason, *map(_build_cell, (letter["queue"], letter["task"])), count(letter["bytes"])]


def _build_cell(value: object) -> str:
    return clean(value) or "—"
