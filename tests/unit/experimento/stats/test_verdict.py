from dataclasses import asdict

import numpy as np
import pytest

from comun.errors import ConfigurationError
from comun.stats.intervals import Interval
from experimento.stats.outage import count_affected_requests, parse_outage
from experimento.stats.sequential import (
    MinimumSample,
    OrderedTest,
    SequentialTest,
    StopRule,
    bound_outage_requests,
    compute_minimum_sample,
)
from experimento.stats.verdict import (
    Verdict,
    compare_with_target,
    count_requests_needed,
    estimate_extra_requests,
    estimate_rate,
    find_tolerated_outage,
    judge_rate,
    judge_together,
    mark_refuting,
)
from experimento.workload.arrivals import Arrivals
from experimento.workload.load import JITTER, ClosedModel, OpenModel

MET, NOT_MET, INCONCLUSIVE = Verdict.MET, Verdict.NOT_MET, Verdict.INCONCLUSIVE


def outcomes(total: int, *failed: int) -> np.ndarray:
    succeeded = np.ones(total, bool)
    succeeded[list(failed)] = False
    return succeeded


def spread(total: int, failures: int) -> np.ndarray:
    """Failures far apart from one another."""
    return outcomes(total, *np.linspace(0, total - 1, failures, dtype=int)) if failures else outcomes(total)


@pytest.mark.parametrize(
    ("total", "failures", "verdict"),
    [
        (0, 0, INCONCLUSIVE),
        (100, 0, INCONCLUSIVE),  # a hundred requests can never prove 99 %
        (367, 0, INCONCLUSIVE),
        (368, 0, MET),  # 0.99 ** 368 < 2.5 %
        (1000, 3, MET),
        (1000, 4, INCONCLUSIVE),
        (1000, 10, INCONCLUSIVE),  # the plain rule says "met"
        (1000, 15, INCONCLUSIVE),  # 98.5 %: the plain rule says "not met", with no more reason
        (1000, 18, NOT_MET),
        (1000, 1000, NOT_MET),
    ],
)
def test_ninety_nine_per_cent_is_proven_refuted_or_left_open(total: int, failures: int, verdict: Verdict) -> None:
    assert judge_rate(spread(total, failures), 0.99).verdict is verdict


@pytest.mark.parametrize(
    ("interval", "strict", "verdict"),
    [
        (Interval(0.99, 1.0), False, MET),
        (Interval(0.99, 1.0), True, INCONCLUSIVE),  # "more than" is not "at least"
        (Interval(0.98, 0.99), False, INCONCLUSIVE),
        (Interval(0.98, 0.99), True, NOT_MET),
        (Interval(0.5, 0.6), False, NOT_MET),
    ],
)
def test_a_bound_on_the_target_counts_as_the_operator_says(interval: Interval, strict: bool, verdict: Verdict) -> None:
    assert compare_with_target(interval, 0.99, strict=strict) is verdict


@pytest.mark.parametrize(
    ("succeeded", "target", "verdict"),
    [
        (outcomes(29), 0.5, INCONCLUSIVE),  # spotless, and the exact bound would be 88 %: their dependence is not known
        (outcomes(30), 0.5, MET),
        (outcomes(29, 3, 9, 15, 21), 0.99, INCONCLUSIVE),
        (outcomes(29, *range(8)), 0.9, INCONCLUSIVE),  # one short outage, just within the wide margin
        (~outcomes(30), 0.9, NOT_MET),
        (outcomes(1000, *range(300, 499)), 0.99, INCONCLUSIVE),  # one outage: worth some ten requests
    ],
)
def test_a_sample_worth_fewer_than_thirty_requests_has_no_interval(
    succeeded: np.ndarray, target: float, verdict: Verdict
) -> None:
    found = judge_rate(succeeded, target)
    assert found.verdict is verdict
    assert found.estimate.bounded is (verdict is not INCONCLUSIVE)
    assert (found.estimate.interval != Interval(0.0, 1.0)) is found.estimate.bounded


def test_an_outage_is_weaker_evidence_than_the_same_failures_one_by_one() -> None:
    one_by_one, outage = judge_rate(spread(3000, 15), 0.99), judge_rate(outcomes(3000, *range(1500, 1515)), 0.99)
    assert one_by_one.verdict is MET
    assert one_by_one.estimate.effect == 1
    assert outage.verdict is INCONCLUSIVE
    assert outage.estimate.effect == pytest.approx(15, rel=0.25)
    assert outage.estimate.interval.low < one_by_one.estimate.interval.low


def test_no_sample_proves_a_hundred_per_cent_and_one_failure_refutes_it() -> None:
    assert judge_rate(spread(10_000, 0), 1.0).verdict is INCONCLUSIVE
    assert judge_rate(spread(10_000, 1), 1.0).verdict is NOT_MET


def test_groups_of_failures_multiply_the_requests_that_are_missing() -> None:
    alone, grouped = estimate_extra_requests(100, 100, 0.99), estimate_extra_requests(100, 100, 0.99, effect=5)
    assert alone == 2000  # 268 would do if no failure came; a hundred spotless ones do not say so
    assert grouped is not None
    assert grouped > 4 * alone  # they are worth twenty


def test_a_few_requests_that_all_failed_are_not_met_without_an_interval() -> None:
    judgement = judge_rate(~outcomes(20), 0.9)
    assert judgement.verdict is NOT_MET
    assert not judgement.estimate.bounded


def test_the_advice_is_never_to_stay_below_thirty_independent_requests() -> None:
    assert estimate_extra_requests(0, 10, 0.99) == 20
    assert estimate_extra_requests(578, 750, 0.99, effect=62) == 1200  # 1860 are worth thirty


@pytest.mark.parametrize(("succeeded", "target"), [(outcomes(6), 0.5), (outcomes(29), 0.5)])
def test_so_few_requests_that_they_have_no_interval_are_told_how_many_it_takes(
    succeeded: np.ndarray, target: float
) -> None:
    more = judge_rate(succeeded, target).more
    assert more == 30 - len(succeeded)
    assert judge_rate(np.resize(succeeded, 30), target).verdict is not INCONCLUSIVE


@pytest.mark.parametrize(
    ("outage", "spotless", "one_outage"),  # at 5 % and at 2.5 %
    [
        (1, (300, 369), (475, 558)),
        (5, (1_498, 1_845), (2_372, 2_786)),
        (20, (5_992, 7_378), (9_488, 11_144)),
        (100, (29_958, 36_889), (47_439, 55_717)),
    ],
)
def test_an_outage_multiplies_the_requests_that_prove_99_per_cent(
    outage: int, spotless: tuple[int, int], one_outage: tuple[int, int]
) -> None:
    for failures, expected in ((0, spotless), (outage, one_outage)):
        assert tuple(count_requests_needed(failures, 0.99, outage, alpha) for alpha in (0.05, 0.025)) == expected


def test_fewer_than_thirty_requests_prove_nothing_however_low_the_target() -> None:
    assert count_requests_needed(0, 0.5) == 30


def test_met_says_which_outage_it_holds_against() -> None:
    assert judge_rate(spread(1000, 0), 0.99).groups == 2  # 738 requests are needed against 2, 1,107 against 3
    assert judge_rate(spread(1000, 3), 0.99).groups == 1
    assert judge_rate(spread(368, 0), 0.99).groups == 1
    assert find_tolerated_outage(0, 10_000, 0.99) == 27
    assert judge_rate(spread(100, 0), 0.99).groups is None  # not met: nothing to hold


def test_a_declared_outage_asks_for_a_longer_run() -> None:
    short, enough = (judge_rate(spread(total, 0), 0.99, outage=20) for total in (7_377, 7_378))
    assert (short.verdict, short.needed, short.groups) == (INCONCLUSIVE, 7_378, None)
    assert (enough.verdict, enough.needed, enough.groups) == (MET, None, 20)


def test_a_declared_outage_may_explain_what_would_refute_the_requirement() -> None:
    assert judge_rate(spread(1000, 18), 0.99).verdict is NOT_MET
    assert judge_rate(spread(1000, 18), 0.99, outage=20).verdict is INCONCLUSIVE  # 18 failures may be one of them
    assert (
        judge_rate(spread(1000, 100), 0.99, outage=20).verdict is NOT_MET
    )  # five of them, where half of one is expected


def test_a_run_that_shows_a_longer_outage_than_was_declared_is_judged_by_what_it_shows() -> None:
    succeeded = np.ones(10_000, bool)
    succeeded[4_000:4_030] = False
    assert estimate_rate(succeeded, 30).effect == 30
    assert estimate_rate(succeeded, 20).effect >= 30
    assert judge_rate(~outcomes(1000), 0.99, outage=20).verdict is NOT_MET  # as without one: nothing was ever served


def test_met_holds_against_the_longest_outage_that_the_run_shows() -> None:
    """Five failures in a row and a single one: by their effect alone 2,900 requests would do, against four in a row."""
    failed = [*range(1_000, 1_005), 2_000]
    short, enough = (judge_rate(outcomes(total, *failed), 0.99) for total in (2_900, 2_958))
    assert compare_with_target(estimate_rate(outcomes(2_900, *failed)).interval, 0.99) is MET
    assert find_tolerated_outage(6, 2_900, 0.99) == 4
    assert (short.verdict, short.outage, short.needed, short.groups) == (INCONCLUSIVE, 5, 2_958, None)
    assert short.estimate.interval.low < 0.99
    assert (enough.verdict, enough.groups) == (MET, 5)


def test_failures_that_are_next_to_each_other_by_chance_are_no_outage_but_named() -> None:
    """70 of 1,000 fail: some three times two in a row do, if each fails by itself."""
    failed = [*range(0, 1_000, 15), 1, 2, 301]
    found = judge_rate(outcomes(1_000, *failed), 0.9)
    assert (found.verdict, found.groups) == (MET, 3)


def test_stopping_early_waits_until_the_outage_that_was_seen_is_allowed_for() -> None:
    verdict, used = feed(SequentialTest(0.99), outcomes(10_000, *range(100, 105)))
    assert verdict is MET
    assert used > count_requests_needed(5, 0.99, 5)


@pytest.mark.parametrize(("total", "failures"), [(1000, 17), (1000, 18), (30, 2), (29, 29), (5000, 66), (1000, 0)])
def test_the_chance_of_the_failures_says_the_same_as_the_interval(total: int, failures: int) -> None:
    found = judge_rate(spread(total, failures), 0.99)
    assert (found.chance <= 0.025) is (found.verdict is NOT_MET)


def item(verdict: Verdict, chance: float | None) -> dict[str, object]:
    return {"verdict": verdict.value, "chance": chance, "reason": "…"}


@pytest.mark.parametrize(
    ("items", "together", "refuting"),
    [
        ([(MET, 1.0), (MET, 0.9), (MET, None)], MET, []),
        ([(MET, 1.0), (INCONCLUSIVE, 0.5)], INCONCLUSIVE, []),
        ([(INCONCLUSIVE, 0.5), (NOT_MET, None)], NOT_MET, [1]),  # counted id by id
        ([(NOT_MET, 0.02), (MET, None)], NOT_MET, [0]),  # one alone, as it is judged
        ([(NOT_MET, 0.02), (MET, 1.0)], INCONCLUSIVE, []),  # 2.5 % / 2
        ([(NOT_MET, 0.02), (MET, 1.0), (NOT_MET, 0.008)], NOT_MET, [2]),  # 2.5 % / 3, but not 2.5 % / 2
        ([(NOT_MET, 0.012), (MET, 1.0), (NOT_MET, 0.008)], NOT_MET, [0, 2]),
        ([(NOT_MET, 0.3)], NOT_MET, [0]),  # decided early, by another test
        ([], INCONCLUSIVE, []),
    ],
)
def test_several_requirements_are_all_met_or_one_is_surely_not(
    items: list[tuple[Verdict, float | None]], together: Verdict, refuting: list[int]
) -> None:
    told = mark_refuting([item(*each) for each in items])
    assert judge_together(told) is together
    assert [place for place, each in enumerate(told) if each["refutes"]] == refuting
    unsure = [each for each in told if each["verdict"] == NOT_MET and not each["refutes"]]
    assert all("no basta para que la ejecución entera no cumpla" in str(each["reason"]) for each in unsure)


def test_the_three_answers_have_their_words() -> None:
    assert [verdict.text for verdict in (MET, NOT_MET, INCONCLUSIVE)] == ["cumple", "no cumple", "no concluyente"]


def feed(test: SequentialTest, succeeded: np.ndarray) -> tuple[Verdict | None, int]:
    for number, good in enumerate(succeeded.tolist(), 1):
        if verdict := test.update(good):
            return verdict, number
    return None, len(succeeded)


def test_the_sequential_test_stops_as_soon_as_it_may() -> None:
    assert feed(SequentialTest(0.99), outcomes(1000)) == (MET, 447)
    assert feed(SequentialTest(0.99, 20), outcomes(10_000)) == (MET, 20 * 447)
    verdict, used = feed(SequentialTest(0.99), outcomes(1000, *range(0, 1000, 10)))
    assert verdict is NOT_MET
    assert used < 100


def test_the_sequential_test_goes_on_while_the_matter_is_open() -> None:
    assert feed(SequentialTest(0.99), spread(1000, 8)) == (None, 1000)


def test_the_sequential_test_does_not_decide_on_one_outage_however_long() -> None:
    assert feed(SequentialTest(0.99), outcomes(1000, *range(200, 230))) == (None, 1000)
    assert feed(SequentialTest(0.99, 20), outcomes(1000, *range(200, 230))) == (None, 1000)
    cold = SequentialTest(0.99)
    for good in outcomes(1000, *range(10)):  # a cold start is one event as well
        cold.add(bool(good))
    assert cold.verdict() is None
    assert feed(SequentialTest(0.99), ~outcomes(1000))[0] is NOT_MET  # nothing was ever served: no outage of a service


def test_a_run_that_fails_in_outages_is_decided_as_well() -> None:
    every_hundred = [first + n for first in range(50, 20_000, 100) for n in range(20)]
    verdict, used = feed(SequentialTest(0.99, 20), outcomes(20_000, *every_hundred))
    assert verdict is NOT_MET
    assert used < 1500


def test_nothing_is_decided_while_an_outage_may_go_on() -> None:
    test = SequentialTest(0.99, 20)
    for good in outcomes(8_939).tolist():
        assert test.update(good) is None
    assert test.update(False) is None
    assert {test.update(True) for _ in range(18)} == {None}  # more than enough requests, were it not for the outage
    assert feed(test, outcomes(1000))[0] is MET


@pytest.mark.parametrize("target", [0.0, 1.0])
def test_a_target_that_no_sample_can_decide_is_refused(target: float) -> None:
    with pytest.raises(ConfigurationError, match="mayor que 0\u202f% y menor que 100\u202f%"):
        SequentialTest(target)


@pytest.mark.parametrize("target", [0.1, 0.5, 0.9, 0.999])
def test_the_sequential_test_takes_any_target_between(target: float) -> None:
    assert feed(SequentialTest(target), outcomes(100_000))[0] is MET
    assert feed(SequentialTest(target), ~outcomes(1200))[0] is NOT_MET


def test_a_request_under_way_holds_the_judging_back() -> None:
    judged = OrderedTest(SequentialTest(0.99))
    ended = [(number, True) for number in range(1000) if number != 5]
    assert judged.update(ended, before=5) is None  # the sixth hangs: only five may be judged, of a thousand that ended
    assert judged.update([], before=6) is None
    assert judged.update([(5, False)], before=1000) is MET
    assert OrderedTest(SequentialTest(0.99)).update(reversed([(n, True) for n in range(447)]), before=447) is MET


@pytest.mark.parametrize(
    ("plan", "reach"),
    [
        (
            {"model": "closed", "threads": 500, "pause": 1.0},
            MinimumSample(1000, 1_500_000),
        ),  # each asked twice, pause over
        ({"model": "closed", "threads": 5, "pause": 0.0}, MinimumSample(30, 1_000_000)),
        ({"model": "open", "rate": 5000.0}, MinimumSample(30, 1_000_000)),
        ({}, MinimumSample(30, 1_000_000)),
    ],
)
def test_a_decision_has_to_reach_beyond_the_first_requests_of_all_users(
    plan: dict[str, object], reach: MinimumSample
) -> None:
    assert compute_minimum_sample(plan) == reach
    assert compute_minimum_sample({"pause": 1.0}).span == (1 + JITTER) * 1e6  # the longest pause there is


@pytest.mark.parametrize(
    ("load", "longest"),
    [
        (OpenModel(100, 60), 500),
        (OpenModel(100, 60, Arrivals.POISSON), 612),  # five standard deviations more than the mean
        (ClosedModel(10, 50, 1.0), 60),  # of each user one at once and one a second
        (ClosedModel(10, 50, 0.0), 500),  # who never pauses may ask any number of times
    ],
)
def test_an_outage_of_some_seconds_hits_no_more_requests_than_the_load_can_make(
    load: ClosedModel | OpenModel, longest: int
) -> None:
    assert bound_outage_requests({**asdict(load), "outage": "5s"}) == longest
    assert bound_outage_requests({**asdict(load), "outage": "20"}) == 20
    assert bound_outage_requests(asdict(load)) == 1
    if isinstance(load, OpenModel):
        assert count_affected_requests(parse_outage("5s"), np.array(list(load.offsets()))) <= longest


def test_the_generators_own_failures_do_not_end_a_load():
    def fail_each_tenth(numbers, outcome):
        return [(number, True if number % 10 else outcome) for number in numbers]

    rule = StopRule(OrderedTest(SequentialTest(0.99)))
    assert not rule.is_decided(fail_each_tenth(range(300), None), before=300)
    assert rule.is_decided(fail_each_tenth(range(300, 900), False), before=900)
