"""Remember the databases and Redis servers that have answered a task, for `Effect.follows_query` and ANY_READ.

A store is any hashable value that is equal for all the connections to one of them.
"""

from __future__ import annotations

import re
from collections.abc import Hashable

from celery_accounting.effects.origin import find_origin
from celery_accounting.effects.runs import Run, current_run

_TABLE_USE = re.compile(r"\b(?:from|into|update)\s+(?!\s|pg_|sqlite_|information_schema)", re.IGNORECASE)
# An `INSERT` without a query. It counts as a read only if it adds nothing; see `note_vain_write`.
_BLIND_INSERT = re.compile(r"\s*insert\b(?!.*\bselect\b)", re.IGNORECASE | re.DOTALL)


def has_queried(store: Hashable) -> bool:
    """Return whether a store has already answered the running task."""
    run = current_run.get()
    return run is not None and store in run.queried_stores


def note_query(store: Hashable, *, is_read: bool) -> None:
    """Note that a store has answered, unless Celery or a signal's receiver asked: their errors stop no task."""
    run = current_run.get()
    if not run:
        return
    is_news = store not in run.queried_stores or (is_read and not run.has_read)
    if is_news and is_own_call(run):
        run.queried_stores.add(store)
        run.has_read |= is_read


def note_vain_write() -> None:
    """Count a write that fails or changes no row as a read: a unique key may show that the work is already done."""
    run = current_run.get()
    if run and not run.has_read:
        run.has_read = is_own_call(run)


def is_own_call(run: Run) -> bool:
    """Return whether the task itself makes the current call, and not Celery, an import or a signal's receiver."""
    origin = find_origin(run)
    return not (origin.is_private or origin.is_background or origin.is_canvas or origin.trail.is_in_receiver)


def note_statement(store: Hashable, text: object) -> None:
    """Note a successful statement, if it names one of the application's tables.

    An ORM sends others, such as `BEGIN` or `SELECT version()`, as part of the task's very first write.
    """
    run = current_run.get()
    if not run or (run.has_read and store in run.queried_stores):
        return
    if isinstance(text, bytes):
        text = text.decode(errors="replace")
    if _TABLE_USE.search(str(text)):
        note_query(store, is_read=not _BLIND_INSERT.match(str(text)))
