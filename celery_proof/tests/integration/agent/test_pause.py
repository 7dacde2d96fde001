"""A worker pauses only with its variable and the suite's request, once, and not for long."""

import os

import pytest

from celery_accounting import pause
from celery_proof.proof.inject.pauses import PauseControl
from experimento.journal.worker_records import read_workers
from tests.support.flawed import flawed
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended


@pytest.fixture
def app(tmp_path):
    with flawed(tmp_path, forked=True) as deployment:
        yield deployment


def test_without_the_variable_a_request_is_ignored(app):
    app.start_worker()
    with PauseControl([app.journal], read_workers([app.journal])) as control:
        control.request(pause.RESERVED, name="work")
        app.publish("work.delay()")
        app.wait_for("finished")
        assert control.read_status(pause.RESERVED) is None


def test_one_request_pauses_one_task_while_the_others_run(app):
    app.start_worker(CELERY_ACCOUNTING_PAUSES="1")
    with PauseControl([app.journal], read_workers([app.journal])) as control:
        control.request(pause.RESERVED, name="work")
        first, second = app.publish("[work.delay(), work.delay()]")
        app.wait_for("finished")
        assert wait_until(lambda: control.read_status(pause.RESERVED), 30).task == first
        assert app.effects() == {second: 1}
        control.request(pause.FINISHED, task=first)
        control.release(pause.RESERVED)
        assert wait_until(lambda: control.read_status(pause.FINISHED), 30).has_returned
        assert (app.effects()[first], app.client.exists(f"celery-task-meta-{first}")) == (1, 0)
    app.wait_for("finished", 2)
    assert not list(app.journal.glob("pause*"))


def test_a_pause_ends_by_itself_when_the_suite_is_gone(app):
    app.start_worker(CELERY_ACCOUNTING_PAUSES="1")
    pause.get_path(app.journal, pause.RESERVED, "request").write_text('{"name": "work"}')
    lease = app.journal / pause.LEASE
    lease.touch()
    os.utime(lease, (0, 0))  # a request that a killed suite left behind
    app.publish("work.delay()")
    app.wait_for("finished")
    assert pause.get_path(app.journal, pause.RESERVED, "request").exists()

    app.publish("work.delay(); __import__('pathlib').Path('journal/pause.lease').touch(); sent = work.delay()")
    app.wait_for("finished", 3)
    assert pause.get_path(app.journal, pause.RESERVED, "claim").exists()
