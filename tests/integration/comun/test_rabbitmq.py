"""RabbitMQ as the broker: what the queues say of themselves, and workers that outlive any message."""

import base64
import json
import os
import random
import socket
import ssl
import struct
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from threading import Thread
from typing import Any
from urllib.parse import urlsplit

import amqp
import pytest

from comun import store
from comun.config.settings import Settings
from comun.errors import StoreUnavailable
from comun.ledger_format import LOGS
from comun.messages import QUEUES, Route
from comun.messaging.celery_app import SuiteCelery
from comun.messaging.dead_letters import DeadLetters
from comun.messaging.rabbitmq import RabbitQueues
from comun.store.retry import retries, retry_with_backoff
from tests.support import tls
from tests.support.hostile_publisher import broken, message, packed
from tests.support.ledger import known_hops
from tests.support.rabbitmq import RabbitMQ, rabbitmq
from tests.support.waiting import free_port, wait_until
from tests.support.workers import APPS, alive, workers

pytestmark = pytest.mark.extended
WRITABLE = ("task", "headers", "body", "arguments", "batch", "check")  # layers of an entry that AMQP has, too
LATE = 2**62  # seconds since the epoch: no date of Python's
HEADERS: list[dict[str, Any]] = [
    {},
    {"task": 5},
    {"task": "write_log", "id": "x", "ñ": [{"a": {}}] * 9},
    {"id": b"\xff"},
]


def raw(queue: str, rng: random.Random) -> amqp.Message:
    """Make a message that no worker can handle, of what AMQP itself lets through."""
    body = rng.choice([b"", b"[]", b"\xff\xfe", b"[[], {}, {}]", b"[" * 5_000, "ñ".encode("latin-1")])
    properties: dict[str, Any] = {
        "content_type": rng.choice(["application/json", "application/x-python-serialize", "\x00", None]),
        "content_encoding": rng.choice(["utf-8", "binary", "no-such", None]),
        "application_headers": rng.choice(HEADERS),
        "timestamp": rng.choice([None, LATE]),
        "priority": rng.choice([None, 0, 255]),
        "correlation_id": rng.choice([None, queue]),
    }
    return amqp.Message(body, **{name: value for name, value in properties.items() if value is not None})


@pytest.fixture(scope="module")
def server(tmp_path_factory: pytest.TempPathFactory) -> Iterator[RabbitMQ]:
    with rabbitmq(tmp_path_factory.mktemp("rabbitmq")) as server:
        yield server


@pytest.fixture
def server_url(server: RabbitMQ) -> str:
    return server.url


@pytest.fixture
def queues(server_url: str) -> RabbitQueues:
    return RabbitQueues(server_url)


@pytest.fixture
def channel(server_url: str, queues: RabbitQueues) -> Iterator[amqp.Channel]:
    """Somebody else's, who can publish whatever AMQP lets through; the queues are there, and empty."""
    assert queues.waiting().keys() == set(QUEUES)
    with amqp.Connection(urlsplit(server_url).netloc.partition("@")[2], confirm_publish=True) as connection:
        channel = connection.channel()
        for queue in QUEUES:
            channel.queue_purge(queue)
        yield channel


def test_what_is_put_in_waits_and_is_counted(queues: RabbitQueues, channel: amqp.Channel) -> None:
    assert channel.is_open
    assert not queues.is_busy()
    queues.put([("logs", packed(message("write_log", random.Random(1))))] * 3)
    wait_until(lambda: queues.waiting() == {"platform": 0, "callcenter": 0, "monitor": 0, "logs": 3}, timeout=10)
    assert queues.is_busy()
    assert queues.version().startswith("rabbitmq 3.")


def test_what_is_sent_during_an_alarm_is_there_once_when_that_is_over(
    server: RabbitMQ, queues: RabbitQueues, channel: amqp.Channel, monkeypatch: pytest.MonkeyPatch
) -> None:
    assert channel.is_open
    monkeypatch.setattr("comun.messaging.rabbitmq.REPLY_TIMEOUT", 0.5)
    queues.is_busy()
    server.have_memory(0.00001)
    tries = retries.total()
    put = [("logs", packed(message("write_log", random.Random(1))))]
    sending = Thread(target=lambda: retry_with_backoff(lambda: queues.put(put)))
    sending.start()
    try:
        wait_until(lambda: retries.total() > tries + 3, timeout=20)
        with pytest.raises(StoreUnavailable, match="RabbitMQ no acepta mensajes por ahora"):
            queues.waiting()
    finally:
        server.have_memory(0.6)
        sending.join()
    monkeypatch.undo()
    wait_until(lambda: queues.waiting()["logs"] == 1, timeout=10)
    channel.queue_purge("logs")
    wait_until(lambda: queues.waiting()["logs"] == 0, timeout=10)  # no other copy comes after it


def test_a_fork_uses_the_queues_whatever_its_parent_did_at_that_moment(queues: RabbitQueues) -> None:
    queues.is_busy()
    with queues._lock:
        child = os.fork()
        if not child:
            with suppress(BaseException):
                os._exit(queues.is_busy())
            os._exit(2)
    assert os.waitstatus_to_exitcode(os.waitpid(child, 0)[1]) == 0


def test_a_server_that_is_not_there_is_one_that_does_not_answer() -> None:
    with pytest.raises(StoreUnavailable, match="RabbitMQ no responde: "):
        RabbitQueues(f"amqp://guest:guest@127.0.0.1:{free_port()}//").is_busy()


def test_a_frozen_server_is_asked_once_within_ones_patience() -> None:
    with socket.create_server(("127.0.0.1", 0)) as frozen:
        with pytest.raises(StoreUnavailable):
            RabbitQueues(f"amqp://guest:guest@127.0.0.1:{frozen.getsockname()[1]}//", patience=0.2).is_busy()
        frozen.setblocking(False)
        frozen.accept()[0].close()
        with pytest.raises(BlockingIOError):
            frozen.accept()


def test_over_tls_it_speaks_only_to_a_server_whose_certificate_is_good(
    server_url: str, broker_url: str, tmp_path: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    made, key = tls.certificate(tmp_path)
    with tls.ended_here(made, key, urlsplit(server_url).port or 0) as port:
        url = f"amqps://guest:guest@127.0.0.1:{port}//"
        settings = Settings(broker_url=url, store_url=broker_url, logs_dir=tmp_path)
        with pytest.raises(StoreUnavailable, match="fallo de TLS"):
            RabbitQueues(url).is_busy()
        with pytest.raises(ssl.SSLCertVerificationError):
            SuiteCelery(settings, "prueba").connection().connect()
        monkeypatch.setenv("SSL_CERT_FILE", str(made))
        with workers(settings, "logs", output=tmp_path):
            RabbitQueues(url).put([("logs", packed(message("write_log", random.Random(1))))])
            wait_until((tmp_path / LOGS).exists, timeout=20)


def test_the_same_four_workers_outlive_any_message_and_keep_it(
    queues: RabbitQueues, channel: amqp.Channel, server_url: str, broker_url: str, tmp_path: Path
) -> None:
    settings = Settings(broker_url=server_url, store_url=broker_url, logs_dir=tmp_path)
    letters = DeadLetters(store.connect(broker_url))
    rng = random.Random(5)
    with workers(settings, *APPS, output=tmp_path, quiet=True):
        before = alive(settings)
        strange = [(queue, raw(queue, rng)) for queue in QUEUES for _ in range(100)]
        for queue, each in strange:
            channel.basic_publish(each, exchange="", routing_key=queue)
        understood = [each for each in broken(7, 1_000) if each.layer in WRITABLE and is_writable(each.raw)]
        queues.put([(each.queue, each.raw) for each in understood])
        wait_until(lambda: letters.count() == len(strange) + len(understood), timeout=60)
        assert Counter(letter["queue"] for letter in letters.peek()) == Counter(
            [queue for queue, _ in strange] + [each.queue for each in understood]
        )
        letters.bury(
            reason="", queue="logs", task="", message_id="", entry=b"\xff"
        )  # of a list, in which anything stands
        since, again = time.time(), letters.peek()
        for letter in again:
            letters.put_back(letter, queues)
        wait_until(lambda: min(letter["at"] for letter in letters.peek()) > since, timeout=60)
        wait_until(lambda: letters.count() == len(again), timeout=60)
        for route in Route:  # and go on
            good = message(route.task, rng)
            queues.put([(route.queue, packed(good))])
            check_id = good["body"][0][-1][0][0]
            wait_until(lambda check_id=check_id: known_hops(tmp_path, check_id) == 0b11111, timeout=30)
        assert alive(settings) == before
        assert len(before) == len(APPS)
    assert not queues.is_busy()


def is_writable(raw: bytes) -> bool:
    """Tell whether an entry can be a message of AMQP's; the server knows no NaN."""
    try:
        entry = json.loads(raw)
        json.dumps(entry["headers"], allow_nan=False)
        base64.b64decode(entry["body"], validate=True)
        amqp.Message(application_headers=entry["headers"])._serialize_properties()
    except amqp.AMQPError, ValueError, TypeError, struct.error:
        return False
    return True
