"""Options and parameter types shared by several commands."""

from pathlib import Path

from comun.i18n.language import N_

DEFAULT_FILE = Path("experiment.toml")  # what `init` writes, and what `check` and `diagnose` read without a name
APPLICATION_HELP = N_("Archivo de experimento de su aplicación; por omisión, experiment.toml.")
