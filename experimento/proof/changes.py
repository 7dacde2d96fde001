"""Count how often each site of a request really changed something. Writing the same value again is no change.

A field is a column or the like, and an item is a row, a key or a file. A value is a set of digests: two values are
equal if they share one. A value that the database computes has none.
"""

from collections import defaultdict
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, field
from enum import Enum, auto

from celery_accounting.effects.digests import select_certain
from celery_accounting.effects.record import Action, Effect, EffectKind
from experimento.proof.recording import OwnedEffect, Recording, Site

_SiteField = tuple[Site, str]  # a site, and the name of a field that it writes


class _Change(Enum):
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


class ChangeCounter:
    """Tallies a request's effects, knowing how the `baselines`, the requests without a crash, write their data."""

    def __init__(self, baselines: Sequence[Recording]) -> None:
        self._temporary_sites = set.intersection(*map(_find_temporary_sites, baselines))
        self._written_back_fields = set.intersection(*map(_find_written_back_fields, baselines))
        self._final_writers: set[_SiteField] = set()
        for baseline in baselines:
            self._final_writers |= _find_final_writers(baseline, self._written_back_fields)
        self._final_values = _find_constant_final_values(baselines)
        self._item_values = _find_constant_item_values(baselines)

    def tally(self, recording: Recording) -> dict[Site, Tally]:
        """Return the tally of each site. Caches, temporary files and locks are left out."""
        writes = [write for write in recording.effects if self._is_lasting(write)]
        tallies: dict[Site, Tally] = {}
        for index, write in enumerate(writes):
            tally = tallies.setdefault(write.site, Tally(write.effect))
            tally.count += 1
            tally.rows += write.effect.rows
            tally.items.add(write.effect.item)
            change = self._judge_write(write, earlier=writes[:index], later=writes[index + 1 :])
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
            if name in self._final_values and not are_equal(self._final_values[name], write.effect.values[name])
        }

    def _is_lasting(self, write: OwnedEffect) -> bool:
        action = write.effect.action
        return action is not Action.CACHE and (write.site, action) not in self._temporary_sites

    def _judge_write(self, write: OwnedEffect, earlier: Sequence[OwnedEffect], later: Sequence[OwnedEffect]) -> _Change:
        """Return whether an effect changed something, given the request's `earlier` and `later` effects."""
        effect = write.effect
        if effect.action not in (Action.SET, Action.REMOVE) or not effect.item:
            return _Change.YES
        item_history = _select_same_item(earlier, effect)
        if effect.action is Action.REMOVE:
            was_removed = any(other.action is Action.REMOVE for other in item_history)
            return _Change.NO if was_removed else _Change.YES
        # An INSERT has no condition by which to recognise its row, so any from this site may have made the item.
        item_history += [
            other.effect for other in earlier if other.effect.action is Action.ADD and other.site == write.site
        ]
        if not item_history:
            return _Change.YES
        return self._judge_overwrite(write, item_history, earlier, later)

    def _judge_overwrite(
        self,
        write: OwnedEffect,
        item_history: Sequence[Effect],
        earlier: Sequence[OwnedEffect],
        later: Sequence[OwnedEffect],
    ) -> _Change:
        """Return whether a write left new values in an item. `item_history` has the earlier writes to that item."""
        remaining = [write.effect, *_select_same_item(later, write.effect)]
        if remaining[-1].action is Action.REMOVE:  # such as a lock with a random token
            return _Change.NO
        # Saving a whole row also rewrites values that another site stored, perhaps with a different WHERE clause.
        sources = [*item_history, *_select_other_sites(earlier, write.site)]
        final_values = _collect_last_values(remaining)

        changed_fields = set()
        for name, value in write.effect.values.items():
            was_written = any(are_equal(value, source.values.get(name, ())) for source in sources)
            if was_written:
                is_changed = are_equal(value, final_values[name]) and self._is_reversal(write, name, earlier)
            else:
                ends_as_usual = are_equal(final_values[name], self._item_values.get(name, ()))
                is_changed = not ends_as_usual and (write.site, name) not in self._written_back_fields
            if is_changed:
                changed_fields.add(name)
        if not changed_fields:
            return _Change.NO
        doubtful_fields = self._find_doubtful_fields(sources, _select_other_sites(later, write.site))
        return _Change.MAYBE if changed_fields <= doubtful_fields else _Change.YES

    def _find_doubtful_fields(self, earlier: Sequence[Effect], later: Sequence[Effect]) -> set[str]:
        """Return the fields in which a value that looks new may be no change.

        The database may have computed that same value for an `earlier` write. Or a `later` write under another
        condition may replace it with the usual final value, as happens to a fencing token.
        """
        computed = {name for effect in earlier for name, value in effect.values.items() if not value}
        last_values = _collect_last_values(later)
        replaced = {name for name, value in last_values.items() if are_equal(value, self._final_values.get(name, ()))}
        return computed | replaced

    def _is_reversal(self, write: OwnedEffect, name: str, earlier: Sequence[OwnedEffect]) -> bool:
        """Return whether a repeated write puts an outdated value back in a field, such as "paid" after "shipped"."""
        is_repeat = any(other.site == write.site for other in earlier)
        field_writes = [other for other in earlier if name in other.effect.values]
        positions = [index for index, other in enumerate(field_writes) if _is_same_item(other.effect, write.effect)]
        if not is_repeat or not positions:
            return False
        value = write.effect.values[name]
        previous, *since_previous = field_writes[positions[-1] :]
        is_usual_final_value = are_equal(value, self._item_values.get(name, ()))
        if is_usual_final_value and previous.effect.values[name]:
            return False

        # An update under another condition may have changed the same row, and this write may only repeat its value.
        updates = [other for other in since_previous if _is_update(other, name, self._written_back_fields)]
        if not all(update.effect.values[name] for update in updates):
            return False  # the database computed a value, which may be this one
        # The right value may differ in every request, so it is recognised by the site that usually writes it last.
        item_writes = [field_writes[index] for index in positions]
        final_writes = [other for other in item_writes if (other.site, name) in self._final_writers]
        return not any(are_equal(value, other.effect.values[name]) for other in (previous, *updates, *final_writes))


def are_equal(value: Iterable[str], other: Iterable[str]) -> bool:
    """Return whether two values share a digest."""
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
    actions_by_item = defaultdict(list)
    for owner, effect in writes:
        actions_by_item[owner, effect.item].append(effect.action)
    temporary = set()
    lasting = set()
    for write in writes:
        actions = actions_by_item[write.owner, write.effect.item]
        if write.effect.item and actions[0] is not Action.REMOVE and actions[-1] is Action.REMOVE:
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
        values_by_field[name].append(set(value))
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


def _select_other_sites(writes: Iterable[OwnedEffect], site: Site) -> list[Effect]:
    return [write.effect for write in writes if write.site != site]


def _select_same_item(writes: Iterable[OwnedEffect], effect: Effect) -> list[Effect]:
    return [write.effect for write in writes if _is_same_item(write.effect, effect)]


def _is_same_item(effect: Effect, other: Effect) -> bool:
    if effect.kind is not other.kind or effect.item != other.item:
        return False
    return effect.kind is not EffectKind.SQL or effect.target == other.target  # the same condition, in the same table
