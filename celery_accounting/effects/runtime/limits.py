"""Know what ends a call that gets no answer, and expire a task's time limit without waiting for it.

The call leaves a marker, and the worker's main process has its pool enforce the limit. So the signals, the handlers
and the acknowledgement are Celery's own.
"""

from __future__ import annotations

import sys
import time
from collections.abc import Callable, Iterator
from contextvars import copy_context
from functools import partial
from typing import Any

from celery_accounting.effects.grace import GRACE
from celery_accounting.effects.injection import ActiveFault, Injection
from celery_accounting.effects.modules import get_package
from celery_accounting.effects.patching import watch_before, wrap
from celery_accounting.effects.record import CALLBACK_RUN, WORKER_LOST_RUN, Effect
from celery_accounting.effects.recorder import RECORDER, guard
from celery_accounting.effects.runs import RUNS, Run, current_run
from celery_accounting.faults import Fault, FaultEventKind

_SOFT = "soft"  # these two also name markers
_HARD = "hard"
_POOLS_WITHOUT_LIMITS = {"celery.concurrency.solo", "celery.concurrency.thread", "celery.concurrency.eventlet"}
_GEVENT = "celery.concurrency.gevent"  # it has no soft limit
_PREFORK = "celery.concurrency.prefork"
_POLL = 0.02  # seconds
_MAX_GRACE = 0.5  # seconds from SIGTERM to SIGKILL, with the time spent on recording. See the module `grace`
_MAX_UNWINDING = 10.0  # seconds that a greenlet gets to end


def watch_pool(module: Any) -> None:
    watch_before(module.BasePool, "start", _note_pool)
    wrap(module.BasePool, "apply_async", _apply_task)


def watch_tracer(module: Any) -> None:
    wrap(module, "send_prerun", _send_prerun)


def find_limit(timeout: float | None) -> str:
    """Return the limit that ends the calling code's wait before its own timeout does: `soft`, `hard` or ""."""
    limits = _get_limits()
    if not limits:
        return ""
    first = min(limits, key=limits.__getitem__)
    return first if timeout is None or timeout >= limits[first] else ""


def describe_wait(effect: Effect, timeout: float | None) -> Effect:
    """Add to a mail or an HTTP call how its wait for the answer can end."""
    limit = find_limit(timeout)
    can_hang = timeout is None and limit != _SOFT and _get_limits() is not None
    if limit:
        return effect._replace(can_hang=can_hang, extra_faults=(Fault.TIME_LIMIT,))
    return effect._replace(can_hang=can_hang, extra_faults=() if timeout is None else (Fault.HANG_UP,))


def ends_in_timeout(injection: Injection, timeout: float | None) -> bool:
    """Return whether a call whose answer is lost gets its own timeout, rather than a closed connection."""
    return injection.fault is not Fault.HANG_UP and timeout is not None and not find_limit(timeout)


def wait_for_limit(injection: Injection, timeout: float | None) -> None:
    """Block until the pool interrupts the task, if the fault asks for that."""
    for seconds in request_limit(injection, timeout):
        time.sleep(seconds)


def request_limit(injection: Injection, timeout: float | None) -> Iterator[float]:
    """Ask for a run's next limit to expire, and yield the seconds to sleep until it has."""
    run = injection.run
    limit = find_limit(timeout)
    active = RECORDER.read_fault()
    if injection.fault is not Fault.TIME_LIMIT or not (limit and active and run.limits):
        return
    elapsed = run.limits.pop(limit)
    run.limits = {name: seconds - elapsed for name, seconds in run.limits.items()}
    injection.end_operation()
    active.log(FaultEventKind.LIMIT_REACHED, RECORDER.process, detail=limit)
    GRACE.is_due = limit == _HARD
    active.add_marker(limit, run.task)
    while active.has_marker(limit, run.task) and active.is_in_force():
        yield _POLL
    yield _POLL  # the signal may still be on its way


def _get_limits() -> dict[str, float] | None:
    runs = RUNS.find()
    return runs[0].limits if len(runs) == 1 else None


def _note_pool(pool: Any) -> None:
    RUNS.pool = pool


def _send_prerun(send: Callable[..., Any], /, **signal: Any) -> Any:
    responses = send(**signal)  # it starts the run
    guard(_note_limits, signal["task"])
    return responses


def _note_limits(task: Any) -> None:
    run = current_run.get()
    if not (run and RUNS.pool) or task.request.is_eager:
        return
    pool_modules = {cls.__module__ for cls in type(RUNS.pool).__mro__}
    hard_limit, soft_limit = task.request.timelimit or (None, None)
    limits = {}
    if not pool_modules & _POOLS_WITHOUT_LIMITS:
        if _GEVENT not in pool_modules:
            limits[_SOFT] = soft_limit or task.soft_time_limit or RUNS.pool.options.get("soft_timeout")
        limits[_HARD] = hard_limit or task.time_limit or RUNS.pool.options.get("timeout")
    run.limits = {name: float(seconds) for name, seconds in limits.items() if seconds}
    active = RECORDER.read_fault()
    if active and active.request.fault is Fault.TIME_LIMIT and _PREFORK in pool_modules:
        GRACE.watch_sigterm()


def _apply_task(apply: Callable[..., Any], pool: Any, /, *args: Any, **options: Any) -> Any:
    """Give a task to the pool, and record its handlers. While a time limit is requested, watch for its marker."""
    active = guard(RECORDER.read_fault)
    request = getattr(options.get("timeout_callback"), "__self__", None)
    if not (active and request and active.request.fault is Fault.TIME_LIMIT):
        if request and guard(RECORDER.is_in_proof):
            options |= _record_handlers(request, WORKER_LOST_RUN, options)
        return apply(pool, *args, **options)
    options |= _record_handlers(request, CALLBACK_RUN, options)
    job = apply(pool, *args, **options)
    if job is not None:
        guard(_poll_markers, active, str(request.id), job, options.get("timeout"))
    return job


def _record_handlers(request: Any, run_id: str, options: dict[str, Any]) -> dict[str, Any]:
    """Return the pool's callbacks for a failure, each wrapped so that it has a run with this id."""
    names = [name for name in ("timeout_callback", "error_callback") if options.get(name)]
    return {name: partial(copy_context().run, _call_handlers, request, run_id, options[name]) for name in names}


def _call_handlers(request: Any, run_id: str, callback: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    """Record what `on_timeout`, `on_failure` or an errback does in the main process as the task's."""
    run = Run(str(request.id), request.type, get_package(type(request.task).__module__))
    run.id = run_id
    current_run.set(run)
    return callback(*args, **kwargs)


def _poll_markers(active: ActiveFault, task_id: str, job: Any, hard_limit: float | None) -> None:
    if not hasattr(job, "ready") or job.ready() or not active.is_in_force():
        return
    is_accepted = getattr(job, "_worker_pid", True)  # the pool may not know yet which process has the task
    for limit in (_SOFT, _HARD):
        if is_accepted and active.has_marker(limit, task_id):
            _enforce_limit(job, limit, hard_limit)
            active.remove_marker(limit, task_id)
            active.log(FaultEventKind.LIMIT_ENFORCED, RECORDER.process, detail=limit)
    RUNS.worker.timer.call_after(_POLL, _poll_markers, (active, task_id, job, hard_limit))


def _enforce_limit(job: Any, limit: str, hard_limit: float | None) -> None:
    if hasattr(job, "gr_frame"):  # a greenlet
        job.kill(sys.modules["gevent"].Timeout(hard_limit or RUNS.pool.timeout), timeout=_MAX_UNWINDING)
        return
    processes = RUNS.pool._pool
    handler = processes.TimeoutHandler(processes._pool, {}, None, None)
    if limit == _SOFT:
        handler.on_soft_timeout(job)
    else:
        watch_before(handler, "_trywaitkill", _terminate)
        handler.on_hard_timeout(job)


def _terminate(process: Any) -> None:
    process.terminate()
    time.sleep(_MAX_GRACE)
