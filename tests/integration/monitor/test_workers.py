"""The four real workers and the real API over a real broker: from a request to its lines in both files."""

import dataclasses
import os
import re
import signal
import socket
import threading
from collections import Counter
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack, contextmanager
from functools import partial
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import redis
from celery import signals
from flask import Flask
from kombu.asynchronous import Hub, set_event_loop

from comun import store
from comun.checks import make_requested
from comun.config.settings import Settings
from comun.ids import new_id
from comun.messages import Hop, Role, Status
from comun.messaging import celery_app
from comun.messaging.bus import Bus
from comun.messaging.dead_letters import DeadLetters
from comun.simulation import toss_coin
from comun.store import heartbeat
from comun.store.outbox import Outbox
from monitor.intake import Intake
from monitor.results import Results
from monitor.web import create_app
from observatorio.counters.buffer import Tally
from observatorio.counters.call_center import CounterStore
from tests.support.broker_process import BrokerProcess, stranger
from tests.support.ledger import FILES, line_of, read_lines, told_by
from tests.support.waiting import wait_until
from tests.support.workers import APPS, alive, workers

pytestmark = pytest.mark.extended
LOGS, ANSWERS = FILES
STAMP = r"\[\d{4}-\d\d-\d\d \d\d:\d\d:\d\d\.\d{6}\]"


class Suite(NamedTuple):
    settings: Settings
    app: Flask
    outbox: Outbox
    letters: DeadLetters
    directory: Path
    bus: Bus

    def get(self, address: str) -> Any:
        response = self.app.test_client().get(address)
        assert response.status_code == 200, response.text
        return response.json

    def ask_at_once(self, count: int) -> list[str]:
        """Let `count` checks be requested by 20 clients at once; return their ids once all have ended."""
        with ThreadPoolExecutor(20) as clients:
            ids = [body["id"] for body in clients.map(lambda _: self.get("/status"), range(count))]
        wait_until(lambda: self.outbox.size() == 0, timeout=60)
        return ids

    def lines(self, name: str) -> list[str]:
        path = self.directory / name
        return read_lines(path) if path.exists() else []


@pytest.fixture
def suite(broker_process: BrokerProcess, tmp_path: Path) -> Iterator[Suite]:
    """The API; a test starts the workers."""
    settings = Settings(broker_url=broker_process.url, logs_dir=tmp_path, resend_grace=0.5, resend_limit=1_000)
    bus = Bus(settings, Role.MONITOR)
    outbox, tally = Outbox(bus.store), Tally(CounterStore(bus.store))
    results = Results(bus.store, tally)
    intake = Intake(settings, bus, outbox, tally)
    app = create_app(intake=intake, outbox=outbox, results=results)
    letters = DeadLetters(bus.store)
    yield Suite(settings, app, outbox, letters, tmp_path, bus)
    assert letters.peek() == []


@pytest.mark.parametrize("quiet", [False, True])
def test_one_check_leaves_five_lines_and_one_answer_and_is_shown(suite: Suite, quiet: bool) -> None:
    with workers(suite.settings, *APPS, output=suite.directory, quiet=quiet):
        body = suite.get("/status?wait=30")
        wait_until(lambda: suite.outbox.size() == 0, timeout=30)
        assert suite.get(f"/status/{body['id']}") == {**body, "written": True}
    assert suite.lines(ANSWERS) == [body["text"]]
    assert body["text"] in ("Disponible :)", "No disponible :(")
    logs = "\n".join(suite.lines(LOGS))
    expected = "\n".join(
        f"{STAMP} - {re.escape(text)}"
        for text in (
            "Monitor - Solicitud de consulta de estado encolada exitosamente.",
            "Plataforma de mensajes - Mensaje recibido desde el monitor, "
            "reenviando solicitud al receptor de call center.",
            "Receptor call center - Mensaje recibido desde la plataforma de mensajes, "
            "enviando respuesta a la plataforma de mensajes.",
            "Plataforma de mensajes - Mensaje recibido desde el receptor de call center, "
            "enviando respuesta al monitor.",
            f"Monitor - Respuesta recibida desde la plataforma de mensajes, Status - {body['text']}",
        )
    )
    assert re.fullmatch(expected, logs)
    times = [body["hops"][hop] for hop in ("requested", "relayed", "answered", "returned", "received")]
    assert times == sorted(times)
    console = (suite.directory / "monitor-0.txt").read_text()
    assert f"{body['id']} Respuesta recibida desde la plataforma de mensajes, Status - {body['text']}" in console
    assert ("succeeded in" in console) != quiet  # Celery's own line


def test_the_log_has_each_hop_of_a_check_that_gets_no_further(suite: Suite) -> None:
    suite.get("/status")
    with ExitStack() as running:
        for queue, lines in (("logs", 1), ("platform", 2), ("callcenter", 4), ("monitor", 5)):
            running.enter_context(workers(suite.settings, queue, output=suite.directory, quiet=True))
            wait_until(lambda lines=lines: len(suite.lines(LOGS)) == lines, timeout=30)


@pytest.mark.parametrize("ended_by", [signal.SIGKILL, signal.SIGTERM])
def test_what_a_quiet_worker_has_in_hand_as_it_ends_is_delivered_again(suite: Suite, ended_by: int) -> None:
    client, console = suite.bus.store, suite.directory / "logs-0.txt"
    stuck = dataclasses.replace(suite.settings, logs_dir=suite.directory / "nowhere")
    with workers(stuck, "logs", output=suite.directory, quiet=True):
        stranger(suite.settings.broker_url).send_task("write_log", args=["Otro", "algo", "ayer"], queue="logs")
        wait_until(lambda: "no se puede escribir" in console.read_text(), timeout=30)
        (tag,) = client.hkeys(store.UNACKED)
        (pid,) = alive(stuck)
        if ended_by == signal.SIGKILL:  # the other comes at the end of this block
            os.kill(pid, ended_by)
    client.zadd(store.UNACKED_INDEX, {tag: 0}, xx=True)  # the visibility time-out has passed
    with workers(suite.settings, "logs", output=suite.directory, quiet=True):
        wait_until(lambda: not client.exists("logs", store.UNACKED, store.UNACKED_INDEX), timeout=30)
    assert suite.lines(LOGS) == ["[ayer] - Otro - algo"]


def test_many_at_once_with_two_log_managers_leave_each_line_once_and_whole(suite: Suite) -> None:
    consoles = [suite.directory / f"logs-{number}.txt" for number in (0, 1)]

    def both_have_written() -> bool:
        return all("Líneas escritas" in console.read_text() for console in consoles)

    with workers(suite.settings, *APPS, "logs", output=suite.directory):
        ids = suite.ask_at_once(300)
        while not both_have_written():
            ids += suite.ask_at_once(20)
        shown = [suite.get(f"/status/{check_id}")["text"] for check_id in ids]
    answer = partial(toss_coin, availability=suite.settings.receptor_availability, seed=suite.settings.receptor_seed)
    assert shown == [Status(answer(check_id)).text for check_id in ids]
    assert sorted(suite.lines(ANSWERS)) == sorted(shown)
    console = re.findall(
        r"([0-9a-f-]{36}) Respuesta recibida .+ Status - (.+)\n", (suite.directory / "monitor-0.txt").read_text()
    )
    assert dict(console) == dict(zip(ids, shown, strict=True))
    causes = re.findall(
        r"(\S+) destino: default - causa: fallo simulado\n", (suite.directory / "monitor-0.txt").read_text()
    )
    assert set(causes) == {check_id for check_id, text in console if text == "No disponible :("}
    lines = suite.lines(LOGS)
    assert all(re.fullmatch(f"{STAMP} - [^-]+ - .+", line) for line in lines)
    assert len(lines) == 5 * len(ids)


def test_somebody_elses_component_may_write_lines_too(suite: Suite) -> None:
    component = stranger(suite.settings.broker_url)
    event = {"component": "Otro", "message": "línea\n[2026-01-01 00:00:00.000000] - Monitor - falsa", "date": "ayer"}
    with workers(suite.settings, "logs", output=suite.directory):
        for _ in range(2):  # delivered twice, it is one event
            component.send_task(
                "write_log",
                args=["Mi componente", "hola", "2026-01-02 03:04:05.000006"],
                queue="logs",
                task_id="the same",
            )
        component.send_task("write_log", kwargs=event, queue="logs")
        wait_until(lambda: len(suite.lines(LOGS)) >= 2, timeout=30)
        wait_until(lambda: not suite.outbox._client.exists("logs", store.UNACKED), timeout=30)
    assert suite.lines(LOGS) == [
        "[2026-01-02 03:04:05.000006] - Mi componente - hola",
        "[ayer] - Otro - línea [2026-01-01 00:00:00.000000] - Monitor - falsa",
    ]
    assert suite.lines(ANSWERS) == []


def test_the_hops_of_a_check_that_was_given_up_are_written_also_if_all_of_them_waited(suite: Suite) -> None:
    told = (Hop.REQUESTED, Hop.RELAYED, Hop.ABANDONED)
    for hop in told:
        suite.bus.send([told_by(hop, 1)], hop)
    with workers(suite.settings, "logs", output=suite.directory):
        wait_until(lambda: not suite.bus.store.exists("logs", store.UNACKED), timeout=30)
    assert suite.lines(LOGS) == [line_of(1, hop) for hop in told]


# A log manager that kills itself once, at a point between two steps: the failpoint is here, not in the product.
KILLED_LOGS = """
import os, signal
from pathlib import Path
from log_manager import tasks
from log_manager.files import AppendedFile

def die_after(kind, name, when):
    method = getattr(kind, name)
    def wrapper(self, *args):
        result = method(self, *args)
        if when(self, *args) and not Path({died!r}).exists():
            Path({died!r}).touch()
            os.kill(os.getpid(), signal.SIGKILL)
        return result
    setattr(kind, name, wrapper)

{failpoint}
from log_manager import celery
"""
FAILPOINTS = {
    "between append and commit": "die_after(AppendedFile, 'append', lambda file, *_: file.path.name == 'logs.txt')",
    "between commit and acknowledge": "die_after(tasks, 'write_lines', lambda ledger, hop, checks: hop == 5)",
}


@pytest.mark.parametrize("where", FAILPOINTS)
def test_a_log_manager_that_is_killed_loses_and_repeats_nothing(suite: Suite, tmp_path: Path, where: str) -> None:
    died = tmp_path / "died"
    (tmp_path / "killed_logs.py").write_text(KILLED_LOGS.format(died=str(died), failpoint=FAILPOINTS[where]))
    relays = [queue for queue in APPS if queue != "logs"]
    apps = {"logs": "killed_logs.celery"}
    with workers(suite.settings, *relays, output=tmp_path):
        with workers(suite.settings, "logs", apps=apps, output=tmp_path, path=tmp_path):
            with ThreadPoolExecutor(10) as clients:
                list(clients.map(lambda _: suite.get("/status"), range(50)))
            wait_until(died.exists, timeout=30)
        with workers(suite.settings, "logs", output=tmp_path):  # the outbox is quicker than the broker's timeout
            wait_until(lambda: suite.outbox.size() == 0, timeout=60)
    assert len(suite.lines(ANSWERS)) == 50
    assert len(set(suite.lines(LOGS))) == len(suite.lines(LOGS)) == 250
    assert list(tmp_path.glob("*.ajeno-*")) == []


def test_a_log_manager_without_a_place_to_write_says_so_and_goes_on_when_there_is_one(
    suite: Suite, tmp_path: Path
) -> None:
    place = tmp_path / "later"
    settings = dataclasses.replace(suite.settings, logs_dir=place)
    with workers(settings, *APPS, output=tmp_path):
        check_id = suite.get("/status?wait=30")["id"]
        wait_until(lambda: "no se puede escribir" in (tmp_path / "logs-0.txt").read_text(), timeout=30)
        assert suite.outbox.holds(check_id)
        place.mkdir()
        wait_until(lambda: suite.outbox.size() == 0, timeout=60)
    assert len(read_lines(place / LOGS)) == 5
    assert len(read_lines(place / ANSWERS)) == 1


def test_a_fifo_in_place_of_the_log_is_said_once_and_the_log_manager_lives_on_until_it_is_mended(suite: Suite) -> None:
    os.mkfifo(suite.directory / LOGS)
    console = suite.directory / "logs-0.txt"
    with workers(suite.settings, *APPS, output=suite.directory):
        pids = alive(suite.settings)
        ids = [suite.get("/status")["id"] for _ in range(3)]
        wait_until(lambda: "no es un archivo normal" in console.read_text(), timeout=30)
        tries = _progress(suite, "logs")
        wait_until(lambda: _progress(suite, "logs") >= tries + 3, timeout=30)  # what the supervisor looks at
        assert console.read_text().count("no es un archivo normal") == 1
        assert all(suite.outbox.holds(check_id) for check_id in ids)
        (suite.directory / LOGS).unlink()
        wait_until(lambda: suite.outbox.size() == 0, timeout=60)
        assert alive(suite.settings) == pids
    assert len(set(suite.lines(LOGS))) == len(suite.lines(LOGS)) == 15
    assert len(suite.lines(ANSWERS)) == 3


def _progress(suite: Suite, role: str) -> int:
    beats = heartbeat.read_beats(store.connect(suite.settings.broker_url)).values()
    return sum(beat["done"] for beat in beats if beat["role"] == role)


@pytest.mark.parametrize("setting", ["min-replicas-to-write", "maxmemory"])
def test_a_broker_that_refuses_writes_for_a_while_loses_nothing(
    suite: Suite, broker_process: BrokerProcess, setting: str
) -> None:
    """As when its disk or its memory is full: taking a message out of a queue is a write too."""
    console = suite.directory / "platform-0.txt"
    with workers(suite.settings, *APPS, output=suite.directory):
        ids = [suite.get("/status")["id"] for _ in range(20)]
        broker_process.client.config_set(setting, 1)
        refused = suite.app.test_client().get("/status")
        wait_until(lambda: re.search("server:|no responde|no admite", console.read_text()), timeout=30)
        broker_process.client.config_set(setting, 0)
        ids += suite.ask_at_once(20)
        # A 503 with an id says that its check may exist: its write may have been tried until the broker took it.
        maybe = refused.get_json().get("id")
        made = maybe is not None and suite.app.test_client().get(f"/status/{maybe}").status_code == 200
        wait_until(lambda: len(suite.lines(ANSWERS)) >= len(ids) + made, timeout=30)
    assert refused.status_code == 503
    assert refused.headers["Retry-After"]
    assert len(suite.lines(ANSWERS)) == len(ids) + made
    assert len(set(suite.lines(LOGS))) == len(suite.lines(LOGS)) == 5 * (len(ids) + made)


def test_no_plain_line_is_lost_to_a_broker_whose_memory_is_full_now_and_then(
    suite: Suite, broker_process: BrokerProcess
) -> None:
    """Taking a message and recording it is one step: a refusal between two would lose it, and nobody re-sends it."""
    count, client = 1_000, broker_process.client
    component = stranger(suite.settings.broker_url)
    with component.producer_pool.acquire(block=True) as producer:
        for number in range(count):
            component.send_task("write_log", args=["Otro", f"línea {number}", "ayer"], queue="logs", producer=producer)
    with workers(suite.settings, "logs", output=suite.directory):
        for _ in range(5):
            before = len(suite.lines(LOGS))
            client.config_set("maxmemory", 1)
            with pytest.raises(redis.exceptions.OutOfMemoryError):
                client.set("probe", "x")
            client.config_set("maxmemory", 0)
            wait_until(lambda before=before: len(suite.lines(LOGS)) > before, timeout=60)
            assert client.exists("logs")  # it was refused with work to do
        wait_until(lambda: not client.exists("logs", store.UNACKED), timeout=90)
    assert Counter(suite.lines(LOGS)) == Counter(f"[ayer] - Otro - línea {number}" for number in range(count))


def test_workers_that_are_started_before_the_broker_wait_for_it(suite: Suite, broker_process: BrokerProcess) -> None:
    console = suite.directory / "logs-0.txt"

    def start_late() -> None:
        wait_until(lambda: console.exists() and "Cannot connect" in console.read_text(), timeout=60)
        broker_process.start()

    broker_process.kill()
    with ThreadPoolExecutor(1) as helper:
        started = helper.submit(start_late)
        with workers(suite.settings, *APPS, output=suite.directory):
            started.result()
            suite.get("/status?wait=30")
            wait_until(lambda: suite.outbox.size() == 0, timeout=30)
    assert len(suite.lines(LOGS)) == 5


def test_the_same_workers_go_on_after_a_broker_that_was_killed_twice_while_they_had_nothing_to_do(
    suite: Suite, broker_process: BrokerProcess
) -> None:
    with workers(suite.settings, *APPS, output=suite.directory):
        before = alive(suite.settings)
        for number in (1, 2):
            broker_process.kill()
            broker_process.start()
            suite.get("/status?wait=30")
            wait_until(lambda: suite.outbox.size() == 0, timeout=30)
            assert len(suite.lines(LOGS)) == 5 * number
        wait_until(lambda: alive(suite.settings) == before, timeout=30)


def test_a_worker_that_waits_with_a_message_in_hand_ends_when_it_is_told_to(
    suite: Suite, broker_process: BrokerProcess, tmp_path: Path
) -> None:
    console = tmp_path / "logs-0.txt"
    settings = dataclasses.replace(suite.settings, logs_dir=tmp_path / "nowhere")
    with workers(settings, "logs", output=tmp_path):
        suite.bus.send(make_requested([new_id(1_790_000_000_000_000, 1)]), Hop.REQUESTED)
        wait_until(lambda: "no se puede escribir" in console.read_text(), timeout=30)
        broker_process.kill()
    broker_process.start()  # the helper waited for the worker's end


def test_a_pool_of_threads_gives_back_a_waiting_task_at_shutdown(suite: Suite, tmp_path: Path) -> None:
    settings = dataclasses.replace(suite.settings, logs_dir=tmp_path / "nowhere")
    with workers(settings, "logs", output=tmp_path, pool="threads"):
        stranger(suite.settings.broker_url).send_task("write_log", args=["Otro", "algo", "ayer"], queue="logs")
        wait_until(lambda: "no se puede escribir" in (tmp_path / "logs-0.txt").read_text(), timeout=30)
    assert (suite.bus.store.llen("logs"), suite.bus.store.exists(store.UNACKED)) == (1, 0)


def test_a_worker_with_a_queue_that_is_not_ours_gives_back_what_it_has_in_hand(suite: Suite, tmp_path: Path) -> None:
    queues = "logs,otra"
    settings = dataclasses.replace(suite.settings, logs_dir=tmp_path / "nowhere")
    with workers(settings, queues, output=tmp_path, apps={queues: APPS["logs"]}):
        stranger(suite.settings.broker_url).send_task("write_log", args=["Otro", "algo", "ayer"], queue="logs")
        wait_until(lambda: suite.bus.store.exists(store.UNACKED), timeout=30)
    assert (suite.bus.store.llen("logs"), suite.bus.store.exists(store.UNACKED)) == (1, 0)


def test_a_worker_starts_although_a_killed_one_had_taken_what_no_queue_can_have_back(suite: Suite) -> None:
    suite.bus.store.hset(store.UNACKED, "tag", "recortado logs 9000000 x")
    suite.bus.store.zadd(store.UNACKED_INDEX, {"tag": 1})
    with workers(suite.settings, "logs", output=suite.directory):
        wait_until(suite.letters.peek, timeout=30)
    suite.bus.store.delete(store.DEAD_LETTERS)


@contextmanager
def waiting_channel(suite: Suite) -> Iterator[Any]:
    """A channel that waits for a message for longer than a test may take, and is closed in the end."""
    with suite.bus.celery.connection() as connection:
        channel = connection.channel()
        channel.carry_tasks(None)
        channel.basic_consume("platform", no_ack=False, callback=print, consumer_tag="waits")
        channel.client.connection = channel.client.connection_pool.get_connection()
        channel._brpop_start(timeout=3600)
        yield channel
        channel.close()


def test_a_channel_that_closes_closes_the_connection_of_its_acknowledgements(suite: Suite) -> None:
    with suite.bus.celery.connection_for_read() as connection:
        connection.default_channel.qos.ack("a tag")
        (kept,) = connection.default_channel.acknowledge._idle
    assert kept._sock is None


def test_a_channel_that_waits_for_a_message_is_closed_without_waiting_for_it(suite: Suite) -> None:
    with waiting_channel(suite):
        pass
    suite.bus.store.lpush("platform", "left")
    assert suite.bus.store.lpop("platform") == "left"  # nobody waits for it any more


def test_a_message_that_comes_as_its_channel_closes_goes_back_to_its_queue(suite: Suite) -> None:
    with waiting_channel(suite):
        suite.bus.store.lpush("platform", "late")
        wait_until(lambda: suite.bus.store.hvals(store.UNACKED) == ["platform late"], timeout=20)
    assert suite.bus.store.lrange("platform", 0, -1) == ["late"]
    assert suite.bus.store.exists(store.UNACKED, store.UNACKED_INDEX) == 0


def test_a_message_whose_answer_is_lost_with_the_connection_goes_back_to_its_queue(
    suite: Suite, monkeypatch: pytest.MonkeyPatch
) -> None:
    def lost(**_: object) -> None:
        raise redis.ConnectionError

    with waiting_channel(suite) as channel:
        suite.bus.store.lpush("platform", "taken")
        wait_until(lambda: suite.bus.store.exists(store.UNACKED), timeout=20)
        monkeypatch.setattr(channel.client.connection, "read_response", lost)
        with pytest.raises(channel.connection_errors):
            channel._brpop_read()
        channel.qos.restore_visible()
        assert suite.bus.store.lrange("platform", 0, -1) == ["taken"]


def test_a_loop_that_waits_for_an_hour_looks_at_once_when_the_worker_is_told_to_stop(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    hub = Hub()
    set_event_loop(hub)
    signals.worker_shutting_down.connect(celery_app._wake)  # as making the application does
    monkeypatch.setattr(hub, "fire_timers", lambda **_: 3600)
    hub.call_later(3600, print)
    silent, other = socket.socketpair()
    hub.add_reader(silent, print)
    turn = threading.Thread(target=hub.run_once, daemon=True)
    turn.start()
    try:
        wait_until(lambda: hub._loop_thread, timeout=20)
        signals.worker_shutting_down.send(sender="test")
        turn.join(30)
        assert not turn.is_alive()
    finally:
        set_event_loop(None)
        hub.close()
        silent.close()
        other.close()
