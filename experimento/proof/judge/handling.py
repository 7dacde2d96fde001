"""Separate a request's usual work from what its error handlers did, and find what remains of that work.

A handler's row that says "failed" is neither a repeat of the row that says "sent" nor a substitute for it. But a
handler that makes the same call again, from another line, does the usual work.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace

from celery_accounting.effects.digests import NULL, Likeness, compare_values
from celery_accounting.effects.record import Action, Effect, EffectKind, Operation, RowChange
from celery_accounting.faults import FaultEvent, FaultEventKind
from experimento.proof.compare.content import list_changed_fields
from experimento.proof.compare.row_history import RequestRows, Value
from experimento.proof.model.points import Deviation, EffectDifference
from experimento.proof.model.recording import RELAY, WEB, OwnedEffect, Recording, Site

_HANDLER = "\1"  # the owner of a handler's effects, which may share a line with the usual ones
_WHOLE = ""  # in place of a column: a row that was added or removed, or an effect without rows
_ATTEMPT_COUNTER = re.compile(r"(?<![a-z])(?:retry|retries|tries)(?![a-z])|attempt", re.IGNORECASE)
_FAILURE_COLUMN = re.compile(r"fail|error", re.IGNORECASE)

Compare = Callable[[Recording], list[EffectDifference]]


@dataclass(frozen=True, slots=True)
class Remains:
    """What a task or a view left after an error."""

    differences: Sequence[EffectDifference] = ()  # those of the whole request, apart from its handlers
    left: Sequence[OwnedEffect] = ()  # its usual effects that happened, and were not undone
    locks: Sequence[OwnedEffect] = ()  # those of them that it usually undoes or replaces, such as `processing`
    records: Sequence[Effect] = ()  # what its handlers stored
    calls: Sequence[Effect] = ()  # their other effects, such as an alert or a refund
    is_marked_failed: bool = False  # a handler replaced a state that the usual work sets
    has_claim: bool = False  # it stored something before the error and any other work, as a claim does
    has_started_over: bool = False  # the failed run went back to an earlier line


def list_effects_after_error(operations: Iterable[Operation], log: Iterable[FaultEvent]) -> Iterator[Effect]:
    """Yield what each run began or did between a failed attempt and its next attempt at that line."""
    last_events = {(event.process, event.number): event.kind for event in log if event.number}
    is_failing: dict[str, bool] = {}  # by run
    for operation in operations:
        if kind := last_events.get((operation.process, operation.number)):
            is_failing[operation.run] = kind is FaultEventKind.INJECTED
        elif is_failing.get(operation.run):
            yield from operation.effects


class UsualWork:
    """The effects that the owner of a failed line has in the baselines."""

    def __init__(self, baselines: Sequence[Recording], failed: Site) -> None:
        self._baselines = baselines
        self._failed = failed
        self._owners = {WEB, RELAY}
        self._effects: dict[Site, list[Effect]] = defaultdict(list)  # in the order of the code
        self._lasting: set[tuple[Site, str]] = set()
        for baseline in baselines:
            self._owners |= {owned.owner for owned in baseline.effects}
            own_effects = [owned for owned in baseline.effects if owned.owner == failed.owner]
            self._lasting |= _find_lasting(own_effects)
            for owned in own_effects:
                self._effects[owned.site].append(owned.effect)
        sites = list(self._effects)
        position = sites.index(failed) if failed in sites else len(sites)
        self._earlier_calls = {site.call for site in sites[:position]}
        self._later_sites = sites[position + 1 :]

    def find_remains(self, recording: Recording, after_error: Iterable[Effect], compare: Compare) -> Remains:
        """Return what a request left. `compare` returns how a recording differs from the baselines."""
        suspects = set(map(_identify, after_error))
        effects = [
            self._attribute(owned, is_after_error=_identify(owned.effect) in suspects) for owned in recording.effects
        ]
        effects = _set_aside_failed_attempts(effects, self._failed.owner)
        own_effects = [owned for owned in effects if owned.owner in (self._failed.owner, _HANDLER)]
        compared = [owned for owned in own_effects if owned.effect.action is not Action.CACHE]
        handling = [owned for owned in compared if owned.owner == _HANDLER and not self._is_retry(owned.effect)]
        lasting = _find_lasting(own_effects)
        lasting_sites = {site for site, _column in lasting}
        undone = self._find_undone(own_effects, lasting) if handling else set()

        work = [owned for owned in effects if owned.owner != _HANDLER and owned.site not in undone]
        differences = compare(recording._replace(effects=work))
        if handling:
            differences = self._drop_compensated(differences, recording._replace(effects=effects), compare)
        calls = [effect for _owner, effect in handling if not effect.kind.is_store]
        differences = [_doubt_if_refunded(difference, handling) for difference in differences]

        left = [owned for owned in work if owned.site in lasting_sites and self._is_work(owned, recording)]
        held_sites = {site for site, _column in lasting - self._lasting if site in self._effects}
        records = [
            owned.effect for owned in handling if _is_record(owned.effect, is_lasting=owned.site in lasting_sites)
        ]
        records = [record for record in records if not self._is_metric(record)]
        usual_states = _list_updated_columns(effect for effects in self._effects.values() for effect in effects)
        return Remains(
            [difference for difference in differences if not _counts_attempts(difference)],
            left,
            locks=[owned for owned in left if owned.site in held_sites],
            records=records,
            calls=calls,
            is_marked_failed=not usual_states.isdisjoint(_list_updated_columns(records)),
            has_claim=bool(left) and left[0].effect.kind.is_store and left[0].site not in self._later_sites,
            has_started_over=any(call in self._earlier_calls for call, *_content in suspects),
        )

    def _attribute(self, owned: OwnedEffect, *, is_after_error: bool) -> OwnedEffect:
        """Move an effect to its usual line or to the handler, if an error led to it."""
        effect = owned.effect
        is_errback = owned.owner not in self._owners
        if not (is_errback or (is_after_error and owned.owner == self._failed.owner)):
            return owned
        if owned.site in self._effects:
            stores_failure = owned.site in self._later_sites and self._stores_other_value(effect, owned.site)
            return OwnedEffect(_HANDLER, effect) if stores_failure else owned
        for site in sorted(self._effects, key=lambda site: site != self._failed):
            if self._is_equivalent(effect, site):
                return OwnedEffect(site.owner, effect._replace(stack=self._effects[site][0].stack))
        return OwnedEffect(_HANDLER, effect)

    def _is_equivalent(self, effect: Effect, site: Site) -> bool:
        """Return whether an effect from another line does what a site usually does."""
        usual = self._effects[site]
        if (effect.kind, effect.target, effect.action) != (usual[0].kind, usual[0].target, usual[0].action):
            return False
        if not effect.kind.is_store:
            usual_words = set.intersection(*(set(message.content) for message in usual))
            return usual_words.issubset(effect.content)
        writes_same_fields = effect.kind is not EffectKind.SQL or usual[0].values.keys() == effect.values.keys()
        return writes_same_fields and not self._stores_other_value(effect, site)

    def _stores_other_value(self, effect: Effect, site: Site) -> bool:
        """Return whether a write has a value in place of a constant, such as `failed` for `sent`. NULL says nothing."""
        if not effect.kind.is_store:
            return False
        if not effect.changes:
            usual = [baseline.select_site(site) for baseline in self._baselines]
            return any(NULL not in effect.values[name] for name in list_changed_fields(usual, [effect]))
        usual_rows = [row for usual in self._effects[site] for row in usual.changes or ()]
        return any(_replaces_constant(row, usual_rows) for row in effect.changes)

    def _find_undone(self, effects: Sequence[OwnedEffect], lasting: set[tuple[Site, str]]) -> set[Site]:
        """Return the sites whose final result a handler has removed or overwritten."""
        without_handlers = _find_lasting([owned for owned in effects if owned.owner != _HANDLER])
        lost = (without_handlers & self._lasting) - lasting
        return {site for site, _column in lost if (site, _WHOLE) not in lasting}

    def _drop_compensated(
        self, differences: Sequence[EffectDifference], whole: Recording, compare: Compare
    ) -> list[EffectDifference]:
        """Drop the repeats that the handlers make up for, as by deleting a row before the retry adds it again."""
        owner = self._failed.owner
        effects = [owned._replace(owner=owner) if owned.owner == _HANDLER else owned for owned in whole.effects]
        differing_lines = {difference.where for difference in compare(whole._replace(effects=effects))}
        return [
            difference
            for difference in differences
            if difference.deviation is Deviation.MISSING or difference.where in differing_lines
        ]

    def _is_metric(self, effect: Effect) -> bool:
        """Return whether a handler only counted the error in a key of all requests, which does not say what failed."""
        is_shared_counter = (
            effect.kind is EffectKind.REDIS and effect.target.startswith("INCR") and "*" not in effect.target
        )
        return is_shared_counter and not any(may_undo(effect, usual[0]) for usual in self._effects.values())

    def _is_retry(self, effect: Effect) -> bool:
        return effect.kind is EffectKind.PUBLISH and effect.target == self._failed.owner

    def _is_work(self, owned: OwnedEffect, recording: Recording) -> bool:
        """A publication is no work if its task ran and had no effect, as when its row was rolled back."""
        effect = owned.effect
        if effect.kind is not EffectKind.PUBLISH:
            return True
        has_effects = any(other.owner == effect.target for other in recording.effects)
        was_idle = effect.target in self._owners and effect.target in recording.tasks and not has_effects
        return not (was_idle or self._is_retry(effect))


def _set_aside_failed_attempts(effects: Sequence[OwnedEffect], owner: str) -> list[OwnedEffect]:
    """Give the handler each row that it marked, if a retry added another in its place, as in a log of deliveries."""
    rows = [row for row in RequestRows(effects, unread=()).histories if row.added_by and row.added_by.owner == owner]
    last_rows = {(row.added_by, row.table): row for row in rows}
    marked = {row.id for row in rows if not row.removal and any(site.owner == _HANDLER for site in row.sites)}
    abandoned = marked - {row.id for row in last_rows.values()}

    def is_abandoned(effect: Effect) -> bool:
        changed_rows = {change.row for change in effect.changes or ()}
        return bool(changed_rows) and changed_rows <= abandoned

    return [owned._replace(owner=_HANDLER) if is_abandoned(owned.effect) else owned for owned in effects]


def _find_lasting(effects: Sequence[OwnedEffect]) -> set[tuple[Site, str]]:
    """Return the site and the column of each change that nothing later undid, without caches and timestamps."""
    lasting = set()
    for row in RequestRows(effects, unread=()).histories:
        if row.addition and row.removal:
            continue
        if site := row.added_by or row.removed_by:
            lasting.add((site, _WHOLE))
        for column, writes in list(row.writes.items()):
            if writes and writes[-1].value and not row.is_restored(column) and not _ATTEMPT_COUNTER.search(column):
                lasting.add((writes[-1].site, column))

    last_actions = {effect.item: effect.action for _owner, effect in effects}
    written_items = {effect.item for _owner, effect in effects if effect.action is not Action.REMOVE}
    for owned in effects:
        effect = owned.effect
        is_removed = effect.item in written_items and last_actions[effect.item] is Action.REMOVE
        lacks_rows = effect.changes is None or effect.unread
        if lacks_rows and not is_removed and Recording([owned]).has_changes:
            lasting.add((owned.site, _WHOLE))
    return lasting


def _replaces_constant(row: RowChange, usual_rows: Sequence[RowChange]) -> bool:
    namesakes = [usual for usual in usual_rows if usual.table == row.table]
    if not namesakes:
        return False
    for column in {*(row.after or ()), *(namesakes[0].after or ())}:
        first, *others = (_read_column(usual, column) for usual in namesakes)
        is_constant = all(compare_values(first, other) is Likeness.EQUAL for other in others)
        value = _read_column(row, column)
        if is_constant and NULL not in value and compare_values(first, value) is Likeness.DIFFERENT:
            return True
    return False


def _read_column(row: RowChange, column: str) -> Value:
    values = {**(row.before or {}), **(row.after or {})}
    return values.get(column, ())


def _list_updated_columns(effects: Iterable[Effect]) -> set[tuple[str, str]]:
    """Return the table and the column of each update, apart from timestamps."""
    rows = [row for effect in effects for row in effect.changes or () if row.before]
    return {(row.table, column) for row in rows for column, value in (row.after or {}).items() if value}


def _is_record(effect: Effect, *, is_lasting: bool) -> bool:
    """Return whether a handler's effect tells of the failure. A clean-up does not, and `failed_at` does."""
    if not effect.kind.is_store or effect.action is Action.REMOVE:
        return False
    columns = [column for row in effect.changes or () for column in row.after or ()]
    return is_lasting or any(_FAILURE_COLUMN.search(column) or _ATTEMPT_COUNTER.search(column) for column in columns)


def _counts_attempts(difference: EffectDifference) -> bool:
    """Return whether a repeat only changed something that is named for counting attempts."""
    if difference.deviation is not Deviation.REPEATED or not difference.kind.is_store:
        return False
    return all(map(_ATTEMPT_COUNTER.search, difference.changed or [difference.target]))


def _doubt_if_refunded(difference: EffectDifference, handling: Iterable[OwnedEffect]) -> EffectDifference:
    is_repeat = difference.deviation is Deviation.REPEATED
    if is_repeat and any(may_undo(effect, difference) for _owner, effect in handling):
        return replace(difference, deviation=Deviation.UNSEEN)
    return difference


def may_undo(call: Effect, done: Effect | EffectDifference) -> bool:
    """Return whether a handler's call goes to the same HTTP service or Redis key as an effect, as a refund would."""
    if call.kind is not done.kind or call.kind not in (EffectKind.HTTP, EffectKind.REDIS):
        return False
    places = {effect.target.partition(" ")[2].partition("/")[0] for effect in (call, done)}
    return len(places) == 1


def _identify(effect: Effect) -> tuple[str, ...]:
    """Identify an effect without its rows, of which a request may own only some."""
    return effect.site, effect.item, repr(effect.values)
