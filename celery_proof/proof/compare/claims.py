"""Keep one history for each column, row, key or file, and read a request's claims from it.

A *claim* is a write that the usual work later replaces or removes, such as `state = 'processing'`. That later write is
its *release*. A *lock* is a key in Redis whose release removes it. A *lease* is a time in a row that limits a claim.
"""

from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from celery_accounting.effects.digests import NULL
from celery_accounting.effects.record import Action, Effect, EffectKind, RowChange
from celery_proof.proof.model.points import EffectDifference


class Place(NamedTuple):
    """What a write changes."""

    record: str  # the digest of a row, a key or a file
    column: str = ""  # empty for the whole record


class Write(NamedTuple):
    """A whole effect, a row that it adds or removes, or its new value in one column of a row."""

    effect: Effect
    row: RowChange | None = None
    column: str = ""

    @property
    def place(self) -> Place:
        return Place(self.row.row, self.column) if self.row else Place(self.effect.key or self.effect.item)

    @property
    def table(self) -> str:
        return self.row.table if self.row else ""

    @property
    def name(self) -> str:
        return f"{self.row.table}.{self.column}" if self.row else self.effect.target

    @property
    def value(self) -> Sequence[str]:
        """The digests of the column's value. The present time has none, and any other time has several."""
        return self.row.after.get(self.column, ()) if self.row and self.row.after else ()

    @property
    def is_stamp(self) -> bool:
        """Whether it stores the present time in a column."""
        return bool(self.column) and not self.value

    @property
    def is_update(self) -> bool:
        return bool(self.row and self.row.before and self.column)

    @property
    def is_removal(self) -> bool:
        return self.row.after is None if self.row else is_deletion(self.effect)

    @property
    def lease(self) -> int | None:
        """The seconds for which its time claims the row: 0 if they are unknown, and None if it is no lease."""
        return self.row.leases.get(self.column) if self.row else None


class Claims:
    """The writes of some effects, in order, by their place."""

    def __init__(self, effects: Iterable[Effect]) -> None:
        self.writes = [write for effect in effects for write in list_writes(effect)]
        self._histories: dict[Place, list[Write]] = defaultdict(list)
        for write in self.writes:
            self._histories[write.place].append(write)

    @property
    def standing(self) -> list[Write]:
        """The last write of each place that still exists."""
        return [history[-1] for place, history in self._histories.items() if not self._is_removed(place)]

    @property
    def standing_keys(self) -> list[Effect]:
        """The last write of each key that is still in Redis."""
        return [write.effect for write in self.standing if write.effect.kind is EffectKind.REDIS]

    @property
    def lock_operations(self) -> list[Effect]:
        """The effects that take, renew or release a lock."""
        on_keys = [write.effect for write in self.writes if write.effect.kind is EffectKind.REDIS]
        return list(filter(self.is_temporary, on_keys))

    @property
    def leases(self) -> list[Write]:
        return [write for write in self.writes if write.lease is not None]

    @property
    def emptied_tables(self) -> set[str]:
        """The tables from which a row was removed. Only there can a new row be released."""
        return {write.row.table for write in self.writes if write.row and write.is_removal}

    def is_temporary(self, effect: Effect) -> bool:
        """Return whether an effect leaves no trace, as with both `cache.add` and a later `cache.delete`.

        The removal of a file that was there before does leave one.
        """

        def is_undone(write: Write) -> bool:
            was_written = not all(other.is_removal for other in self._histories.get(write.place, ()))
            return was_written and self._is_removed(write.place)

        writes = list_writes(effect)
        return bool(writes) and not effect.unread and all(map(is_undone, writes))

    def list_held_locks(self, usual: Claims) -> list[Effect]:
        """Return the keys that are still there, although the `usual` work releases them."""
        lock_sites = {lock.site for lock in usual.lock_operations}
        return [key for key in self.standing_keys if key.site in lock_sites]

    def list_claim_stamps(self, usual: Claims) -> list[Write]:
        """Return the times that date the claims which still stand: `since` in `SET state = 'running', since = now`."""
        released = {(write.effect.site, write.name) for write in usual.writes if usual.is_released(write)}
        claims = [write for write in self.standing if (write.effect.site, write.name) in released]
        # A time that the release clears is a claim by itself.
        cleared = {write.name for write in usual.standing if NULL in write.value}
        rows = {claim.place.record for claim in claims if not claim.is_stamp or claim.name in cleared}
        return [write for write in self.standing if write.is_stamp and write.place.record in rows]

    def is_released(self, write: Write) -> bool:
        """Return whether one of these writes was later replaced or removed."""
        return self._histories[write.place][-1] is not write or self._is_removed(write.place)

    def only_releases_lease(self, effects: Iterable[Effect]) -> bool:
        """Return whether some effects do no more than `SET locked_until = NULL`, perhaps with `locked_by = NULL`."""
        values = {write.name: write.value for write in list_column_writes(*effects) if not write.is_stamp}
        return any(lease.name in values for lease in self.leases) and all(NULL in value for value in values.values())

    def find_foreign_release(self, rival: Iterable[Effect]) -> str:
        """Return the line at which a `rival` run releases one of these claims without having taken it, or ""."""
        own_sites = {write.effect.site for write in self.writes}
        takers = {place: history[0].effect.site for place, history in self._histories.items()}
        for effect in rival:
            for place in takers.keys() & list_places(effect):
                if effect.site == takers[place]:
                    del takers[place]
                elif effect.site not in own_sites:
                    return effect.where
        return ""

    def _is_removed(self, place: Place) -> bool:
        history = self._histories.get(Place(place.record))
        return history is not None and history[-1].is_removal


def list_writes(effect: Effect) -> list[Write]:
    """Return an effect's write to each place. A mail or a call has none."""
    if effect.changes is None:
        return [Write(effect)] if is_stored(effect) else []
    whole_rows = [Write(effect, row) for row in effect.changes if row.before is None or row.after is None]
    return whole_rows + list_column_writes(effect)


def list_column_writes(*effects: Effect) -> list[Write]:
    """Return a write for each column that SQL statements changed or inserted, in each row."""
    return [Write(effect, row, name) for effect in effects for row in effect.changes or () for name in row.after or ()]


def list_places(*effects: Effect) -> set[Place]:
    """Return the places that some effects may claim or release. A timestamp or an appended line does neither."""
    places = set()
    for effect in effects:
        is_append = effect.action is Action.ADD and not effect.is_new  # unlike `open(path, "x")`
        is_whole_value = effect.kind is not EffectKind.SQL and not is_append
        if effect.changes or is_whole_value:
            places |= {write.place for write in list_writes(effect) if not write.is_stamp}
    return places


def list_lifetimes(effect: Effect) -> list[tuple[str, float]]:
    """Return the name and the seconds of each key or lease that an effect sets for a known time."""
    if effect.expiry:
        return [(name_key(effect), effect.expiry)]
    return [(write.name, write.lease) for write in list_column_writes(effect) if write.lease]


def is_stored(effect: Effect) -> bool:
    """Return whether an effect leaves data. A message on a channel of Redis does not."""
    return effect.kind.is_store and not effect.target.startswith(("PUBLISH ", "SPUBLISH "))


def name_stores(effects: Iterable[Effect]) -> set[tuple[EffectKind, str]]:
    """Return the kind and the name of each table, masked key and masked file that some effects write, except caches."""
    stores = set()
    for effect in effects:
        if is_stored(effect) and effect.action is not Action.CACHE:
            stores.add((effect.kind, name_key(effect) if effect.kind is EffectKind.REDIS else effect.target))
            stores.update((effect.kind, row.table) for row in effect.changes or ())
    return stores


def is_deletion(effect: Effect) -> bool:
    """Return whether an effect deletes its key or file, also through a cache."""
    return effect.action is Action.REMOVE or effect.target.startswith(("DEL ", "UNLINK "))


def name_key(effect: Effect | EffectDifference) -> str:
    """Return the masked key of an effect on Redis: `lock:*` for `SET lock:*`."""
    return effect.target.partition(" ")[2]
