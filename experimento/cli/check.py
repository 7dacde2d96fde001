"""`python -m experimento check`: try an experiment file with one request, or each target of a targets file once."""

import re
from difflib import get_close_matches
from pathlib import Path
from typing import Any

import click

from comun.config import env_files
from comun.config.settings import apply_env_files
from comun.errors import ConfigurationError, SuiteError
from comun.i18n.language import N_, _
from comun.inputs import toml_reader
from comun.text import clean_lines
from experimento.cli import localized
from experimento.cli.options import APPLICATION_HELP, DEFAULT_FILE
from experimento.cli.options.quantities import Seconds

NAGIOS_UNKNOWN = 3
_TARGET_TABLE = re.compile(
    r"""^[ \t]*(\[\[?[ \t]*["']?targets?["']?[ \t]*[\].]|target[ \t]*=[ \t]*\[)""", re.MULTILINE | re.IGNORECASE
)
_TARGETS_FILE_KEYS = ("target", "destino", "maintenance", "heartbeat", "cron")
_EXPERIMENT_TABLES = {"put", "app", "fault"}
_TARGET_TABLES = {"target", "targets"}


class _CheckCommand(localized.Command):
    """With `--nagios`, ends every error as UNKNOWN: Nagios reads only standard output and the codes 0 to 3."""

    def parse_args(self, ctx: click.Context, args: list[str]) -> list[str]:
        is_plugin = any(word.partition("=")[0] == "--nagios" for word in args)
        try:
            return super().parse_args(ctx, args)
        except click.ClickException as exc:
            if not is_plugin:
                raise
            ctx.exit(_report_unknown(exc))

    def invoke(self, ctx: click.Context) -> Any:
        try:
            return super().invoke(ctx)
        except Exception as exc:
            if not ctx.params["nagios"]:
                raise
            return _report_unknown(exc)


def _report_unknown(error: Exception) -> int:
    if isinstance(error, click.ClickException):
        message = error.format_message()
    elif isinstance(error, SuiteError):
        message = str(error)
    else:  # its text might quote a secret
        message = _("defecto interno ({kind}). Para verlo, repita la orden sin --nagios.", kind=type(error).__name__)
    click.echo(f"UNKNOWN - {clean_lines(message).replace('|', '/')}")
    return NAGIOS_UNKNOWN


@localized.command(
    cls=_CheckCommand,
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
    """),  # noqa: E501 the lines are part of a translated text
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
    experiment: Path,
    *,
    names: tuple[str, ...],
    nagios: bool,
    liveness: bool,
) -> int:
    """Each kind of file imports only its own modules, because a liveness probe starts this often."""
    file = file or experiment
    if nagios and liveness:
        raise click.UsageError(_("--nagios y --liveness no pueden ir juntas"))
    asks_for_targets = names or nagios or liveness
    has_targets = asks_for_targets or _has_targets(file)
    if has_targets or env_files.is_about_suite(file):
        apply_env_files()
    if not has_targets:
        from experimento.cli.check_experiment import check_experiment

        return check_experiment(file, wait)
    if asks_for_targets and _is_experiment(file):
        raise ConfigurationError(
            _(
                "{file} es un experimento, no un archivo de destinos. Pruébelo sin nombres, --nagios ni --liveness.",
                file=file,
            )
        )
    from experimento.cli.check_targets import check_as_nagios_plugin, check_targets

    return check_as_nagios_plugin(file, names) if nagios else check_targets(file, names, is_liveness=liveness)


def _is_experiment(file: Path) -> bool:
    try:
        keys = {key.lower() for key in toml_reader.parse(toml_reader.read(file), file)}
    except ConfigurationError:
        return False
    return bool(keys & _EXPERIMENT_TABLES) and not keys & _TARGET_TABLES


def _has_targets(file: Path) -> bool:
    """Return whether a file is meant as a targets file, even with a mistake. Raises ConfigurationError if empty."""
    try:
        text = toml_reader.read(file)
    except ConfigurationError:
        return False
    is_named_so = any(word in file.stem.lower() for word in ("target", "destino"))
    try:
        keys = {key.lower() for key in toml_reader.parse(text, file)} - {"version"}
    except ConfigurationError:
        return bool(_TARGET_TABLE.search(text))
    if not keys and not is_named_so:
        raise ConfigurationError(
            _("{file} está vacío. Añada una tabla [[target]] por destino, o [put] para un experimento.", file=file)
        )
    if keys & _EXPERIMENT_TABLES:
        return bool(keys & _TARGET_TABLES)
    if "name" in keys and keys & {"url", "queue"}:  # a target without its header
        return True
    return is_named_so or any(get_close_matches(key, _TARGETS_FILE_KEYS, cutoff=0.8) for key in keys)
