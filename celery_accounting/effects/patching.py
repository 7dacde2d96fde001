"""Wrap a library's functions and classes, so that their calls are recorded."""

from __future__ import annotations

from collections.abc import Callable
from functools import wraps
from inspect import CO_VARARGS, CO_VARKEYWORDS, iscoroutinefunction
from itertools import islice
from types import CodeType, FunctionType
from typing import Any, TypeVar

from celery_accounting.effects.recorder import RECORDER, Intent, current_injection, guard, in_watched_call

_Result = TypeVar("_Result")

_FORWARDER = """
def bind(_accounting_wrapper, _accounting_original):
    {define} call({parameters}):
        return {wait} _accounting_wrapper(_accounting_original, {arguments})
    return call
"""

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
        outer_injection = current_injection.get()
        if operation:
            current_injection.set(operation.injection)
        try:
            result = await original(*args, **kwargs)
        except BaseException as exc:
            if operation:
                operation.end(error=exc)
            raise
        finally:
            # `reset` would fail for an abandoned coroutine, which is closed in another context.
            in_watched_call.set(was_in_watched_call)
            current_injection.set(outer_injection)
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
    injection_token = current_injection.set(operation.injection if operation else current_injection.get())
    try:
        result = function(*args, **kwargs)
    except BaseException as exc:
        if operation:
            operation.end(error=exc)
        raise
    finally:
        in_watched_call.reset(token)
        current_injection.reset(injection_token)
    if operation:
        operation.end(result)
    return result


def wrap(owner: Any, name: str, wrapper: Callable[..., Any]) -> None:
    """Make `owner.name(*args)` call `wrapper(original, *args)`, unless it does so already.

    For a Python function, `wrapper` receives by position every argument that can be passed so, defaults included.
    """
    original = getattr(owner, name)
    if getattr(original, "_celery_accounting", None) is wrapper:
        return
    replacement: Any = wraps(original)(_make_forwarder(original, wrapper))
    replacement._celery_accounting = wrapper
    setattr(owner, name, replacement)


def _make_forwarder(original: Any, wrapper: Callable[..., Any]) -> Any:
    """Return a function that has the parameters of `original`, and passes them to `wrapper`.

    `functools.wraps` is not enough: SQLAlchemy, for example, reads a constructor's code to see which options it takes.
    """
    is_python = type(original) is FunctionType
    is_async = iscoroutinefunction(original)
    parameters = arguments = ["*args", "**kwargs"]
    if is_python:
        parameters, arguments = _list_parameters(original.__code__)
    source = _FORWARDER.format(
        define="async def" if is_async else "def",
        wait="await" if is_async else "",
        parameters=", ".join(parameters),
        arguments=", ".join(arguments),
    )
    namespace: dict[str, Any] = {}
    # With this module's globals, `origin` recognises the function's frames as the agent's.
    exec(compile(source, "<celery_accounting>", "exec"), globals(), namespace)  # noqa: S102 - only parameters' names
    forwarder = namespace["bind"](wrapper, original)
    if is_python:
        forwarder.__defaults__ = original.__defaults__
        forwarder.__kwdefaults__ = original.__kwdefaults__
    return forwarder


def _list_parameters(code: CodeType) -> tuple[list[str], list[str]]:
    """Return a function's parameters as its `def` has them, and as the arguments of a call that passes them on."""
    names = iter(code.co_varnames)
    positional = list(islice(names, code.co_argcount))
    keyword_only = list(islice(names, code.co_kwonlyargcount))
    other_positional = [f"*{next(names)}"] if code.co_flags & CO_VARARGS else []
    other_keywords = [f"**{next(names)}"] if code.co_flags & CO_VARKEYWORDS else []

    parameters = positional + other_positional
    if code.co_posonlyargcount:
        parameters.insert(code.co_posonlyargcount, "/")
    if keyword_only and not other_positional:
        parameters.append("*")
    parameters += keyword_only + other_keywords
    keywords = [f"{name}={name}" for name in keyword_only]
    return parameters, positional + other_positional + keywords + other_keywords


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
        namespace = {name: getattr(factory, name) for name in ("__module__", "__qualname__", "__doc__")}
        _watched_classes[key] = type(factory.__name__, bases, namespace)
    return _watched_classes[key]
