"""Entry point of `python -m experimento COMMAND`: the command table and the mapping of errors to exit codes."""

import atexit
import errno
import gc
import importlib
import io
import logging
import signal
import sys
import traceback
from collections.abc import Callable
from pathlib import Path
from typing import Any, NamedTuple

sys.path.insert(0, str(Path(__file__).resolve().parent.parent))

from experimento import environment

environment.enter(make=True)

import click

from comun.config.settings import apply_env_files, get_user_environment, isolate_environment, withhold_notify_socket
from comun.errors import AccessDenied, ConfigurationError, SuiteError
from comun.i18n import language
from comun.i18n.language import LANGUAGES, N_, OPTION, _
from comun.installation import read_version
from comun.log_lines import install_record_factory
from comun.reasons import reason
from comun.text import clean_lines
from experimento.cli import extension, localized
from experimento.cli.localized import lang
from experimento.exits import Exit

log = logging.getLogger(__name__)


class Purpose(NamedTuple):
    """A group of commands in `--help`."""

    title: str
    example: str  # the words after the program's name
    commands: dict[str, str]  # name → summary


PURPOSES = (
    Purpose(
        N_("Medir la disponibilidad y la detección de fallos"),
        'faults run receptor-down --require "detection_p95<5s"' + (" --here" if sys.platform == "win32" else ""),
        {
            "up": N_("Arranca toda la suite: broker, trabajadores y API."),
            "init": N_("Describe su aplicación en experiment.toml, a partir de una petición."),
            "check": N_("Prueba una vez ese archivo, o un archivo de destinos."),
            "load": N_("Ejecuta una prueba de carga y emite un veredicto."),
            "faults": N_("Inyecta fallos bajo carga; mide su detección y su enmascaramiento."),
            "plan": N_("Calcula cuántas peticiones hacen falta para demostrar un requisito."),
            "capacity": N_("Busca la mayor carga con la que aún se cumplen los requisitos."),
            "report": N_("Vuelve a juzgar una carga ya hecha, o la exporta."),
            "compare": N_("Compara dos ejecuciones."),
            "receptor": N_("Muestra el receptor activo o lo cambia por uno simulado."),
            "verify": N_("Comprueba que logs.txt tiene cada consulta de la suite, una sola vez."),
            "broker": N_("Arranca solo el broker embebido, para el arranque en seis terminales."),
        },
    ),
    Purpose(
        N_("Vigilar sus servicios, trabajos y colas (destinos)"),
        "up --targets targets.toml",
        {
            "status": N_("Muestra los destinos no disponibles y los procesos de la suite."),
            "maintenance": N_("Muestra, empieza o termina el mantenimiento de los destinos."),
            "test-alert": N_("Envía una alerta de prueba a los canales configurados."),
            "trail": N_("Muestra el recorrido de una consulta y sus líneas de logs.txt."),
            "restart": N_("Reinicia un proceso de la suite que está en marcha."),
            "stop": N_("Detiene la suite que está en marcha."),
            "dead-letters": N_("Muestra, reenvía o descarta los mensajes inválidos."),
        },
    ),
    Purpose(
        N_("Averiguar por qué su Celery pierde tareas"),
        "diagnose --experiment experiment.toml" if extension.COMMANDS else "account",
        {
            **{name: summary for name, (_module, summary) in extension.COMMANDS.items()},
            "account": N_("Dice qué pasó con cada petición real: hecha, fallida o perdida."),
        },
    ),
)
COMMANDS = {  # name: (module, help); the module has a click command called `command`
    name: ("experimento.cli." + ("send_alert" if name == "test-alert" else name.replace("-", "_")), summary)
    for purpose in PURPOSES
    for name, summary in purpose.commands.items()
} | extension.COMMANDS
REPORTING_COMMANDS = ("load", "faults", "plan", "capacity", "report", "compare", "diagnose", "account")
# These always read `.env`. Those that can also be about another system decide when they know their experiment file.
SUITE_COMMANDS = (
    *("up", "broker", "receptor", "verify", "report", "status", "maintenance"),
    *("test-alert", "trail", "restart", "stop", "dead-letters"),
)


class Commands(localized.Group):
    """A click group that imports only the module of the command that is asked for."""

    def list_commands(self, ctx: click.Context) -> list[str]:
        return list(COMMANDS)

    def get_command(self, ctx: click.Context, cmd_name: str) -> click.Command | None:
        if cmd_name not in COMMANDS:
            return None
        command: click.Command = importlib.import_module(COMMANDS[cmd_name][0]).command
        if all(OPTION not in param.opts for param in command.params):
            lang_option = click.Option([OPTION], type=click.Choice(LANGUAGES), expose_value=False, hidden=True)
            command.params.append(lang_option)  # only an unsupported language reaches click, which rejects it
        return command

    def resolve_command(self, ctx: click.Context, args: list[str]) -> Any:
        """Suggest a similar command from the table. click would look only among those that are imported."""
        try:
            return super().resolve_command(ctx, args)
        except click.NoSuchCommand:
            extension.refuse_without_package(args[0])
            raise click.NoSuchCommand(args[0], possibilities=COMMANDS, ctx=ctx) from None

    def format_commands(self, ctx: click.Context, formatter: click.HelpFormatter) -> None:
        """List the commands from the table without importing them."""
        width = max(map(len, COMMANDS))
        for purpose in PURPOSES:
            with formatter.section(_(purpose.title)):
                formatter.write_dl([(name.ljust(width), _(summary)) for name, summary in purpose.commands.items()])
                formatter.write(f"\n  $ {language.command()} {purpose.example}\n")


def _print_version(ctx: click.Context, _param: click.Parameter, is_given: bool) -> None:
    if is_given:
        click.echo(f"experimento {read_version()}")
        ctx.exit()


@localized.group(
    cls=Commands,
    context_settings={"help_option_names": ["-h", "--help"]},
    subcommand_metavar=N_("ORDEN [ARGUMENTOS]..."),
    help=N_("Experimento de disponibilidad: mide, vigila y diagnostica sistemas de mensajes. Cada orden tiene --help."),
)
@lang
@localized.option(
    "--version",
    is_flag=True,
    is_eager=True,
    expose_value=False,
    callback=_print_version,
    help=N_("Muestra la versión."),
)
def main() -> None:
    """Dispatch to a subcommand."""
    from experimento.runs.exports import note_redirected_output  # noqa: PLC0415 `--help` starts faster without it

    ctx = click.get_current_context()
    if ctx.invoked_subcommand in SUITE_COMMANDS:
        apply_env_files()
    if ctx.invoked_subcommand in REPORTING_COMMANDS:
        ctx.with_resource(note_redirected_output())


def _print_error(message: str) -> None:
    from experimento.output.terminal import echo  # noqa: PLC0415 `--help` and `--version` start faster without rich

    echo(clean_lines(message), err=True)


def _disable_own_recorder() -> None:
    """Keep this process's files and requests out of the application's effects.

    If the terminal exports `CELERY_ACCOUNTING_PAUSES=1`, the agent has started to record in the suite too.
    """
    if recorder := sys.modules.get("celery_accounting.effects.recorder"):
        recorder.RECORDER.is_enabled = False


def run(command: Callable[..., Any] = main) -> int:
    """Run a command and return its exit code. Errors are printed and mapped to an `Exit` code."""
    if signal.getsignal(signal.SIGINT) is signal.SIG_DFL:  # set by environment.enter()
        signal.signal(signal.SIGINT, signal.default_int_handler)
    atexit.register(gc.freeze)  # skips a slow garbage collection at exit
    if "CELERY_ACCOUNTING_PAUSES" in get_user_environment():
        _disable_own_recorder()
    isolate_environment()
    withhold_notify_socket()
    install_record_factory()
    try:
        code = command(standalone_mode=False)
    except click.ClickException as exc:
        output = io.StringIO()
        exc.show(output)
        _print_error(output.getvalue().removesuffix("\n"))
        return Exit.USAGE
    except (click.Abort, KeyboardInterrupt, SystemExit) as exc:
        if isinstance(exc, SystemExit) and exc.code != 1:
            raise  # click exits with 1 on a broken pipe (`| head`), which would mean "not met"
        return Exit.INTERRUPTED
    except ConfigurationError as exc:
        _print_error(_("Configuración: {why}", why=exc))
        return Exit.USAGE
    except SuiteError as exc:
        _print_error(str(exc))
        return Exit.DENIED if isinstance(exc, AccessDenied) else Exit.UNAVAILABLE
    except Exception as exc:
        code = Exit.INTERNAL  # an uncaught error would exit with 1, which means "not met"
        if isinstance(exc, OSError) and exc.errno == errno.ENOSPC:  # writing the records or redirected output
            click.echo(_("No se puede seguir: {why}.", why=reason(exc)), err=True)
            code = Exit.UNAVAILABLE
        elif isinstance(exc, MemoryError):  # a stored run may be read, and still be too large to judge
            traceback.clear_frames(exc.__traceback__)  # frees memory for the message
            click.echo(_("No se puede seguir: {why}.", why=_("no hay memoria suficiente")), err=True)
            code = Exit.UNAVAILABLE
        else:
            log.exception(_("defecto interno"))
    return int(code or 0)


if __name__ == "__main__":
    sys.exit(run())
