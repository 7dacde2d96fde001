"""Decide whether a repeat left another value in a row than one run leaves.

A cell is one column of one row. Its values differ between requests, so the request is its own
reference: a cell should end with the value of its last write that was not a repeat. The baselines
say how many writes are usual, and settle a cell that ends the same in every request.
"""

from collections import Counter, defaultdict
from collections.abc import Iterable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import NamedTuple

from celery_accounting.effects.digests import NULL, Likeness, compare_values, select_certain
from celery_accounting.effects.record import OWN_VALUE, QUERIED
from celery_proof.proof.compare.row_history import CellWrite, RequestRows, RowHistory, Value
from celery_proof.proof.model.declarations import Declarations
from celery_proof.proof.model.names import Guess
from celery_proof.proof.model.points import Deviation, Doubt
from celery_proof.proof.model.recording import Site

_PRESENT = "now"  # stands for the digests that the present time lacks


class RowFinding(NamedTuple):
    """A difference in a table, and the site that caused it."""

    deviation: Deviation
    site: Site
    table: str
    column: str = ""
    doubt: Doubt | None = None
    counts: tuple[int, int] | None = None  # the actual and the usual number of rows, if those differ

    @property
    def name(self) -> str:
        """`orders.points`, or `audit` if it concerns whole rows."""
        return f"{self.table}.{self.column}" if self.column else self.table


class _Writer(NamedTuple):
    """A site, and a column that it writes."""

    site: Site
    table: str
    column: str


@dataclass
class _WriteProfile:
    """What a writer did in one request."""

    most_writes: int = 0  # to one cell
    revisits: bool = False  # it gave a cell the same value more than once, as in "a, b, a"
    restores: bool = True  # all its cells ended as they began
    steps: set[str] = field(default_factory=set)
    final_values: list[Value] = field(default_factory=list)  # of each of its cells
    final_digests: Counter[str] = field(default_factory=Counter)
    last_site: Site | None = None  # the last to write one of its cells

    @property
    def writes_data(self) -> bool:
        """Whether it left some new value other than a time, which has no digest or several."""
        return not self.restores and any(len(value) == 1 for value in self.final_values)


class _Replay(NamedTuple):
    """A cell's writes, without those that are repeats."""

    expected: Value
    repeat: CellWrite | None  # the repeat that led the cell away from `expected`
    later_writes: Sequence[CellWrite]  # first writes that came after such a repeat, and may have read its value
    is_extra: bool  # one run would not have written this cell at all


class UsualValues:
    """How the baselines write each column."""

    def __init__(self, baselines: Sequence[RequestRows]) -> None:
        self._executions = [baseline.executions for baseline in baselines]
        self._profiles = [_collect_profiles(baseline.histories) for baseline in baselines]
        self.writers = list(self._profiles[-1])
        self.constant_writers = set(filter(self._is_constant, self.writers))
        self.old_rows = {row.id for baseline in baselines for row in baseline.histories if not row.added_by}

    def is_steady(self, site: Site) -> bool:
        """Return whether a site runs equally often in every baseline, unlike a loop over a growing table."""
        return len({executions[site] for executions in self._executions}) == 1

    def list_profiles(self, writer: _Writer) -> list[_WriteProfile]:
        return [profiles.get(writer) or _WriteProfile(restores=False) for profiles in self._profiles]

    def _is_constant(self, writer: _Writer) -> bool:
        """Return whether a writer's cells end with the same values in two or more baselines."""
        first, *others = self.list_profiles(writer)

        def is_shared(digest: str) -> bool:
            return all(other.final_digests[digest] == first.final_digests[digest] for other in others)

        if not others or any(len(other.final_values) != len(first.final_values) for other in others):
            return False
        return all(any(map(is_shared, _list_digests(value))) for value in first.final_values)


class ValueComparison:
    """The values that one request left. `repeated_sites` ran too often, and each maps to its usual count."""

    def __init__(
        self, usual: UsualValues, rows: RequestRows, repeated_sites: Mapping[Site, int], declared: Declarations
    ) -> None:
        self._declared = declared
        self._usual = usual
        self._rows = rows
        self._repeated_sites = repeated_sites
        self._profiles = _collect_profiles(rows.histories)

    def list_repeats(self) -> Iterator[RowFinding]:
        """Yield a finding for each cell that a repeat has left with another value, or may have."""
        for row, column in _list_cells(self._rows.histories):
            if not any(write.site in self._repeated_sites for write in row.writes[column]):
                continue
            replay = self._replay(row, column)
            verdict = self._judge_cell(row, column, replay)
            if replay.repeat and isinstance(verdict, Doubt):
                yield RowFinding(Deviation.UNSEEN, replay.repeat.site, row.table, column, verdict)
            elif replay.repeat and isinstance(verdict, Deviation):
                yield RowFinding(verdict, replay.repeat.site, row.table, column)

    def list_altered(self) -> Iterator[RowFinding]:
        """Yield the cells that lack the value that they get in every baseline, although no repeat changed them."""
        for row, column in _list_cells(self._rows.histories):
            writes = row.writes[column]
            writer = _Writer(writes[-1].site, row.table, column)
            profiles = self._usual.list_profiles(writer)
            usual_site = profiles[-1].last_site
            if not usual_site or column in row.keys or column in row.contested:
                continue
            if writes[-1].execution.number <= self._repeated_sites.get(usual_site, 0) and usual_site == writer.site:
                continue  # it was written before the crash, so the baselines agree only by chance
            is_overtaken = usual_site.owner != writer.site.owner and any(write.site == usual_site for write in writes)
            if is_overtaken:  # two tasks may write in either order
                continue
            is_new_null = NULL in writes[-1].value and not any(profile.final_digests[NULL] for profile in profiles)
            if is_new_null or self._ends_as_usual(row, column) is False:
                yield RowFinding(Deviation.ALTERED, usual_site, row.table, column)
        for writer in self._usual.writers:
            is_untouched = writer not in self._profiles and writer.site not in self._repeated_sites
            if is_untouched and all(profile.writes_data for profile in self._usual.list_profiles(writer)):
                yield RowFinding(Deviation.ALTERED, *writer)

    def _replay(self, row: RowHistory, column: str) -> _Replay:
        """Go through a cell's writes, and separate the repeats from the first writes."""
        expected = row.initial.get(column, ())
        repeat = None
        is_astray = False
        is_extra = False
        later_writes: list[CellWrite] = []
        first_counts = Counter[Site]()
        seen_digests: dict[Site, set[str]] = defaultdict(set)
        start = self._find_fresh_start(row, column)
        for index, write in enumerate(row.writes[column][start:], start):
            writer = _Writer(write.site, row.table, column)
            digests = _list_digests(write.value)
            is_seen = not seen_digests[write.site].isdisjoint(digests)
            is_insert = index == 0 and row.added_by is not None
            if is_insert or not self._is_repeat(writer, write, row, first_counts[write.site], is_seen=is_seen):
                if is_astray or later_writes:
                    later_writes.append(write)
                expected = write.value
                is_astray = False
                first_counts[write.site] += 1
                seen_digests[write.site].update(digests)
                continue
            if not is_astray:
                repeat = write
                is_extra = index == 0
            is_astray = compare_values(expected, write.value) is not Likeness.EQUAL
        return _Replay(expected, repeat, later_writes, is_extra)

    def _find_fresh_start(self, row: RowHistory, column: str) -> int:
        """Return the position of the write after a handler's `owner = ''`, which has undone the earlier ones."""
        writes = row.writes[column]
        first_value = row.initial.get(column, ())
        for position in range(len(writes) - 1, 1, -1):
            previous = writes[position - 1]
            is_reset = bool(first_value) and compare_values(first_value, previous.value) is Likeness.EQUAL
            if is_reset and previous.site in self._repeated_sites:
                return position
        return 0

    def _is_repeat(
        self, writer: _Writer, write: CellWrite, row: RowHistory, first_count: int, *, is_seen: bool
    ) -> bool:
        """Return whether one run would not have made a write.

        Its site has made `first_count` first writes to the cell. `is_seen` says that one had this value.
        """
        if write.site not in self._repeated_sites:
            return False
        profiles = self._usual.list_profiles(writer)
        most_writes = max(profile.most_writes for profile in profiles)
        if first_count and most_writes:
            return first_count >= most_writes or (is_seen and not any(profile.revisits for profile in profiles))
        if write.execution.number <= self._repeated_sites[write.site] or not self._usual.is_steady(write.site):
            return False
        if not most_writes:
            return True
        # It may be a later turn of a loop, or it may have taken one more row, such as the next coupon.
        is_own_row = row.added_by is not None and row.added_by in self._repeated_sites
        most_cells = max(len(profile.final_values) for profile in profiles)
        return not is_own_row and len(self._profiles[writer].final_values) > most_cells

    def _judge_cell(self, row: RowHistory, column: str, replay: _Replay) -> Deviation | Doubt | None:
        """Return the harm that a repeat did to a cell, or the doubt about it; None if it did none."""
        if not replay.repeat:
            return None
        if self._is_only_stamped(row, column, replay, replay.repeat):
            is_last_write = self._declared.guess_column(Guess.LAST_WRITE, row.table, column)
            may_be_state = NULL in replay.expected and not is_last_write  # such as `cancelled_at`
            return Deviation.UNEXPECTED if may_be_state and not self._ends_as_usual(row, column) else None
        final = row.writes[column][-1].value
        is_key_renewed = row.is_reference(column) and self._rows.are_renewed_keys(replay.expected, final)
        likeness = compare_values(replay.expected, final)
        if is_key_renewed or (likeness is Likeness.EQUAL and not replay.later_writes):
            return None
        ends_as_usual = None if replay.is_extra else self._ends_as_usual(row, column)
        if ends_as_usual:
            return None
        if ends_as_usual is False and column not in row.contested and likeness is not Likeness.UNKNOWN:
            return Deviation.REPEATED
        return self._judge_unsettled(row, column, replay, replay.repeat)

    def _judge_unsettled(self, row: RowHistory, column: str, replay: _Replay, repeat: CellWrite) -> Deviation | Doubt:
        """Judge a cell that a repeat changed, if the baselines do not say how it should end."""
        profiles = self._usual.list_profiles(_Writer(repeat.site, row.table, column))
        if len({profile.most_writes for profile in profiles} - {0}) > 1:  # so the first run may have made this write
            return Deviation.UNSEEN
        if compare_values(replay.expected, row.writes[column][-1].value) is Likeness.EQUAL:
            is_carried_on = all(self._is_relative(write, row, column) for write in replay.later_writes)
            return Deviation.REPEATED if is_carried_on else Doubt.OVERWRITTEN
        return self._judge_other_value(row, column, replay, repeat)

    def _judge_other_value(self, row: RowHistory, column: str, replay: _Replay, repeat: CellWrite) -> Deviation | Doubt:
        """Judge a cell that ends with another value than one run left."""
        final = row.writes[column][-1].value
        profiles = self._usual.list_profiles(_Writer(repeat.site, row.table, column))
        if not self._repeated_sites[repeat.site] and row.sites == {repeat.site}:
            return Deviation.UNEXPECTED
        if replay.is_extra and len({len(profile.final_values) for profile in profiles}) > 1:
            return Doubt.OTHER_WRITERS
        same_steps = [write for write in row.writes[column] if write.site == repeat.site and write.step == repeat.step]
        is_same_step = (
            repeat.step not in ("", QUERIED) and len(same_steps) > 1 and all(profile.steps for profile in profiles)
        )
        if repeat.step == OWN_VALUE or is_same_step:
            return Deviation.REPEATED
        is_unknown = compare_values(replay.expected, final) is Likeness.UNKNOWN
        if is_unknown or (replay.expected, final) in self._rows.renewed_keys:
            return Doubt.VALUE
        # A value in a row that all requests write may be a total, computed again with other people's rows.
        is_undone = compare_values(row.initial.get(column, ()), final) is Likeness.EQUAL
        may_be_total = bool(repeat.step) and row.id in self._usual.old_rows and not is_undone
        if may_be_total or column in row.contested:
            return Doubt.OTHER_WRITERS
        return Deviation.REPEATED

    def _is_only_stamped(self, row: RowHistory, column: str, replay: _Replay, repeat: CellWrite) -> bool:
        """Return whether a repeat only put the present time in the place of an older time or of NULL.

        That is harm only if it marks one more row than usual, as `used_at` does to the next coupon.
        """
        if row.writes[column][-1].value:
            return False
        if not replay.is_extra:
            return not replay.expected or NULL in replay.expected
        profiles = self._usual.list_profiles(_Writer(repeat.site, row.table, column))
        return NULL not in replay.expected or not all(profile.most_writes for profile in profiles)

    def _ends_as_usual(self, row: RowHistory, column: str) -> bool | None:
        """Return whether a cell ends as in every baseline; None if the baselines differ from each other."""
        final = row.writes[column][-1].value
        for site in dict.fromkeys(write.site for write in reversed(row.writes[column])):
            writer = _Writer(site, row.table, column)
            profiles = self._usual.list_profiles(writer)
            is_restored = all(profile.restores for profile in profiles)
            if is_restored and row.is_restored(column):
                return True
            if writer in self._usual.constant_writers:
                return _is_usual_value(final, profiles[-1], self._profiles[writer])
            if is_restored:
                return False
        return None

    def _is_relative(self, write: CellWrite, row: RowHistory, column: str) -> bool:
        """Return whether a write computed its value from the cell's previous one."""
        profiles = self._usual.list_profiles(_Writer(write.site, row.table, column))
        return write.step == OWN_VALUE or all(write.step in profile.steps for profile in profiles)


def _list_cells(rows: Iterable[RowHistory]) -> Iterator[tuple[RowHistory, str]]:
    """Yield each written column of the rows that still exist."""
    for row in rows:
        if not row.removed_by:
            yield from ((row, column) for column in row.writes)


def _collect_profiles(rows: Iterable[RowHistory]) -> dict[_Writer, _WriteProfile]:
    profiles: dict[_Writer, _WriteProfile] = defaultdict(_WriteProfile)
    for row, column in _list_cells(rows):
        last = row.writes[column][-1]
        writes_by_site = defaultdict(list)
        for write in row.writes[column]:
            writes_by_site[write.site].append(write)
        for site, writes in writes_by_site.items():
            profile = profiles[_Writer(site, row.table, column)]
            profile.most_writes = max(profile.most_writes, len(writes))
            profile.revisits |= len({tuple(write.value) for write in writes}) < len(writes)
            profile.restores &= row.is_restored(column)
            profile.steps.update(write.step for write in writes if write.step not in ("", QUERIED))
            profile.final_values.append(last.value)
            profile.final_digests.update(_list_digests(last.value))
            profile.last_site = last.site
    return dict(profiles)


def _is_usual_value(value: Value, usual: _WriteProfile, actual: _WriteProfile) -> bool:
    """Return whether all of a writer's cells usually end with this value, or as many as now."""
    cell_count = len(usual.final_values)
    return any(
        usual.final_digests[digest] >= min(actual.final_digests[digest], cell_count) for digest in _list_digests(value)
    )


def _list_digests(value: Value) -> list[str]:
    return select_certain(value) if value else [_PRESENT]
