"""What each request of an application consists of: what is missing, what is too much, and when each part ended."""

import pytest

from experimento.account.accounting import Account, Cause, Ending, Fate
from experimento.account.journals import Gap
from experimento.account.render import where
from experimento.account.structure import Part, ended, held_against
from experimento.account.tasks import Stage, Task

PARTS = (Part("reserve", 2), Part("charge"), Part("gift", optional=True), Part("ship"))


def account_of(*names: str, fate: Fate = Fate.DONE) -> Account:
    """One request whose tasks, of these names, ended one after another."""
    tasks = {
        f"{number}": Task(name=name, request="7", finished=1, ended=100 + number) for number, name in enumerate(names)
    }
    return Account({"7": Ending(fate)}, tasks, strangers=0)


@pytest.mark.parametrize(
    ("names", "fate", "cause", "missing"),
    [
        (["reserve", "reserve", "charge", "ship"], Fate.DONE, None, ""),
        (["reserve", "reserve", "charge", "gift", "ship"], Fate.DONE, None, ""),
        (["reserve", "charge", "ship"], Fate.LOST, Cause.TOO_FEW, "reserve"),
        (["reserve", "reserve", "charge"], Fate.LOST, Cause.TOO_FEW, "ship"),
        (["reserve", "reserve", "charge", "charge", "ship"], Fate.EFFECT_TWICE, Cause.TOO_MANY, "charge"),
        (["reserve", "reserve", "charge", "gift", "gift", "ship"], Fate.EFFECT_TWICE, Cause.TOO_MANY, "gift"),
    ],
)
def test_a_request_that_ended_well_has_all_of_its_parts_and_no_more(
    names: list[str], fate: Fate, cause: Cause | None, missing: str
) -> None:
    ending = held_against(account_of(*names), PARTS).endings["7"]
    assert (ending.fate, ending.missing) == (fate, missing)
    assert cause is None or ending.cause is cause


def test_what_lacks_a_part_is_under_way_while_any_task_of_it_is() -> None:
    account = account_of("reserve", "reserve", "charge")
    account.tasks["3"] = Task(name="ship", request="7", stage=Stage.RUNNING)
    assert held_against(account, PARTS).endings["7"].fate is Fate.UNDER_WAY


def test_what_did_not_end_well_anyway_stays_what_it_was() -> None:
    for fate in (Fate.FAILED, Fate.UNDER_WAY, Fate.LOST):
        assert held_against(account_of("reserve", fate=fate), PARTS).endings["7"].fate is fate


def test_of_parts_beside_each_other_only_the_last_one_takes_time() -> None:
    account = account_of("place", "pack", "label", "ship")
    account.tasks["1"].ended = 150  # after the label
    assert ended(account, ["place", "pack", "label", "ship"]) == {"7": (100, 150, 150, 150)}
    assert ended(account, ["gift", "place", "ship"]) == {"7": (100, 100, 103)}  # it had no gift
    assert ended(account, ["gift"]) == {}


def test_a_part_that_was_seen_to_go_on_or_had_its_effect_is_no_part_that_is_missing() -> None:
    account = account_of("reserve", "reserve", "charge", "ship")
    for stage in (Stage.FINISHED, Stage.BROKEN_OFF):  # its worker was killed before it could write that it had ended
        account.tasks["2"] = Task(name="charge", request="7", stage=stage)
        assert held_against(account, PARTS).endings["7"].fate is Fate.DONE


def test_a_part_that_came_again_after_a_kill_is_none_too_many() -> None:
    account = account_of("reserve", "reserve", "charge", "ship")
    account.tasks["4"] = Task(name="charge", request="7", stage=Stage.BROKEN_OFF)
    assert held_against(account, PARTS).endings["7"].fate is Fate.DONE


def test_a_part_that_failed_although_there_is_the_effect_is_a_failure() -> None:
    account = account_of("reserve", "reserve", "charge", "ship")
    account.tasks["2"] = Task(name="charge", request="7", stage=Stage.FAILED)
    assert held_against(account, PARTS).endings["7"] == Ending(Fate.FAILED, Stage.FAILED, "2")


def test_what_may_stand_in_lines_that_are_gone_is_not_missing() -> None:
    account = account_of("reserve", "reserve", "charge")
    assert held_against(account, PARTS, [Gap("host", 0, 0, until=200)]).endings["7"].fate is Fate.INCOMPLETE
    nobody = Account({"7": Ending(Fate.DONE, Cause.NEVER_SENT)}, {}, strangers=0)  # its witness has the effect
    ending = held_against(nobody, PARTS).endings["7"]
    assert ending.fate is Fate.INCOMPLETE
    assert where(ending, None) == "terminó bien sin todas las «reserve» que le corresponden"


def test_a_misnamed_hop_is_no_loss() -> None:
    ending = held_against(account_of("place", "ship"), [Part("place"), Part("shpi")]).endings["7"]
    assert (ending.fate, ending.cause) == (Fate.INCOMPLETE, Cause.HOP_UNSEEN)
    assert "shpi" in where(ending, None)


@pytest.mark.parametrize(("start", "fate"), [("place", Fate.LOST), ("newsletter", Fate.INCOMPLETE)])
def test_a_hop_is_missing_only_from_requests_of_its_own_workflow(start: str, fate: Fate) -> None:
    tasks = {
        "1": Task(name="place", request="whole", finished=1),
        "2": Task(name="ship", request="whole", parent="1", finished=1),
        "3": Task(name=start, request="short", finished=1),
    }
    account = Account({"whole": Ending(Fate.DONE), "short": Ending(Fate.DONE)}, tasks, strangers=0)
    endings = held_against(account, [Part("ship")]).endings
    assert (endings["whole"].fate, endings["short"].fate) == (Fate.DONE, fate)
