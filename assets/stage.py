"""Run the suite and other commands in recorded terminals, on a free port and in temporary directories."""

import os
import pty
import re
import signal
import socket
import subprocess
import sys
import threading
import time
from collections.abc import Callable, Iterator, Mapping
from contextlib import contextmanager, suppress
from pathlib import Path

import requests

from comun.config.env_files import SKIP_FILES
from comun.i18n.language import COMMAND_VARIABLE

ROOT = Path(__file__).resolve().parent.parent
DEADLINE = 60.0  # timeout of each wait, in seconds


class Terminal:
    """One command running in a terminal of its own (a pty, so programs colour their output), all of it recorded."""

    def __init__(self, command: list[str], env: Mapping[str, str], cwd: Path) -> None:
        master, slave = pty.openpty()
        self.process = subprocess.Popen(command, stdout=slave, stderr=slave, cwd=cwd, env=dict(env))
        os.close(slave)
        self._chunks: list[bytes] = []
        self._reader = threading.Thread(target=self._read, args=(master,), daemon=True)
        self._reader.start()

    @property
    def output(self) -> str:
        """Everything written so far."""
        return b"".join(self._chunks).decode(errors="replace").replace("\r\n", "\n")

    def wait(self) -> str:
        """Wait for the end and return everything written."""
        self.process.wait(timeout=300)
        self._reader.join(DEADLINE)
        return self.output

    def _read(self, master: int) -> None:
        with suppress(OSError):  # Linux raises EIO once the last writer has closed the pty
            while chunk := os.read(master, 65_536):
                self._chunks.append(chunk)
        os.close(master)


class Suite:
    """A running suite."""

    def __init__(self, terminal: Terminal, url: str, logs: Path, env: Mapping[str, str]) -> None:
        self._terminal = terminal
        self.url = url
        self.logs = logs
        self._env = env

    def console(self, process: str) -> str:
        """Return one process's output without the name prefix that `up` adds."""
        prefix = re.compile(rf"^\x1b\[\d+m{process} +│ \x1b\[0m")
        return "\n".join(prefix.sub("", line) for line in self._terminal.output.splitlines() if prefix.match(line))

    def wait_for(self, process: str, text: str) -> None:
        """Wait until a process has written a text."""
        until(f"{process} to write «{text}»", lambda: text in self.console(process))

    def type(self, *command: str, cwd: Path = ROOT) -> str:
        """Type a command in another terminal; return the prompt with it and its output."""
        shown = "$ " + " ".join("python" if word == sys.executable else word for word in command)
        return f"{shown}\n{Terminal(list(command), self._env, cwd).wait()}"

    def check(self) -> str:
        """Send one check, wait for its answer and return its id."""
        answer = requests.get(f"{self.url}/status", params={"wait": 20}, timeout=30)
        answer.raise_for_status()
        return str(answer.json()["id"])

    def lines(self, name: str) -> int:
        """Count the lines of one of the two files."""
        path = self.logs / name
        return path.read_text().count("\n") if path.exists() else 0


@contextmanager
def suite(folder: Path, **variables: str) -> Iterator[Suite]:
    """Start the suite with these environment variables, wait until it is ready, and shut it down on exit."""
    port = free_port()
    logs = folder / "logs"
    env = {**os.environ, "VAR_DIR": str(folder / "var"), "LOGS_DIR": str(logs), "COLUMNS": "112", **variables}
    env |= SKIP_FILES
    env[COMMAND_VARIABLE] = "python -m experimento"  # keeps the interpreter's path out of the pictures
    terminal = Terminal([sys.executable, "-m", "experimento", "up", "--verbose", "--port", str(port)], env, ROOT)
    try:
        until("the suite to be ready", lambda: "Todo listo" in terminal.output)
        yield Suite(terminal, f"http://127.0.0.1:{port}", logs, env)
    finally:
        terminal.process.send_signal(signal.SIGINT)
        terminal.wait()


def until(what: str, condition: Callable[[], bool]) -> None:
    """Wait for a condition; raise TimeoutError after `DEADLINE` seconds."""
    end = time.monotonic() + DEADLINE
    while not condition():
        if time.monotonic() > end:
            raise TimeoutError(f"waited {DEADLINE:.0f} s in vain for {what}")
        time.sleep(0.1)


def free_port() -> int:
    """Return a free TCP port."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])
