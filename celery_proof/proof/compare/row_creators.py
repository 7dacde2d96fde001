"""Recognise a row that another part of the request created in the place of the usual one.

A view and its task both upsert an order, or both call `get_or_create`. The first of them inserts it, and a fault
changes which is first. That is no harm if the row ends the same.
"""

from collections import Counter
from collections.abc import Collection, Sequence
from functools import reduce
from operator import and_

from celery_accounting.effects.digests import NULL
from celery_proof.proof.compare.row_history import RequestRows, RowHistory
from celery_proof.proof.model.recording import Recording, Site


def find_exchanged_tables(
    baselines: Sequence[RequestRows], trial: RequestRows, repeated_sites: Collection[Site]
) -> set[str]:
    """Return the tables whose new rows end as in every baseline, although another task or the view added some."""
    tables = set()
    for table in {row.table for row in trial.histories}:
        rows = trial.list_new_rows(table)
        usual = [baseline.list_new_rows(table) for baseline in baselines]
        if _has_other_creator(rows, usual, repeated_sites) and _end_alike(rows, usual):
            tables.add(table)
    return tables


def differs_only_in_creators(baselines: Sequence[Recording], other: Recording) -> bool:
    """Return whether a request's effects differ from the baselines' only by who added some rows that end as usual."""
    usual_rows = [RequestRows(baseline.effects, unread=()) for baseline in baselines]
    tables = find_exchanged_tables(usual_rows, RequestRows(other.effects, unread=()), repeated_sites=())

    def count_other_sites(recording: Recording) -> Counter[Site]:
        effects = [owned for owned in recording.effects if owned.effect.target not in tables]
        return Recording(effects).count_sites()

    return count_other_sites(baselines[-1]) == count_other_sites(other)


def was_forestalled(call: str, baselines: Sequence[Recording], request: Recording) -> bool:
    """Return whether a request lacks the site `call` because another task or the view added its rows this time."""
    if any(owned.effect.site == call for owned in request.effects):
        return False
    usual_rows = [RequestRows(baseline.effects, unread=()) for baseline in baselines]
    tables = {row.table for row in usual_rows[-1].histories if any(site.call == call for site in row.sites)}
    exchanged_tables = find_exchanged_tables(usual_rows, RequestRows(request.effects, unread=()), repeated_sites=())
    return bool(tables) and tables <= exchanged_tables


def has_varying_data(baselines: Sequence[RequestRows], table: str) -> bool:
    """Return whether a table's new rows have other values in each request, apart from their keys."""
    first, *others = [_count_values(baseline.list_new_rows(table)) for baseline in baselines]
    return any(values != first for values in others)


def _has_other_creator(
    rows: Sequence[RowHistory], usual: Sequence[Sequence[RowHistory]], repeated_sites: Collection[Site]
) -> bool:
    added = Counter(row.added_by for row in rows)
    usually_added = Counter(row.added_by for row in usual[-1])
    # One task's second row does not make up for another task's missing one.
    if any(0 < usually_added[site] < added[site] for site in repeated_sites):
        return False
    return any(_count_owners(usual_rows) != _count_owners(rows) for usual_rows in usual)


def _count_owners(rows: Sequence[RowHistory]) -> Counter[object]:
    return Counter(row.added_by.owner for row in rows if row.added_by)


def _end_alike(rows: Sequence[RowHistory], usual: Sequence[Sequence[RowHistory]]) -> bool:
    """Return whether there are as many rows as usual, with every value on which the baselines agree and no new NULL."""
    if any(len(usual_rows) != len(rows) for usual_rows in usual):
        return False
    values = _count_values(rows)
    constants = reduce(and_, map(_count_values, usual))
    has_new_null = any(NULL in value for _column, value in values - constants)
    return constants <= values and not has_new_null


def _count_values(rows: Sequence[RowHistory]) -> Counter[tuple[str, tuple[str, ...]]]:
    """Count the final values of each column but the keys. Of a time, the last digest is the one relative to now."""
    values = Counter[tuple[str, tuple[str, ...]]]()
    for row in rows:
        for column, value in row.values.items():
            is_key = column in row.keys or row.is_reference(column)
            if NULL in value or not is_key:
                values[column, tuple(value[-1:])] += 1
    return values
