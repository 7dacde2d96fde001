"""Options that select the system under test and configure its broker."""

import json
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, Any

import click

from comun.config import env_files
from comun.config.settings import Settings, apply_env_files
from comun.i18n.language import N_, _
from experimento.cli import localized
from experimento.cli.options import APPLICATION_HELP, DEFAULT_FILE

if TYPE_CHECKING:
    from experimento.system.reading import System


def _read_experiment(ctx: click.Context, _param: click.Parameter, path: Path | None) -> System | None:
    """Read the experiment file before the other options, so that its values replace their defaults."""
    if path is None:
        return None
    from experimento.system.reading import read_system
    from experimento.system.suite import make_variable_lookup

    is_for_faults = ctx.parent is not None and ctx.parent.info_name == "faults"
    may_only_read = is_for_faults or ctx.info_name == "load"
    system = read_system(path, make_variable_lookup(Settings.load()), needs_load=not may_only_read)
    ctx.default_map = {**(ctx.default_map or {}), **system.defaults()}
    return system


def _read_suite_or_experiment(ctx: click.Context, param: click.Parameter, path: Path | None) -> System | None:
    """Also load `.env` if the command is about the suite, before an option such as `--runs` looks for its variable."""
    if env_files.is_about_suite(path):
        apply_env_files()
    return _read_experiment(ctx, param, path)


_experiment = partial(
    localized.option,
    "--experiment",
    "described",
    type=click.Path(path_type=Path, dir_okay=False),
    envvar="EXPERIMENT",
    metavar=N_("ARCHIVO"),
    is_eager=True,
    callback=_read_experiment,
)
_EXPERIMENT_HELP = N_("Archivo que describe otro sistema (docs/es/your-own-system.md); por omisión, la propia suite.")
experiment = _experiment(callback=_read_suite_or_experiment, help=_EXPERIMENT_HELP)
other_system = _experiment(help=_EXPERIMENT_HELP)  # for a command that is never about the suite
application = _experiment(default=lambda: DEFAULT_FILE if DEFAULT_FILE.is_file() else None, help=APPLICATION_HELP)


def _parse_json_object(_ctx: click.Context, _param: click.Parameter, text: str | None) -> dict[str, Any]:
    with suppress(ValueError, RecursionError):
        if isinstance(options := json.loads(text or "{}"), dict):
            return options
    raise click.BadParameter(_("se espera un objeto JSON, como {example}", example='{"master_name": "main"}'))


prefix = localized.option(
    "--prefix",
    default="",
    metavar=N_("TEXTO"),
    help=N_("Prefijo de las claves de la aplicación en Redis (global_keyprefix)."),
)
transport_options = localized.option(
    "--transport-options",
    metavar="JSON",
    callback=_parse_json_object,
    help=N_("Las broker_transport_options de la aplicación, como objeto JSON."),
)


def choose_system(described: System | None, url: str | None, settings: Settings) -> System:
    """Return the system under test: `described`, or by default the suite itself. `url` overrides its address."""
    from experimento.system.suite import load_suite_system, split_url_option

    if described is None:
        return load_suite_system(settings, url)
    if not url:
        return described
    split_url_option(url)
    return described.at(url)
