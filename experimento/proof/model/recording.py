"""The recorded effects of one request."""

import re
from collections import Counter
from collections.abc import Iterable, Mapping, Sequence
from typing import NamedTuple

from celery_accounting.effects.record import Action, Effect, EffectKind, Operation

WEB = ""  # the owner of the web server's effects
RELAY = "\0"  # the owner of what another process does after a crash. Its effects can only make up for missing ones
_DISPOSABLE_KEY = re.compile(r"(?<![a-z])(?:rate[-_:]?limit|limiter|throttl|(?:rl|cache)(?![a-z]))", re.IGNORECASE)


class Site(NamedTuple):
    """What identifies an effect across requests."""

    owner: str
    call: str  # `Effect.site`


class OwnedEffect(NamedTuple):
    """An effect, and the part of the application that had it."""

    owner: str  # a task's name, WEB or RELAY
    effect: Effect

    @property
    def site(self) -> Site:
        return Site(self.owner, self.effect.site)


class Recording(NamedTuple):
    """What one request did."""

    effects: Sequence[OwnedEffect]  # in order
    tasks: Mapping[str, int] = {}  # how many tasks of each name ran on workers that record
    interrupted: Sequence[OwnedEffect] = ()  # begun and never ended, so they may have happened

    @property
    def has_changes(self) -> bool:
        """Whether the request is known to have changed more than a cache, a rate limit's counter or a timestamp."""
        return any(map(_is_change, self.effects))

    def list_stray_files(self) -> list[OwnedEffect] | None:
        """Return the new files that the web server has left; None if the request changed anything else."""
        files: dict[str, OwnedEffect] = {}
        for change in filter(_is_change, self.effects):
            item = change.effect.item
            if change.owner != WEB or not (change.effect.is_new or item in files):
                return None
            if change.effect.action is Action.REMOVE:  # such as the first name of a file that was renamed
                files.pop(item, None)
            else:
                files.setdefault(item, change)
        return list(files.values())

    def select_site(self, site: Site) -> list[Effect]:
        return [owned.effect for owned in self.effects if owned.site == site]

    def list_applied_effects(self, site: Site) -> list[Effect]:
        """Return a site's effects, without the HTTP calls that repeat an idempotency key. A service ignores those."""
        effects = []
        used_keys = set()
        for effect in self.select_site(site):
            has_key = effect.kind is EffectKind.HTTP and effect.action is Action.SET and not effect.values
            if has_key:
                if effect.item in used_keys:
                    continue
                used_keys.add(effect.item)
            effects.append(effect)
        return effects

    def count_sites(self) -> Counter[Site]:
        """Count the effects of each site, without the writes to a cache."""
        return Counter(owned.site for owned in self.effects if owned.effect.action is not Action.CACHE)


def _is_change(owned: OwnedEffect) -> bool:
    effect = owned.effect
    if owned.owner == RELAY or not effect.kind.is_seen or effect.action is Action.CACHE:
        return False
    is_disposable = effect.kind is EffectKind.REDIS and _DISPOSABLE_KEY.search(effect.target)
    return not (is_disposable or _sets_only_timestamps(effect))


def _sets_only_timestamps(effect: Effect) -> bool:
    """Return whether an effect is an SQL update that left no new value but the present time."""
    if effect.kind is not EffectKind.SQL or effect.action is not Action.SET or effect.unread:
        return False
    if effect.changes is None:
        return not effect.values
    return all(row.before and row.after is not None and not any(row.after.values()) for row in effect.changes)


def list_effects(operations: Iterable[Operation]) -> list[Effect]:
    return [effect for operation in operations for effect in operation.effects]


def list_publications(operations: Iterable[Operation]) -> list[Effect]:
    """Return the publications of tasks that these operations completed."""
    effects = list_effects(operation for operation in operations if operation.has_ended)
    return [effect for effect in effects if effect.kind is EffectKind.PUBLISH]


def is_cache(operation: Operation) -> bool:
    """Return whether an operation has no effect other than writes to a cache."""
    return all(effect.action is Action.CACHE for effect in operation.effects)


def select_outside_tasks(operations: Iterable[Operation]) -> list[Operation]:
    return [operation for operation in operations if not operation.task]
