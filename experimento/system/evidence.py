"""Who knows what became of the requests of a load: the suite's own witnesses, or those that a file names."""

from collections.abc import Sequence
from pathlib import Path
from typing import Any, Protocol

from rich.console import Console

from comun.config.settings import Settings
from experimento.runs.events import Event
from experimento.system import application
from experimento.system.reading import System
from experimento.system.suite import Ledger


class Evidence(Protocol):
    """What is known of a system beside what its clients saw."""

    def told(self) -> dict[str, Any]:
        """Return what `run.json` says of the system."""

    def gather(self, folder: Path, ids: Sequence[str], *, longest: float, console: Console) -> dict[str, Any]:
        """Wait at most `longest` seconds until the requests have ended, and keep in the folder what became of each.

        Returns what more there is to say in `run.json`.
        """

    def happened(self, start: int, end: int) -> tuple[str | None, list[Event]]:
        """Return what happened to the system meanwhile (microseconds), and who tells it."""


def evidence_of(system: System, settings: Settings) -> Evidence:
    """Return who knows what became of a system's requests."""
    if system.is_suite:
        return Ledger(system.tables.put.url, settings)
    return application.Evidence(system, settings)
