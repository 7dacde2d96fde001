"""The supervisor's commands on a simulated macOS and Windows: Linux with their missing features taken away."""

import os
import subprocess
import sys
from collections.abc import Callable
from pathlib import Path
from urllib.parse import urlsplit

import pytest
import requests

from experimento.exits import Exit
from tests.acceptance.conftest import ROOT, Suite
from tests.support.waiting import free_port, is_gone

NO_PRCTL = """
import ctypes
find = ctypes.CDLL.__getattr__
def without_prctl(self, name):
    if name == "prctl":
        raise AttributeError(name)
    return find(self, name)
ctypes.CDLL.__getattr__ = without_prctl
"""
NO_FORK_SERVER = """
import ctypes, multiprocessing
ctypes.CDLL.syscall = lambda *_: -1  # no pidfd_open
multiprocessing.set_start_method("spawn")
"""
# The libraries are imported first: they would look for Windows' own extension modules.
WINDOWS = """
import asyncio, ctypes, functools, multiprocessing, os, runpy, shutil, signal, socket, subprocess, sys, uuid
import aiohttp, click, numpy, psutil, pydantic, redis, requests, rich.console, scipy.special
import fcntl, types
def lock_file(descriptor, _mode, _size, flock=fcntl.flock, flags=fcntl.LOCK_EX | fcntl.LOCK_NB):
    flock(descriptor, flags)
sys.modules["msvcrt"] = types.SimpleNamespace(locking=lock_file, LK_NBLCK=2)
asyncio.new_event_loop().close()  # the first loop chooses its kind by the platform
sys.platform = "win32"
shutil._win_path_needs_curdir = lambda *_: False  # from Python 3.12 on, `which` would call Windows
socket.socketpair = functools.partial(socket.socketpair, socket.AF_UNIX)  # Windows emulates it over TCP
asyncio.SelectorEventLoop.add_signal_handler = asyncio.AbstractEventLoop.add_signal_handler  # not implemented
sys.modules.update(dict.fromkeys(("fcntl", "resource", "termios", "pwd", "grp")))
for module, names in (
    (os, "fork getuid getsid setsid killpg O_NOFOLLOW O_NONBLOCK sysconf sched_getaffinity"),
    (signal, "SIGKILL SIGHUP SIGCONT SIGSTOP SIGUSR1 SIGCHLD pthread_sigmask"),
    (socket, "AF_UNIX"),
):
    for name in names.split():
        vars(module).pop(name, None)
os.process_cpu_count = os.cpu_count  # as `os` defines it where there is no `sched_getaffinity`
runpy.run_module("experimento", run_name="__main__", alter_sys=True)
"""


@pytest.mark.parametrize("simulation", [NO_PRCTL, NO_PRCTL + NO_FORK_SERVER], ids=["fork server", "no fork server"])
def test_without_prctl_up_stops_the_orphans_of_a_killed_supervisor(
    launch_suite: Callable[..., Suite], tmp_path: Path, simulation: str
) -> None:
    (tmp_path / "site").mkdir()
    (tmp_path / "site" / "sitecustomize.py").write_text(simulation)
    variables = {"VAR_DIR": str(tmp_path / "var"), "LOGS_DIR": str(tmp_path), "MONITOR_PORT": str(free_port())}
    variables["PYTHONPATH"] = str(tmp_path / "site")
    first = launch_suite(**variables).wait_ready()
    recorded = {name: process.pid for name, process in first.board().processes.items()}
    everybody = first.processes()
    first.process.kill()
    first.process.wait()
    assert not any(map(is_gone, recorded.values()))

    second = launch_suite(**variables).wait_ready()
    assert [name for name, pid in recorded.items() if f"{name} (PID {pid})" not in second.output()] == []
    assert [pid for pid in everybody if not is_gone(pid)] == []
    assert requests.get(f"{second.board().url}/status?wait=20", timeout=60).status_code == 200


def on_windows(*words: str, **variables: str) -> subprocess.CompletedProcess[str]:
    command = [sys.executable, "-c", WINDOWS, *words]
    return subprocess.run(command, cwd=ROOT, env=os.environ | variables, capture_output=True, text=True, check=False)


@pytest.mark.parametrize(
    ("words", "message"),
    [
        ("up --reload", "--reload solo funciona en WSL"),
        ("broker", "WSL"),
        ("status", "No hay ninguna suite en marcha"),
        ("restart api", "No hay ninguna suite en marcha"),
        ("receptor", "No hay ninguna suite en marcha"),
    ],
)
def test_on_windows_the_commands_end_with_one_sentence(tmp_path: Path, words: str, message: str) -> None:
    (tmp_path / "up.json").write_text("{}")  # as `make run` in WSL leaves it in a shared folder
    nobody = f"redis://127.0.0.1:{free_port()}/0"
    ended = on_windows(*words.split(), VAR_DIR=str(tmp_path), LOGS_DIR=str(tmp_path), BROKER_URL=nobody)
    assert (ended.returncode, ended.stderr.count("\n")) == (Exit.UNAVAILABLE, 1), ended.stderr
    assert message in ended.stderr


def test_on_windows_up_says_how_to_get_a_redis_and_starts_nothing(tmp_path: Path) -> None:
    nobody = f"redis://127.0.0.1:{free_port()}/0"
    ended = on_windows("up", VAR_DIR=str(tmp_path / "var"), LOGS_DIR=str(tmp_path), BROKER_URL=nobody)
    assert ended.returncode == Exit.UNAVAILABLE
    assert all(part in ended.stderr for part in ("docker run", "wsl", "--appendonly yes")), ended.stderr
    assert list(tmp_path.iterdir()) == []


def test_on_windows_load_status_and_verify_work_through_a_tcp_broker(
    start_suite: Callable[..., Suite], tmp_path: Path
) -> None:
    port = free_port()
    suite = start_suite(BROKER_PORT=str(port))
    broker_url = f"redis://:{urlsplit(suite.board().broker_url).password}@127.0.0.1:{port}/0"
    variables = {"VAR_DIR": str(tmp_path), "LOGS_DIR": str(suite.logs_dir), "BROKER_URL": broker_url}
    words = ("--url", f"{suite.url}/status", "--threads", "2", "--requests", "2", "--pause", "0")
    loaded = on_windows("load", *words, "--runs", str(tmp_path / "runs"), **variables)
    assert loaded.returncode in (Exit.MET, Exit.INCONCLUSIVE), loaded.stdout + loaded.stderr
    for command, printed in (("status", "callcenter"), ("verify", "Todo cuadra")):
        ended = on_windows(command, **variables)
        assert (ended.returncode, printed in ended.stdout) == (Exit.MET, True), ended.stdout + ended.stderr
