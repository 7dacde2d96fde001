"""Read a targets file with variables of the caller's choice."""

from collections.abc import Callable
from pathlib import Path

from comun.config.targets import Targets
from comun.inputs import toml_reader
from observatorio.watch.target_table import TargetsFile


def read_targets(path: Path, lookup: Callable[[str], str | None]) -> Targets:
    """Read it with the default timeout and deadline. Raises ConfigurationError."""
    return TargetsFile(toml_reader.read(path), path, lookup).load_targets(2.0, 30.0)
