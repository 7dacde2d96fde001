"""Options that name a suite's files: its targets and its log directory."""

from pathlib import Path

import click

from comun.i18n.language import N_
from experimento.cli import localized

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
