"""Met, not met or inconclusive: what a run proves about a share of its requests. Pure; called by the summary."""

from bisect import bisect_right
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import lru_cache, partial
from math import ceil

import numpy as np

from comun.i18n.language import _
from experimento.stats.intervals import (
    ALPHA,
    LEAST_WORTH,
    Flags,
    Floats,
    Interval,
    binomial_quantile,
    bounds_against_outages,
    design_effect,
    exact,
    is_clustered,
    longest_failure_run,
    outage_shown,
)

_LIKELY = 0.8  # chance with which the further requests that are advised settle the matter
# Outages of a size show a design effect of up to twice that size: 1.9 times in three of a hundred runs.
_EXPLAINED = 2.0
_SHARES = 100  # points of the posterior
_REACH = 1e7  # requests beyond which no advice is given


class Verdict(StrEnum):
    """The three answers; in order of what weighs most when several requirements are judged."""

    NOT_MET = "not_met"  # the whole interval lies below the requirement
    INCONCLUSIVE = "inconclusive"  # the interval holds the requirement: more evidence is needed
    MET = "met"  # the whole interval satisfies the requirement

    @property
    def text(self) -> str:
        return _TEXT[self]


_TEXT = {
    Verdict.MET: _("cumple"),
    Verdict.NOT_MET: _("no cumple"),
    Verdict.INCONCLUSIVE: _("no concluyente"),
}


@dataclass(frozen=True, slots=True)
class Estimate:
    """A share of successes and how well it is known."""

    good: int
    total: int
    interval: Interval  # from 0 to 1, which decides nothing, where the sample is too small for one
    effect: float  # design effect: requests that are worth one independent one; 1 when failures do not cluster

    @property
    def ratio(self) -> float | None:
        """The share, None of nothing."""
        return self.good / self.total if self.total else None

    @property
    def worth(self) -> float:
        """The independent requests that the sample is worth."""
        return self.total / self.effect

    @property
    def bounded(self) -> bool:
        """Tell whether the sample is worth enough independent requests for an interval."""
        return self.worth >= LEAST_WORTH


@dataclass(frozen=True, slots=True)
class Judgement:
    """A share of successes against its target."""

    verdict: Verdict
    estimate: Estimate
    chance: float  # of as many failures as there are, or more, if the target is only just met
    outage: int  # requests of the longest one that it was judged against: declared, or seen and longer
    more: int | None = None  # further requests that would probably settle an inconclusive verdict; None: no such number
    needed: int | None = None  # requests that this outage asks for, if that is what leaves it inconclusive
    groups: int | None = None  # requests of the largest outage that MET holds against


def estimate(succeeded: Flags, outage: int = 1) -> Estimate:
    """Estimate a share from its requests in the order of their times.

    Exact one-sided bounds (Clopper-Pearson), each wrong with a chance of ALPHA at most. If failures cluster in
    time, the sample counts as small as the block bootstrap says it is; worth fewer than LEAST_WORTH, nothing
    is known of the share.

    Against declared outages of so many requests the sample counts by their size, unless what was seen contradicts it:
    a longer one does, but where nothing was ever served there is no service to have one.
    """
    good, total = int(succeeded.sum()), len(succeeded)
    effect = design_effect(succeeded) if is_clustered(~succeeded) else 1.0
    longest = longest_failure_run(~succeeded) if outage > 1 and good else 0
    declared = outage > 1 and longest <= outage and effect <= _EXPLAINED * outage
    effect = outage if declared else max(effect, longest)
    if total / effect < LEAST_WORTH:
        return Estimate(good, total, Interval(0.0, 1.0), effect)
    bounds = bounds_against_outages(total - good, total, outage) if declared else exact(good / effect, total / effect)
    return Estimate(good, total, bounds, effect)


def judge(succeeded: Flags, target: float, *, strict: bool = False, outage: int = 1) -> Judgement:
    """Judge a share, and say what an inconclusive verdict is short of.

    `strict`: the share has to exceed the target, not only to reach it. `outage`: either has to hold against outages
    that hit so many requests.
    """
    verdict, found, outage = decide(succeeded, target, strict=strict, outage=outage)
    failures = found.total - found.good
    chance = chance_of_failures(found, target, outage)
    if verdict is Verdict.MET:
        groups = max(tolerated_outage(failures, found.total, target), longest_failure_run(~succeeded))
        return Judgement(verdict, found, chance, outage, groups=groups)
    if verdict is Verdict.NOT_MET:
        return Judgement(verdict, found, chance, outage)
    if outage > 1 and (needed := requests_needed(failures, target, outage)) > found.total:
        return Judgement(verdict, found, chance, outage, needed=needed)
    more = more_requests(found.good, found.total, target, found.effect)
    return Judgement(verdict, found, chance, outage, more=more)


def decide(succeeded: Flags, target: float, *, strict: bool = False, outage: int = 1) -> tuple[Verdict, Estimate, int]:
    """Return MET if the lower bound reaches the target, NOT MET if the upper one stays below it, and what it rests on.

    Without an interval neither, even if nothing at all succeeded: a few failures may be one event. MET also has to hold
    against the longest outage that the run shows: who saw five requests fail in a row cannot assume that no outage hits
    more than three. If it does not, that outage takes the place of the declared one.
    """
    found = estimate(succeeded, outage)
    verdict = compare_with_target(found.interval, target, strict=strict)
    if verdict is not Verdict.MET or not (shown := unproven_outage(succeeded, target, outage)):
        return verdict, found, outage
    enough = found.total >= LEAST_WORTH * shown
    interval = bounds_against_outages(found.total - found.good, found.total, shown) if enough else Interval(0.0, 1.0)
    return Verdict.INCONCLUSIVE, replace(found, interval=interval, effect=float(shown)), shown


def unproven_outage(succeeded: Flags, target: float, outage: int = 1) -> int | None:
    """Return the size of the longest outage that the run shows if it is too short to prove the target against that."""
    total, failures = len(succeeded), len(succeeded) - int(succeeded.sum())
    shown = outage_shown(total, failures, longest_failure_run(~succeeded))
    return shown if shown > outage and requests_needed(failures, target, shown) > total else None


def compare_with_target(interval: Interval, target: float, *, strict: bool = False) -> Verdict:
    """Say on which side of the target the interval lies, if on one."""
    if interval.low > target or (interval.low == target and not strict):
        return Verdict.MET
    if interval.high < target or (interval.high == target and strict):
        return Verdict.NOT_MET
    return Verdict.INCONCLUSIVE


@lru_cache(maxsize=1_000)  # a tenth of a second each
def more_requests(good: int, total: int, target: float, effect: float = 1.0) -> int | None:
    """Return how many further requests settle the matter with a chance of 80 %, or None if ten million do not.

    The chance is the posterior predictive one: what was seen bounds the share of failures and does not fix it
    (Jeffreys' prior, its beta posterior taken at equally likely shares; nothing seen: no failure to come). Counts on
    the number of failures allowed by the exact bounds at each size that has them; rounded up to two digits.
    """
    from scipy.special import bdtr, betaincinv  # noqa: PLC0415

    seen, failed = total / effect, (total - good) / effect
    levels = (np.arange(_SHARES) + 0.5)[:, None] / _SHARES
    shares = betaincinv(failed + 0.5, seen - failed + 0.5, levels) if seen else np.zeros((1, 1))
    sizes = np.unique(np.ceil(np.geomspace(max(seen, 1), _REACH, 500)))
    extra = np.ceil(sizes - seen).astype(int)
    few = binomial_quantile(ALPHA, sizes, 1 - target) - 1  # at most so many failures: MET
    many = binomial_quantile(1 - ALPHA, sizes, 1 - target) + 1  # at least so many: NOT MET

    def chance(most: Floats) -> Floats:  # that at most so many of the further requests fail
        return np.asarray(np.where(most < 0, 0.0, bdtr(np.clip(most, 0, extra), extra, shares)).mean(axis=0))

    met, not_met = chance(np.floor(few - failed)), 1 - chance(np.ceil(many - failed) - 1)
    # The chance is a saw: what counts is where it stays high.
    unsettled = np.flatnonzero((met + not_met < _LIKELY) | (sizes < LEAST_WORTH))
    first = int(unsettled[-1]) + 1 if unsettled.size else 0
    if first == len(sizes):
        return None
    needed = ceil(float(extra[first]) * effect)
    unit = int(10 ** max(0, len(str(needed)) - 2))
    return max(1, ceil(needed / unit) * unit)


def requests_needed(failures: int, target: float, outage: int = 1, alpha: float = ALPHA) -> int:
    """Return how many requests prove the target against outages that hit at most `outage` of them, so many failing.

    From there on `bounds_against_outages` reaches it: Q(F / outage + 1, n (1 - target) / outage) <= alpha.
    """
    from scipy.special import gammainccinv  # noqa: PLC0415

    outages = float(gammainccinv(failures / outage + 1, alpha))
    return max(LEAST_WORTH * outage, ceil(outage * outages / (1 - target)))


def tolerated_outage(failures: int, total: int, target: float) -> int:
    """Return how many requests an outage may hit at the most for so many of them to prove the target; at least 1.

    A run that saw few failures cannot know how they come: this is the assumption on which its MET rests.
    """
    needed = partial(requests_needed, failures, target)
    return max(1, bisect_right(range(1, total + 1), total, key=needed))


def chance_of_failures(found: Estimate, target: float, outage: int = 1) -> float:
    """Return the chance of as many failures, or more, if the share is the target itself: the p-value of NOT MET."""
    from scipy.special import betainc, gammainc  # noqa: PLC0415

    failures, worth = (found.total - found.good) / found.effect, found.worth
    if not failures or not found.bounded:
        return 1.0
    if found.effect == outage > 1:
        return float(gammainc(failures, worth * (1 - target)))
    return float(betainc(failures, worth - failures + 1, 1 - target))
