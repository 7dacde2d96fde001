"""Learn from the baselines what a request's work looks like, so that it is recognised whoever does it."""

from collections import defaultdict
from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from functools import cached_property
from typing import NamedTuple

from celery_accounting.effects.digests import shorten_to_word
from celery_accounting.effects.record import Action, Effect, EffectKind, RowChange
from celery_proof.proof.model.recording import WEB, Owner, Recording, Site, list_row_changes, removes_file

_PRIMARY_KEY = "id"  # two tables may count in step, so it links nothing

# A column, and the short digest of its value. A message's word has no column, and the present time no digest.
_Trait = tuple[str | None, str | None]


class Link(NamedTuple):
    """A piece repeats a value of a row, as a mail does with its recipient or a log's row with a foreign key."""

    column: str | None  # in the piece
    source_table: str
    source_column: str | None


class Piece(NamedTuple):
    """The smallest part of an effect that is done for one request: one row's change, or else the whole effect."""

    effect: Effect
    change: RowChange | None

    @property
    def target(self) -> tuple[EffectKind, str]:
        return self.effect.kind, self.change.table if self.change else self.effect.target

    @property
    def action(self) -> Action:
        if self.change is None:
            return self.effect.action
        if self.change.before is None:
            return Action.ADD
        return Action.REMOVE if self.change.after is None else Action.SET

    @property
    def traits(self) -> set[_Trait]:
        """What it writes or says."""
        if self.change is None:
            return {(None, word) for word in self.effect.content}
        return _list_traits(self.change.after or {})

    @property
    def steps(self) -> frozenset[tuple[str, str]]:
        return frozenset(self.change.steps.items() if self.change else ())


class RowValues:
    """The values of some rows, with the columns that hold them."""

    def __init__(self) -> None:
        self._sources: dict[str | None, set[tuple[str, str | None]]] = defaultdict(set)

    def add(self, change: RowChange) -> None:
        for column, digest in _list_traits(change.before or change.after or {}):
            self._sources[digest].add((change.table, column))

    def find_links(self, traits: Iterable[_Trait]) -> set[Link]:
        return {Link(column, *source) for column, digest in traits for source in self._sources.get(digest, ())}


class OwnRows:
    """Follows which rows are a request's, as their changes come in order.

    A row that the request adds is its own, and so is a prepared one that it changes. But if it deletes a row that it
    shares with other requests, such as a total, and inserts it again, that row is still nobody's.
    """

    def __init__(self, prepared_tables: Collection[str], earlier_rows: Collection[str] = ()) -> None:
        """`earlier_rows` are those that earlier trials left unfinished."""
        self._prepared_tables = prepared_tables
        self._earlier_rows = earlier_rows
        self._deleted_shared_rows: set[str] = set()
        self.ids: set[str] = set()
        self.values = RowValues()

    def note_own_change(self, change: RowChange) -> None:
        """Note a change that the request's view or tasks made."""
        is_added = change.before is None and change.row not in self._deleted_shared_rows
        is_prepared = change.table in self._prepared_tables and change.row not in self._earlier_rows
        if is_added or is_prepared:
            self.ids.add(change.row)
            self.values.add(change)
        elif change.after is None and change.row not in self.ids:
            self._deleted_shared_rows.add(change.row)

    def note_foreign_change(self, change: RowChange) -> None:
        if change.before is None:  # SQLite uses a deleted row's key again
            self.ids.discard(change.row)


class _Sample(NamedTuple):
    """One baseline's pieces of a pattern, and that baseline's own rows."""

    pieces: Sequence[Piece]
    rows: set[str]
    values: RowValues


class Pattern:
    """What one site does to one target in every baseline."""

    def __init__(self, site: Site, samples: Sequence[_Sample], *, site_writes: bool) -> None:
        """A site that both writes and removes files may remove any number of older ones, as a search index does."""
        self.site = site
        self.example = samples[0].pieces[0]
        self.count = max(len(sample.pieces) for sample in samples)
        may_compact = site_writes and removes_file(self.example.effect)
        self.is_steady = not may_compact and all(len(sample.pieces) == self.count for sample in samples)
        self._samples = samples
        self._pieces = [piece for sample in samples for piece in sample.pieces]

    @cached_property
    def is_progress(self) -> bool:
        """Whether it updates or deletes only its own request's rows, as when it marks a mail as sent."""
        if self.example.action is Action.ADD:
            return False
        return all(
            piece.change and piece.change.row in sample.rows for sample in self._samples for piece in sample.pieces
        )

    @cached_property
    def has_own_items(self) -> bool:
        """Whether its items, such as a mail's recipients and subject, differ between requests."""
        items = [{piece.effect.item for piece in sample.pieces} for sample in self._samples]
        return not set.intersection(*items)

    @cached_property
    def links(self) -> set[Link]:
        """The links that each of its pieces has to the rows of its own request."""
        _kind, table = self.example.target
        links = set.intersection(
            *(sample.values.find_links(self.select_marks(piece)) for sample in self._samples for piece in sample.pieces)
        )
        return {link for link in links if link.source_table != table and link.column != _PRIMARY_KEY}

    def select_marks(self, piece: Piece) -> set[_Trait]:
        """Return those traits of a message or an added row that may tell its request from others."""
        if piece.change and piece.action is not Action.ADD:
            return set()
        return piece.traits - self._common_traits

    def has_result_of(self, piece: Piece) -> bool:
        """Return whether a piece says or writes what this pattern always does."""
        if not (piece.change and piece.action is Action.SET):
            return self._constants <= piece.traits
        if values := {(column, digest) for column, digest in self._constants if digest is not None}:
            return not values.isdisjoint(piece.traits)
        return _list_columns(self.example) <= _list_columns(piece)

    def contradicts(self, piece: Piece) -> bool:
        """Return whether an update stores `failed` where this pattern always stores `done`, whatever else it does."""
        usual = {column: digest for column, digest in self._constants if digest is not None}
        return any(usual.get(column, digest) != digest for column, digest in piece.traits)

    def resembles(self, piece: Piece) -> bool:
        """Return whether a piece from other code has this pattern's result, or adds the same amount."""
        return self.has_result_of(piece) or not piece.steps.isdisjoint(self.example.steps)

    def overlaps(self, piece: Piece) -> bool:
        """Return whether a piece on the same target could replace this pattern. An update must share a column."""
        if not (piece.change and piece.action is Action.SET):
            return True
        if self.example.action is Action.SET:
            return not _list_columns(piece).isdisjoint(_list_columns(self.example))
        return self.example.action is not Action.ADD

    def has_usual_size(self, piece: Piece) -> bool:
        """Return False if a piece may cover several requests, as a longer message or a larger increment does."""
        return self._measure(piece) in self._sizes

    def _measure(self, piece: Piece) -> object:
        has_fixed_operands = piece.effect.kind is EffectKind.REDIS and not self.has_own_items
        return len(piece.effect.content), piece.steps, piece.effect.item if has_fixed_operands else ""

    @cached_property
    def _sizes(self) -> set[object]:
        return set(map(self._measure, self._pieces))

    @cached_property
    def _constants(self) -> set[_Trait]:
        """The traits of every piece."""
        return set.intersection(*(piece.traits for piece in self._pieces))

    @cached_property
    def _common_traits(self) -> set[_Trait]:
        """The traits that occur in every baseline."""
        traits = [{trait for piece in sample.pieces for trait in piece.traits} for sample in self._samples]
        return set.intersection(*traits)


class Patterns:
    """The patterns of a request's work."""

    def __init__(
        self, baselines: Sequence[Recording], variants: Sequence[Recording] = (), *, is_prepared: bool = False
    ) -> None:
        """With `is_prepared`, something that is not recorded may add a request's rows, such as `[put] prepare`."""
        self._due_values = _find_due_values(baselines) if is_prepared else {}
        self.prepared_tables = self._due_values.keys()  # a row of these is the request's once it has changed it
        samples = [_take_samples(baseline, self.prepared_tables) for baseline in (*baselines, *variants)]
        self._by_target: dict[tuple[EffectKind, str], list[Pattern]] = defaultdict(list)
        self.row_owners: dict[str, Owner] = {}  # by table: who first adds a row, or takes a prepared one
        self.has_anonymous_task = False  # a task gets the same arguments in every request, so it must look for its work
        writing_sites = {key.site for key in samples[0] if key.action is not Action.REMOVE}
        for key in samples[0]:
            if all(key in sample for sample in samples):
                self._add(Pattern(key.site, [sample[key] for sample in samples], site_writes=key.site in writing_sites))

    def _add(self, pattern: Pattern) -> None:
        example = pattern.example
        self._by_target[example.target].append(pattern)
        if example.change and (example.action is Action.ADD or example.change.table in self.prepared_tables):
            self.row_owners.setdefault(example.change.table, pattern.site.owner)
        if example.effect.kind is EffectKind.PUBLISH and not pattern.has_own_items:
            self.has_anonymous_task = True

    @property
    def has_progress(self) -> bool:
        """Whether a request's work shows in rows of its own, as when it marks a mail as sent."""
        return any(pattern.is_progress for patterns in self._by_target.values() for pattern in patterns)

    def list_on_target(self, piece: Piece) -> Sequence[Pattern]:
        return self._by_target.get(piece.target, ())

    def find_at_site(self, owner: Owner, piece: Piece) -> Pattern | None:
        """Return the pattern of the very code that made a piece."""
        site = Site(owner, piece.effect.site)
        return next((pattern for pattern in self._list_with_action(piece) if pattern.site == site), None)

    def find_similar(self, piece: Piece) -> Pattern | None:
        """Return the pattern that a piece from other code resembles, preferring the most similar call stack."""
        similar = [pattern for pattern in self._list_with_action(piece) if pattern.resembles(piece)]
        if piece.change and self.is_release(piece.change):  # finished work may clear `claimed_at` too
            similar = [pattern for pattern in similar if not pattern.contradicts(piece)]
        frames = set(piece.effect.stack)
        return max(similar, key=lambda pattern: len(frames.intersection(pattern.example.effect.stack)), default=None)

    def is_progress(self, effect: Effect) -> bool:
        """Return whether an effect does to some row what a request's tasks do to that request's rows."""
        return any(
            pattern.site.owner != WEB and pattern.is_progress and pattern.has_result_of(piece)
            for piece in split_effect(effect)
            for pattern in self._list_with_action(piece)
        )

    def is_release(self, change: RowChange) -> bool:
        """Return whether a change makes a prepared row due again, as from `processing` back to `scheduled`."""
        if not (change.before and change.after and change.table in self._due_values):
            return False
        return not self._due_values[change.table].isdisjoint(_list_traits(change.after))

    def _list_with_action(self, piece: Piece) -> Iterator[Pattern]:
        return (pattern for pattern in self.list_on_target(piece) if pattern.example.action is piece.action)


def split_effect(effect: Effect) -> list[Piece]:
    """Return an effect's pieces. It has at least one."""
    return [Piece(effect, change) for change in effect.changes or (None,)]


class _PatternKey(NamedTuple):
    site: Site
    target: tuple[EffectKind, str]
    action: Action


def _find_due_values(baselines: Sequence[Recording]) -> dict[str, set[_Trait]]:
    """Return the tables of prepared rows, each with the values that a request first replaces, such as `scheduled`.

    Each request changes other rows of such a table.
    """
    shared_tables = _find_shared_tables(baselines)
    due_values: dict[str, set[_Trait]] = {}
    for baseline in baselines:
        for change in _list_first_changes(baseline):
            if change.before is None or change.table in shared_tables:
                continue
            changed_columns = change.after or {}
            replaced = {column: value for column, value in change.before.items() if value and column in changed_columns}
            values = _list_traits(replaced)
            due_values[change.table] = due_values.get(change.table, values) & values
    return due_values


def _find_shared_tables(baselines: Sequence[Recording]) -> set[str]:
    """Return the tables in which a baseline changes a row that an earlier one left there, such as a total.

    SQLite gives the key of a deleted row to the next one, which is another row.
    """
    left_rows: set[str] = set()
    shared_tables = set()
    for baseline in baselines:
        shared_tables |= {change.table for change in _list_first_changes(baseline) if change.row in left_rows}
        for change in list_row_changes(effect for _owner, effect in baseline.effects):
            if change.after is None:
                left_rows.discard(change.row)
            else:
                left_rows.add(change.row)
    return shared_tables


def _list_first_changes(baseline: Recording) -> Iterable[RowChange]:
    first_by_row: dict[str, RowChange] = {}
    for change in list_row_changes(effect for _owner, effect in baseline.effects):
        first_by_row.setdefault(change.row, change)
    return first_by_row.values()


def _take_samples(baseline: Recording, prepared_tables: Collection[str]) -> dict[_PatternKey, _Sample]:
    pieces = defaultdict(list)
    rows = OwnRows(prepared_tables)
    for owned in baseline.effects:
        for piece in split_effect(owned.effect):
            if owned.effect.kind.is_seen and owned.effect.action is not Action.CACHE:
                pieces[_PatternKey(owned.site, piece.target, piece.action)].append(piece)
            if piece.change:
                rows.note_own_change(piece.change)
    return {key: _Sample(site_pieces, rows.ids, rows.values) for key, site_pieces in pieces.items()}


def _list_traits(columns: Mapping[str, Sequence[str]]) -> set[_Trait]:
    return {(column, shorten_to_word(digests[0]) if digests else None) for column, digests in columns.items()}


def _list_columns(piece: Piece) -> set[str | None]:
    return {column for column, _digest in piece.traits}
