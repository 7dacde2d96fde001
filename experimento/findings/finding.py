"""A finding: requests that share a cause, with the evidence and a remedy. Stored as codes and values."""

from collections.abc import Iterable, Mapping
from dataclasses import dataclass, field
from typing import Any

from experimento.findings.catalogue import Diagnosis
from experimento.findings.remedies import Remedy

SAMPLES = 20  # request ids stored per finding
OUTCOMES = ("lost", "effect_twice", "incomplete", "under_way", "failed", "started_twice")  # the worst first


@dataclass(frozen=True, slots=True)
class Fact:
    """One piece of evidence. `facts.FACTS` has the sentence of each code."""

    code: str
    values: Mapping[str, str | float] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class Finding:
    """The requests that had one outcome at one task, for one cause."""

    diagnosis: Diagnosis
    outcome: str  # one of OUTCOMES, which are values of the account's `Fate`
    count: int
    remedy: Remedy
    task: str = ""  # its name; empty if no journal has the requests
    queue: str = ""
    evidence: tuple[Fact, ...] = ()  # of one of the requests
    candidates: tuple[Diagnosis, ...] = ()  # the possible causes of an UNDECIDED finding
    requests: tuple[str, ...] = ()  # all ids; at most SAMPLES once stored


def to_document(finding: Finding) -> dict[str, Any]:
    """Return a finding as JSON, without any translated text."""
    return {
        "diagnosis": finding.diagnosis.value,
        "outcome": finding.outcome,
        "count": finding.count,
        "remedy": finding.remedy.value,
        "task": finding.task,
        "queue": finding.queue,
        "evidence": [{"code": fact.code, "values": dict(fact.values)} for fact in finding.evidence],
        "candidates": [candidate.value for candidate in finding.candidates],
        "requests": list(finding.requests[:SAMPLES]),
    }


def from_documents(documents: Iterable[Mapping[str, Any]] | None) -> list[Finding]:
    """Read stored findings. A cause or remedy that only a later release knows is read as undecided."""
    return [
        Finding(
            _DIAGNOSES.get(document["diagnosis"], Diagnosis.UNDECIDED),
            document["outcome"],
            document["count"],
            _REMEDIES.get(document["remedy"], Remedy.GATHER_EVIDENCE),
            document.get("task", ""),
            document.get("queue", ""),
            tuple(Fact(fact["code"], fact["values"]) for fact in document.get("evidence", ())),
            tuple(_DIAGNOSES[code] for code in document.get("candidates", ()) if code in _DIAGNOSES),
            tuple(document.get("requests", ())),
        )
        for document in documents or ()
    ]


_DIAGNOSES = {diagnosis.value: diagnosis for diagnosis in Diagnosis}
_REMEDIES = {remedy.value: remedy for remedy in Remedy}
