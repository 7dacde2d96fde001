"""The interface through which the proof injects one kind of fault."""

from abc import ABC, abstractmethod
from collections.abc import Callable, Collection, Sequence
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from experimento.causes.catalogue import Diagnosis
from experimento.processes.restarter import Restarter
from experimento.proof.effects import has_missing
from experimento.proof.explanation import blame_later_failure
from experimento.proof.follower import Follower
from experimento.proof.pauses import PauseControl
from experimento.proof.points import CrashPoint, CrashRow
from experimento.proof.probe import Probe
from experimento.proof.steps import CrashStep


@dataclass(frozen=True)
class CrashContext:
    """What the crashers of one proof share."""

    follower: Follower
    restarter: Restarter
    control: PauseControl
    points: Sequence[CrashPoint]  # all the planned crashes, in the order in which they are made
    tolerated_hold: float  # seconds for which a message may be held without harm
    # The name and call of each task that the witnesses do not cover: they were satisfied before it ran.
    unwitnessed: set[tuple[str, int]] = field(default_factory=set)


class WorkerTable(NamedTuple):
    """A `[[process]]` that runs a Celery worker."""

    name: str
    is_prefork: bool
    is_whole: bool  # it names the worker, and not only a pool process
    signals_all: bool  # a deploy sends SIGTERM to all its processes


class LoadSetup(NamedTuple):
    """What decides the faults to run under load."""

    workers: Sequence[WorkerTable]
    causes: Collection[Diagnosis]  # the diagnoses that are or were a risk
    faults: Collection[str]  # the names that `faults run` accepts for this experiment file


class Crasher(ABC):
    """Injects one kind of fault. Methods raise SuiteError if the proof cannot go on."""

    def __init__(self, context: CrashContext) -> None:
        self._context = context
        self._follower = context.follower
        self._restarter = context.restarter
        self._control = context.control
        self._system = context.follower.system

    @staticmethod
    def list_load_faults(setup: LoadSetup) -> list[str]:
        """Return the names of the faults of `faults run` that stand for this kind under load."""
        return []

    def introduce(self, point: CrashPoint) -> str:
        """Return a message to print before a crash's line of progress, or ""."""
        return ""

    @abstractmethod
    def crash(self, point: CrashPoint) -> CrashRow:
        """Send a request, crash it at a point, restart what died, and return what became of the request."""

    def _check_later_requests(self, row: CrashRow, probe: Probe, judge_again: Callable[[], CrashRow]) -> CrashRow:
        """Send another request after a crash between two effects, or after one that left work which it may take over.

        If it does take that work over, the crash is judged again. If it fails, the row is marked.
        """
        judge = self._follower.judge
        if not (judge and row.was_made):
            return row
        has_left_work = has_missing(row.effects)
        is_between_effects = row.point.step is CrashStep.EFFECT
        if not (is_between_effects or (has_left_work and judge.may_share_work)):
            return row
        self._follower.wait_for_late_effects(probe)
        why = self._follower.check_next_request()
        probe.read()
        if row.effects and not row.is_void and judge.list_taken_over(probe):
            row = replace(judge_again(), seconds=row.seconds, sent_at=row.sent_at)
        if why and not judge.has_early_publication:
            return blame_later_failure(row, why)
        return row
