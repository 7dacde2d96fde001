"""Follow the runs of Celery's tasks, and record its publications."""

from __future__ import annotations

import sys
from collections.abc import Callable, Mapping
from functools import partial
from inspect import unwrap
from typing import Any

from celery_accounting.effects.faults import clock, cuts, lineage
from celery_accounting.effects.integrations import sessions
from celery_accounting.effects.integrations.web import watch_constructor
from celery_accounting.effects.lookups import Lookups, describe_reads
from celery_accounting.effects.modules import add_package, get_package
from celery_accounting.effects.patching import watch_before, watch_call, wrap
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.effects.recorder import (
    RECORDER,
    Intent,
    current_injection,
    guard,
    locate_call,
    mark_unsure,
    was_never_sent,
)
from celery_accounting.effects.runs import RUNS, Run, current_run
from celery_accounting.effects.runtime import files
from celery_accounting.effects.runtime.file_texts import describe_writes
from celery_accounting.effects.sql.transactions import find_uncommitted
from celery_accounting.faults import Fault

_HEADERS_INDEX = 8  # the position of `headers` among the arguments of `Producer.publish` after the body


def watch_application(module: Any) -> None:
    watch_constructor(module.Celery)


def watch_worker(module: Any) -> None:
    watch_before(module.WorkController, "__init__", _mark_as_worker)


def watch_tracer(module: Any) -> None:
    """Wrap the sending of the two signals, so that a run includes all their receivers."""
    wrap(module, "send_prerun", _send_prerun)
    wrap(module, "send_postrun", _send_postrun)


def watch_producer(module: Any) -> None:
    """Watch kombu, so that a publication lies between `before_task_publish` and `after_task_publish`."""
    watch_call(module.Producer, "publish", _describe_publication)
    wrap(module.Producer, "_publish", _spare_consumers)


def watch_amqp(module: Any) -> None:
    """Inject the faults of a publication to RabbitMQ. The module `redis` does so for Redis."""
    wrap(module.Channel, "basic_publish", partial(_publish_on_channel, is_confirmed=False))
    wrap(module.Channel, "basic_publish_confirm", partial(_publish_on_channel, is_confirmed=True))


def _mark_as_worker(worker: Any, *_args: Any, **_kwargs: Any) -> None:
    RUNS.worker = worker
    RUNS.is_worker = True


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
    """Make a new run the current one. An eager task stays part of its caller's run."""
    if task.request.is_eager:
        return
    run = Run(str(task_id), task.name, get_package(type(task).__module__), _find_own_code(task))
    if RECORDER.is_in_proof():
        run.lookups = Lookups()
    RUNS.is_worker = True
    RUNS.running[run] = None
    current_run.set(run)
    RECORDER.note_boundary(run, has_ended=False)
    clock.find_overdue_keys(run, str(task.request.parent_id or ""))
    sessions.forget_sessions()
    RECORDER.note_blind_spots(run)
    files.watch_held_files(run)


def _find_own_code(task: Any) -> object:
    """Return the code of a task's function, inside the decorators that say what they wrap."""
    try:
        function = unwrap(task.run)
    except ValueError:  # it claims to wrap itself
        return None
    return getattr(function, "__code__", None)


def _end_body(task: Any) -> None:
    """Record the body's last effects before a receiver writes to the journal that the task has finished."""
    run = current_run.get()
    if task.request.is_eager or not run:
        return
    _record_pending_effects(run)
    files.watch_held_files(run)  # again, for the receivers of `task_postrun`


def _end_run(task: Any) -> None:
    run = current_run.get()
    if task.request.is_eager or not run:
        return
    _record_pending_effects(run)
    written_files = guard(describe_writes, run, files.list_open_files()) if run.written_files else None
    clock.note_run_end(run)
    RUNS.running.pop(run, None)
    current_run.set(None)
    RECORDER.note_boundary(run, [*(written_files or ()), *describe_reads(run)], has_ended=True)


def _record_pending_effects(run: Run) -> None:
    callbacks = run.at_end
    run.at_end = {}
    for callback in list(callbacks.values()):
        guard(callback)


def _describe_publication(_producer: Any, body: Any = None, *args: Any, **options: Any) -> Intent | None:
    """Describe a call of kombu's `Producer.publish`."""
    headers = args[_HEADERS_INDEX] if len(args) > _HEADERS_INDEX else options.get("headers")
    is_protocol_2 = "task" in (headers or ())
    message: Any = headers if is_protocol_2 else body
    is_task = isinstance(message, Mapping) and "task" in message and "id" in message
    if not is_task:
        return _describe_other_message()
    origin = locate_call()
    if origin.is_background:
        return None

    lineage.adopt_task(str(message["id"]))
    arguments = body if is_protocol_2 else (body.get("args"), body.get("kwargs"))
    if isinstance(arguments, (list, tuple)):
        arguments = arguments[:2]  # args and kwargs, without the canvas that follows them
    item = RECORDER.read_digests().identify_content(arguments)
    effect = Effect(EffectKind.PUBLISH, str(message["task"]), (), Action.ADD, item)
    if not origin.is_canvas:
        effect = origin.locate(effect)

    def conclude(result: Any, error: BaseException | None) -> list[Effect]:
        if isinstance(result, cuts.Attempts):
            return [copy for attempt in _list_publications(result) for copy in conclude(None, attempt.error)]
        if error is None:
            return [effect]
        if was_never_sent(error) or type(error).__name__ == "EncodeError":
            return []
        return mark_unsure([effect])

    uncommitted = find_uncommitted() or guard(sessions.find_unflushed)
    return Intent(effect, conclude, uncommitted)


def _list_publications(attempts: cuts.Attempts) -> list[cuts.Attempt]:
    """Return one attempt for each time that a task was published. On Redis, a publication has one for each queue."""
    unanswered = [attempt for attempt in attempts.sent if attempt.is_answer_lost or attempt.error]
    answered = [attempt for attempt in attempts.sent if attempt not in unanswered]
    return unanswered + answered[:1]


def _spare_consumers(publish: Callable[..., Any], producer: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Inject no fault on a connection that also consumes, such as the worker's own: kombu would close it."""
    if current_injection.get() and guard(_has_consumers, producer):
        current_injection.set(None)  # until the watched call ends
    return publish(producer, *args, **kwargs)


def _has_consumers(producer: Any) -> bool:
    driver_connection = getattr(producer.connection, "_connection", None)
    channels = getattr(driver_connection, "channels", None) or ()
    if isinstance(channels, Mapping):  # py-amqp
        return any(getattr(channel, "callbacks", None) for channel in channels.values())
    return any(getattr(channel, "_consumers", None) for channel in channels)


def _publish_on_channel(
    publish: Callable[..., Any], channel: Any, /, *args: Any, is_confirmed: bool, **kwargs: Any
) -> Any:
    """Make one of kombu's attempts, with its fault. Without `confirm_publish`, there is no answer to lose."""
    call = partial(publish, channel, *args, **kwargs)
    injection = cuts.get_injection(EffectKind.PUBLISH)
    if not injection or (injection.fault is Fault.ANSWER_LOST and not is_confirmed):
        return call()
    connection = channel.connection
    socket = getattr(getattr(connection, "_transport", None), "sock", None)
    if cuts.find_descriptor(socket) is None:
        return call()
    fault = injection.take()
    result = cuts.track_attempts(injection).send(call, fault)
    if not fault:
        return result
    cuts.cut(cuts.find_descriptor(socket))
    return connection.drain_events()  # it raises the client's error


def _describe_other_message() -> Intent | None:
    """Report a message that is not a task as unseen. Celery's own events and replies do not count."""
    caller = RECORDER.find_caller()
    if not caller:
        return None
    return Intent(caller.make_effect(EffectKind.DRIVER, "kombu", Action.UNSURE))


def add_existing_applications() -> None:
    """Mark the package that each existing Celery object is named after as application code."""
    for app in list(sys.modules["celery._state"]._apps):
        add_package(app.main)
