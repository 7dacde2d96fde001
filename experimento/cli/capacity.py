"""`python -m experimento capacity`: find the highest load at which the requirements are still proven."""

from typing import Any

import click

from comun.i18n.language import N_, _
from experimento.cli import localized
from experimento.cli.options import common as common_options
from experimento.cli.options import load as load_options
from experimento.cli.options import system as system_options
from experimento.cli.options.quantities import Choice, Count, Seconds
from experimento.cli.options.requirements import outage, require
from experimento.exits import Exit
from experimento.limits import MAX_PROBES, MOST_PROBES


@localized.command(
    help=N_("""Busca la mayor carga con la que los requisitos aún quedan demostrados, y ninguna cola crece.

    Tras un calentamiento, sube y baja la carga hasta acotar el límite en un 10\u202f%, y repite la prueba para
    confirmarlo. Si se acaban las pruebas, da un intervalo. Si una carga que cumplía deja de cumplir, avisa de que el
    límite varía. Cada prueba es una ejecución completa y conciliada, con peticiones suficientes para demostrar los
    requisitos. El gráfico de las pruebas se guarda en capacity.html.

    \b
    Ejemplos:
      python -m experimento capacity --require "p99<500ms" --require "service>=99%"
      python -m experimento capacity --by rate --start 100 --highest 3000
    """)
)
@localized.option(
    "--by",
    type=Choice(["threads", "rate"]),
    help=N_(
        "Unidad de la carga: hilos o peticiones por segundo. Por omisión, la de [load]; si no da ninguna, peticiones "
        "por segundo, o hilos con la propia suite."
    ),
)
@common_options.number("--start", type=Count(1, 100_000), default=25, help=N_("Carga inicial."))
@common_options.number("--highest", type=Count(1, 100_000), default=5_000, help=N_("Carga máxima que se prueba."))
@localized.option(
    "--duration",
    type=Seconds(1, 3_600),
    default="10s",
    show_default=True,
    help=N_("Duración mínima de cada prueba."),
)
@common_options.pause
@common_options.lockstep
@load_options.arrivals
@load_options.connections
@load_options.seed
@system_options.experiment
@common_options.url
@common_options.timeout
@common_options.settle
@require
@outage
@common_options.number("--probes", type=Count(1, MOST_PROBES), default=MAX_PROBES, help=N_("Número máximo de pruebas."))
@common_options.out
def command(*, start: int, highest: int, **options: Any) -> Exit:
    if start > highest:
        raise click.UsageError(_("--start {start} es mayor que --highest {highest}.", start=start, highest=highest))

    from experimento.cli.capacity_search import run_search

    return run_search(start=start, highest=highest, **options)
