"""Totals, latency percentiles and a time series for any range of up to a year."""

import math
import re
from collections.abc import Mapping, Sequence
from typing import NamedTuple, cast

from comun.config.targets import DEFAULT
from comun.inputs import quantities
from comun.messages import DEADLINE, Status
from observatorio.counters.latency import compute_percentiles_ms
from observatorio.counters.legacy_latency import add_legacy_histograms
from observatorio.counters.time_buckets import (
    LEVELS,
    Chunk,
    Count,
    Level,
    Span,
    find_finest_level,
    list_chunks,
    list_series,
    merge_sketches,
)
from observatorio.panel import responses
from observatorio.panel.availability import Window, measure_window, plan_window
from observatorio.watch.incidents import Incident
from observatorio.watch.outages import ProcessOutage
from observatorio.watch.targets.events import Event, describe_event, list_outages, parse_outage

UNITS = {unit: quantities.MICROSECONDS[unit] // 1_000_000 for unit in "smhdwy"}
LONGEST = UNITS["y"]
WINDOW_PATTERN = r"^[1-9][0-9]{0,3}[smhdwy]$"
STEPS = (1, 5, 10, 30, 60, 300, 900, 1_800, 3_600, 10_800, 21_600, 86_400)  # seconds between two points
MAX_POINTS = 400
PERCENTILES = {"p50": 0.5, "p90": 0.9, "p95": 0.95, "p99": 0.99}
COUNTED = (
    *(Count.ACCEPTED, Count.REFUSED, Count.AVAILABLE, Count.UNAVAILABLE, Count.UNANSWERED, Count.LATE),
    *(Count.OVERLOADED, Count.UNCONFIRMED),
)


class HistoryPlan(NamedTuple):
    """The buckets to read for a range: `window` for the totals, and `line` for points `step` seconds apart."""

    start: int
    end: int
    step: int
    window: Window
    line: Span

    @property
    def chunks(self) -> list[Chunk]:
        return list_chunks([*self.window.spans, self.line])

    @property
    def sketched(self) -> list[Chunk]:
        return list_chunks(self.window.spans)


def parse_window(text: str) -> int | None:
    """Parse a window such as `5m` or `30d` into seconds, capped at a year. Return None if it is invalid."""
    return min(int(quantities.duration(text)), LONGEST) if re.fullmatch(WINDOW_PATTERN, text) else None


def plan_history(
    start: int, end: int, now: int, deadline: float = DEADLINE, levels: Sequence[Level] = LEVELS
) -> HistoryPlan:
    """Return the buckets to read for [start, end), in epoch seconds, clipped to the present and to one year."""
    end = min(end, now + 1)
    start = max(min(start, end), end - LONGEST)
    level = find_finest_level(start, now, levels)
    step = next((size for size in STEPS if size >= level.seconds and (end - start) / size < MAX_POINTS), STEPS[-1])
    first = start // step * step
    last = -(-end // step) * step
    return HistoryPlan(
        start,
        end,
        step,
        plan_window(start, end, now, deadline, levels),
        Span(level, first // level.seconds, last // level.seconds),
    )


def build_history(
    plan: HistoryPlan,
    chunks: Mapping[Chunk, Sequence[int]],
    events: Sequence[Event],
    watched_since: int | None,
    *,
    sketches: Mapping[Chunk, Sequence[int]] | None,
    target: str = DEFAULT,
    incidents: Sequence[Incident] = (),
) -> responses.History:
    """Build the response of `/api/history`. `sketches` holds the chunks in `plan.sketched`; a named target has none."""
    figures = measure_window(plan.window, chunks, watched_since)
    spans = plan.window.spans
    sketch = [] if sketches is None else add_legacy_histograms(merge_sketches(spans, sketches), spans, chunks)
    buckets_per_point = plan.step // plan.line.level.seconds
    columns = {
        counter.name.lower(): _sum_groups(list_series(plan.line, chunks, counter), buckets_per_point)
        for counter in COUNTED
    }
    first = plan.line.first * plan.line.level.seconds
    own = [event for event in events if target == DEFAULT or event["kind"] != "flip"]  # flips are the call center's
    flips = _list_event_flips(own) if target == DEFAULT else _list_incident_flips(incidents)
    return {
        "target": target,
        "from": plan.start,
        "to": plan.end,
        "step": plan.step,
        **figures.as_json(),
        "latency_ms": cast(responses.Percentiles, compute_percentiles_ms(sketch, PERCENTILES)),
        "points": [
            cast(responses.Point, {"at": first + index * plan.step, **dict(zip(columns, counts, strict=True))})
            for index, counts in enumerate(zip(*columns.values(), strict=True))
        ],
        "flips": [flip for flip in flips if plan.start <= flip["at"] < plan.end],
        "incidents": [incident.as_json() for incident in incidents if incident.overlaps(plan.start, plan.end)],
        "events": format_events(own, plan.start, plan.end),
    }


def format_events(events: Sequence[Event], start: float = 0, end: float = math.inf) -> list[responses.Event]:
    """Return the events of [start, end) as JSON, newest first. An outage counts if any part of it is in that range."""
    listed: list[responses.Event] = [
        {"at": event["at"], "kind": event["kind"], "text": describe_event(event)}
        for event in events
        if start <= event["at"] < end and parse_outage(event) is None
    ]
    listed += [_format_outage(outage) for outage in list_outages(events) if outage.overlaps(start, end)]
    return sorted(listed, key=lambda event: event["at"], reverse=True)


def _format_outage(outage: ProcessOutage) -> responses.Event:
    return {
        "at": outage.start,
        "kind": outage.kind.value,
        "text": outage.describe(),
        "outage": {"process": outage.process, "until": outage.end, "how": outage.how, "is_open": outage.is_open},
    }


def _list_event_flips(events: Sequence[Event]) -> list[responses.Flip]:
    flips = (event for event in events if event["kind"] == "flip")
    return [{"at": event["at"], "before": event["before"], "after": event["after"]} for event in flips]


def _list_incident_flips(incidents: Sequence[Incident]) -> list[responses.Flip]:
    """Return the state changes of incidents, newest first."""
    flips: list[responses.Flip] = []
    for incident in incidents:
        up = Status.AVAILABLE.name.lower()
        down = incident.status.name.lower()
        if incident.recovered is not None and not incident.removed:
            flips.append({"at": incident.recovered, "before": down, "after": up})
        if incident.was_up:  # as for the call center, the first state is no change
            flips.append({"at": incident.first_failure, "before": up, "after": down})
    return flips


def _sum_groups(counts: Sequence[int], size: int) -> list[int]:
    return [sum(counts[start : start + size]) for start in range(0, len(counts), size)]
