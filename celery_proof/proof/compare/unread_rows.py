"""Judge repeated SQL whose rows the agent could not read, as in a huge table or a SERIALIZABLE transaction.

`rows` compares the rows that were read, and leaves the rest to this module. Here a repeat is certain harm only if it is
a plain insert or an increment, or if the database counts more rows after it. Any other is `UNSEEN`, so undecided.
"""

from collections.abc import Iterable, Iterator, Mapping, Sequence

from celery_accounting.effects.record import Action, Effect
from celery_proof.proof.compare.row_values import RowFinding
from celery_proof.proof.model.points import Deviation, Doubt
from celery_proof.proof.model.recording import RELAY, OwnedEffect, Recording, Site, list_row_changes

_UNKNOWN_TABLE = "*"


class UnreadRows:
    """The writes whose rows were not read, in a trial or in any baseline.

    `repeated_sites` are the statements that ran more often than in any baseline, and each maps to its usual count.
    """

    def __init__(
        self, baselines: Sequence[Recording], recording: Recording, repeated_sites: Mapping[Site, int]
    ) -> None:
        self._repeated_sites = repeated_sites
        self._statements = _list_statements(recording)
        self._usual_statements = [_list_statements(baseline) for baseline in baselines]
        self.doubts = _find_doubts([recording, *baselines])  # why rows were not read, by site and table

    def list_repeats(self) -> Iterator[RowFinding]:
        """Yield a finding for each unread table that a repeated site wrote: harm if that is certain, else a doubt."""
        last_effects = {write.site: write.effect for write in self._statements}
        for (site, table), doubt in self.doubts.items():
            if site not in self._repeated_sites or site not in last_effects:
                continue
            effect = last_effects[site]
            has_added_again = table == effect.target and self._is_certain_addition(site, effect)
            if has_added_again or self._has_grown_table(site, table):
                yield RowFinding(Deviation.REPEATED, site, table)
            else:
                name = effect.target if table == _UNKNOWN_TABLE else table
                yield RowFinding(Deviation.UNSEEN, site, name, doubt=doubt)

    def doubt_if_repairable(self, finding: RowFinding) -> RowFinding:
        """Return a finding as undecided if a later, unread write may have made up for it, and otherwise unchanged.

        A retry inserts an order's lines again. An unread `DELETE` may have removed the first set.
        """
        for write in self._list_later_statements(finding.site):
            doubt = self.doubts.get((write.site, finding.table))
            if doubt is None:
                continue
            is_usual_addition = write.effect.action is Action.ADD and write.site not in self._repeated_sites
            if not is_usual_addition:
                return finding._replace(deviation=Deviation.UNSEEN, doubt=doubt)
        return finding

    def includes_site(self, site: Site) -> bool:
        """Return whether some of the rows that a site wrote were not read."""
        return any(unread_site == site for unread_site, _table in self.doubts)

    def is_fully_read(self, site: Site, table: str) -> bool:
        """Return whether all that a site wrote was read, and so was all that any site wrote to a table."""
        if self.includes_site(site):
            return False
        return all(unread_table != table for _site, unread_table in self.doubts)

    def count_surplus_rows(self, table: str) -> int | None:
        """Return how many more rows than usual a table gained, if SERIALIZABLE let the agent only count them.

        Return None for any other table, if a count is unknown, or if the baselines disagree.
        """
        was_counted = any(table in write.effect.growth for write in self._statements)
        if not was_counted:
            return None
        usual_growths = {_sum_growth(statements, table) for statements in self._usual_statements}
        if len(usual_growths) > 1:
            return None
        (usual_growth,) = usual_growths
        growth = _sum_growth(self._statements, table)
        if growth is None or usual_growth is None:
            return None
        return growth - usual_growth

    def _has_grown_table(self, site: Site, table: str) -> bool:
        """Return whether a repeat added unread rows, as a trigger does to `audit`, and nothing removed as many."""
        statements = [write for write in self._statements if write.site == site]
        usual_count = self._repeated_sites[site]
        repeats = statements[usual_count:]
        added_by_repeats = _sum_growth(repeats, table)
        surplus = self.count_surplus_rows(table)
        if added_by_repeats is None or surplus is None:
            return False
        return added_by_repeats > 0 and surplus > 0

    def _is_certain_addition(self, site: Site, effect: Effect) -> bool:
        """Return whether a usual site inserted or incremented again, and no other statement can have undone that."""
        usual_count = self._repeated_sites[site]
        if usual_count == 0:
            return False
        actions = {write.effect.action for write in self._statements if write.site == site}
        if actions != {Action.ADD}:
            return False
        return not any(_may_undo(write.effect, effect) for write in self._list_later_statements(site))

    def _list_later_statements(self, site: Site) -> Iterator[OwnedEffect]:
        """Yield the statements of other sites that came after a site's first."""
        has_begun = False
        for write in self._statements:
            if write.site == site:
                has_begun = True
            elif has_begun:
                yield write


def _list_statements(recording: Recording) -> list[OwnedEffect]:
    """Return the SQL writes whose rows the agent tried to read, without a relay's and those to a cache."""
    writes = [write for write in recording.effects if write.effect.changes is not None]
    return [write for write in writes if write.owner != RELAY and write.effect.action is not Action.CACHE]


def _find_doubts(recordings: Iterable[Recording]) -> dict[tuple[Site, str], Doubt]:
    """Return, by site and table, the first reason why the written rows are unknown in any of these requests."""
    doubts: dict[tuple[Site, str], Doubt] = {}
    for recording in recordings:
        for write in _list_statements(recording):
            effect = write.effect
            for table, obstacle in effect.unread.items():
                is_serializable = table in effect.growth  # only then does the agent count rows that it cannot read
                doubt = Doubt.ISOLATION if is_serializable else Doubt(obstacle)
                doubts.setdefault((write.site, table), doubt)
            if effect.action is Action.UNSURE:  # its commit may have failed
                changed_tables = [change.table for change in list_row_changes([effect])]
                for table in {effect.target, *changed_tables}:
                    doubts.setdefault((write.site, table), Doubt.STATEMENT)
    return doubts


def _sum_growth(statements: Iterable[OwnedEffect], table: str) -> int | None:
    """Return how many rows some statements added to a table, less those that they removed; None if it is unknown."""
    growth = 0
    for _owner, effect in statements:
        if _UNKNOWN_TABLE in effect.unread:
            return None
        is_counted = table in effect.growth and effect.action in (Action.ADD, Action.SET)  # `TRUNCATE` is not
        if table in effect.unread and not is_counted:
            return None
        read_rows = [row for row in list_row_changes([effect]) if row.table == table]
        inserted = sum(row.before is None for row in read_rows)
        deleted = sum(row.after is None for row in read_rows)
        unread_growth = effect.growth.get(table, 0)
        growth += inserted - deleted + unread_growth
    return growth


def _may_undo(later: Effect, addition: Effect) -> bool:
    """Return whether a later statement may delete the rows of an insert, or assign the column of an increment.

    `SET points = 0` undoes a repeated `points = points + 1`, but `SET state = 'done'` does not.
    """
    table = addition.target
    deleted_rows = [change for change in list_row_changes([later]) if change.after is None]
    if any(row.table == table for row in deleted_rows):
        return True

    if later.target != table:  # a cascade, a trigger or a function may still reach the table
        may_write_anywhere = later.target == _UNKNOWN_TABLE and bool(later.unread)
        return may_write_anywhere or table in later.unread

    if not later.values:  # without columns to go by, only another addition is safe
        return later.action is not Action.ADD
    return any(column in addition.values for column in later.values)
