"""The result of a reconciliation: checks counted by outcome, and every discrepancy between the sources."""

from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from enum import Enum
from typing import TYPE_CHECKING, Any

from comun import ledger_format
from comun.i18n.figures import count
from comun.i18n.language import N_, _
from comun.messages import Hop, Status

if TYPE_CHECKING:
    from experimento.reconciliation.id_columns import Integers

MAX_SAMPLES = 100  # samples kept per kind and source; all findings are counted
MAX_CANDIDATES = 500  # maximum ids listed in one finding

END_TITLES = {
    "available": Status.AVAILABLE.text,
    "unavailable": Status.UNAVAILABLE.text,
    "unanswered": Status.UNANSWERED.text,
    "in_flight": Status.IN_FLIGHT.text,
    "lost_checks": N_("Sin rastro"),
    "cut": N_("Recortadas del libro de registro"),
}
FINDING_TITLES = {
    "lost": N_("Perdido"),
    "duplicated": N_("Duplicado"),
    "unexpected": N_("Inesperado"),
    "altered": N_("Alterado"),
}
_COUNT_LABELS = {  # count label for each kind
    "lost": N_("perdidos: {n}"),
    "duplicated": N_("duplicados: {n}"),
    "unexpected": N_("inesperados: {n}"),
    "altered": N_("alterados: {n}"),
    "reworded": N_("líneas con otra redacción: {n}"),
}
_PUBLISHED = ("clean", "accepted", "checks", *END_TITLES, "leaving", "archived")  # fields in `as_dict`


class Kind(Enum):
    """The type of a discrepancy."""

    LOST = "lost"  # an expected record is missing
    DUPLICATED = "duplicated"  # a record appears too often
    UNEXPECTED = "unexpected"  # no other source accounts for the record
    ALTERED = "altered"  # the record has the wrong content


class Witness(Enum):
    """The source in which a discrepancy was found."""

    OUTBOX = "outbox"
    LEDGER = ledger_format.LEDGER
    LOGS = ledger_format.LOGS
    ANSWERS = ledger_format.ANSWERS


@dataclass(frozen=True, slots=True)
class Discrepancy:
    """A discrepancy in `count` records. `ids` lists the checks that may own them, and is empty if none is known."""

    kind: Kind
    witness: Witness
    hop: Hop | None  # the affected hop or, for a lost check, its last known hop
    ids: tuple[str, ...]
    detail: str
    count: int = 1
    is_reworded: bool = False  # whole lines that differ only in a text of the code

    def as_dict(self) -> dict[str, Any]:
        """Return the JSON sample. It includes `candidates` if more than one id is possible."""
        sample = {
            "id": self.ids[0] if self.ids else None,
            "hop": int(self.hop) if self.hop else 0,
            "detail": self.detail,
            "witness": self.witness.value,
            "count": self.count,
        }
        return {**sample, "candidates": list(self.ids)} if len(self.ids) > 1 else sample


class Discrepancies:
    """Collects findings: counts all, keeps the first MAX_SAMPLES of each kind and witness."""

    def __init__(self) -> None:
        self.counts = dict.fromkeys(Kind, 0)
        self.kept: list[Discrepancy] = []
        self._free_slots: dict[tuple[Kind, Witness], int] = {}

    def add(self, finding: Discrepancy) -> None:
        self.counts[finding.kind] += finding.count
        if self.room(finding.kind, finding.witness):
            self._free_slots[finding.kind, finding.witness] = self.room(finding.kind, finding.witness) - 1
            self.kept.append(finding)

    def add_each(self, kind: Kind, witness: Witness, counts: Integers, make: Callable[[int], Discrepancy]) -> None:
        """Add one finding per entry of `counts`. `make(index)` is called only for the samples that are kept."""
        room = self.room(kind, witness)
        for index in range(min(room, len(counts))):
            self.add(make(index))
        self.counts[kind] += int(counts[room:].sum())

    def room(self, kind: Kind, witness: Witness) -> int:
        """Return how many more samples of this kind will be kept."""
        return self._free_slots.get((kind, witness), MAX_SAMPLES)


@dataclass(frozen=True, slots=True)
class ReconciliationReport:
    """The result of a reconciliation.

    checks = available + unavailable + unanswered + in_flight + lost_checks + cut; with a list of ids, `accepted`
    is their number and equals `checks`.
    """

    accepted: int | None
    checks: int
    available: int
    unavailable: int
    unanswered: int
    in_flight: int
    lost_checks: int
    leaving: int  # finished in the ledger but still in the outbox; transient on a running suite
    archived: int  # lines in files that were rotated or deleted since: not compared
    lines: Mapping[str, int]
    counts: Mapping[Kind, int]
    findings: tuple[Discrepancy, ...]
    notes: tuple[str, ...] = field(default=())
    cut: int = 0  # trimmed from the ledger; with a list of ids, too old to distinguish from lost checks

    @property
    def clean(self) -> bool:
        return not any(self.counts.values())

    @property
    def reworded(self) -> int:
        """The number of altered lines that only have another wording."""
        return sum(finding.count for finding in self.findings if finding.is_reworded)

    def told(self) -> str:
        """Format the number of discrepancies of each kind."""
        counts = {kind.value: n for kind, n in self.counts.items()} | {"reworded": self.reworded}
        counts[Kind.ALTERED.value] -= self.reworded
        return ", ".join(_(_COUNT_LABELS[kind], n=count(n)) for kind, n in counts.items() if n)

    def as_dict(self, samples: int = 20) -> dict[str, Any]:
        """Return the machine-readable report, with at most `samples` samples of each kind."""
        kinds = {
            kind.value: {
                "count": self.counts[kind],
                "samples": [finding.as_dict() for finding in self.findings if finding.kind is kind][:samples],
            }
            for kind in Kind
        }
        figures = {name: getattr(self, name) for name in _PUBLISHED}
        return {**figures, **kinds, "lines": dict(self.lines), "notes": list(self.notes)}
