"""All that a run left behind, read back from its folder: what every report and comparison rests on."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any, get_args

from comun.i18n.figures import count
from comun.i18n.language import _
from comun.messages import DEADLINE
from experimento.runs import events, records, trails
from experimento.runs.events import Event
from experimento.runs.latency import HOPS
from experimento.runs.models import End, FindingKind, Plan, Reconciliation
from experimento.runs.records import Record
from experimento.runs.trails import Trail

RECONCILIATION = records.RECONCILIATION
ENDS: tuple[End, ...] = get_args(End)  # final states; an accepted check has exactly one
FINDINGS: tuple[FindingKind, ...] = get_args(FindingKind)  # disagreements between the witnesses

_SAMPLES = 20  # repeated ids that are named


@dataclass(frozen=True, slots=True)
class Run:
    """One run: its requests, the ways of their checks and the result of reconciling them."""

    name: str
    records: list[Record]
    trails: Mapping[str, Trail] = field(default_factory=dict)
    reconciliation: Reconciliation | None = None  # None: the run could not be reconciled
    plan: Plan = field(default_factory=Plan)  # run.json
    events: Sequence[Event] = ()  # in the order of time

    @property
    def deadline(self) -> float:
        """Seconds from the intended time within which an answer counts as service."""
        return float(self.plan.get("deadline", DEADLINE))

    @property
    def hops(self) -> tuple[str, ...]:
        """The names of the hops whose times the trails have."""
        return tuple(self.plan.get("hops", HOPS))

    @property
    def timed_hops(self) -> tuple[str, ...]:
        """Those whose times can be held against the requests': none if the wall clock was set meanwhile."""
        return () if (self.plan.get("generator") or {}).get("stepped") else self.hops

    @property
    def windows(self) -> list[tuple[int, int]]:
        """When there was maintenance, in microseconds: the windows are said in seconds from the first request on.

        What several of them cover is in the first one only.
        """
        first = until = min((record.intended for record in self.records), default=0)
        found = []
        for window in sorted(map(tuple, self.plan.get("maintenance", ()))):
            start, until = (max(until, first + round(seconds * 1e6)) for seconds in window)
            found.append((start, until))
        return found

    @property
    def counted(self) -> list[Record]:
        """The requests that count, in the order of their intended times: those of a maintenance window do not."""
        rows, windows = sorted(self.records, key=lambda record: record.intended), self.windows
        return [row for row in rows if not any(start <= row.intended < end for start, end in windows)]

    @property
    def reconciled(self) -> bool:
        """Tell whether the fate of the accepted checks is known."""
        return self.reconciliation is not None or bool(self.trails)

    @property
    def expects_reconciliation(self) -> bool:
        """Whether the system has evidence besides the client's view, so that a missing reconciliation is a gap."""
        # Without the key: "joined" is written unless reading another system's evidence failed.
        failed = "experiment" in self.plan and "ended" in self.plan and "joined" not in self.plan
        return self.reconciled or bool(self.plan.get("evidence", failed))

    @property
    def missing_records(self) -> int:
        """The number of requests that the load recorded and that the record files no longer hold."""
        return max(0, int(self.plan.get("recorded") or 0) - len(self.records))


def read(path: Path) -> Run:
    """Read a run's folder, all its record files merged. Raises UnreadableRun."""
    folder = records.find_folder(path)
    plan = records.read_plan(folder)  # first: it has the version of all files
    reconciliation = records.read_model(folder / RECONCILIATION, Reconciliation)
    ways, made = trails.read(folder, len(plan.get("hops", HOPS))), records.read(folder)
    if reconciliation is not None and not _is_of(reconciliation, made, ways):
        told = _("lo conciliado no es de estas peticiones: se juzga solo lo que vio el cliente")
        is_merged = len(list(folder.glob("records*.jsonl"))) > 1 and _is_clean(reconciliation)
        reconciliation, ways = None, {}
        plan = {**plan, "evidence": not is_merged, "warnings": [*plan.get("warnings", ()), told]}
    if step := round(plan.get("clock_step", 0) * 1e6):
        ways = _without_clock_steps(ways, made, step)
    return Run(folder.name, made, ways, reconciliation, plan, events.read(folder))


def _without_clock_steps(ways: Mapping[str, Trail], made: Sequence[Record], step: int) -> dict[str, Trail]:
    """Subtract whole steps of the clock (microseconds) from the hop times: a clock that was set is no latency."""
    intended = {each.id: each.intended for each in made}

    def nearest(time: int | None, start: int) -> int | None:
        return None if time is None else time - round((time - start) / step) * step

    return {
        check_id: trail._replace(times=tuple(nearest(time, intended[check_id]) for time in trail.times))
        for check_id, trail in ways.items()
        if check_id in intended
    }


def _is_of(found: Reconciliation, made: Sequence[Record], ways: Mapping[str, Trail]) -> bool:
    """Tell whether a reconciliation is that of these requests: records of another machine may have come since."""
    accepted = [record.id for record in made if record.id and record.outcome is records.Outcome.ACCEPTED]
    ended = (found.get("available") or 0) + (found.get("unavailable") or 0)
    repeated = len(accepted) - len(set(accepted))
    return (found.get("accepted") or 0) in (len(accepted), len(set(accepted))) and len(ways) + repeated >= ended


def _is_clean(found: Reconciliation) -> bool:
    """Tell whether a reconciliation holds nothing that the client's view alone would hide."""
    ended = (found.get("available") or 0) + (found.get("unavailable") or 0)
    findings = any((found.get(kind) or {}).get("count") for kind in FINDINGS)
    return found.get("accepted") == ended and not findings and not found.get("partial")


def with_repeated(found: dict[str, Any], ids: Sequence[str]) -> dict[str, Any]:
    """Count an id that was given to several requests as duplicated: the other witnesses cannot see that."""
    repeated = [(check_id, times - 1) for check_id, times in Counter(ids).items() if times > 1]
    duplicated = found["duplicated"]
    duplicated["count"] += sum(times for _, times in repeated)
    duplicated["samples"] += [
        {
            "id": check_id,
            "hop": 1,
            "detail": _("{n} peticiones recibieron este id", n=count(times + 1)),
            "witness": records.RECORDS,
        }
        for check_id, times in repeated[:_SAMPLES]
    ]
    return found
