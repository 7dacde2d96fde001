"""The error budget: allowed and actual failures, burn rates, and a forecast of when the budget runs out.

Budget and burn rate are defined as in Google's The Site Reliability Workbook, chapters 2 and 5.
"""

from collections.abc import Mapping, Sequence
from typing import NamedTuple

from comun.messages import DEADLINE
from comun.stats.intervals import Interval
from observatorio.counters.time_buckets import LEVELS, Chunk, Level, find_finest_level, list_chunks
from observatorio.panel import responses
from observatorio.panel.availability import Share, Window, WindowFigures, measure_window, plan_window
from observatorio.panel.intervals import compute_exact_interval

DAY = 86_400
WINDOWS = {"7d": 7 * DAY, "30d": 30 * DAY}
RECENT = {"1h": 3_600, "6h": 21_600}  # burn rate windows; the forecast uses the last one
BLOCKS = 12  # blocks per burn rate window; their variance reveals outages (see decision 0008)


class BudgetPlan(NamedTuple):
    """The buckets to read: each budget window in days and each burn rate window in blocks, oldest first."""

    now: int
    days: dict[str, list[Window]]
    blocks: dict[str, list[Window]]

    @property
    def chunks(self) -> list[Chunk]:
        stretches = (*self.days.values(), *self.blocks.values())
        return list_chunks(span for pieces in stretches for piece in pieces for span in piece.spans)


def plan_budget(now: int, deadline: float = DEADLINE, levels: Sequence[Level] = LEVELS) -> BudgetPlan:
    """Return the buckets to read at `now` (epoch seconds)."""
    return BudgetPlan(
        now,
        {name: _split_windows(length, DAY, now, deadline, levels) for name, length in WINDOWS.items()},
        {name: _split_windows(length, length // BLOCKS, now, deadline, levels) for name, length in RECENT.items()},
    )


def build_budget(
    plan: BudgetPlan,
    chunks: Mapping[Chunk, Sequence[int]],
    watched_since: int | None,
    target: float,
    metric: str = "service",
) -> responses.Budget:
    """Build the response of `/api/budget` from the chunks of a plan. `metric` is one of `responses.METRICS`."""
    recent = {
        name: [measure_window(block, chunks, None).share(metric) for block in blocks]
        for name, blocks in plan.blocks.items()
    }
    last, blocks = list(recent.items())[-1]
    daily_requests = _sum_shares(blocks).total * DAY / RECENT[last]
    # per day: worst case, best case
    gained = [daily_requests * (1 - target - share) for share in reversed(estimate_failure_rate(blocks))]
    return {
        "target": target,
        "metric": metric,
        "burn_rates": [_build_burn_rate(name, blocks, target) for name, blocks in recent.items()],
        "windows": [
            _build_budget_window(
                name, [measure_window(day, chunks, watched_since) for day in days], metric, gained, target, now=plan.now
            )
            for name, days in plan.days.items()
        ],
    }


def estimate_failure_rate(blocks: Sequence[Share]) -> Interval:
    """Return a confidence interval for the failure rate, from the blocks of a window.

    Failures cluster in outages, so the sample size is divided by the design effect (Kish 1965), which is estimated from
    the variance between blocks.
    """
    good, total = _sum_shares(blocks)
    share = 1 - good / total if total else 0.0
    scatter = sum((block.total - block.good - share * block.total) ** 2 for block in blocks)
    design_effect = max(1.0, scatter / (total * share * (1 - share))) if 0 < share < 1 else 1.0
    low, high = compute_exact_interval(good / design_effect, total / design_effect)
    return Interval(1 - high, 1 - low)


def forecast_days_left(left: float, gained: float, leaving: Sequence[float]) -> float | None:
    """Return the days until a budget of `left` failures runs out, or None if it outlasts the rolling window.

    Each day adds `gained` and removes the balance of the day that leaves the window. `leaving` lists those balances,
    oldest first; they may be negative.
    """
    for day, leaves in enumerate(leaving):
        after = left + gained - leaves
        if after < 0:
            return day + left / (left - after)
        left = after
    return None


def _split_windows(length: int, step: int, now: int, deadline: float, levels: Sequence[Level]) -> list[Window]:
    """Split the last `length` seconds into windows of `step` seconds.

    The start is aligned to the finest buckets still retained, so that no two windows share a bucket.
    """
    end = now + 1
    size = find_finest_level(end - length, now, levels).seconds
    return [
        plan_window(at, min(at + step, end), now, deadline, levels)
        for at in range((end - length) // size * size, end, step)
    ]


def _sum_shares(shares: Sequence[Share]) -> Share:
    return Share(sum(share.good for share in shares), sum(share.total for share in shares))


def _build_burn_rate(name: str, blocks: Sequence[Share], target: float) -> responses.BurnRate:
    """Return the failure rate as a multiple of the allowed one; null without requests or with a 100 % target."""
    good, total = _sum_shares(blocks)
    if not total or target == 1:
        return {"window": name, "total": total, "rate": None, "low": None, "high": None}
    rate, low, high = (share / (1 - target) for share in (1 - good / total, *estimate_failure_rate(blocks)))
    return {"window": name, "total": total, "rate": rate, "low": low, "high": high}


def _build_budget_window(
    name: str, days: Sequence[WindowFigures], metric: str, gained: Sequence[float], target: float, *, now: int
) -> responses.BudgetWindow:
    shares = [day.share(metric) for day in days]
    good, total = _sum_shares(shares)
    allowed = round((1 - target) * total, 6)
    spent = total - good
    leaving = [(1 - target) * day.total - (day.total - day.good) for day in shares]
    ends: list[float] = []
    if spent > allowed:
        outlook = "spent"
    else:
        ends = [
            end
            for daily_gain in gained
            if (end := forecast_days_left(allowed - spent, daily_gain, leaving)) is not None
        ]
        outlook = ("lasts", "unsure", "runs_out")[len(ends)] if any(gained) else "unsure"  # no recent traffic
    return {
        "window": name,
        "total": total,
        "allowed": allowed,
        "spent": spent,
        "unknown_seconds": sum(day.unknown_seconds for day in days),
        "outlook": outlook,
        "runs_out": [now + end * DAY for end in ends] if outlook == "runs_out" else None,
    }
