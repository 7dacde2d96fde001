"""The recorded effects of one request."""

from collections import Counter
from collections.abc import Collection, Iterable, Mapping, Sequence
from enum import Enum, auto
from typing import NamedTuple

from celery_accounting.effects.record import Action, Effect, EffectKind, Operation, RowChange


class NonTask(Enum):
    """The parts of an application that have effects, apart from its tasks."""

    WEB = auto()  # the web server
    RELAY = auto()  # another process, after a fault. Its effects can only make up for missing ones
    HANDLER = auto()  # the code that handles an error, which may share a line with the usual work


Owner = str | NonTask  # a task's name, or another part
WEB = NonTask.WEB
RELAY = NonTask.RELAY
HANDLER = NonTask.HANDLER


class Site(NamedTuple):
    """What identifies an effect across requests."""

    owner: Owner
    call: str  # `Effect.site`


class OwnedEffect(NamedTuple):
    """An effect, and the part of the application that had it."""

    owner: Owner
    effect: Effect

    @property
    def site(self) -> Site:
        return Site(self.owner, self.effect.site)


class Recording(NamedTuple):
    """What one request did."""

    effects: Sequence[OwnedEffect]  # in order
    tasks: Mapping[str, int] = {}  # how many tasks of each name ran on workers that record
    interrupted: Sequence[OwnedEffect] = ()  # begun and never ended, so they may have happened

    def select_site(self, site: Site) -> list[Effect]:
        return [owned.effect for owned in self.effects if owned.site == site]

    def list_applied_effects(self, site: Site) -> list[Effect]:
        """Return a site's effects, without the HTTP calls that repeat an idempotency key. A service ignores those."""
        effects = []
        used_keys = set()
        for effect in self.select_site(site):
            if has_idempotency_key(effect):
                if effect.item in used_keys:
                    continue
                used_keys.add(effect.item)
            effects.append(effect)
        return effects

    def count_sites(self) -> Counter[Site]:
        """Count the effects of each site, without the writes to a cache."""
        return Counter(owned.site for owned in self.effects if owned.effect.action is not Action.CACHE)


def has_idempotency_key(effect: Effect) -> bool:
    """Return whether an HTTP call is identified by its key alone. So is an upload, by its address."""
    return effect.kind is EffectKind.HTTP and effect.action is Action.SET and not effect.values


def removes_file(effect: Effect) -> bool:
    """Return whether an effect deletes a file, which no injected error can refuse."""
    return effect.kind is EffectKind.FILE and effect.action is Action.REMOVE


def list_effects(operations: Iterable[Operation]) -> list[Effect]:
    """Return the effects of some records in order, those of start records too."""
    return [effect for operation in operations for effect in operation.effects]


def list_row_changes(effects: Iterable[Effect]) -> list[RowChange]:
    """Return what some effects did to each row, where that could be read."""
    return [change for effect in effects for change in effect.changes or ()]


def list_publications(operations: Iterable[Operation]) -> list[Effect]:
    """Return the publications of tasks that these operations completed."""
    effects = list_effects(operation for operation in operations if operation.has_ended)
    return [effect for effect in effects if effect.kind is EffectKind.PUBLISH]


def is_cache(operation: Operation) -> bool:
    """Return whether an operation has no effect other than writes to a cache."""
    return all(effect.action is Action.CACHE for effect in operation.effects)


def select_outside_tasks(operations: Iterable[Operation]) -> list[Operation]:
    """Return the operations of the web server, a relay or any other code that is no task."""
    return [operation for operation in operations if not operation.task]


def is_ignored(kind: EffectKind, target: str, ignored: Collection[str]) -> bool:
    """Return whether some entries of `ignore_effects`, such as `mail` or `sql audit`, name an effect."""
    return kind.value in ignored or f"{kind} {target}" in ignored


def mask_ignored(operation: Operation, ignored: Collection[str]) -> Operation:
    """Return an operation without the data of the effects that `ignored` names."""
    return operation._replace(effects=[_mask_if_ignored(effect, ignored) for effect in operation.effects])


def _mask_if_ignored(effect: Effect, ignored: Collection[str]) -> Effect:
    """Turn an ignored effect into a write to a cache, which is not compared but may still guard another effect."""
    if is_ignored(effect.kind, effect.target, ignored):
        return effect._replace(action=Action.CACHE, values={}, is_best_effort=False)
    if effect.changes is None:
        return effect
    # A trigger or a function may write to an ignored table.
    changes = [change for change in effect.changes if f"{effect.kind} {change.table}" not in ignored]
    unread = {table: why for table, why in effect.unread.items() if f"{effect.kind} {table}" not in ignored}
    return effect._replace(changes=changes, unread=unread)
