"""Entry point of `python -m experimento COMMAND`: the command table and the mapping of errors to exit codes."""

import atexit
import errno
import gc
import importlib
import io
import logging
import signal
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from experimento import environment

environment.enter(make=True)

import click

from comun.config.settings import isolate_environment
from comun.errors import AccessDenied, ConfigurationError, SuiteError
from comun.i18n.language import LANGUAGES, N_, OPTION, _
from comun.log_lines import install_record_factory
from comun.reasons import reason
from comun.text import clean_lines
from experimento.cli import localized
from experimento.exits import Exit

log = logging.getLogger(__name__)
COMMANDS = {  # name: (module, help); the module has a click command called `command`
    "up": ("experimento.cli.up", N_("Arranca toda la suite: broker, trabajadores y API.")),
    "status": ("experimento.cli.status", N_("Muestra los procesos de la suite que está en marcha.")),
    "restart": ("experimento.cli.restart", N_("Reinicia un proceso de la suite que está en marcha.")),
    "receptor": (
        "experimento.cli.receptor",
        N_("Muestra el receptor activo o lo cambia por uno simulado."),
    ),
    "maintenance": ("experimento.cli.maintenance", N_("Muestra, inicia o termina el mantenimiento de los destinos.")),
    "test-alert": ("experimento.cli.send_alert", N_("Envía una alerta de prueba a los canales configurados.")),
    "broker": (
        "experimento.cli.broker",
        N_("Arranca solo el broker embebido, para el arranque en seis terminales."),
    ),
    "plan": ("experimento.cli.plan", N_("Calcula cuántas peticiones hacen falta para demostrar un requisito.")),
    "init": (
        "experimento.cli.init",
        N_("Genera el archivo de experimento de una aplicación en marcha."),
    ),
    "check": ("experimento.cli.check", N_("Valida un archivo de experimento con una sola petición.")),
    "diagnose": (
        "experimento.cli.diagnose",
        N_("Lista los riesgos de los ajustes de Celery, y los demuestra con fallos."),
    ),
    "load": ("experimento.cli.load", N_("Ejecuta una prueba de carga y emite un veredicto.")),
    "report": ("experimento.cli.report", N_("Vuelve a juzgar una ejecución ya hecha.")),
    "compare": ("experimento.cli.compare", N_("Compara dos ejecuciones.")),
    "capacity": (
        "experimento.cli.capacity",
        N_("Busca la mayor carga con la que aún se cumplen los requisitos."),
    ),
    "faults": ("experimento.cli.faults", N_("Inyecta fallos bajo carga e informa de sus efectos.")),
    "account": (
        "experimento.cli.account",
        N_("Informa del resultado de cada petición de una aplicación de Celery."),
    ),
    "verify": ("experimento.cli.verify", N_("Concilia outbox, libro de registro y archivos.")),
    "trail": ("experimento.cli.trail", N_("Muestra el recorrido de una consulta y sus líneas de logs.txt.")),
    "dead-letters": (
        "experimento.cli.dead_letters",
        N_("Muestra, reenvía o descarta los mensajes inválidos."),
    ),
}
OPTIONS = _(localized.OPTIONS)  # for scripts with a plain click command; the language was chosen above
# Declared for `--help` only: `language.start` removes a valid `--lang` from the arguments before click parses them.
lang = localized.option(
    OPTION,
    type=click.Choice(LANGUAGES),
    expose_value=False,
    help=N_("Idioma, español o inglés; por omisión, el del entorno (LANG)."),
)


class Commands(localized.Group):
    """A click group that imports each command's module on first use, because scipy is slow to import."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in COMMANDS:
            return None
        command: click.Command = importlib.import_module(COMMANDS[cmd_name][0]).command
        command.options_metavar = localized.OPTIONS
        if all(OPTION not in param.opts for param in command.params):
            lang_option = click.Option([OPTION], type=click.Choice(LANGUAGES), expose_value=False, hidden=True)
            command.params.append(lang_option)  # only an unsupported language reaches click, which rejects it
        return command

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands from the table without importing them."""
        with formatter.section(_("Órdenes")):
            formatter.write_dl([(name, _(text)) for name, (__, text) in COMMANDS.items()])


@localized.group(
    cls=Commands,
    context_settings={"help_option_names": ["-h", "--help"]},
    subcommand_metavar=N_("ORDEN [ARGUMENTOS]..."),
    help=N_("""Experimento de disponibilidad: arrancar, cargar, romper, conciliar y juzgar.

    \b
    Ejemplos:
      python -m experimento up
      python -m experimento load --threads 100 --requests 10
      python -m experimento verify
    """),
)
@lang
def main() -> None:
    """Dispatch to a subcommand."""


def run(command: Callable[..., Any] = main) -> int:
    """Run a command and return its exit code. Errors are printed and mapped to an `Exit` code."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_DFL:  # set by environment.enter()
        signal.signal(signal.SIGINT, signal.default_int_handler)
    atexit.register(gc.freeze)  # skips a slow garbage collection at exit
    isolate_environment()
    install_record_factory()
    try:
        code = command(standalone_mode=False)
    except click.ClickException as exc:
        output = io.StringIO()
        exc.show(output)
        click.echo(clean_lines(output.getvalue()), err=True, nl=False)
        return Exit.USAGE
    except (click.Abort, KeyboardInterrupt, SystemExit) as exc:
        if isinstance(exc, SystemExit) and exc.code != 1:
            raise  # click exits with 1 on a broken pipe (`| head`), which would mean "not met"
        return Exit.INTERRUPTED
    except ConfigurationError as exc:
        click.echo(clean_lines(_("Configuración: {why}", why=exc)), err=True)
        return Exit.USAGE
    except SuiteError as exc:
        click.echo(clean_lines(str(exc)), err=True)
        return Exit.DENIED if isinstance(exc, AccessDenied) else Exit.UNAVAILABLE
    except Exception as exc:
        code = Exit.INTERNAL  # an uncaught error would exit with 1, which means "not met"
        if isinstance(exc, OSError) and exc.errno == errno.ENOSPC:  # writing the records or redirected output
            click.echo(_("No se puede seguir: {why}.", why=reason(exc)), err=True)
            code = Exit.UNAVAILABLE
        else:
            log.exception(_("defecto interno"))
    return int(code or 0)


if __name__ == "__main__":
    sys.exit(run())
