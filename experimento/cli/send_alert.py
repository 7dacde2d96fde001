"""`python -m experimento test-alert`: send a test alert to every configured channel."""

from collections.abc import Iterable
from typing import TYPE_CHECKING

from comun.config.settings import Settings
from comun.errors import ConfigurationError
from comun.i18n.language import N_, _
from comun.messages import Role
from experimento.cli import localized
from experimento.exits import Exit
from experimento.output.terminal import echo

if TYPE_CHECKING:
    from experimento.supervision.alert_trial import Delivery


@localized.command(
    help=N_("""Envía una alerta de prueba a cada canal de ALERT_URLS, ALERT_WEBHOOK y ALERT_COMMAND.

    Lee esas variables de esta terminal; si no define ninguna, la suite que está en marcha prueba sus propios canales.
    Hace un solo intento por canal, y termina con el código 69 si alguno falla.
    """)
)
def command() -> Exit:
    code = Exit.MET
    for name, failure in _try_channels(Settings.load()):
        if failure is None:
            echo(_("{channel}: entregada", channel=name))
        else:
            echo(_("{channel}: no se entregó ({why})", channel=name, why=failure))
            code = Exit.UNAVAILABLE
    return code


def _try_channels(settings: Settings) -> Iterable[Delivery]:
    from experimento.supervision.alert_trial import ask_suite, send_test_alert
    from experimento.supervision.running import read_supervised
    from observatorio.watch.alerts.channels import channels

    if alert_channels := channels(settings):
        return send_test_alert(alert_channels)
    suite = read_supervised(settings.var_dir)
    if suite is None or suite.pid is None or Role.MONITOR.id not in suite.processes:
        raise ConfigurationError(
            _("no hay ningún canal de alertas en esta terminal: defina ALERT_URLS, ALERT_WEBHOOK o ALERT_COMMAND")
        )
    if not (deliveries := ask_suite(settings.var_dir, suite.pid)):
        raise ConfigurationError(
            _(
                "ni esta terminal ni la suite en marcha tienen canales de alertas: arránquela con ALERT_URLS, "
                "ALERT_WEBHOOK o ALERT_COMMAND"
            )
        )
    echo(_("Canales de la suite que está en marcha:"))
    return deliveries
