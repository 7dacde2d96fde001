"""The stand, a sandbox for one contestant: a temporary directory, free ports and child processes."""

import os
import random
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from dataclasses import fields
from pathlib import Path
from types import TracebackType
from typing import Self

import psutil

from comun.config.env_files import SKIP_FILES
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.installation import ROOT
from experimento.supervision.broker import find_binary, is_port_free

GRACE = 10.0  # seconds for killed processes to be gone


class BenchmarkFailed(SuiteError):
    """Raised when a contestant did not start, or stopped answering, so that there is nothing to measure."""


class Stand:
    """Runs processes in a temporary directory and kills them all when the context exits, including on Ctrl-C."""

    def __init__(self, contestant: str) -> None:
        self.contestant = contestant
        self._temporary = tempfile.TemporaryDirectory(prefix=f"bench-{contestant}-")
        self.directory = Path(self._temporary.name)
        self._started: dict[str, subprocess.Popen[bytes]] = {}

    def __enter__(self) -> Self:
        """Return the stand."""
        return self

    def __exit__(self, kind: type[BaseException] | None, exc: BaseException | None, tb: TracebackType | None) -> None:
        """Kill every process and its descendants, then remove the directory."""
        try:
            _kill(self._started.values())
        finally:
            self._temporary.cleanup()

    def spawn(self, name: str, *args: str, env: Mapping[str, str] | None = None) -> None:
        """Start `args` in the stand's directory, with output to `<name>.out`.

        The process gets its own session, so it does not receive the terminal's Ctrl-C; the stand kills it.
        """
        with (self.directory / f"{name}.out").open("wb") as output:
            self._started[name] = subprocess.Popen(
                args,
                cwd=self.directory,
                env=self.environment(env or {}),
                stdin=subprocess.DEVNULL,
                stdout=output,
                stderr=subprocess.STDOUT,
                start_new_session=True,
            )

    def environment(self, more: Mapping[str, str]) -> dict[str, str]:
        """Return a child's environment: the suite's settings unset, and the project on the import path."""
        settings = {item.metadata["variable"] for item in fields(Settings)}
        mine = {name: value for name, value in os.environ.items() if name not in settings}
        # killed processes leave temp files
        return {**mine, **SKIP_FILES, "PYTHONPATH": str(ROOT), "TMPDIR": str(self.directory), **more}

    def python(self, name: str, *args: str, env: Mapping[str, str] | None = None) -> None:
        """Start a Python module (`args` as after `python -m`) with this interpreter."""
        self.spawn(name, sys.executable, "-m", *args, env=env)

    def broker(self, *, is_synced: bool = False) -> str:
        """Start a Valkey server and return its URL.

        If it `is_synced`, each write is on disk before its reply. Otherwise persistence is off, which favours the
        other contestants over the suite.
        """
        port = free_port()
        persistence = ("--save", "", "--appendonly", "yes" if is_synced else "no", "--appendfsync", "always")
        self.spawn("broker", str(find_binary()), "--bind", "127.0.0.1", "--port", str(port), *persistence)
        self.wait_for(lambda: is_listening(port), "su broker", limit=10)
        return f"redis://127.0.0.1:{port}/0"

    def processes(self) -> dict[str, int]:
        """Return the pid of each process started, by name."""
        return {name: process.pid for name, process in self._started.items()}

    def wait_for(self, condition: Callable[[], bool], what: str, *, limit: float, pause: float = 0.05) -> None:
        """Wait until `condition` holds.

        Raises BenchmarkFailed after `limit` seconds, or at once when a process has ended meanwhile.
        """
        deadline = time.monotonic() + limit
        while not condition():
            if ended := [name for name, process in self._started.items() if process.poll() is not None]:
                raise BenchmarkFailed(f"{self.contestant}: terminó {', '.join(ended)}.\n{self._last_words(ended)}")
            if time.monotonic() > deadline:
                raise BenchmarkFailed(f"{self.contestant}: {what} no respondió en {limit:g} s.")
            time.sleep(pause)

    def _last_words(self, names: Sequence[str]) -> str:
        tails = [(self.directory / f"{name}.out").read_text(errors="replace")[-2000:] for name in names]
        return "\n".join(tails)


def prepare_interpreter(checkout: Path) -> str:
    """Return the Python that runs a checkout. Another release gets its own venv/, because its dependencies differ."""
    if checkout == ROOT:
        return sys.executable
    command = ["make", "-s", "-C", str(checkout), f"PYTHON={sys.executable}", "venv/.requirements"]
    if subprocess.run(command, stdout=sys.stderr, check=False).returncode:
        raise BenchmarkFailed(f"{checkout}: no se pudieron instalar sus dependencias.")
    return str(checkout / "venv" / "bin" / "python")


def free_port() -> int:
    """Return a free TCP port below the ephemeral port range."""
    return next(port for port in random.sample(range(20_000, 32_000), 100) if is_port_free(port))


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def _kill(processes: Iterable[subprocess.Popen[bytes]]) -> None:
    # Use SIGKILL: the data is disposable, and a graceful shutdown could spend minutes on a backlog. List the process
    # trees first, because orphaned children can no longer be found through their parent.
    trees: list[psutil.Process] = []
    for process in processes:
        with suppress(psutil.NoSuchProcess):
            parent = psutil.Process(process.pid)
            trees += [parent, *parent.children(recursive=True)]
    for member in trees:
        with suppress(psutil.NoSuchProcess):
            member.kill()
    psutil.wait_procs(trees, timeout=GRACE)
