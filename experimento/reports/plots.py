"""Lay out the charts that templates/plots.html draws as SVG. Positions are percentages, so a chart fits any width."""

from math import floor, log10
from typing import Any

from experimento.judgement.detection import is_untimed
from experimento.judgement.models import Summary
from experimento.stats.formatting import format_duration
from experimento.stats.metrics import Metric, MetricKind

_MOST_TICKS = 5  # their labels fit a phone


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
    if not (detection := summary.get("detection")) or not (repetitions := detection["repetitions"]):
        return None
    if is_untimed(detection):
        return None
    limits = [
        (item["limit"], item["text"])
        for item in summary["requirements"]
        if (item["kind"], item["subject"]) == (MetricKind.TIME.value, Metric.DETECTION) and item["limit"]
    ]
    high = 1.2 * max(
        longest, detection["failures"]["longest"] or detection["timeout"], *(limit for limit, _text in limits)
    )

    def to_x(number: float) -> float:
        return scale_to_axis(number - 0.5, len(repetitions))

    numbers = [
        1,
        *(int(tick) for tick in choose_ticks(max(len(repetitions), _MOST_TICKS)) if 1 < tick <= len(repetitions)),
    ]
    return {
        "is_own": "own" in detection,
        "x": [(to_x(number), number) for number in numbers],
        "y": [(100 - scale_to_axis(tick, high), format_duration(tick) if tick else "0") for tick in choose_ticks(high)],
        "limits": [(100 - scale_to_axis(limit, high), text) for limit, text in limits],
        "points": [
            (
                to_x(number),
                0 if repetition["detection"] is None else 100 - scale_to_axis(repetition["detection"], high),
                {**repetition, "is_late": any((repetition["detection"] or 0) > limit for limit, _text in limits)},
            )
            for number, repetition in enumerate(repetitions, 1)
        ],
    }
