"""Find the application's code under a web framework: the package that creates its object, and its background tasks."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from celery_accounting.effects.integrations.sessions import forget_sessions
from celery_accounting.effects.modules import add_package
from celery_accounting.effects.origin import find_calling_module, scheduling_origin
from celery_accounting.effects.patching import watch_before, wrap
from celery_accounting.effects.recorder import locate_call


def watch_flask(module: Any) -> None:
    watch_constructor(module.Flask)
    watch_before(module.Flask, "wsgi_app", forget_sessions)


def watch_fastapi(module: Any) -> None:
    watch_constructor(module.FastAPI)


def watch_background_tasks(module: Any) -> None:
    watch_before(module.BackgroundTask, "__init__", _note_origin)
    wrap(module.BackgroundTask, "__call__", _run_background_task)


def _note_origin(task: Any, /, *_args: Any, **_kwargs: Any) -> None:
    task._accounting_origin = locate_call()


async def _run_background_task(run: Callable[..., Any], task: Any) -> Any:
    """Run a Starlette background task, which keeps the line that scheduled it as its origin."""
    outer_origin = scheduling_origin.get()
    scheduling_origin.set(getattr(task, "_accounting_origin", None))
    try:
        return await run(task)
    finally:
        # `reset` would fail for an abandoned coroutine, which is closed in another context.
        scheduling_origin.set(outer_origin)


def watch_constructor(application_class: type) -> None:
    """Count any package that instantiates this class as the application's code."""
    watch_before(application_class, "__init__", _add_calling_package)


def _add_calling_package(*_args: Any, **_kwargs: Any) -> None:
    add_package(find_calling_module(skipping=("celery_accounting.", "sentry_sdk.")))
