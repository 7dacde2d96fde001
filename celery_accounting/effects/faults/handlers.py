"""Examine the application's `except` blocks: those that raise an error by accident, and those that ignore one."""

from __future__ import annotations

import ast
import re
from collections.abc import Sequence
from dis import opname
from functools import lru_cache
from pathlib import Path
from traceback import walk_tb
from types import TracebackType

from celery_accounting.effects.modules import (
    FILES_BY_LABEL,
    classify_module,
    get_module_name,
    get_package,
    is_application,
)

_MAX_CAUSES = 8  # exceptions of a chain that are examined
_REDIS_ERROR = re.compile(r"(?i)redis|valkey|\bConnectionError")
_ANY_ERROR = re.compile(r"\b(?:Base)?Exception\b")
# An `except` with one of these is a safety net. One with `KeyError` or `DoesNotExist` expects its error.
_BROAD_ERROR = re.compile(
    r"(?:Base)?Exception|(?:SQLAlchemy|DBAPI|Database|Operational|Interface|PendingRollback)?Error"
)
_ROUTINE_ERRORS = (StopIteration, StopAsyncIteration, GeneratorExit, FileNotFoundError)  # the last, in a clean-up


def locate_failed_handler(error: BaseException, site: str) -> str:
    """Return the `file:line` of the handler that raised an error, or "". Only the failed site's files count."""
    handled = _find_handled_error(error)
    catches = _list_entries(handled, site) if handled else []
    entries = _list_entries(error, site)
    if not (catches and entries):
        return ""
    _where, innermost = entries[-1]
    if _is_deliberate(innermost):
        return ""
    _where, catch = catches[0]
    line = next((where for where, entry in reversed(entries) if entry.tb_frame is catch.tb_frame), "")
    is_usual_effect = f" {line} " in f"{site} "  # every request may have it inside an `except` block
    return "" if is_usual_effect else line


def locate_hidden_failure(error: BaseException, site: str, *, is_view: bool) -> str:
    """Return the `file:line` of a handler whose own error is about to be caught by a safety net, or "".

    A handler stores `failed` inside `try: ... except Exception: log(...)`, and that write raises. The error has just
    reached the first frame of its traceback. For a view, the web framework is such a net.
    """
    entry = error.__traceback__
    handled = _find_handled_error(error)
    if entry is None or handled is None or isinstance(error, _ROUTINE_ERRORS):
        return ""
    if not _list_entries(handled, site):  # only a library was handling it
        return ""
    own_entries = [own for _where, own in _list_entries(error, site)] or [entry]
    is_leaving_with_block = _name_instruction(own_entries[-1]) == "WITH_EXCEPT_START"
    if is_leaving_with_block or _is_deliberate(own_entries[-1]):
        return ""

    handler_line = locate_failed_handler(error, site)
    caught_as = _name_catching_class(error, entry)
    if not caught_as:
        return handler_line if is_view else ""
    if not _BROAD_ERROR.fullmatch(caught_as):
        return ""
    line = handler_line or f"{classify_module(entry.tb_frame.f_globals).label}:{entry.tb_lineno}"
    return "" if f" {line} " in f"{site} " else line


def _name_catching_class(error: BaseException, entry: TracebackType) -> str:
    """Return the class by which the innermost fitting `except` around a line catches an error, or ""."""
    classes = [base.__name__ for base in type(error).__mro__]
    for body, errors, _handler in _list_handlers(entry.tb_frame.f_code.co_filename):
        names = re.findall(r"\w+", errors)
        fitting = [name for name in classes if name in names]
        if fitting and _contains_line(body, entry.tb_lineno):
            return fitting[0]
    return ""


def _is_deliberate(entry: TracebackType) -> bool:
    """Return whether a line raised on purpose, with a `raise` statement or with Celery's `retry`."""
    *_callers, (raising_frame, _line) = walk_tb(entry)
    return _name_instruction(entry) == "RAISE_VARARGS" or get_module_name(raising_frame).startswith("celery.")


def _name_instruction(entry: TracebackType) -> str:
    return opname[entry.tb_frame.f_code.co_code[entry.tb_lasti]]


def _contains_line(statements: Sequence[ast.stmt], line: int) -> bool:
    return statements[0].lineno <= line <= (statements[-1].end_lineno or 0)


def locate_failed_callback(error: BaseException, task_module: str) -> str:
    """Return the application's outermost `file:line` in an error of `on_failure` or of a receiver, or ""."""
    for frame, line in walk_tb(error.__traceback__):
        module = classify_module(frame.f_globals)
        if is_application(module, get_package(task_module)):
            return f"{module.label}:{line}"
    return ""


def find_publication_error(rejection: BaseException) -> BaseException | None:
    """Return the error that kept a retry from being published. `Task.retry` raises `Reject` in its place."""
    *_callers, (raising_frame, _line) = walk_tb(rejection.__traceback__)
    return rejection.__context__ if get_module_name(raising_frame) == "celery.app.task" else None


def locate_retry(rejection: BaseException, site: str) -> str:
    """Return the `file:line` that asked for a retry, or "". `autoretry_for` has none, so an earlier error tells."""
    error: BaseException | None = rejection
    for _depth in range(_MAX_CAUSES):
        if error is None:
            break
        if entries := _list_entries(error, site):
            return entries[0][0]
        error = error.__context__
    return ""


def _find_handled_error(error: BaseException) -> BaseException | None:
    """Return the error that was being handled. `raise ... from` only translates one, so look past it."""
    for _depth in range(_MAX_CAUSES):
        # Django raises this for a query in a broken transaction, with the error that broke it as its cause.
        is_new_error = type(error).__name__ == "TransactionManagementError"
        if is_new_error or not error.__cause__:
            return error.__context__
        error = error.__cause__
    return None


def _list_entries(error: BaseException, site: str) -> list[tuple[str, TracebackType]]:
    """Return the `file:line` and the entry of each frame in a site's files, with the innermost last."""
    labels = {path: label for label, path in FILES_BY_LABEL.copy().items() if f" {label}:" in site}
    entries = []
    entry = error.__traceback__
    while entry:
        if label := labels.get(entry.tb_frame.f_code.co_filename):
            entries.append((f"{label}:{entry.tb_lineno}", entry))
        entry = entry.tb_next
    return entries


def ignores_redis_errors(stack: Sequence[str]) -> bool:
    """Return whether a call is made under `except RedisError: pass` or the like.

    `except Exception` counts only around the call alone. Around more, it says nothing about this call.
    """
    for depth, place in enumerate(stack):
        label, _colon, line = place.rpartition(":")
        for body, errors, handler in _list_handlers(FILES_BY_LABEL.get(label, "")):
            if not _contains_line(body, int(line)):
                continue
            is_alone = depth == 0 and len(body) == 1 and not hasattr(body[0], "body")
            if _REDIS_ERROR.search(errors) or (is_alone and _ANY_ERROR.search(errors)):
                nodes = [node for statement in handler for node in ast.walk(statement)]
                return not any(isinstance(node, ast.Raise) or getattr(node, "attr", "") == "retry" for node in nodes)
    return False


@lru_cache(maxsize=64)
def _list_handlers(path: str) -> list[tuple[list[ast.stmt], str, list[ast.stmt]]]:
    """Return the guarded statements, the errors and the statements of a file's handlers, the innermost first."""
    try:
        nodes = list(ast.walk(ast.parse(Path(path).read_bytes())))
    except (OSError, SyntaxError, ValueError):
        return []
    handlers = []
    for node in reversed(nodes):
        if isinstance(node, ast.Try):
            for handler in node.handlers:
                handlers.append((node.body, ast.unparse(handler.type) if handler.type else "Exception", handler.body))
        elif isinstance(node, ast.With):
            handlers += [(node.body, item, []) for item in map(ast.unparse, node.items) if "suppress(" in item]
    return handlers
