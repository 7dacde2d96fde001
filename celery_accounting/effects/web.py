"""Find the application's code under a web framework: the package that creates its object, and its background tasks."""

from __future__ import annotations

import sys
from collections.abc import Callable
from types import FrameType
from typing import Any

from celery_accounting.effects.origin import add_package, get_package, scheduling_origin
from celery_accounting.effects.recorder import locate, replace, watch_before


def watch_flask(module: Any) -> None:
    watch_constructor(module.Flask)


def watch_fastapi(module: Any) -> None:
    watch_constructor(module.FastAPI)


def watch_background_tasks(module: Any) -> None:
    watch_before(module.BackgroundTask, "__init__", _note_origin)
    replace(module.BackgroundTask, "__call__", _run_background_task)


def _note_origin(task: Any, /, *_args: Any, **_kwargs: Any) -> None:
    task._accounting_origin = locate()


async def _run_background_task(run: Callable[..., Any], task: Any) -> Any:
    token = scheduling_origin.set(getattr(task, "_accounting_origin", None))
    try:
        return await run(task)
    finally:
        scheduling_origin.reset(token)


def watch_constructor(application_class: type) -> None:
    watch_before(application_class, "__init__", _add_creator)


def _add_creator(*_args: Any, **_kwargs: Any) -> None:
    frame: FrameType | None = sys._getframe()
    while frame and frame.f_globals.get("__name__", "").startswith(("celery_accounting.", "sentry_sdk.")):
        frame = frame.f_back
    if frame and get_package(name := frame.f_globals.get("__name__")):
        add_package(name)
