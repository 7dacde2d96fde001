"""A queue target with less evidence: its probe is off, refused or lost, or remote control is limited."""

import signal
from concurrent.futures import ThreadPoolExecutor
from contextlib import closing, contextmanager

import pytest
import redis

from comun.causes import Cause, Code, Obstacle
from observatorio.probes.once import check_once
from observatorio.probes.queue_state import StoredHistory
from tests.support.servers import redis_server
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.early, pytest.mark.extended]
BLIND = ("--without-gossip", "--without-heartbeat")


@pytest.mark.parametrize("keys", [{}, {"probe": True}], ids=str)
def test_the_hang_of_kombu_after_a_broker_restart_is_a_stall(tmp_path, make_app, watch, keys):
    durable = ("--appendonly", "yes", "--appendfsync", "always")
    settings = {"task_acks_late": True, "worker_prefetch_multiplier": 1, "worker_enable_remote_control": False}
    with redis_server(tmp_path, *durable) as port:
        app = make_app(f"redis://127.0.0.1:{port}/0")
        app.start_worker(*BLIND, **settings)
        target = watch(app, **keys)
        target.await_decision()
        app.send(600, 0)
        wait_until(app.count_started, 10)
    assert target.check() == Cause(Code.BROKER, "refused")
    app.release()
    wait_until(lambda: "Couldn't ack" in (tmp_path / "one.log").read_text(), 10)
    with redis_server(tmp_path, *durable, port=port):
        wait_until(lambda: not redis.Redis.from_url(app.url).info("persistence")["loading"], 10)
        assert target.await_cause().code is Code.STALLED
        assert app.count_started() == 1


@pytest.mark.parametrize(("keys", "tasks"), [({"probe": True}, [600]), ({}, [600, 0])], ids=str)
def test_without_remote_control_a_long_task_is_unknown(app, watch, keys, tasks):
    app.start_worker(*BLIND, worker_enable_remote_control=False, worker_prefetch_multiplier=1, task_acks_late=True)
    target = watch(app, max_wait="2s", **keys)
    target.await_decision()
    app.send(*tasks)
    wait_until(app.count_started, 10)
    assert target.await_cause() == Cause(Code.UNKNOWN)


def test_a_forced_probe_that_the_application_refuses_is_not_called_stalled(app, watch):
    app.start_worker(accept_content=["pickle"], task_serializer="pickle")
    assert watch(app, probe=True).await_cause() == Cause(Code.PROBE_REFUSED)


def test_workers_that_refuse_json_are_not_asked_at_every_survey(redis_app, watch):
    redis_app.start_worker(accept_content=["pickle"], task_serializer="pickle")
    target = watch(redis_app)
    for _survey in range(5):
        target.await_decision()
    assert (target.reading.obstacle, set(target.codes)) == (Obstacle.UNREADABLE, {None})
    assert (redis_app.folder / "one.log").read_text().count("CRITICAL") <= 3


def test_workers_that_answer_with_pickles_are_understood(app, watch):
    app.start_worker(accept_content=["pickle", "json"], task_serializer="pickle")
    target = watch(app, max_wait="3s")
    target.await_health(workers=1)
    app.send(600)
    assert target.await_cause().code is Code.POOL_STUCK


def test_a_revoked_probe_is_sent_again_under_another_id(app, watch):
    app.start_worker()
    target = watch(app)
    target.await_health(workers=1)
    with app.connect() as celery:
        celery.control.revoke(target.probe._task.id, reply=True, limit=1, timeout=60)
    target.await_decision()
    assert "Discarding revoked task" in (app.folder / "one.log").read_text()
    assert (target.reading.obstacle, set(target.codes)) == (None, {None})


def test_a_probe_that_returns_after_it_was_given_up_is_the_only_one(redis_app, watch):
    app, client = redis_app, redis.Redis.from_url(redis_app.url)
    app.send(0)
    client.delete(app.queue)
    target = watch(app, probe=True)
    target.check()
    taken = client.rpop(app.queue)  # as a worker does that is shutting down
    wait_until(lambda: (target.check(), app.measure())[1], 10, step=0.3)
    client.rpush(app.queue, taken)
    target.check()
    assert client.lrange(app.queue, 0, -1) == [taken]


@pytest.mark.parametrize(
    ("fault", "code"),
    [("exit", Code.NO_CONSUMER), ("freeze", Code.STALLED), ("hang", Code.POOL_STUCK), ("flood", Code.BACKLOG)],
)
def test_without_a_probe_a_fault_and_its_end_are_noticed(app, watch, fault, code):
    worker, target = app.start_worker(), watch(app, max_wait="8s", probe=False)
    target.await_decision()
    if fault == "exit":
        worker.terminate()
        worker.wait(60)
    elif fault == "freeze":
        worker.send_signal(signal.SIGSTOP)
    else:
        app.send(*([600] if fault == "hang" else [0.5] * 400))
    assert target.await_cause().code is code
    app.release()
    app.start_worker() if fault == "exit" else worker.send_signal(signal.SIGCONT)
    wait_until(lambda: target.check() is None, 30, step=0.3)
    assert target.reading.obstacle == Obstacle.TURNED_OFF
    assert "availability.probe" not in (app.folder / "one.log").read_text()


def test_other_clients_do_not_make_a_queue_without_workers_recover(redis_app, watch, tmp_path):
    worker, target = redis_app.start_worker(), watch(redis_app, probe=False)
    target.await_decision()
    redis_app.kill(worker)
    assert target.await_cause().code is Code.NO_CONSUMER
    with closing(redis.Redis.from_url(redis_app.url)) as client, ThreadPoolExecutor() as pool:
        client.connection_pool.get_connection().send_command("BRPOP", "another-list", 0)
        once = pool.submit(check_once, [target.target], tmp_path)
        assert target.check_for(15) == {Code.NO_CONSUMER}
        assert [(outcome.is_up, outcome.cause.code) for outcome in once.result().values()] == [(None, Code.NO_CONSUMER)]


def test_slow_replies_of_the_store_do_not_end_an_outage(redis_app, watch, monkeypatch):
    worker, target = redis_app.start_worker(), watch(redis_app, probe=False)
    target.await_decision()
    redis_app.kill(worker)
    assert target.await_cause().code is Code.NO_CONSUMER
    hold = StoredHistory.hold

    @contextmanager
    def hold_late(history, timeout):
        with hold(history, timeout) as (state, offset):
            yield state, offset - 0.9

    monkeypatch.setattr(StoredHistory, "hold", hold_late)
    assert target.check_for(1) == {Code.NO_CONSUMER}
