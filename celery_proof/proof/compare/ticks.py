"""Tell a periodic task's work from what each of its ticks does anyway, such as taking a lock or logging its run."""

from collections import Counter
from collections.abc import Collection, Hashable, Iterable, Sequence

from celery_accounting.effects.record import Effect, EffectKind
from celery_proof.proof.compare.claims import list_column_writes
from celery_proof.proof.model.points import EffectDifference, name_effect
from celery_proof.proof.model.recording import OwnedEffect, Recording, Site


class TickRoutine:
    """The effects that a tick has even without any work."""

    def __init__(self, usual: Recording, idle: Recording, ticks: int, payments: Collection[str] = ()) -> None:
        """`ticks` is how many followed the one that had the fault."""
        self._usual = usual
        self._usual_counts = _count_sites(usual.effects)
        self._allowed = _count_sites(list(idle.effects) * ticks)
        owed = _count_sites(owned for owned in idle.effects if _is_owed_by_each_tick(owned.effect, payments))
        self._rounds = {site: size for site, size in owed.items() if size == self._usual_counts[site]}
        # One line may do both: `POST []` in an idle tick, and `POST [{"id": 7}]` for a due row.
        self._work = set(map(_describe_shape, usual.effects)) - set(map(_describe_shape, idle.effects))

    def drop_from(self, effects: Sequence[OwnedEffect]) -> list[OwnedEffect]:
        """Remove the earlier ticks' routine. Two ticks give `lock, mail, lock`; the result is `mail, lock`."""
        counts = _count_sites(effects)
        surplus = counts - self._usual_counts
        to_drop = surplus & self._allowed  # for each site, no more than the idle ticks would have done
        for site, size in self._rounds.items():
            # Two of today's three digests and all of tomorrow's are five mails, and one is still missing.
            if size < counts[site] < 2 * size:
                to_drop[site] = size
        kept = []
        for owned in effects:
            if to_drop[owned.site] and _describe_shape(owned) not in self._work:
                to_drop[owned.site] -= 1
            else:
                kept.append(owned)
        return kept

    def explains(self, difference: EffectDifference, effects: Sequence[OwnedEffect]) -> bool:
        """Return whether a routine line ran as often as usual, and only says something else, such as `0 sent`."""
        counts = _count_sites(effects)
        line = (difference.kind, difference.where)
        on_line = [
            owned for owned in (*self._usual.effects, *effects) if (owned.effect.kind, owned.effect.where) == line
        ]
        if difference.caller:
            on_line = [owned for owned in on_line if difference.caller in owned.effect.stack]
        if not (on_line and difference.kind.is_seen) or not self._work.isdisjoint(map(_describe_shape, on_line)):
            return False
        return all(
            counts[owned.site] == self._usual_counts[owned.site] <= self._allowed[owned.site] for owned in on_line
        )


def _is_owed_by_each_tick(effect: Effect, payments: Collection[str]) -> bool:
    """Tomorrow's ping replaces today's, but tomorrow's mail or payment does not."""
    return effect.kind is EffectKind.MAIL or name_effect(effect.kind, effect.target) in payments


def _count_sites(effects: Iterable[OwnedEffect]) -> Counter[Site]:
    return Counter(owned.site for owned in effects)


def _describe_shape(owned: OwnedEffect) -> Hashable:
    """Return an effect's site and size, and the columns that it changes apart from timestamps."""
    effect = owned.effect
    columns = frozenset(write.column for write in list_column_writes(effect) if not write.is_stamp)
    return owned.site, effect.rows, len(effect.content), columns
