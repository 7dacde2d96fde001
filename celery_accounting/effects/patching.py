"""Wrap a library's functions and classes, so that their calls are recorded."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from inspect import iscoroutinefunction
from typing import Any, TypeVar

from celery_accounting.effects.recorder import RECORDER, Intent, guard, in_watched_call

_Result = TypeVar("_Result")

_watched_classes: dict[tuple[type, type], type] = {}


def watch_call(owner: Any, name: str, describe: Callable[..., Intent | None]) -> None:
    """Record each call of a method as an operation.

    `describe` receives the call's arguments, and returns None if the call has no effect.
    """

    def call(original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        intent = guard(describe, *args, **kwargs)
        return call_watched(intent, original, *args, **kwargs)

    async def call_async(original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        intent = guard(describe, *args, **kwargs)
        operation = RECORDER.begin(intent)
        was_in_watched_call = in_watched_call.get()
        in_watched_call.set(True)
        try:
            result = await original(*args, **kwargs)
        except BaseException as exc:
            if operation:
                operation.end(error=exc)
            raise
        finally:
            # `reset` would fail for an abandoned coroutine, which is closed in another context.
            in_watched_call.set(was_in_watched_call)
        if operation:
            operation.end(result)
        return result

    wrapper = call_async if iscoroutinefunction(getattr(owner, name)) else call
    wrap(owner, name, wrapper)


def watch_before(owner: Any, name: str, observe: Callable[..., Intent | None]) -> None:
    """Pass each call's arguments to `observe` first, and record the operation that it returns, if any."""

    def call(original: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
        if intent := guard(observe, *args, **kwargs):
            RECORDER.record(intent)
        return original(*args, **kwargs)

    wrap(owner, name, call)


def ignore_call(owner: Any, name: str) -> None:
    """Declare that a method has no effect, so that its use of a socket is not reported as unseen."""
    watch_call(owner, name, lambda *_args, **_kwargs: None)


def call_watched(intent: Intent | None, function: Callable[..., _Result], /, *args: Any, **kwargs: Any) -> _Result:
    """Call a library's function between the start and end records of its operation.

    Without an intent nothing is recorded. Either way, the sockets and drivers that the function
    uses are not reported as unseen.
    """
    operation = RECORDER.begin(intent)
    token = in_watched_call.set(True)
    try:
        result = function(*args, **kwargs)
    except BaseException as exc:
        if operation:
            operation.end(error=exc)
        raise
    finally:
        in_watched_call.reset(token)
    if operation:
        operation.end(result)
    return result


def wrap(owner: Any, name: str, wrapper: Callable[..., Any]) -> None:
    """Make `owner.name(*args)` call `wrapper(original, *args)`, unless it does so already."""
    original = getattr(owner, name)
    if getattr(original, "_celery_accounting", None) is wrapper:
        return

    def call(*args: Any, **kwargs: Any) -> Any:
        return wrapper(original, *args, **kwargs)

    async def call_async(*args: Any, **kwargs: Any) -> Any:
        return await wrapper(original, *args, **kwargs)

    replacement: Any = call_async if iscoroutinefunction(original) else call
    replacement = wraps(original)(replacement)
    replacement._celery_accounting = wrapper
    setattr(owner, name, replacement)


def make_watched_class(factory: Any, watcher: Any) -> Any:
    """Return a subclass of `factory`, with the same name, whose calls pass through `watcher`.

    `factory` is a driver's C class or the application's subclass of it. Methods resolve in the
    order: the application's class, the watcher, the C class.
    """
    if issubclass(factory, watcher):
        return factory
    key = (factory, watcher)
    if key not in _watched_classes:
        is_c_class = issubclass(watcher, factory)
        bases = (watcher,) if is_c_class else (factory, watcher)
        _watched_classes[key] = type(factory.__name__, bases, {"__module__": factory.__module__})
    return _watched_classes[key]
