"""Which effects show that a task found work, and which it also has when it is idle."""

import pytest

from celery_accounting.effects.digests import NULL
from celery_accounting.effects.record import Action, Obstacle, Operation, RowChange
from celery_proof.proof.compare.work import is_run_record, list_lasting_changes, precedes_lookups
from celery_proof.proof.model.declarations import Declarations
from celery_proof.proof.model.evidence import Observation
from celery_proof.tests.support.trials import call, insert, update

PRESENT_TIME = ()
AUDIT_ROW = insert("audit_events", "a")
CHANGE = update("jobs", "state", 0, 1)


def store_present_time(previous_value):
    row = RowChange("jobs", "a", {"at": previous_value}, {"at": PRESENT_TIME})
    return CHANGE._replace(changes=[row])


TRACES = {
    "renewed time": [store_present_time(["yesterday"])],
    "same values": [CHANGE._replace(changes=[])],
    "released claim": [CHANGE, update("jobs", "state", 1, 0)],
    "time in a key": [call("redis", "SET alive", Action.SET)],
    "cache": [call("redis", "SET prices", Action.CACHE, values={"": ["5"]})],
    "liveness file": [call("file", "alive", Action.SET)],
    "audit row": [AUDIT_ROW],
    "heartbeat call": [call("http", "POST monitor.test/heartbeat")],
}
WORK = {
    "first time": store_present_time([NULL]),
    "new state": update("orders", "paid", 0, 1),
    "unread rows": CHANGE._replace(changes=[], unread={"jobs": Obstacle.SIZE}),
    "new row": insert("catalog", "b"),
    "past price": insert("price_history", "c"),
    "value in a key": call("redis", "SET total", Action.SET, values={"": ["5"]}),
    "new member": call("redis", "SADD paid", Action.SET),
    "mail": call("mail", "log.test:25"),
    "removed upload": call("file", "uploads/*", Action.REMOVE),
    "child process": call("process", "convert"),
}


def has_work(effects, treatments=None):
    declared = Declarations(treatments=treatments or {})
    return not all(is_run_record(change, declared) for change in list_lasting_changes(effects))


def is_noted(first_effect, *, earlier_effects=(), treatments=None):
    """Return whether an effect that precedes the task's lookups gets a note."""
    earlier_operation = Operation("1", 1, 0, has_ended=True, effects=earlier_effects, task="earlier")
    requests = [
        Observation([earlier_operation], own_tasks={"earlier": "shop.confirm"}),
        Observation([], sites_before_lookups=frozenset([first_effect.site])),
    ]
    return precedes_lookups(first_effect, requests, Declarations(treatments=treatments or {}))


@pytest.mark.parametrize("trace", TRACES)
def test_a_trace_of_a_run_is_no_work_and_hides_none(trace):
    assert not has_work(TRACES[trace])
    hidden = [name for name, work in WORK.items() if not has_work([*TRACES[trace], work])]
    assert hidden == []


@pytest.mark.parametrize("name", ["new row", "value in a key", "new member"])
def test_a_write_before_the_lookups_is_work_with_a_note(name):
    assert has_work([WORK[name]])
    assert is_noted(WORK[name])


@pytest.mark.parametrize("name", ["new state", "unread rows", "removed upload"])
def test_a_write_that_finds_its_own_data_needs_no_note_even_before_the_lookups(name):
    assert not is_noted(WORK[name])


def test_a_row_that_every_request_changes_first_gets_a_note():
    count = update("stats", "runs", 1, 2)

    assert is_noted(count, earlier_effects=[update("stats", "runs", 0, 1)])


def test_the_file_overrules_each_guess():
    mark = insert("marks", "a")

    assert has_work([AUDIT_ROW], treatments={"sql audit_events": "work"})
    assert not is_noted(mark, treatments={"sql marks": "work"})
