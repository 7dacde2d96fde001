"""`python -m experimento restart NAME`: end one process of the suite that is up; its supervisor starts it again."""

import signal
import time
from contextlib import suppress
from pathlib import Path

import click
import psutil

from comun.config.discovery import supervisor_is_running
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.figures import decimal
from comun.i18n.language import _
from experimento.cli.status import supervised_or_fail
from experimento.exits import Exit
from experimento.supervision.running import Running, supervised

POLITE = 10.0  # seconds to end by itself
LONGEST = 40.0  # seconds until the new process is ready


@click.command(
    help=_("""Reinicia un proceso de la suite que está en marcha: lo termina en orden y espera a que vuelva.

    El proceso nuevo carga el código tal como está ahora. Si no arranca, se muestra el error y la suite sigue.
    """)
)
@click.argument("name", metavar=_("NOMBRE"))
def command(name: str) -> Exit:
    settings = Settings.load()
    running = supervised_or_fail(settings)
    if name not in running.processes:
        raise click.UsageError(
            _("No hay ningún proceso «{name}». Hay: {processes}.", name=name, processes=", ".join(running.processes))
        )
    before = running.processes[name]
    old, began = before.pid, time.monotonic()
    if old is not None:  # else it is between two starts already
        _send(old, signal.SIGTERM)
    pid = wait_for_another(settings.var_dir, name, old, restarts=before.restarts)
    click.echo(
        _(
            "«{name}» está listo de nuevo en {seconds} s: proceso {pid}, antes {old}.",
            name=name,
            seconds=decimal(time.monotonic() - began, 1),
            pid=pid,
            old=old or "—",
        )
    )
    return Exit.MET


def wait_for_another(var_dir: Path, name: str, old: int | None, *, restarts: int | None = None) -> int:
    """Wait until the process is ready under another number, killing the old one if it does not end, and return it.

    Raises SuiteError when the suite ends or the time is over. With `restarts`, the process's count before, it also
    skips the supervisor's backoff, and raises SuiteError with the process's output if the next start fails.
    """
    began = time.monotonic()
    to_kill = old
    while time.monotonic() - began < LONGEST:
        running = supervised(var_dir)
        if running is None:
            raise SuiteError(_("La suite ha terminado entretanto."))
        process = running.processes[name]
        if process.state == "ready" and process.pid is not None and process.pid != old:
            return process.pid
        if restarts is not None:
            _follow_next_start(var_dir, running, name, restarts)
        if to_kill is not None and process.pid == to_kill and time.monotonic() - began > POLITE:
            _send(to_kill, signal.SIGKILL)
            to_kill = None
        time.sleep(0.05)
    raise SuiteError(
        _(
            "«{name}» no ha vuelto a estar listo en {seconds:.0f} s: véase {path}.",
            name=name,
            seconds=LONGEST,
            path=(var_dir / "logs" / name).with_suffix(".log"),
        )
    )


def _follow_next_start(var_dir: Path, running: Running, name: str, restarts: int) -> None:
    process = running.processes[name]
    ended_starts = process.restarts - restarts - (process.pid is not None)
    if ended_starts > 0 and process.failure:
        raise SuiteError(
            _(
                "«{name}» no arranca. La suite sigue y lo vuelve a intentar. {cause}",
                name=name,
                cause=process.failure,
            )
        )
    if process.pid is None and ended_starts == 0 and running.pid and supervisor_is_running(var_dir):
        _send(running.pid, signal.SIGUSR1)


def _send(pid: int, number: signal.Signals) -> None:
    with suppress(psutil.NoSuchProcess):
        psutil.Process(pid).send_signal(number)
