"""Shared test helpers: waiting with a deadline, free ports, process lookup and missing services."""

import os
import socket
import time
from collections.abc import Callable
from contextlib import suppress
from itertools import count
from pathlib import Path
from typing import TypeVar

import psutil
import pytest

T = TypeVar("T")
FIRST_PORT, PORTS = 10_000, 1_000  # per xdist worker (up to 20), below the ephemeral range
_BLOCKED_IN_BROWSERS = 10_080
PATIENCE = 5  # timeout multiplier for busy machines; it does not slow passing tests
_asked = count()


def wait_until(condition: Callable[[], T], timeout: float, step: float = 0.02) -> T:
    """Poll `condition` until it returns a truthy value, and return that value.

    Fails after `timeout * PATIENCE` seconds, so choose `timeout` for an idle machine.
    """
    deadline = time.monotonic() + timeout * PATIENCE
    while not (result := condition()):
        if time.monotonic() > deadline:
            raise AssertionError(f"still {result!r} after {timeout * PATIENCE:g} s: {condition}")
        time.sleep(step)
    return result


def free_port() -> int:
    """Return a free port that no other test of this run is using.

    A kernel-assigned port could be assigned again before the test binds it. Granian uses SO_REUSEPORT, so two suites
    would then silently share their requests.
    """
    worker = int(os.environ.get("PYTEST_XDIST_WORKER", "gw0").removeprefix("gw"))
    while True:
        port = FIRST_PORT + worker % 20 * PORTS + (os.getpid() + next(_asked)) % PORTS
        if port == _BLOCKED_IN_BROWSERS:
            continue
        with socket.socket() as probe, suppress(OSError):
            probe.bind(("127.0.0.1", port))
            return port


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def is_gone(pid: int) -> bool:
    """Tell whether a process has ended, reaped by its parent or not."""
    try:
        return psutil.Process(pid).status() == psutil.STATUS_ZOMBIE
    except psutil.NoSuchProcess:
        return True


def running_for(var_dir: Path) -> list[psutil.Process]:
    """Return the processes, including orphans, whose VAR_DIR or working directory is inside `var_dir`."""
    found = []
    for process in psutil.process_iter():
        with suppress(psutil.Error):  # the process just exited, or belongs to another user
            # The broker writes its title over its environment, but it works in its data directory.
            places = map(Path, (process.environ().get("VAR_DIR", "/"), process.cwd()))
            if any(place.is_relative_to(var_dir) for place in places) and not is_gone(process.pid):
                found.append(process)
    return found


def missing(reason: str) -> None:
    """Skip the test because a service is missing; in CI, fail it instead."""
    if os.environ.get("CI"):
        pytest.fail(reason)
    pytest.skip(reason)


def consecutive_ports(number: int) -> list[int]:
    """Return this many free ports in a row."""
    while (ports := [free_port() for _ in range(number)]) != list(range(ports[0], ports[0] + number)):
        pass
    return ports
