"""Two copies of a task may make equal calls even without a fault."""

import pytest

from celery_accounting.effects.record import Operation
from celery_accounting.event import Event
from celery_proof.proof.compare.baseline import Baseline
from celery_proof.proof.compare.request import ObservedRequest
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.model.evidence import NO_CRASH, Observation
from celery_proof.tests.support.trials import call, insert

MAIL = call("mail", "smtp.test", line=5)


def observe(effects_by_copy, arguments=("user", "user")):
    """Return a request whose view publishes `welcome` once for each of the `arguments`."""
    operations = []
    events = []
    for number, argument in enumerate(arguments):
        publication = call("publish", "welcome", line=number)._replace(item=argument)
        operations.append(Operation("web", number, 0, True, [publication]))
        events.append(Event("1", "web", "1", "0", "published", f"copy {number}", "", "", "", "welcome", ""))
        events.append(Event("2", "worker", "1", "0", "started", f"copy {number}", "", "", "", "welcome", ""))
    for number, effects in enumerate(effects_by_copy):
        operations += [Operation("pool", 9, 0, True, [effect], f"copy {number}", "welcome") for effect in effects]
    tasks = {f"copy {number}": "welcome" for number in range(len(arguments))}
    return Observation(operations, events, tasks, operations_before_response=len(arguments))


def make_usual(effects_by_copy, arguments=("user", "user")):
    baseline = Baseline(observe(effects_by_copy, arguments), frozenset(["web"]))
    return UsualRequest([baseline] * 2, frozenset(["welcome"]), "web")


def compare(usual, observation):
    return [f"{effect.deviation} {effect.kind}" for effect in ObservedRequest(usual, observation).compare(NO_CRASH)]


@pytest.mark.parametrize(
    ("effects_by_copy", "differences"),
    [
        ([[MAIL, insert("sent", "a")], []], []),
        ([[], [MAIL, insert("sent", "a")]], []),
        ([[MAIL, insert("sent", "a")], [MAIL, insert("sent", "b")]], []),
        ([[insert("sent", "a")], []], ["missing mail"]),
        ([[MAIL], [MAIL]], ["missing sql"]),
        ([[MAIL, MAIL, insert("sent", "a")], []], ["repeated mail"]),  # one copy sends it twice
    ],
)
def test_a_request_owes_the_work_of_one_copy(effects_by_copy, differences):
    usual = make_usual([[MAIL, insert("sent", "a")], [MAIL, insert("sent", "b")]])
    assert [effect.where for effect in usual.list_equal_calls()] == [MAIL.where]
    assert compare(usual, observe(effects_by_copy)) == differences


@pytest.mark.parametrize(
    ("second_mail", "arguments"),
    [
        (MAIL, ("user", "other user")),
        (MAIL._replace(item="other recipient"), ("user", "user")),
        (MAIL._replace(content=["other text"]), ("user", "user")),
    ],
)
def test_tasks_with_other_arguments_or_other_calls_are_each_owed(second_mail, arguments):
    usual = make_usual([[MAIL], [second_mail]], arguments)
    assert usual.list_equal_calls() == []
    assert compare(usual, observe([[MAIL], []], arguments)) == ["missing mail"]
