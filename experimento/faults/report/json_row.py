"""Serialise the result of a fault as a row of `faults.json`."""

from typing import Any

from experimento.faults.report.fault_run import FaultRun
from experimento.faults.report.outcome import FaultResult, Phase
from experimento.faults.report.verdict_text import STATES, get_diagnoses
from experimento.judgement.unmeasured import mark_unmeasured
from experimento.judgement.wording import count_partly_read

# These are copied from the summary.
_OPTIONAL_FIGURES = ("masked", "own_faults", "time_without_service", "detection", "count_by", "measures")


def serialise_fault_run(played: FaultRun) -> dict[str, Any]:
    """Return a fault's result as a JSON object. Times are in microseconds."""
    row: dict[str, Any] = {"fault": played.fault.name, "verdict": STATES[played.exit], "exit": int(played.exit)}
    if partly_read := count_partly_read(played.summary):
        row["partly_read"] = partly_read
    row["failed"] = list(played.failed)
    row["shortfalls"] = played.shortfalls
    row["recovers"] = round(played.fault.recovers * 1e6)
    row["is_unconfirmed"] = played.is_unseen
    if diagnoses := get_diagnoses(played):
        row["diagnoses"] = diagnoses
    if played.report:
        row["report"] = played.report
    if played.result:
        row |= _serialise_result(played.result, played.recovery)
    return row


def _serialise_result(result: FaultResult, recovery: int | None) -> dict[str, Any]:
    """Return the figures. `unmeasured` names those that are None because they were not measured."""
    summary = result.summary
    figures = {
        **{name: getattr(result, name) for name in ("injected", "undone", "accepted")},
        **{name: getattr(result, name) for name in ("lost", "duplicated", "held", "unknown")},
        "outage": result.outage or None,
    }
    figures["unmeasured"] = [name for name, value in figures.items() if value is None]
    figures["recovery"] = result.recovery  # None if the system never recovered
    if recovery is None:
        mark_unmeasured(figures, "recovery")
    return {
        **figures,
        "steady": result.steady,
        **{name: summary.get(name, []) for name in ("requirements", "gaps")},
        **{name: summary[name] for name in _OPTIONAL_FIGURES if name in summary},
        **{name: _serialise_phase(getattr(result, name)) for name in ("before", "during", "after", "whole")},
    }


def _serialise_phase(phase: Phase) -> dict[str, Any]:
    service = phase.service
    figures = {
        "good": service.good,
        "total": service.total,
        "low": service.interval.low if service.bounded else None,
        "high": service.interval.high if service.bounded else None,
        "by_time": phase.by_time,
        **({} if phase.unavailable is None else {"unavailable": phase.unavailable}),
    }
    if phase.is_unjudged:
        mark_unmeasured(figures, "good", "low", "high", "by_time")
    return figures
