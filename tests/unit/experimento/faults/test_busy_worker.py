"""The choice of the running task that a busy-worker fault kills."""

import signal
import subprocess
import sys
import time
from unittest.mock import MagicMock, Mock

import psutil
import pytest

from celery_accounting.event import compose
from comun.process_start import read_start_time
from experimento.faults.inject import busy_worker
from experimento.faults.inject.busy_worker import LoadRequests, RunningTasks
from experimento.journal.workers import Worker
from experimento.system.reading import read_system


def journal(folder, *events):
    """Write events given as (time, process, kind, request, task name)."""
    lines = [
        compose(process, number, time, kind, f"{request}-{name}", request, "", "", name, "")
        for number, (time, process, kind, request, name) in enumerate(events, 1)
    ]
    (folder / "host.1.tsv").write_bytes(b"".join(lines))


def test_a_backlog_and_a_periodic_task_are_not_victims(tmp_path):
    journal(
        tmp_path,
        (50, "web", "published", "old", "work"),
        (110, "backlog", "started", "old", "work"),
        (120, "beat", "started", "periodic", "tick"),
        (130, "first", "started", "a", "work"),
        (140, "web", "published", "b", "work"),
        (150, "successor", "started", "b", "undeclared"),
        (160, "idle", "received", "periodic2", "tick"),
        (170, "holder", "received", "c", "work"),
    )
    tasks = RunningTasks([tmp_path], LoadRequests(since=100, tasks={"work"}))
    assert (set(tasks.runners()), tasks.holders()) == ({"first", "successor"}, {"holder"})
    assert set(RunningTasks([tmp_path], LoadRequests(since=100)).runners()) == {"beat", "first", "successor"}


@pytest.fixture
def sleeper():
    with subprocess.Popen([sys.executable, "-c", "input()"], stdin=subprocess.PIPE) as process:
        yield process.pid, f"{process.pid}.{read_start_time(process.pid)}-0-token"
        process.kill()


@pytest.mark.skipif(sys.platform == "win32", reason="needs SIGSTOP")
def test_a_main_process_gets_time_to_acknowledge_and_is_not_left_suspended_before_the_kill(
    tmp_path, sleeper, monkeypatch
):
    (pid, process), started, suspensions = sleeper, time.time(), []
    journal(tmp_path, (int(started * 1e6), process, "started", "a", "work"))
    (tmp_path / "e.toml").write_text('name = "a"\napp.journals = "."\nput.task = "work"')
    monkeypatch.setattr(busy_worker, "list_process_tree", lambda *_arguments: [pid])
    monkeypatch.setattr(busy_worker, "read_workers", lambda _folders: [Worker("host", process, pool="solo")])
    monkeypatch.setattr(
        psutil.Process, "suspend", lambda self: (suspensions.append(time.time()), self.send_signal(signal.SIGSTOP))
    )
    pauses = []
    monkeypatch.setattr(
        busy_worker, "time", Mock(wraps=time, sleep=lambda seconds: (pauses.append(seconds), time.sleep(seconds)))
    )
    target = MagicMock(load_began=0)
    assert busy_worker.kill_busy_process(target, read_system(tmp_path / "e.toml", {}.get), "worker", "worker") == [pid]
    assert suspensions[0] > started + 1  # a lower bound, which a slow machine cannot break
    assert max(pauses, default=0) < 0.1  # only polls
