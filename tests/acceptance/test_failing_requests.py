"""The requests of `check`, and those before and after a load, decide nothing if a system makes its own faults."""

import threading
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from itertools import count
from pathlib import Path

import pytest

from experimento.exits import Exit
from tests.support.faulty_system import Terminal

PLAIN = """
put.url = "http://127.0.0.1:PORT/{id}"
request.text = "right"
load = { rate = "20/s", duration = "2s", timeout = "0.5s" }
"""
OWN_FAULTS = r"""
fault = [{ name = "own", log = "service.log", line = 'fault (?P<id>\d+)' }]
monitor = { log = "service.log", down = 'alarm (?P<id>\d+)', timeout = "1s" }
require.that = ["misses==0"]
"""
FAULTS = ("stall", "reset", "wrong", "500")


class FailingService(ThreadingHTTPServer):
    """Gives each request the next of its `answers`, and logs each fault with its alarm."""

    def __init__(self, folder: Path) -> None:
        super().__init__(("127.0.0.1", 0), Handler)
        self.folder = folder
        self.answers = FAULTS
        self.numbers = count()
        self.has_stopped = threading.Event()
        (folder / "service.log").touch()

    def describe(self, text: str) -> Terminal:
        (self.folder / "experiment.toml").write_text(text.replace("PORT", str(self.server_port)))
        return Terminal(self.folder)

    def stop(self) -> None:
        self.has_stopped.set()
        self.shutdown()
        self.server_close()


class Handler(BaseHTTPRequestHandler):
    server: FailingService

    def do_GET(self) -> None:
        number = next(self.server.numbers)
        answer = self.server.answers[number % len(self.server.answers)]
        if answer != "right":
            with (self.server.folder / "service.log").open("a") as log:
                log.write(f"fault {number}\nalarm {number}\n")
        if answer == "stall":
            self.server.has_stopped.wait()
        elif answer != "reset":
            self.send_response(int(answer) if answer.isdigit() else 200)
            self.end_headers()
            self.wfile.write(answer.encode())

    def log_message(self, *_args: object) -> None:
        pass


@pytest.fixture
def service(tmp_path: Path) -> Iterator[FailingService]:
    server = FailingService(tmp_path)
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    yield server
    server.stop()


def test_a_service_that_fails_every_request_gets_a_verdict_on_its_monitor(service: FailingService) -> None:
    done = service.describe(PLAIN + OWN_FAULTS).experimento("faults", "run", "own", "--experiment", "experiment.toml")

    assert done.returncode == Exit.MET, done.stdout


def test_a_service_that_is_not_there_is_named(service: FailingService) -> None:
    terminal = service.describe(PLAIN + OWN_FAULTS)
    service.stop()

    done = terminal.experimento("faults", "run", "own", "--experiment", "experiment.toml")

    assert done.returncode == Exit.UNAVAILABLE
    assert f"No se puede conectar con http://127.0.0.1:{service.server_port}/" in " ".join(done.stdout.split())


@pytest.mark.parametrize(
    ("answers", "code"),
    [
        *(((fault,), Exit.MET) for fault in FAULTS),
        (("404", "404", "right"), Exit.MET),
        (("404",), Exit.NOT_MET),  # the file has a wrong address
    ],
)
def test_check_goes_on_to_the_monitor_after_an_own_fault(service: FailingService, answers: tuple, code: Exit) -> None:
    service.answers = answers

    done = service.describe(PLAIN + OWN_FAULTS).experimento("check")

    assert (done.returncode, "[monitor]" in done.stdout) == (code, code is Exit.MET), done.stdout


@pytest.mark.parametrize(("witness", "code"), [("true", Exit.MET), ("exit 3", Exit.NOT_MET)])
def test_check_excuses_dropped_work_but_no_broken_witness(service: FailingService, witness: str, code: Exit) -> None:
    service.answers = ("right",)
    terminal = service.describe(f"{PLAIN}{OWN_FAULTS}witness = [{{ command = '{witness}' }}]")

    done = terminal.experimento("check", "--wait", "0.2s")

    assert done.returncode == code, done.stdout


def test_check_of_any_system_waits_as_long_as_the_file_says(service: FailingService) -> None:
    done = service.describe(PLAIN).experimento("check")

    assert done.returncode == Exit.NOT_MET
    assert "sin respuesta en 500" in done.stdout
