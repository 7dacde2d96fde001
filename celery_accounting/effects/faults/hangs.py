"""Tell whether a time limit would end a call that waits for ever."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from celery_accounting.effects.patching import watch_before, wrap
from celery_accounting.effects.recorder import RECORDER, guard
from celery_accounting.effects.runs import RUNS, Run, current_run

_POOLS_WITHOUT_LIMITS = {"celery.concurrency.solo", "celery.concurrency.thread", "celery.concurrency.eventlet"}
_POOL_WITHOUT_SOFT_LIMIT = "celery.concurrency.gevent"


def watch_pool(module: Any) -> None:
    watch_before(module.BasePool, "start", _note_pool)


def watch_tracer(module: Any) -> None:
    wrap(module, "send_prerun", _send_prerun)


def find_unlimited_run() -> Run | None:
    """Return the calling run if it has no time limit. Outside a proof nobody asks, so return None."""
    runs = RUNS.find()
    if len(runs) == 1 and runs[0].is_unlimited and RECORDER.is_version_2_wanted():
        return runs[0]
    return None


def _note_pool(pool: Any) -> None:
    RUNS.pool = pool


def _send_prerun(send: Callable[..., Any], /, **signal: Any) -> Any:
    responses = send(**signal)  # it starts the run
    guard(_note_limit, signal["task"])
    return responses


def _note_limit(task: Any) -> None:
    run = current_run.get()
    if run and RUNS.pool and not task.request.is_eager:
        run.is_unlimited = not _has_enforced_limit(task, RUNS.pool)


def _has_enforced_limit(task: Any, pool: Any) -> bool:
    pool_modules = {cls.__module__ for cls in type(pool).__mro__}
    if pool_modules & _POOLS_WITHOUT_LIMITS:
        return False
    hard_limit, soft_limit = task.request.timelimit or (None, None)
    if hard_limit or task.time_limit or pool.options.get("timeout"):
        return True
    if _POOL_WITHOUT_SOFT_LIMIT in pool_modules:
        return False
    return bool(soft_limit or task.soft_time_limit or pool.options.get("soft_timeout"))
