"""`python -m experimento maintenance`: list, start and stop the maintenance windows of named targets."""

import click

from comun.config.targets import compose_name
from comun.i18n.language import N_, _
from comun.inputs import quantities
from experimento.cli import localized
from experimento.cli.options.quantities import Seconds
from experimento.exits import Exit

LONGEST = 30 * 86_400.0  # seconds


class _Length(Seconds):
    def convert(self, value: object, param: click.Parameter | None, ctx: click.Context | None) -> float:
        if not isinstance(value, float) and not quantities.has_unit(value):  # 30 would be seconds
            self.fail(_("debe ser {allowed}", allowed=_('un tiempo con su unidad, como "30min"')))
        return super().convert(value, param, ctx)


@localized.group(
    invoke_without_command=True,
    subcommand_metavar=N_("[start|stop [DESTINO]...]"),
    help=N_("""Muestra los mantenimientos iniciados con «start».

    Durante un mantenimiento, los destinos se siguen consultando, pero no envían alertas ni gastan su presupuesto de
    errores. Los mantenimientos periódicos se declaran en el archivo de destinos.

    \b
    Ejemplos:
      python -m experimento maintenance start orders payments --for 30min
      python -m experimento maintenance stop
    """),
)
@click.pass_context
def command(ctx: click.Context) -> Exit | None:
    if ctx.invoked_subcommand is not None:
        return None
    from experimento.cli.maintenance_windows import list_windows

    return list_windows()


@command.command("start", help=N_("Inicia el mantenimiento de estos destinos, o de todos los del archivo."))
@localized.argument("names", metavar=N_("[DESTINO]..."), nargs=-1, type=compose_name)
@localized.option(
    "--for",
    "duration",
    type=_Length(1, LONGEST),
    default="1h",
    metavar=N_("TIEMPO"),
    help=N_("Tiempo tras el que termina por sí solo; por omisión, 1h."),
)
def start_command(names: tuple[str, ...], duration: float) -> Exit:
    from experimento.cli.maintenance_windows import start_windows

    return start_windows(names, duration)


@command.command("stop", help=N_("Termina el mantenimiento iniciado para estos destinos, o todos los iniciados."))
@localized.argument("names", metavar=N_("[DESTINO]..."), nargs=-1, type=compose_name)
def stop_command(names: tuple[str, ...]) -> Exit:
    from experimento.cli.maintenance_windows import stop_windows

    return stop_windows(names)
