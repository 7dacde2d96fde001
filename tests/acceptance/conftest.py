import os
import shutil
import signal
import sqlite3
import subprocess
import sys
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager, suppress
from pathlib import Path
from typing import Any, cast

import psutil
import pytest
import redis
import requests

from comun import store
from comun.errors import StoreUnavailable, SuiteError
from comun.ids import from_bytes, requested_at
from comun.ledger_format import LEDGER
from comun.store.outbox import Outbox
from experimento.supervision.broker import find_binary
from experimento.supervision.running import Running, read_supervised
from tests.support import forks
from tests.support.waiting import free_port, missing, running_for, wait_until

ROOT = Path(__file__).resolve().parents[2]
OURS = ("BROKER_URL", "VAR_DIR", "LOGS_DIR", "LOG_FORMAT", "RUNS_DIR", "MONITOR_", "RECEPTOR_")

SHARED_SUITE = pytest.StashKey[list["Suite"]]()  # at most one


def pytest_itemcollected(item: pytest.Item) -> None:
    """Keep the tests of this folder out of `make test`, unless they are marked `smoke`. Any may start a broker."""
    item.add_marker(pytest.mark.extended)
    item.add_marker(pytest.mark.broker)


def pytest_runtest_teardown(item: pytest.Item, nextitem: pytest.Item | None) -> None:
    """Stop the shared suite after the last acceptance test: even idle, it takes a fifteenth of a core."""
    if nextitem and nextitem.path.parent != item.path.parent and (shared := item.config.stash.get(SHARED_SUITE, None)):
        shared.pop().interrupt()  # `launching` checks later that nothing is left


class Suite:
    """The real program, `python -m experimento up`, with directories and a port of its own."""

    def __init__(
        self,
        directory: Path,
        terminal: int | None = None,
        *,
        options: Sequence[str] = (),
        prefix: Sequence[str] = (),
        **variables: str,
    ) -> None:
        directory.mkdir()
        self.port = free_port()
        self.url = f"http://127.0.0.1:{self.port}"
        self.env = {name: value for name, value in os.environ.items() if not name.startswith(OURS)}
        self.env |= {"VAR_DIR": str(directory / "var"), "LOGS_DIR": str(directory), "MONITOR_PORT": str(self.port)}
        self.env |= {"RUNS_DIR": str(directory / "runs")}
        self.env |= variables
        self.var_dir, self.logs_dir = Path(self.env["VAR_DIR"]), Path(self.env["LOGS_DIR"])
        self._console = directory / "console.txt"
        self._begun: dict[Path, int] = {}  # how long each file was when the test began
        # A fork has no command line to put a prefix on, and has loaded its libraries already.
        start = subprocess.Popen if prefix or variables.keys() & {"LD_PRELOAD", "PYTHONPATH"} else forks.Fork
        with self._console.open("wb") as console:
            argv = [*prefix, *self.command("up", *options)]
            self.process = start(argv, env=self.env, cwd=ROOT, stdout=terminal or console, stderr=console)

    def command(self, *words: str) -> list[str]:
        """Return one of the program's commands; run it with `env`."""
        return [sys.executable, "-m", "experimento", *words]

    def run(self, *words: str, **variables: str) -> subprocess.CompletedProcess[str]:
        """Run a CLI command against this suite and return the completed process."""
        return forks.run(self.command(*words), env=self.env | variables, cwd=ROOT)

    def wait_ready(self, said: str = "Todo listo", timeout: float = 40) -> "Suite":
        """Wait until the ready message appears."""
        wait_until(lambda: said in self.output() or self.process.poll() is not None, timeout)
        assert self.process.poll() is None, self.output()
        return self

    def is_whole(self) -> bool:
        """Return whether the suite is healthy enough to reuse, allowing time for killed processes to restart."""
        with suppress(AssertionError):
            wait_until(lambda: self.process.poll() is not None or self._answers(), timeout=3)
            return self.process.poll() is None
        return False

    def _answers(self) -> bool:
        board = self.board()
        if board is None or any(process.state != "ready" for process in board.processes.values()):
            return False
        try:
            answer = requests.get(f"{self.url}/status?wait=5", timeout=60)
        except requests.RequestException:
            return False
        return answer.status_code == 200 and self.outbox_size() == 0

    def begin(self) -> None:
        """Record the current file sizes, so that reads return only the next test's output."""
        files = (
            self._console,
            *self.logs_dir.glob("*.txt"),
            *self.var_dir.glob("logs/*"),
            *self.var_dir.glob("*.jsonl"),
        )
        self._begun = {path: path.stat().st_size for path in files}

    def read(self, path: Path) -> str:
        """Return what was written to one of its files since the test began; nothing if there is none."""
        if not path.exists():
            return ""
        with path.open("rb") as file:
            file.seek(self._begun.get(path, 0))
            return file.read().decode(errors="replace")

    def output(self) -> str:
        """Return what its terminal shows so far."""
        return self.read(self._console)

    def log(self, name: str) -> str:
        """Return the lines of one of its processes so far."""
        return self.read(self.var_dir / "logs" / f"{name}.log")

    def board(self) -> Running | None:
        """Return what `var/up.json` says while the supervisor lives."""
        return read_supervised(self.var_dir)

    def pid(self, name: str) -> int:
        """Return a process's pid, waiting if it is restarting."""

        def number() -> int | None:
            board = self.board()
            return board.processes[name].pid if board else None

        return cast(int, wait_until(number, 20))

    def ready_pid(self, name: str) -> int | None:
        """Return a process's pid if it is ready, else None."""
        process = board.processes[name] if (board := self.board()) else None
        return process.pid if process and process.state == "ready" else None

    def store(self) -> redis.Redis:
        """Return a client of its store."""
        board = self.board()
        assert board, self.output()[-2_000:]
        return store.connect(board.store)

    def outbox_size(self) -> int:
        """Count the checks in flight; -1 while the broker is away."""
        try:
            return Outbox(self.store()).size()
        except StoreUnavailable:
            return -1

    def latest_ended(self) -> float:
        """Return the latest time of request (epoch seconds) among the checks whose lines are written; 0 if none is."""
        try:
            with closing(sqlite3.connect(f"file:{self.logs_dir / LEDGER}?mode=ro", uri=True)) as ledger:
                found = ledger.execute("SELECT max(id) FROM checks WHERE t5 IS NOT NULL").fetchone()
        except sqlite3.Error:
            return 0.0
        return requested_at(from_bytes(found[0])) / 1e6 if found[0] else 0.0

    def lines(self, name: str) -> int:
        """Count the lines of one of its files, 0 while there is none."""
        return self.read(self.logs_dir / name).count("\n")

    def processes(self) -> list[int]:
        """Return the pids of the suite's processes, including orphans but not the supervisor."""
        return [each.pid for each in running_for(self.var_dir) if each.pid != self.process.pid]

    def interrupt(self) -> int:
        """Press Ctrl-C and return the exit code."""
        self.process.send_signal(signal.SIGINT)
        return self.process.wait(60)

    def end(self) -> list[str]:
        """Stop the suite, by force if needed; kill leftover processes and return their command lines."""
        if self.process.poll() is None:
            self.process.send_signal(signal.SIGINT)
            try:
                self.process.wait(60)
            except subprocess.TimeoutExpired:
                self.process.kill()
                self.process.wait()
        left = []
        for process in map(psutil.Process, self.processes()):
            left.append(f"{process.status()}: {' '.join(process.cmdline())}")
            process.kill()
        return left


def copy_project(folder: Path) -> Path:
    """Copy the suite's code to a folder in which a test may edit it."""
    for package in (
        "comun",
        "experimento",
        "log_manager",
        "monitor",
        "observatorio",
        "plataforma_de_mensajes",
        "receptor_de_callcenter",
    ):
        shutil.copytree(ROOT / package, folder / package)
    shutil.copy(ROOT / "test_monitor.py", folder)
    for name in ("pyproject.toml", "requirements.lock", "requirements.txt", "celery_accounting"):
        (folder / name).symlink_to(ROOT / name)
    return folder


@contextmanager
def launching(directory: Path) -> Iterator[Callable[..., Suite]]:
    """Yield a function that starts suites in `directory` without waiting; stop them all on exit."""
    try:
        find_binary()
    except SuiteError as exc:
        missing(str(exc))
    started: list[Suite] = []

    def launch(terminal: int | None = None, **options: Any) -> Suite:
        started.append(Suite(directory / f"suite-{len(started)}", terminal, **options))
        return started[-1]

    yield launch
    left = [suite.end() for suite in reversed(started)]
    assert not any(left), "processes were left behind"


@pytest.fixture
def launch_suite(tmp_path: Path) -> Iterator[Callable[..., Suite]]:
    """Return a function that starts a suite with extra environment variables, without waiting."""
    with launching(tmp_path) as launch:
        yield launch


@pytest.fixture
def start_suite(launch_suite: Callable[..., Suite]) -> Callable[..., Suite]:
    """Return a function that starts a suite with extra environment variables and waits until it is ready."""
    return lambda **variables: launch_suite(**variables).wait_ready()


@pytest.fixture(scope="session")
def take_suite(pytestconfig: pytest.Config, tmp_path_factory: pytest.TempPathFactory) -> Iterator[Callable[[], Suite]]:
    """Return a function that reuses the previous test's suite if it is healthy, or else starts a new one."""
    with launching(tmp_path_factory.mktemp("suites")) as launch:
        taken = pytestconfig.stash.setdefault(SHARED_SUITE, [])

        def take() -> Suite:
            if taken and not taken[-1].is_whole():
                assert taken.pop().end() == [], "processes were left behind"
            if not taken:
                taken.append(launch().wait_ready())
            taken[-1].begin()
            return taken[-1]

        yield take


@pytest.fixture
def suite(take_suite: Callable[[], Suite]) -> Suite:
    """A running suite shared between tests; `lines`, `output` and `log` cover only the current test."""
    return take_suite()


@pytest.fixture
def clone(tmp_path: Path) -> Iterator[Path]:
    """A project folder with a private copy of the examples and no existing `runs/` or `var/`."""
    folder = tmp_path / "clone"
    left = shutil.ignore_patterns("__pycache__", "*.pid", "*.log", "*.sqlite3*", "cell-*")  # leftovers of manual runs
    shutil.copytree(ROOT / "examples", folder / "examples", ignore=left)
    for path in ROOT.iterdir():
        if path.is_file():  # a command may write to it, as `init` does to `.gitignore`
            shutil.copy(path, folder)
        elif path.name not in ("examples", "runs", "var"):
            (folder / path.name).symlink_to(path)
    yield folder
    for process in running_for(tmp_path):
        process.kill()
