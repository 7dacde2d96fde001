"""Options that name a suite's files: its targets and its log directory."""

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
logs_dir_option = click.option(
    "--logs-dir",
    type=click.Path(exists=True, file_okay=False, path_type=Path),
    metavar=_("CARPETA"),
    help=_("Carpeta del log manager; por omisión, la de la suite que está en marcha, o LOGS_DIR."),
)
