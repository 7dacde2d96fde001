"""Options shared by several commands: those of a load, and those that name a suite's files."""

import re
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import quote

import click

from comun import run_names
from comun.errors import ConfigurationError
from comun.i18n.language import N_, _
from comun.inputs import quantities
from experimento.cli import localized
from experimento.cli.options.quantities import Count, Seconds
from experimento.limits import REQUEST_TIMEOUT
from experimento.runs.records import NAME_RULE, RUNS
from experimento.workload.arrivals import LONGEST, LONGEST_PART, MOST_PER_USER, Window


class Name(click.ParamType[str]):
    """A run name that is safe to use in a folder name."""

    name: Any = localized.Translated(N_("nombre"))

    def convert(self, value: Any, param: click.Parameter | None, ctx: click.Context | None) -> str:
        name = run_names.normalize(str(value))
        if name is None:
            self.fail(_("«{name}»: {rule}.", name=value, rule=_(NAME_RULE)))
        return name


number = partial(localized.option, metavar="N", show_default=True)


# Each command sets its own default for these two.
threads = partial(number, "--threads", type=Count(1, 10_000), help=N_("Número de hilos simultáneos."))
each = partial(number, "--requests", type=Count(1, MOST_PER_USER), help=N_("Peticiones de cada hilo."))
pause = localized.option(
    "--pause",
    type=Seconds(0, 3_600),
    default="1s",
    show_default=True,
    help=N_("Pausa media entre dos peticiones de un hilo."),
)
lockstep = localized.option(
    "--lockstep",
    is_flag=True,
    help=N_(
        "Usa pausas constantes: todos los hilos piden a la vez, en ráfagas. Por omisión, cada pausa varía ±50\u202f%."
    ),
)
url = localized.option(
    "--url",
    metavar="URL",
    callback=lambda _ctx, _param, text: text and _quote_raw_bytes(text),
    help=N_("URL de destino; por omisión, la de la suite que está en marcha en este equipo."),
)
timeout = localized.option(
    "--timeout",
    type=Seconds(0.1, 300),
    default=f"{REQUEST_TIMEOUT}s",
    show_default=True,
    help=N_("Espera máxima de una petición."),
)
settle = localized.option(
    "--settle",
    type=Seconds(0, 3_600),
    help=N_(
        "Espera máxima a las peticiones en curso tras la carga. Por omisión, 60s o el plazo si es mayor; salvo en "
        "capacity, hasta 10min mientras el trabajo avance."
    ),
)
runs = partial(
    localized.option,
    "--runs",
    type=click.Path(path_type=Path),
    metavar=N_("CARPETA"),
    default=RUNS,
    envvar="RUNS_DIR",
    show_default=True,
    help=N_("Carpeta en la que se guardan las ejecuciones."),
)
out = runs("out")


def _quote_raw_bytes(address: str) -> str:
    """Percent-encode the bytes that are not UTF-8, as curl does. The server gets what was typed."""
    return re.sub("[\udc80-\udcff]", lambda byte: quote(byte[0], errors="surrogateescape"), address)


def parse_window(text: str) -> Window:
    """Parse a maintenance window such as `30s-40s`. Raises ConfigurationError."""
    try:
        window = quantities.time_range(text, high=LONGEST)
    except quantities.AmbiguousQuantity as exc:
        raise ConfigurationError(_("mantenimiento: {why}", why=exc)) from None
    except quantities.QuantityError:
        raise ConfigurationError(
            _("mantenimiento «{window}»: se espera desde cuándo hasta cuándo, como 30s-40s", window=text)
        ) from None
    if window[1] > LONGEST_PART:
        raise ConfigurationError(_("mantenimiento: {why}", why=_("puede ser un año como máximo")))
    return window


targets_option = localized.option(
    "--targets",
    "targets_file",
    type=click.Path(path_type=Path),
    metavar=N_("ARCHIVO"),
    help=N_("Vigilar también los destinos con nombre de este archivo TOML (TARGETS)."),
)
logs_dir_option = localized.option(
    "--logs-dir",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    metavar=N_("CARPETA"),
    help=N_("Carpeta del log manager; por omisión, la de la suite que está en marcha, o LOGS_DIR."),
)
