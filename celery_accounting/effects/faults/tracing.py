"""Watch the exceptions of a run that has reached an injected error, to find a handler that fails and hides that.

`except Exception: log(...)` around a handler leaves no effect and no result, so only Python's trace hook can see it.
The hook lasts from the failing call to the end of that run, and follows no lines.
"""

from __future__ import annotations

import sys
from collections.abc import Callable
from traceback import walk_stack
from types import FrameType
from typing import Any

from celery_accounting.effects.injection import marked_request
from celery_accounting.effects.modules import KNOWN_MODULES, classify_module, is_application
from celery_accounting.effects.runs import RUNS, Run, current_run


class ExceptionTracer:
    """Reports each exception that reaches the application's code, in one run or in the proof's own web request."""

    def __init__(self, run: Run, report: Callable[[BaseException], object]) -> None:
        self._run = run
        self._request = marked_request.get()
        self._report = report

    def start(self) -> None:
        """Trace the calling thread, unless the hook is in use, as by a debugger or a coverage tool."""
        if sys.gettrace():
            return
        for frame, _line in walk_stack(sys._getframe()):
            frame.f_trace = self._choose_hook(frame)
        sys.settrace(self._on_call)

    def _on_call(self, frame: FrameType, _event: str, _argument: object) -> Callable[..., Any] | None:
        if self._has_ended():
            sys.settrace(None)
            return None
        return self._choose_hook(frame)

    def _has_ended(self) -> bool:
        if self._run.task:
            return self._run not in RUNS.running
        return marked_request.get() is not self._request

    def _choose_hook(self, frame: FrameType) -> Callable[..., Any] | None:
        """Return the hook for a frame of the application; None for a library's."""
        namespace = frame.f_globals
        module = KNOWN_MODULES.get(namespace.get("__file__")) or classify_module(namespace)
        if not is_application(module, self._run.package):
            return None
        frame.f_trace_lines = False
        return self._on_event

    def _on_event(self, _frame: FrameType, event: str, argument: Any) -> Callable[..., Any]:
        is_other_task = current_run.get() not in (None, self._run)  # greenlets share their thread's hook
        if event == "exception" and not is_other_task:
            _class, error, traceback = argument
            self._report(error.with_traceback(traceback))
        return self._on_event
