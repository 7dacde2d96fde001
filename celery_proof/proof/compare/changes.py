"""Count how often each site of a request really changed something. Writing the same value again is no change.

A field is a column or the like, and an item is a row, a key or a file. A value is a set of digests: two values are
equal if they share one. A value that the database computes has none.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from enum import IntEnum, auto
from typing import NamedTuple

from celery_accounting.effects.digests import Likeness, compare_values, is_unreadable, list_readings, select_certain
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_proof.proof.compare.claims import Claims
from celery_proof.proof.compare.files import drop_compaction
from celery_proof.proof.model.recording import OwnedEffect, Recording, Site

_SiteField = tuple[Site, str]  # a site, and the name of a field that it writes
_Item = tuple[EffectKind, str, str]  # the kind, the table if it is a row, and `Effect.item`
_ItemField = tuple[_Item, str]


class _Change(IntEnum):
    NO = auto()
    MAYBE = auto()
    YES = auto()


@dataclass
class Tally:
    """The effects of one site in one request."""

    effect: Effect  # the site's first effect, as an example
    count: int = 0
    changes: int = 0  # the effects that wrote something new to the request, or undid a write
    doubts: int = 0  # the changes that are not certain
    rows: int = 0
    items: set[str] = field(default_factory=set)

    @property
    def copies(self) -> int:
        """How many effects concerned the same item as an earlier one."""
        return self.count - len(self.items)


class _Written(NamedTuple):
    """A value, and the position of its write among the request's."""

    position: int
    value: Sequence[str]


class _ValueSet:
    """Values with which another is compared in constant time."""

    def __init__(self) -> None:
        self._certain: set[str] = set()
        self._readings: set[str] = set()
        self.has_unknown = False  # the database computed one, or the agent could not read it

    def add(self, value: Sequence[str]) -> None:
        self._certain.update(select_certain(value))
        self._readings |= list_readings(value)
        self.has_unknown |= not value or is_unreadable(value)

    def has(self, value: Sequence[str]) -> bool:
        return not self._certain.isdisjoint(value)

    def may_have(self, value: Sequence[str]) -> bool:
        return self.has_unknown or not self._readings.isdisjoint(list_readings(value))


class _History:
    """An index of the writes that precede the one being judged."""

    def __init__(self, written_back: Collection[_SiteField], final_writers: Collection[_SiteField]) -> None:
        self._written_back = written_back
        self._final_writers = final_writers
        self._by_item: dict[_ItemField, _ValueSet] = defaultdict(_ValueSet)
        self._by_site: dict[str, dict[Site, _ValueSet]] = defaultdict(lambda: defaultdict(_ValueSet))
        self._added: dict[_SiteField, _ValueSet] = defaultdict(_ValueSet)
        self._update_positions: dict[tuple[str, str], int] = {}  # by field and digest, which is "" if computed
        self.length = 0
        self.sites: set[Site] = set()
        self.adding_sites: set[Site] = set()
        self.actions: dict[_Item, set[Action]] = defaultdict(set)
        self.latest: dict[_ItemField, _Written] = {}
        self.from_final_writers: dict[_ItemField, _ValueSet] = defaultdict(_ValueSet)

    def add(self, write: OwnedEffect) -> None:
        site = write.site
        item = _identify_item(write.effect)
        is_addition = write.effect.action is Action.ADD
        self.sites.add(site)
        self.actions[item].add(write.effect.action)
        if is_addition:
            self.adding_sites.add(site)
        for name, value in write.effect.values.items():
            self.latest[item, name] = _Written(self.length, value)
            self._by_item[item, name].add(value)
            self._by_site[name][site].add(value)
            if is_addition:
                self._added[site, name].add(value)
            if (site, name) in self._final_writers:
                self.from_final_writers[item, name].add(value)
            if _is_update(write, name, self._written_back):
                for digest in select_certain(value) or [""]:
                    self._update_positions[name, digest] = self.length
        self.length += 1

    def list_sources(self, write: OwnedEffect, name: str) -> list[_ValueSet]:
        """Return the earlier values of a field that a write may only be repeating.

        Saving a whole row also rewrites values that another site stored, perhaps with a different WHERE clause.
        """
        site = write.site
        from_other_sites = [values for other, values in self._by_site[name].items() if other != site]
        return [self._by_item[_identify_item(write.effect), name], self._added[site, name], *from_other_sites]

    def may_have_updated(self, name: str, value: Sequence[str], *, after: int) -> bool:
        """Return whether an update `after` a position gave a field this value, or one that the database computed."""
        return any(self._update_positions.get((name, digest), after) > after for digest in ("", *value))


class _LastWrites:
    """An index of how a request left each item and field."""

    def __init__(self, writes: Sequence[OwnedEffect]) -> None:
        self.actions: dict[_Item, Action] = {}
        self.values: dict[_ItemField, Sequence[str]] = {}
        self._by_site: dict[str, dict[Site, _Written]] = defaultdict(dict)
        for position, write in enumerate(writes):
            item = _identify_item(write.effect)
            self.actions[item] = write.effect.action
            for name, value in write.effect.values.items():
                self.values[item, name] = value
                self._by_site[name][write.site] = _Written(position, value)

    def find_replacement(self, site: Site, name: str, *, after: int) -> Sequence[str]:
        """Return the last value that another site gave a field `after` a position; empty if none did."""
        later = [last for other, last in self._by_site[name].items() if other != site and last.position > after]
        return max(later).value if later else ()


class ChangeCounter:
    """Tallies a request's effects, knowing how the `baselines`, the requests without a crash, write their data."""

    def __init__(self, baselines: Sequence[Recording]) -> None:
        self._usual_sites = {write.site for baseline in baselines for write in baseline.effects}
        self._temporary_sites = set.intersection(*map(_find_temporary_sites, baselines))
        self._written_back_fields = set.intersection(*map(_find_written_back_fields, baselines))
        self._final_writers: set[_SiteField] = set()
        for baseline in baselines:
            self._final_writers |= _find_final_writers(baseline, self._written_back_fields)
        self._final_values = _find_constant_final_values(baselines)
        self._item_values = _find_constant_item_values(baselines)

    def tally(self, recording: Recording) -> dict[Site, Tally]:
        """Return the tally of each site. Caches, temporary files and locks are left out."""
        writes = self._select_lasting(recording)
        tallies: dict[Site, Tally] = {}
        history = _History(self._written_back_fields, self._final_writers)
        last_writes = _LastWrites(writes)
        for write in writes:
            tally = tallies.setdefault(write.site, Tally(write.effect))
            tally.count += 1
            tally.rows += write.effect.rows
            tally.items.add(write.effect.item)
            change = self._judge_write(write, history, last_writes)
            history.add(write)
            if change is not _Change.NO:
                tally.changes += 1
            if change is _Change.MAYBE:
                tally.doubts += 1
        return tallies

    def find_stale_sites(self, recording: Recording) -> set[Site]:
        """Return the sites whose last write to a field differs from the final value that all baselines share."""
        last_writes = {name: write for write in recording.effects for name in write.effect.values}
        return {
            write.site
            for name, write in last_writes.items()
            if name in self._final_values
            and compare_values(self._final_values[name], write.effect.values[name]) is Likeness.DIFFERENT
        }

    def _select_lasting(self, recording: Recording) -> list[OwnedEffect]:
        """Leave out caches and temporary items, and the removal of a lock that a crashed run left behind."""
        temporary_items = set()
        writes = []
        for write in drop_compaction(recording.effects):
            action = write.effect.action
            item = _identify_item(write.effect)
            is_clean_up = action is Action.REMOVE and item in temporary_items and write.site not in self._usual_sites
            if (write.site, action) in self._temporary_sites:
                temporary_items.add(item)
            elif action is not Action.CACHE and not is_clean_up:
                writes.append(write)
        return writes

    def _judge_write(self, write: OwnedEffect, history: _History, last_writes: _LastWrites) -> _Change:
        """Return whether an effect changed something."""
        effect = write.effect
        if effect.action not in (Action.SET, Action.REMOVE) or not effect.item:
            return _Change.YES
        item = _identify_item(effect)
        if effect.action is Action.REMOVE:
            return _Change.NO if Action.REMOVE in history.actions[item] else _Change.YES
        # An INSERT has no condition by which to recognise its row, so any from this site may have made the item.
        if not history.actions[item] and write.site not in history.adding_sites:
            return _Change.YES
        if last_writes.actions[item] is Action.REMOVE:  # such as a lock with a random token
            return _Change.NO
        changes = [self._judge_field(write, name, history, last_writes) for name in effect.values]
        return max(changes, default=_Change.NO)

    def _judge_field(self, write: OwnedEffect, name: str, history: _History, last_writes: _LastWrites) -> _Change:
        """Return whether a write left a new value in a field of an item that the request had already written."""
        value = write.effect.values[name]
        final_value = last_writes.values[_identify_item(write.effect), name]
        sources = history.list_sources(write, name)
        if any(source.has(value) for source in sources):
            is_changed = are_equal(value, final_value) and self._is_reversal(write, name, history)
            is_doubtful = any(source.has_unknown for source in sources)
        else:
            ends_as_usual = are_equal(final_value, self._item_values.get(name, ()))
            is_changed = not ends_as_usual and (write.site, name) not in self._written_back_fields
            is_doubtful = is_unreadable(value) or any(source.may_have(value) for source in sources)
        if not is_changed:
            return _Change.NO
        # A later write under another condition may restore the usual final value, as happens to a fencing token.
        replacement = last_writes.find_replacement(write.site, name, after=history.length)
        is_replaced = are_equal(replacement, self._final_values.get(name, ()))
        return _Change.MAYBE if is_doubtful or is_replaced else _Change.YES

    def _is_reversal(self, write: OwnedEffect, name: str, history: _History) -> bool:
        """Return whether a repeated write puts an outdated value back in a field, such as "paid" after "shipped"."""
        item_field = (_identify_item(write.effect), name)
        previous = history.latest.get(item_field)
        if previous is None or write.site not in history.sites:
            return False
        value = write.effect.values[name]
        is_usual_final_value = are_equal(value, self._item_values.get(name, ()))
        if is_usual_final_value and previous.value:
            return False
        # An update under another condition may have changed the same row, and this write may only repeat its value.
        if are_equal(value, previous.value) or history.may_have_updated(name, value, after=previous.position):
            return False
        # The right value may differ in every request, so it is recognised by the site that usually writes it last.
        return not history.from_final_writers[item_field].has(value)


def are_equal(value: Iterable[str], other: Iterable[str]) -> bool:
    """Return whether two values are certainly equal. One that the database computes equals no other."""
    return not set(select_certain(value)).isdisjoint(other)


def _find_written_back_fields(recording: Recording) -> set[_SiteField]:
    """Return the fields that a site rewrites without changing them, for example by saving a whole row."""
    current_values: dict[str, Sequence[str]] = {}
    written = set()
    changed = set()
    for write in recording.effects:
        for name, value in write.effect.values.items():
            written.add((write.site, name))
            if not are_equal(value, current_values.get(name, ())):
                changed.add((write.site, name))
            current_values[name] = value
    return written - changed


def _find_final_writers(recording: Recording, written_back: Collection[_SiteField]) -> set[_SiteField]:
    """Return the sites that are the last to update a field of some item, each with that field."""
    last_writers = {}
    for write in recording.effects:
        for name in write.effect.values:
            if _is_update(write, name, written_back):
                last_writers[write.effect.item, name] = (write.site, name)
    return set(last_writers.values())


def _find_temporary_sites(recording: Recording) -> set[tuple[Site, Action]]:
    """Return the sites and actions that only touch what their owner both creates and removes, such as a lock."""
    writes = [write for write in recording.effects if write.effect.kind in (EffectKind.FILE, EffectKind.REDIS)]
    writes = [write for write in writes if write.effect.action is not Action.CACHE]
    owners = {write.owner for write in writes}
    claims = {owner: Claims(write.effect for write in writes if write.owner == owner) for owner in owners}
    temporary = set()
    lasting = set()
    for write in writes:
        if write.effect.item and claims[write.owner].is_temporary(write.effect):
            temporary.add((write.site, write.effect.action))
        else:
            lasting.add((write.site, write.effect.action))
    return temporary - lasting


def _find_constant_final_values(recordings: Sequence[Recording]) -> dict[str, set[str]]:
    """Return the fields whose last write has the same value in every request, with that value."""
    samples: list[tuple[str, Sequence[str]]] = []
    for recording in recordings:
        samples += _collect_last_values(write.effect for write in recording.effects).items()
    return _select_constants(samples)


def _find_constant_item_values(recordings: Sequence[Recording]) -> dict[str, set[str]]:
    """Return the final value of each field that ends the same in all the items that set it (at least two)."""
    samples: list[tuple[str, Sequence[str]]] = []
    for recording in recordings:
        effects_by_item = defaultdict(list)
        for _owner, effect in recording.effects:
            if effect.action is Action.SET:
                effects_by_item[effect.item].append(effect)
        for effects in effects_by_item.values():
            samples += _collect_last_values(effects).items()
    return _select_constants(samples)


def _select_constants(samples: Iterable[tuple[str, Sequence[str]]]) -> dict[str, set[str]]:
    """Given pairs of a field and a value, return the fields that occur several times, always with the same value."""
    values_by_field = defaultdict(list)
    for name, value in samples:
        values_by_field[name].append(set(select_certain(value)))
    constants = {}
    for name, values in values_by_field.items():
        shared_digests = set.intersection(*values)
        if len(values) > 1 and shared_digests:
            constants[name] = shared_digests
    return constants


def _collect_last_values(effects: Iterable[Effect]) -> dict[str, Sequence[str]]:
    return {name: value for effect in effects for name, value in effect.values.items()}


def _is_update(write: OwnedEffect, name: str, written_back: Collection[_SiteField]) -> bool:
    """Return whether a write gives a field of an existing item a value, rather than writing back the one it had."""
    # An increment also has the action ADD, but the database computes its value.
    is_insert = write.effect.action is Action.ADD and all(write.effect.values.values())
    return not is_insert and (write.site, name) not in written_back


def _identify_item(effect: Effect) -> _Item:
    table = effect.target if effect.kind is EffectKind.SQL else ""
    return effect.kind, table, effect.item
