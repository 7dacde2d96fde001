"""Render the report as one self-contained HTML file, with its styles, scripts and uPlot inlined.

Other pages, such as that of `capacity`, use the same Jinja environment.
"""

from collections.abc import Iterator, Sequence
from itertools import pairwise
from typing import Any

from comun.i18n.figures import count, decimal
from comun.i18n.language import _, ngettext
from experimento.exits import Exit
from experimento.judgement import wording
from experimento.judgement.judging import is_closed_model
from experimento.judgement.models import EventEntry, RunInfo, Share, Summary, TimeAvailability, TrailSample
from experimento.reconciliation.findings import FINDING_TITLES
from experimento.reports import detection
from experimento.reports.page import make_environment
from experimento.reports.plots import build_detection_plot
from experimento.reports.provenance import MODELS, list_provenance_rows
from experimento.reports.run_events import summarize_events
from experimento.reports.text import (
    describe_error_budget,
    get_gaps,
    get_headline,
    get_service_target,
    is_answers_only,
    is_contradictory,
    list_unchecked_findings,
)
from experimento.runs.events import EventKind
from experimento.runs.latency import END_TO_END, GET, PERCENTILES
from experimento.runs.run_folder import FINDINGS
from experimento.stats.formatting import format_duration

_LANES = 12  # targets whose incidents are drawn; the list has all of them
_COLOURS = 5  # of hops, in report.css
_BAD = (
    EventKind.ENDED,
    EventKind.STOPPED,
    EventKind.KILLED,
    EventKind.GIVEN_UP,
    EventKind.LOST,
    EventKind.NOTED,
)  # event markers on the time axis
_GOOD = (EventKind.READY, EventKind.BACK)
_STATES = {Exit.MET: "met", Exit.NOT_MET: "not_met", Exit.INCONCLUSIVE: "inconclusive", Exit.BROKEN: "broken"}


def render_html(summary: Summary) -> str:
    """Render the summary as an HTML page."""
    environment = make_environment()
    environment.globals.update(
        between=wording.describe_interval, by_time=_(wording.BY_TIME), outages=wording.describe_outages,
        mean_times=wording.describe_mean_times,
        verdict_by_time=wording.describe_time_verdict, too_few=wording.explain_small_sample,
        new_look=wording.is_rerun_tempting(summary) and wording.warn_against_reruns(),
        more_reasons=wording.describe_more_reasons,
        get=GET, end_to_end=END_TO_END,
        outcomes={name: _(title) for name, title in wording.OUTCOME_TITLES.items()},
        findings={name: _(FINDING_TITLES[name]) for name in FINDINGS}, ranks=list(PERCENTILES),
        verdict_of=wording.describe_requirement_verdict, target_title=detection.get_target_title,
        undetected=detection.describe_undetected,
        reliability_lines=detection.describe_reliability, unobserved_note=detection.explain_unobserved_time,
    )  # fmt: skip
    target, reported = get_service_target(summary), summary["reported"]
    stages = wording.get_stage_titles(summary)
    names = {} if summary["run"]["plan"].get("request") else wording.STAGE_NAMES
    hops = [stage for stage in stages if stage not in (GET, END_TO_END)]
    return environment.get_template("report.html").render(
        summary,
        headline=get_headline(summary),
        gaps=get_gaps(summary),
        stages=stages,
        stage_names={stage: _(names[stage]) if stage in names else stage for stage in stages},
        hops={hop: number % _COLOURS + 1 for number, hop in enumerate(hops)},
        ends=wording.get_end_titles(summary),
        state=_STATES[Exit(summary["exit"])],
        load=_describe_load(summary["run"]),
        closed=wording.explain_closed_model() if is_closed_model(summary["run"]["plan"]) else None,
        target=target,
        error_budget=describe_error_budget(summary),
        service_floor=_choose_axis_floor(summary["service"], target),
        time_floor=_choose_axis_floor(summary["downtime"]["proven"], target),
        reported_floor=_choose_axis_floor(reported, reported["setting"] if reported else None),
        faults=summarize_events(summary),
        unchecked=list_unchecked_findings(summary),
        answers_only=is_answers_only(summary),
        contradictory=is_contradictory(summary),
        fault_figures=detection.list_detection_rows(summary),
        detection_plot=build_detection_plot(summary),
        lanes=_build_incident_lanes(summary),
        made_with=list_provenance_rows(summary["run"]),
        marks=_collect_axis_marks(summary),
        splits=[_add_hop_durations(trail, hops) for trail in summary["trails"] if hops],  # no hops after a clock step
    )


def _describe_load(run: RunInfo) -> str:
    plan = run["plan"]
    model, users, per_user, rate = plan.get("model"), plan.get("threads"), plan.get("requests"), plan.get("rate")
    parts = [_(MODELS[model])] if model in MODELS else []
    if users is not None and per_user is not None:
        threads = ngettext("{n} hilo", "{n} hilos", users, n=count(users))
        requests = ngettext("{n} petición", "{n} peticiones", per_user, n=count(per_user))
        parts.append(f"{threads} × {requests}")
    if rate is not None:
        parts.append(_("{n} peticiones/s previstas", n=wording.format_setting(rate)))
    if run["rate"]:
        time = format_duration(run["seconds"] * 1e6)
        parts.append(
            _("{n} peticiones/s durante {time}", n=decimal(run["rate"], 0 if run["rate"] >= 10 else 2), time=time)
        )
    return " · ".join(parts)


def _collect_axis_marks(summary: Summary) -> dict[str, Any]:
    """Return the annotations of the time axis, in seconds from its start.

    `bad` and `good` are failure and recovery events, `spans` are service and broker outages, and `faults` are injected
    faults.
    """
    events, start, end = summary["events"]["list"], summary["timeline"]["start"], summary["run"]["ended"]
    outages = [(outage["from"], outage["to"]) for outage in summary["events"]["stretches"]]
    spans = {
        "spans": [*_pair_events(events, EventKind.LOST, EventKind.BACK, end), *outages],
        "faults": _pair_events(events, EventKind.INJECTED, EventKind.UNDONE, end),
    }
    return {
        "bad": [(event["at"] - start) / 1e6 for event in events if event["kind"] in _BAD],
        "good": [(event["at"] - start) / 1e6 for event in events if event["kind"] in _GOOD],
        **{
            name: [[(first - start) / 1e6, (last - start) / 1e6] for first, last in periods]
            for name, periods in spans.items()
        },
    }


def _build_incident_lanes(summary: Summary) -> dict[str, Any] | None:
    """Return each target's incidents as [first failure, detected, recovered], and the false alarms.

    Times are seconds from the start of the time axis.
    """
    if not (incidents := summary.get("incidents")):
        return None

    def seconds(moment: int | None) -> float | None:
        return None if moment is None else (moment - summary["timeline"]["start"]) / 1e6

    targets: dict[str, list[list[float | None]]] = {}
    for entry in incidents["list"]:
        times = [seconds(entry[key]) for key in ("first_failure", "detected", "recovered")]
        targets.setdefault(detection.get_target_title(entry["target"]), []).append(times)
    alarms = summary["detection"]["false_alarms"]["at"] if "detection" in summary else []
    return {"targets": list(targets.items())[:_LANES], "alarms": [seconds(at) for at in alarms]}


def _pair_events(
    events: Sequence[EventEntry], begins: EventKind, ends: EventKind, last: int
) -> Iterator[tuple[int, int]]:
    """Pair each `begins` event with the next `ends` event of the same name, or with `last` if there is none."""
    for index, event in enumerate(events):
        if event["kind"] == begins:
            later = (other["at"] for other in events[index:] if (other["kind"], other["name"]) == (ends, event["name"]))
            yield event["at"], next(later, last)


def _choose_axis_floor(share: Share | TimeAvailability | None, mark: float | None) -> float:
    """Return the lower end of a share axis, zoomed in so that the interval and the mark are distinguishable."""
    distance = 1 - min(share["low"] if share else 0.0, 1.0 if mark is None else mark)
    return next((1 - step for step in (0.005, 0.01, 0.02, 0.05, 0.1, 0.2, 0.5) if distance * 1.1 <= step), 0.0)


def _add_hop_durations(trail: TrailSample, hops: Sequence[str]) -> dict[str, Any]:
    """Add the duration of each hop to a trail; None for hops that it did not reach."""
    times = [trail["intended"], *trail["trail"]]
    steps = [None if before is None or after is None else after - before for before, after in pairwise(times)]
    known_times = [time for time in times if time is not None]
    total = known_times[-1] - known_times[0]
    return {**trail, "steps": dict(zip(hops, steps, strict=True)), "total": total}
