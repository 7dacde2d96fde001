"""Collect the incidents of a run, with their MTTR and MTBF.

They come from the suite's monitor, from long streaks of `No disponible` answers that it did not report, and from the
repetitions of a fault.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby, pairwise

import numpy as np

from comun import causes
from comun.i18n.language import _
from comun.messages import Status
from comun.text import clean
from experimento.judgement.measures import Measures
from experimento.judgement.models import IncidentEntry, Incidents, Reliability
from experimento.runs.detection import MonitorIncident
from experimento.runs.fault_record import FaultRecord, ReportOutcome
from experimento.runs.latency import END_TO_END
from experimento.runs.run_folder import Run
from observatorio.watch.incidents import Incident, compute_reliability

CALL_CENTER = "default"  # the name of the default target
_FALSE_STREAK = 0.001  # probability that independent failures give a run a streak that counts as an incident
_MIN_STREAK_LENGTH = 3  # answers
_MIN_STREAKS = 20  # streaks for an estimate of the failure rate
_USUAL_FAILURES = 0.1  # the share of `No disponible` that the default receptor gives


def find_incidents(run: Run, measures: Measures) -> Incidents | None:
    """Return the incidents in order of first failure; None if there were none."""
    entries = [_convert_monitor_incident(incident) for incident in run.incidents or ()]
    call_center_entries = [entry for entry in entries if entry["target"] == CALL_CENTER]
    entries += [
        streak
        for streak in _find_failure_streaks(run, measures)
        if not any(_are_overlapping(streak, recorded) for recorded in call_center_entries)
    ]
    if run.detection and not entries:
        entries += _iter_injected_incidents(run.detection)
    if not entries:
        return None
    entries.sort(key=lambda entry: entry["first_failure"])
    by_target = groupby(sorted(entries, key=lambda entry: entry["target"]), key=lambda entry: entry["target"])
    targets = {target: list(group) for target, group in by_target}
    for group in targets.values():
        _fill_uptimes(group)
    return {
        "monitored": run.incidents is not None or run.detection is not None,
        "reliability": [_compute_reliability(target, group) for target, group in targets.items()],
        "list": entries,
    }


def _convert_monitor_incident(incident: MonitorIncident) -> IncidentEntry:
    if incident["cause"] is None:
        cause = _("sin respuesta") if incident["status"] == "unanswered" else causes.UNRECORDED.describe()
    else:
        try:
            cause = causes.unpack(incident["cause"]).describe()
        except ValueError:  # a code of a later release
            cause = clean(incident["cause"])
    entry: IncidentEntry = {
        "target": clean(incident["target"]),
        "cause": cause,
        "first_failure": incident["first_failure"],
        "detected": incident["detected"],
        "recovered": incident["recovered"],
        "source": "monitor",
        # An older run does not record pauses. A monitor that stored no detection time did not measure them either.
        "unobserved": incident.get("unobserved", None if incident["detected"] is None else 0),
    }
    if "uptime_before" in incident or incident["detected"] is None:
        entry["uptime_before"] = incident.get("uptime_before")
    if incident.get("removed"):
        entry["removed"] = True
    return entry


def _find_failure_streaks(run: Run, measures: Measures) -> Iterator[IncidentEntry]:
    """Yield the streaks of `No disponible` that are too long for the failure rate of the rest of the run."""
    failed = ~measures.available[measures.answered]
    times = (measures.intended + np.nan_to_num(measures.stages[END_TO_END]).astype(np.int64))[measures.answered]
    streaks = np.flatnonzero(np.diff(np.concatenate(([False], failed, [False])))).reshape(-1, 2)
    if not len(streaks):
        return
    # With independent failures, the share of streaks that go on is the failure rate. A few outages barely move it.
    observed = float((np.diff(streaks) > 1).mean()) if len(streaks) >= _MIN_STREAKS else 0.0
    setting = run.plan.get("receptor_availability")
    rate = max(1 - setting if setting else _USUAL_FAILURES, observed)
    for first, after in streaks.tolist():
        if after - first >= _MIN_STREAK_LENGTH and len(failed) * rate ** (after - first) < _FALSE_STREAK:
            yield {
                "target": CALL_CENTER,
                "cause": _("el receptor respondió «{status}»", status=_(Status.UNAVAILABLE.text)),
                "first_failure": int(times[first]),
                "detected": None,
                "recovered": int(max(times[after], times[first])) if after < len(times) else None,
                "source": "answers",
                "unobserved": 0,
            }


def _iter_injected_incidents(record: FaultRecord) -> Iterator[IncidentEntry]:
    previous = None  # the last recovery, also from a repetition that is not listed
    for start, end in record.list_periods():
        recovered = None if end.outcome is ReportOutcome.MISSED else end.reported_at or end.latest
        if start.outcome is not ReportOutcome.UNOBSERVED:
            yield {
                "target": record.name,
                "cause": _("fallo inyectado"),
                "first_failure": start.earliest,
                "detected": start.reported_at,
                "recovered": recovered,
                "source": "fault",
                "unobserved": 0,
                "uptime_before": previous and start.earliest - previous,
            }
        previous = recovered


def _are_overlapping(first: IncidentEntry, second: IncidentEntry) -> bool:
    ends = [entry["recovered"] for entry in (first, second) if entry["recovered"] is not None]
    return not ends or max(first["first_failure"], second["first_failure"]) <= min(ends)


def _fill_uptimes(entries: Sequence[IncidentEntry]) -> None:
    """Give one target's incidents their uptime: the recorded one, but no more than the time since the last recovery.

    The first has none. What the monitor recorded for it began before the run, perhaps with an earlier run's fault.
    """
    if entries[0]["source"] != "fault":  # a repetition's uptime begins with an earlier repetition of this run
        entries[0]["uptime_before"] = None
    for previous, entry in pairwise(entries):
        gap = None if previous["recovered"] is None else max(0, entry["first_failure"] - previous["recovered"])
        uptime = entry.get("uptime_before", gap)
        entry["uptime_before"] = uptime if uptime is None or gap is None else min(uptime, gap)


def _compute_reliability(target: str, entries: Sequence[IncidentEntry]) -> Reliability:
    def seconds(microseconds: int | None) -> float | None:
        return None if microseconds is None else microseconds / 1e6

    incidents = [
        Incident(
            target,
            Status.UNAVAILABLE,
            entry["first_failure"] / 1e6,
            recovered=seconds(entry["recovered"]),
            unobserved=seconds(entry["unobserved"]),
            uptime_before=seconds(entry["uptime_before"]),
        )
        for entry in entries
    ]
    means = compute_reliability(incidents)
    mttr, mtbf = (None if mean is None else round(mean * 1e6) for mean in (means["mttr"], means["mtbf"]))
    return {"target": target, "incidents": len(entries), "mttr": mttr, "mtbf": mtbf}
