from typing import Any

import pytest

from observatorio.counters.time_buckets import WIDTH, Count, Increments, locate_counters
from observatorio.panel.availability import Share
from observatorio.panel.budget import (
    BLOCKS,
    DAY,
    WINDOWS,
    build_budget,
    estimate_failure_rate,
    forecast_days_left,
    plan_budget,
)

NOW = 1_795_000_000
HOUR = 3_600


def requests(since: int, until: int, failed: int = 0, *, each: int = 600, count: int = 1_000) -> Increments:
    """So many requests each few seconds from one time to another (seconds before NOW), of which so many failed."""
    counters = {Count.ACCEPTED: count, Count.AVAILABLE: count - failed, Count.UNANSWERED: failed, Count.WATCHED: each}
    return {second: dict(counters) for second in range(NOW - since, NOW - until, each)}


def told(increments: Increments, *, target: float = 0.99, now: int = NOW, since: int | None = NOW - 60 * DAY) -> Any:
    """What the budget is after these requests, in a store that was first watched at `since`."""
    wanted, counted = plan_budget(now), locate_counters(increments)
    chunks = {chunk: [0] * chunk.level.slots * WIDTH for chunk in wanted.chunks}
    for chunk in counted.keys() & chunks.keys():
        for place, count in counted[chunk].items():
            chunks[chunk][place] += count
    return build_budget(wanted, chunks, since, target)


def month(answer: Any) -> Any:
    return answer["windows"][-1]


def test_a_budget_is_what_the_requirement_allows_to_fail_and_failures_spend_it() -> None:
    answer = told(requests(30 * DAY, 600, failed=4))
    assert [each["window"] for each in answer["windows"]] == list(WINDOWS)
    for each in answer["windows"]:
        assert each["allowed"] == pytest.approx(each["total"] / 100)
        assert each["spent"] == pytest.approx(each["allowed"] * 0.4)
        assert each["outlook"] == "lasts"
    for rate in answer["burn_rates"]:
        assert rate["low"] < 0.4 < rate["high"]
        assert rate["rate"] == pytest.approx(0.4)


def test_the_days_between_which_it_runs_out_are_those_of_the_last_hours_going_on() -> None:
    answer = told(requests(30 * DAY, 6 * HOUR) | requests(6 * HOUR, 0, failed=50))
    first, last = ((end - NOW) / DAY for end in month(answer)["runs_out"])
    # 43,200 allowed less the 1,800 of six hours; each day brings 1,440 and takes 7,200 and the 1,440 of the oldest day
    assert first < 41_400 / 7_200 < last
    assert last - first < 1
    assert month(answer)["outlook"] == "runs_out"


def test_after_a_single_outage_no_day_is_named() -> None:
    """Nobody knows whether there will be another, however many requests it hit."""
    outage = requests(2 * HOUR, 2 * HOUR - 1_200, failed=1_000)
    answer = told(requests(30 * DAY, 0) | outage)
    assert answer["burn_rates"][-1]["rate"] > 5
    assert (month(answer)["outlook"], month(answer)["runs_out"]) == ("unsure", None)


def test_of_an_empty_system_nothing_is_said() -> None:
    for since in (None, NOW, NOW - DAY):
        answer = told({}, since=since)
        assert [rate["rate"] for rate in answer["burn_rates"]] == [None, None]
        for each in answer["windows"]:
            assert (each["total"], each["allowed"], each["spent"], each["outlook"]) == (0, 0, 0, "unsure")


@pytest.mark.parametrize(
    ("count", "failed", "outlook"),
    [(3, 0, "unsure"), (3, 1, "spent"), (1_000, 0, "lasts"), (1_000, 9, "unsure"), (1_000, 11, "spent")],
)
def test_of_a_store_that_was_just_started_no_more_is_said_than_its_requests_tell(
    count: int, failed: int, outlook: str
) -> None:
    assert month(told(requests(60, 0, failed, count=count), since=NOW - 60))["outlook"] == outlook


def test_where_nothing_may_fail_there_is_no_budget_and_the_first_failure_overspends_it() -> None:
    spotless, failed = (told(requests(DAY, 0, failed=failed), target=1.0) for failed in (0, 1))
    assert (month(spotless)["allowed"], month(spotless)["outlook"]) == (0, "unsure")
    assert (month(failed)["allowed"], month(failed)["outlook"]) == (0, "spent")
    assert failed["burn_rates"][0]["rate"] is None


def test_a_budget_can_be_overspent_several_times() -> None:
    overspent = month(told(requests(30 * DAY, 0, failed=70)))
    assert overspent["spent"] == pytest.approx(7 * overspent["allowed"])
    assert (overspent["outlook"], overspent["runs_out"]) == ("spent", None)


def test_a_clock_that_was_set_back_sees_what_is_before_it_and_foretells_nothing() -> None:
    answer = told(requests(2 * HOUR, 0, failed=50), now=NOW - HOUR - 1, since=NOW - HOUR // 2)
    assert month(answer)["total"] == 6_000
    assert month(answer)["unknown_seconds"] == 0
    assert told(requests(2 * HOUR, 0), now=NOW - DAY)["windows"][0]["total"] == 0


def test_time_in_which_nobody_watched_adds_nothing_to_the_budget() -> None:
    whole, gap = requests(4 * DAY, 0), requests(4 * DAY, 3 * DAY) | requests(2 * DAY, 0)
    one, other = (month(told(each, since=NOW - 4 * DAY)) for each in (whole, gap))
    assert other["allowed"] == pytest.approx(one["allowed"] * 3 / 4)
    assert other["unknown_seconds"] - one["unknown_seconds"] == DAY


@pytest.mark.parametrize(
    ("left", "gained", "leaving", "days"),
    [
        (10, -5, [0, 0, 0], 2.0),
        (10, -4, [0, 0, 0], 2.5),
        (10, -4, [4, 4, 4], 1.25),  # what good days had left goes with them
        (10, 1, [6, 6, 6], 2.0),  # so a budget can run out while less fails than is allowed
        (10, -4, [-9, 0, 0], None),  # and comes back when the day of an outage leaves
        (0, 0, [0, 0, 0], None),
        (0, -1, [0, 0, 0], 0.0),
    ],
)
def test_a_budget_lasts_until_what_comes_and_what_leaves_have_used_it_up(
    left: float, gained: float, leaving: list[float], days: float | None
) -> None:
    assert forecast_days_left(left, gained, leaving) == days


def test_failures_in_an_outage_are_one_event_and_scattered_ones_are_many() -> None:
    together = estimate_failure_rate([Share(900, 900)] * (BLOCKS - 1) + [Share(540, 900)])
    apart = estimate_failure_rate([Share(870, 900)] * BLOCKS)
    assert together.low < 0.003  # 3.3 % of the requests failed either way
    assert together.high > 0.15
    assert 0.029 < apart.low < apart.high < 0.038
