"""Recognise an installed application by the module that creates its Flask, FastAPI or Celery object."""

from __future__ import annotations

import sys
from types import FrameType
from typing import Any

from celery_accounting.effects.origin import add_package, get_package
from celery_accounting.effects.recorder import watch_before


def watch_flask(module: Any) -> None:
    watch_constructor(module.Flask)


def watch_fastapi(module: Any) -> None:
    watch_constructor(module.FastAPI)


def watch_constructor(application_class: type) -> None:
    watch_before(application_class, "__init__", _add_creator)


def _add_creator(*_args: Any, **_kwargs: Any) -> None:
    frame: FrameType | None = sys._getframe()
    while frame and frame.f_globals.get("__name__", "").startswith(("celery_accounting.", "sentry_sdk.")):
        frame = frame.f_back
    if frame and get_package(name := frame.f_globals.get("__name__")):
        add_package(name)
