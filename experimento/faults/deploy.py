"""A deploy as a fault: SIGTERM, a grace period, and SIGKILL for whatever remains."""

import time
from collections.abc import Callable
from contextlib import suppress
from pathlib import Path

import psutil

from experimento.causes.deploy import Deploy
from experimento.faults.busy_worker import match_pid
from experimento.faults.instances import Instance, is_alive, send_signals
from experimento.faults.sandbox import wait_until
from experimento.journal.worker_records import read_workers

_LISTING = 0.5  # seconds before the deadline at which the processes are listed, so that SIGKILL comes on time
_HEAD_START = 0.1  # seconds; a task as long as the grace period then outlasts it in every run
_FORWARDING = 2.0  # seconds in which a worker records a SIGTERM that its wrapper sent before exiting


def run_deploy(
    instance: Instance, journals: tuple[Path, ...], *, to_all: bool, on_stopping: Callable[[], object] = lambda: None
) -> Deploy:
    """End an instance as a deploy does. Raises SuiteError.

    `on_stopping` is called once its workers have the signal. The wait ends early if the wrapper exits without passing
    it on: a container would end there.
    """
    top, keys, grace = instance.tree[0], tuple(worker.key for worker in instance.workers), instance.process.grace
    wrapper = ""
    with suppress(psutil.Error):
        wrapper = (
            "" if to_all or any(match_pid(worker.process, [top.pid]) for worker in instance.workers) else top.name()
        )

    def is_aware() -> bool:
        """Return whether the workers have recorded the signal. An older celery_accounting never does."""
        records = (worker for worker in read_workers(journals) if worker.key in keys)
        return all(worker.can_pause is None or worker.stopping or worker.stopped for worker in records)

    send_signals(instance.process.name, instance.list_survivors() if to_all else [top], psutil.Process.terminate)
    deadline = time.monotonic() + grace
    wait_until(lambda: is_aware() or not is_alive(top), grace)
    is_swallowed = bool(wrapper) and not wait_until(is_aware, 0.0 if is_alive(top) else _FORWARDING)
    if not is_swallowed:
        time.sleep(_HEAD_START)
        on_stopping()
        wait_until(lambda: instance.has_ended, deadline - _LISTING - time.monotonic())
    survivors = instance.list_survivors()
    if survivors and not is_swallowed:
        time.sleep(max(0.0, deadline - time.monotonic()))
    was_killed = not instance.has_ended
    send_signals(instance.process.name, survivors, psutil.Process.kill)
    instance.kill()
    return Deploy(keys, grace, to_all, was_killed, wrapper if is_swallowed else "")
