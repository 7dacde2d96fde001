"""Follow the task of a requested fault through its retries and descendants, and bring their retries forward.

Two copies of a task take turns, so that no result depends on chance. Only `--overlaps` runs them at once.
"""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Callable
from datetime import datetime, timedelta, timezone
from functools import partial
from inspect import BoundArguments, signature
from typing import Any

from celery_accounting import identity, pause
from celery_accounting.effects.faults.handlers import (
    find_publication_error,
    locate_failed_callback,
    locate_failed_handler,
    locate_hidden_failure,
    locate_retry,
)
from celery_accounting.effects.faults.tracing import ExceptionTracer
from celery_accounting.effects.injection import DESCENDANT, FAILED_RUN, ActiveFault, marked_request
from celery_accounting.effects.patching import watch_before, wrap
from celery_accounting.effects.recorder import RECORDER, guard
from celery_accounting.effects.runs import Run, current_run
from celery_accounting.faults import MAX_HURRIED, RIVALS, SUCCESSORS, Fault, FaultEventKind, read_json_lines

_HURRIED = "hurried"  # the markers: one for each retry that was brought forward
_ENDING = "ending"  # a run has published such a retry, and has not ended yet
_RETRIED = "retried"  # a task has published such a retry
_EARLY_SUCCESSOR = "early"  # a task that usually schedules its next run has had one brought forward
_RUNNING = "running"  # a task with this name and these arguments has its turn
_MAX_ENDING = 10.0  # seconds that a retry waits for that run
_MAX_NAMING = 10.0  # seconds that a retry waits for the suite to learn the id of its tick
_POLL = 0.005  # seconds


def watch_application(module: Any) -> None:
    """Watch `send_task`, before it turns a countdown into an ETA or into a route through RabbitMQ's delays."""
    wrap(module.Celery, "send_task", _send_task)
    RECORDER.before_injection = _trace_handlers


def watch_tracer(module: Any) -> None:
    wrap(module, "send_prerun", _send_prerun)
    wrap(module, "send_postrun", _send_postrun)
    wrap(module.TraceInfo, "handle_failure", _handle_failure)
    wrap(module.signals.task_failure, "send", _send_failure)
    watch_before(module.TraceInfo, "handle_reject", _log_unsent_retry)


def adopt_task(task_id: str) -> None:
    """Follow a task that is being published, if the proof's own web request is publishing it."""
    tally = marked_request.get()
    if tally and (active := RECORDER.read_fault()) and active.request.token == tally.token:
        active.add_marker(DESCENDANT, task_id)
        active.log(FaultEventKind.ADOPTED, RECORDER.process, detail=task_id)


def adopt_tick(task_id: str) -> None:
    """Follow a task that the suite has asked this worker to publish, if it is the second run of an overlap."""
    active = RECORDER.read_fault()
    if active and not active.request.site:  # the tick after an error must not meet that error
        active.add_marker(DESCENDANT, task_id)


def _send_prerun(send: Callable[..., Any], /, **signal: Any) -> Any:
    guard(_join_lineage, signal["task"])
    guard(_take_turn, signal["task"])
    return send(**signal)


def _send_postrun(send: Callable[..., Any], /, **signal: Any) -> Any:
    try:
        return send(**signal)
    finally:
        guard(_release_waiting_runs, signal["task"])


def _join_lineage(task: Any) -> None:
    """Mark a task whose parent the fault covers. If it is a hurried retry, let the previous run end first."""
    active = RECORDER.read_fault()
    if not active:
        return
    task_id = str(task.request.id)
    parent_id = str(task.request.parent_id or "")
    if active.covers(parent_id):
        active.add_marker(DESCENDANT, task_id)
    if task.request.is_eager:
        return
    # After its real delay, a retry would not meet the lock that the previous run is about to release.
    deadline = time.monotonic() + _MAX_ENDING
    for previous_id in (task_id, parent_id):
        while active.has_marker(_ENDING, (previous_id, task.name)):
            if time.monotonic() > deadline or not active.is_in_force():
                return
            time.sleep(_POLL)


def _take_turn(task: Any) -> None:
    """Wait until no copy of a task is running. In an overlap, which has no site to fail, only a retry waits."""
    active = RECORDER.read_fault()
    request = task.request
    if not active or request.is_eager or active.request.fault is Fault.TIME_LIMIT:  # a killed run would keep its turn
        return
    task_id = str(request.id)
    if not active.covers(task_id):
        return
    turn = (task.name, RECORDER.read_digests().identify_content((request.args, request.kwargs)))
    is_retry = any(active.has_marker(_RETRIED, (previous, task.name)) for previous in (task_id, request.parent_id))
    must_wait = is_retry or bool(active.request.site)
    limits = filter(None, (*(request.timelimit or ()), task.time_limit, task.soft_time_limit))
    deadline = time.monotonic() + min(limits, default=math.inf) / 2  # the wait counts towards the limit
    while not active.add_marker(_RUNNING, turn):
        if not (must_wait and time.monotonic() < deadline and active.is_in_force()):
            return
        time.sleep(_POLL)
    request.accounting_turn = turn


def _release_waiting_runs(task: Any) -> None:
    if active := RECORDER.read_fault():
        active.remove_marker(_ENDING, (str(task.request.id), task.name))
        active.remove_marker(_RUNNING, getattr(task.request, "accounting_turn", None))


def _handle_failure(handle: Callable[..., Any], info: Any, task: Any, /, *args: Any, **kwargs: Any) -> Any:
    guard(_log_failure, task)
    failure = sys.exc_info()[1]
    try:
        return handle(info, task, *args, **kwargs)
    except Exception as error:
        if error is not failure:
            guard(_log_failed_callback, task, error)
        raise


def _send_failure(send: Callable[..., Any], /, *args: Any, **signal: Any) -> Any:
    """Celery catches a receiver's error, and returns it as that receiver's response."""
    responses = send(*args, **signal)
    for _receiver, response in responses or ():
        if isinstance(response, Exception) and response is not signal.get("exception"):
            guard(_log_failed_callback, signal.get("sender"), response)
    return responses


def _log_failed_callback(task: Any, error: BaseException) -> None:
    active = RECORDER.read_fault()
    if not (active and active.request.task == task.request.id):
        return
    if where := locate_failed_callback(error, task.__module__):
        _log_exception(active, error, FaultEventKind.CALLBACK_RAISED)
        _log_failed_handler(active, where)


def _trace_handlers(active: ActiveFault, run: Run) -> None:
    """Look for handlers that fail, except after a time limit: tracing would use up the moment that they have."""
    if active.request.fault is not Fault.TIME_LIMIT:
        ExceptionTracer(run, partial(guard, _log_hidden_failure, active)).start()


def _log_hidden_failure(active: ActiveFault, error: BaseException) -> None:
    if where := locate_hidden_failure(error, active.request.site, is_view=not active.request.task):
        _log_exception(active, error, FaultEventKind.CALLBACK_RAISED)
        _log_failed_handler(active, where)


def _log_failure(task: Any) -> None:
    error = sys.exc_info()[1]
    active = RECORDER.read_fault()
    if not (error and active and active.request.task == task.request.id):
        return
    _log_exception(active, error)
    _log_failed_handler(active, locate_failed_handler(error, active.request.site))


def _log_unsent_retry(_info: Any, task: Any, *_args: Any, **_kwargs: Any) -> None:
    """Log a retry that could not be published, unless a lasting fault may have stopped it too."""
    rejection = sys.exc_info()[1]
    active = RECORDER.read_fault()
    if not (rejection and active and active.request.task == task.request.id) or active.request.is_permanent:
        return
    if error := find_publication_error(rejection):
        _log_exception(active, error)
        _log_failed_handler(active, locate_retry(rejection, active.request.site))


def _log_exception(active: ActiveFault, error: BaseException, kind: FaultEventKind = FaultEventKind.RAISED) -> None:
    name = f"{type(error).__module__}.{type(error).__qualname__}".removeprefix("builtins.")
    active.log(kind, RECORDER.process, detail=name)


def _log_failed_handler(active: ActiveFault, where: str) -> None:
    if where:
        RECORDER.record_places([where])
        active.log(FaultEventKind.HANDLER_FAILED, RECORDER.process, detail=where)


def _send_task(send_task: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    run = current_run.get()
    if run and (call := guard(_hurry_retry, run, send_task, args, kwargs)):
        return send_task(*call.args, **call.kwargs)
    if run and run.is_busy_loop:  # it would flood the later trials, and never let this one end
        raise sys.modules["celery.exceptions"].Ignore
    return send_task(*args, **kwargs)


def _hurry_retry(
    run: Run, send_task: Callable[..., Any], args: tuple[Any, ...], kwargs: dict[str, Any]
) -> BoundArguments | None:
    """Return the arguments of `send_task` without their delay, if a covered task is publishing itself again."""
    active = RECORDER.read_fault()
    if not (active and run.task) or _is_waiting(run, active):  # a run that only publishes a tick has no task
        return None
    call = signature(send_task).bind(*args, **kwargs)
    if call.arguments.get("name") != run.name:
        return None
    if not active.covers(run.task) and _descends_from_rival(run, active):
        active.add_marker(DESCENDANT, run.task)
    if not active.covers(run.task):
        return None
    delay = _compute_delay(call.arguments.get("countdown"), call.arguments.get("eta"))
    has_new_id = call.arguments.get("task_id") != run.task
    if has_new_id and _is_usual_successor(run.name, delay, active):
        return None
    if not active.claim_slot(_HURRIED, MAX_HURRIED):
        run.is_busy_loop = not delay and has_new_id  # `retry` has its own limit
        return None
    active.add_marker(_RETRIED, (run.task, run.name))
    if delay:
        active.add_marker(_ENDING, (run.task, run.name))
    active.log(FaultEventKind.HURRIED, RECORDER.process, seconds=delay)
    run.skipped_wait = delay
    call.arguments.update(countdown=None, eta=None)
    if expires := call.arguments.get("expires"):  # it keeps only the time that its real wait would leave it
        lifetime = max(0.0, _compute_lifetime(expires) - delay)
        call.arguments["expires"] = datetime.now(timezone.utc) + timedelta(seconds=lifetime)
    return call


def _descends_from_rival(run: Run, active: ActiveFault) -> bool:
    """Return whether a run belongs to a tick that the suite has sent without a worker, as over HTTP.

    Only an id shows that. Another client's task may have the same name and arguments.
    """
    task = sys.modules["celery"].current_task
    root_id = task.request.root_id if task else None
    own_ids = {run.task, root_id, identity.current.get()}
    return not own_ids.isdisjoint(_wait_for_rival_ids(active))


def _wait_for_rival_ids(active: ActiveFault) -> list[str]:
    """Return the ids of the suite's ticks. A task may retry before the suite has the response that names it."""
    path = pause.get_path(active.folder, RIVALS, "request")
    deadline = time.monotonic() + _MAX_NAMING
    while time.monotonic() < deadline and active.is_in_force():
        requests = read_json_lines(path, dict)
        ids: list[str] | None = requests[0]["ids"] if requests else []
        if ids is not None:
            return ids
        time.sleep(_POLL)
    return []


def _is_usual_successor(name: str, delay: float, active: ActiveFault) -> bool:
    """Return whether a task schedules its next run, as it does without an error, rather than a retry.

    A digest schedules tomorrow's in `finally`, so an exception in flight is not enough: a retry is also much sooner.
    "In an hour, after a failure" may be either. So only the first such message is a retry, and no series is hurried.
    """
    usual_delays = read_json_lines(pause.get_path(active.folder, SUCCESSORS, "request"), dict)
    usual_delay = usual_delays[0].get(name, math.inf) if usual_delays else math.inf
    if delay >= usual_delay / 2:
        return True
    if name in active.request.polling_tasks and not sys.exc_info()[1]:
        return True
    has_usual_successor = usual_delay < math.inf
    return has_usual_successor and delay > 0 and not active.add_marker(_EARLY_SUCCESSOR, name)


def _is_waiting(run: Run, active: ActiveFault) -> bool:
    """Return whether a run's retry needs its delay, because it waits for something other than the fault's end."""
    request = active.request
    tally = run.fault_tallies.get(request.token)
    if tally and tally.failures:
        return False
    is_polling = run.name in request.polling_tasks or run.name.startswith("celery.")  # such as `chord_unlock`
    precedes_fault = bool(request.site) and not active.has_marker(FAILED_RUN, 0)
    return is_polling or precedes_fault


def _compute_lifetime(expires: float | datetime | str) -> float:
    """Return the seconds until a message expires."""
    return _compute_delay(None, expires) if isinstance(expires, (datetime, str)) else expires


def _compute_delay(countdown: float | None, eta: datetime | str | None) -> float:
    """Return the seconds that a message would wait."""
    if eta and not countdown:
        times = sys.modules["celery.utils.time"]
        due = times.maybe_make_aware(times.maybe_iso8601(eta))
        countdown = due.timestamp() - time.time()
    return max(0.0, float(countdown or 0))
