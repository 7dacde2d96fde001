"""Load a run folder into a `Run`, the input of every verdict, report and comparison."""

from collections import Counter
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from functools import cached_property
from operator import attrgetter
from pathlib import Path
from typing import Any, get_args

from comun.i18n.figures import count
from comun.i18n.language import _
from comun.messages import DEADLINE, Status
from experimento.output.error_masking import mask_stored_output
from experimento.runs import detection, events, records, trails
from experimento.runs.detection import Injection, MonitorIncident, Observations, Sign
from experimento.runs.events import Event
from experimento.runs.fault_record import FaultRecord, build_fault_record
from experimento.runs.file_entries import mask_stored_request
from experimento.runs.latency import HOPS
from experimento.runs.logged_values import LoggedMeasure, read_logged_values
from experimento.runs.models import End, FaultTimes, FindingKind, Reconciliation, RunPlan
from experimento.runs.records import Record
from experimento.runs.request_faults import RequestFaults, read_request_faults
from experimento.runs.trails import EndBounds, Trail

RECONCILIATION = records.RECONCILIATION
ENDS: tuple[End, ...] = get_args(End)  # final states; an accepted check has exactly one
FINDINGS: tuple[FindingKind, ...] = get_args(FindingKind)  # disagreements between the witnesses

_SAMPLES = 20  # maximum number of repeated ids to list


@dataclass(frozen=True)
class Run:
    """One run: its requests, the trails of their checks and the result of reconciling them."""

    name: str
    records: list[Record]
    trails: Mapping[str, Trail] = field(default_factory=dict)
    reconciliation: Reconciliation | None = None  # None: the run could not be reconciled
    plan: RunPlan = field(default_factory=RunPlan)  # run.json
    events: Sequence[Event] = ()  # in time order
    observations: Observations | None = None  # None: no fault was repeated
    incidents: Sequence[MonitorIncident] | None = None  # None: the suite's monitor did not report them
    injections: Sequence[Injection] = ()  # none if a monitor timed them, or if the run is too old to record them
    fault_times: FaultTimes | None = None  # None: the events give the times of a single fault, if there was one
    ends: Mapping[str, EndBounds] = field(default_factory=dict)  # of the work that witnesses have timed
    signs: Sequence[Sign] | None = None  # None: none were looked for
    request_faults: RequestFaults | None = None  # None: a system's own faults were not counted by request
    logged: Mapping[str, LoggedMeasure] = field(default_factory=dict)  # by the name of each `[[measure]]`
    detection: FaultRecord | None = field(init=False, repr=False, compare=False)  # the `observations`, typed

    def __post_init__(self) -> None:
        object.__setattr__(self, "detection", self.observations and build_fault_record(self.observations))

    @property
    def deadline(self) -> float:
        """Seconds from the intended time within which an answer counts as service."""
        return float(self.plan.get("deadline", DEADLINE))

    @property
    def is_repeated(self) -> bool:
        """Whether a monitor timed its fault, or it was injected several times for another reason."""
        return self.detection is not None or len(self.injections) > 1

    @property
    def has_own_faults(self) -> bool:
        """Whether the system made the faults itself, so that the run has no period before or after them."""
        return self.request_faults is not None or bool(self.detection and self.detection.log)

    @property
    def hops(self) -> tuple[str, ...]:
        """The names of the hops that the trails have timestamps for."""
        return tuple(self.plan.get("hops", HOPS))

    @property
    def timed_hops(self) -> tuple[str, ...]:
        """The hops whose timestamps are comparable with the requests'; none if the wall clock was stepped."""
        return () if (self.plan.get("generator") or {}).get("stepped") else self.hops

    @property
    def has_end_times(self) -> bool:
        """Whether hops or witnesses show when the requests ended."""
        return bool(self.timed_hops or self.ends)

    @property
    def windows(self) -> list[tuple[int, int]]:
        """The maintenance windows as timestamps in microseconds, trimmed so that they do not overlap.

        The plan states them in seconds from the first request.
        """
        first = until = min((record.intended for record in self.records), default=0)
        trimmed = []
        for window in sorted(map(tuple, self.plan.get("maintenance", ()))):
            start, until = (max(until, first + round(seconds * 1e6)) for seconds in window)
            trimmed.append((start, until))
        return trimmed

    @cached_property
    def counted(self) -> list[Record]:
        """The requests outside maintenance windows, ordered by intended time."""
        rows = sorted(self.records, key=attrgetter("intended"))
        for start, end in self.windows:
            rows = [row for row in rows if not start <= row.intended < end]
        return rows

    @cached_property
    def has_error_marks(self) -> bool:
        """Whether some accepted response may be a failure, by what its body says."""
        return any(record.success_if for record in self.records)

    @property
    def reconciled(self) -> bool:
        """Whether the final states of the accepted checks are known."""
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


def read_run(path: Path) -> Run:
    """Read a run's folder, all its record files merged. Raises UnreadableRun."""
    folder = records.find_folder(path)
    plan = mask_stored_request(records.read_plan(folder))  # read first: it holds the format version of all files
    reconciliation = records.read_model(folder / RECONCILIATION, Reconciliation)
    run_trails = trails.read_trails(folder, len(plan.get("hops", HOPS)))
    requests = records.read_records(folder)
    if reconciliation is not None and not _covers_requests(reconciliation, requests, run_trails):
        warning = _("lo conciliado no es de estas peticiones: se juzga solo lo que vio el cliente")
        is_merged = len(list(folder.glob("records*.jsonl"))) > 1 and _is_clean(reconciliation)
        reconciliation = None
        run_trails = {}
        plan = {**plan, "evidence": not is_merged, "warnings": [*plan.get("warnings", ()), warning]}
    if step := round(plan.get("clock_step", 0) * 1e6):
        run_trails = _remove_clock_steps(run_trails, requests, step)
    observations = detection.read_observations(folder)
    if not any("digest" in entry for entry in plan.get("experiment_file", ())):  # it is older, or has no command
        observations = mask_stored_output(observations)
        reconciliation = mask_stored_output(reconciliation)
    observed = events.read_events(folder), observations, detection.read_incidents(folder)
    injections = detection.read_injections(folder)
    fault_times = records.read_model(folder / records.FAULT_TIMES, FaultTimes)
    ends = trails.read_end_bounds(folder) if run_trails and plan.get("timed_by_witness") else {}
    signs = detection.read_signs(folder)
    return Run(
        folder.name, requests, run_trails, reconciliation, plan, *observed, injections, fault_times, ends, signs,
        request_faults=read_request_faults(folder), logged=read_logged_values(folder),
    )  # fmt: skip


def _remove_clock_steps(run_trails: Mapping[str, Trail], requests: Sequence[Record], step: int) -> dict[str, Trail]:
    """Remove whole clock steps (microseconds) from the hop timestamps, so they do not count as latency."""
    intended = {record.id: record.intended for record in requests}

    def remove_steps(time: int | None, start: int) -> int | None:
        return None if time is None else time - round((time - start) / step) * step

    return {
        check_id: trail._replace(times=tuple(remove_steps(time, intended[check_id]) for time in trail.times))
        for check_id, trail in run_trails.items()
        if check_id in intended
    }


def _covers_requests(
    reconciliation: Reconciliation, requests: Sequence[Record], run_trails: Mapping[str, Trail]
) -> bool:
    """Return whether a reconciliation covers these requests. Records of another machine may have been added since."""
    accepted = [record.id for record in requests if record.id and record.outcome is records.RequestOutcome.ACCEPTED]
    ended = (reconciliation.get("available") or 0) + (reconciliation.get("unavailable") or 0)
    repeated = len(accepted) - len(set(accepted))
    return (reconciliation.get("accepted") or 0) in (len(accepted), len(set(accepted))) and len(
        run_trails
    ) + repeated >= ended


def _is_clean(reconciliation: Reconciliation) -> bool:
    """Return whether a reconciliation is complete, with every accepted check answered and no findings."""
    ended = (reconciliation.get("available") or 0) + (reconciliation.get("unavailable") or 0)
    findings = any((reconciliation.get(kind) or {}).get("count") for kind in FINDINGS)
    return reconciliation.get("accepted") == ended and not findings and not reconciliation.get("partial")


def add_later_ends(reconciliation: dict[str, Any], later_trails: Mapping[str, Trail]) -> None:
    """Count the checks that ended during the reconciliation, in place, so that a report has one figure for each end."""
    statuses = Counter(trail.status for trail in later_trails.values())
    gains = {
        status.name.lower(): statuses[status] - reconciliation[status.name.lower()]
        for status in (Status.AVAILABLE, Status.UNAVAILABLE, Status.UNANSWERED)
    }
    if min(gains.values()) < 0 or sum(gains.values()) > reconciliation["in_flight"]:
        return  # more has changed than checks ending, such as a trimmed ledger
    for end, gain in gains.items():
        reconciliation[end] += gain
        reconciliation["in_flight"] -= gain


def add_repeated_ids(found: dict[str, Any], ids: Sequence[str]) -> dict[str, Any]:
    """Count ids that several requests received as duplicates, in place. Only the client can see these."""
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
