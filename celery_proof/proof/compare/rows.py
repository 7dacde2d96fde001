"""Compare a trial's SQL with the baselines' by the rows that it left.

Running a statement twice proves nothing: a second `INSERT` adds an invoice, but a second `SET paid = true` changes
nothing. So `comparison` counts the statements, and asks `RowComparison` what came of them. This module counts rows,
`row_values` compares their values, and `unread_rows` handles the tables that the agent could not read.

A *baseline* is a request without a fault, and *usual* means "as in the baselines". A *site* is one statement in the
application's code. A row is *new* if the request added it, and otherwise *old*.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence

from celery_proof.proof.compare.row_creators import find_exchanged_tables, has_varying_data
from celery_proof.proof.compare.row_history import Execution, RequestRows, RowHistory, describe_new_row
from celery_proof.proof.compare.row_values import RowFinding, UsualValues, ValueComparison
from celery_proof.proof.compare.unread_rows import UnreadRows
from celery_proof.proof.model.declarations import Declarations
from celery_proof.proof.model.points import Deviation
from celery_proof.proof.model.recording import WEB, Recording, Site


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
        self._unread = UnreadRows(baselines, recording, repeated_sites)
        self._usual_rows = [RequestRows(baseline.effects, self._unread.doubts) for baseline in baselines]
        self._rows = RequestRows(recording.effects, self._unread.doubts)
        self._usual_values = UsualValues(self._usual_rows)
        self._values = ValueComparison(self._usual_values, self._rows, repeated_sites, declared)
        self._usual_counts = [_count_rows(baseline, with_web=with_web) for baseline in self._usual_rows]
        self._counts = _count_rows(self._rows, with_web=with_web)
        self._exchanged_tables = find_exchanged_tables(self._usual_rows, self._rows, repeated_sites)

    def list_repeats(self) -> list[RowFinding]:
        """Return what the repeated sites changed for good, or may have: values, added rows and removed rows."""
        findings = list(dict.fromkeys(self._values.list_repeats()))
        for table in list(self._counts):
            findings += self._list_extra_additions(table)
            findings += self._list_extra_removals(table)
        findings = [finding for finding in findings if not self._is_other_branch(finding)]
        findings = [self._unread.doubt_if_repairable(finding) for finding in findings]
        findings += self._unread.list_repeats()
        return findings

    def list_missing(self) -> Iterator[RowFinding]:
        """Yield a finding for each site that added fewer rows than usual, if its table lacks rows too.

        Every baseline inserts three lines of an invoice, and the trial leaves only two.
        """
        for table, usual in list(self._usual_counts[-1].items()):
            added = self._counts[table].added
            do_baselines_agree = all(counts[table].added == usual.added for counts in self._usual_counts)
            if not do_baselines_agree:
                continue
            if added.total() >= usual.added.total() or table in self._exchanged_tables:
                continue  # the rows are there, whichever site added them
            sites_with_fewer_rows = usual.added - added
            for site in sites_with_fewer_rows:
                if self._unread.is_fully_read(site, table):
                    yield RowFinding(Deviation.MISSING, site, table, counts=(added[site], usual.added[site]))

    def list_altered(self) -> Iterator[RowFinding]:
        """Yield a finding for each fully read column that ends unlike in every baseline, such as a total of 0."""
        for finding in self._values.list_altered():
            if self._unread.is_fully_read(finding.site, finding.table) and finding.table not in self._exchanged_tables:
                yield finding

    def can_do_without(self, site: Site, *, was_cut_short: bool) -> bool:
        """Return whether the rows end as in every baseline, although some of a site's statements are missing.

        `state = 'started'` was never stored, but `state = 'done'` was. Or neither `n + 1` nor the later `n - 1` ran.
        With `was_cut_short`, the fault stopped the site's task or view, and it did not run again.
        """
        usual_rows = self._list_usual_rows(site)
        if not usual_rows or self._unread.includes_site(site):
            return False
        if all(row.addition and row.table in self._exchanged_tables for row in usual_rows):
            # A `get_or_create` found its row. But code that was cut short may have had a value of its own for it.
            tables = {row.table for row in usual_rows}
            return not (was_cut_short and any(has_varying_data(self._usual_rows, table) for table in tables))
        if any(_must_be_written(site, row) for row in usual_rows):
            return False

        columns = {(row.table, column) for row in usual_rows for column in row.list_columns_written_by(site)}
        tables_with_temporary_rows = {row.table for row in usual_rows if row.addition and row.removal}
        writers = {writer for row in usual_rows for writer in row.sites}  # they tell these rows from a table's others

        def describe_end(rows: RequestRows) -> object:
            """Return how many new rows a request left in those tables, and which values in those columns."""
            row_counts = {table: rows.turnovers[table].new_rows for table in tables_with_temporary_rows}
            values = {(table, column): rows.count_changed_values(table, column, writers) for table, column in columns}
            return row_counts, values

        trial_end = describe_end(self._rows)
        return all(describe_end(baseline) == trial_end for baseline in self._usual_rows)

    def is_clean_up(self, site: Site) -> bool:
        """Return whether a site usually only deletes old rows, such as expired carts, and so may find none."""
        rows = self._list_usual_rows(site)
        if not rows:
            return False
        return all(row.removed_by == site and not row.addition for row in rows)

    def is_judged_by_values(self, site: Site) -> bool:
        """Return whether a site's count varies only because its table grows, so that the values of its rows decide.

        A task rebuilds a ranking, or updates every order. Each request gives it one more row to write.
        """
        if self._unread.includes_site(site):
            return False
        last_baseline = self._usual_rows[-1]
        tables = {row.table for row in _list_touched_rows(last_baseline, site)}
        is_rebuild = bool(tables) and all(self._is_rebuilt_at_most_once(table) for table in tables)
        return is_rebuild or self._is_full_sweep(site)

    def _is_other_branch(self, finding: RowFinding) -> bool:
        """Return whether a finding's statement ran, once, only because its task and another swapped turns.

        A task inserts its order unless it finds one, and then updates that.
        """
        is_new_site = self._repeated_sites.get(finding.site) == 0
        if not (is_new_site and finding.table in self._exchanged_tables):
            return False
        rows = _list_touched_rows(self._rows, finding.site)
        return self._rows.executions[finding.site] <= len(rows) == _count_new_rows(rows)

    def _list_usual_rows(self, site: Site) -> list[RowHistory]:
        """Return the rows that a site wrote in all the baselines together."""
        return [row for baseline in self._usual_rows for row in _list_touched_rows(baseline, site)]

    def _is_rebuilt_at_most_once(self, table: str) -> bool:
        """Return whether every baseline empties a table and fills it, and the trial left one filling or made none."""
        is_usually_rebuilt = all(baseline.turnovers[table].is_rebuild for baseline in self._usual_rows)
        if not is_usually_rebuilt:
            return False
        turnover = self._rows.turnovers[table]
        was_never_filled = turnover.most_new_rows == 0
        return turnover.is_rebuild or was_never_filled

    def _is_full_sweep(self, site: Site) -> bool:
        """Return whether a site updated the trial's new rows and all those that it updated in the baselines.

        A loop that recomputes every order's total does so.
        """
        rows = _list_touched_rows(self._rows, site)
        inserts_or_deletes = any(site in (row.added_by, row.removed_by) for row in rows)
        if inserts_or_deletes:
            return False
        updated_ids = {row.id for row in rows}
        for baseline in self._usual_rows:
            usual_rows = _list_touched_rows(baseline, site)
            covers_new_rows = 0 < _count_new_rows(usual_rows) <= _count_new_rows(rows)
            if not covers_new_rows:
                return False
            if any(row.id not in updated_ids for row in usual_rows):
                return False
        return True

    def _is_extra(self, execution: Execution | None, site: Site) -> bool:
        """Return whether a run of a statement belongs to a repeated site, and comes after that site's usual runs."""
        if execution is None or execution.site != site:
            return False
        usual_runs = self._repeated_sites[site]
        return execution.number > usual_runs

    def _list_extra_additions(self, table: str) -> Iterator[RowFinding]:
        """Yield a finding for each site whose repeat left a table with more rows than usual, like a second invoice."""
        added = self._counts[table].added
        usually_added = [counts[table].added for counts in self._usual_counts]
        usual_totals = {counts.total() for counts in usually_added}
        usual_total = max(usual_totals)
        if added.total() <= usual_total:
            return
        does_size_vary = len(usual_totals) > 1
        if does_size_vary and self._is_rebuilt_at_most_once(table):  # a ranking gains a row with every request
            return

        for site in self._select_grown_sites(added, usually_added):
            rows = _list_added_rows(self._rows, site, table)
            if not any(self._is_extra(row.addition, site) for row in rows):
                continue  # the first run added more than the baselines did
            is_usual_site = self._repeated_sites[site] > 0
            if self._may_be_longer_loop(site, table):
                yield RowFinding(Deviation.UNSEEN, site, table)
            elif is_usual_site:
                yield RowFinding(Deviation.REPEATED, site, table)
            elif usual_total > 0:  # only the retry runs this line, but another line has already added the invoice
                yield RowFinding(Deviation.REPEATED, site, table, counts=(added.total(), usual_total))
            else:  # no baseline adds to this table
                yield RowFinding(Deviation.UNEXPECTED, site, table)

    def _may_be_longer_loop(self, site: Site, table: str) -> bool:
        """Return whether a site's extra rows may be new work: its count always varies, and they are no duplicates."""
        if self._usual_values.is_steady(site):
            return False
        copies = _count_copies(_list_added_rows(self._rows, site, table))
        usual_copies = max(_count_copies(_list_added_rows(baseline, site, table)) for baseline in self._usual_rows)
        return copies <= usual_copies

    def _list_extra_removals(self, table: str) -> Iterator[RowFinding]:
        """Yield a finding for each site whose repeat deleted rows that usually remain, like a second coupon."""
        lost_rows = self._list_lost_rows(table)
        if not lost_rows:
            return
        if self._unread.count_surplus_rows(table) == 0:
            return  # it replaced its own rows, which look old because they were not read

        usual = [counts[table] for counts in self._usual_counts]
        usual_removals = {len(counts.old_rows_removed) for counts in usual}
        do_baselines_agree = len(usual_removals) == 1
        for site in self._select_grown_sites(self._counts[table].removed, [counts.removed for counts in usual]):
            rows = [row for row in lost_rows if self._is_extra(row.removal, site)]
            if not rows:
                continue
            has_deleted_new_row = any(row.addition for row in rows)
            is_usual_site = self._repeated_sites[site] > 0
            exceeds_fixed_count = is_usual_site and do_baselines_agree
            if has_deleted_new_row or exceeds_fixed_count:
                yield RowFinding(Deviation.REPEATED, site, table)
            else:  # it may be a clean-up that only some requests have
                yield RowFinding(Deviation.UNEXPECTED, site, table)

    def _list_lost_rows(self, table: str) -> list[RowHistory]:
        """Return a table's deleted old rows if more went than usual, and its deleted new rows if too few remain."""
        old_rows = self._counts[table].old_rows_removed
        usual_removals = max(len(counts[table].old_rows_removed) for counts in self._usual_counts)
        lost_rows: list[RowHistory] = []
        if len(old_rows) > usual_removals:
            lost_rows += old_rows
        if self._has_lost_new_rows(table):
            deleted_rows = [row for row in self._rows.histories if row.table == table and row.removal]
            lost_rows += [row for row in deleted_rows if row not in old_rows]
        return lost_rows

    def _has_lost_new_rows(self, table: str) -> bool:
        """Return whether a table had all its usual new rows at some time, and ends with fewer."""
        usual_new_rows = min(baseline.turnovers[table].new_rows for baseline in self._usual_rows)
        was_complete = self._rows.turnovers[table].most_new_rows >= usual_new_rows
        if not was_complete:
            # A retry clears the half of the rows that it finds, and fails again. Then it is the insert that is missing.
            return False
        usual_total = min(counts[table].added.total() for counts in self._usual_counts)
        return self._counts[table].added.total() < usual_total

    def _select_grown_sites(self, actual: Counter[Site], usual: Sequence[Counter[Site]]) -> list[Site]:
        """Return the repeated sites that have more rows than in any baseline."""
        repeated = [site for site in actual if site in self._repeated_sites]
        return [site for site in repeated if actual[site] > max(counts[site] for counts in usual)]


class _TableCounts:
    """The rows that a request added to one table and removed from it, by site."""

    def __init__(self) -> None:
        self.added = Counter[Site]()  # only the rows that remain
        self.removed = Counter[Site]()
        self.old_rows_removed: set[RowHistory] = set()  # those that existed before the compared code ran


def _count_rows(rows: RequestRows, *, with_web: bool) -> dict[str, _TableCounts]:
    """Return how many rows a request added and kept, and how many it removed, by table.

    Without `with_web`, the web server's writes are left out. An order that the view added then counts as an old row.
    """

    def keep_if_compared(site: Site | None) -> Site | None:
        if site is None:
            return None
        is_compared = with_web or site.owner != WEB
        return site if is_compared else None

    counts: dict[str, _TableCounts] = defaultdict(_TableCounts)
    for row in rows.histories:
        table = counts[row.table]
        adder = keep_if_compared(row.added_by)
        remover = keep_if_compared(row.removed_by)
        if remover:
            table.removed[remover] += 1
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
    """Return the rows that a site added to a table, and that still exist."""
    return [row for row in rows.list_new_rows(table) if row.added_by == site]


def _count_copies(rows: Sequence[RowHistory]) -> int:
    """Return how many rows were inserted with the same data as an earlier one."""
    distinct_rows = {describe_new_row(row) for row in rows}
    return len(rows) - len(distinct_rows)


def _must_be_written(site: Site, row: RowHistory) -> bool:
    """Return whether a site's write to a baseline's row counts as needed, whatever values the trial ends with."""
    if site == row.added_by:  # an invoice must be inserted, unlike a lock's row that is deleted again
        return not row.removal
    if site == row.removed_by:  # an old row must be deleted, but a new one may never have been inserted
        return not row.addition
    if row.addition:  # the final values of a new row show whether an update was needed
        return False
    # They cannot show it if the update changed nothing in an old row. The proof's earlier requests may have set it.
    changed_columns = row.list_columns_written_by(site)
    return not changed_columns
