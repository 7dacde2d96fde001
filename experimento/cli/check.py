"""`python -m experimento check`: try an experiment file with one request, or each target of a targets file once."""

import re
from contextlib import suppress
from pathlib import Path

import click

from comun.errors import ConfigurationError
from comun.i18n.language import N_, _
from comun.inputs import toml_reader
from experimento.cli import localized
from experimento.cli.options import APPLICATION_HELP, DEFAULT_FILE
from experimento.cli.options.quantities import Seconds

_TARGET_TABLE = re.compile(r"""^[ \t]*(\[\[?[ \t]*["']?targets?["']?[ \t]*\]|target[ \t]*=[ \t]*\[)""", re.MULTILINE)


@localized.command(
    help=N_("""Prueba un archivo una vez, sin arrancar la suite.

    Con un archivo de experimento, envía una petición, la sigue hasta el final y señala lo que no coincide. Termina con 0 si todo coincide, 1 si algo no y 69 si el sistema no responde.

    Con un archivo de destinos, consulta cada destino, o los nombrados. Termina con 0 si todos están disponibles, 1 si alguno no y 2 si de alguno no se sabe.

    \b
    Ejemplos:
      python -m experimento check experiment.toml
      python -m experimento check examples/store/experiment.toml --wait 1min
      python -m experimento check targets.toml
      python -m experimento check targets.toml emails --nagios

    Un archivo inválido termina con 64.
    """)  # noqa: E501 the lines are part of a translated text
)
@localized.argument("file", metavar=N_("[ARCHIVO]"), type=click.Path(path_type=Path), required=False)
@localized.argument("names", metavar=N_("[DESTINO]..."), nargs=-1)
@localized.option(
    "--experiment",
    type=click.Path(path_type=Path, dir_okay=False),
    envvar="EXPERIMENT",
    default=DEFAULT_FILE,
    metavar=N_("ARCHIVO"),
    help=APPLICATION_HELP,
)
@localized.option(
    "--wait",
    type=Seconds(0, 3_600),
    default="30s",
    show_default=True,
    help=N_("Espera máxima a que el sistema atienda, y otra vez a que la petición termine."),
)
@localized.option("--nagios", is_flag=True, help=N_("Con destinos: la salida y los códigos de un plugin de Nagios."))
@localized.option(
    "--liveness",
    is_flag=True,
    help=N_("Con destinos: termina con 1 solo si reiniciar puede ayudar; un retraso o un broker caído dan 0."),
)
def command(
    file: Path | None,
    wait: float,
    experiment: Path = DEFAULT_FILE,
    *,
    names: tuple[str, ...] = (),
    nagios: bool = False,
    liveness: bool = False,
) -> int:
    """Each kind of file imports only its own modules, because a liveness probe starts this often."""
    file = file or experiment
    if nagios and liveness:
        raise click.UsageError(_("--nagios y --liveness no pueden ir juntas"))
    if not (names or nagios or liveness or _has_targets(file)):
        from experimento.cli.check_experiment import check_experiment  # noqa: PLC0415

        return check_experiment(file, wait)
    from experimento.cli.check_targets import check_as_nagios_plugin, check_targets  # noqa: PLC0415

    return check_as_nagios_plugin(file, names) if nagios else check_targets(file, names, is_liveness=liveness)


def _has_targets(file: Path) -> bool:
    """Look at the text, so that a targets file with a syntax error gets that file's errors."""
    with suppress(ConfigurationError):
        text = toml_reader.read(file)
        with suppress(ConfigurationError):
            return bool(toml_reader.parse(text, file).keys() & {"target", "targets"})
        return bool(_TARGET_TABLE.search(text))
    return False
