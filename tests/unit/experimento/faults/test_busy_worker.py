"""The choice of the running task that a busy-worker fault kills."""

from celery_accounting.event import compose
from experimento.faults.busy_worker import Requests, RunningTasks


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
    tasks = RunningTasks([tmp_path], Requests(since=100, tasks={"work"}))
    assert (tasks.runners(), tasks.holders()) == ({"first", "successor"}, {"holder"})
    assert RunningTasks([tmp_path], Requests(since=100)).runners() == {"beat", "first", "successor"}
