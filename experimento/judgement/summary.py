"""Build the summary of a run: the content of `summary.json` and the input of every report.

Its schema is published as docs/schemas/summary-1.json. A breaking change requires version 2.
"""

from collections.abc import Mapping, Sequence
from typing import Any, cast

import numpy as np
from numpy.typing import NDArray

from comun import formats
from comun.text import clean
from experimento.exits import Exit
from experimento.judgement.accounting import account_for_checks, account_for_requests, sample_trails
from experimento.judgement.client_limits import has_unjudged, unjudged_flags
from experimento.judgement.detection import describe_detection, early_end
from experimento.judgement.downtime import Outages, find_outages, judge_time, list_outages
from experimento.judgement.gaps import find_gaps
from experimento.judgement.incidents import CALL_CENTER, find_incidents
from experimento.judgement.judging import is_closed, judge_all
from experimento.judgement.masking import masked_share, masking_doubt, select_requests
from experimento.judgement.measures import Measures, measure, share_of_time, undecided, untimed
from experimento.judgement.models import Downtime, EventEntry, Latency, ReportedShare, RunInfo, Share, Summary, Timeline
from experimento.judgement.requirements import MASKED, Requirement
from experimento.runs.events import Event
from experimento.runs.latency import END_TO_END, GET, PERCENTILES, percentile, percentiles
from experimento.runs.legacy_messages import LONGEST, retold
from experimento.runs.models import Plan
from experimento.runs.run_folder import Run
from experimento.stats.intervals import LEAST_WORTH, Flags, Floats, exact, lower_bounds, upper_bounds
from experimento.stats.multiple_testing import judge_together
from experimento.stats.outage import declared, requests_of
from experimento.stats.verdict import Estimate, Verdict, estimate

VERSION = formats.SUMMARY_VERSION

_STEPS = (0.1, 0.2, 0.5, 1, 2, 5, 10, 30, 60, 300, 600, 1800, 3600)  # possible timeline steps, in seconds
_POINTS = 200  # maximum timeline points
_SELF_CHECK = 0.0005  # false alarm rate at each bound of the self-check: one run in a thousand overall
_SOURCES = ("supervisor", "monitor")  # of events
_RANKS_OVER_TIME = ("p50", "p99")
_NEVER = 2**62  # microseconds: longer than any request can take
_PLAN_KEYS = (  # plan keys copied to the summary
    *("model", "threads", "requests", "pause", "lockstep", "rate", "duration", "arrivals", "seed", "url", "timeout"),
    *("planned", "outage", "shape", "maintenance", "experiment", "request"),
)


def summarize(run: Run, requirements: Sequence[Requirement]) -> Summary:
    """Judge a run and return its summary, ready to serialise as JSON."""
    measures = measure(run)
    accounting = account_for_checks(run)
    judged = judge_all(run, measures, accounting, requirements)
    verdict = judge_together([dict(item) for item in judged])
    gaps = find_gaps(run, accounting)
    is_monitor_judged = any(requirement.of_monitor for requirement in requirements)  # their reasons would name it
    if run.observations is not None and not is_monitor_judged and (stopped := early_end(run.observations)):
        gaps.append(stopped)
    if gaps and verdict is Verdict.MET:
        verdict = Verdict.INCONCLUSIVE
    service = estimate(measures.served, requests_of(declared(run.plan), measures.clock))
    source = run.plan.get("events_from")
    outages = find_outages(measures.clock, measures.served | unjudged_flags(run))
    broken = accounting is not None and not accounting["clean"]
    # A gap in the evidence may hide an outage or look like one.
    has_gaps = gaps or undecided(run, measures) or has_unjudged(run) or run.plan.get("abandoned")
    summary: Summary = {
        "version": VERSION,
        "name": clean(run.name),
        "verdict": verdict.value,
        "exit": int(Exit.BROKEN if broken else _EXITS[verdict]),
        "requirements": judged,
        "gaps": gaps,
        "run": _run(run, measures),
        "requests": account_for_requests(run),
        "service": {
            "basis": "answered" if run.reconciled else "accepted",
            "deadline": run.deadline,
            **_share(service),
            "by_time": share_of_time(measures.clock, measures.served),
        },
        "downtime": _downtime(run, outages, service.worth, [] if has_gaps else requirements),
        "reported": _reported(run, measures),
        "accounting": accounting,
        "latency": {  # stages other than the GET need usable hop timestamps
            name: _latency(values[~untimed(measures, name)], name == GET or (run.reconciled and bool(run.timed_hops)))
            for name, values in measures.stages.items()
        },
        "timeline": _timeline(measures, service.effect),
        "events": {
            "source": source if source in _SOURCES else None,
            "list": [_shown_event(event) for event in run.events],
            "stretches": list_outages(outages, run.counted, measures.intended - measures.clock),
        },
        "trails": sample_trails(run),
    }
    # The suite serves a check that says `No disponible` too, so its share is no sign of masking unless it is asked for.
    shows_masking = "experiment" in run.plan or any(requirement.subject == MASKED for requirement in requirements)
    if shows_masking and (requests := select_requests(run, measures)).during.any():
        masked = masked_share(measures.served[requests.counted], requests_of(declared(run.plan), measures.clock))
        summary["masked"] = {
            **_share(masked), "bounded": True, "stray": int(requests.stray.sum()), "doubt": masking_doubt(run, measures)
        }  # fmt: skip
    if run.observations is not None:
        summary["detection"] = describe_detection(run.observations, requirements)
    if incidents := find_incidents(run, measures):
        summary["incidents"] = incidents
        was_down = any(entry["target"] == CALL_CENTER for entry in incidents["list"])
        if was_down and (reported := summary["reported"]) and reported["fits"] is False:
            reported["fits"] = None  # the outage explains the difference from the setting
    return summary


_EXITS = {Verdict.MET: Exit.MET, Verdict.NOT_MET: Exit.NOT_MET, Verdict.INCONCLUSIVE: Exit.INCONCLUSIVE}


def _run(run: Run, measures: Measures) -> RunInfo:
    started = int(measures.intended.min(initial=2**62)) if len(measures.intended) else 0
    ended = int(max(measures.intended.max(initial=0), measures.done.max(initial=0)))
    seconds = max(0, ended - started) / 1e6
    maintenance = measures.intended - measures.clock  # maintenance time before each request
    counted = seconds - (int(np.ptp(maintenance)) / 1e6 if len(maintenance) else 0)
    plan: Mapping[str, Any] = run.plan
    warnings = [*(plan.get("warnings") or ()), *((run.reconciliation or {}).get("notes") or ())]
    return {
        "started": started,
        "ended": ended,
        "seconds": seconds,
        "rate": len(measures.intended) / counted if counted else None,
        "plan": cast("Plan", {name: _shown(plan[name]) for name in _PLAN_KEYS if plan.get(name) is not None}),
        "sequential": bool(plan.get("sequential")),
        "interrupted": bool(plan.get("interrupted")),
        "made_with": _clean(plan.get("made_with") or {}),
        "warnings": [clean(retold(warning), LONGEST) for warning in warnings],
    }


def _clean(value: Any) -> Any:
    """Sanitise every string in a JSON value."""
    if isinstance(value, Mapping):
        return {clean(key): _clean(inner) for key, inner in value.items()}
    return value if value is None or isinstance(value, int | float) else clean(value)


def _shown(value: Any) -> Any:
    return value if isinstance(value, int | float | list) else clean(value)


def _shown_event(event: Event) -> EventEntry:
    return {
        "kind": event.kind,
        "name": clean(event.name),
        "at": event.at,
        "code": event.code,
        "detail": clean(retold(event.detail)),
    }


def _share(share: Estimate) -> Share:
    return {
        "good": share.good,
        "total": share.total,
        "ratio": share.ratio,
        "low": share.interval.low,
        "high": share.interval.high,
        "effect": share.effect,
        "bounded": share.bounded,
    }


def _downtime(run: Run, outages: Outages, worth: float, requirements: Sequence[Requirement]) -> Downtime:
    """Summarise the outages. Only an open load, which does not wait for responses, gets an interval and verdict."""
    target = next((requirement.value for requirement in requirements if requirement.subject == "service"), None)
    proves = outages.observed and not is_closed(run.plan)
    return {
        "observed": round(outages.observed),
        "down": round(outages.down),
        "outages": len(outages.lasted),
        "longest": round(outages.longest),
        "proven": judge_time(outages, worth, target) if proves else None,
    }


def _reported(run: Run, measures: Measures) -> ReportedShare | None:
    """Return the share of `Disponible` among the answers, and whether it fits the receptor's setting."""
    if not run.reconciled or "experiment" in run.plan:  # other systems have no receptor
        return None
    share = estimate(measures.available[measures.answered])
    setting = run.plan.get("receptor_availability")
    wide = exact(share.good, share.total, _SELF_CHECK)
    fits = bool(wide.low <= setting <= wide.high) if setting is not None and share.bounded else None
    return {**_share(share), "setting": setting, "fits": fits}


def _latency(values: Floats, known: bool) -> Latency:
    """Return percentiles over all intended requests. Unanswered ones count as infinitely slow, shown as None."""
    if not known or not len(values):
        return {"count": 0, "unanswered": None}
    missing = int(np.isnan(values).sum())
    by_rank = percentiles(np.nan_to_num(values, nan=_NEVER).astype(np.int64).tolist())
    ranks = {rank: None if value == _NEVER else value for rank, value in by_rank.items()}
    return cast("Latency", {"count": len(values) - missing, "unanswered": missing / len(values), **ranks})


def _timeline(measures: Measures, effect: float) -> Timeline:
    """Count intended and served requests per step, with the cumulative served share and its interval.

    `effect` is the design effect of the whole run, so the last interval equals the verdict's (approximately, if an
    outage is declared).
    """
    if not len(measures.intended):
        return {
            "start": 0,
            "step": _STEPS[0],
            "total": [],
            "good": [],
            "ratio": [],
            "low": [],
            "high": [],
            "latency": {},
        }
    start = int(measures.intended[0])
    span = (int(measures.intended[-1]) - start) / 1e6
    step = next((step for step in _STEPS if span / step < _POINTS), max(_STEPS[-1], (span + 1) / _POINTS))
    slot = (measures.intended - start) // round(step * 1e6)
    total, good = np.bincount(slot), np.bincount(slot, measures.served).astype(int)
    so_far, served = np.cumsum(total), np.cumsum(good)
    known = so_far / effect >= LEAST_WORTH
    low = np.where(known, lower_bounds(served / effect, so_far / effect), 0.0)
    high = np.where(known, upper_bounds(served / effect, so_far / effect), 1.0)
    latency = {stage: _over_time(measures.stages[stage], slot, untimed(measures, stage)) for stage in (GET, END_TO_END)}
    timeline: Timeline = {
        "start": start,
        "step": step,
        "total": total.tolist(),
        "good": good.tolist(),
        "ratio": (served / so_far).tolist(),
        "low": low.tolist(),
        "high": high.tolist(),
        "latency": latency,
    }
    if (unavailable := measures.served & measures.answered & ~measures.available).any():
        timeline["unavailable"] = np.bincount(slot, unavailable).astype(int).tolist()
    return timeline


def _over_time(values: Floats, slot: NDArray[np.int64], left_out: Flags) -> dict[str, list[int | None]]:
    """Return percentiles per step: None for an empty step or a percentile that falls on an unanswered request."""
    if np.isnan(values).all():
        return {}
    borders = np.searchsorted(slot[~left_out], np.arange(1, slot[-1] + 1))
    steps = np.split(np.nan_to_num(values[~left_out], nan=_NEVER), borders)
    ordered = [np.sort(step) for step in steps]
    return {rank: [_ranked(step, PERCENTILES[rank]) for step in ordered] for rank in _RANKS_OVER_TIME}


def _ranked(ordered: Floats, thousandths: int) -> int | None:
    value = percentile(ordered, thousandths) if len(ordered) else _NEVER  # type: ignore[arg-type]
    return int(value) if value < _NEVER else None
