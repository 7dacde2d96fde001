"""A queue target against real Celery workers: each cause, and only that cause."""

import re
import signal
import time
from contextlib import closing
from urllib.parse import urlsplit

import pytest
import redis

from comun.brokers.address import BrokerAddress
from comun.brokers.survey import diagnose_queues
from comun.causes import Cause, Code
from comun.installation import ROOT
from tests.support import sentinels
from tests.support.packaging import share_celery
from tests.support.tls import certificate, ended_here
from tests.support.waiting import free_port, wait_until
from tests.support.watched_queue import Application

pytestmark = [pytest.mark.early, pytest.mark.extended]


def test_without_a_consumer_one_probe_waits_also_across_restarts(app, watch):
    worker, target = app.start_worker(), watch(app)
    target.await_health(workers=1)
    worker.terminate()
    worker.wait(60)
    assert target.await_cause() == Cause(Code.NO_CONSUMER)
    app.send(0, 0)
    for is_graceful in (False, True, False):
        if is_graceful:
            target.probe.close()
        target.restart()
        assert target.check_for(1.5) <= {None, Code.NO_CONSUMER}
    assert (app.measure(), target.reading.length) == (3, 3)
    app.start_worker()
    target.await_health()
    wait_until(lambda: app.count_started() == 2, 10)


def test_a_backlog_pages_only_beyond_max_wait_and_until_a_probe_is_in_time(app, watch):
    app.start_worker()
    patient, strict = watch(app, name="patient"), watch(app, max_wait="3s")
    strict.await_health(workers=1)
    app.send(*[0.5] * 400)
    assert patient.check() is None
    cause = strict.await_cause()
    length, _mark, wait = cause.detail.partition(" msg, ≈ ")
    assert (cause.code, int(length) > 100, "min" in wait) == (Code.BACKLOG, True, True)
    assert (patient.check_for(6), strict.check_for(1)) == ({None}, {Code.BACKLOG})
    assert strict.reading.wait > 3e6
    app.release()
    strict.await_health()


def test_a_long_task_pages_only_beyond_max_wait_and_is_named(app, watch):
    app.start_worker()
    patient, strict = watch(app, name="patient"), watch(app, max_wait="3s")
    strict.await_health(workers=1)
    app.send(600)
    wait_until(app.count_started, 10)
    assert patient.check() is None
    cause = strict.await_cause()
    assert (cause.code, cause.detail.startswith("one@test: shop.work ")) == (Code.POOL_STUCK, True)
    assert patient.check_for(6) == {None}
    assert diagnose_queues(BrokerAddress(app.url), [app.queue], 3)[app.queue].cause.code is Code.POOL_STUCK
    app.release()
    strict.await_health()


def test_a_frozen_worker_is_stalled_and_named(app, watch):
    worker, target = app.start_worker(), watch(app, max_wait="2s")
    target.await_health(workers=1)
    worker.send_signal(signal.SIGSTOP)
    assert target.await_cause() == Cause(Code.STALLED, "one@test")
    worker.send_signal(signal.SIGCONT)
    target.await_health()


def test_a_worker_that_answers_and_does_not_poll_is_stalled_without_waiting_for_max_wait(redis_app, watch):
    redis_app.start_worker()
    target = watch(redis_app)
    target.await_health(workers=1)
    redis_app.command("stop_polling", "one")
    assert target.await_cause() == Cause(Code.STALLED, "one@test")


def test_a_worker_that_gave_up_the_queue_is_no_consumer_beside_another_client(redis_app, watch):
    redis_app.start_worker()
    target, client = watch(redis_app), redis.Redis.from_url(redis_app.url)
    target.await_health(workers=1)
    with redis_app.connect() as celery, closing(client):
        client.connection_pool.get_connection().send_command("BRPOP", "another-list", 0)
        celery.control.cancel_consumer(redis_app.queue, reply=True, limit=1, timeout=60)
        assert target.await_cause() == Cause(Code.NO_CONSUMER)


def test_prefetched_tasks_count_in_a_backlog(app, watch):
    app.start_worker(worker_prefetch_multiplier=100)
    target = watch(app, max_wait="6s")
    target.await_health(workers=1)
    app.send(*[2] * 80)
    cause = target.await_cause()
    assert (cause.code, app.measure(), 26 < int(cause.detail.split()[0]) < 80) == (Code.BACKLOG, 0, True)


def assert_is_held_back(app, watch, reason):
    patient, strict = watch(app, name="patient"), watch(app, max_wait="3s")
    cause = strict.await_cause()
    assert (cause.code, cause.detail.endswith(reason), patient.check_for(10)) == (Code.BACKLOG, True, {None})
    verdict = diagnose_queues(BrokerAddress(app.url), [app.queue], 600)[app.queue]
    assert (verdict.cause.code, verdict.cause.detail.endswith(reason)) == (Code.BACKLOG, True)


def test_a_worker_that_keeps_to_a_rate_limit_is_not_stalled(app, watch):
    app.start_worker(task_annotations={"shop.work": {"rate_limit": "1/h"}})
    app.send(*[0] * 8)
    assert_is_held_back(app, watch, "shop.work rate_limit 1/h")


def test_a_rate_limit_does_not_hide_a_stall(redis_app, watch):
    redis_app.start_worker(task_annotations={"shop.work": {"rate_limit": "1/h"}})
    target = watch(redis_app)
    target.await_health(workers=1)
    redis_app.command("stop_polling", "one")
    assert target.await_cause() == Cause(Code.STALLED, "one@test")


def test_a_worker_that_holds_countdowns_of_a_quorum_queue_is_not_stalled(rabbit_url, make_app, watch):
    app = make_app(rabbit_url)
    app.start_worker(task_default_queue_type="quorum", broker_transport_options={"confirm_publish": True})
    app.send(*[0] * 8, countdown=3_000)
    assert_is_held_back(app, watch, "4 countdown")


def test_the_documented_redis_permissions_are_enough(redis_app, watch):
    guide = (ROOT / "docs" / "targets.md").read_text()
    rules = re.search(r"^ACL SETUSER .*?(?=```)", guide, re.MULTILINE | re.DOTALL)[0]
    client = redis.Redis.from_url(redis_app.url)
    client.execute_command(*rules.replace("emails", redis_app.queue).replace("&/0.", "&/2.").split())
    worker = redis_app.start_worker()
    target = watch(redis_app, broker=redis_app.url.replace("//", "//monitor:PASSWORD@"))
    target.await_health(workers=1)
    redis_app.command("stop_polling", "one")
    assert target.await_cause() == Cause(Code.STALLED, "one@test")
    redis_app.kill(worker)  # without an answer, the survey listens for heartbeats
    wait_until(lambda: target.check() == Cause(Code.NO_CONSUMER), 30, step=0.3)
    target.probe.close()
    assert [(entry["reason"], entry["object"]) for entry in client.acl_log() if "setinfo" not in entry["object"]] == []


def test_a_wrong_address_is_named_and_nothing_is_sent(redis_app, watch):
    app, client = redis_app, redis.Redis.from_url(redis_app.url)
    app.settings["broker_transport_options"] = {"global_keyprefix": "shop:"}
    app.send(0)
    keys = set(client.keys())
    for wrong, fix in [
        ({}, 'prefix "" → "shop:"'),
        ({"prefix": "shop:", "broker": app.url[:-1] + "0"}, "db 0 → 2"),
        ({"prefix": "shop:", "queue": app.queue[1:]}, f'queue "{app.queue[1:]}" → "{app.queue}"'),
    ]:
        assert watch(app, **wrong).check() == Cause(Code.QUEUE_MISSING, fix)
    assert (set(client.keys()), list(client.info("keyspace"))) == (keys, ["db2"])
    assert watch(app, broker=f"redis://:s3cr3t@127.0.0.1:{free_port()}").check() == Cause(Code.BROKER, "refused")
    wrong_login = watch(app, broker=app.url.replace("//", "//nobody:s3cr3t@"))
    assert wrong_login.check() == Cause(Code.BROKER, "AuthenticationError")
    assert "s3cr3t" not in wrong_login.target.shown + repr(wrong_login.target)


def test_a_missing_rabbitmq_queue_is_not_created(rabbit_url, make_app, watch):
    app = make_app(rabbit_url)
    virtual_host = app.url.rpartition("/")[2]
    assert watch(app).check() == Cause(Code.QUEUE_MISSING, f'vhost "{virtual_host}", queue "{app.queue}"')
    assert app.measure() is None
    assert watch(app, broker=rabbit_url[:-1] + "other").check() == Cause(Code.BROKER, "NotAllowed")


def test_watching_leaves_no_key_and_no_result_and_returns_no_message(redis_app, watch):
    app, client = redis_app, redis.Redis.from_url(redis_app.url)
    options = {"global_keyprefix": "shop:", "sep": ":", "priority_steps": [0, 5], "visibility_timeout": 86_400}
    app.start_worker(
        broker_transport_options=options, result_backend=app.url, task_routes={"*": {"queue": app.queue, "priority": 5}}
    )
    app.send(0, countdown=80_000, ignore_result=True)
    (tag,) = wait_until(lambda: client.zrange("shop:unacked_index", 0, -1), 10)
    client.zadd("shop:unacked_index", {tag: time.time() - 7_200})  # beyond the default visibility timeout
    keys = {key for key in client.scan_iter() if b"mutex" not in key}
    client.delete("shop:unacked_mutex")
    target = watch(app, transport_options={"global_keyprefix": "shop:", "sep": ":", "priority_steps": [0, 5]})
    target.await_health(workers=1)
    assert target.reading.length == 0
    target.probe.close()
    wait_until(lambda: {key for key in client.scan_iter() if b"mutex" not in key} == keys, 10)
    assert client.zscore("shop:unacked_index", tag) < time.time() - 7_000


def test_a_queue_behind_tls_is_watched(redis_app, watch, tmp_path):
    redis_app.start_worker()
    made, key = certificate(tmp_path)
    with ended_here(made, key, urlsplit(redis_app.url).port) as port:
        broker = f"rediss://127.0.0.1:{port}/2"
        watch(redis_app, broker=broker, ssl={"cert_reqs": "CERT_REQUIRED", "ca_certs": str(made)}).await_health(1)
        untrusted = watch(redis_app, name="untrusted", broker=broker, ssl={"cert_reqs": "CERT_REQUIRED"}).check()
    assert (untrusted.code, untrusted.detail.startswith("tls")) == (Code.BROKER, True)


def test_a_queue_behind_sentinels_is_watched(make_app, watch, tmp_path):
    with sentinels.watched(tmp_path) as servers:
        login, _mark, rest = servers.url.rpartition("@")
        app = make_app(";".join(f"{login}@{host}/1" for host in rest.partition("/")[0].split(",")))
        app.start_worker(broker_transport_options={"master_name": sentinels.NAME})
        watch(app, transport_options={"master_name": sentinels.NAME}).await_health(workers=1)
        app.close()


def test_celery_5_2_runs_the_probe_and_shows_a_stuck_pool(url, watch, tmp_path):
    python = share_celery("5.2")
    with closing(Application(url, tmp_path, python)) as app:
        app.start_worker()
        target = watch(app, max_wait="2s")
        target.await_health(workers=1)
        app.send(600)
        wait_until(app.count_started, 10)
        assert target.await_cause().code is Code.POOL_STUCK
