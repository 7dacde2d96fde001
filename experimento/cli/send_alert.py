"""`python -m experimento test-alert`: send a test alert to every configured channel."""

import time

import click

from comun.alerts.channels import FAILURES, channels, describe
from comun.alerts.wording import build_message
from comun.config.settings import Settings
from comun.errors import ConfigurationError
from comun.i18n.language import N_, _
from experimento.cli import localized
from experimento.exits import Exit


@localized.command(
    help=N_("""Envía una alerta de prueba a cada canal de ALERT_URLS, ALERT_WEBHOOK y ALERT_COMMAND.

    Lee esas variables de esta terminal y no necesita que la suite esté en marcha. Hace un solo intento por canal, y
    termina con el código 69 si alguno falla.
    """)
)
def command() -> Exit:
    alert_channels = channels(Settings.load())
    if not alert_channels:
        raise ConfigurationError(
            _("no hay ningún canal de alertas en esta terminal: defina ALERT_URLS, ALERT_WEBHOOK o ALERT_COMMAND")
        )
    text = _("Alerta de prueba del monitor: este canal funciona.")
    alert = {"kind": "test", "status": "available", "since": time.time(), "text": text, "target": "default"}
    alert |= {"address": None, "duration": None, "resolved": False, "message": build_message(alert)}
    code = Exit.MET
    for name, deliver in alert_channels.items():
        try:
            deliver(alert)
        except FAILURES as exc:
            click.echo(_("{channel}: no se entregó ({why})", channel=name, why=describe(exc)))
            code = Exit.UNAVAILABLE
        else:
            click.echo(_("{channel}: entregada", channel=name))
    return code
