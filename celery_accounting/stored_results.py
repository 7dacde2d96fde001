"""Watch for tasks that a worker counts as done because it finds their stored result. Celery has no signal for that.

A process that is killed between storing a result and `task_postrun` leaves no end in the journal. In two cases Celery
then finds the result, and does not run the task again:

- From Celery 5.7 on, a worker looks for it when a pool process dies.
- With `worker_deduplicate_successful_tasks`, a worker looks for it when the message is redelivered.

In both, Celery reports a success without a run time.
"""

from __future__ import annotations

from collections.abc import Callable
from functools import cache, wraps
from typing import Any


@cache  # patch once, however many workers this process runs
def watch_lost_processes(on_stored_result: Callable[..., None]) -> None:
    """Call `on_stored_result(request=…)` when this worker finds the result of a dead pool process."""
    from celery.worker.request import Request  # noqa: PLC0415 - a publisher does not load the worker's modules

    send_event = Request.send_event  # on this path, Celery calls it even if task events are off

    @wraps(send_event)
    def report_and_send(request: Any, *args: Any, **fields: Any) -> Any:
        if args == ("task-succeeded",) and fields.get("runtime") is None:
            on_stored_result(request=request)
        return send_event(request, *args, **fields)

    Request.send_event = report_and_send


def watch_redelivery(request: Any, on_stored_result: Callable[..., None]) -> None:
    """Call `on_stored_result(request=…)` if the pool skips this redelivered message."""
    if not request.app.conf.worker_deduplicate_successful_tasks:
        return
    on_success = request.on_success

    def report_and_succeed(outcome: tuple[bool, object, float | None], **options: Any) -> Any:
        has_failed, _result, runtime = outcome
        if not has_failed and runtime is None:
            on_stored_result(request=request)
        return on_success(outcome, **options)

    request.on_success = report_and_succeed
