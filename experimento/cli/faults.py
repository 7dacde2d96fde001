"""`python -m experimento faults`: inject faults under load and report their effect."""

from collections.abc import Callable
from pathlib import Path
from typing import Any

import click

from comun.i18n.figures import decimal
from comun.i18n.language import N_
from experimento.cli import localized
from experimento.cli.options import common as common_options
from experimento.cli.options import system as system_options
from experimento.cli.options.load import load_options
from experimento.cli.options.quantities import Count, Seconds
from experimento.cli.options.requirements import METRICS
from experimento.exits import Exit
from experimento.limits import LEAST_REPETITIONS, MOST_REPETITIONS, OTHER_PAUSE, STOCK_PAUSE, SUITE_PAUSE

_services_option = localized.option(
    "--services",
    "services_file",
    type=click.Path(path_type=Path),
    metavar=N_("ARCHIVO"),
    help=N_("Añadir a la suite temporal los servicios de este archivo TOML, cada uno con sus fallos."),
)
_repeat_option = common_options.number(
    "--repeat",
    type=Count(1, MOST_REPETITIONS),
    default=None,
    help=N_(
        "Repite el fallo en momentos al azar y mide la detección del monitor. Con un requisito de detección, por "
        "omisión son las repeticiones que pueden demostrarlo, al menos {least}."
    ),
    values={"least": LEAST_REPETITIONS},
)
_recovers_option = localized.option(
    "--recovers",
    type=Seconds(0.1, 3_600),
    help=N_(
        "Plazo para recuperarse de cada fallo; por omisión, 5\u202fs, 10\u202fs para el broker, o el «recovers» de un "
        "[[fault]]."
    ),
)


@localized.group(
    subcommand_metavar=N_("ORDEN [ARGUMENTOS]..."),
    help=N_("""Inyecta fallos bajo carga y mide la disponibilidad, las pérdidas y la recuperación.

    Por omisión, cada fallo se inyecta en una suite temporal.
    En Windows, la mayoría de los ejemplos necesita WSL: «faults list» dice qué fallos funcionan sin él.

    \b
    Ejemplos:
      python -m experimento faults list
      python -m experimento faults run platform-kill
      python -m experimento faults run broker-kill --here
      python -m experimento faults run receptor-down --require "detection_p95<5s"
      python -m experimento faults run crash --experiment experiment.toml
      python -m experimento faults suite
      python -m experimento faults show broker-kill > broker-kill.json
    """),
)
def command() -> None:
    """Group the fault injection subcommands."""


def _add_load_options(function: Callable[..., Any]) -> Callable[..., Any]:
    duration_help = N_("Duración de la carga de cada fallo; por omisión, la necesaria para evaluar los requisitos.")
    defaults = {
        "pause": decimal(SUITE_PAUSE, 2),
        "stock": decimal(STOCK_PAUSE, 0),
        "other": decimal(OTHER_PAUSE, 0),
    }
    help_text = N_(
        "Pausa media entre dos peticiones de un hilo; por omisión, {pause}\u202fs, con --stock {stock}\u202fs y con "
        "otro sistema {other}\u202fs."
    )
    pause = localized.option("--pause", type=Seconds(0, 3_600), help=help_text, values=defaults)
    for decorator in (
        click.pass_context,
        common_options.out,
        _repeat_option,
        _recovers_option,
        load_options(requests=None, duration=None, duration_help=duration_help, pause=pause),
    ):
        function = decorator(function)
    return function


def _add_stock_options(function: Callable[..., Any]) -> Callable[..., Any]:
    help_text = N_("Con --stock: confirmar cada tarea después de ejecutarla.")
    late = localized.option("--acks-late", "late", is_flag=True, help=help_text)
    help_text = N_("Usar el sistema de referencia: Celery estándar, sin outbox, libro de registro ni reenvío.")
    stock = localized.option("--stock", is_flag=True, help=help_text)
    return stock(late(function))


@command.command("list", help=N_("Lista los fallos disponibles y sus requisitos."))
@system_options.experiment
@_services_option
def list_command(**options: Any) -> Exit:
    from experimento.cli.faults_run import print_faults

    return print_faults(**options)


@command.command("show",
                 help=N_("Exporta el experimento de un fallo para «chaos run» (Chaos Toolkit)."))  # fmt: skip
@localized.argument("name", metavar=N_("NOMBRE"))
@_add_load_options
def show_command(ctx: click.Context, **options: Any) -> Exit:
    from experimento.cli.faults_run import print_experiment

    return print_experiment(ctx, **options)


@command.command("run", help=N_("""Inyecta uno o varios fallos y guarda el informe.

    La carga y los requisitos son los de «load», con sus opciones y su archivo; además, el sistema debe recuperarse.
    Códigos de salida: 0 si todo cumple, 1 si algo no cumple, 2 si no es concluyente, 3 si hay pérdidas, duplicados o
    un descuadre, 69 si un fallo no se pudo inyectar y 130 si se interrumpe (el fallo se deshace antes de salir).
    """), epilog=METRICS)  # fmt: skip
@localized.argument("names", metavar=N_("NOMBRE..."), nargs=-1, required=True)
@localized.option("--here", is_flag=True, help=N_("Usar la suite en marcha; el fallo aparece en su panel."))
@_services_option
@_add_stock_options
@_add_load_options
def run_command(ctx: click.Context, **options: Any) -> Exit:
    from experimento.cli.faults_run import run_named_faults

    return run_named_faults(ctx, **options)


@command.command("suite",
                 help=N_("Inyecta todos los fallos que admite esta máquina (unos 20 minutos)."))  # fmt: skip
@_services_option
@_add_stock_options
@_add_load_options
def suite_command(ctx: click.Context, **options: Any) -> Exit:
    from experimento.cli.faults_run import run_all_faults

    return run_all_faults(ctx, **options)
