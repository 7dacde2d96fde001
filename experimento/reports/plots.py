"""Lay out the charts that templates/plots.html draws as SVG. Positions are percentages, so a chart fits any width."""

from math import floor, log10
from typing import Any

from experimento.judgement.models import Summary
from experimento.judgement.requirements import DETECTION, Kind
from experimento.judgement.wording import duration

_MOST_TICKS = 5  # their labels fit a phone


def ticks(high: float, most: int = _MOST_TICKS) -> list[float]:
    """Return up to `most` + 1 round values from 0 to `high`, which must be positive."""
    unit = 10 ** floor(log10(high / most))
    step = next(unit * factor for factor in (1, 2, 5, 10) if high / (unit * factor) <= most)
    return [round(step * number, 9) for number in range(int(high / step + 1e-9) + 1)]


def position(value: float, high: float) -> float:
    """Return a value as a percentage of an axis from 0 to `high`, clipped to the axis."""
    return round(min(100.0, max(0.0, 100 * value / high)), 2)


def detection_plot(summary: Summary) -> dict[str, Any] | None:
    """Return the time to detect of each repetition. A miss, or a repetition without evidence, is at the top edge."""
    if not (detection := summary.get("detection")) or not (repetitions := detection["repetitions"]):
        return None
    limits = [
        (item["limit"], item["text"])
        for item in summary["requirements"]
        if (item["kind"], item["subject"]) == (Kind.TIME.value, DETECTION) and item["limit"]
    ]
    high = 1.2 * max([detection["failures"]["longest"] or detection["timeout"], *(limit for limit, _text in limits)])

    def x(number: float) -> float:
        return position(number - 0.5, len(repetitions))

    numbers = [1, *(int(tick) for tick in ticks(max(len(repetitions), _MOST_TICKS)) if 1 < tick <= len(repetitions))]
    return {
        "x": [(x(number), number) for number in numbers],
        "y": [(100 - position(tick, high), duration(tick) if tick else "0") for tick in ticks(high)],
        "limits": [(100 - position(limit, high), text) for limit, text in limits],
        "points": [
            (x(number), 0 if each["detection"] is None else 100 - position(each["detection"], high), each)
            for number, each in enumerate(repetitions, 1)
        ],
    }
