"""`python -m experimento status`: list the processes of the running suite."""

import time

import click

from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.language import N_, _
from experimento.cli import localized
from experimento.exits import Exit
from experimento.output.terminal import make_screen
from experimento.supervision import external_workers, storage
from experimento.supervision.running import Running, find, supervised
from experimento.supervision.table import processes_table


@localized.command(
    help=N_("""Muestra los procesos de la suite que está en marcha.

    Incluye los procesos arrancados a mano que usan el broker de la suite o el de BROKER_URL. Termina con el código 69
    si algún proceso figura como «abandonado», es decir, si falla una y otra vez.
    """)
)
def command() -> Exit:
    settings = Settings.load()
    suite = find(settings)
    processes = suite.processes | external_workers.others(suite)
    if suite.pid is None and not processes:
        raise _not_running(settings)
    make_screen().print(processes_table(processes, now=time.time()))
    url = external_workers.monitor_url(suite)
    monitor = f"{url}/" if url else _("no se sabe (la API dice dónde está con su primera petición)")
    click.echo(_("Monitor: {told}   Archivos: {logs_dir}", told=monitor, logs_dir=suite.logs_dir))
    if targets := suite.receptor.get("TARGETS"):
        click.echo(_("Destinos: {file}", file=targets))
    click.echo(storage.told(settings.var_dir, storage.size_of(settings.var_dir)))
    missing = any(process.state == "given up" for process in processes.values())
    return Exit.UNAVAILABLE if missing else Exit.MET


def supervised_or_fail(settings: Settings) -> Running:
    """Return the running suite. Raises SuiteError if there is none."""
    running = supervised(settings.var_dir)
    if running is None:
        raise _not_running(settings)
    return running


def _not_running(settings: Settings) -> SuiteError:
    return SuiteError(
        _(
            "No hay ninguna suite en marcha con VAR_DIR={var_dir}. Se arranca con: python -m experimento up",
            var_dir=settings.var_dir,
        )
    )
