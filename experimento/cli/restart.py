"""`python -m experimento restart NAME`: stop one process and wait for the supervisor to start it again."""

import signal
import time

import click

from comun.config.settings import Settings
from comun.i18n.figures import decimal
from comun.i18n.language import N_, _
from experimento.cli import localized
from experimento.exits import Exit
from experimento.output.terminal import echo


@localized.command(
    help=N_("""Reinicia un proceso de la suite que está en marcha: lo termina en orden y espera a que vuelva.

    El proceso nuevo carga el código tal como está ahora. Si no arranca, se muestra el error y la suite sigue.
    """)
)
@localized.argument("name", metavar=N_("NOMBRE"))
def command(name: str) -> Exit:
    from experimento.supervision.restart import send_signal, wait_for_replacement
    from experimento.supervision.running import require_running_suite

    settings = Settings.load()
    suite = require_running_suite(settings)
    if name not in suite.processes:
        raise click.UsageError(
            _("No hay ningún proceso «{name}». Hay: {processes}.", name=name, processes=", ".join(suite.processes))
        )
    before = suite.processes[name]
    old = before.pid
    start = time.monotonic()
    if old is not None:  # otherwise it is already waiting to be restarted
        send_signal(old, signal.SIGTERM)
    pid = wait_for_replacement(settings.var_dir, name, old, restarts=before.restarts)
    echo(
        _(
            "«{name}» está listo de nuevo en {seconds} s: proceso {pid}, antes {old}.",
            name=name,
            seconds=decimal(time.monotonic() - start, 1),
            pid=pid,
            old=old or "—",
        )
    )
    return Exit.MET
