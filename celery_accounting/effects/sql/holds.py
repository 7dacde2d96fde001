"""Describe the statements before which `--overlaps` may hold a run, although they are no effects."""

from __future__ import annotations

import os
import re
from collections.abc import Hashable

from celery_accounting import pause
from celery_accounting.effects.queries import has_queried
from celery_accounting.effects.record import AFTER_UNLOCK, QUERY_PREFIX, Action, EffectKind
from celery_accounting.effects.recorder import RECORDER, Intent
from celery_accounting.effects.runs import Run, current_run
from celery_accounting.effects.sql.statements import find_queried_table

_LOCK_ATTEMPT = re.compile(r"(?i)\b(?:skip\s+locked|nowait|pg_try_advisory\w+|get_lock)\b")
_LOCK_UNTIL_COMMIT = re.compile(r"(?i)\bfor\s+(?:no\s+key\s+)?update\b|advisory_xact_lock")


class RowLocks:
    """The locks of one connection. A loop that selects its rows `FOR UPDATE` loses them all at its first commit."""

    def __init__(self) -> None:
        self._holder: Run | None = None
        self._former_holder: Run | None = None

    def describe_statement(self, text: object) -> Intent | None:
        """Describe a statement if its run has just lost its locks."""
        run = _find_recorded_run()
        has_lost_locks = run is self._former_holder
        self._former_holder = None
        if not run:
            return None
        if _LOCK_UNTIL_COMMIT.search(str(text)):
            self._holder = run
        return _describe_once(run, AFTER_UNLOCK) if has_lost_locks else None

    def release(self) -> None:
        self._former_holder = self._holder or self._former_holder
        self._holder = None


def describe_query(text: object, store: Hashable) -> Intent | None:
    """Describe a query that takes a lock without waiting, or that follows another which may have been a check."""
    run = _find_recorded_run()
    if not run:
        return None
    if _LOCK_ATTEMPT.search(str(text)):
        return _describe_once(run, target="")
    if has_queried(store) and (table := find_queried_table(str(text))):
        return _describe_once(run, QUERY_PREFIX + table)
    return None


def _find_recorded_run() -> Run | None:
    """Return the calling task's run, if the proof in progress has overlaps."""
    run = current_run.get()
    if run and os.access(RECORDER.folder / pause.QUERIES, os.F_OK) and RECORDER.is_in_proof():
        return run
    return None


def _describe_once(run: Run, target: str) -> Intent | None:
    """Describe the calling line, unless an earlier turn of its loop has done so."""
    caller = RECORDER.find_caller()
    if not caller:
        return None
    effect = caller.make_effect(EffectKind.SQL, target, Action.CACHE)._replace(is_read=True)
    if (effect.site, target) in run.recorded_queries:
        return None
    run.recorded_queries.add((effect.site, target))
    return Intent(effect)
