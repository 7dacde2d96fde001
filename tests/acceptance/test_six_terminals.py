"""Each process started by hand, the API at another port than usual: what runs is found by the broker."""

import os
import re
import signal
import subprocess
import sys
from collections.abc import Iterator, Sequence
from pathlib import Path

import pytest
import requests

from experimento.exits import Exit
from experimento.supervision.broker import find_binary
from tests.acceptance.conftest import OURS, ROOT
from tests.support import forks
from tests.support.waiting import free_port, wait_until
from tests.support.workers import APPS

pytestmark = pytest.mark.elsewhere

IN_FOLDERS = {
    "logs": (ROOT, "log_manager.celery"),
    "monitor": (ROOT / "monitor", "app.celery"),
    "platform": (ROOT / "plataforma_de_mensajes", "app.celery"),
    "callcenter": (ROOT / "receptor_de_callcenter", "app.celery"),
}
SPAWN = "from billiard import context as c\nc._default_context._default_context = c.SpawnContext()\n"  # as on macOS
WINDOWS = SPAWN + "import celery\ncelery.Celery.IS_WINDOWS = True\n"  # which turns Celery's event loop off


class Terminals:
    """The six terminals, with directories of their own."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._env = {name: value for name, value in os.environ.items() if not name.startswith(OURS)}
        self._env |= {"VAR_DIR": str(directory / "var"), "LOGS_DIR": str(directory)}
        self._started: list[subprocess.Popen[bytes] | forks.Fork] = []
        self._is_simulated = False
        self.port = free_port()

    def type(self, name: str, *words: str, folder: Path = ROOT) -> None:
        """Start a command in a terminal of its own."""
        with (self._directory / f"{name}.out").open("wb") as output:
            argv = [sys.executable, "-m", *words]
            start = subprocess.Popen if self._is_simulated else forks.Fork
            self._started.append(start(argv, cwd=folder, env=self._env, stdout=output, stderr=output))

    def output(self, name: str) -> str:
        return (self._directory / f"{name}.out").read_text(errors="replace")

    def run(self, *words: str) -> subprocess.CompletedProcess[str]:
        """Type a command in one more terminal and wait for its end."""
        argv = [sys.executable, "-m", *words]
        return forks.run(argv, cwd=ROOT, env=self._env)

    def simulate(self, sitecustomize: str) -> None:
        """Have each Python that is started from now on run this code first."""
        (self._directory / "sitecustomize.py").write_text(sitecustomize)
        self._env["PYTHONPATH"] = str(self._directory)
        self._is_simulated = True

    def start(self, apps: Sequence[str], pool: str = "solo") -> None:
        """Start the broker and then the workers, named by nobody, and the API.

        With the default pool the workers start in their own folders, as in the README's commands for macOS.
        """
        self.type("broker", "experimento", "broker")
        wait_until(lambda: "export BROKER_URL=" in self.output("broker"), timeout=30)
        (self._env["BROKER_URL"],) = re.findall("export BROKER_URL=(.*)", self.output("broker"))
        for queue in apps:
            folder, app = IN_FOLDERS[queue] if pool == "prefork" else (ROOT, APPS[queue])
            options = ("--loglevel=info", f"--pool={pool}", "--concurrency=2" if pool == "threads" else "-c1")
            self.type(queue, "celery", "-A", app, "worker", *options, "-Q", queue, folder=folder)
        self.type("api", "flask", "--app", "monitor.app", "run", f"--port={self.port}")
        for queue in apps:
            wait_until(lambda queue=queue: " ready." in self.output(queue), timeout=60)
        wait_until(lambda: "Running on" in self.output("api"), timeout=60)

    def end(self) -> None:
        for process in reversed(self._started):  # the broker's last
            process.send_signal(signal.SIGINT)
            try:
                process.wait(30)
            finally:
                process.kill()
                process.wait()


@pytest.fixture
def terminals(tmp_path: Path) -> Iterator[Terminals]:
    find_binary()
    made = Terminals(tmp_path)
    yield made
    made.end()


def test_status_and_load_find_what_was_started_by_hand_by_its_broker(terminals: Terminals, tmp_path: Path) -> None:
    terminals.start(tuple(APPS))
    assert "Monitor: no se sabe" in terminals.run("experimento", "status").stdout  # nothing is told of port 5000
    requests.get(f"http://127.0.0.1:{terminals.port}/status", timeout=60)
    address = f"Monitor: http://127.0.0.1:{terminals.port}/ "
    shown = wait_until(lambda: address in (told := terminals.run("experimento", "status").stdout) and told, timeout=30)
    for name in ("broker", *APPS, "api"):
        assert re.search(rf"│ {name}\b.*│ listo ", shown), shown

    out = ["--out", str(tmp_path / "runs")]
    words = ["--threads", "2", "--requests", "5", "--pause", "10ms", *out]
    for more in ([], ["--url", f"http://localhost:{terminals.port}"]):
        loaded = terminals.run("experimento", "load", *words, *more)
        assert "Conciliación: perdido 0, duplicado 0, inesperado 0, alterado 0" in loaded.stdout, loaded.stdout
        assert "no se concilia" not in loaded.stdout
        assert loaded.returncode == Exit.INCONCLUSIVE  # ten requests prove nothing


def test_workers_that_nobody_named_have_names_of_their_own(terminals: Terminals) -> None:
    terminals.start(("logs", "platform"))
    told = terminals.run("celery", "-A", APPS["logs"], "inspect", "ping")
    assert "2 nodes online." in told.stdout
    assert len(set(re.findall(r"(logs|platform)-\d+@", told.stdout))) == 2
    assert "DuplicateNodename" not in told.stdout + told.stderr


@pytest.mark.parametrize(
    ("platform", "pool"),
    [(SPAWN, "prefork"), (WINDOWS, "solo"), (WINDOWS, "threads")],
    ids=["macOS", "Windows, solo", "Windows, threads"],
)
def test_checks_reach_both_files_without_fork(terminals: Terminals, tmp_path: Path, platform: str, pool: str) -> None:
    terminals.simulate(platform)
    terminals.start(tuple(APPS), pool)
    for _ in range(3):
        requests.get(f"http://127.0.0.1:{terminals.port}/status", timeout=60).raise_for_status()
    files = [tmp_path / "logs.txt", tmp_path / "call_center_status.txt"]
    wait_until(lambda: [file.exists() and file.read_text().count("\n") for file in files] == [15, 3], timeout=60)
    assert ("SpawnPoolWorker" in terminals.output("monitor")) == (pool == "prefork")
    assert "Respuesta recibida" in terminals.output("monitor")


def test_a_users_task_runs_in_a_spawned_child(terminals: Terminals, tmp_path: Path) -> None:
    terminals.simulate(SPAWN)
    terminals.start(())
    (tmp_path / "launcher.py").write_text(
        "from plataforma_de_mensajes.app import celery\n@celery.task\ndef greet(name): return f'hola, {name}'\n"
    )
    terminals.type("mine", "celery", "-A", "launcher.celery", "worker", "--loglevel=info", "-c1")
    assert terminals.run("celery", "-A", "launcher.celery", "call", "launcher.greet", '--args=["Ana"]').returncode == 0
    wait_until(lambda: re.search("SpawnPoolWorker.* succeeded .*hola, Ana", terminals.output("mine")), timeout=60)
