"""Compare the effects of a crashed request with those of requests without a crash.

Effects are matched by their task and their site: kind, table and the application's call stack. Each site is then
judged by how often it changed something.
"""

from collections import Counter, defaultdict
from collections.abc import Collection, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from celery_accounting.effects.digests import MAX_WORDS, NULL
from celery_accounting.effects.record import Action, Effect, EffectKind
from experimento.proof.points import Deviation, EffectDifference

WEB = ""  # the owner of the web server's effects
RELAY = "\0"  # the owner of what another process does after a crash. Its effects can only make up for missing ones
_STORES = tuple(kind for kind in EffectKind if kind.is_store)
_COMPARED_WORDS = MAX_WORDS * 3 // 4  # a few more words may push the last ones out of the record

_Site = tuple[str, str]  # the owner, and `Effect.site`


class OwnedEffect(NamedTuple):
    owner: str  # a task's name, WEB or RELAY
    effect: Effect

    @property
    def site(self) -> _Site:
        return self.owner, self.effect.site


class Recording(NamedTuple):
    """What one request did."""

    effects: Sequence[OwnedEffect]  # in order
    tasks: Mapping[str, int] = {}  # how many tasks of each name ran on workers that record
    interrupted: Sequence[OwnedEffect] = ()  # begun and never ended, so they may have happened

    @property
    def has_changes(self) -> bool:
        """Whether the request is known to have changed more than a cache, or a timestamp such as that of a login."""
        effects = (one.effect for one in self.effects if one.owner != RELAY and one.effect.kind.is_seen)
        return any(
            one.action is not Action.CACHE and (one.kind, one.action, one.values) != (EffectKind.SQL, Action.SET, {})
            for one in effects
        )

    def list_effects(self, site: _Site) -> list[Effect]:
        """Return a site's effects. A service ignores the later calls with the same idempotency key."""
        effects: dict[object, Effect] = {}
        for index, effect in enumerate(one.effect for one in self.effects if one.site == site):
            has_key = (effect.kind, effect.action, effect.values) == (EffectKind.HTTP, Action.SET, {})
            effects.setdefault(effect.item if has_key else index, effect)
        return list(effects.values())

    def count_sites(self) -> Counter[_Site]:
        return Counter(one.site for one in self.effects if one.effect.action is not Action.CACHE)


@dataclass
class _Tally:
    """The effects of one site in one request."""

    effect: Effect  # the first
    count: int = 0
    changes: int = 0  # those that wrote something that the request had not written yet, or undid a write
    doubts: int = 0  # those of the changes that may be none
    rows: int = 0
    items: set[str] = field(default_factory=set)


class Reference:
    """Some requests without a crash. With two, a site may have a range of counts, and a field a constant last value."""

    def __init__(self, recordings: Sequence[Recording], ignored_tasks: Collection[str] = ()) -> None:
        self._recordings, self._ignored_tasks = recordings, ignored_tasks
        self._scratch = set.intersection(*map(_find_scratch, recordings))
        self._carried = set.intersection(*map(_find_carried_fields, recordings))
        self._final_writers = {one for each in recordings for one in _find_final_writers(each, self._carried)}
        self._last_values = _find_constants(recordings, by_item=False)
        self._item_values = _find_constants(recordings, by_item=True)
        self._tallies = [self._tally(recording) for recording in recordings]
        self._sites = {site: tally.effect for tallies in self._tallies for site, tally in tallies.items()}

    def is_stable(self, owner: str, site: str) -> bool:
        """Return whether every request without a crash had a site equally often."""
        return len({sum(one.site == (owner, site) for one in each.effects) for each in self._recordings}) == 1

    def find_caller(self, effect: Effect) -> str:
        """Return the innermost line that tells an effect from the others of a shared helper; "" if there are none."""
        others = [one.stack for one in self._sites.values() if one.where == effect.where and one.stack != effect.stack]
        depths = range(1, len(effect.stack))
        return next(
            (effect.stack[at] for at in depths if any(one[at : at + 1] != effect.stack[at : at + 1] for one in others)),
            "",
        )

    def compare(self, recording: Recording, *, exposed: Collection[str]) -> list[EffectDifference]:
        """Return the differences.

        `exposed` has the owners whose body was interrupted or repeated. The web server's effects count only if it is
        among them.
        """
        tallies = self._tally(recording)
        sites = [site for site in self._sites if site[0] != WEB or (WEB in exposed and self._get_least(site))]
        new = {site: tally for site, tally in tallies.items() if site not in self._sites}
        interrupted = {one.site: one.effect for one in recording.interrupted}
        differences = list(self._list_missing([site for site in sites if site not in interrupted], recording, new))
        differences += self._list_repeated(sites, recording, tallies, new)
        differences += self._list_unexpected(new, recording)
        differences += self._list_altered(sites, recording, tuple(differences)) if exposed else ()
        unseen = {
            site: effect
            for site, effect in (self._sites | {site: tally.effect for site, tally in tallies.items()}).items()
            if site[0] in exposed and (not effect.kind.is_seen or (site[0] != WEB and self._varies(site)))
        }
        unseen |= {site: effect for site, effect in _find_changed_caches(recording).items() if site[0] in exposed}
        differences += (self._describe(Deviation.UNSEEN, site, one) for site, one in (unseen | interrupted).items())
        return list(dict.fromkeys(differences))

    def _list_missing(
        self, sites: Sequence[_Site], recording: Recording, new: Mapping[_Site, _Tally]
    ) -> Iterator[EffectDifference]:
        """Yield what is missing, and take what makes up for it out of the `new` sites."""
        tallies, absent, is_relay_unseen = self._tally(recording), [], False
        for site in (site for site in sites if self._sites[site].kind.is_seen):
            effect, least = self._sites[site], self._get_least(site)
            tally = tallies.get(site) or _Tally(effect)
            least_items = min(len(each[site].items) if site in each else 0 for each in self._tallies)
            lack = max(least - tally.count, least_items - len(tally.items))
            for (owner, _site), other in new.items():
                if lack > 0 and _makes_up_for(other.effect, effect, is_relay=owner == RELAY):
                    taken = min(lack, other.count)
                    lack, other.count, other.changes = lack - taken, other.count - taken, other.changes - taken
                    if taken and owner != RELAY and effect.kind in (EffectKind.MAIL, EffectKind.HTTP):
                        yield self._describe(
                            Deviation.UNEXPECTED, site, other.effect, taken
                        )  # it may say something else
            if lack > 0 and effect.kind is EffectKind.PUBLISH:
                has_run = recording.tasks.get(effect.target, 0) >= (self._count_tasks(effect.target) or least + 1)
                is_relay_unseen |= has_run
                lack = 0 if has_run or effect.target in self._ignored_tasks else lack
            absent += [(site, effect, least - lack, least)] if lack > 0 else []
        for site, effect, count, least in absent:
            # A relay that records nothing may have marked its outbox's row in the place of the crashed process.
            is_unknown = is_relay_unseen and effect.kind in _STORES and effect.action is not Action.ADD
            yield self._describe(Deviation.UNSEEN if is_unknown else Deviation.MISSING, site, effect, count, least)

    def _list_repeated(
        self, sites: Sequence[_Site], recording: Recording, tallies: Mapping[_Site, _Tally], new: Mapping[_Site, _Tally]
    ) -> Iterator[EffectDifference]:
        """Yield what was repeated, and take the deletions that undid a repeat out of the `new` sites."""
        stale = self._list_stale_sites(recording)
        for site in (site for site in sites if site in tallies and self._sites[site].kind.is_seen):
            tally, usual = tallies[site], [each[site] for each in self._tallies if site in each]
            effect, most = tally.effect, max(one.count for one in usual)
            copies = tally.count - len(tally.items) - max(one.count - len(one.items) for one in usual)
            surplus = tally.changes - max(one.changes for one in usual) if tally.count > most else 0
            surplus = max(surplus, copies if effect.action is Action.ADD and tally.changes == tally.count else 0)
            if surplus > 0 and self._is_undone(site, tallies, new):
                continue
            if 0 < surplus <= tally.doubts:
                yield self._describe(Deviation.UNSEEN, site, effect, tally.count, most)
            elif surplus > 0 or (tally.count > most and site in stale):
                count = tally.count if tally.count > most else most + surplus  # else some took the place of others
                yield from self._judge_surplus(site, effect, count, most, recording)

    def _list_altered(
        self, sites: Sequence[_Site], recording: Recording, known: Sequence[EffectDifference]
    ) -> Iterator[EffectDifference]:
        """Yield the effects whose content differs where the requests without a crash agree.

        After a loss, other effects naturally differ. After a repeat, so do the stored values.
        """
        if len(self._recordings) < 2 or any(one.deviation is Deviation.MISSING for one in known):
            return
        for site in (site for site in sites if self._get_least(site)):
            *usual, own = (each.list_effects(site) for each in (*self._recordings, recording))
            fields = _list_changed_fields(usual, own) if not (known or recording.interrupted) else []
            if own and (fields or _has_other_words(usual, own)):
                columns = ", ".join(filter(None, (name.partition(" ")[2] for name in fields)))
                effect = own[0]._replace(target=f"{own[0].target} ({columns})") if columns else own[0]
                yield self._describe(Deviation.ALTERED, site, effect)

    def _is_undone(self, site: _Site, tallies: Mapping[_Site, _Tally], new: Mapping[_Site, _Tally]) -> bool:
        """Return whether a second run deleted as much as it added again. A first run has nothing to delete."""
        effect, surplus = tallies[site].effect, tallies[site].rows - self._get_most_rows(site)
        if effect.kind not in _STORES:
            return False
        if effect.action is Action.REMOVE:  # the other half of such a pair
            return any(
                _is_same_target(tally.effect, effect)
                and tally.effect.action is not Action.REMOVE
                and tally.rows - self._get_most_rows(other) >= surplus
                for other, tally in tallies.items()
            )
        removals = {
            other: tally.rows - self._get_most_rows(other)
            for other, tally in tallies.items()
            if tally.effect.action is Action.REMOVE and _is_same_target(tally.effect, effect)
        }
        is_addition = effect.kind is EffectKind.FILE or effect.action is Action.ADD
        if not is_addition or not 0 < surplus <= sum(max(0, rows) for rows in removals.values()):
            return False
        for other in removals.keys() & new.keys():
            new[other].changes = 0
        return True

    def _list_unexpected(self, new: Mapping[_Site, _Tally], recording: Recording) -> Iterator[EffectDifference]:
        for site, tally in new.items():
            effect = tally.effect
            if tally.changes <= 0 or site[0] == RELAY or not effect.kind.is_seen:
                continue
            usual = sum(self._get_least(other) for other, one in self._sites.items() if _is_same_target(one, effect))
            if usual and effect.action is Action.ADD:
                yield from self._judge_surplus(site, effect, usual + tally.changes, usual, recording)
            elif not (effect.kind is EffectKind.PUBLISH and effect.target in self._ignored_tasks):
                yield self._describe(Deviation.UNEXPECTED, site, effect, tally.count)

    def _judge_surplus(
        self, site: _Site, effect: Effect, count: int, expected: int, recording: Recording
    ) -> Iterator[EffectDifference]:
        """A second publication is judged by the effects of its task, if that ran where they are recorded."""
        if effect.kind is not EffectKind.PUBLISH:
            deviation = Deviation.UNSEEN if effect.action is Action.UNSURE else Deviation.REPEATED
            yield self._describe(deviation, site, effect, count, expected)
        elif not (recording.tasks.get(effect.target) or effect.target in self._ignored_tasks):
            yield self._describe(Deviation.UNSEEN, site, effect, count, expected)

    def _list_stale_sites(self, recording: Recording) -> set[_Site]:
        """Return the sites that left a field with another value than every request without a crash ends with."""
        last = {name: (one.site, value) for one in recording.effects for name, value in one.effect.values.items()}
        constants = self._last_values
        return {site for name, (site, value) in last.items() if name in constants and constants[name].isdisjoint(value)}

    def _tally(self, recording: Recording) -> dict[_Site, _Tally]:
        tallies: dict[_Site, _Tally] = {}
        lasting = (one for one in recording.effects if (one.site, one.effect.action) not in self._scratch)
        effects = [one for one in lasting if one.effect.action is not Action.CACHE]
        for index, one in enumerate(effects):
            tally = tallies.setdefault(one.site, _Tally(one.effect))
            tally.count, tally.rows = tally.count + 1, tally.rows + one.effect.rows
            is_change = self._is_change(one, effects[:index], effects[index + 1 :])
            tally.changes, tally.doubts = tally.changes + (is_change is not False), tally.doubts + (is_change is None)
            tally.items.add(one.effect.item)
        return tallies

    def _is_change(self, own: OwnedEffect, earlier: Sequence[OwnedEffect], later: Sequence[OwnedEffect]) -> bool | None:
        """Return whether an effect wrote something lasting that the request had not written, or had replaced since.

        None if its only new values may be those that the database computed for an earlier write, or may be replaced
        by a later write under another condition, as a fencing token is.
        """
        effect = own.effect
        if effect.action not in (Action.SET, Action.REMOVE) or not effect.item:
            return True
        same = [one.effect for one in earlier if _is_same_item(one.effect, effect)]
        if effect.action is Action.REMOVE:
            return not any(one.action is Action.REMOVE for one in same)
        # An INSERT has no condition by which to recognise its row later.
        inserts = [one.effect for one in earlier if one.effect.action is Action.ADD and one.site == own.site]
        if not (same or inserts):
            return True
        following = [effect, *(one.effect for one in later if _is_same_item(one.effect, effect))]
        if following[-1].action is Action.REMOVE:  # such as a lock with a random token
            return False
        # A full save also writes back what another line has stored, perhaps under another condition.
        sources = [*same, *inserts, *(one.effect for one in earlier if one.site != own.site)]
        last = {name: value for one in following for name, value in one.values.items()}

        def is_new(name: str, value: set[str]) -> bool:
            if any(value.intersection(one.values.get(name, ())) for one in sources):
                return not value.isdisjoint(last[name]) and self._is_reversal(own, name, earlier)
            return self._item_values.get(name, set()).isdisjoint(last[name]) and (own.site, name) not in self._carried

        new = [name for name, value in effect.values.items() if is_new(name, set(value))]
        computed = {name for one in sources for name, value in one.values.items() if not value}
        finals = {name: value for one in later if one.site != own.site for name, value in one.effect.values.items()}
        replaced = {name for name, value in finals.items() if self._last_values.get(name, set()).intersection(value)}
        return None if new and (computed | replaced).issuperset(new) else bool(new)

    def _is_reversal(self, own: OwnedEffect, name: str, earlier: Sequence[OwnedEffect]) -> bool:
        """Return whether a repeated write replaces a field's value with one that the request should not end with.

        That value may differ in every request, so it is told by the line that writes it last without a crash.
        """
        value, writes = set(own.effect.values[name]), [one for one in earlier if name in one.effect.values]
        positions = [index for index, one in enumerate(writes) if _is_same_item(one.effect, own.effect)]
        if not positions or all(one.site != own.site for one in earlier):
            return False
        previous, *since = writes[positions[-1] :]
        if previous.effect.values[name] and not value.isdisjoint(self._item_values.get(name, ())):
            return False
        # An update under another condition may have changed the same row, and this only writes it back.
        updates = [one for one in since if not _is_insert(one.effect) and (one.site, name) not in self._carried]
        finals = [writes[index] for index in positions if (writes[index].site, name) in self._final_writers]
        return all(one.effect.values[name] for one in updates) and all(
            value.isdisjoint(one.effect.values[name]) for one in (previous, *updates, *finals)
        )

    def _describe(
        self, deviation: Deviation, site: _Site, effect: Effect, count: int = 0, expected: int = 0
    ) -> EffectDifference:
        caller = self.find_caller(effect)
        return EffectDifference(deviation, site[0], effect.kind, effect.target, effect.where, count, expected, caller)

    def _get_least(self, site: _Site) -> int:
        return min(tallies[site].count if site in tallies else 0 for tallies in self._tallies)

    def _get_most_rows(self, site: _Site) -> int:
        return max(tallies[site].rows if site in tallies else 0 for tallies in self._tallies)

    def _varies(self, site: _Site) -> bool:
        return len({tallies[site].count if site in tallies else 0 for tallies in self._tallies}) > 1

    def _count_tasks(self, name: str) -> int:
        return min(recording.tasks.get(name, 0) for recording in self._recordings)


def _has_other_words(usual: Sequence[Sequence[Effect]], own: Sequence[Effect]) -> bool:
    """Return whether messages lack a word that every request has, have another number of words, or a new `None`.

    Each message is also checked alone, or a whole first copy would hide what the second lacks.
    """

    def collect(effects: Sequence[Effect], limit: int = MAX_WORDS) -> set[str]:
        return {word for effect in effects for word in effect.content[:limit]}

    if not set.intersection(*(collect(effects, _COMPARED_WORDS) for effects in usual)) <= collect(own):
        return True
    messages = [effect for effects in usual for effect in effects]
    if any(word.startswith(NULL) for word in collect(own) - collect(messages)):
        return True
    shared = set.intersection(*(collect([effect], _COMPARED_WORDS) for effect in messages))
    if not all(shared.issubset(effect.content) for effect in own):
        return True
    if any(len(effect.content) >= MAX_WORDS for effect in messages):
        return False
    # A word that differs in every request, such as a code, shows only in the count.
    *lengths, own_lengths = ({len(effect.content) for effect in effects} for effects in (*usual, own))
    if all(one == lengths[0] for one in lengths) and own_lengths != lengths[0]:
        return True
    constant = set.intersection(*map(collect, usual))
    most = max(len(set(effect.content) - constant) for effect in messages)
    return any(len(set(effect.content) - constant) > most for effect in own)


def _list_changed_fields(usual: Sequence[Sequence[Effect]], own: Sequence[Effect]) -> list[str]:
    """Return the fields that a site gives the same value in every request and now others, or newly leaves empty."""

    def collect(effects: Sequence[Effect], name: str) -> set[str]:
        return {digest for effect in effects for digest in effect.values.get(name, ())}

    def has_changed(name: str) -> bool:
        before, now = [collect(effects, name) for effects in usual], collect(own, name)
        if now == {NULL} and not any(NULL in digests for digests in before):
            return True
        constant = set.intersection(*before)
        return bool(constant) and constant.isdisjoint(now)

    return list(filter(has_changed, dict.fromkeys(name for effect in own for name in effect.values)))


def _find_changed_caches(recording: Recording) -> dict[_Site, Effect]:
    """Return the sites of tasks that gave a cache's entry a second value. It may be a counter, or just a newer copy."""
    firsts, changed = dict[tuple[_Site, str], Effect](), {}
    for one in recording.effects:
        if one.effect.action is Action.CACHE and one.effect.kind is EffectKind.REDIS and one.owner != WEB:
            first = firsts.setdefault((one.site, one.effect.item), one.effect)
            if any(set(value).isdisjoint(first.values.get(name, ())) for name, value in one.effect.values.items()):
                changed[one.site] = one.effect
    return changed


def _find_carried_fields(recording: Recording) -> set[tuple[_Site, str]]:
    """Return the fields that a site only writes back as they were, as a save of a whole row does."""
    latest, verdicts = dict[str, Sequence[str]](), defaultdict(list)
    for one in recording.effects:
        for name, value in one.effect.values.items():
            verdicts[one.site, name].append(not set(value).isdisjoint(latest.get(name, ())))
            latest[name] = value
    return {field for field, are_same in verdicts.items() if all(are_same)}


def _find_final_writers(recording: Recording, carried: Collection[tuple[_Site, str]]) -> set[tuple[_Site, str]]:
    """Return the sites that give a field of some item its last value, each with that field."""
    writers = {
        (one.effect.item, name): (one.site, name)
        for one in recording.effects
        for name in one.effect.values
        if (one.site, name) not in carried and not _is_insert(one.effect)
    }
    return set(writers.values())


def _find_scratch(recording: Recording) -> set[tuple[_Site, Action]]:
    """Return the sites that only make or remove what is gone when their task ends: a temporary file, or a lock."""
    effects = [one for one in recording.effects if one.effect.kind in (EffectKind.FILE, EffectKind.REDIS)]
    lives = defaultdict(list)
    for one in effects:
        lives[one.owner, one.effect.item].append(one.effect.action is Action.REMOVE)
    verdicts = defaultdict(list)
    for one in effects:
        removals = lives[one.owner, one.effect.item]
        verdicts[one.site, one.effect.action].append(bool(one.effect.item) and removals[-1] and not removals[0])
    return {site for site, are_gone in verdicts.items() if all(are_gone)}


def _find_constants(recordings: Sequence[Recording], *, by_item: bool) -> dict[str, set[str]]:
    """Return the digests of the value with which a field ends in every request: at its last write, or in every item."""
    finals = defaultdict(list)
    for recording in recordings:
        effects = [one.effect for one in recording.effects if not by_item or one.effect.action is Action.SET]
        last = {(name, one.item * by_item): value for one in effects for name, value in one.values.items()}
        for (name, _item), value in last.items():
            finals[name].append(set(value))
    constants = {name: set.intersection(*values) for name, values in finals.items() if len(values) > 1}
    return {name: digests for name, digests in constants.items() if digests}


def _is_insert(effect: Effect) -> bool:
    """An increment also adds, but the database computes its value."""
    return effect.action is Action.ADD and all(effect.values.values())


def _is_same_target(one: Effect, other: Effect) -> bool:
    if one.kind is other.kind is EffectKind.REDIS:  # whatever the command
        return one.target.partition(" ")[2] == other.target.partition(" ")[2]
    return (one.kind, one.target) == (other.kind, other.target)


def _is_same_item(one: Effect, other: Effect) -> bool:
    is_same_table = one.kind is not EffectKind.SQL or one.target == other.target
    return (one.kind, one.item) == (other.kind, other.item) and is_same_table


def _makes_up_for(other: Effect, missing: Effect, *, is_relay: bool) -> bool:
    """Return whether an effect at another site may be the missing one. Another mail from another line is not."""
    if not _is_same_target(other, missing):
        return False
    if is_relay or other.kind is EffectKind.PUBLISH:
        return True
    if other.kind in _STORES:
        return other.action is missing.action and missing.values.keys() <= other.values.keys()
    return other.where == missing.where
