"""Tell whether a task reads any data, and which of its writes come first. It makes those even if it finds no work.

A *place* is a table, a key, a path or a URL. A *lookup* is a read of a place that the task does not change, so reading
back a new row is not one. A write that changes nothing counts as a read: a unique key may show that the work is done.
"""

from __future__ import annotations

from collections.abc import Iterable

from celery_accounting.effects.queries import is_own_call
from celery_accounting.effects.record import ANY_READ, Effect, EffectKind
from celery_accounting.effects.runs import Run, current_run

_MAX_PLACES = 32  # that are noted as read, since each costs a walk of the stack


class Lookups:
    """What one run has read and changed. Only a run that starts during a proof has this record."""

    def __init__(self) -> None:
        self.has_read = False
        self.places: set[tuple[EffectKind, str]] = set()  # those that it has read, and not changed
        self.changed_places: set[tuple[EffectKind, str]] = set()
        self.follows_lookup: dict[str, bool] = {}  # by the site of each write
        self.is_reading_stack = False  # that may list a folder


def note_reads(kind: EffectKind, names: Iterable[str]) -> None:
    """Note that the running task reads some places, unless Celery, an import or a signal's receiver does so."""
    run = current_run.get()
    if not run or not run.lookups or run.lookups.is_reading_stack or len(run.lookups.places) >= _MAX_PLACES:
        return
    lookups: Lookups = run.lookups
    places = {(kind, name) for name in names}
    new_places = places - lookups.changed_places - lookups.places
    is_first_read = bool(places) and not lookups.has_read
    if not (new_places or is_first_read):
        return
    lookups.is_reading_stack = True
    try:
        if is_own_call(run):
            lookups.has_read = True
            lookups.places |= new_places
    finally:
        lookups.is_reading_stack = False


def note_change(effect: Effect, names: Iterable[str]) -> None:
    """Note that an effect of the running task has changed some places."""
    run = current_run.get()
    if not run or not run.lookups:
        return
    lookups: Lookups = run.lookups
    places = {(effect.kind, name) for name in names}
    lookups.changed_places |= places
    lookups.places -= places
    if not lookups.follows_lookup.get(effect.site):  # in a loop, one turn after a lookup is enough
        lookups.follows_lookup[effect.site] = bool(lookups.places)


def describe_reads(run: Run) -> list[Effect]:
    """Return ANY_READ if a run has read something, with the sites of the writes that preceded its first lookup."""
    lookups: Lookups | None = run.lookups
    if not lookups or not lookups.has_read:
        return []
    if not lookups.places:
        return [ANY_READ]
    first_sites = [site for site, follows_lookup in lookups.follows_lookup.items() if not follows_lookup]
    return [ANY_READ._replace(content=first_sites)]
