"""Carry the awaiting line into the coroutines and the threads that do its work."""

from __future__ import annotations

from collections.abc import Callable
from functools import partial, wraps
from typing import Any

from celery_accounting.effects.patching import watch_before, wrap
from celery_accounting.effects.recorder import guard, trace_call
from celery_accounting.effects.trail import add_coroutine, call_with_trail


def watch_asyncio(module: Any) -> None:
    watch_loop(module.BaseEventLoop)


def watch_loop(loop_class: type) -> None:
    watch_before(loop_class, "create_task", _note_task)


def watch_anyio(module: Any) -> None:
    """Watch the function behind Starlette's `run_in_threadpool`."""
    wrap(module, "run_sync", _run_in_thread)


def watch_asgiref(module: Any) -> None:
    """Note where `async_to_sync` is called. Its coroutine may become a task in another thread."""
    make_coroutine = getattr(module.AsyncToSync, "main_wrap", None)
    if not make_coroutine:
        return

    # `wrap` would return a coroutine function, whose body runs only in that other thread.
    @wraps(make_coroutine)
    def main_wrap(*args: Any, **kwargs: Any) -> Any:
        coroutine = make_coroutine(*args, **kwargs)
        guard(add_coroutine, coroutine, trace_call())
        return coroutine

    module.AsyncToSync.main_wrap = main_wrap


def _note_task(_loop: Any, coro: object = None, *_args: Any, **_kwargs: Any) -> None:
    add_coroutine(coro, trace_call()._replace(is_detached=True))


async def _run_in_thread(run_sync: Callable[..., Any], function: Any, /, *args: Any, **kwargs: Any) -> Any:
    return await run_sync(partial(call_with_trail, trace_call(), function), *args, **kwargs)
