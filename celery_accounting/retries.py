"""Find the longest delay with which a task retries, from its options and its source code."""

from __future__ import annotations

import ast
import inspect
import textwrap
from collections.abc import Iterator, Mapping
from typing import Any

_BACKOFF_MAX = 600  # seconds: Celery's default `retry_backoff_max`
_MAX_DOUBLINGS = 64


def find_retry_delay(task: Any) -> float | None:
    """Return the longest known delay in seconds; None if the task is not known to retry after a fixed one."""
    delays = [task.default_retry_delay] if getattr(task, "retry_on_worker_lost", False) else []
    try:
        delays += _list_explicit_delays(task)
        if getattr(task, "autoretry_for", None):
            delays.append(_compute_autoretry_delay(task))
    except (AttributeError, TypeError, ValueError):  # a task class of the application's own
        delays.append(task.default_retry_delay)
    return max((float(delay) for delay in delays if isinstance(delay, (int, float))), default=None)


def _compute_autoretry_delay(task: Any) -> object:
    options = getattr(task, "retry_kwargs", None) or {}
    if not (backoff := float(getattr(task, "retry_backoff", 0) or 0)):
        return options.get("countdown", task.default_retry_delay)
    retries = options.get("max_retries", task.max_retries)
    doublings = _MAX_DOUBLINGS if retries is None else min(int(retries) - 1, _MAX_DOUBLINGS)
    return min(max(1.0, backoff) * 2**doublings, float(getattr(task, "retry_backoff_max", _BACKOFF_MAX)))


def _list_explicit_delays(task: Any) -> Iterator[object]:
    """Yield the delay of each `.retry(…)` call in the task's body, or None for one that is computed at run time."""
    function = inspect.unwrap(getattr(task, "_orig_run", task.run))
    if "retry" not in getattr(getattr(function, "__code__", None), "co_names", ()):
        return
    try:
        tree = ast.parse(textwrap.dedent(inspect.getsource(function)))
    except (OSError, TypeError, SyntaxError):
        yield task.default_retry_delay
        return
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr == "retry":
            arguments = {keyword.arg: keyword.value for keyword in node.keywords}
            if "countdown" in arguments:
                yield _evaluate(arguments["countdown"], function.__globals__)
            elif "eta" not in arguments:
                yield task.default_retry_delay


def _evaluate(node: ast.expr, variables: Mapping[str, Any]) -> float | None:
    """Return the value of a sum or product of numbers and module constants. No code of the application runs."""
    if isinstance(node, ast.BinOp) and isinstance(node.op, (ast.Add, ast.Mult)):
        left, right = _evaluate(node.left, variables), _evaluate(node.right, variables)
        if left is None or right is None:
            return None
        return left + right if isinstance(node.op, ast.Add) else left * right
    value = variables.get(node.id) if isinstance(node, ast.Name) else getattr(node, "value", None)
    return value if isinstance(value, (int, float)) else None
