"""Find the tables that SQL may write, through triggers, cascades, views and functions.

This only chooses what to read. A table too many costs time, and changes no result.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from functools import lru_cache
from typing import NamedTuple

from celery_accounting.effects.sql.rows.reader import ALL_EVENTS, Catalog, Table
from celery_accounting.effects.sql.tokens import (
    Token,
    Tokens,
    find_word,
    get_word,
    has_word,
    is_call,
    split_tokens,
    tokenize,
)

_ANY_WRITE = (*ALL_EVENTS, "rekey")
_EVENTS_BY_VERB = {
    "insert": ("insert",),
    "update": ("update", "rekey"),
    "delete": ("delete",),
    "truncate": ("delete",),
    "replace": _ANY_WRITE,
    "merge": _ANY_WRITE,
}
_AFTER_TABLES = ("set", "where", "values", "select", "returning", "when")
_BEYOND_ROWS = ("notify", "pg_notify", "setval", "dblink", "dblink_exec", "alter", "copy", "outfile", "lo_unlink")


class Link(NamedTuple):
    """A trigger writes only the rows in which `column` equals a direct row's `source`."""

    column: str
    source: str


class Reach:
    """The tables that some SQL may write, by their names in lower case.

    In its methods, `direct` is given for SQL in which `NEW` and `OLD` are direct rows of that table.
    """

    def __init__(self, catalog: Catalog) -> None:
        self.changed: set[str] = set()  # any of their rows may change
        self.appended: dict[str, set[str]] = {}  # they get new rows, with values for these columns
        self.linked: dict[str, set[Link]] = {}  # the rows of these links may change
        self.rewritten: set[str] = set()  # the columns of the direct rows that a trigger may assign
        self.has_reactions = False
        self.has_unknown_tables = False  # it may write a table that the catalog lacks
        self.goes_beyond_rows = False  # it may also do something that no row shows
        self._catalog = catalog
        self._followed_sources: set[tuple[str, bool]] = set()

    @property
    def tables(self) -> list[str]:
        return sorted({*self.changed, *self.appended, *self.linked})

    def add_sql(self, tokens: Tokens, direct: Table | None = None) -> None:
        """Add the writes and calls of any number of statements."""
        self.add_calls(tokens, direct)
        if has_word(tokens, "execute"):
            self.has_unknown_tables = True
            self.changed.update(self._catalog.tables)
        for statement in split_tokens(tokens, ";"):
            self.rewritten.update(_list_assigned_fields(statement))
            for index, token in enumerate(statement):
                if token.kind == "text" and statement[0].word == "do":  # an anonymous function
                    self._follow_source(token.text.strip("'").replace("$", " "))
                elif _is_write_verb(statement, index):
                    self._add_write(statement[index:], direct)

    def add_calls(self, tokens: Tokens, direct: Table | None = None) -> None:
        """Add the bodies of the functions and procedures that some SQL calls."""
        self.goes_beyond_rows |= has_word(tokens, *_BEYOND_ROWS)
        for index, token in enumerate(tokens):
            if is_call(tokens, index) or get_word(tokens, index - 1) == "call":
                for source in self._catalog.routines.get(token.text, ()):
                    self._follow_source(source, direct)

    def add_reactions(self, table: str, events: Collection[str], direct: Table | None = None) -> None:
        """Add what the database does by itself after these events on a table."""
        for reaction in self._catalog.reactions.get(table, ()):
            if any(event in reaction.events for event in events):
                self._follow_source(reaction.source, direct)

    def _follow_source(self, source: str, direct: Table | None = None) -> None:
        self.has_reactions = True
        key = (source, direct is not None)
        if key not in self._followed_sources:
            self._followed_sources.add(key)
            self.add_sql(_tokenize_source(source), direct)

    def _add_write(self, write: Tokens, direct: Table | None) -> None:
        """Add the tables of a write, which begins at its verb."""
        verb = write[0].word
        is_upsert = verb == "insert" and has_word(write, "update", "replace")
        events = _ANY_WRITE if is_upsert else _EVENTS_BY_VERB[verb]
        head = list(_read_head(write))
        names = [token.text for token in head if token.is_identifier and token.depth == write[0].depth]
        columns = {token.text for token in head if token.depth > write[0].depth}
        link = _find_link(write) if direct and verb in ("update", "delete") else None
        self.has_unknown_tables |= self._catalog.tables.keys().isdisjoint(names)
        for name in names:
            if direct and link and name == direct.name and _is_same_row(link, direct):
                self.rewritten.update(token.text for token in write[: find_word(write, "where")])
                self.add_reactions(name, [verb], direct)
                continue
            self.add_reactions(name, events)
            if name in self._catalog.views:
                self._add_view(name)
            if name not in self._catalog.tables:
                continue
            if link:
                self.linked.setdefault(name, set()).add(link)
            elif events == ("insert",) and columns:
                self.appended.setdefault(name, set()).update(columns)
            else:
                self.changed.add(name)

    def _add_view(self, view: str) -> None:
        """Add every table that a view names, since a write to the view may go to any of them."""
        self._follow_source(f"MERGE {self._quote_names(self._catalog.views[view])}")

    def _quote_names(self, query: str) -> str:
        names = [token.text for token in _tokenize_source(query) if token.is_identifier]
        return " ".join(f'"{name}"' for name in names or self._catalog.tables)  # a hidden query may name any table


@lru_cache(maxsize=256)
def _tokenize_source(source: str) -> Tokens:
    return list(tokenize(source))


def _is_write_verb(tokens: Tokens, index: int) -> bool:
    """Return whether a token begins a write, unlike those of `FOR UPDATE`, `DO UPDATE SET` and `replace(…)`."""
    if tokens[index].word not in _EVENTS_BY_VERB:
        return False
    return get_word(tokens, index - 1) not in ("for", "key") and get_word(tokens, index + 1) not in ("(", "set")


def _read_head(write: Tokens) -> Iterator[Token]:
    """Yield the tokens after a write's verb that name its tables and columns."""
    depth = write[0].depth
    for token in write[1:]:
        if token.depth < depth or (token.depth == depth and token.word in _AFTER_TABLES):
            return
        yield token


def _find_link(write: Tokens) -> Link | None:
    """Return the link among the terms that `AND` joins in the condition of a write to one table."""
    where_index = find_word(write, "where")
    head = list(_read_head(write))
    has_other_tables = has_word(head, ",", "join", "using") or find_word(write, "from", start=2) < where_index
    condition = write[where_index + 1 : find_word(write, "returning")]
    if has_other_tables or write[0].depth or has_word(condition, "or", "xor", "|", "case", "between"):
        return None
    for term in split_tokens(condition, "and"):
        texts = [token.text for token in term]
        if len(texts) < 5 or texts[-4:-1] not in (["=", "new", "."], ["=", "old", "."]):
            continue
        qualifier = texts[:-5]
        if not qualifier or (qualifier[1:] == ["."] and qualifier[0] not in ("new", "old")):
            return Link(column=texts[-5], source=texts[-1])
    return None


def _is_same_row(link: Link, table: Table) -> bool:
    key = [column.lower() for column in table.key]
    return link.column == link.source and (key == [link.column] or link.column == "rowid")


def _list_assigned_fields(statement: Tokens) -> Iterator[str]:
    """Yield the fields of `NEW` that a statement may assign, as in `NEW.total := 5` or `SELECT 5 INTO NEW.total`."""
    for index, token in enumerate(statement[:-2]):
        if token.word == "new" and (get_word(statement, index + 3) in (":", "=") or _follows_into(statement, index)):
            yield statement[index + 2].text


def _follows_into(statement: Tokens, index: int) -> bool:
    """Return whether a `NEW` is in a list such as `INTO NEW.a, NEW.b`."""
    while get_word(statement, index - 1) == "," and get_word(statement, index - 4) == "new":
        index -= 4
    return get_word(statement, index - 1) in ("into", "strict")
