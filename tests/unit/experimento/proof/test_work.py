"""Which effects show that a task found work, and which it also has when it is idle."""

import pytest

from celery_accounting.effects.digests import NULL
from celery_accounting.effects.record import Action, Obstacle, RowChange
from experimento.proof.compare.work import has_lasting_work
from experimento.proof.model.declarations import Declarations
from tests.support.trials import call, insert, update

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


@pytest.mark.parametrize("trace", TRACES)
def test_a_trace_of_a_run_is_no_work_and_hides_none(trace):
    assert not has_lasting_work(TRACES[trace], Declarations())
    hidden = [name for name, work in WORK.items() if not has_lasting_work([*TRACES[trace], work], Declarations())]
    assert hidden == []


def test_the_file_overrules_a_name():
    assert has_lasting_work([AUDIT_ROW], Declarations(treatments={"sql audit_events": "work"}))
