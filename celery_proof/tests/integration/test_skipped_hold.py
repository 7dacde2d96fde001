"""A message expires during a visibility timeout that the proof skips."""

import time

import pytest
from celery import Celery

from celery_proof.proof.inject.worker_crasher import _restore_unacknowledged
from comun.brokers.address import BrokerAddress
from experimento.journal.tasks import parse_time
from tests.support.servers import redis_server
from tests.support.waiting import free_port


@pytest.fixture
def broker_url(tmp_path):
    port = free_port()
    with redis_server(tmp_path, port=port):
        yield f"redis://127.0.0.1:{port}/0"


@pytest.mark.parametrize(("expires", "is_expired"), [(120, True), (600, False)])
def test_a_message_returns_expired_if_its_hold_outlasts_it(broker_url, expires, is_expired):
    with Celery(broker=broker_url, set_as_current=False) as app, app.connection() as connection:
        task = app.send_task("reserve", expires=expires).id
        connection.default_channel.basic_get("celery")

        _restore_unacknowledged(BrokerAddress(broker_url), {task}, time.time(), 300, lambda _tasks: None)

        message = connection.default_channel.basic_get("celery", no_ack=True)
        assert (parse_time(message.headers["expires"]) < time.time()) is is_expired
