"""Lay out the charts that templates/plots.html draws as SVG. Positions are percentages, so a chart fits any width."""

from collections.abc import Sequence
from math import floor, log10
from typing import Any, NamedTuple

from comun.i18n.figures import percent
from comun.i18n.language import _
from experimento.judgement.detection import read_detection
from experimento.judgement.models import LoggedFigures, RequirementResult, Summary
from experimento.judgement.wording import format_setting
from experimento.stats.formatting import format_duration
from experimento.stats.metrics import Metric, MetricKind

_MOST_TICKS = 5  # their labels fit a phone


class _Point(NamedTuple):
    x: float
    y: float
    style: str  # its CSS class
    title: str


def choose_ticks(high: float, most: int = _MOST_TICKS) -> list[float]:
    """Return up to `most` + 1 round values from 0 to `high`, which must be positive."""
    unit = 10 ** floor(log10(high / most))
    step = next(unit * factor for factor in (1, 2, 5, 10) if high / (unit * factor) <= most)
    return [round(step * number, 9) for number in range(int(high / step + 1e-9) + 1)]


def scale_to_axis(value: float, high: float) -> float:
    """Return a value as a percentage of an axis from 0 to `high`, clipped to the axis."""
    return round(min(100.0, max(0.0, 100 * value / high)), 2)


def build_detection_plot(summary: Summary, longest: float = 0.0) -> dict[str, Any] | None:
    """Return the time to detect of each repetition. A miss, or a repetition without evidence, is at the top edge.

    The axis reaches at least to `longest` microseconds, so that two charts can share it.
    """
    detection = read_detection(summary)
    if not (detection and detection.repetitions and detection.is_timed):
        return None
    repetitions = detection.repetitions
    limits = [
        (item["limit"], item["text"])
        for item in summary["requirements"]
        if (item["kind"], item["subject"]) == (MetricKind.TIME.value, Metric.DETECTION) and item["limit"]
    ]
    slowest = detection.failures.longest or detection.timeout
    high = 1.2 * max(longest, slowest, *(limit for limit, _text in limits))

    def to_x(number: float) -> float:
        return scale_to_axis(number - 0.5, len(repetitions))

    numbers = [
        1,
        *(int(tick) for tick in choose_ticks(max(len(repetitions), _MOST_TICKS)) if 1 < tick <= len(repetitions)),
    ]
    return {
        "x_title": _("fallo") if detection.own else _("repetición"),
        "x": [(to_x(number), number) for number in numbers],
        "y": [(100 - scale_to_axis(tick, high), format_duration(tick) if tick else "0") for tick in choose_ticks(high)],
        "limits": [(100 - scale_to_axis(limit, high), text) for limit, text in limits],
        "points": [
            _Point(
                x=to_x(number),
                y=0 if entry.detection is None else 100 - scale_to_axis(entry.detection, high),
                style="late" if any((entry.detection or 0) > limit for limit, _text in limits) else entry.outcome,
                title=entry.cause or _describe_delay(entry.detection),
            )
            for number, entry in enumerate(repetitions, 1)
        ],
    }


def build_value_plot(
    figures: LoggedFigures, results: Sequence[RequirementResult], longest: float = 0.0
) -> dict[str, Any] | None:
    """Return a measure's values over time, against the limits of its requirements; None if it has no value.

    An axis of times reaches at least to `longest` microseconds, so that two charts can share it.
    """
    if not (points := figures["points"]):
        return None
    is_time = figures["is_time"]
    texts_by_limit: dict[float, list[str]] = {}
    for item in results:
        if item["subject"] == figures["name"]:
            texts_by_limit.setdefault(item["limit"] or item["target"], []).append(item["text"])
    limits = [(limit, ", ".join(texts)) for limit, texts in texts_by_limit.items()]
    seconds = max(figures["watched"] / 1e6, points[-1][0], 0.1)
    format_value = format_duration if is_time else percent
    top = max(1.0, longest, *(value for _at, value in points), *(limit for limit, _text in limits)) if is_time else 1.0
    high = 1.15 * top  # leaves room for the text of a limit

    def is_beyond(value: float) -> bool:
        return any(value > limit if is_time else value < limit for limit, _text in limits)

    ticks = choose_ticks(high if is_time else top)
    return {
        "is_time": is_time,
        "is_sample": len(points) < figures["count"],
        "x_title": _("segundos desde que empezó la lectura"),
        "x": [(scale_to_axis(tick, seconds), format_setting(tick)) for tick in choose_ticks(seconds)],
        "y": [(100 - scale_to_axis(tick, high), format_value(tick) if tick else "0") for tick in ticks],
        "limits": [(100 - scale_to_axis(limit, high), text) for limit, text in limits],
        "points": [
            _Point(
                x=scale_to_axis(at, seconds),
                y=100 - scale_to_axis(value, high),
                style="late" if is_beyond(value) else "seen",
                title=format_value(value),
            )
            for at, value in points
        ],
    }


def _describe_delay(delay: int | None) -> str:
    return _("sin aviso") if delay is None else format_duration(delay)
