"""Decide what a change bought: which figures the requirements are about, whether they moved, and whether it moved them.

A figure can improve without any tactic. The fault may be another, or may not have happened. The tool may have undone it
sooner, a longer load may dilute it, or the sample may be lucky. Each of those is an obstacle to crediting the change.
"""

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from enum import Enum, auto
from functools import partial
from math import comb, inf
from statistics import median
from typing import NamedTuple

import numpy as np

from experimento.comparison.judged import JudgedRun, JudgedSides, Side, pick_worst_run
from experimento.comparison.t_tests import run_arcsine_test
from experimento.comparison.two_runs import Change
from experimento.exits import Exit
from experimento.judgement.detection import Detection, read_detection
from experimento.judgement.logged_values import flag_good_values, has_doubtful_values
from experimento.judgement.masking import InjectionTimes, list_active_faults, select_requests
from experimento.judgement.measures import flag_within_limit, select_certain_values
from experimento.judgement.time_without_service import measure_outages
from experimento.judgement.witness_times import assume_earliest_ends
from experimento.reports.provenance import list_code_warnings
from experimento.runs.edits import warn_of_edits_during_load
from experimento.runs.fault_record import FaultRecord, ReportOutcome
from experimento.stats.intervals import Flags, ShareSample, binomial_p_value, bound_rise
from experimento.stats.metrics import Benefit
from experimento.stats.requirements import Requirement
from experimento.stats.verdict import estimate_rate

_ALPHA = 0.005  # the chance of a gain by luck, for each figure
_DOUBTFUL_CHANCE = 0.25  # with stray alarms this likely to hide a miss, fewer misses are no gain
_CLEAR_FACTOR = 2  # one outage against one: a restart's time varies by itself, but hardly this much
_CLEAR_MARGIN = 300_000  # microseconds, likewise


class Obstacle(Enum):
    """Why a better figure may not be the change's doing."""

    OTHER_TEST = auto()  # the fault, the request or what counts as served changed too
    NO_CHANGE = auto()  # no change of the system was recorded
    UNCONFIRMED_FAULT = auto()  # `inject` may have broken nothing
    OTHER_HOLD = auto()  # the tool kept the fault for another time
    DOUBTFUL_RUN = auto()  # its evidence is incomplete or contradictory, or it ran other code than the saved one


@dataclass(frozen=True, slots=True)
class Gain:
    """How one figure moved from before to after."""

    benefit: Benefit
    requirement: Requirement | None  # the one that the figure is about
    change: Change  # NONE if chance explains the difference
    obstacles: tuple[Obstacle, ...]
    observed: Change  # the way in which it moved, by chance or not; NONE if it did not

    @property
    def is_credited(self) -> bool:
        return self.change is Change.BETTER and not self.obstacles


class _Times(NamedTuple):
    """The bounds of one side's times, in microseconds."""

    least: Sequence[float]
    most: Sequence[float]


def list_gains(test: JudgedSides) -> list[Gain]:
    """Return the figures to state, the main one first: that of a requirement whose verdict changed."""
    if test.has_load and not all(judged.is_measured for judged in test.runs):
        return []
    requirement_by_benefit: dict[Benefit, Requirement | None] = {}
    for requirement in sorted(test.requirements, key=lambda wanted: not test.has_other_verdict(wanted)):
        benefit = _choose_benefit(requirement, test)
        is_incidental = benefit in (Benefit.LATENCY, Benefit.COUNT) and not test.has_other_verdict(requirement)
        if benefit and not (is_incidental and len(test.requirements) > 1):
            requirement_by_benefit.setdefault(benefit, requirement)
    if not requirement_by_benefit and test.has_load:
        requirement_by_benefit[Benefit.MASKING if test.has_faults else Benefit.SHARE] = None
    if Benefit.MASKING in requirement_by_benefit and _has_outages(test):  # `service>=99%` may be about a watchdog
        requirement_by_benefit.setdefault(Benefit.RECOVERY, None)
    return [
        Gain(
            benefit,
            wanted,
            _compare_figure(test, benefit, wanted),
            tuple(_iter_obstacles(test, benefit)),
            _observe_direction(test, benefit, wanted),
        )
        for benefit, wanted in requirement_by_benefit.items()
    ]


def _compare_figure(test: JudgedSides, benefit: Benefit, requirement: Requirement | None) -> Change:
    """Return a change only if it also holds with the worse side's work as early as its witnesses allow."""
    if benefit is Benefit.RECOVERY and any("unmeasured" in run.summary["time_without_service"] for run in test.runs):
        return Change.UNKNOWN
    compare = _COMPARERS.get(benefit) or partial(_compare_shares, benefit=benefit)
    change = compare(test, requirement)
    if not (change.is_real and any(judged.run.ends for judged in test.runs)):
        return change

    def assume_best(side: Side) -> Side:
        return [replace(judged, measures=assume_earliest_ends(judged.run, judged.measures)) for judged in side]

    if change is Change.BETTER:
        closest = replace(test, before=assume_best(test.before))
    else:
        closest = replace(test, after=assume_best(test.after))
    return change if compare(closest, requirement) is change else Change.NONE


def _observe_direction(test: JudgedSides, benefit: Benefit, requirement: Requirement | None) -> Change:
    before, after = (_measure_cost(test, side, benefit, requirement) for side in test.sides)
    if before == after:
        return Change.NONE
    return Change.BETTER if after < before else Change.WORSE


def _measure_cost(test: JudgedSides, side: Side, benefit: Benefit, requirement: Requirement | None) -> list[float]:
    """Return the figures that a side's statement shows, the weightiest first. Lower is better."""
    if benefit is Benefit.DETECTION:
        times = _list_detection_times(side)
        return [times.count(inf) / len(times), median(times)]
    if benefit is Benefit.RECOVERY:
        return [max(list_outage_times(side), default=0)]
    if requirement and benefit is Benefit.COUNT:
        return [sum(judged.results[requirement.text]["observed"] or 0 for judged in side)]
    good = np.concatenate([flag_compared(test, judged, benefit, requirement) for judged in side])
    return [1 - float(good.mean())] if len(good) else []


def flag_compared(test: JudgedSides, judged: JudgedRun, benefit: Benefit, requirement: Requirement | None) -> Flags:
    """Flag the good ones among the requests, or the values, whose share is a benefit's figure."""
    if requirement and benefit is Benefit.LOGGED:
        return _flag_logged(judged, requirement)
    if requirement and benefit is Benefit.LATENCY:
        return flag_within_limit(requirement, judged.measures)[select_exposed(judged)]
    return test.flag_good(judged)[select_exposed(judged, None if benefit is Benefit.SHARE else requirement)]


def has_better_verdict(test: JudgedSides) -> bool:
    before, after = (pick_worst_run(side).exit for side in test.sides)
    return after is Exit.MET and before is not Exit.MET


def _choose_benefit(requirement: Requirement, test: JudgedSides) -> Benefit | None:
    """Return None if some run lacks the requirement's figure."""
    benefit = requirement.metric.spec.benefit
    if benefit is Benefit.DETECTION:
        return benefit if all(_list_detection_times(side) for side in test.sides) else None
    if benefit is Benefit.LOGGED:
        return benefit if all(len(_flag_logged(judged, requirement)) for judged in test.runs) else None
    return _choose_benefit_for_clients(requirement, test) if test.has_load else None


def _choose_benefit_for_clients(requirement: Requirement, test: JudgedSides) -> Benefit | None:
    benefit = requirement.metric.spec.benefit
    if benefit is Benefit.RECOVERY:
        return benefit if all("time_without_service" in run.summary for run in test.runs) else None
    if requirement.of_masking and any(judged.run.has_own_faults for judged in test.runs):
        return Benefit.MASKING if all("masked" in judged.summary for judged in test.runs) else Benefit.SHARE
    if benefit is Benefit.SHARE:
        return Benefit.MASKING if test.has_faults else benefit
    return benefit if all(requirement.text in judged.results for judged in test.runs) else None


def _has_outages(test: JudgedSides) -> bool:
    """Return whether clients were without service on both sides, so that the tactic at best shortens that."""
    figures = [judged.summary.get("time_without_service") for judged in test.runs]
    return all(figure and figure["longest"] != 0 and "unmeasured" not in figure for figure in figures)


def _iter_obstacles(test: JudgedSides, benefit: Benefit) -> Iterator[Obstacle]:
    differences = test.differences
    if differences.of_test:
        yield Obstacle.OTHER_TEST
    if not _has_system_change(test):
        yield Obstacle.NO_CHANGE
    if any(judged.is_unconfirmed for judged in test.runs):
        yield Obstacle.UNCONFIRMED_FAULT
    if _depends_on_hold(test, benefit):
        yield Obstacle.OTHER_HOLD
    has_broken_accounts = any(judged.exit is Exit.BROKEN for judged in test.after)
    has_doubts = benefit is Benefit.LOGGED and any(has_doubtful_values(judged.run) for judged in test.runs)
    if has_doubts or has_broken_accounts or test.has_dropped_answers or any(map(_is_doubtful, test.runs)):
        yield Obstacle.DOUBTFUL_RUN


def _has_system_change(test: JudgedSides) -> bool:
    """Return whether something was recorded that can explain a gain.

    `[monitor] period` only describes the monitor. If it is shorter, the monitor has presumably been set to match.
    If it is longer, a gain comes from the faults falling at other points of the monitor's real cycle.
    """
    differences = test.differences
    if not differences.is_only_monitor_timing:
        return bool(differences.of_system or differences.files)
    before, after = ([record.period for record in _list_records(side)] for side in test.sides)
    known_before = [period for period in before if period]
    known_after = [period for period in after if period]
    return bool(known_before and known_after) and max(known_after) < min(known_before)


def _is_doubtful(judged: JudgedRun) -> bool:
    has_other_code = list_code_warnings(judged.run.plan.get("made_with", {}))
    has_edits = warn_of_edits_during_load(judged.run.plan.get("system_files"))
    return bool(has_other_code or has_edits or judged.summary["gaps"] or judged.is_cut_short)


def _depends_on_hold(test: JudgedSides, benefit: Benefit) -> bool:
    """A fault that is undone at the monitor's alarm is as short as the monitor is fast, and so is its outage."""
    if benefit is Benefit.DETECTION:
        return False
    if benefit is not Benefit.RECOVERY:
        return test.has_other_holds
    if all(map(_recovers_by_itself, test.after)):  # every outage ended before its undo, so it is the system's own time
        return False
    # Holds of 1.3 and 1.1 s pass for alike, but enough repetitions tell their outages apart.
    is_better = _compare_outages(test, None) is Change.BETTER
    is_better_after_undo = _compare_outages_beyond(test, _measure_time_to_undo) is Change.BETTER
    return test.has_other_holds or (is_better and not is_better_after_undo)


def _recovers_by_itself(judged: JudgedRun) -> bool:
    gaps = judged.summary["time_without_service"]["gaps"]
    return all(
        gap["duration"] and gap["start"] + gap["duration"] < fault.undoing
        for gap, fault in zip(gaps, list_active_faults(judged.run), strict=False)
    )


def select_exposed(judged: JudgedRun, requirement: Requirement | None = None) -> Flags:
    """Flag the requests during the faults, whose share does not depend on the load's length. Without a fault, all.

    A system's own faults last for the whole run, so only `masked` selects the requests that met one.
    """
    during = select_requests(judged.run, judged.measures).during
    is_about_all = judged.run.has_own_faults and not (requirement and requirement.of_masking)
    if is_about_all or not during.any():
        return np.ones_like(during)

    # That selection goes on while requests keep failing after the undo, even if those are the service's usual failures.
    outages = measure_outages(judged.run, judged.measures)
    faults = list_active_faults(judged.run)
    next_starts = [*(fault.started for fault in faults[1:]), inf]
    for fault, outage, next_start in zip(faults, outages, next_starts, strict=False):
        if outage.duration < inf:
            end = max(fault.undoing, fault.undone, fault.reported, round(outage.start + outage.duration))
            during &= (judged.measures.intended < end) | (judged.measures.done >= next_start)
    return during


def _flag_logged(judged: JudgedRun, requirement: Requirement) -> Flags:
    """Flag the values of a measure that comply with a requirement. A run may have none."""
    if requirement.text not in judged.results or requirement.subject not in judged.run.logged:
        return np.zeros(0, bool)
    return flag_good_values(requirement, select_certain_values(judged.run.logged[requirement.subject]))


def _compare_shares(test: JudgedSides, requirement: Requirement | None, benefit: Benefit) -> Change:
    before, after = ([flag_compared(test, judged, benefit, requirement) for judged in side] for side in test.sides)
    if len(before) == 1:
        difference = bound_rise(_weigh_sample(before[0]), _weigh_sample(after[0]), _ALPHA)
    else:
        shares = [np.array([flags.mean() for flags in side]) for side in (before, after)]
        difference, _detectable = run_arcsine_test(shares[0], shares[1], 2 * _ALPHA, min(map(len, before + after)))
    return Change.of("service", difference)


def _weigh_sample(good: Flags) -> ShareSample:
    """The failures of one outage are not independent, so they count as fewer."""
    effect = estimate_rate(good).effect
    return ShareSample(int(good.sum()) / effect, len(good) / effect)


def _compare_counts(test: JudgedSides, requirement: Requirement | None) -> Change:
    counts = [[run.results[requirement.text]["observed"] for run in side] if requirement else [] for side in test.sides]
    if None in (*counts[0], *counts[1]):
        return Change.UNKNOWN
    before, after = (sum(int(number or 0) for number in side) for side in counts)
    exposure_before, exposure_after = (sum(int(select_exposed(run).sum()) for run in side) for side in test.sides)
    return _compare_rates(before, exposure_before, after, exposure_after)


def _compare_rates(before: int, exposure_before: float, after: int, exposure_after: float) -> Change:
    """If the rates are equal, each event falls on a side in proportion to that side's exposure."""
    if not (exposure_before and exposure_after):
        return Change.UNKNOWN
    share_after = exposure_after / (exposure_before + exposure_after)
    if binomial_p_value(after, before + after, share_after) <= _ALPHA:
        return Change.BETTER
    return Change.WORSE if binomial_p_value(before, before + after, 1 - share_after) <= _ALPHA else Change.NONE


def list_detections(side: Side) -> list[Detection]:
    return [detection for judged in side if (detection := read_detection(judged.summary))]


def _list_records(side: Side) -> list[FaultRecord]:
    return [judged.run.detection for judged in side if judged.run.detection]


def _list_detection_times(side: Side) -> list[float]:
    """Return the microseconds of each observed repetition; infinite for a miss."""
    return [
        inf if start.delay is None else start.delay
        for record in _list_records(side)
        for start in record.failures.members
        if start.outcome is not ReportOutcome.UNOBSERVED
    ]


def _compare_detections(test: JudgedSides, _requirement: Requirement | None) -> Change:
    """Compare the times, and if those are alike, the false alarms. What only the observer changed does not count.

    A monitor seems faster if it is read more often, and misses less if it is given longer.
    """
    before, after = (_list_records(side) for side in test.sides)
    records = [*before, *after]
    if any(record.stray_chance >= _DOUBTFUL_CHANCE for record in records):
        return Change.UNKNOWN
    if any(detection.close_lines for detection in list_detections(test.runs)):
        return Change.UNKNOWN  # a system that logs fewer lines for each fault would seem to be missed less
    timeout = min(record.timeout for record in records)
    # A system may make hundreds of faults. Among their equally quick alarms, a rank test hardly notices the misses.
    if (
        any(record.planned is None for record in records)
        and (change := _compare_misses(before, after, timeout)).is_real
    ):
        return change
    if not all(record.is_timed for record in records):
        return compare_false_alarms(test)
    polls = [record.poll for record in records]
    times = [[time if time <= timeout else inf for time in _list_detection_times(side)] for side in test.sides]
    before_times, after_times = (_Times(side_times, side_times) for side_times in times)
    delay = _measure_extra_delay(test, _measure_time_to_inject)
    change = _compare_times(before_times, after_times, margin=max(polls) - min(polls), extra_delay=delay)
    if change.is_real:
        return change
    return compare_false_alarms(test)


def _compare_misses(before: Sequence[FaultRecord], after: Sequence[FaultRecord], timeout: int) -> Change:
    """A fault that was not observed may have been missed, and so may one that was only given more time."""

    def count_misses(side: Sequence[FaultRecord]) -> tuple[int, int, int]:
        faults = sum(len(record.faults) for record in side)
        certain = sum(record.failures.missed for record in side)
        unobserved = sum(record.failures.unobserved for record in side)
        slow = sum(time > timeout for record in side for time in record.detection_times)
        return certain, certain + unobserved + slow, faults

    least_before, most_before, faults_before = count_misses(before)
    least_after, most_after, faults_after = count_misses(after)
    if _compare_rates(least_before, faults_before, most_after, faults_after) is Change.BETTER:
        return Change.BETTER
    is_worse = _compare_rates(most_before, faults_before, least_after, faults_after) is Change.WORSE
    return Change.WORSE if is_worse else Change.NONE


def compare_false_alarms(test: JudgedSides) -> Change:
    before, after = (_list_records(side) for side in test.sides)
    return _compare_rates(
        sum(len(record.false_alarms) for record in before),
        sum(record.healthy for record in before),
        sum(len(record.false_alarms) for record in after),
        sum(record.healthy for record in after),
    )


def list_outage_times(side: Side) -> list[float]:
    """Return the microseconds without service after each injection; infinite if service was not seen to return."""
    gaps = (gap for judged in side for gap in judged.summary["time_without_service"]["gaps"])
    return [inf if gap["duration"] is None or "is_cut" in gap else gap["duration"] for gap in gaps]


def _compare_outages(test: JudgedSides, _requirement: Requirement | None) -> Change:
    return _compare_outages_beyond(test, _measure_time_to_inject)


def _compare_outages_beyond(test: JudgedSides, measure_delay: Callable[[InjectionTimes], int]) -> Change:
    """Compare the outages, allowing for a part of each that the tool took."""
    resolution = max(judged.summary["time_without_service"]["resolution"] for judged in test.runs)
    before, after = (_Times(_list_seen_outage_times(side), list_outage_times(side)) for side in test.sides)
    return _compare_times(before, after, margin=resolution, extra_delay=_measure_extra_delay(test, measure_delay))


def _list_seen_outage_times(side: Side) -> list[float]:
    """Return each outage's microseconds until the load ended. A longer load might have seen service return."""
    return [
        int(judged.measures.done.max()) - gap["start"] if gap["duration"] is None else gap["duration"]
        for judged in side
        for gap in judged.summary["time_without_service"]["gaps"]
    ]


def _measure_time_to_inject(fault: InjectionTimes) -> int:
    return fault.injected - fault.earliest


def _measure_time_to_undo(fault: InjectionTimes) -> int:
    return fault.undoing - fault.started


def _measure_extra_delay(test: JudgedSides, measure_delay: Callable[[InjectionTimes], int]) -> float:
    """Return how much longer the tool typically took before the change than after it."""
    if not test.has_faults:  # the system made them itself
        return 0.0
    before, after = (
        median(measure_delay(fault) for judged in side for fault in list_active_faults(judged.run))
        for side in test.sides
    )
    return before - after


def _compare_times(before: _Times, after: _Times, *, margin: float, extra_delay: float) -> Change:
    """Compare two samples of times, of which lower is better. They must differ by more than `margin`.

    A side is not slower because the tool was, as when `inject` takes longer on a busy machine. `extra_delay` is that
    part of the times before; if it is negative, of those after.
    """
    if _is_faster(after.most, [time - max(0, extra_delay) for time in before.least], margin):
        return Change.BETTER
    is_worse = _is_faster(before.most, [time - max(0, -extra_delay) for time in after.least], margin)
    return Change.WORSE if is_worse else Change.NONE


def _is_faster(times: Sequence[float], others: Sequence[float], margin: float) -> bool:
    """Use the rank test of Mann and Whitney. Too few times for it must be far apart, as 0.8 s and 10.4 s are."""
    padded_times = [time + margin for time in times]
    if _CLEAR_FACTOR * max(padded_times) + _CLEAR_MARGIN < min(others):
        return True
    if comb(len(times) + len(others), len(times)) < 1 / _ALPHA:  # no order of so few is unlikely enough
        return False
    from scipy.stats import mannwhitneyu  # noqa: PLC0415 slow to import

    return bool(mannwhitneyu(padded_times, others, alternative="less").pvalue <= _ALPHA)


# The figure of any other benefit is a share.
_COMPARERS: dict[Benefit, Callable[[JudgedSides, Requirement | None], Change]] = {
    Benefit.DETECTION: _compare_detections,
    Benefit.RECOVERY: _compare_outages,
    Benefit.COUNT: _compare_counts,
}
