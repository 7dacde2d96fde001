"""Judge a success rate against its target, and combine several verdicts with a correction for multiple tests."""

from bisect import bisect_right
from collections.abc import Sequence
from dataclasses import dataclass, replace
from enum import StrEnum
from functools import lru_cache, partial
from math import ceil, inf
from typing import Any

import numpy as np

from comun.i18n.figures import count
from comun.i18n.language import N_, _
from comun.stats.intervals import ALPHA, Interval, exact
from experimento.stats.intervals import (
    MIN_EFFECTIVE_SIZE,
    Flags,
    Floats,
    binomial_p_value,
    binomial_quantile,
    bounds_against_outages,
    design_effect,
    infer_outage_size,
    is_clustered,
    longest_failure_run,
)

_LIKELY = 0.8  # probability that the advised extra requests give a conclusive verdict
# Outages of size n can show a design effect of up to 2n; 1.9n occurs in 3 % of runs.
_EXPLAINED = 2.0
_SHARES = 100  # quantiles at which the posterior is evaluated
_MAX_REQUESTS = 1e7  # requests beyond which no advice is given
_DOMINANT = 2 / 3  # share of the failures from which one outage accounts for the run's result

PLAIN_FAILURE = 20
"""Error budgets that a run must spend to be NOT_MET however its failures cluster. By Markov's inequality, a service
that meets its target spends that many in at most one run of twenty."""
HORIZON = (
    300e6  # microseconds; a run that ends early is judged against the budget of at least this time, or of its plan
)


@dataclass(frozen=True, slots=True)
class WideMargin:
    """How far a run must miss its target to be NOT_MET without a proof. Decision 0039 compares other values."""

    least: float = 0.2  # share that must fail in any case; at 99 % or more, that is a plain failure already
    budgets: float = 3  # error budgets that the run must spend,
    shortfall: float = 0.25  # or else its distance below the target: no run can spend three budgets of a median

    def compute_threshold(self, target: float) -> float:
        """Return the failed share from which a run misses this target widely."""
        budget = 1 - target
        threshold = min(self.budgets * budget, budget + self.shortfall, 1.0)
        return round(max(self.least, threshold), 9)


class Verdict(StrEnum):
    """The possible verdicts, in order of precedence when several requirements are combined."""

    NOT_MET = "not_met"  # the whole interval lies below the requirement
    INCONCLUSIVE = "inconclusive"  # the interval contains the target: more evidence is needed
    MET = "met"  # the whole interval satisfies the requirement

    @property
    def text(self) -> str:
        return _(_TEXT[self])


_TEXT = {
    Verdict.MET: N_("cumple"),
    Verdict.NOT_MET: N_("no cumple"),
    Verdict.INCONCLUSIVE: N_("no concluyente"),
}


@dataclass(frozen=True, slots=True)
class Estimate:
    """A success rate with its confidence interval."""

    good: int
    total: int
    interval: Interval  # [0, 1] if the sample is too small
    effect: float  # design effect; 1 when failures do not cluster

    @property
    def ratio(self) -> float | None:
        """The success rate, or None for an empty sample."""
        return self.good / self.total if self.total else None

    @property
    def failed(self) -> float:
        """The failure rate; 0 for an empty sample."""
        return (self.total - self.good) / self.total if self.total else 0.0

    @property
    def worth(self) -> float:
        """The effective sample size."""
        return self.total / self.effect

    @property
    def bounded(self) -> bool:
        """Whether the effective sample size is large enough for an interval."""
        return self.worth >= MIN_EFFECTIVE_SIZE


@dataclass(frozen=True, slots=True)
class Judgement:
    """A verdict and the figures that support it."""

    verdict: Verdict
    estimate: Estimate
    chance: float  # p-value: probability of at least this many failures at exactly the target rate
    outage: int  # outage size used, in requests: the declared one, or a longer observed one
    more: int | None = None  # extra requests likely to resolve an inconclusive verdict; None if unknown
    needed: int | None = None  # total requests required, if the outage size makes the verdict inconclusive
    groups: int | None = None  # largest outage that MET holds against, in requests
    is_plain: bool = False  # NOT_MET by the error budget, whatever the interval says
    is_ongoing: bool = False  # the run ended in its main outage, and `more` assumes that the outage continues
    lone_outage: int | None = None  # length of the one outage that makes the run miss the target, in requests
    is_wide: bool = False  # NOT_MET by a wide margin, which by itself is a fact about this run and no proof


def count_spent_budgets(failed: float, target: float) -> float:
    """Return a failed share as a multiple of the share that the target allows to fail."""
    if target >= 1:
        return inf if failed else 0.0
    return round(failed / (1 - target), 6)  # 1 - 0.99 exceeds 0.01 in binary


def is_plain_failure(failed: float, target: float, progress: float = 1.0) -> bool:
    """Return whether a failed share refutes the target without any assumption about clustering.

    `progress` comes from `measure_progress`; it is 1 for a completed run.
    """
    return count_spent_budgets(failed * progress, target) >= PLAIN_FAILURE


def exceeds_wide_margin(failed: float, target: float, progress: float = 1.0) -> bool:
    """Return whether a failed share is far beyond the allowed one. `progress` is that of `is_plain_failure`."""
    return round(failed * progress, 9) >= WideMargin().compute_threshold(target)


def is_wide_miss(failed: float, total: int, target: float, progress: float = 1.0) -> bool:
    """Return whether a run of `total` requests misses the target widely, and not just because it has so few."""
    if not exceeds_wide_margin(failed, target, progress):
        return False
    good = round((1 - failed) * total)
    return binomial_p_value(good, total, target) <= ALPHA


def measure_progress(requests: int, planned: int | None, elapsed: float) -> float:
    """Return the share of its plan, or of HORIZON if that is greater, that a run has covered in `elapsed` microseconds.

    A run that is stopped during an outage overstates the failed share, so its failures are set against the budget of
    the longer run. Decision 0024 gives the error bound.
    """
    return min(1.0, max(requests / planned, elapsed / HORIZON)) if planned else 1.0


def estimate_rate(succeeded: Flags, outage: int = 1) -> Estimate:
    """Estimate the success rate of requests given in time order.

    The bounds are exact and one-sided (Clopper-Pearson), each with an error rate of at most ALPHA. If failures cluster,
    the sample is reduced by the design effect. Below an effective size of MIN_EFFECTIVE_SIZE the interval is
    [0, 1].

    With `outage` > 1, the sample is counted in outages of that many requests, unless the data contradict the
    declaration with a longer outage or stronger clustering. A sample without any success does not count as a longer
    outage.
    """
    good = int(succeeded.sum())
    total = len(succeeded)
    effect = design_effect(succeeded) if is_clustered(~succeeded) else 1.0
    longest = longest_failure_run(~succeeded) if outage > 1 and good else 0
    declared = outage > 1 and longest <= outage and effect <= _EXPLAINED * outage
    effect = outage if declared else max(effect, longest)
    if total / effect < MIN_EFFECTIVE_SIZE:
        return Estimate(good, total, Interval(0.0, 1.0), effect)
    bounds = bounds_against_outages(total - good, total, outage) if declared else exact(good / effect, total / effect)
    return Estimate(good, total, bounds, effect)


def judge_rate(
    succeeded: Flags, target: float, *, strict: bool = False, outage: int = 1, progress: float = 1.0
) -> Judgement:
    """Judge a success rate and, if inconclusive, estimate how many more requests are needed.

    With `strict`, the rate must exceed the target instead of just reaching it. MET and NOT_MET both allow for outages
    of up to `outage` requests. `progress` is that of `is_plain_failure`.
    """
    verdict, rate, outage = decide_verdict(succeeded, target, strict=strict, outage=outage, progress=progress)
    failures = rate.total - rate.good
    judgement = Judgement(verdict, rate, failures_p_value(rate, target, outage), outage)
    if verdict is Verdict.MET:
        groups = max(find_tolerated_outage(failures, rate.total, target), longest_failure_run(~succeeded))
        return replace(judgement, groups=groups)
    if verdict is Verdict.INCONCLUSIVE:
        return _size_longer_run(judgement, succeeded, target)
    if not is_plain_failure(rate.failed, target, progress):
        return replace(judgement, is_wide=is_wide_miss(rate.failed, rate.total, target, progress))
    return replace(judgement, is_plain=True, chance=min(judgement.chance, (1 - target) / rate.failed))


def _size_longer_run(judgement: Judgement, succeeded: Flags, target: float) -> Judgement:
    """Add to an inconclusive judgement the length of a run that would decide, if this run shows one."""
    rate = judgement.estimate
    outage = judgement.outage
    failures = rate.total - rate.good
    effect = rate.effect
    if effect not in (1, outage):
        # The design effect is estimated from blocks of a tenth of the run, so it understates longer outages.
        first, last = _find_main_outage(~succeeded, effect)
        length = last - first + 1
        misses = count_spent_budgets(rate.failed, target) > 1
        is_lone = np.count_nonzero(~succeeded[first : last + 1]) >= _DOMINANT * failures
        if is_lone and misses and not _has_subsided(~succeeded[first : last + 1]):
            # An overload does not end, while one finished outage says nothing about how often they occur.
            if more := _count_requests_to_refute(succeeded, first, last, target):
                return replace(judgement, more=more, is_ongoing=True)
            return replace(judgement, lone_outage=length)
        size = max(outage, longest_failure_run(~succeeded))
        is_short_outage = (is_lone or outage > 1) and rate.bounded and not misses
        if is_short_outage and (needed := count_requests_needed(failures, target, size)) > rate.total:
            return replace(judgement, outage=size, needed=needed)
        effect = max(effect, size) if misses else effect
    elif outage > 1 and (needed := count_requests_needed(failures, target, outage)) > rate.total:
        return replace(judgement, needed=needed)
    return replace(judgement, more=estimate_extra_requests(rate.good, rate.total, target, effect))


def _find_main_outage(failed: Flags, pause: float) -> tuple[int, int]:
    """Return the first and last index of the largest group of failures that are at most `pause` requests apart."""
    indices = np.flatnonzero(failed)
    largest = max(np.split(indices, np.flatnonzero(np.diff(indices) > pause) + 1), key=len)
    return int(largest[0]), int(largest[-1])


def _has_subsided(failed: Flags) -> bool:
    """Return whether a group of failures is an outage followed by ordinary failures, such as the receptor's 10 %."""
    last_quarter = failed[len(failed) * 3 // 4 :]
    return bool(last_quarter.mean() < failed.mean() / 2)


def _count_requests_to_refute(succeeded: Flags, first: int, last: int, target: float) -> int | None:
    """Return the extra requests that give NOT_MET if the outage from `first` to `last` goes on; None if it ended."""
    outage = succeeded[first : last + 1]
    total = len(succeeded)
    if total - 1 - last > longest_failure_run(outage):  # it was followed by more successes in a row than it contains
        return None
    size = 2 * total
    while size <= _MAX_REQUESTS:
        if decide_verdict(np.append(succeeded, np.resize(outage, size - total)), target)[0] is Verdict.NOT_MET:
            return size - total
        size *= 2
    return None


def decide_verdict(
    succeeded: Flags, target: float, *, strict: bool = False, outage: int = 1, progress: float = 1.0
) -> tuple[Verdict, Estimate, int]:
    """Return the verdict, the estimate and the outage size used.

    The verdict is MET if the lower bound reaches the target. It is NOT_MET if the upper bound is below the target, or
    the run is a plain failure or a wide miss. Any other sample that is too small for an interval is inconclusive.

    MET must also hold against the longest observed outage: five consecutive failures disprove a declared maximum of
    three. Otherwise the verdict is inconclusive, and the observed outage replaces the declared one.
    """
    rate = estimate_rate(succeeded, outage)
    if is_plain_failure(rate.failed, target, progress) or is_wide_miss(rate.failed, rate.total, target, progress):
        return Verdict.NOT_MET, rate, outage
    verdict = compare_with_target(rate.interval, target, strict=strict)
    if verdict is not Verdict.MET or not (observed := find_unproven_outage(succeeded, target, outage)):
        return verdict, rate, outage
    has_enough = rate.total >= MIN_EFFECTIVE_SIZE * observed
    interval = (
        bounds_against_outages(rate.total - rate.good, rate.total, observed) if has_enough else Interval(0.0, 1.0)
    )
    return Verdict.INCONCLUSIVE, replace(rate, interval=interval, effect=float(observed)), observed


def find_unproven_outage(succeeded: Flags, target: float, outage: int = 1) -> int | None:
    """Return the longest observed outage if the run is too short to prove the target against it, else None."""
    total = len(succeeded)
    failures = len(succeeded) - int(succeeded.sum())
    observed_outage = infer_outage_size(total, failures, longest_failure_run(~succeeded))
    return (
        observed_outage
        if observed_outage > outage and count_requests_needed(failures, target, observed_outage) > total
        else None
    )


def compare_with_target(interval: Interval, target: float, *, strict: bool = False) -> Verdict:
    """Return the verdict given by the position of the interval relative to the target."""
    if interval.low > target or (interval.low == target and not strict):
        return Verdict.MET
    if interval.high < target or (interval.high == target and strict):
        return Verdict.NOT_MET
    return Verdict.INCONCLUSIVE


@lru_cache(maxsize=1_000)  # a tenth of a second each
def estimate_extra_requests(good: int, total: int, target: float, effect: float = 1.0) -> int | None:
    """Return the extra requests that give a conclusive verdict with probability 80 %; None beyond ten million.

    The probability is posterior predictive, since the observed failure rate is itself uncertain. It uses Jeffreys'
    prior and equally spaced quantiles of the beta posterior; an empty sample predicts no failures. Each candidate size
    uses the failure counts at which the exact bounds decide. The result is rounded up to two significant digits.
    """
    from scipy.special import bdtr, betaincinv  # noqa: PLC0415

    effective_size = total / effect
    failed = (total - good) / effect
    levels = (np.arange(_SHARES) + 0.5)[:, None] / _SHARES
    shares = betaincinv(failed + 0.5, effective_size - failed + 0.5, levels) if effective_size else np.zeros((1, 1))
    sizes = np.unique(np.ceil(np.geomspace(max(effective_size, 1), _MAX_REQUESTS, 500)))
    extra = np.ceil(sizes - effective_size).astype(int)
    max_failures_met = binomial_quantile(ALPHA, sizes, 1 - target) - 1  # at most so many failures: MET
    min_failures_not_met = binomial_quantile(1 - ALPHA, sizes, 1 - target) + 1  # at least so many: NOT MET

    def chance(most: Floats) -> Floats:  # probability that at most `most` extra requests fail
        return np.asarray(np.where(most < 0, 0.0, bdtr(np.clip(most, 0, extra), extra, shares)).mean(axis=0))

    met = chance(np.floor(max_failures_met - failed))
    not_met = 1 - chance(np.ceil(min_failures_not_met - failed) - 1)
    # The probability is a sawtooth in the sample size: find the size from which it stays high.
    unsettled = np.flatnonzero((met + not_met < _LIKELY) | (sizes < MIN_EFFECTIVE_SIZE))
    first = int(unsettled[-1]) + 1 if unsettled.size else 0
    if first == len(sizes):
        return None
    needed = ceil(float(extra[first]) * effect)
    unit = int(10 ** max(0, len(str(needed)) - 2))
    return max(1, ceil(needed / unit) * unit)


def count_requests_needed(failures: int, target: float, outage: int = 1, alpha: float = ALPHA) -> int:
    """Return the sample size that proves the target with this many failures, against outages of size `outage`.

    From that size n, `bounds_against_outages` reaches the target: Q(F / outage + 1, n (1 - target) / outage) <= alpha.
    """
    from scipy.special import gammainccinv  # noqa: PLC0415

    outages = float(gammainccinv(failures / outage + 1, alpha))
    return max(MIN_EFFECTIVE_SIZE * outage, ceil(outage * outages / (1 - target)))


def find_tolerated_outage(failures: int, total: int, target: float) -> int:
    """Return the largest outage, in requests, against which this sample proves the target; at least 1.

    A run with few failures cannot show how they cluster, so its MET verdict rests on this assumption.
    """
    needed = partial(count_requests_needed, failures, target)
    return max(1, bisect_right(range(1, total + 1), total, key=needed))


def failures_p_value(found: Estimate, target: float, outage: int = 1) -> float:
    """Return the p-value of NOT_MET: the probability of at least this many failures at the target rate."""
    from scipy.special import betainc, gammainc  # noqa: PLC0415

    failures = (found.total - found.good) / found.effect
    effective_size = found.worth
    if not failures or not found.bounded:
        return 1.0
    if found.effect == outage > 1:
        return float(gammainc(failures, effective_size * (1 - target)))
    return float(betainc(failures, effective_size - failures + 1, 1 - target))


Item = dict[str, Any]


def mark_refuting(items: Sequence[Item]) -> list[Item]:
    """Add `refutes` to each requirement: whether it makes the whole run NOT_MET.

    An overall MET needs no correction (intersection-union test). A false NOT_MET becomes more likely with each
    requirement, so Holm's method (1979) applies: the smallest of k p-values must be at most ALPHA / k, the next at most
    ALPHA / (k - 1), and so on. Requirements that are counted exactly, id by id, have no p-value and need no correction.
    A plain failure or a wide miss is not corrected either: it refutes the run whatever else is required.
    """
    p_values = sorted(_get_p_value(item) for item in items if item["chance"] is not None)
    highest = 0.0
    for remaining, chance in zip(range(len(p_values), 0, -1), p_values, strict=True):
        if chance > ALPHA / remaining:
            break
        highest = chance
    return [
        _set_refutes(item, len(p_values), certain=_is_exempt(item) or _get_p_value(item) <= highest) for item in items
    ]


def _is_exempt(item: Item) -> bool:
    return item["chance"] is None or bool(item.get("plain") or item.get("wide"))


def judge_together(items: Sequence[Item]) -> Verdict:
    """Return the verdict of the run as a whole."""
    if any(item["refutes"] for item in items):
        return Verdict.NOT_MET
    return Verdict.MET if items and all(item["verdict"] == Verdict.MET for item in items) else Verdict.INCONCLUSIVE


def _get_p_value(item: Item) -> float:
    """Return the p-value, capped at ALPHA for NOT_MET: an early decision stands, whatever the full run shows."""
    chance: float = item["chance"]
    return min(chance, ALPHA) if item["verdict"] == Verdict.NOT_MET else chance


def _set_refutes(item: Item, tested: int, *, certain: bool) -> Item:
    if item["verdict"] != Verdict.NOT_MET or certain:
        return {**item, "refutes": item["verdict"] == Verdict.NOT_MET}
    reason = _(
        "{reason}; eso vale por separado, pero con {n} requisitos estadísticos puede ser azar; no basta para que la "
        "ejecución entera no cumpla",
        reason=item["reason"],
        n=count(tested),
    )
    return {**item, "refutes": False, "reason": reason}
