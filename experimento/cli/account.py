"""`python -m experimento account`: report the outcome of each request to a Celery application."""

from pathlib import Path
from typing import Any

import click

from comun.i18n.language import N_, _
from experimento.cli import localized
from experimento.cli.options import common as common_options
from experimento.cli.options import system as system_options
from experimento.cli.options.ids import IdsFile
from experimento.cli.options.output import EXTENSIONS, PRINTABLE, advise_on_extension, format_option
from experimento.cli.options.quantities import Seconds
from experimento.exits import Exit

SUFFIXES = (".html", ".json", ".md", ".mmd", ".xml")  # of the files that `--out` writes


@localized.command(
    help=N_("""Informa del resultado de cada petición a una aplicación de Celery: hecha, fallida, perdida o en curso.

    Cruza los diarios que celery_accounting escribe en cada proceso (docs/es/accounting.md) con el contenido del broker,
    que solo lee, y con un testigo opcional. De cada petición perdida indica dónde se perdió. Cada CARPETA es una
    carpeta de diarios.

    \b
    Ejemplos:
      python -m experimento account
      python -m experimento account --broker redis://localhost:6379/0 --out account.html --out account.json
      python -m experimento account --witness "sqlite3 shop.db 'SELECT request FROM orders'"
      python -m experimento account --wait 5min diarios-de-otra-maquina/
      python -m experimento account --experiment examples/store/experiment.toml

    Termina con 0 si no hay pérdidas ni duplicados, con 3 si los hay y con 2 si aún se desconoce algún resultado.
    """)
)
@localized.argument("folders", metavar=N_("[CARPETA]..."), nargs=-1, type=click.Path(path_type=Path))
@system_options.other_system
@localized.option(
    "--broker",
    "url",
    envvar="BROKER_URL",
    default="redis://127.0.0.1:6379/0",
    metavar="URL",
    help=N_("URL del broker de la aplicación; por omisión, BROKER_URL o el que registraron los trabajadores."),
)
@system_options.prefix
@system_options.transport_options
@localized.option(
    "--result-backend",
    default="",
    metavar="URL",
    help=N_("Backend de resultados de la aplicación (Redis, db+… o file://): se lee el estado de cada tarea."),
)
@localized.option(
    "--witness",
    default="",
    metavar=N_("ORDEN"),
    help=N_("Orden de shell que imprime, por cada efecto, el id de su petición o de una de sus tareas."),
)
@localized.option(
    "--ids",
    type=IdsFile(deferred=True),
    metavar=N_("ARCHIVO"),
    help=N_("Archivo con los ids de las peticiones aceptadas, uno por línea; solo se revisan esas. «-» es stdin."),
)
@localized.option(
    "--longest",
    type=Seconds(1, 86_400 * 7),
    default="10min",
    metavar=N_("TIEMPO"),
    help=N_(
        "Duración máxima de una tarea, para los procesos de otra máquina, que no se pueden ver. Por omisión, 10min."
    ),
)
@localized.option(
    "--wait",
    type=Seconds(0, 86_400 * 7),
    default="0",
    metavar=N_("TIEMPO"),
    help=N_("Espera máxima a las peticiones en curso; por omisión, no espera."),
)
@format_option(["text", *(EXTENSIONS[suffix] for suffix in SUFFIXES)])
@localized.option(
    "--out",
    "outs",
    multiple=True,
    type=click.Path(dir_okay=False, path_type=Path),
    callback=lambda _ctx, _param, paths: _check_extensions(paths),
    help=N_("Guarda también el informe en este archivo; la extensión elige el formato: {forms}."),
    values={"forms": ", ".join(SUFFIXES)},
)
@common_options.runs()
def command(**options: Any) -> Exit:
    from experimento.cli.account_requests import account_for_requests

    return account_for_requests(**options)


def _check_extensions(paths: tuple[Path, ...]) -> tuple[Path, ...]:
    """Reject output files with an unknown extension before any journal is read."""
    for path in paths:
        if path.suffix not in SUFFIXES:
            message = _("«{path}» debe terminar en {forms}.", path=path, forms=", ".join(SUFFIXES))
            if path.suffix.lower() in PRINTABLE:
                message += " " + advise_on_extension(path, ["html"])
            raise click.BadParameter(message)
    return paths
