"""Collect the incidents of a run, with their MTTR and MTBF.

They come from the suite's monitor, from long streaks of `No disponible` answers that it did not report, and from the
repetitions of a fault.
"""

from collections.abc import Iterator, Sequence
from itertools import groupby, pairwise
from statistics import fmean

import numpy as np

from comun import causes
from comun.i18n.language import _
from comun.messages import Status
from comun.text import clean
from experimento.judgement.measures import Measures
from experimento.judgement.models import IncidentEntry, Incidents, Reliability
from experimento.runs.detection import Observations
from experimento.runs.incidents import MonitorIncident
from experimento.runs.latency import END_TO_END
from experimento.runs.run_folder import Run

CALL_CENTER = "default"  # the name of the default target
_FALSE_STREAK = 0.001  # probability that independent failures give a run a streak that counts as an incident
_SHORTEST = 3  # answers
_ENOUGH = 20  # streaks for an estimate of the failure rate
_USUAL_FAILURES = 0.1  # the share of `No disponible` that the default receptor gives


def find_incidents(run: Run, measures: Measures) -> Incidents | None:
    """Return the incidents in order of first failure; None if there were none."""
    entries = [_recorded(incident) for incident in run.incidents or ()]
    known = [entry for entry in entries if entry["target"] == CALL_CENTER]
    entries += [streak for streak in _streaks(run, measures) if not any(_overlap(streak, each) for each in known)]
    if run.observations is not None and not entries:
        entries += _repeated(run.observations)
    if not entries:
        return None
    entries.sort(key=lambda entry: entry["first_failure"])
    by_target = groupby(sorted(entries, key=lambda entry: entry["target"]), key=lambda entry: entry["target"])
    return {
        "monitored": run.incidents is not None or run.observations is not None,
        "reliability": [_reliability(target, list(group)) for target, group in by_target],
        "list": entries,
    }


def _recorded(incident: MonitorIncident) -> IncidentEntry:
    if incident["cause"] is None:
        cause = _("sin respuesta") if incident["status"] == "unanswered" else causes.UNRECORDED.describe()
    else:
        try:
            cause = causes.unpack(incident["cause"]).describe()
        except ValueError:  # a code of a later release
            cause = clean(incident["cause"])
    return {
        "target": clean(incident["target"]),
        "cause": cause,
        "first_failure": incident["first_failure"],
        "detected": incident["detected"],
        "recovered": incident["recovered"],
        "source": "monitor",
    }


def _streaks(run: Run, measures: Measures) -> Iterator[IncidentEntry]:
    """Yield the streaks of `No disponible` that are too long for the failure rate of the rest of the run."""
    failed = ~measures.available[measures.answered]
    times = (measures.intended + np.nan_to_num(measures.stages[END_TO_END]).astype(np.int64))[measures.answered]
    streaks = np.flatnonzero(np.diff(np.concatenate(([False], failed, [False])))).reshape(-1, 2)
    if not len(streaks):
        return
    # With independent failures, the share of streaks that go on is the failure rate. A few outages barely move it.
    observed = float((np.diff(streaks) > 1).mean()) if len(streaks) >= _ENOUGH else 0.0
    setting = run.plan.get("receptor_availability")
    rate = max(1 - setting if setting else _USUAL_FAILURES, observed)
    for first, after in streaks.tolist():
        if after - first >= _SHORTEST and len(failed) * rate ** (after - first) < _FALSE_STREAK:
            yield {
                "target": CALL_CENTER,
                "cause": _("el receptor respondió «{status}»", status=_(Status.UNAVAILABLE.text)),
                "first_failure": int(times[first]),
                "detected": None,
                "recovered": int(max(times[after], times[first])) if after < len(times) else None,
                "source": "answers",
            }


def _repeated(observations: Observations) -> Iterator[IncidentEntry]:
    for repetition in observations["repetitions"]:
        failure, recovery = repetition["failure"], repetition["recovery"]
        if failure["outcome"] != "unobserved":
            yield {
                "target": clean(observations["fault"]),
                "cause": _("fallo inyectado"),
                "first_failure": failure["start"],
                "detected": failure["at"],
                "recovered": None if recovery["outcome"] == "missed" else recovery["at"] or recovery["end"],
                "source": "fault",
            }


def _overlap(one: IncidentEntry, other: IncidentEntry) -> bool:
    ends = [entry["recovered"] for entry in (one, other) if entry["recovered"] is not None]
    return not ends or max(one["first_failure"], other["first_failure"]) <= min(ends)


def _reliability(target: str, entries: Sequence[IncidentEntry]) -> Reliability:
    repairs = [entry["recovered"] - entry["first_failure"] for entry in entries if entry["recovered"] is not None]
    gaps = [
        later["first_failure"] - entry["recovered"]
        for entry, later in pairwise(entries)
        if entry["recovered"] is not None
    ]
    return {
        "target": target,
        "incidents": len(entries),
        "mttr": round(fmean(repairs)) if repairs else None,
        "mtbf": round(fmean(gaps)) if gaps else None,
    }
