"""Find the longest delay with which a task retries, from its options and its source code."""

from __future__ import annotations

import ast
import inspect
import operator
import textwrap
from collections.abc import Callable, Iterator, Mapping
from typing import Any

_BACKOFF_MAX = 600  # seconds: Celery's default `retry_backoff_max`
_MAX_DOUBLINGS = 64
_MAX_DELAY = 1e9  # seconds; a longer one is as good as unknown
_OPERATORS: Mapping[type, Callable[[float, float], float]] = {
    ast.Add: operator.add,
    ast.Mult: operator.mul,
    ast.Pow: operator.pow,
}


def describe_retries(task: Any) -> dict[str, Any]:
    """Return the longest known delay in seconds, or None, and whether another one is only known at run time."""
    delays = [task.default_retry_delay] if getattr(task, "retry_on_worker_lost", False) else []
    try:
        delays += _list_explicit_delays(task)
        if getattr(task, "autoretry_for", None):
            delays.append(_compute_autoretry_delay(task))
    except (AttributeError, TypeError, ValueError, ArithmeticError, RecursionError):  # a task class of its own
        delays.append(None)
    known = [float(delay) for delay in delays if isinstance(delay, (int, float)) and delay < _MAX_DELAY]
    return {"retry_delay": max(known, default=None), "has_computed_delay": len(known) < len(delays)}


def _compute_autoretry_delay(task: Any) -> object:
    options = getattr(task, "retry_kwargs", None) or {}
    if not (backoff := float(getattr(task, "retry_backoff", 0) or 0)):
        return options.get("countdown", task.default_retry_delay)
    retries = options.get("max_retries", task.max_retries)
    doublings = _MAX_DOUBLINGS if retries is None else min(int(retries) - 1, _MAX_DOUBLINGS)
    return min(max(1.0, backoff) * 2**doublings, float(getattr(task, "retry_backoff_max", _BACKOFF_MAX)))


def _list_explicit_delays(task: Any) -> Iterator[object]:
    """Yield the longest delay of each `.retry(…)` call in the task's body, or None if the source does not give it."""
    function = inspect.unwrap(getattr(task, "_orig_run", task.run))
    if "retry" not in getattr(getattr(function, "__code__", None), "co_names", ()):
        return
    try:
        tree = ast.parse(textwrap.dedent(inspect.getsource(function)))
    except (OSError, SyntaxError):
        yield None
        return
    local_names = function.__code__.co_varnames
    constants = {name: value for name, value in function.__globals__.items() if name not in local_names}
    for node in ast.walk(tree):
        if isinstance(node, ast.Call) and isinstance(node.func, ast.Attribute) and node.func.attr == "retry":
            arguments = {keyword.arg: keyword.value for keyword in node.keywords}
            if "countdown" in arguments:
                limit = (
                    _evaluate(arguments["max_retries"], constants) if "max_retries" in arguments else task.max_retries
                )
                last_attempt = _MAX_DOUBLINGS if limit is None else limit - 1
                yield _evaluate(arguments["countdown"], {**constants, "request.retries": last_attempt})
            else:
                yield None if "eta" in arguments or None in arguments else task.default_retry_delay


def _evaluate(node: ast.expr, variables: Mapping[str, Any]) -> float | None:
    """Return an upper bound of arithmetic on constants and `request.retries`. No code of the application runs."""
    if isinstance(node, ast.BinOp) and type(node.op) in _OPERATORS:
        left = _evaluate(node.left, variables)
        right = _evaluate(node.right, variables)
        return None if left is None or right is None else _OPERATORS[type(node.op)](left, right)
    if isinstance(node, ast.Call) and ast.unparse(node.func) == "min":
        bounds = (_evaluate(argument, variables) for argument in node.args)
        return min((bound for bound in bounds if bound is not None), default=None)
    if isinstance(node, ast.Constant):
        value: object = node.value
    else:
        name = ast.unparse(node)
        value = variables.get("request.retries" if name.endswith(".request.retries") else name)
    return float(value) if isinstance(value, (int, float)) else None
