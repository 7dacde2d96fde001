"""Error budget (pure): how many failures the requirement allows, how many there were, and when none is left.

Budget and burn rate are those of Google, The Site Reliability Workbook, chapters 2 and 5.
"""

from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from comun.messages import DEADLINE
from comun.stats.intervals import Interval, exact
from monitor.dashboard.availability import Measured, Share, Window, measure, window
from monitor.observability.time_buckets import Chunk, chunks_of, finest

DAY = 86_400
WINDOWS = {"7d": 7 * DAY, "30d": 30 * DAY}
RECENT = {"1h": 3_600, "6h": 21_600}  # what burn rates are measured over; the last one tells what is to come
BLOCKS = 12  # of a recent stretch, by whose scatter outages are seen (docs/operations.md says how well)
OUTLOOKS = ("spent", "runs_out", "lasts", "unsure")


class Plan(NamedTuple):
    """Which buckets a reading needs: of each stretch of time its pieces, the oldest first."""

    now: int
    days: dict[str, list[Window]]
    blocks: dict[str, list[Window]]

    @property
    def chunks(self) -> list[Chunk]:
        stretches = (*self.days.values(), *self.blocks.values())
        return chunks_of(span for pieces in stretches for piece in pieces for span in piece.spans)


def plan(now: int, deadline: float = DEADLINE) -> Plan:
    """Plan a reading at `now` (epoch seconds)."""
    return Plan(
        now,
        {name: _pieces(length, DAY, now, deadline) for name, length in WINDOWS.items()},
        {name: _pieces(length, length // BLOCKS, now, deadline) for name, length in RECENT.items()},
    )


def compose(
    plan: Plan, chunks: Mapping[Chunk, Sequence[int]], watched_since: int | None, target: float
) -> dict[str, Any]:
    recent = {name: [measure(each, chunks, None).service for each in blocks] for name, blocks in plan.blocks.items()}
    last, blocks = list(recent.items())[-1]
    pace = _sum(blocks).total * DAY / RECENT[last]
    gained = [pace * (1 - target - share) for share in reversed(failing(blocks))]  # a day: at worst, at best
    return {
        "target": target,
        "burn_rates": [{"window": name, **_burn_rate(blocks, target)} for name, blocks in recent.items()],
        "windows": [
            {"window": name, **_budget([measure(day, chunks, watched_since) for day in days], gained, target, plan.now)}
            for name, days in plan.days.items()
        ],
    }


def failing(blocks: Sequence[Share]) -> Interval:
    """Return the bounds of the share of requests that fail, from the blocks of a stretch of time.

    Failures come in outages, so the sample counts as small as the scatter between its blocks says (Kish 1965).
    """
    good, total = _sum(blocks)
    share = 1 - good / total if total else 0.0
    scatter = sum((block.total - block.good - share * block.total) ** 2 for block in blocks)
    effect = max(1.0, scatter / (total * share * (1 - share))) if 0 < share < 1 else 1.0
    low, high = exact(good / effect, total / effect)
    return Interval(1 - high, 1 - low)


def lasts(left: float, gained: float, leaving: Sequence[float]) -> float | None:
    """Return the days until nothing is left of a budget, None if the window is renewed before.

    Each day brings `gained` and takes with it what the oldest day in the window had left, which may be a debt.
    """
    for day, leaves in enumerate(leaving):
        after = left + gained - leaves
        if after < 0:
            return day + left / (left - after)
        left = after
    return None


def _pieces(length: int, step: int, now: int, deadline: float) -> list[Window]:
    """Cut the time up to now; it begins where buckets that are kept for so long do, so that no two pieces overlap."""
    end = now + 1
    size = finest(end - length, now).seconds
    return [window(at, min(at + step, end), now, deadline) for at in range((end - length) // size * size, end, step)]


def _sum(shares: Sequence[Share]) -> Share:
    return Share(sum(share.good for share in shares), sum(share.total for share in shares))


def _burn_rate(blocks: Sequence[Share], target: float) -> dict[str, Any]:
    """Return how many times faster failures come than the requirement allows; null where it allows none."""
    good, total = _sum(blocks)
    if not total or target == 1:
        return {"total": total, "rate": None, "low": None, "high": None}
    low, high = failing(blocks)
    shares = {"rate": 1 - good / total, "low": low, "high": high}
    return {"total": total, **{name: share / (1 - target) for name, share in shares.items()}}


def _budget(days: Sequence[Measured], gained: Sequence[float], target: float, now: int) -> dict[str, Any]:
    services = [day.service for day in days]
    good, total = _sum(services)
    allowed, spent = round((1 - target) * total, 6), total - good
    leaving = [(1 - target) * day.total - (day.total - day.good) for day in services]
    ends: list[float] = []
    if spent > allowed:
        outlook = "spent"
    else:
        ends = [end for each in gained if (end := lasts(allowed - spent, each, leaving)) is not None]
        outlook = ("lasts", "unsure", "runs_out")[len(ends)] if any(gained) else "unsure"  # if not, nobody asks
    return {
        "total": total,
        "allowed": allowed,
        "spent": spent,
        "unknown_seconds": sum(day.unknown_seconds for day in days),
        "outlook": outlook,
        "runs_out": [now + end * DAY for end in ends] if outlook == "runs_out" else None,
    }
