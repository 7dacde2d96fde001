"""`python -m experimento stop`: shut down the running suite, as Ctrl-C in its terminal does."""

import signal
import sys
import time

from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.language import N_, _
from experimento.cli import localized
from experimento.cli.options.quantities import Seconds
from experimento.exits import Exit
from experimento.output.terminal import echo


@localized.command(
    help=N_("""Detiene de forma ordenada la suite que está en marcha, como Ctrl-C en su terminal.

    Termina con 0 si ya no está en marcha, y con 69 si no se detiene a tiempo.
    """)
)
@localized.option(
    "--wait", type=Seconds(0, 3_600), default="2min", show_default=True, help=N_("Espera máxima a que se detenga.")
)
def command(wait: float) -> Exit:
    from experimento.supervision.last_run import describe_restart
    from experimento.supervision.paused import is_paused
    from experimento.supervision.restart import send_signal
    from experimento.supervision.running import Running, find_supervisor_without_files, is_alive, read_supervised

    settings = Settings.load(checks_edits=False)  # the suite may still run the earlier code
    suite = read_supervised(settings.var_dir)
    if suite is None:
        suite = Running("", "", settings.logs_dir, pid=find_supervisor_without_files(settings.var_dir))
    if suite.pid is None:
        echo(_("No hay ninguna suite en marcha con VAR_DIR={var_dir}.", var_dir=settings.var_dir))
        return Exit.MET
    send_signal(suite.pid, signal.SIGTERM)
    if sys.platform != "win32" and is_paused(suite.pid):  # after Ctrl-Z, it would never get that signal
        send_signal(suite.pid, signal.SIGCONT)
    deadline = time.monotonic() + wait
    while is_alive(suite.pid):
        if time.monotonic() > deadline:
            raise SuiteError(
                _("La suite (PID {pid}) sigue deteniéndose. Otro «stop» la corta en el acto.", pid=suite.pid)
            )
        time.sleep(0.1)
    echo(describe_restart(settings.var_dir, suite))
    return Exit.MET
