"""What stands behind the receptor, asked for real: threads, sockets, a broker, and a component that misbehaves."""

import json
import socket
import sys
import threading
import time
from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from pathlib import Path
from types import SimpleNamespace

import pytest

from comun import store
from comun.causes import Code
from comun.config.receptor_model import Component, Model, parse
from comun.config.settings import Settings
from comun.config.targets import DEFAULT, Target
from comun.errors import ConfigurationError
from comun.store import receptor_choice
from comun.store.receptor_choice import ActiveReceptor
from observatorio.probes.function import FunctionProbe
from observatorio.probes.probe_queue import ProbeQueue
from receptor_de_callcenter.receptor import Receptor
from tests.support import call_center
from tests.support.hostile_server import attacking
from tests.support.stub import Handler, serving
from tests.support.waiting import free_port, wait_until

UP, DOWN, LATE, UNREADABLE = "up", "down", "late", "unreadable"
ANSWER_BY_CODE = {Code.TIMEOUT: LATE, Code.PROTOCOL: UNREADABLE, Code.EXCEPTION: UNREADABLE, Code.CLIENT: UNREADABLE}
IDS = [str(number) for number in range(20)]


def classify(causes):
    return [ANSWER_BY_CODE.get(cause.code, DOWN) if cause else UP for cause in causes]


def answer_all(receptor, ids):
    return classify(receptor.causes(ids))


def asked(text: str, header: str = "") -> str:
    """Ask a component once."""
    return answer_all(call_center.make_receptor(text, receptor_header=header, receptor_timeout=1.0), ["an id"])[0]


def make_asker(function, *, timeout, at_once, answered=bool, most_stuck=256):
    """Return a function that asks `function` about some ids, as a `python:` component is asked."""
    target = Target(DEFAULT, Component("", "python", ""), timeout=timeout)
    queue = ProbeQueue(target, FunctionProbe(function, most_stuck), at_once=at_once)
    return lambda ids: classify(failure and failure.cause for failure in queue.run_all(ids, answered))


def test_many_are_asked_at_once_but_no_more_than_may_be_and_each_gets_its_own_answer() -> None:
    working, most, lock, answered = 0, 0, threading.Lock(), Counter[str]()

    def ask(check_id: str) -> bool:
        nonlocal working, most
        with lock:
            working += 1
            most = max(most, working)
        time.sleep(0.02)  # what the component takes
        with lock:
            working -= 1
        return int(check_id) % 2 == 0

    asker = make_asker(ask, timeout=5, at_once=4, answered=lambda: answered.update(["one"]))
    assert asker(IDS) == [UP, DOWN] * 10
    assert most == 4
    assert answered["one"] == 20


def test_who_hangs_or_raises_counts_as_not_available_and_keeps_nobody_else_waiting() -> None:
    released = threading.Event()

    def ask(check_id: str) -> bool:
        if check_id == "0":
            released.wait(60)
        if check_id == "1":
            raise RuntimeError
        if check_id == "2":
            raise TimeoutError
        return True

    asker = make_asker(ask, timeout=0.1, at_once=4)
    assert asker(IDS) == [LATE, UNREADABLE, LATE, *[UP] * 17]
    assert asker(IDS[3:]) == [UP] * 17  # the thread that hangs is not missed
    released.set()


def test_an_answer_after_its_time_is_none() -> None:
    def ask(check_id: str) -> bool:
        time.sleep(0.2)
        return True

    assert make_asker(ask, timeout=0.1, at_once=1)(["late"]) == [LATE]


def test_with_too_many_calls_that_never_end_nothing_more_is_asked() -> None:
    released, calls = threading.Event(), Counter[str]()

    def ask(check_id: str) -> bool:
        calls["all"] += 1
        return released.wait(60)

    asker = make_asker(ask, timeout=0.05, at_once=2, most_stuck=4)
    for _ in range(3):
        assert asker(["a", "b"]) == [LATE] * 2
    assert calls["all"] == 4
    released.set()
    wait_until(lambda: asker(["c"]) == [UP], timeout=5)


@pytest.mark.parametrize(
    ("script", "options", "answer"),
    [
        ("ok", "", UP),
        ("ok", "?expect=204", DOWN),
        ("error:503", "", DOWN),
        ("error:503", "?expect=503", UP),
        ("hang", "?timeout=100ms", LATE),
        ("slow:0.3", "?timeout=100ms", LATE),
        ("stall", "?timeout=100ms", LATE),
    ],
)
def test_a_service_over_http_is_available_when_it_answers_what_is_expected_in_time(
    script: str, options: str, answer: str
) -> None:
    with serving(script) as server:
        assert asked(f"{server.url}{options}") == answer
        server.released.set()


def test_a_service_that_sends_its_answer_byte_by_byte_keeps_no_thread() -> None:
    with attacking("drip:10") as server:
        assert asked(f"{server.url}?timeout=1s") == LATE
        server.released.set()


def test_the_private_header_and_the_services_own_query_reach_it() -> None:
    seen: list[tuple[str, str]] = []

    class Noting(Handler):
        def do_GET(self) -> None:
            seen.append((self.path, self.headers["X-Key"]))
            super().do_GET()

    with serving("ok", Noting) as server:
        assert asked(f"{server.url}?key=a&timeout=1s", "X-Key: secret") == UP
    assert seen == [("/status?key=a", "secret")]


@pytest.mark.parametrize("kind", ["http", "tcp", "redis"])
def test_where_nobody_listens_nothing_is_available(kind: str, monkeypatch: pytest.MonkeyPatch) -> None:
    def unknown(*args: object, **options: object) -> None:
        raise socket.gaierror(socket.EAI_NONAME, "unknown")

    assert asked(f"{kind}://127.0.0.1:{free_port()}") == DOWN
    monkeypatch.setattr(socket, "getaddrinfo", unknown)
    assert asked(f"{kind}://nobody.invalid:80") == DOWN


@pytest.mark.parametrize("kind", ["http", "redis"])
def test_what_is_no_answer_counts_as_none(kind: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:

        def babble() -> None:
            while True:
                try:
                    connection, _ = server.accept()
                except OSError:
                    return
                with connection:
                    connection.recv(1_000)
                    connection.sendall(b"\x00\xff" * 40_000)

        threading.Thread(target=babble, daemon=True).start()
        assert asked(f"{kind}://127.0.0.1:{server.getsockname()[1]}") != UP


def test_a_port_that_is_open_and_a_broker_that_answers_are_available(broker_url: str) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        assert asked(f"tcp://127.0.0.1:{server.getsockname()[1]}") == UP
    with socket.create_server(("127.0.0.1", 0)) as silent:
        assert asked(f"redis://127.0.0.1:{silent.getsockname()[1]}?timeout=100ms") == LATE


@pytest.fixture
def _module(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Iterator[None]:
    (tmp_path / "my_receptor.py").write_text(
        "def up(check_id):\n    return check_id == 'an id'\n\ndef wrong(check_id):\n    return 'yes'\n"
    )
    monkeypatch.syspath_prepend(tmp_path)
    yield
    del sys.modules["my_receptor"]


@pytest.mark.usefixtures("_module")
def test_a_function_is_asked_with_the_id_and_says_yes_or_no() -> None:
    assert asked("python:my_receptor:up") == asked("python:receptor_de_callcenter.example:has_room") == UP
    assert asked("python:my_receptor:wrong") == UNREADABLE
    with pytest.raises(ConfigurationError, match="RECEPTOR_MODEL=python:my_receptor:missing: no se encuentra"):
        asked("python:my_receptor:missing")
    with pytest.raises(ConfigurationError, match="no es una función"):  # else all would seem to be down
        asked("python:my_receptor:__name__")


@pytest.fixture
def settings(broker_url: str) -> Settings:
    return Settings(broker_url=broker_url, receptor_availability=1, receptor_timeout=0.1)


def test_another_simulated_receptor_answers_once_it_was_chosen_and_then_the_one_of_the_settings_again(
    settings: Settings,
) -> None:
    client = store.connect(settings.broker_url)
    chosen = ActiveReceptor(client, settings)
    chosen.start()
    receptor = Receptor(settings, chosen, bool)
    assert answer_all(receptor, IDS) == [UP] * 20
    for text, answer in (
        ("bernoulli?p=0", DOWN),
        ("bernoulli?hang=100%", LATE),
        ("bernoulli?malformed=100%", UNREADABLE),
        ("schedule?down=0s-1h", DOWN),
    ):
        model = parse(text)
        assert isinstance(model, Model)
        receptor_choice.choose(client, model, configured=settings.receptor.shown)
        wait_until(lambda want=answer: answer_all(receptor, IDS) == [want] * 20, timeout=10)
    ActiveReceptor(client, settings).start()  # a worker that starts again goes on with what was chosen
    assert (choice := receptor_choice.read(client))
    assert choice.shown == "schedule?down=0s-1h"
    receptor_choice.forget(client)
    wait_until(lambda: answer_all(receptor, IDS) == [UP] * 20, timeout=10)
    assert (choice := receptor_choice.read(client))
    assert choice.shown == settings.receptor.shown


def test_what_the_settings_say_anew_goes_before_what_was_chosen(settings: Settings) -> None:
    client = store.connect(settings.broker_url)
    ActiveReceptor(client, settings).start()
    model = parse("outages")
    receptor_choice.choose(client, model, configured=settings.receptor.shown)
    ActiveReceptor(client, Settings(broker_url=settings.broker_url, receptor_model="tcp://h:1")).start()
    assert (choice := receptor_choice.read(client))
    assert (choice.model, choice.shown) == ("", "tcp://h:1")


def test_each_receptor_keeps_its_own_model_until_one_is_selected_for_all(
    settings: Settings, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(receptor_choice, "POLL_INTERVAL", 0)
    client = store.connect(settings.broker_url)

    def start(pid: int, model: str) -> Receptor:
        chosen = ActiveReceptor(client, replace(settings, receptor_model=model))
        beat = {"role": "callcenter", "host": socket.gethostname(), "pid": pid, "started": 1, "beat": time.time() + 60}
        client.hset(store.WORKERS, str(pid), json.dumps(beat | {"done": 0, "receptor": chosen.describe_own().encode()}))
        with monkeypatch.context() as patch:
            patch.setattr(receptor_choice, "os", SimpleNamespace(getpid=lambda: pid))
            chosen.start()
        return Receptor(settings, chosen, bool)

    def describe() -> tuple[str, float | None]:
        choice = receptor_choice.read(client)
        assert choice
        return choice.shown, choice.expected

    first, second = start(1, "bernoulli?p=1"), start(2, "bernoulli?p=0")
    assert answer_all(first, ["a"]) + answer_all(second, ["a"]) == [UP, DOWN]
    assert describe() == ("bernoulli?p=0 + bernoulli?p=1", None)
    client.hdel(store.WORKERS, "2")
    assert (answer_all(first, ["a"]), describe()) == ([UP], ("bernoulli?p=1", 1))
    receptor_choice.choose(client, parse("bernoulli?p=1"), configured="bernoulli?p=1")
    assert answer_all(second, ["a"]) + answer_all(start(3, "bernoulli?p=0"), ["a"]) == [UP, UP]


@pytest.mark.parametrize(("configured", "answer"), [("bernoulli?p=1", DOWN), ("bernoulli?p=0", UP)])
def test_an_earlier_releases_choice_applies_if_it_was_selected(
    settings: Settings, configured: str, answer: str
) -> None:
    client = store.connect(settings.broker_url)
    entry = {"model": "bernoulli?p=0", "shown": "bernoulli?p=0", "expected": 0, "since": 1.0, "configured": configured}
    client.set(store.RECEPTOR_MODEL, json.dumps(entry))
    assert answer_all(Receptor(settings, ActiveReceptor(client, settings), bool), ["a"]) == [answer]


def test_a_restarted_receptor_gives_no_answer_under_its_old_settings(settings: Settings) -> None:
    client = store.connect(settings.broker_url)
    ActiveReceptor(client, replace(settings, receptor_model="bernoulli?p=1")).start()
    new_settings = replace(settings, receptor_model="bernoulli?p=0")
    chosen = ActiveReceptor(client, new_settings)
    chosen.takes_time()  # the heartbeat starts first
    chosen.start()
    assert answer_all(Receptor(new_settings, chosen, bool), IDS) == [DOWN] * 20


@pytest.mark.parametrize("model", ["python:os:system", "http://h/", "nothing", 7])
def test_nobody_who_writes_to_the_store_has_anything_called_but_a_model(settings: Settings, model: object) -> None:
    client = store.connect(settings.broker_url)
    chosen = ActiveReceptor(client, settings)
    entry = {"model": model, "shown": "", "expected": None, "since": 1.0, "configured": ""}
    client.set(store.RECEPTOR_MODEL, json.dumps(entry))
    assert chosen.now()[0] == settings.receptor


def test_the_platform_sends_what_the_receptor_of_other_settings_can_do(settings: Settings) -> None:
    client = store.connect(settings.broker_url)
    platform = ActiveReceptor(client, settings)
    assert platform.portion() is None
    for concurrency in (4, 8):  # started anew with other settings
        own = replace(settings, receptor_model="http://127.0.0.1:1/", receptor_concurrency=concurrency)
        receptor = ActiveReceptor(client, own)
        receptor.start()
        wait_until(lambda receptor=receptor: platform.portion() == receptor.portion() is not None, timeout=10)


def test_a_component_that_closes_its_connections_when_it_likes_is_no_less_available() -> None:
    """It does so just as the next call is under way."""
    with socket.create_server(("127.0.0.1", 0)) as server:

        def serve() -> None:
            with suppress(OSError):
                while True:
                    connection, _ = server.accept()
                    with connection:
                        connection.recv(4096)
                        connection.sendall(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n")
                        connection.recv(4096)  # the next call on it has no answer

        threading.Thread(target=serve, daemon=True).start()
        receptor = call_center.make_receptor(f"http://127.0.0.1:{server.getsockname()[1]}/", receptor_timeout=5)
        assert [receptor.causes(["an id"]) for _ in range(3)] == [[None]] * 3
