"""Judge a request's SQL by the rows that it left: how many of them here, and their values in `row_values`.

Where the agent could not read a table, only a plain insert or an increment is certain harm, or a repeat
after which the database counts more rows.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from celery_accounting.effects.record import Action, Effect
from experimento.proof.compare.row_history import Execution, RequestRows, RowHistory, describe_new_row
from experimento.proof.compare.row_values import RowFinding, UsualValues, ValueComparison
from experimento.proof.model.declarations import Declarations
from experimento.proof.model.points import Deviation, Doubt
from experimento.proof.model.recording import RELAY, WEB, OwnedEffect, Recording, Site


class _TableCounts:
    """The rows that a request added to one table and removed from it, by site."""

    def __init__(self) -> None:
        self.added = Counter[Site]()  # only the rows that remain
        self.removed = Counter[Site]()
        self.old_rows_removed: set[RowHistory] = set()  # those that existed before the compared code ran


class RowComparison:
    """The rows of one request and those of the baselines.

    `repeated_sites` ran more often than in any baseline, and each maps to its usual count. The rows
    that the web server adds are counted only `with_web`.
    """

    def __init__(
        self,
        baselines: Sequence[Recording],
        recording: Recording,
        repeated_sites: Mapping[Site, int],
        declared: Declarations,
        *,
        with_web: bool,
    ) -> None:
        self._repeated_sites = repeated_sites
        self._statements = _list_statements(recording)
        self._usual_statements = [_list_statements(baseline) for baseline in baselines]
        self._unread = _find_unread([recording, *baselines])
        usual_rows = [RequestRows(baseline.effects, self._unread) for baseline in baselines]
        rows = RequestRows(recording.effects, self._unread)
        self._rows = rows
        self._usual_rows = usual_rows
        self._usual = UsualValues(usual_rows)
        self._values = ValueComparison(self._usual, rows, repeated_sites, declared)
        self._usual_counts = [_count_rows(baseline, with_web=with_web) for baseline in usual_rows]
        self._counts = _count_rows(rows, with_web=with_web)

    def list_repeats(self) -> list[RowFinding]:
        """Return what the repeated sites changed for good, or may have."""
        findings = list(dict.fromkeys(self._values.list_repeats()))
        for table in list(self._counts):
            findings += self._list_extra_additions(table)
            findings += self._list_extra_removals(table)
        return [*map(self._doubt_if_partly_read, findings), *self._list_unread_repeats()]

    def list_missing(self) -> Iterator[RowFinding]:
        """Yield the sites that added fewer rows than all baselines agree on, if their table lacks rows too."""
        for table, usual in list(self._usual_counts[-1].items()):
            added = self._counts[table].added
            do_baselines_agree = all(counts[table].added == usual.added for counts in self._usual_counts)
            if do_baselines_agree and added.total() < usual.added.total():
                for site in usual.added - added:
                    if self._is_fully_read(site, table):
                        yield RowFinding(Deviation.MISSING, site, table, counts=(added[site], usual.added[site]))

    def list_altered(self) -> Iterator[RowFinding]:
        """Yield the columns that end unlike in every baseline."""
        return (finding for finding in self._values.list_altered() if self._is_fully_read(finding.site, finding.table))

    def _is_fully_read(self, site: Site, table: str) -> bool:
        return all(unread_site != site and unread_table != table for unread_site, unread_table in self._unread)

    def _has_unread_rows(self, site: Site) -> bool:
        return any(unread_site == site for unread_site, _table in self._unread)

    def can_do_without(self, site: Site) -> bool:
        """Return whether the rows end as in every baseline, although some of a site's statements are missing.

        `state = 'started'` was never stored, but `state = 'done'` was. Or neither `n + 1` nor the later `n - 1` ran.
        """
        usual_rows = [row for baseline in self._usual_rows for row in _list_touched_rows(baseline, site)]
        if not usual_rows or self._has_unread_rows(site):
            return False
        if any(_must_be_written(site, row) for row in usual_rows):
            return False
        columns = {(row.table, column) for row in usual_rows for column in row.list_columns_written_by(site)}
        tables_with_passing_rows = {row.table for row in usual_rows if row.addition and row.removal}
        writers = {writer for row in usual_rows for writer in row.sites}  # they tell these rows from a table's others

        def describe_end(rows: RequestRows) -> tuple[object, ...]:
            new_row_counts = [rows.turnovers[table].new_rows for table in sorted(tables_with_passing_rows)]
            return *new_row_counts, *(rows.count_changed_values(*column, writers) for column in sorted(columns))

        return all(describe_end(self._rows) == describe_end(baseline) for baseline in self._usual_rows)

    def is_clean_up(self, site: Site) -> bool:
        """Return whether a site only deletes rows that are older than its request, and so may find none."""
        rows = [row for baseline in self._usual_rows for row in _list_touched_rows(baseline, site)]
        return bool(rows) and all(row.removed_by == site and not row.addition for row in rows)

    def is_judged_by_values(self, site: Site) -> bool:
        """Return whether a site's count varies only because its table grows, so that the values of its rows decide."""
        if self._has_unread_rows(site):
            return False
        tables = {row.table for row in _list_touched_rows(self._usual_rows[-1], site)}
        is_rebuild = bool(tables) and all(map(self._has_one_set_of_rows, tables))
        return is_rebuild or self._is_full_sweep(site)

    def _has_one_set_of_rows(self, table: str) -> bool:
        """Return whether every baseline empties a table and fills it, and this request has filled it once or never."""
        turnover = self._rows.turnovers[table]
        is_usually_rebuilt = all(baseline.turnovers[table].is_rebuild for baseline in self._usual_rows)
        return is_usually_rebuilt and (turnover.is_rebuild or turnover.most_new_rows == 0)

    def _is_full_sweep(self, site: Site) -> bool:
        """Return whether a site updated the request's own rows and all those that it updated in the baselines."""
        rows = _list_touched_rows(self._rows, site)
        if any(site in (row.added_by, row.removed_by) for row in rows):
            return False
        for baseline in self._usual_rows:
            usual = _list_touched_rows(baseline, site)
            has_own_rows = 0 < _count_new_rows(usual) <= _count_new_rows(rows)
            if not has_own_rows or not {row.id for row in usual} <= {row.id for row in rows}:
                return False
        return True

    def _is_extra(self, execution: Execution | None, site: Site) -> bool:
        """Return whether an execution is a site's, and comes after its usual ones."""
        return execution is not None and execution.site == site and execution.number > self._repeated_sites[site]

    def _list_extra_additions(self, table: str) -> Iterator[RowFinding]:
        added = self._counts[table].added
        usual = [counts[table].added for counts in self._usual_counts]
        usual_total = max(counts.total() for counts in usual)
        is_growing_rebuild = self._has_one_set_of_rows(table) and len({counts.total() for counts in usual}) > 1
        if added.total() <= usual_total or is_growing_rebuild:
            return
        for site in self._select_grown_sites(added, usual):
            rows = _list_added_rows(self._rows, site, table)
            if not any(self._is_extra(row.addition, site) for row in rows):
                continue  # the first run added more than the baselines did
            usual_copies = max(_count_copies(_list_added_rows(baseline, site, table)) for baseline in self._usual_rows)
            if not self._usual.is_steady(site) and _count_copies(rows) <= usual_copies:
                yield RowFinding(Deviation.UNSEEN, site, table)
            elif self._repeated_sites[site]:
                yield RowFinding(Deviation.REPEATED, site, table)
            elif usual_total:
                yield RowFinding(Deviation.REPEATED, site, table, counts=(added.total(), usual_total))
            else:
                yield RowFinding(Deviation.UNEXPECTED, site, table)

    def _list_extra_removals(self, table: str) -> Iterator[RowFinding]:
        actual = self._counts[table]
        usual = [counts[table] for counts in self._usual_counts]
        # A retry clears the half of the rows that it finds, and fails again. Then it is the insert that is missing.
        was_complete = self._rows.turnovers[table].most_new_rows >= min(
            baseline.turnovers[table].new_rows for baseline in self._usual_rows
        )
        lacks_own_rows = was_complete and actual.added.total() < min(counts.added.total() for counts in usual)
        usual_removals = {len(counts.old_rows_removed) for counts in usual}
        lacks_old_rows = len(actual.old_rows_removed) > max(usual_removals)
        if not lacks_own_rows and not lacks_old_rows:
            return
        if self._count_surplus_rows(table) == 0:  # it replaced its own rows, which look old because they were not read
            return
        is_steady = len(usual_removals) == 1
        for site in self._select_grown_sites(actual.removed, [counts.removed for counts in usual]):
            rows = [row for row in self._rows.histories if row.table == table and self._is_extra(row.removal, site)]
            rows = [row for row in rows if (lacks_old_rows if row in actual.old_rows_removed else lacks_own_rows)]
            if not rows:
                continue
            if any(row.addition for row in rows) or (is_steady and self._repeated_sites[site]):
                yield RowFinding(Deviation.REPEATED, site, table)
            else:  # it may be a clean-up that only some requests have
                yield RowFinding(Deviation.UNEXPECTED, site, table)

    def _select_grown_sites(self, actual: Counter[Site], usual: Sequence[Counter[Site]]) -> list[Site]:
        """Return the repeated sites that have more rows than in any baseline."""
        repeated = [site for site in actual if site in self._repeated_sites]
        return [site for site in repeated if actual[site] > max(counts[site] for counts in usual)]

    def _doubt_if_partly_read(self, finding: RowFinding) -> RowFinding:
        """Leave a finding undecided if an unread write to its table may have made up for it."""
        for write in self._list_possible_repairs(finding.site):
            doubt = self._unread.get((write.site, finding.table))
            is_plain_addition = write.effect.action is Action.ADD and write.site not in self._repeated_sites
            if doubt and not is_plain_addition:
                return finding._replace(deviation=Deviation.UNSEEN, doubt=doubt)
        return finding

    def _list_unread_repeats(self) -> Iterator[RowFinding]:
        effects = {write.site: write.effect for write in self._statements}
        for (site, table), doubt in self._unread.items():
            if site not in self._repeated_sites or site not in effects:
                continue
            effect = effects[site]
            is_addition = table == effect.target and self._is_certain_addition(site, effect)
            if is_addition or self._has_grown_table(site, table):
                yield RowFinding(Deviation.REPEATED, site, table)
            else:
                name = effect.target if table == "*" else table
                yield RowFinding(Deviation.UNSEEN, site, name, doubt=doubt)

    def _has_grown_table(self, site: Site, table: str) -> bool:
        """Return whether a repeat added unread rows, as a trigger does to `audit`, and nothing removed as many."""
        repeats = [write for write in self._statements if write.site == site][self._repeated_sites[site] :]
        surplus = self._count_surplus_rows(table) or 0
        added_by_repeats = _sum_growth(repeats, table) or 0
        return surplus > 0 and added_by_repeats > 0

    def _count_surplus_rows(self, table: str) -> int | None:
        """Return how many more rows than usual a table gained, if SERIALIZABLE let the agent only count them."""
        if not any(table in write.effect.growth for write in self._statements):
            return None
        growth = _sum_growth(self._statements, table)
        usual, *others = {_sum_growth(statements, table) for statements in self._usual_statements}
        if growth is None or usual is None or others:
            return None
        return growth - usual

    def _is_certain_addition(self, site: Site, effect: Effect) -> bool:
        """Return whether a usual site inserted or incremented again, and no other statement can have undone that."""
        actions = {write.effect.action for write in self._statements if write.site == site}
        if actions != {Action.ADD} or not self._repeated_sites[site]:
            return False
        return not any(_may_undo(write.effect, effect) for write in self._list_possible_repairs(site))

    def _list_possible_repairs(self, site: Site) -> Iterator[OwnedEffect]:
        """Yield the statements of other sites that came after a site's first."""
        has_begun = False
        for write in self._statements:
            if write.site == site:
                has_begun = True
            elif has_begun:
                yield write


def _list_statements(recording: Recording) -> list[OwnedEffect]:
    writes = [write for write in recording.effects if write.effect.changes is not None]
    return [write for write in writes if write.owner != RELAY and write.effect.action is not Action.CACHE]


def _sum_growth(statements: Iterable[OwnedEffect], table: str) -> int | None:
    """Return the rows that some statements added to a table, less those that they removed; None if it is unknown."""
    growth = 0
    for _owner, effect in statements:
        is_counted = table in effect.growth and effect.action in (Action.ADD, Action.SET)  # `TRUNCATE` is not
        if "*" in effect.unread or (table in effect.unread and not is_counted):
            return None
        rows = [row for row in effect.changes or () if row.table == table]
        growth += effect.growth.get(table, 0)
        growth += sum(row.before is None for row in rows)
        growth -= sum(row.after is None for row in rows)
    return growth


def _find_unread(recordings: Iterable[Recording]) -> dict[tuple[Site, str], Doubt]:
    """Return why a site's rows in a table are not known in every one of these requests."""
    unread: dict[tuple[Site, str], Doubt] = {}
    for recording in recordings:
        for write in _list_statements(recording):
            effect = write.effect
            for table, obstacle in effect.unread.items():
                unread.setdefault((write.site, table), Doubt.ISOLATION if table in effect.growth else Doubt(obstacle))
            if effect.action is Action.UNSURE:  # its commit may have failed
                for table in {effect.target, *(change.table for change in effect.changes or ())}:
                    unread.setdefault((write.site, table), Doubt.STATEMENT)
    return unread


def _count_rows(rows: RequestRows, *, with_web: bool) -> dict[str, _TableCounts]:
    def is_compared(site: Site) -> bool:
        return with_web or site.owner != WEB

    counts: dict[str, _TableCounts] = defaultdict(_TableCounts)
    for row in rows.histories:
        table = counts[row.table]
        adder = row.added_by if row.added_by and is_compared(row.added_by) else None
        if row.removed_by and is_compared(row.removed_by):
            table.removed[row.removed_by] += 1
            if not adder:
                table.old_rows_removed.add(row)
        elif adder:
            table.added[adder] += 1
    return counts


def _list_touched_rows(rows: RequestRows, site: Site) -> list[RowHistory]:
    return [row for row in rows.histories if site in row.sites]


def _count_new_rows(rows: Iterable[RowHistory]) -> int:
    return len([row for row in rows if row.addition])


def _list_added_rows(rows: RequestRows, site: Site, table: str) -> list[RowHistory]:
    return [row for row in rows.histories if row.added_by == site and row.table == table and not row.removal]


def _count_copies(rows: Sequence[RowHistory]) -> int:
    return len(rows) - len(set(map(describe_new_row, rows)))


def _must_be_written(site: Site, row: RowHistory) -> bool:
    """Return whether no other write can make up for what a site does to a row in a baseline."""
    if site == row.added_by:
        return not row.removal
    if site == row.removed_by:
        return not row.addition
    # An older row may already have the site's value only because of the proof's earlier requests.
    return not (row.addition or row.list_columns_written_by(site))


def _may_undo(other: Effect, addition: Effect) -> bool:
    """Return whether a statement may delete the rows of an insert, or assign the column of an increment."""
    if any(change.table == addition.target and change.after is None for change in other.changes or ()):
        return True
    if other.target != addition.target:
        return addition.target in other.unread or (other.target == "*" and bool(other.unread))
    is_understood = other.action is Action.ADD or bool(other.values)
    return not is_understood or not other.values.keys().isdisjoint(addition.values)
