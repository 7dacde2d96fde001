"""The same traffic with and without a queue target: the application does the same, and its worker is never down.

`tests/support/probed_shop.py` draws the application's pool, queues, routers, base class, annotations and serializer
from a seed. It runs on Redis or RabbitMQ, and on Celery 5.5 or 5.7. Its tasks, hooks, results and queues must not
differ.
"""

import os
import sys
from contextlib import ExitStack, closing

import pytest

from comun import store
from comun.causes import Code, Obstacle
from observatorio.probes.once import check_once
from tests.support.packaging import share_celery
from tests.support.probed_shop import FOREIGN, RunningShop, Shop
from tests.support.servers import redis_server
from tests.support.waiting import wait_until
from tests.support.watched_queue import Watch

pytestmark = [pytest.mark.early, pytest.mark.extended]
SEEDS = range(*map(int, os.environ.get("PROBE_SEEDS", "1-5").split("-")))
THREADS = {"pool": "threads", "queues": "no default"}


@pytest.fixture(scope="module")
def celery_5_5():
    return share_celery("5.5")


@pytest.fixture
def redis_url(tmp_path):
    with redis_server(tmp_path) as port:
        yield f"redis://127.0.0.1:{port}/0"


def decide_once(target, folder):
    """Return the outcome of one check; None if it is unknown, as when a busy worker misses the survey."""
    (outcome,) = check_once([target], folder).values()
    return None if outcome.is_up is None else outcome


@pytest.fixture
def run_traffic(tmp_path, broker_url):
    """Return a function that runs a shop, and returns what it did and its target. `keys` of None is no target."""

    def run_traffic(shop, url, keys, python=sys.executable):
        folder = tmp_path / ("alone" if keys is None else "watched")
        with ExitStack() as stack:
            app, target = stack.enter_context(closing(RunningShop(shop, url, folder, python))), None
            if keys is not None:
                target = Watch(app, store.connect(broker_url), **keys)
                stack.callback(target.probe.close)
                target.await_decision()
            app.order(*range(6))
            wait_until(lambda: (target and target.check(), app.count_done() == 6)[1], 30, step=0.1)
            if target:
                target.await_decision()
                target.once = wait_until(lambda: decide_once(target.target, folder), 60)
            if url.startswith("redis") and shop.remote_control:  # without it, kombu may never reconnect
                wait_until(lambda: not target or not target.surveyor._lock.locked(), 30)
                app.cut_connections()
            app.order(6, 7)
            wait_until(lambda: app.count_done() >= 8, 30)
            return app.observe(), target

    return run_traffic


@pytest.fixture
def compare(run_traffic):
    """Return a function that checks that a target changes nothing, and returns why it sent no probe."""

    def compare(shop, url, python=sys.executable):
        alone, _none = run_traffic(shop, url, None, python)
        watched, target = run_traffic(shop, url, {}, python)
        assert watched == alone
        assert (set(target.codes), target.once.is_up) == ({None}, True)
        assert target.once.obstacle == target.reading.obstacle
        return target.reading.obstacle

    return compare


@pytest.mark.parametrize(
    ("setup", "obstacle"),
    [
        ({"base": "context", "router": "static", "backend": True, "namespace": True}, None),
        ({"base": "tenant"}, Obstacle.HOOKS),
        ({"serializer": "pickle", "queues": "declared", "annotations": "own limit"}, None),
        ({"queues": "no default"}, None),  # only the child that sends the reply gains the default queue
        ({**THREADS, "namespace": True}, Obstacle.UNDECLARED_QUEUE),
        ({"queues": "no default", "create_missing": False}, Obstacle.UNDECLARED_QUEUE),
        ({"pool": "solo", "router": "catch-all"}, Obstacle.UNDECLARED_QUEUE),
        ({"router": "function", "serializer": "pickle"}, Obstacle.ROUTER),
        ({"annotations": "hook"}, Obstacle.HOOKS),
        ({"annotations": "general limit"}, Obstacle.RATE_LIMIT),
        ({"serializer": "signed"}, Obstacle.UNREADABLE),
        ({"remote_control": False}, Obstacle.UNREADABLE),
    ],
    ids=str,
)
def test_a_probe_is_sent_only_where_it_changes_nothing(compare, redis_url, setup, obstacle):
    assert compare(Shop(**setup), redis_url) == obstacle


@pytest.mark.parametrize("seed", SEEDS)
def test_a_drawn_application_does_the_same_with_a_target(compare, request, seed):
    url = request.getfixturevalue("rabbit_url") if seed % 3 == 0 else request.getfixturevalue("redis_url")
    compare(Shop.draw(seed), url, sys.executable if seed % 2 else request.getfixturevalue("celery_5_5"))


def test_a_queue_with_a_maximum_length_gets_no_probe(compare, rabbit_url):
    assert compare(Shop(queues="declared", arguments={"x-max-length": 100}), rabbit_url) == Obstacle.BOUNDED_QUEUE


@pytest.mark.parametrize(("keys", "is_harmed"), [({}, False), ({"probe": True}, True)])
def test_celery_5_5_keeps_off_a_foreign_queue_unless_the_probe_is_forced(
    run_traffic, redis_url, celery_5_5, keys, is_harmed
):
    observed, _target = run_traffic(Shop(**THREADS), redis_url, keys, celery_5_5)
    assert ("celery" in observed["queues"], observed["foreign"] < FOREIGN) == (is_harmed, is_harmed)


def test_celery_5_5_gets_no_probe_whose_start_it_would_store(compare, redis_url, celery_5_5):
    assert compare(Shop(backend=True), redis_url, celery_5_5) == Obstacle.TRACK_STARTED


def test_a_probe_that_fails_in_the_base_class_is_given_up_after_two(redis_url, tmp_path, broker_url):
    with closing(RunningShop(Shop(base="silent"), redis_url, tmp_path / "shop")) as app:
        target = Watch(app, store.connect(broker_url))
        wait_until(lambda: (target.check(), target.reading.obstacle)[1], 40, step=0.3)
        target.await_decision()
        assert (target.reading.obstacle, set(target.codes)) == (Obstacle.DISCARDED, {None})
        assert app.read_events() == [["call", "celery.accumulate"]] * 2
        (once,) = check_once([target.target], tmp_path).values()
        assert (once.is_up, once.cause.code) == (True, Code.PROBE_REFUSED)
