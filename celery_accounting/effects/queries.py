"""Remember the databases and Redis servers that have answered a task, for `Effect.follows_query`.

A store is any hashable value that is equal for all the connections to one of them.
"""

from __future__ import annotations

import re
from collections.abc import Hashable

from celery_accounting.effects.origin import find_origin
from celery_accounting.effects.runs import Run, current_run

_TABLE_USE = re.compile(r"\b(?:from|into|update)\s+(?!\s|pg_|sqlite_|information_schema)", re.IGNORECASE)


def has_queried(store: Hashable) -> bool:
    """Return whether a store has already answered the running task."""
    run = current_run.get()
    return run is not None and store in run.queried_stores


def note_query(store: Hashable) -> None:
    """Note that a store has answered, unless Celery or a signal's receiver asked: their errors stop no task."""
    run = current_run.get()
    if run and store not in run.queried_stores and is_own_call(run):
        run.queried_stores.add(store)


def is_own_call(run: Run) -> bool:
    """Return whether the task itself makes the current call, and not Celery, an import or a signal's receiver."""
    origin = find_origin(run)
    return not (origin.is_private or origin.is_background or origin.is_canvas or origin.trail.is_in_receiver)


def note_statement(store: Hashable, text: object) -> None:
    """Note a successful statement, if it names one of the application's tables.

    An ORM sends others, such as `BEGIN` or `SELECT version()`, as part of the task's very first write.
    """
    run = current_run.get()
    if not run or store in run.queried_stores:
        return
    if isinstance(text, bytes):
        text = text.decode(errors="replace")
    if _TABLE_USE.search(str(text)):
        note_query(store)
