"""The interface to server-side evidence about a load's requests, and the choice of its implementation."""

from collections.abc import Callable, Sequence
from pathlib import Path
from typing import TYPE_CHECKING, Protocol

from rich.console import Console

from comun.config.settings import Settings
from experimento.runs.events import Event
from experimento.runs.models import RunPlan
from experimento.runs.settling import SettleLimits
from experimento.stats.requirements import Requirement
from experimento.system.evidence.suite_evidence import SuiteEvidence
from experimento.system.reading import System

if TYPE_CHECKING:
    from experimento.system.evidence.witness_watch import WitnessWatch


class EvidenceSource(Protocol):
    """Server-side evidence that complements the client's records."""

    def told(self) -> RunPlan:
        """Return the `run.json` fields that describe the system."""

    def gather(self, folder: Path, ids: Sequence[str], *, settle: SettleLimits, console: Console) -> RunPlan:
        """Wait for the requests to finish, as long as `settle` allows, and write their outcomes to `folder`.

        Returns further `run.json` fields.
        """

    def happened(self, start: int, end: int) -> tuple[str | None, list[Event]]:
        """Return the source of events and the events between `start` and `end` (microseconds)."""


def make_witness_watch(
    system: System, requirements: Sequence[Requirement], now: Callable[[], int]
) -> WitnessWatch | None:
    """Return a watch if the system has witnesses."""
    if not system.tables.witness or system.is_suite:
        return None
    from experimento.system.evidence.witness_watch import WitnessWatch, WorkLimits  # noqa: PLC0415 slow to import

    return WitnessWatch(system, WorkLimits.of(system, requirements), now)


def make_evidence(system: System, settings: Settings, watch: WitnessWatch | None = None) -> EvidenceSource:
    """Return the evidence for a system: the suite's ledger, or the journals and witnesses in its file."""
    if system.is_suite:
        return SuiteEvidence(system.tables.put.url, settings, system.tables.put)
    from experimento.system.evidence.application import ApplicationEvidence  # noqa: PLC0415 kombu is slow to import

    return ApplicationEvidence(system, settings, watch=watch)
