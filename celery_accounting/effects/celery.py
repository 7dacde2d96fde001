"""Follow the runs of Celery's tasks, and record its publications."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from typing import Any

from celery_accounting.effects import files
from celery_accounting.effects.origin import add_package, get_package
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.effects.recorder import (
    RECORDER,
    Intent,
    doubt,
    guard,
    locate,
    replace,
    was_never_sent,
    watch_before,
    watch_call,
)
from celery_accounting.effects.runs import RUNS, Run, current_run
from celery_accounting.effects.transactions import find_uncommitted
from celery_accounting.effects.web import watch_constructor


def watch_application(module: Any) -> None:
    watch_constructor(module.Celery)


def watch_worker(module: Any) -> None:
    watch_before(module.WorkController, "__init__", lambda *_args, **_kwargs: setattr(RUNS, "is_worker", True))


def watch_tracer(module: Any) -> None:
    """Wrap the sending of the two signals, so that a run includes all their receivers."""
    replace(module, "send_prerun", _send_prerun)
    replace(module, "send_postrun", _send_postrun)


def watch_producer(module: Any) -> None:
    """Watch kombu, so that a publication lies between `before_task_publish` and `after_task_publish`."""
    watch_call(module.Producer, "publish", _describe_publication)


def _send_prerun(send: Callable[..., Any], /, **signal: Any) -> Any:
    guard(_start_run, signal["task"], signal["task_id"])
    return send(**signal)


def _send_postrun(send: Callable[..., Any], /, **signal: Any) -> Any:
    guard(_end_body, signal["task"])
    try:
        return send(**signal)
    finally:
        guard(_end_run, signal["task"])


def _start_run(task: Any, task_id: str) -> None:
    if task.request.is_eager:
        return
    run = Run(str(task_id), task.name, get_package(type(task).__module__))
    RUNS.is_worker, RUNS.running[run] = True, None
    current_run.set(run)
    RECORDER.note_open_ends(run)
    files.watch_held_files(run)


def _end_body(task: Any) -> None:
    """Record the body's last effects before a receiver writes to the journal that the task has finished."""
    if not task.request.is_eager and (run := current_run.get()):
        _record_pending(run)
        files.watch_held_files(run)


def _end_run(task: Any) -> None:
    if task.request.is_eager or not (run := current_run.get()):
        return
    _record_pending(run)
    RUNS.running.pop(run, None)
    current_run.set(None)


def _record_pending(run: Run) -> None:
    pending, run.at_end = run.at_end, {}
    for finish in list(pending.values()):
        guard(finish)


def _describe_publication(_producer: Any, body: Any = None, *_args: Any, **options: Any) -> Intent | None:
    headers = options.get("headers") or {}
    message = headers if "task" in headers else body  # protocol 2 or 1
    if not (isinstance(message, Mapping) and "task" in message and "id" in message):
        return _describe_other_message()
    origin = locate()
    if origin.is_background:
        return None
    arguments = (body.get("args"), body.get("kwargs")) if message is body else body
    item = RECORDER.read_digests().identify_content(
        arguments[:2] if isinstance(arguments, (list, tuple)) else arguments
    )
    effect = Effect(
        EffectKind.PUBLISH, str(message["task"]), () if origin.is_canvas else origin.stack, Action.ADD, item
    )

    def conclude(_result: Any, error: BaseException | None) -> list[Effect]:
        if error is None:
            return [effect]
        return [] if was_never_sent(error) or type(error).__name__ == "EncodeError" else doubt([effect])

    return Intent(effect, conclude, find_uncommitted())


def _describe_other_message() -> Intent | None:
    """Describe a message that is no task. Celery's own events and replies are no effects."""
    caller = RECORDER.find_caller()
    return caller and Intent(caller.make_effect(EffectKind.DRIVER, "kombu", Action.UNSURE))


def add_existing_applications() -> None:
    """Take the package of each application that was created before the hooks from its name and its modules."""
    for app in list(sys.modules["celery._state"]._apps):
        add_package(app.main)
