"""What each request of an application consists of: what is missing, what is too much, and when each part ended."""

import pytest

from experimento.account.outcomes import Account, Ending, Outcome, Reason
from experimento.account.structure import DeclaredTask, check_declared_tasks, collect_end_times
from experimento.causes.endings import describe_ending
from experimento.journal.gaps import Gap
from experimento.journal.tasks import Stage, Task

PARTS = (DeclaredTask("reserve", 2), DeclaredTask("charge"), DeclaredTask("gift", optional=True), DeclaredTask("ship"))


def account_of(*names: str, fate: Outcome = Outcome.DONE) -> Account:
    """One request whose tasks, of these names, ended one after another."""
    tasks = {
        f"{number}": Task(name=name, request="7", finished=1, ended=100 + number) for number, name in enumerate(names)
    }
    return Account({"7": Ending(fate)}, tasks, strangers=0)


@pytest.mark.parametrize(
    ("names", "fate", "cause", "missing"),
    [
        (["reserve", "reserve", "charge", "ship"], Outcome.DONE, None, ""),
        (["reserve", "reserve", "charge", "gift", "ship"], Outcome.DONE, None, ""),
        (["reserve", "charge", "ship"], Outcome.LOST, Reason.TOO_FEW, "reserve"),
        (["reserve", "reserve", "charge"], Outcome.LOST, Reason.TOO_FEW, "ship"),
        (["reserve", "reserve", "charge", "charge", "ship"], Outcome.EFFECT_TWICE, Reason.TOO_MANY, "charge"),
        (["reserve", "reserve", "charge", "gift", "gift", "ship"], Outcome.EFFECT_TWICE, Reason.TOO_MANY, "gift"),
    ],
)
def test_a_request_that_ended_well_has_all_of_its_parts_and_no_more(
    names: list[str], fate: Outcome, cause: Reason | None, missing: str
) -> None:
    ending = check_declared_tasks(account_of(*names), PARTS).endings["7"]
    assert (ending.fate, ending.missing) == (fate, missing)
    assert cause is None or ending.cause is cause


def test_what_lacks_a_part_is_under_way_while_any_task_of_it_is() -> None:
    account = account_of("reserve", "reserve", "charge")
    account.tasks["3"] = Task(name="ship", request="7", stage=Stage.RUNNING)
    assert check_declared_tasks(account, PARTS).endings["7"].fate is Outcome.UNDER_WAY


def test_what_did_not_end_well_anyway_stays_what_it_was() -> None:
    for fate in (Outcome.FAILED, Outcome.UNDER_WAY, Outcome.LOST):
        assert check_declared_tasks(account_of("reserve", fate=fate), PARTS).endings["7"].fate is fate


def test_of_parts_beside_each_other_only_the_last_one_takes_time() -> None:
    account = account_of("place", "pack", "label", "ship")
    account.tasks["1"].ended = 150  # after the label
    assert collect_end_times(account, ["place", "pack", "label", "ship"]) == {"7": (100, 150, 150, 150)}
    assert collect_end_times(account, ["gift", "place", "ship"]) == {"7": (100, 100, 103)}  # it had no gift
    assert collect_end_times(account, ["gift"]) == {}


def test_a_part_that_was_seen_to_go_on_or_had_its_effect_is_no_part_that_is_missing() -> None:
    account = account_of("reserve", "reserve", "charge", "ship")
    for stage in (Stage.FINISHED, Stage.BROKEN_OFF):  # its worker was killed before it could write that it had ended
        account.tasks["2"] = Task(name="charge", request="7", stage=stage)
        assert check_declared_tasks(account, PARTS).endings["7"].fate is Outcome.DONE


def test_a_part_that_came_again_after_a_kill_is_none_too_many() -> None:
    account = account_of("reserve", "reserve", "charge", "ship")
    account.tasks["4"] = Task(name="charge", request="7", stage=Stage.BROKEN_OFF)
    assert check_declared_tasks(account, PARTS).endings["7"].fate is Outcome.DONE


def test_a_part_that_failed_although_there_is_the_effect_is_a_failure() -> None:
    account = account_of("reserve", "reserve", "charge", "ship")
    account.tasks["2"] = Task(name="charge", request="7", stage=Stage.FAILED)
    assert check_declared_tasks(account, PARTS).endings["7"] == Ending(Outcome.FAILED, Stage.FAILED, "2")


def test_what_may_stand_in_lines_that_are_gone_is_not_missing() -> None:
    account = account_of("reserve", "reserve", "charge")
    assert check_declared_tasks(account, PARTS, [Gap("host", 0, 0, until=200)]).endings["7"].fate is Outcome.INCOMPLETE
    nobody = Account({"7": Ending(Outcome.DONE, Reason.NEVER_SENT)}, {}, strangers=0)  # its witness has the effect
    ending = check_declared_tasks(nobody, PARTS).endings["7"]
    assert ending.fate is Outcome.INCOMPLETE
    assert "ningún diario tiene su id, así que no se puede comprobar «reserve»" in describe_ending(ending, None)


def test_a_misnamed_hop_is_no_loss() -> None:
    ending = check_declared_tasks(account_of("place", "ship"), [DeclaredTask("place"), DeclaredTask("shpi")]).endings[
        "7"
    ]
    assert (ending.fate, ending.cause) == (Outcome.INCOMPLETE, Reason.HOP_UNSEEN)
    assert "shpi" in describe_ending(ending, None)


@pytest.mark.parametrize(("start", "fate"), [("place", Outcome.LOST), ("newsletter", Outcome.INCOMPLETE)])
def test_a_hop_is_missing_only_from_requests_of_its_own_workflow(start: str, fate: Outcome) -> None:
    tasks = {
        "1": Task(name="place", request="whole", finished=1),
        "2": Task(name="ship", request="whole", parent="1", finished=1),
        "3": Task(name=start, request="short", finished=1),
    }
    account = Account({"whole": Ending(Outcome.DONE), "short": Ending(Outcome.DONE)}, tasks, strangers=0)
    endings = check_declared_tasks(account, [DeclaredTask("ship")]).endings
    assert (endings["whole"].fate, endings["short"].fate) == (Outcome.DONE, fate)
