"""The result of `diagnose`, as stored in `diagnosis.json`. It holds codes and values; durations are in seconds."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import Any

from experimento.findings.catalogue import Diagnosis
from experimento.findings.finding import Fact, Finding, from_documents
from experimento.findings.remedies import Remedy

VERSION = 1


class Trial(Enum):
    """The kinds of fault that `--prove` injects, in order: the least invasive first."""

    BASELINE = "baseline"  # load without a fault
    CHILD_KILL = "child_kill"  # the pool child that runs a task
    WORKER_KILL = "worker_kill"  # a busy worker with its pool
    BROKER_KILL = "broker_kill"


@dataclass(frozen=True, slots=True)
class Risk:
    """A way to lose, delay or repeat tasks that the recorded settings allow."""

    diagnosis: Diagnosis
    remedy: Remedy
    fact: Fact  # the setting that implies it; `wording.SETTINGS` has the sentence of each code
    tasks: tuple[str, ...] = ()  # empty if it concerns no task in particular
    is_tradeoff: bool = False  # every choice of this setting has a cost; it counts only if a fault demonstrates it


@dataclass(frozen=True, slots=True)
class Proof:
    """One fault and the fate of the requests that were sent meanwhile."""

    trial: Trial
    fault: str  # its name, as `faults run` takes it
    error: str = ""  # why it could not be injected
    report: str = ""  # the run's report, relative to the diagnosis folder
    counts: Mapping[str, int] = field(default_factory=dict)  # by each of COUNTS
    is_partial: bool = False  # a source of evidence was incomplete
    diagnoses: tuple[Mapping[str, Any], ...] = ()  # as the run stores them

    @property
    def findings(self) -> list[Finding]:
        return from_documents(self.diagnoses)


COUNTS = ("accepted", "done", "failed", "lost", "duplicated", "pending", "unknown")


@dataclass(frozen=True, slots=True)
class Report:
    """One run of `diagnose`."""

    name: str
    file: str  # the experiment file's absolute path
    time: float  # epoch seconds
    versions: Mapping[str, str]
    settings: Mapping[str, str]  # as Celery or Redis names and spells them
    risks: tuple[Risk, ...]
    notes: tuple[Fact, ...] = ()  # limits of the evidence; `wording.NOTES` has the sentences
    proofs: tuple[Proof, ...] = ()
    is_proved: bool = False  # made with `--prove`
    version: int = VERSION

    @property
    def is_interrupted(self) -> bool:
        return any(note.code == "interrupted" for note in self.notes)
