"""`python -m experimento status`: list the processes of the running suite."""

from comun.i18n.language import N_
from experimento.cli import localized
from experimento.exits import Exit


@localized.command(
    help=N_("""Muestra los procesos de la suite que está en marcha, y sus destinos no disponibles.

    Incluye los procesos arrancados a mano que usan el broker de la suite o el de BROKER_URL. Termina con el código 69
    si algún proceso figura como «abandonado», es decir, si falla una y otra vez.
    """)
)
@localized.option(
    "--check",
    is_flag=True,
    help=N_(
        "Termina con 69 también si falla un proceso, el broker o un canal de alertas, o si la vigilancia se detuvo."
    ),
)
def command(*, check: bool) -> Exit:
    from experimento.cli.status_suite import print_status

    return print_status(check=check)
