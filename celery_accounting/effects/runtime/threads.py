"""Give a thread the run of the task that starts it, or that submits work to it."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial
from typing import Any

from celery_accounting.effects.injection import call_marked, marked_request
from celery_accounting.effects.modules import classify_module, is_application
from celery_accounting.effects.origin import find_calling_frame
from celery_accounting.effects.patching import watch_before, wrap
from celery_accounting.effects.recorder import trace_call
from celery_accounting.effects.runs import THREAD_RUN, current_run, get_thread_run
from celery_accounting.effects.trail import add_thread, call_with_trail


def watch_threads(module: Any) -> None:
    watch_before(module.Thread, "start", _inherit_run)


def watch_executor(module: Any) -> None:
    wrap(module.ThreadPoolExecutor, "submit", _submit)


def watch_asgiref_executor(module: Any) -> None:
    wrap(module.CurrentThreadExecutor, "submit", _submit)


def _inherit_run(thread: Any) -> None:
    """Mark a new thread with the run, or the proof's web request, that is starting it."""
    run = current_run.get() or get_thread_run()
    if run:
        setattr(thread, THREAD_RUN, run)
        add_thread(thread, trace_call())
    tally = marked_request.get()
    # A thread that a library starts may belong to a pool, and go on to serve other requests.
    if tally and is_application(classify_module(find_calling_frame().f_globals), ""):
        thread.run = partial(call_marked, tally, thread.run)


def _submit(submit: Callable[..., Any], executor: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Submit a function to a thread pool, so that its effects have the current run and the submitting line."""
    run = current_run.get()
    pickles_work = any(cls.__name__ == "InterpreterPoolExecutor" for cls in type(executor).__mro__)
    if not args or pickles_work:
        return submit(executor, *args, **kwargs)
    function, *function_args = args
    function = partial(call_with_trail, trace_call(), function)
    if tally := marked_request.get():
        function = partial(call_marked, tally, function)
    if not run:
        return submit(executor, function, *function_args, **kwargs)

    def work(*call_args: Any, **call_kwargs: Any) -> Any:
        token = current_run.set(run)
        try:
            return function(*call_args, **call_kwargs)
        finally:
            current_run.reset(token)

    return submit(executor, work, *function_args, **kwargs)
