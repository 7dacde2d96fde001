"""A service is paused if the process that does its work is, whatever wraps it."""

import os
import shlex
import shutil
import signal
import subprocess
import sys
from contextlib import contextmanager

import psutil
import pytest

from experimento.cli import status_suite
from experimento.supervision.paused import is_paused
from experimento.supervision.running import Process
from tests.support.waiting import wait_until

WORK = "sleep 600"
PYTHON = (sys.executable, "-S", "-c")
POOL = "import os, time\nfor _ in range(2):\n    if not os.fork(): break\nprint(flush=True); time.sleep(600)"
linux_only = pytest.mark.skipif(sys.platform != "linux", reason="only Linux shows that a process waits for a child")


@contextmanager
def running(command):
    with subprocess.Popen(command, stdout=subprocess.PIPE, start_new_session=True) as process:
        try:
            yield psutil.Process(process.pid)
        finally:
            os.killpg(process.pid, signal.SIGKILL)


def find_work(service):
    def list_sleepers():
        return [member for member in (service, *service.children(recursive=True)) if member.name() == "sleep"]

    return wait_until(list_sleepers, 20)[0]


def pause(process):
    process.suspend()
    wait_until(lambda: process.status() == psutil.STATUS_STOPPED, 20)


@pytest.mark.parametrize(
    "command",
    [
        ["env", "A=1", "nice", *WORK.split()],  # each replaces itself with the next
        ["sh", "-c", f"{WORK}; true"],
        ["sh", "-c", f"{WORK} | cat"],
        ["sh", "-c", f"{WORK} & wait"],
        ["env", "A=1", "bash", "-c", f"sh -c {shlex.quote(f'{WORK}; true')}; true"],
        ["timeout", "600", "sh", "-c", f"{WORK}; true"],
        pytest.param([*PYTHON, f"import subprocess; subprocess.run({WORK.split()})"], marks=linux_only),
    ],
)
def test_a_service_is_paused_while_its_work_is(command):
    if not shutil.which(command[0]):
        pytest.skip(f"no {command[0]}")
    with running(command) as service:
        work = find_work(service)
        assert not is_paused(service.pid)
        pause(work)
        wait_until(lambda: is_paused(service.pid), 20)
        work.resume()
        wait_until(lambda: not is_paused(service.pid), 20)


def test_a_pool_is_paused_only_with_its_last_worker():
    with running([*PYTHON, POOL]) as service:
        wait_until(lambda: len(service.children()) == 2, 20)
        first, last = service.children()
        pause(first)
        assert not is_paused(service.pid)
        pause(last)
        assert is_paused(service.pid)


def test_a_server_with_a_paused_helper_is_not_paused():
    server = shlex.join([*PYTHON, f"import subprocess, time; subprocess.Popen({WORK.split()}); time.sleep(600)"])
    with running(["sh", "-c", f"{server}; true"]) as service:
        pause(find_work(service))
        assert not is_paused(service.pid)


def test_status_shows_a_shell_with_a_paused_child_as_unresponsive():
    with running(["sh", "-c", f"{WORK}; true"]) as service:
        pause(find_work(service))
        row = Process(pid=service.pid, state="ready", since=0, restarts=0, created=service.create_time())
        assert status_suite._confirm_ready("shop", row, None).state == "unresponsive"
