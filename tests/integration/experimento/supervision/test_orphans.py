"""The processes that a killed supervisor leaves behind, and the unrelated ones that have their PIDs."""

import os
import signal
import subprocess
from collections.abc import Callable, Iterator
from contextlib import suppress
from pathlib import Path

import pytest

from comun.config.settings import Settings
from comun.errors import SuiteError
from experimento.supervision import orphans
from experimento.supervision.running import (
    Process,
    Running,
    publish,
    read_creation_time,
    take_lock,
    take_supervisor_lock,
)
from experimento.supervision.startup_checks import claim_var_dir
from tests.support.waiting import is_gone

Start = Callable[..., subprocess.Popen[bytes]]


@pytest.fixture
def start(tmp_path: Path) -> Iterator[Start]:
    """Return a function that starts a shell script in its own session and waits for its first line."""
    started = []

    def start(script: str = "echo; exec sleep 600", *, locked: bool = False) -> subprocess.Popen[bytes]:
        locks = [take_lock(tmp_path)] if locked else []
        process = subprocess.Popen(["sh", "-c", script], start_new_session=True, pass_fds=locks, stdout=subprocess.PIPE)
        started.append(process)
        for lock in locks:
            os.close(lock)
        process.first_line = process.stdout.readline()
        return process

    yield start
    for process in started:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def record(var_dir: Path, **processes: Process) -> int:
    """Write a supervisor's files and return its lock."""
    publish(var_dir, Running("http://127.0.0.1:1", "redis://127.0.0.1:1/0", var_dir, os.getpid(), 0, processes))
    return take_supervisor_lock(var_dir)


def row(pid: int, shift: float = 0.0) -> Process:
    return Process(pid, "ready", 0, 0, read_creation_time(pid) + shift)


def test_an_orphan_is_stopped_and_a_process_that_reused_a_pid_is_not(start: Start, tmp_path: Path, capsys) -> None:
    orphan, unrelated = start(), start()
    os.close(record(tmp_path, platform=row(orphan.pid), logs=row(unrelated.pid, shift=-60)))
    os.close(claim_var_dir(Settings(var_dir=tmp_path)))
    assert (orphan.wait(60), unrelated.poll()) == (-signal.SIGTERM, None)
    assert capsys.readouterr().out.endswith(f": platform (PID {orphan.pid}).\n")


def test_the_child_of_a_dead_orphan_is_found_by_the_lock(start: Start, tmp_path: Path) -> None:
    parent = start("sleep 600 & echo $!", locked=True)
    os.close(record(tmp_path, api=Process(parent.pid, "ready", 0, 0)))
    parent.wait(60)
    os.close(claim_var_dir(Settings(var_dir=tmp_path)))
    assert is_gone(int(parent.first_line))


def test_an_orphan_that_ignores_sigterm_is_killed(start: Start, tmp_path: Path) -> None:
    orphan = start("trap '' TERM; echo; exec sleep 600")
    orphans.stop(tmp_path, {"platform": row(orphan.pid)}, print, grace=0.1)
    assert orphan.wait(60) == -signal.SIGKILL


def test_the_processes_of_a_running_supervisor_are_left_alone(start: Start, tmp_path: Path) -> None:
    child = start(locked=True)
    lock = record(tmp_path, platform=row(child.pid))
    with pytest.raises(SuiteError, match="Ya hay una suite en marcha"):
        claim_var_dir(Settings(var_dir=tmp_path))
    os.close(lock)
    assert child.poll() is None


def test_an_unrecorded_holder_of_the_lock_is_named_and_left_alone(start: Start, tmp_path: Path) -> None:
    holder = start(locked=True)
    with pytest.raises(SuiteError, match=rf"no terminan: \w+ \(PID {holder.pid}\)"):
        claim_var_dir(Settings(var_dir=tmp_path), patience=0)
    assert holder.poll() is None
