"""Totals, latency percentiles and a time series for any range of up to a year."""

import re
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from comun.inputs import quantities
from comun.messages import DEADLINE
from monitor.dashboard.availability import Window, measure, window
from monitor.observability.events import Event, said
from monitor.observability.latency_sketch import milliseconds
from monitor.observability.legacy_latency import with_histograms
from monitor.observability.time_buckets import Chunk, Count, Span, chunks_of, finest, merged, series

UNITS = {unit: quantities.MICROSECONDS[unit] // 1_000_000 for unit in "smhdwy"}
LONGEST = UNITS["y"]
WINDOW_PATTERN = r"^[1-9][0-9]{0,3}[smhdwy]$"
STEPS = (1, 5, 10, 30, 60, 300, 900, 1_800, 3_600, 10_800, 21_600, 86_400)  # seconds between two points
MOST_POINTS = 400
PERCENTILES = {"p50": 0.5, "p90": 0.9, "p95": 0.95, "p99": 0.99}
COUNTED = (
    *(Count.ACCEPTED, Count.REFUSED, Count.AVAILABLE, Count.UNAVAILABLE, Count.UNANSWERED, Count.LATE),
    *(Count.OVERLOADED, Count.UNCONFIRMED),
)


class Plan(NamedTuple):
    """The buckets to read for a range: `window` for the totals, and `line` for points `step` seconds apart."""

    start: int
    end: int
    step: int
    window: Window
    line: Span

    @property
    def chunks(self) -> list[Chunk]:
        return chunks_of([*self.window.spans, self.line])

    @property
    def sketched(self) -> list[Chunk]:
        return chunks_of(self.window.spans)


def seconds_of(text: str) -> int | None:
    """Parse a window such as `5m` or `30d` into seconds, capped at a year. Return None if it is invalid."""
    return min(int(quantities.duration(text)), LONGEST) if re.fullmatch(WINDOW_PATTERN, text) else None


def plan(start: int, end: int, now: int, deadline: float = DEADLINE) -> Plan:
    """Return the buckets to read for [start, end), in epoch seconds, clipped to the present and to one year."""
    end = min(end, now + 1)
    start = max(min(start, end), end - LONGEST)
    level = finest(start, now)
    step = next((size for size in STEPS if size >= level.seconds and (end - start) / size < MOST_POINTS), STEPS[-1])
    first, last = start // step * step, -(-end // step) * step
    return Plan(
        start, end, step, window(start, end, now, deadline), Span(level, first // level.seconds, last // level.seconds)
    )


def compose(
    plan: Plan,
    chunks: Mapping[Chunk, Sequence[int]],
    events: Sequence[Event],
    watched_since: int | None,
    *,
    sketches: Mapping[Chunk, Sequence[int]],
) -> dict[str, Any]:
    """Build the response of `/api/history`. `sketches` holds the chunks in `plan.sketched`."""
    measured = measure(plan.window, chunks, watched_since)
    sketch = with_histograms(merged(plan.window.spans, sketches), plan.window.spans, chunks)
    buckets_per_point = plan.step // plan.line.level.seconds
    columns = {
        counter.name.lower(): _summed(series(plan.line, chunks, counter), buckets_per_point) for counter in COUNTED
    }
    first = plan.line.first * plan.line.level.seconds
    in_range = [event for event in events if plan.start <= event["at"] < plan.end]
    return {
        "from": plan.start,
        "to": plan.end,
        "step": plan.step,
        **measured.as_json(),
        "latency_ms": milliseconds(sketch, PERCENTILES),
        "points": [
            {"at": first + index * plan.step, **dict(zip(columns, counts, strict=True))}
            for index, counts in enumerate(zip(*columns.values(), strict=True))
        ],
        "flips": [
            {"at": event["at"], "before": event["before"], "after": event["after"]}
            for event in in_range
            if event["kind"] == "flip"
        ],
        "events": [{"at": event["at"], "kind": event["kind"], "text": said(event)} for event in in_range],
    }


def _summed(counts: Sequence[int], each: int) -> list[int]:
    return [sum(counts[place : place + each]) for place in range(0, len(counts), each)]
