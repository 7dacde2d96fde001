"""The README's six terminals: each process of the suite, started by hand."""

import os
import signal
import subprocess
import sys
from collections.abc import Sequence
from pathlib import Path

from tests.acceptance.conftest import OURS, ROOT
from tests.support import forks
from tests.support.waiting import free_port, wait_until
from tests.support.workers import APPS

IN_FOLDERS = {
    "logs": (ROOT, "log_manager.celery"),
    "monitor": (ROOT / "monitor", "app.celery"),
    "platform": (ROOT / "plataforma_de_mensajes", "app.celery"),
    "callcenter": (ROOT / "receptor_de_callcenter", "app.celery"),
}


class Terminals:
    """The six terminals, with directories of their own."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self.env = {name: value for name, value in os.environ.items() if not name.startswith(OURS)}
        self.env |= {"VAR_DIR": str(directory / "var"), "LOGS_DIR": str(directory)}
        self._started: dict[str, subprocess.Popen[bytes] | forks.Fork] = {}
        self._is_simulated = False
        self.port = free_port()

    def type(self, name: str, *words: str, folder: Path = ROOT, **variables: str) -> None:
        """Start a command in a terminal of its own."""
        with (self._directory / f"{name}.out").open("wb") as output:
            argv = [sys.executable, "-m", *words]
            start = subprocess.Popen if self._is_simulated else forks.Fork
            self._started[name] = start(argv, cwd=folder, env=self.env | variables, stdout=output, stderr=output)

    def spawn(self, name: str, *argv: str) -> None:
        """Start a program that is not a Python module."""
        with (self._directory / f"{name}.out").open("wb") as output:
            self._started[name] = subprocess.Popen(argv, cwd=self._directory, stdout=output, stderr=output)

    def get_pid(self, name: str) -> int:
        return self._started[name].pid

    def output(self, name: str) -> str:
        return (self._directory / f"{name}.out").read_text(errors="replace")

    def run(self, *words: str, **variables: str) -> subprocess.CompletedProcess[str]:
        """Type a command in one more terminal and wait for its end."""
        argv = [sys.executable, "-m", *words]
        return forks.run(argv, cwd=ROOT, env=self.env | variables)

    def simulate(self, sitecustomize: str) -> None:
        """Have each Python that is started from now on run this code first."""
        (self._directory / "sitecustomize.py").write_text(sitecustomize)
        self.env["PYTHONPATH"] = str(self._directory)
        self._is_simulated = True

    def start(self, apps: Sequence[str], pool: str = "solo") -> None:
        """Start the broker and then the workers, named by nobody, and the API.

        With the default pool the workers start in their own folders, as in the README's commands for macOS.
        """
        self.type("broker", "experimento", "broker")
        wait_until(lambda: "por sí solos" in self.output("broker"), timeout=30)
        for queue in apps:
            folder, app = IN_FOLDERS[queue] if pool == "prefork" else (ROOT, APPS[queue])
            options = ("--loglevel=info", f"--pool={pool}", "--concurrency=2" if pool == "threads" else "-c1")
            self.type(queue, "celery", "-A", app, "worker", *options, "-Q", queue, folder=folder)
        self.type("api", "flask", "--app", "monitor.app", "run", f"--port={self.port}")
        for queue in apps:
            wait_until(lambda queue=queue: " ready." in self.output(queue), timeout=60)
        wait_until(lambda: "Running on" in self.output("api"), timeout=60)

    def wait(self, name: str) -> int:
        """Wait for a terminal's command to end, and return its exit code."""
        code = self._started[name].wait(120)
        del self._started[name]
        return code

    def kill(self, name: str) -> None:
        self._started[name].kill()
        self.wait(name)

    def stop(self, name: str) -> None:
        """Press Ctrl-C in a terminal."""
        process = self._started.pop(name)
        process.send_signal(signal.SIGINT)
        try:
            process.wait(30)
        finally:
            process.kill()
            process.wait()

    def end(self) -> None:
        for name in reversed(list(self._started)):  # the broker's last
            self.stop(name)
