"""The `--targets` option of the commands that start a suite."""

from pathlib import Path

import click

from comun.i18n.language import _

targets_option = click.option(
    "--targets",
    "targets_file",
    type=click.Path(path_type=Path),
    metavar=_("ARCHIVO"),
    help=_("Vigilar también los destinos con nombre de este archivo TOML (TARGETS)."),
)
