"""Split SQL text into tokens, and search them. It reads the syntax of PostgreSQL, MySQL and SQLite."""

from __future__ import annotations

import re
from collections.abc import Iterator, Sequence
from decimal import Decimal
from typing import Any, NamedTuple

_TOKEN = re.compile(
    r"""
    \s+ | --[^\n]* | /\*.*?\*/                                 # spaces and comments give no token
    | (?P<text>
        [Ee]'(?:[^'\\]|''|\\.)*'                               # E'it\'s'
        | [NnXxBb]?'(?:[^']|'')*'                              # 'it''s', X'ff'
        | \$(?P<tag>(?:[A-Za-z_]\w*)?)\$ .*? \$(?P=tag)\$      # $tag$it's$tag$
    )
    | (?P<name>
        "(?:[^"]|"")*" | `[^`]*`
        | (?<![\w\])]) \[[A-Za-z_][\w ]*\]                     # [name], but not array[index]
    )
    | (?P<number> \d+\.?\d*(?:[eE][+-]?\d+)? | \.\d+ )
    | (?P<word> [^\W\d][\w$]* )
    | (?P<cast> :: )
    | (?P<parameter> \?\d* | %[sbt] | %\([^)]+\)[sbt] | [:@$]\w+ )
    | (?P<sign> %% | . )
    """,
    re.VERBOSE | re.DOTALL,
)


class Token(NamedTuple):
    """A word, a value or a sign of a statement."""

    kind: str  # the name of a group of `_TOKEN`
    text: str  # a word or a name in lower case, without quotes; for a parameter, its position
    depth: int  # how many parentheses enclose it
    source: str  # as it was written, after a space if it did not touch the previous token
    key: int | str = 0  # a parameter's index or name

    @property
    def word(self) -> str:
        """The text if it can be a keyword or a sign; empty for a quoted name or a value."""
        return self.text if self.kind in ("word", "sign") else ""

    @property
    def is_identifier(self) -> bool:
        """Whether it can name a table, a column or a function."""
        return self.kind in ("word", "name")

    @property
    def is_value(self) -> bool:
        return self.kind in ("parameter", "number", "text")


Tokens = Sequence[Token]


def tokenize(sql: str) -> Iterator[Token]:
    """Yield a text's tokens. A parenthesis has the depth of what surrounds it."""
    matches = list(_TOKEN.finditer(sql))
    uses_percent = any(match.lastgroup == "parameter" and match[0].startswith("%") for match in matches)
    depth = 0
    parameter_count = 0
    space = ""
    for match in matches:
        kind = match.lastgroup
        text = match[0]
        source = space + text
        space = "" if kind else " "
        if kind == "parameter" and uses_percent and not text.startswith("%"):
            kind = "sign"  # such as PostgreSQL's operator `?`

        if kind == "parameter":
            yield Token(kind, str(parameter_count), depth, source, _read_parameter_key(text, parameter_count))
            parameter_count += 1
        elif kind == "text":
            yield Token(kind, text, depth, source)
        elif kind == "name":
            yield Token(kind, text[1:-1].lower(), depth, source)
        elif kind:
            if text in (")", "]"):
                depth -= 1
            yield Token(kind, text.lower(), depth, source)
            if text in ("(", "["):
                depth += 1


def _read_parameter_key(placeholder: str, position: int) -> int | str:
    """Return "id" for `%(id)s` or `:id`, the index 1 for `$2` or `?2`, and `position` for `%s` or `?`."""
    if placeholder.startswith("%("):
        name = placeholder[2:-2]
    elif placeholder.startswith("%"):
        name = ""
    else:
        name = placeholder[1:]
    if name.isdecimal():
        return int(name) - 1
    return name or position


def read_value(token: Token, parameters: Any) -> object:
    """Return the value of a parameter or a literal, and the text of any other token."""
    if token.kind == "parameter":
        return _read_parameter(token, parameters)
    if token.kind == "text":
        opening_quote = token.text.find("'")
        return token.text[opening_quote + 1 : -1].replace("''", "'")
    if token.kind == "number":
        return Decimal(token.text)
    return token.text


def _read_parameter(token: Token, parameters: Any) -> object:
    """Look up a placeholder's value in a mapping or a sequence of parameters."""
    key = token.key
    try:
        if hasattr(parameters, "keys"):
            name = key if isinstance(key, str) else str(key + 1)  # `:1` has the index 0
            return parameters[name]
        index = key if isinstance(key, int) else int(token.text)  # a name counts by its position
        return parameters[index]
    except (LookupError, TypeError):
        return token.source  # it is really an operator or a variable, such as PostgreSQL's `?`


def simplify_expression(tokens: Tokens) -> Tokens:
    """Drop parentheses, table names and simple casts: `("t"."n" + %s::integer)` gives `n + %s`."""
    kept = []
    for index, token in enumerate(tokens):
        is_qualifier = get_word(tokens, index + 1) == "." and token.text not in ("excluded", "new")
        is_cast = token.kind == "cast" or (index > 0 and tokens[index - 1].kind == "cast")
        if not is_qualifier and not is_cast and token.word not in ("(", ")", "."):
            kept.append(token)
    return kept


def split_tokens(tokens: Tokens, separator: str = ",") -> list[list[Token]]:
    """Split tokens at each separator that is not inside further parentheses."""
    parts: list[list[Token]] = [[]]
    for token in tokens:
        if token.word == separator and token.depth == tokens[0].depth:
            parts.append([])
        else:
            parts[-1].append(token)
    return parts


def find_word(tokens: Tokens, *words: str, start: int = 0) -> int:
    """Return the index of the first of these words outside parentheses; `len(tokens)` if there is none."""
    for index in range(start, len(tokens)):
        if tokens[index].depth == 0 and tokens[index].word in words:
            return index
    return len(tokens)


def has_word(tokens: Tokens, *words: str) -> bool:
    """Return whether any of these words occurs, at any depth."""
    return any(token.word in words for token in tokens)


def get_word(tokens: Tokens, index: int) -> str:
    """Return the word at an index; empty before the first token and after the last."""
    return tokens[index].word if 0 <= index < len(tokens) else ""


def is_call(tokens: Tokens, index: int) -> bool:
    """Return whether a token is an identifier followed by a parenthesis."""
    return tokens[index].is_identifier and get_word(tokens, index + 1) == "("


def list_calls(tokens: Tokens) -> list[str]:
    """Return the names of the functions that the tokens call."""
    return [token.text for index, token in enumerate(tokens) if is_call(tokens, index)]


def skip_qualifiers(tokens: Tokens, index: int) -> int:
    """Return the index of the last part of a dotted name, such as `orders` in `public.orders`."""
    while index + 2 < len(tokens) and tokens[index + 1].word == ".":
        index += 2
    return index
