"""Find the line at which an `except` or `finally` block raised an error by accident."""

from __future__ import annotations

import os
import re
from collections.abc import Collection
from dis import opname
from traceback import walk_tb
from types import TracebackType

from celery_accounting.effects.modules import get_module_name

_SOURCE_FILE = re.compile(r"(\S+):\d+")
_MAX_CAUSES = 8  # exceptions of a chain that are examined


def locate_failed_handler(error: BaseException, site: str) -> str:
    """Return the `file:line` that raised an error while another was handled, or "". Only a site's files count."""
    files = _SOURCE_FILE.findall(site)
    handled = _find_handled_error(error)
    entries = _list_entries(error, files)
    if not (handled and entries and _list_entries(handled, files)):
        return ""
    where, entry = entries[-1]
    *_callers, (raising_frame, _line) = walk_tb(entry)
    is_raise_statement = opname[entry.tb_frame.f_code.co_code[entry.tb_lasti]] == "RAISE_VARARGS"
    is_last_retry = get_module_name(raising_frame).startswith("celery.")
    return "" if is_raise_statement or is_last_retry else where


def _find_handled_error(error: BaseException) -> BaseException | None:
    """Return the error that was being handled. `raise ... from` only translates one, so look past it."""
    for _depth in range(_MAX_CAUSES):
        if not error.__cause__:
            return error.__context__
        error = error.__cause__
    return None


def _list_entries(error: BaseException, files: Collection[str]) -> list[tuple[str, TracebackType]]:
    """Return the entries of an error's traceback that are in some files, with the innermost last."""
    entries = []
    entry = error.__traceback__
    while entry:
        path = "/" + entry.tb_frame.f_code.co_filename.replace(os.sep, "/")
        if file := next((file for file in files if path.endswith(f"/{file}")), None):
            entries.append((f"{file}:{entry.tb_lineno}", entry))
        entry = entry.tb_next
    return entries
