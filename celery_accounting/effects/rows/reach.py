"""Find the tables that SQL may write, through triggers, cascades, views and functions.

This only chooses what to read. A table too many costs time, and changes no result.
"""

from __future__ import annotations

from collections.abc import Collection, Iterator
from functools import lru_cache

from celery_accounting.effects.rows.reader import ALL_EVENTS, Catalog
from celery_accounting.effects.sql_tokens import Token, Tokens, get_word, has_word, is_call, split_tokens, tokenize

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


class Reach:
    """The tables that some SQL may write, by their names in lower case."""

    def __init__(self, catalog: Catalog) -> None:
        self.changed: set[str] = set()  # any of their rows may change
        self.appended: dict[str, set[str]] = {}  # they only get new rows, with values for these columns
        self.has_reactions = False
        self.goes_beyond_rows = False  # it may also do something that no row shows
        self._catalog = catalog
        self._followed_sources: set[str] = set()

    def add_sql(self, tokens: Tokens) -> None:
        """Add the writes and calls of any number of statements."""
        self.add_calls(tokens)
        if has_word(tokens, "execute"):
            self.changed.update(self._catalog.tables)
        for statement in split_tokens(tokens, ";"):
            for index, token in enumerate(statement):
                if token.kind == "text" and statement[0].word == "do":  # an anonymous function
                    self._follow_source(token.text.strip("'").replace("$", " "))
                elif _is_write_verb(statement, index):
                    self._add_write(statement[index:])

    def add_calls(self, tokens: Tokens) -> None:
        """Add the bodies of the functions and procedures that some SQL calls."""
        self.goes_beyond_rows |= has_word(tokens, *_BEYOND_ROWS)
        for index, token in enumerate(tokens):
            if is_call(tokens, index) or get_word(tokens, index - 1) == "call":
                for source in self._catalog.routines.get(token.text, ()):
                    self._follow_source(source)

    def add_reactions(self, table: str, events: Collection[str]) -> None:
        """Add what the database does by itself after these events on a table."""
        for reaction in self._catalog.reactions.get(table, ()):
            if any(event in reaction.events for event in events):
                self._follow_source(reaction.source)

    def _follow_source(self, source: str) -> None:
        self.has_reactions = True
        if source not in self._followed_sources:
            self._followed_sources.add(source)
            self.add_sql(_tokenize_source(source))

    def _add_write(self, write: Tokens) -> None:
        """Add the tables of a write, which begins at its verb."""
        verb = write[0].word
        is_upsert = verb == "insert" and has_word(write, "update", "replace")
        events = _ANY_WRITE if is_upsert else _EVENTS_BY_VERB[verb]
        head = list(_read_head(write))
        names = [token.text for token in head if token.is_identifier and token.depth == write[0].depth]
        columns = {token.text for token in head if token.depth > write[0].depth}
        for name in names:
            self.add_reactions(name, events)
            if name in self._catalog.views:
                self._add_view(name)
            if name not in self._catalog.tables:
                continue
            if events == ("insert",) and columns:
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
