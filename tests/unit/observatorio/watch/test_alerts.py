import pytest

from comun.checks import Check
from comun.config.settings import Settings
from comun.ids import new_id
from comun.messages import Status
from observatorio.watch.targets.alerts import apply_answers, apply_overdue_checks, is_reminder_due, is_silent
from observatorio.watch.targets.state import TargetState as Receptor
from observatorio.watch.targets.state import Thresholds

START = 1_795_000_000_000_000
DEFAULT = Thresholds(Settings().alert_failures, Settings().alert_successes)
LETTERS = {"A": Status.AVAILABLE, "u": Status.UNAVAILABLE, "x": Status.UNANSWERED}


def answers(text: str, start: int = 0) -> list[Check]:
    times = [START + (start + place) * 1_000_000 for place in range(len(text))]
    return [
        Check(new_id(time, place), LETTERS[letter], (time,))
        for place, (time, letter) in enumerate(zip(times, text, strict=True))
    ]


def seconds(flips) -> list[tuple[int, str]]:
    return [((flip.at - START) // 1_000_000, flip.after.name) for flip in flips]


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("A", []),
        ("u", []),  # the first answer is believed, and is no change
        ("Auu", []),  # not yet enough
        ("Auuu", [(1, "UNAVAILABLE")]),  # down since the first of the three
        ("AuuAuuA", []),  # never three in a row
        ("Auxx", [(1, "UNANSWERED")]),  # no answer is a failure too
        ("AuuuA", [(1, "UNAVAILABLE")]),
        ("AuuuAA", [(1, "UNAVAILABLE"), (4, "AVAILABLE")]),
        ("AuuuAuAA", [(1, "UNAVAILABLE"), (6, "AVAILABLE")]),
        ("uAA", []),  # nobody was told that it was down
        ("uAAuuuAA", [(3, "UNAVAILABLE"), (6, "AVAILABLE")]),
    ],
)
def test_it_takes_so_many_answers_in_a_row_to_change_the_state(text, expected):
    _, flips = apply_answers(Receptor(), answers(text), Thresholds(failures=3, successes=2))
    assert seconds(flips) == expected


def test_answers_may_come_in_any_pieces_and_be_looked_at_twice():
    checks = answers("AAuuuuAAAuuuA")
    _, together = apply_answers(Receptor(), checks, Thresholds(3, 2))
    receptor, apart = Receptor(), []
    for place in range(len(checks)):
        receptor, flips = apply_answers(receptor, checks[max(0, place - 4) : place + 1], Thresholds(3, 2))
        apart += flips
    assert apart == together != []


def test_one_id_from_the_future_hides_nothing_that_comes_after_it():
    seen = [*answers("A"), *answers("A", start=73 * 365 * 86_400)]
    receptor, _ = apply_answers(Receptor(), seen, Thresholds(3, 2))
    _, flips = apply_answers(receptor, [*seen, *answers("uuu", start=1)], Thresholds(3, 2))
    assert seconds(flips) == [(1, "UNAVAILABLE")]


def test_checks_that_pass_their_deadline_count_once_each_and_not_again_when_they_are_given_up():
    receptor, _ = apply_answers(Receptor(), answers("A"), Thresholds(3, 2))
    waiting = answers("xxxx", start=1)
    ids = [check.id for check in waiting]
    until = START / 1e6 + 3.5  # the last one has time left
    receptor, flips = apply_overdue_checks(receptor, ids[:2], until, Thresholds(3, 2))
    receptor, more = apply_overdue_checks(receptor, ids, until, Thresholds(3, 2))
    assert seconds(flips + more) == [(1, "UNANSWERED")]
    again, flips = apply_overdue_checks(receptor, ids, until, Thresholds(3, 2))
    assert (again, flips) == (receptor, [])
    after, flips = apply_answers(receptor, [*answers("A"), *waiting[:3]], Thresholds(3, 2))
    assert (after.against, flips) == (0, [])


def test_a_clock_that_was_set_back_hides_no_silence():
    ahead = Receptor(Status.AVAILABLE, overdue=new_id(START + 3_600_000_000, 1))
    _, flips = apply_overdue_checks(ahead, [check.id for check in answers("xxx")], START / 1e6 + 40, Thresholds(3, 2))
    assert seconds(flips) == [(0, "UNANSWERED")]


@pytest.mark.parametrize(("letters", "silent"), [("", True), ("A", True), ("AAx", True), ("x", True)])
def test_a_receptor_that_has_answered_nobody_lately_is_silent(letters, silent):
    assert is_silent(answers(letters), START / 1e6 + 30) is silent
    assert is_silent(answers(letters), START / 1e6) is ("A" not in letters)


def test_the_chance_of_a_false_flip_is_below_one_in_a_year_at_90_percent():
    answers_a_day = 200 * 86_400  # the most that is looked at
    assert answers_a_day * 365 * 0.9 * 0.1**DEFAULT.failures < 1


def test_a_receptor_that_fails_for_good_is_found_after_the_threshold():
    receptor, flips = apply_answers(Receptor(), answers("A" * 5 + "u" * DEFAULT.failures), DEFAULT)
    assert seconds(flips) == [(5, "UNAVAILABLE")]
    assert receptor.is_down


@pytest.mark.parametrize(
    ("status", "said", "now", "interval", "due"),
    [
        (Status.UNAVAILABLE, 1, 3_601, 3_600, True),
        (Status.UNAVAILABLE, 1, 3_600, 3_600, False),
        (Status.UNANSWERED, 1, 3_601, 3_600, True),
        (Status.AVAILABLE, 1, 3_601, 3_600, False),  # nothing to be reminded of
        (Status.UNAVAILABLE, 1, 9_999, 0, False),  # reminders are off
        (Status.UNAVAILABLE, 0, 9_999, 0, True),  # but nobody was told yet: it was down from the first answer on
        (None, 0, 9_999, 3_600, False),
    ],
)
def test_a_reminder_is_due_only_while_it_is_down_and_the_interval_has_passed(status, said, now, interval, due):
    assert is_reminder_due(Receptor(status=status, said=said), now, interval) is due


def test_a_state_begins_with_an_answer_however_long_before_it_was_asked_for():
    asked = [new_id(START, place) for place in range(4)]
    late = [Check(check_id, Status.AVAILABLE, (START, START + 60_000_000)) for check_id in asked]
    _, flips = apply_answers(Receptor(Status.UNAVAILABLE, said=1.0), late, Thresholds(3, 2))
    assert seconds(flips) == [(60, "AVAILABLE")]
