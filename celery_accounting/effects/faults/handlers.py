"""Find the line at which an `except` or `finally` block raised an error by accident."""

from __future__ import annotations

from dis import opname
from traceback import walk_tb
from types import TracebackType

from celery_accounting.effects.modules import FILES_BY_LABEL, get_module_name

_MAX_CAUSES = 8  # exceptions of a chain that are examined


def locate_failed_handler(error: BaseException, site: str) -> str:
    """Return the `file:line` of the handler that raised an error, or "". Only the failed site's files count."""
    handled = _find_handled_error(error)
    catches = _list_entries(handled, site) if handled else []
    entries = _list_entries(error, site)
    if not (catches and entries):
        return ""
    _where, innermost = entries[-1]
    *_callers, (raising_frame, _line) = walk_tb(innermost)
    is_raise_statement = opname[innermost.tb_frame.f_code.co_code[innermost.tb_lasti]] == "RAISE_VARARGS"
    is_last_retry = get_module_name(raising_frame).startswith("celery.")
    if is_raise_statement or is_last_retry:
        return ""
    _where, catch = catches[0]
    line = next((where for where, entry in reversed(entries) if entry.tb_frame is catch.tb_frame), "")
    is_usual_effect = f" {line} " in f"{site} "  # every request may have it inside an `except` block
    return "" if is_usual_effect else line


def _find_handled_error(error: BaseException) -> BaseException | None:
    """Return the error that was being handled. `raise ... from` only translates one, so look past it."""
    for _depth in range(_MAX_CAUSES):
        if not error.__cause__:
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
