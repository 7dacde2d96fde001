"""`account` on real applications that send too much, rename a queue, or stop consuming one."""

import sys

import pytest

from experimento.account.outcomes import Outcome
from experimento.causes.catalogue import Diagnosis
from experimento.causes.findings import diagnose
from experimento.exits import Exit
from experimento.journal.worker_records import read_beats, read_workers
from experimento.reports import account as render
from tests.support import forks
from tests.support.flawed import APP, flawed
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended


@pytest.fixture
def app(tmp_path):
    with flawed(tmp_path, forked=True) as deployment:
        yield deployment


def run_account(app):
    environment = {name: value for name, value in app.environment().items() if name != "BROKER_URL"}
    return forks.run([sys.executable, "-m", "experimento", "account", app.journal], env=environment, cwd=app.folder)


def test_a_retry_that_is_caught_and_repeated_is_a_duplicate(app):
    app.start_worker()
    (request,) = app.publish("retry_twice.delay()")
    app.wait_for("finished", 4)
    app.wait_for("retried", 3)
    app.wait_until_acknowledged()
    account = app.account()
    assert (app.effects(), render.choose_exit_code(account)) == ({request: 4}, Exit.BROKEN)
    assert [finding.diagnosis for finding in diagnose(account)] == [Diagnosis.RETRIED_TWICE]


def test_copies_in_a_renamed_queue_leave_the_requests_done_and_are_named(app):
    app.config = {"task_default_exchange": "shop", "task_default_routing_key": "shop", "task_default_queue": "old"}
    app.stop(app.start_worker())
    app.config["task_default_queue"] = "new"
    app.start_worker()
    app.publish("[work.apply_async(exchange='shop', routing_key='shop') for _ in range(3)]")
    app.wait_for("finished", 3)
    app.wait_until_acknowledged()
    account = app.account()
    assert (app.client.llen("old"), account.count(Outcome.DONE)) == (3, 3)
    (note,) = render.list_notes(account)
    assert "«old»" in note
    assert "(3)" in note


def test_a_worker_whose_consumer_was_cancelled_is_not_said_to_be_absent(app):
    app.start_worker()
    app.publish("app.control.cancel_consumer('celery', reply=True, limit=1, timeout=60) and []")
    wait_until(lambda: not read_workers([app.journal])[0].queues, 10)
    app.publish("[work.delay() for _ in range(3)]")  # a pending BRPOP may still take one
    evidence = {fact.code for finding in diagnose(app.account()) for fact in finding.evidence}
    assert "no_queues" in evidence
    assert "no_worker" not in evidence


def test_without_an_address_the_recorded_broker_is_read_and_named(app):
    app.config = {"broker_transport_options": {"global_keyprefix": "shop:"}}
    worker = app.start_worker()
    app.publish("work.delay()")
    app.wait_for("finished")
    app.stop(worker)
    app.publish("work.delay()")
    assert "espera en la cola «celery»" in run_account(app).stdout
    app.kill_redis()
    done = run_account(app)
    assert (done.returncode, app.url in done.stderr) == (Exit.UNAVAILABLE, True)


def test_two_beat_processes_are_noticed(app):
    app.config = {"beat_schedule": {"tick": {"task": "work", "schedule": 0.2}}}
    argv = [sys.executable, "-m", "celery", "-A", APP, "beat", "--schedule"]
    beats = [forks.Fork([*argv, name], env=app.environment(), cwd=app.folder) for name in ("one", "other")]
    try:
        wait_until(lambda: len(read_beats([app.journal])) == 2, 30)
        (warning,) = wait_until(lambda: app.account().warnings, 30, step=0.3)
    finally:
        for beat in beats:
            beat.kill()
            beat.wait()
    assert all(f"PID {beat.pid}" in warning for beat in beats)
