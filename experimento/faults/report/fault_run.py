"""Judge the run of one fault, with what only the system's own records can add."""

from collections.abc import Collection
from contextlib import suppress
from dataclasses import dataclass, field
from functools import cached_property
from pathlib import Path
from typing import cast

from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.exits import Exit
from experimento.faults.catalogue import Fault
from experimento.faults.inject.injections import BURST
from experimento.faults.plan import ExperimentOutcome, FaultPeriod
from experimento.faults.report.journal_times import find_end_times, find_replacement_time
from experimento.faults.report.outcome import FaultResult, decide_exit, list_shortfalls, measure_result
from experimento.faults.target import Target
from experimento.journal.reader import read_deliveries
from experimento.judgement.detection import Detection, read_detection
from experimento.judgement.masking import NOTHING
from experimento.judgement.models import Summary
from experimento.judgement.wording import lacks_work_times
from experimento.reports.judge_folder import write_report
from experimento.runs import records, run_folder, trails
from experimento.runs.records import RequestOutcome
from experimento.runs.run_folder import Run
from experimento.supervision import rollback
from experimento.supervision.running import find
from experimento.system.evidence.application import ApplicationEvidence

HOUR = 3_600_000_000  # microseconds


@dataclass(frozen=True)
class FaultRun:
    """A fault that was run, with either its result or its errors."""

    fault: Fault
    run: Run | None = None
    result: FaultResult | None = None
    failed: tuple[str, ...] = ()  # errors of the experiment; if there are any, there is no result
    report: str = ""  # the path of its run's report.html, relative to the parent of the fault's folder
    output: str = ""  # after errors, the path of the file with what the engine and its load printed

    @property
    def summary(self) -> Summary:
        """The summary of its load; empty if the experiment failed."""
        return cast("Summary", self.result.summary if self.result else {})

    @cached_property  # it parses every repetition, of up to 10,000
    def detection(self) -> Detection | None:
        """The figures of its monitor; None unless it was repeated."""
        return read_detection(self.summary)

    @property
    def was_injected(self) -> bool:
        """False if a repeated fault stopped before its first repetition, as when its monitor cannot be read."""
        detection = self.detection
        return detection is None or bool(detection.repetitions)

    @property
    def is_unseen(self) -> bool:
        """Whether it is a user's command, and nothing showed that it broke anything."""
        return self.summary.get("fault_signs") == []

    @property
    def recovery(self) -> int | None:
        """The microseconds to recover; None if that was not seen, or if there was no fault to recover from."""
        had_fault = self.fault.name != NOTHING and self.was_injected
        if not (self.result and had_fault) or self.result.recovery_doubt:
            return None
        is_unmeasured = self.result.recovery == 0 and "service" in self.summary and lacks_work_times(self.summary)
        return None if is_unmeasured else self.result.recovery

    @property
    def shortfalls(self) -> list[str]:
        return list_shortfalls(self.fault, self.result) if self.result else []

    @property
    def exit(self) -> Exit:
        """The verdict, as an exit code."""
        return decide_exit(self.fault, self.result) if self.result else Exit.UNAVAILABLE


@dataclass(slots=True)
class _Audit:
    """What a system's journals or ledger add to a run. `measure_result` explains the fields."""

    back: int | None
    unknown: int | None = None
    ended: dict[str, int] = field(default_factory=dict)


def judge_fault(target: Target, fault: Fault, folder: Path, outcome: ExperimentOutcome) -> FaultRun:
    """Judge the run in `folder`, and write its summary and report. Raises SuiteError."""
    run = run_folder.read_run(folder)
    if not (run.records or run.plan.get("no_load")):
        return FaultRun(fault, failed=(_("La carga no ha empezado."),))
    period = outcome.period
    audit = _audit_requests(target, run, period) if run.records else _Audit(period.back)
    result = measure_result(
        fault,
        run,
        period.injected,
        period.undone,
        unknown=audit.unknown,
        steady=outcome.is_steady,
        back=audit.back,
        ended=audit.ended,
    )
    is_single_injection = not (run.detection or run.has_own_faults)
    if result.times and "count_by" in run.plan and is_single_injection:  # `report` needs them for the same periods
        records.write_document(folder / records.FAULT_TIMES, result.times)
    write_report(folder, cast("Summary", result.summary))
    return FaultRun(fault, run, result)


def _audit_requests(target: Target, run: Run, period: FaultPeriod) -> _Audit:
    start = run.records[0].intended
    end = max(record.done or record.intended for record in run.records)
    accepted = {record.id for record in run.records if record.outcome is RequestOutcome.ACCEPTED and record.id}
    audit = _Audit(period.back)
    # The load has read the same sources, and the summary reports one that cannot be read.
    with suppress(SuiteError, OSError):
        if system := target.find_journaled_system():
            evidence = ApplicationEvidence(system, target.settings)
            journals, _question = evidence.question(None, 0)
            if period.back:
                sent = {record.id: record.intended for record in run.records if record.id}
                deliveries = read_deliveries(journals, start)
                audit.back = max(period.back, find_replacement_time(deliveries, sent, period.injected, period.undone))
            journals.read()
            audit.ended = find_end_times(evidence, journals, list(accepted))
            audit.unknown = evidence.unknown(accepted, start, end)
        elif run.reconciled:
            audit.unknown = _count_unacknowledged_checks(accepted, target.settings, start, end)
    return audit


def _count_unacknowledged_checks(accepted: Collection[str], settings: Settings, start: int, end: int) -> int:
    """Count the checks created during the run whose ids no client received, excluding those of an overload fault."""
    known = set(accepted)
    burst = settings.var_dir / rollback.FOLDER / BURST
    for path in burst.glob("*/"):
        if not path.is_symlink():
            known |= {record.id for record in records.read_records(path) if record.id}
    shifts = (-HOUR, 0, HOUR)  # ids embed the wall clock, which a clock fault shifts
    ids_by_shift = [trails.find_ids_between(find(settings).logs_dir, start + shift, end + shift) for shift in shifts]
    return len(set().union(*ids_by_shift) - known)
