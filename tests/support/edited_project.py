"""A copy of the project that a test may edit, and commands run in it as in a user's terminals."""

import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path

import requests

from comun.installation import ROOT
from experimento.supervision.running import Process, read_supervised
from tests.support import forks
from tests.support.waiting import free_port, running_for, wait_until

PACKAGES = (
    *("celery_accounting", "comun", "experimento", "log_manager", "monitor"),
    *("observatorio", "plataforma_de_mensajes", "receptor_de_callcenter"),
)
SETTINGS = ("BROKER_", "STORE_", "VAR_DIR", "LOGS_DIR", "LOG_FORMAT", "RUNS_DIR", "MONITOR_", "RECEPTOR_")


class Project:
    """A copy of the project, run without broker or VAR_DIR environment variables."""

    def __init__(self, folder: Path) -> None:
        self.folder = folder
        for package in PACKAGES:
            shutil.copytree(ROOT / package, folder / package)
        self.port = free_port()
        self.env = {name: value for name, value in os.environ.items() if not name.startswith(SETTINGS)}
        self.env["PATH"] = os.pathsep.join((str(Path(sys.executable).parent), os.environ["PATH"]))
        self.env["MONITOR_PORT"] = str(self.port)
        self.env.pop("PYTHONDONTWRITEBYTECODE", None)
        self.env.pop("FLASK_SKIP_DOTENV", None)
        self.terminals: dict[str, subprocess.Popen[bytes]] = {}

    def append(self, name: str, text: str) -> None:
        (self.folder / name).parent.mkdir(parents=True, exist_ok=True)
        with (self.folder / name).open("a") as file:
            file.write(f"\n{text}\n")

    def read(self, name: str) -> str:
        path = self.folder / name
        return path.read_text() if path.exists() else ""

    def run(self, command: str) -> subprocess.CompletedProcess[str]:
        """Run a shell command to its end."""
        return subprocess.run(
            ["sh", "-c", forks.fork_commands(command)],
            cwd=self.folder,
            env=self.env,
            capture_output=True,
            text=True,
            check=False,
        )

    def start(self, terminal: str, command: str, folder: str = ".") -> subprocess.Popen[bytes]:
        """Start a command that keeps running; `output(terminal)` returns what it prints."""
        with (self.folder / f"{terminal}.out").open("wb") as output:
            self.terminals[terminal] = subprocess.Popen(
                ["sh", "-c", f"exec {command}"], cwd=self.folder / folder, env=self.env, stdout=output, stderr=output
            )
        return self.terminals[terminal]

    def output(self, terminal: str = "up") -> str:
        return self.read(f"{terminal}.out")

    def wait_for(self, text: str, terminal: str = "up", times: int = 1) -> None:
        process = self.terminals[terminal]
        with suppress(AssertionError):
            wait_until(lambda: self.output(terminal).count(text) >= times or process.poll() is not None, 40)
        assert self.output(terminal).count(text) >= times, self.output(terminal)

    def up(self, command: str = "python -m experimento up") -> subprocess.Popen[bytes]:
        process = self.start("up", command)
        wait_until(lambda: re.search("Todo listo|ABANDONA", self.output()) or process.poll() is not None, 40)
        assert "Todo listo" in self.output(), self.output()
        return process

    def processes(self) -> dict[str, Process]:
        running = read_supervised(self.folder / "var")
        assert running, self.output()
        return running.processes

    def get(self, path: str, port: int | None = None) -> requests.Response:
        """Send a request, waiting for the server if it is restarting."""

        def attempt() -> list[requests.Response]:
            try:
                return [requests.get(f"http://127.0.0.1:{port or self.port}{path}", timeout=60)]
            except requests.ConnectionError:
                return []

        return wait_until(attempt, 30, step=0.1)[0]

    def stop(self, terminal: str = "up") -> int:
        process = self.terminals.pop(terminal)
        process.send_signal(signal.SIGTERM)
        return process.wait(120)


@contextmanager
def copied(folder: Path) -> Iterator[Project]:
    """Give a copy of the project in `folder`, and stop everything that runs in it afterwards."""
    project = Project(folder)
    try:
        yield project
    finally:
        for terminal in reversed(list(project.terminals)):
            with suppress(subprocess.TimeoutExpired):
                project.stop(terminal)
        for process in running_for(folder):
            process.kill()
