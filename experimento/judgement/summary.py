"""Build the summary of a run: the content of `summary.json` and the input of every report.

Its schema is published as docs/schemas/summary-1.json. A breaking change requires version 2.
"""

from collections.abc import Mapping, Sequence
from typing import Any, cast

import numpy as np
from numpy.typing import NDArray

from comun import formats
from comun.i18n.figures import count
from comun.i18n.language import _, ngettext
from comun.text import clean, clean_lines
from experimento.exits import Exit
from experimento.judgement.accounting import (
    account_for_checks,
    account_for_requests,
    explain_unreconciled,
    sample_trails,
)
from experimento.judgement.added_answers import compare_answers
from experimento.judgement.detection import describe_detection, explain_early_end
from experimento.judgement.downtime import Outages, find_outages, judge_time, list_outages
from experimento.judgement.failure_cause import explain_failure
from experimento.judgement.incidents import CALL_CENTER, find_incidents
from experimento.judgement.judging import downgrade_unproven, is_closed_model, judge_requirements
from experimento.judgement.masking import (
    Masking,
    count_noticed_faults,
    estimate_masked_share,
    explain_masking_doubt,
    explain_unseen_fault,
    select_requests,
)
from experimento.judgement.measures import (
    Measures,
    compute_share_by_time,
    count_unknown_outcomes,
    flag_late,
    flag_unjudged,
    flag_untimed,
    has_client_limited,
    is_wholly_unjudged,
    measure_run,
    measure_run_progress,
)
from experimento.judgement.models import (
    Accounting,
    Downtime,
    EventEntry,
    Latency,
    MaskedShare,
    ReportedShare,
    RunInfo,
    Share,
    Summary,
    Timeline,
)
from experimento.judgement.unmeasured import drop_unmeasured_figures, withhold_share
from experimento.judgement.value_counts import count_values
from experimento.judgement.wording import explain_partly_read, explain_renewals, explain_status_only
from experimento.runs.events import Event, EventKind
from experimento.runs.latency import END_TO_END, GET, PERCENTILES, compute_percentiles, pick_percentile
from experimento.runs.legacy_messages import MAX_MESSAGE_LENGTH, translate_stored
from experimento.runs.models import Provenance, RunPlan
from experimento.runs.records import RequestOutcome
from experimento.runs.run_folder import Run
from experimento.stats.intervals import MIN_EFFECTIVE_SIZE, Flags, Floats, exact, lower_bounds, upper_bounds
from experimento.stats.outage import count_affected_requests, read_declared_outage
from experimento.stats.requirements import DEFAULT, MASKED, Requirement
from experimento.stats.verdict import Estimate, Verdict, estimate_rate, judge_together


def find_gaps(run: Run, accounting: Accounting | None) -> list[str]:
    """Return one message per gap. Having only the client's view is not a gap if no other evidence was expected."""
    gaps = _list_missing_evidence(run, accounting)
    if (
        accounting is not None
        and run.records
        and not any(record.outcome is RequestOutcome.ACCEPTED for record in run.records)
    ):
        gaps.append(_("no se aceptó ninguna petición"))
    return gaps


def has_unknowns(run: Run) -> bool:
    """Return whether the figures count requests as failed or slow although their outcome or time is unknown."""
    measures = measure_run(run)
    is_untimed = flag_untimed(measures, END_TO_END).any() and np.isfinite(measures.stages[END_TO_END]).any()
    return bool(_list_missing_evidence(run, account_for_checks(run)) or has_client_limited(run) or is_untimed)


def _list_missing_evidence(run: Run, accounting: Accounting | None) -> list[str]:
    gaps = []
    if missing := run.missing_records:
        gaps.append(_("faltan los registros de {n} de las peticiones hechas", n=count(missing)))
    if accounting is None:
        if run.expects_reconciliation:
            gaps.append(_("faltan las pruebas de qué fue de las peticiones aceptadas"))
        return gaps
    if unknown := accounting["unknown"]:
        gaps.append(
            ngettext(
                "no se sabe cómo terminó {n} petición aceptada; las cifras la cuentan como no servida",
                "no se sabe cómo terminaron {n} peticiones aceptadas; las cifras las cuentan como no servidas",
                unknown,
                n=count(unknown),
            )
        )
    if accounting["partial"]:
        gaps.append(_("las pruebas de qué fue de las peticiones aceptadas están incompletas"))
    return gaps


VERSION = formats.SUMMARY_VERSION

_STEPS = (0.1, 0.2, 0.5, 1, 2, 5, 10, 30, 60, 300, 600, 1800, 3600)  # possible timeline steps, in seconds
_POINTS = 200  # maximum timeline points
_SELF_CHECK = 0.0005  # false alarm rate at each bound of the self-check: one run in a thousand overall
_SOURCES = ("supervisor", "monitor")  # of events
_RANKS_OVER_TIME = ("p50", "p99")
_NEVER = 2**62  # microseconds: longer than any request can take
_PLAN_KEYS = (  # plan keys copied to the summary
    *("model", "threads", "requests", "pause", "lockstep", "rate", "duration", "arrivals", "seed", "url", "timeout"),
    *("planned", "outage", "shape", "maintenance", "experiment", "request", "status_only"),
    "independent_tasks",
    "system_options",
    "surplus_checks",
)


def summarize(run: Run, requirements: Sequence[Requirement]) -> Summary:
    """Judge a run and return its summary, ready to serialise as JSON."""
    measures = measure_run(run)
    accounting = account_for_checks(run)
    results = judge_requirements(run, measures, accounting, requirements)
    verdict = judge_together([dict(item) for item in results])
    gaps = find_gaps(run, accounting)
    is_monitor_judged = any(requirement.of_monitor for requirement in requirements)  # their reasons would name it
    if run.observations is not None and not is_monitor_judged and (stopped := explain_early_end(run.observations)):
        gaps.append(stopped)
    lacks_answers = accounting is None or accounting["in_flight"] > 0
    if verdict is Verdict.MET and run.plan.get("stalled") and lacks_answers:
        gaps.append(_("faltan respuestas, y una parte de la suite no está en marcha"))
    if gaps and verdict is Verdict.MET:
        verdict = Verdict.INCONCLUSIVE
    unseen_fault = explain_unseen_fault(run, measures)
    if unseen_fault and verdict is not Verdict.MET:  # perfect masking looks the same, so a run that passes only warns
        results = [downgrade_unproven(item, unseen_fault) if item["subject"] == MASKED else item for item in results]
    service = estimate_rate(measures.served, count_affected_requests(read_declared_outage(run.plan), measures.clock))
    source = run.plan.get("events_from")
    outages = find_outages(measures.clock, measures.served | flag_unjudged(run, measures))
    broken = accounting is not None and not accounting["clean"]
    # A gap in the evidence may hide an outage or look like one.
    has_gaps = gaps or count_unknown_outcomes(run, measures) or has_client_limited(run) or run.plan.get("abandoned")
    outcomes = account_for_requests(run)
    summary: Summary = {
        "version": VERSION,
        "name": clean(run.name),
        "verdict": verdict.value,
        "exit": int(Exit.BROKEN if broken else _EXITS[verdict]),
        "requirements": results,
        "gaps": gaps,
        "run": _summarize_run(run, measures, accounting, outcomes.get("partly_read", 0)),
        "requests": outcomes,
        "service": {
            "basis": "answered" if run.reconciled else "accepted",
            "deadline": run.deadline,
            "late": int(flag_late(measures).sum()),
            **_serialise_share(service),
            "by_time": compute_share_by_time(measures.clock, measures.served),
        },
        "downtime": _summarize_downtime(run, measures, outages, service.worth, [] if has_gaps else requirements),
        "reported": _summarize_reported(run, measures),
        "accounting": accounting,
        "latency": {  # stages other than the GET need usable hop timestamps
            name: _summarize_latency(
                values[~flag_untimed(measures, name)], name == GET or (run.reconciled and bool(run.timed_hops))
            )
            for name, values in measures.stages.items()
        },
        "timeline": _build_timeline(measures, service.effect),
        "events": {
            "source": source if source in _SOURCES else None,
            "list": [_sanitise_event(event) for event in run.events],
            "stretches": list_outages(outages, run.counted, measures.intended - measures.clock),
        },
        "trails": sample_trails(run),
    }
    if renewals := explain_renewals(run.plan):
        summary["latency_note"] = renewals
    if problems := run.plan.get("problems"):
        summary["problems"] = [clean(problem, MAX_MESSAGE_LENGTH) for problem in problems]
    is_default = not run.plan.get("requirements") and [requirement.text for requirement in requirements] == [DEFAULT[0]]
    if is_default and "experiment" in run.plan and not run.expects_reconciliation:
        summary["run"]["warnings"].append(f"{DEFAULT[1]}: {explain_unreconciled(run)}")
    # The suite serves a check that says `No disponible` too, so its share is no sign of masking unless it is asked for.
    shows_masking = "experiment" in run.plan or any(requirement.subject == MASKED for requirement in requirements)
    if shows_masking and (requests := select_requests(run, measures)).during.any():
        summary["masked"] = _summarize_masking(run, measures, requests, unseen_fault)
    if run.observations is not None:
        summary["detection"] = describe_detection(run.observations, requirements)
    if value_counts := count_values(run):
        summary["count_by"] = value_counts
    _add_incidents(summary, run, measures)
    if cause := explain_failure(run, measures, requirements, summary):
        summary["cause"] = cause
    drop_unmeasured_figures(summary, run, measures)
    return summary


_EXITS = {Verdict.MET: Exit.MET, Verdict.NOT_MET: Exit.NOT_MET, Verdict.INCONCLUSIVE: Exit.INCONCLUSIVE}


def _add_incidents(summary: Summary, run: Run, measures: Measures) -> None:
    if incidents := find_incidents(run, measures):
        summary["incidents"] = incidents
        was_down = any(entry["target"] == CALL_CENTER for entry in incidents["list"])
        if was_down and (reported := summary["reported"]) and not reported["fits"]:
            reported["fits"] = None  # the outage explains the difference from the setting
            # An edit that lowers the share causes incidents itself, so only another cause clears it.
            was_injected = any(event.kind is EventKind.INJECTED for event in run.events)
            if was_injected or run.plan.get("receptor_has_outages"):
                reported.pop("edited_files", None)


def _summarize_masking(run: Run, measures: Measures, requests: Masking, unseen_fault: str) -> MaskedShare:
    outage = count_affected_requests(read_declared_outage(run.plan), measures.clock)
    share = estimate_masked_share(measures.served[requests.counted], outage)
    masked = cast(MaskedShare, _serialise_share(share))
    masked["bounded"] = True
    if is_wholly_unjudged(run, measures, requests.counted):
        withhold_share(masked)
    masked["stray"] = int(requests.stray.sum())
    masked["doubt"] = explain_masking_doubt(run, measures) or unseen_fault
    comparison = compare_answers(run, measures)
    if comparison and comparison.shares:
        masked["unavailable"] = comparison.shares
    elif comparison and not masked["doubt"]:
        masked["doubt"] = comparison.doubt
    if run.observations is not None:
        masked["noticed"] = count_noticed_faults(run, measures)
    return masked


def _summarize_run(run: Run, measures: Measures, accounting: Accounting | None, partly_read: int) -> RunInfo:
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
        "plan": cast(
            "RunPlan", {name: _sanitise_plan_value(plan[name]) for name in _PLAN_KEYS if plan.get(name) is not None}
        ),
        "sequential": bool(plan.get("sequential")),
        "interrupted": bool(plan.get("interrupted")),
        "made_with": _sanitise_provenance(run.plan.get("made_with") or {}),
        "warnings": [
            *(clean(translate_stored(warning), MAX_MESSAGE_LENGTH) for warning in warnings),
            *list_caveats(run.plan, accounting, partly_read),
        ],
    }


def list_caveats(plan: RunPlan, accounting: Accounting | None, partly_read: int = 0) -> list[str]:
    """Return what a "met" would hide: unchecked answers, surplus checks, unfollowed tasks and refused work."""
    caveats = [explain_status_only(checks_work=accounting is not None)] if plan.get("status_only") else []
    if partly_read:
        caveats.append(explain_partly_read(partly_read))
    if surplus := plan.get("surplus_checks"):
        caveats.append(_explain_surplus_checks(surplus))
    if tasks := plan.get("independent_tasks"):
        caveats.append(
            _(
                "durante la carga se publicó {tasks} sin el id de ninguna petición, así que no entra en estas cuentas; "
                "«diagnose --prove» sí lo sigue",
                tasks=clean(", ".join(tasks), MAX_MESSAGE_LENGTH),
            )
        )
    if accounting and "experiment" in plan and (number := accounting["unexpected"]["count"]):
        samples = accounting["unexpected"]["samples"]
        caveats.append(
            ngettext(
                "la aplicación trabajó en {n} petición que había rechazado ({example}): publique la tarea después del "
                "commit",
                "la aplicación trabajó en {n} peticiones que había rechazado ({example}): publique la tarea después "
                "del commit",
                number,
                n=count(number),
                example=clean(f"{samples[0]['id']} {samples[0]['detail']}", MAX_MESSAGE_LENGTH) if samples else "…",
            )
        )
    return caveats


def _explain_surplus_checks(surplus: int) -> str:
    return ngettext(
        "durante la carga hubo {n} consulta más que peticiones, por un reintento en /status, otro cliente o "
        "MONITOR_INTERVAL. Está en los dos archivos, pero no en estas cifras",
        "durante la carga hubo {n} consultas más que peticiones, por un reintento en /status, otro cliente o "
        "MONITOR_INTERVAL. Están en los dos archivos, pero no en estas cifras",
        surplus,
        n=count(surplus),
    )


def _sanitise_provenance(made_with: Provenance) -> Provenance:
    """Sanitise every string. Only a diff keeps its line breaks."""
    sanitised: Provenance = _sanitise_json(made_with)
    if edits := made_with.get("edits"):
        sanitised["edits"] = [{"file": clean(edit["file"]), "diff": clean_lines(edit["diff"])} for edit in edits]
    return sanitised


def _sanitise_json(value: Any) -> Any:
    """Sanitise every string in a JSON value."""
    if isinstance(value, Mapping):
        return {clean(key): _sanitise_json(inner) for key, inner in value.items()}
    if isinstance(value, list):
        return [_sanitise_json(inner) for inner in value]
    return value if value is None or isinstance(value, int | float) else clean(value)


def _sanitise_plan_value(value: Any) -> Any:
    return value if isinstance(value, int | float | list) else clean(value)


def _sanitise_event(event: Event) -> EventEntry:
    return {
        "kind": event.kind,
        "name": clean(event.name),
        "at": event.at,
        "code": event.code,
        "detail": clean(translate_stored(event.detail)),
    }


def _serialise_share(share: Estimate) -> Share:
    return {
        "good": share.good,
        "total": share.total,
        "ratio": share.ratio,
        "low": share.interval.low,
        "high": share.interval.high,
        "effect": share.effect,
        "bounded": share.bounded,
    }


def _summarize_downtime(
    run: Run, measures: Measures, outages: Outages, effective_size: float, requirements: Sequence[Requirement]
) -> Downtime:
    """Summarise the outages. Only an open load, which does not wait for responses, gets an interval and verdict."""
    target = next((requirement.value for requirement in requirements if requirement.subject == "service"), None)
    can_prove = outages.observed and not is_closed_model(run.plan)
    progress = measure_run_progress(run, measures)
    downtime: Downtime = {
        "observed": round(outages.observed),
        "down": round(outages.down),
        "outages": len(outages.lasted),
        "longest": round(outages.longest),
        "proven": judge_time(outages, effective_size, target, progress) if can_prove else None,
    }
    if unjudged := int(flag_unjudged(run, measures).sum()):
        downtime["unjudged"] = unjudged
        if proven := downtime["proven"]:
            # These requests may hide an outage, and the share by time counts them as not served.
            worst_case = judge_time(find_outages(measures.clock, measures.served), effective_size, None)
            proven["low"] = min(proven["low"], worst_case["low"])
    return downtime


def _summarize_reported(run: Run, measures: Measures) -> ReportedShare | None:
    """Return the share of `Disponible` among the answers, and whether it fits the receptor's setting."""
    if not run.reconciled or "experiment" in run.plan:  # other systems have no receptor
        return None
    share = estimate_rate(measures.available[measures.answered])
    setting = run.plan.get("receptor_availability")
    self_check_interval = exact(share.good, share.total, _SELF_CHECK)
    fits = (
        bool(self_check_interval.low <= setting <= self_check_interval.high)
        if setting is not None and share.bounded
        else None
    )
    reported = cast(ReportedShare, {**_serialise_share(share), "setting": setting, "fits": fits})
    if fits is False and (edited_files := run.plan.get("edited_files")):
        reported["fits"] = None  # a tactic is meant to change the share
        reported["edited_files"] = [clean(name) for name in edited_files]
    return reported


def _summarize_latency(values: Floats, known: bool) -> Latency:
    """Return percentiles over all intended requests. Unanswered ones count as infinitely slow, shown as None."""
    if not known or not len(values):
        return {"count": 0, "unanswered": None}
    missing = int(np.isnan(values).sum())
    by_rank = compute_percentiles(np.nan_to_num(values, nan=_NEVER).astype(np.int64).tolist())
    ranks = {rank: None if value == _NEVER else value for rank, value in by_rank.items()}
    return cast("Latency", {"count": len(values) - missing, "unanswered": missing / len(values), **ranks})


def _build_timeline(measures: Measures, effect: float) -> Timeline:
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
    total = np.bincount(slot)
    good = np.bincount(slot, measures.served).astype(int)
    cumulative_total = np.cumsum(total)
    served = np.cumsum(good)
    known = cumulative_total / effect >= MIN_EFFECTIVE_SIZE
    low = np.where(known, lower_bounds(served / effect, cumulative_total / effect), 0.0)
    high = np.where(known, upper_bounds(served / effect, cumulative_total / effect), 1.0)
    latency = {
        stage: _compute_step_percentiles(measures.stages[stage], slot, flag_untimed(measures, stage))
        for stage in (GET, END_TO_END)
    }
    timeline: Timeline = {
        "start": start,
        "step": step,
        "total": total.tolist(),
        "good": good.tolist(),
        "ratio": (served / cumulative_total).tolist(),
        "low": low.tolist(),
        "high": high.tolist(),
        "latency": latency,
    }
    if (unavailable := measures.served & measures.answered & ~measures.available).any():
        timeline["unavailable"] = np.bincount(slot, unavailable).astype(int).tolist()
    return timeline


def _compute_step_percentiles(values: Floats, slot: NDArray[np.int64], excluded: Flags) -> dict[str, list[int | None]]:
    """Return percentiles per step: None for an empty step or a percentile that falls on an unanswered request."""
    if np.isnan(values).all():
        return {}
    borders = np.searchsorted(slot[~excluded], np.arange(1, slot[-1] + 1))
    steps = np.split(np.nan_to_num(values[~excluded], nan=_NEVER), borders)
    ordered = [np.sort(step) for step in steps]
    return {rank: [_pick_percentile(step, PERCENTILES[rank]) for step in ordered] for rank in _RANKS_OVER_TIME}


def _pick_percentile(ordered: Floats, thousandths: int) -> int | None:
    value = pick_percentile(ordered, thousandths) if len(ordered) else _NEVER  # type: ignore[arg-type]
    return int(value) if value < _NEVER else None
