"""Tasks that a user adds run as Celery documents, on each broker and pool; the client is a stock Celery application."""

import base64
import json
import time
import uuid
import zlib
from collections.abc import Iterator
from contextlib import ExitStack
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import redis
from celery import Celery, chain, chord, group
from celery.exceptions import NotRegistered, TaskRevokedError

from comun import store
from comun.config.settings import Settings
from comun.messaging.dead_letters import DeadLetters
from comun.messaging.envelope import MAX_ENTRY_SIZE
from comun.messaging.queues import connect
from comun.store import heartbeat
from experimento.supervision import broker as embedded
from tests.support.broker_process import BrokerProcess, stranger
from tests.support.rabbitmq import virtual_host
from tests.support.waiting import wait_until
from tests.support.workers import alive, workers

pytestmark = pytest.mark.extended
APPS = {"platform": "tests.support.user_tasks.celery"}
PATIENCE = 60


class System(NamedTuple):
    settings: Settings
    celery: Celery
    store: redis.Redis
    pool: str

    def call(self, name: str, *args: object, **options: Any) -> Any:
        return self.celery.send_task(name, args, **options)

    def get(self, result: Any) -> Any:
        wait_until(result.ready, PATIENCE)
        return result.get()

    def noted(self, key: str) -> list[Any]:
        return [json.loads(each) for each in self.store.lrange(f"noted:{key}", 0, -1)]

    def letter(self, message_id: str) -> dict[str, Any] | None:
        return next((letter for letter in DeadLetters(self.store).peek() if letter["id"] == message_id), None)

    def command(self, name: str, **arguments: object) -> Any:
        (reply,) = self.celery.control.broadcast(name, arguments, reply=True, limit=1, timeout=PATIENCE)
        (answer,) = reply.values()
        return answer


def system_of(settings: Settings, pool: str = "solo") -> System:
    celery = stranger(settings.broker_url)
    celery.conf.result_backend = stranger(settings.store).conf.broker_url
    celery.conf.update(task_default_queue="platform", task_default_queue_type="quorum")
    celery.backend.remove_pending_result = id  # else a result that is collected later retries the dead store for long
    return System(settings, celery, store.connect(settings.store, timeout=10), pool)


SETUPS = [("redis", "prefork"), ("redis", "solo"), ("redis", "threads"), ("rabbitmq", "prefork"), ("rabbitmq", "solo")]


@pytest.fixture(
    scope="module",
    params=SETUPS,
    ids="-".join,
)
def system(request: pytest.FixtureRequest, tmp_path_factory: pytest.TempPathFactory) -> Iterator[System]:
    (kind, pool), directory = request.param, tmp_path_factory.mktemp("tasks")
    with ExitStack() as stack:
        process = BrokerProcess(embedded.prepare(directory))
        stack.callback(process.kill)
        process.start()
        url = stack.enter_context(virtual_host()) if kind == "rabbitmq" else process.url
        settings = Settings(broker_url=url, store_url=process.url, logs_dir=directory)
        stack.enter_context(workers(settings, "platform", output=directory, apps=APPS, pool=pool, quiet=True))
        before, made = alive(settings), system_of(settings, pool)
        with made.celery:
            yield made
        assert alive(settings) == before


def test_a_task_runs_stores_its_result_and_sends_signals(system: System) -> None:
    result = system.call("add", 2, 3)
    assert system.get(result) == 5
    assert system.noted(f"prerun:{result.id}") == ["add"]


def test_arguments_may_have_kombus_json_types_and_nest_deeply(system: System) -> None:
    deep = json.loads("[" * 100 + "]" * 100)
    args = [datetime.now(UTC), Decimal("1.10"), uuid.uuid4(), b"\xff\x00", 10**30, "ñ", deep]
    assert system.get(system.call("echo", *args)) == args


@pytest.mark.parametrize("compression", ["gzip", "bzip2", "lzma"])
def test_a_compressed_message_runs(system: System, compression: str) -> None:
    assert system.get(system.call("echo", "x" * 10_000, compression=compression)) == ["x" * 10_000]


@pytest.mark.parametrize("priority", [0, 5, 9])
def test_headers_priority_and_time_limits_reach_the_request(system: System, priority: int) -> None:
    headers = {"tenant": {"id": 7}}
    seen = system.get(system.call("describe", headers=headers, priority=priority, time_limit=50, soft_time_limit=40.5))
    assert seen == {"headers": headers, "priority": priority, "timelimit": [50, 40.5]}


def test_a_retry_keeps_its_headers_and_is_no_dead_letter(system: System) -> None:
    result = system.call("flaky", 2, headers={"tenant": "a"})
    retries, headers = system.get(result)
    headers.pop("x-delivery-count", None)  # RabbitMQ adds it to a message that it had to requeue
    assert (retries, headers) == (2, {"tenant": "a"})
    assert system.letter(result.id) is None


def test_a_final_failure_calls_the_errback_and_is_a_dead_letter_that_can_be_replayed(system: System) -> None:
    result = system.call("flaky", 9, link_error=system.celery.signature("on_error"))
    letter = wait_until(lambda: system.letter(result.id), PATIENCE)
    assert (letter["reason"], letter["task"], letter["queue"]) == ("ValueError: not yet", "flaky", "platform")
    assert system.noted(result.id) == ["ValueError('not yet')"]
    DeadLetters(system.store).put_back(letter, connect(system.settings.broker_url, system.store))
    wait_until(lambda: len(system.noted(result.id)) == 2, PATIENCE)


def test_an_expected_error_is_no_dead_letter(system: System) -> None:
    result = system.call("expected")
    with pytest.raises(KeyError):
        system.get(result)
    system.get(system.call("echo"))
    assert system.letter(result.id) is None


def test_a_rejected_task_is_requeued(system: System) -> None:
    assert system.get(system.call("requeue")) == "second try"


def test_an_unknown_task_fails_and_is_a_dead_letter(system: System) -> None:
    result = system.call("nobody_has_it")
    with pytest.raises(NotRegistered):
        system.get(result)
    assert system.letter(result.id)["reason"] == "MalformedMessage: tarea desconocida: 'nobody_has_it'"


def test_held_eta_tasks_block_nothing_and_run_once_when_due(system: System) -> None:
    key, due = uuid.uuid4().hex, datetime.now(UTC) + timedelta(seconds=1)
    far = {system.call("mark", "never", countdown=3_600).id for _ in range(12)}  # more than the prefetch count
    for _ in range(5):
        system.call("mark", key, eta=due)
    wait_until(lambda: len(system.noted(key)) >= 5, PATIENCE)
    assert system.get(system.call("add", 1, 1)) == 2
    assert [at >= due.timestamp() - 0.01 for at in system.noted(key)] == [True] * 5
    assert sorted(each["request"]["id"] for each in system.command("scheduled")) == sorted(far)
    assert system.noted("never") == []


def test_an_expired_task_is_revoked(system: System) -> None:
    result = system.call("mark", "expired", countdown=1.2, expires=1)
    with pytest.raises(TaskRevokedError):
        system.get(result)
    assert system.noted("expired") == []


def test_chains_groups_chords_and_links_run(system: System) -> None:
    app = system.celery

    def call(name: str, *args: object) -> Any:
        return app.signature(name, args)

    assert system.get(chain(call("add", 1, 2), call("add", 3), call("add", 4), app=app).delay()) == 10
    assert system.get(group([call("add", n, n) for n in range(3)], app=app).delay()) == [0, 2, 4]
    assert system.get(chord([call("add", n, n) for n in range(4)], call("total"), app=app).delay()) == 12
    assert system.get(call("celery.starmap").clone(kwargs={"task": call("add"), "it": [[1, 2]]}).delay()) == [3]
    assert system.get(system.call("replaced")) == 42
    linked = call("add", 10).set(task_id=uuid.uuid4().hex)
    stamped = call("add", 1, 2)
    stamped.stamp(batch="b-1")
    stamped.apply_async(link=linked)
    assert system.get(app.AsyncResult(linked.id)) == 13


def test_time_limits_apply_in_a_pool_of_processes(system: System) -> None:
    if system.pool != "prefork":
        pytest.skip("Celery enforces time limits only there")
    assert system.get(system.call("wait_for", "nothing", soft_time_limit=0.3)) == "interrupted"
    result = system.call("wait_for", "nothing", time_limit=0.3)
    assert wait_until(lambda: system.letter(result.id), PATIENCE)["reason"].startswith("TimeLimitExceeded")


@pytest.mark.parametrize(
    ("body", "headers", "reason"),
    [
        (zlib.compress(b" " * (MAX_ENTRY_SIZE + 9)), {"compression": "application/x-gzip"}, "descomprimido pasa de"),
        (b"[[], {}, {}]", {"compression": "application/x-bz2"}, "no se puede descomprimir"),
        (b'[[{"__type__": "x", "__value__": 1}], {}, {}]', {}, "no es JSON"),
        (b'[[], {}, {"errbacks": [{"task": 5}]}]', {}, "task inválido"),
        (b"[[], {}, {}]", {"eta": "9999-12-31T23:59:59-12:00"}, "eta inválido"),
        (b"[[], {}, {}]", {"get": 1}, "get inválido"),
    ],
    ids=["too large", "not compressed", "unknown type", "bad errback", "ETA out of range", "reserved header"],
)
def test_a_malformed_message_for_a_users_task_is_a_dead_letter(
    system: System, body: bytes, headers: dict[str, object], reason: str
) -> None:
    message_id = uuid.uuid4().hex
    with system.celery.producer_or_acquire() as producer:
        options = {"content_type": "application/json", "content_encoding": "utf-8", "exchange": ""}
        producer.publish(body, "platform", headers={"task": "echo", "id": message_id, **headers}, **options)
    letter = wait_until(lambda: system.letter(message_id), PATIENCE)
    assert reason in letter["reason"]
    assert base64.b64decode(json.loads(base64.b64decode(letter["entry"]))["body"]) == body


def test_every_read_only_command_is_answered_without_passwords(system: System) -> None:
    names = ("ping", "stats", "conf", "report", "clock", "active", "reserved", "scheduled", "revoked", "registered")
    replies = {name: system.command(name) for name in (*names, "active_queues", "memsample", "memdump")}
    replies["query_task"] = system.command("query_task", ids=["x"])
    assert [name for name, reply in replies.items() if isinstance(reply, dict) and "error" in reply] == []
    assert {"add", "total", "platform_request"} <= set(replies["registered"])
    assert [queue["name"] for queue in replies["active_queues"]] == ["platform"]
    password = system.store.get_connection_kwargs()["password"]
    assert password not in json.dumps(replies, default=str)
    assert "guest:guest" not in json.dumps(replies, default=str)
    assert system.celery.control.inspect(pattern="platform*", matcher="glob", limit=1, timeout=PATIENCE).ping()


def test_commands_that_change_the_worker_are_refused_with_the_setting_to_use(system: System) -> None:
    for name, arguments in (("shutdown", {}), ("revoke", {"task_id": "x"}), ("cancel_consumer", {"queue": "platform"})):
        assert "WORKER_CONTROL" in system.command(name, **arguments)["error"]
    assert system.get(system.call("add", 1, 1)) == 2


def test_task_events_are_sent_only_between_enable_and_disable(system: System) -> None:
    seen: list[tuple[str, str]] = []
    with system.celery.connection() as connection:
        receiver = system.celery.events.Receiver(connection, {"*": lambda e: seen.append((e["type"], e.get("uuid")))})
        events = receiver.itercapture(timeout=PATIENCE)
        next(events)  # subscribed: a worker's heartbeat has come
        system.get(system.call("add", 0, 0))
        assert system.command("ping") == {"ok": "pong"}
        assert system.command("enable_events") == {"ok": "task events enabled"}
        shown = system.call("add", 1, 1)
        deadline = time.monotonic() + PATIENCE
        while ("task-succeeded", shown.id) not in seen and time.monotonic() < deadline:
            next(events)
        assert system.command("disable_events") == {"ok": "task events disabled"}
    assert [kind for kind, task in seen if task == shown.id] == ["task-received", "task-started", "task-succeeded"]
    assert {task for kind, task in seen if kind == "task-received"} == {shown.id}


def test_the_setting_allows_commands_that_change_the_worker(broker_url: str, tmp_path: Path) -> None:
    system = system_of(Settings(broker_url=broker_url, worker_control=True))
    with workers(system.settings, "platform", output=tmp_path, apps=APPS):
        assert "ok" in system.command("add_consumer", queue="extra")
        assert system.get(system.call("add", 1, 2, queue="extra")) == 3
        assert "ok" in system.command("revoke", task_id="unwanted")
        assert system.command("revoked") == ["unwanted"]


def test_an_errback_that_raises_leaves_a_dead_letter_and_no_active_task(broker_url: str, tmp_path: Path) -> None:
    system = system_of(Settings(broker_url=broker_url))
    with workers(system.settings, "platform", output=tmp_path, apps=APPS):
        result = system.call("add", 1, "x", link_error=system.celery.signature("broken_errback"))
        wait_until(lambda: system.letter(result.id), PATIENCE)
        assert system.command("active") == []
    assert not system.store.exists("platform", store.UNACKED)


def test_waiting_for_a_rate_limit_counts_as_progress(broker_url: str, tmp_path: Path) -> None:
    system = system_of(Settings(broker_url=broker_url))
    with workers(system.settings, "platform", output=tmp_path, apps=APPS):
        for _ in range(2):
            system.call("hourly")
        wait_until(lambda: any(beat["done"] > 3 for beat in heartbeat.read_beats(system.store).values()), PATIENCE)
    assert system.store.llen("platform") == 1


def test_the_visibility_timeout_of_a_held_eta_task_is_renewed(broker_url: str, tmp_path: Path) -> None:
    system = system_of(Settings(broker_url=broker_url))
    with workers(system.settings, "platform", output=tmp_path, apps=APPS):
        system.call("mark", "never", countdown=3_600)
        ((tag, taken),) = wait_until(lambda: system.store.zrange(store.UNACKED_INDEX, 0, -1, withscores=True), PATIENCE)
        wait_until(lambda: system.store.zscore(store.UNACKED_INDEX, tag) > taken, timeout=50, step=0.5)


@pytest.mark.parametrize("options", [{}, {"priority": 9}, {"queue": "my queue"}], ids=str)
def test_a_held_eta_task_survives_a_broker_restart_and_a_shutdown_once(
    broker_process: BrokerProcess, tmp_path: Path, options: dict[str, object]
) -> None:
    system, queues = system_of(Settings(broker_url=broker_process.url)), "platform,my queue"
    with workers(system.settings, queues, output=tmp_path, apps={queues: APPS["platform"]}):
        system.call("mark", "never", countdown=3_600, **options)
        (before,) = wait_until(lambda: system.store.hkeys(store.UNACKED), PATIENCE)
        broker_process.kill()
        broker_process.start()  # Celery drops its ETA tasks on reconnecting: the message is put back and taken anew
        wait_until(lambda: system.store.hkeys(store.UNACKED) not in ([], [before]), timeout=30)
        assert system.store.hlen(store.UNACKED) == 1
    lists = [key for pattern in ("platform*", "my queue*") for key in system.store.keys(pattern)]
    assert ([system.store.llen(key) for key in lists], system.store.exists(store.UNACKED)) == ([1], 0)
