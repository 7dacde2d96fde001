"""Give a thread the run of the task that starts it, or that submits work to it."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from celery_accounting.effects.recorder import replace, watch_before
from celery_accounting.effects.runs import THREAD_RUN, current_run, get_thread_run


def watch_threads(module: Any) -> None:
    watch_before(module.Thread, "start", _inherit_run)


def watch_executor(module: Any) -> None:
    replace(module.ThreadPoolExecutor, "submit", _submit)


def _inherit_run(thread: Any) -> None:
    if run := current_run.get() or get_thread_run():
        setattr(thread, THREAD_RUN, run)


def _submit(submit: Callable[..., Any], executor: Any, /, *args: Any, **kwargs: Any) -> Any:
    if not args or not (run := current_run.get()):
        return submit(executor, *args, **kwargs)

    def work(*its_args: Any, **its_kwargs: Any) -> Any:
        token = current_run.set(run)
        try:
            return args[0](*its_args, **its_kwargs)
        finally:
            current_run.reset(token)

    return submit(executor, work, *args[1:], **kwargs)
