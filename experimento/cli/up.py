"""`python -m experimento up`, which `make run` calls: start the suite, and keep it running until Ctrl-C.

It starts a broker (Valkey or Redis, unless you supply your own), the four Celery workers (`logs`, `monitor`,
`platform` and `callcenter`), the Flask API, and any services of `--services`. `up platform` starts only that part.

This file has the options, and `up_suite.py` decides what to start.
"""

from pathlib import Path
from typing import Any

import click

from comun.i18n.language import N_
from comun.messages import Role
from experimento.cli import localized
from experimento.cli.options.common import targets_option
from experimento.cli.options.quantities import Choice, Count
from experimento.exits import Exit


@localized.command(
    help=N_("""Arranca toda la suite: broker, trabajadores y API. Ctrl-C la detiene en orden.

    La salida de cada proceso se guarda en VAR_DIR/logs; --verbose la muestra también aquí. Para repartir la suite entre
    varias máquinas o contenedores, indique las partes que deben arrancar: api, platform, callcenter, monitor o logs. En
    ese caso, BROKER_URL debe apuntar al broker común. En Windows usa el Redis de BROKER_URL, por omisión en
    localhost:6379, y siempre muestra la salida.

    \b
    Ejemplos:
      python -m experimento up --port 8080
      python -m experimento up --targets targets.toml
      python -m experimento up --callcenter 4
      python -m experimento up --reload --services services.toml
      BROKER_URL=redis://10.0.0.5:6379/0 python -m experimento up platform callcenter
    """)
)
@localized.argument("parts", metavar=N_("[PARTE]..."), nargs=-1, type=Choice([role.id for role in Role]))
@localized.option(
    "--port", type=Count(1, 65_535), metavar=N_("PUERTO"), help=N_("Puerto de la API (MONITOR_PORT, 5000).")
)
@localized.option(
    "--host", metavar=N_("DIRECCIÓN"), help=N_("Dirección en la que escucha la API (MONITOR_HOST, 127.0.0.1).")
)
@localized.option(
    "--callcenter",
    "receptors",
    type=Count(1, 64),
    metavar="N",
    default=1,
    help=N_("Número de procesos receptores en paralelo."),
)
@targets_option
@localized.option(
    "--targets-fallback",
    "fallback_dir",
    type=click.Path(path_type=Path, file_okay=False),
    envvar="TARGETS_FALLBACK",
    metavar=N_("CARPETA"),
    help=N_("Guardar aquí los últimos destinos válidos, y arrancar con ellos si el archivo es inválido."),
)
@localized.option(
    "--services",
    "services_file",
    type=click.Path(path_type=Path),
    metavar=N_("ARCHIVO"),
    help=N_("Supervisar también los trabajadores y servicios propios que declara este archivo TOML."),
)
@localized.option(
    "--reload",
    is_flag=True,
    help=N_("Reiniciar los procesos al guardar un archivo de código (en Windows, solo con WSL)."),
)
@localized.option("-v", "--verbose", is_flag=True, help=N_("Mostrar la salida de todos los procesos."))
def command(**options: Any) -> Exit:
    from experimento.cli.up_suite import UpOptions, start_suite

    return start_suite(UpOptions(**options))
