"""Read what an SQL statement changes, and what repeating it would change. What is not understood is `UNSURE`."""

from __future__ import annotations

import re
import time
from collections.abc import Iterator, Mapping, Sequence
from decimal import Decimal
from enum import Enum, auto
from functools import lru_cache
from typing import Any, NamedTuple

from celery_accounting.effects.digests import make_unknown
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.effects.recorder import Caller

_MAX_ROWS = 200  # of one statement that are described one by one
_MAX_CACHED = 4_096  # characters of a statement

_TOKEN = re.compile(
    r"""\s+|--[^\n]*|/\*.*?\*/
    |(?P<text>[Ee]'(?:[^'\\]|''|\\.)*'|[NnXxBb]?'(?:[^']|'')*'|\$(?P<tag>(?:[A-Za-z_]\w*)?)\$.*?\$(?P=tag)\$)
    |(?P<name>"(?:[^"]|"")*"|`[^`]*`|(?<![\w\])])\[[A-Za-z_][\w ]*\])
    |(?P<number>\d+\.?\d*(?:[eE][+-]?\d+)?|\.\d+)
    |(?P<word>[^\W\d][\w$]*)
    |(?P<cast>::)
    |(?P<parameter>\?\d*|%[sbt]|%\([^)]+\)[sbt]|[:@$]\w+)
    |(?P<sign>%%|.)""",
    re.VERBOSE | re.DOTALL,
)


def _words(text: str) -> frozenset[str]:
    return frozenset(text.split())


_READS = _words("""
    pragma set reset show describe desc lock unlock vacuum analyze listen unlisten declare fetch move close attach
    detach use discard deallocate reindex checkpoint""")
_WRITES = _words("insert update delete merge replace")
_NOW = _words("""
    now current_timestamp localtimestamp clock_timestamp statement_timestamp transaction_timestamp sysdate getdate
    utc_timestamp""")
_RANDOM = _words("random rand randomblob gen_random_uuid uuid uuid_generate_v4 uuidv4 uuidv7 newid nextval")
_KEYWORDS = _words("""
    null true false default case when then else end and or not is in like ilike between as interval at time zone
    current_date current_time array collate distinct from epoch second minute hour day week month year""")
_CASE_WORDS = _words("when then else end and or")
_UNITS = _words("time zone epoch second minute hour day week month year")
_PURE = _words("""
    cast coalesce nullif ifnull lower upper trim abs round floor ceil concat length substr substring replace greatest
    least min max sum count avg exists date time datetime strftime julianday unixepoch timezone extract date_trunc
    to_timestamp make_interval json jsonb json_object json_array to_json to_jsonb json_build_object jsonb_build_object
    hex md5 any all row values select where on using over filter numeric decimal varchar char unnest generate_series
    json_each jsonb_each jsonb_array_elements json_array_elements lateral join version database schema current_schema
    current_database current_setting set_config convert_tz lastval currval last_insert_id to_regtype to_regclass
    hashtext get_lock release_lock sleep txid_current""")
# What else may precede a parenthesis in a query: keywords, types, and the databases' own functions.
_BUILT_IN = _words("""
    from by having union intersect except limit offset within partition group order rollup cube sets grouping some only
    materialized recursive with escape similar to index key use force tablesample system bernoulli position overlay mod
    div power pow sqrt exp ln log sign trunc truncate ceiling pi sin cos tan cot asin acos atan atan2 radians degrees
    left right lpad rpad ltrim rtrim btrim repeat reverse initcap ascii chr strpos instr locate translate format encode
    decode convert unaccent similarity soundex levenshtein sha1 sha2 sha224 sha256 sha384 sha512 digest crypt age
    timestamp timestamptz bit character varying binary float double precision if iif isnull nvl rank ntile lag lead
    every stddev variance corr mode median match against setweight cardinality lower_inc upper_inc isempty daterange
    tsrange tstzrange numrange int4range int8range quarter dayofweek dayofmonth weekday yearweek datediff timestampdiff
    curdate field row_number dense_rank percent_rank cume_dist first_value last_value nth_value group_concat concat_ws
    split_part char_length octet_length width_bucket starts_with any_value find_in_set unix_timestamp from_unixtime
    word_similarity strict_word_similarity obj_description col_description format_type""")
_BUILT_IN_PREFIXES = tuple(
    """pg_ st_ json array_ regexp_ to_ ts_ date_ time_ string_ str_ bool_ bit_ var_ stddev_ covar_ regr_ percentile_
    make_ generate_ current_ row_to_ plainto_ phraseto_ websearch_ has_ quote_""".split()  # noqa: SIM905 - a long list
)
_BOUNDS = _words("greatest least max min coalesce ifnull")  # applying one again to its own result changes nothing
_PURE_PREFIXES = ("pg_advisory", "pg_try_advisory", "pg_sleep", "pg_get", "pg_is", "pg_backend", "pg_table", "postgis_")


class Verb(Enum):
    """What a statement means for its transaction."""

    READ = auto()
    WRITE = auto()
    BEGIN = auto()
    COMMIT = auto()
    ROLLBACK = auto()
    SAVEPOINT = auto()
    RELEASE = auto()
    ROLLBACK_TO = auto()


class _Token(NamedTuple):
    kind: str  # a group of `_TOKEN`
    text: str  # a word is in lower case, and a name has no quotes
    depth: int  # in parentheses
    key: int | str = 0  # of a parameter

    @property
    def word(self) -> str:
        return self.text if self.kind in ("word", "sign") else ""


_Tokens = Sequence[_Token]
_Fields = Sequence[tuple[str, _Tokens]]  # columns with their expressions


class Statement(NamedTuple):
    """A statement without its parameters."""

    verb: Verb
    name: str = ""  # a table or a savepoint
    action: Action = Action.UNSURE
    first_word: str = ""  # empty unless it can change nothing but rows
    rows: Sequence[_Fields] = ()  # that it inserts
    assignments: _Fields = ()
    condition: _Tokens = ()  # what chooses its rows, unless `rows` does
    conflict_key: Sequence[str] = ()
    returns_rows: bool = False
    may_skip: bool = True  # it can succeed and change nothing
    function: str = ""  # one of the application's own that a query calls, and that may write

    @property
    def counts_rows(self) -> bool:
        """Whether a row count of 0 means that it changed nothing."""
        return self.first_word in _WRITES


def parse(sql: str) -> Statement:
    """Parse one statement, or a script, which is a single `UNSURE` write if any part of it writes."""
    return _parse_cached(sql) if len(sql) < _MAX_CACHED else _parse(sql)


def _parse(sql: str) -> Statement:
    statements = []
    for tokens in filter(None, _split(list(_tokenize(sql)), ";")):
        try:
            statements.append(_parse_statement(tokens))
        except (LookupError, ValueError, StopIteration):
            statements.append(Statement(Verb.WRITE, "*"))
    if len(statements) == 1:
        return statements[0]
    writes = [statement for statement in statements if statement.verb is Verb.WRITE]
    if not writes and any(statement.verb is Verb.COMMIT for statement in statements):
        return Statement(Verb.COMMIT)
    if not writes:
        return Statement(Verb.READ)
    return Statement(Verb.WRITE, writes[0].name, first_word="script" if all(one.first_word for one in writes) else "")


_parse_cached = lru_cache(maxsize=2_048)(_parse)


def _tokenize(sql: str) -> Iterator[_Token]:
    depth = position = 0
    matches = list(_TOKEN.finditer(sql))
    uses_percent = any(match.lastgroup == "parameter" and match[0][0] == "%" for match in matches)
    for match in matches:
        kind, text = match.lastgroup, match[0]
        if kind == "parameter" and uses_percent and text[0] != "%":  # such as PostgreSQL's operator `?`
            kind = "sign"
        if kind == "parameter":
            name = text[2:-2] if text.startswith("%(") else "" if text[0] == "%" else text[1:]
            yield _Token(kind, str(position), depth, int(name) - 1 if name.isdecimal() else name or position)
            position += 1
        elif kind:
            depth -= text in (")", "]")
            yield _Token(kind, text if kind == "text" else (text[1:-1] if kind == "name" else text).lower(), depth)
            depth += text in ("(", "[")


def _split(tokens: _Tokens, separator: str = ",") -> list[_Tokens]:
    parts: list[list[_Token]] = [[]]
    for token in tokens:
        if token.word == separator and token.depth == tokens[0].depth:
            parts.append([])
        else:
            parts[-1].append(token)
    return list(parts)


def _find(tokens: _Tokens, *words: str, start: int = 0) -> int:
    """Return the position of the first of these words outside parentheses, or the end."""
    return next(
        (at for at in range(start, len(tokens)) if not tokens[at].depth and tokens[at].word in words), len(tokens)
    )


def _parse_statement(tokens: _Tokens) -> Statement:  # noqa: PLR0911 - one per kind of statement
    words = [token.word for token in tokens]
    first = next(word for word in words if word != "(")
    if control := _parse_control(first, words, tokens[-1].text):
        return control
    if first in _READS or (first == "explain" and not ("analyze" in words and _WRITES.intersection(words))):
        return Statement(Verb.READ)
    if first == "create" and (words[1] in ("temp", "temporary") or "exists" in words[:7]):
        return Statement(Verb.READ)  # `IF NOT EXISTS` prepares the database, and only the first time
    if first == "with":
        main = _find(tokens, "select", *_WRITES)
        nested = [at for at in range(1, main) if words[at] in _WRITES and words[at - 1] == "(" and words[at + 1] != "("]
        if nested:
            return Statement(Verb.WRITE, _read_table(tokens, nested[0])[0])
        if words[main] != "select":  # the rows come from a query
            statement = _parse_statement(tokens[main:])
            action = Action.ADD if words[main] == "insert" and statement.action is Action.ADD else Action.UNSURE
            return statement._replace(action=action, first_word="with", rows=(), assignments=(), condition=tokens)
    if first in ("select", "with", "values", "table"):
        read = Statement(Verb.READ, function=_find_own_function(tokens))
        return Statement(Verb.WRITE, "*", first_word="select") if _may_write(tokens) else read
    if first in _WRITES:
        return _parse_write(tokens)._replace(first_word=first, returns_rows="returning" in words)
    if first == "truncate":
        return Statement(Verb.WRITE, _read_table(tokens, 0)[0], Action.REMOVE, condition=tokens)
    return Statement(Verb.READ) if first == "copy" and "stdout" in words else Statement(Verb.WRITE, "*")


def _parse_control(first: str, words: Sequence[str], name: str) -> Statement | None:
    if first in ("rollback", "abort"):
        return Statement(Verb.ROLLBACK_TO, name) if "to" in words else Statement(Verb.ROLLBACK)
    verbs = {
        "begin": Verb.BEGIN, "start": Verb.BEGIN, "commit": Verb.COMMIT, "end": Verb.COMMIT,
        "savepoint": Verb.SAVEPOINT, "release": Verb.RELEASE,
    }  # fmt: skip
    return Statement(verbs[first], name) if first in verbs else None


def _may_write(query: _Tokens) -> bool:
    """Return whether a query fills a table, or exists only to call a function that may write."""
    if _find(query, "into") < len(query):
        return True
    has_table = any(
        token.word == "from" and query[at + 1].word != "(" and not _is_call(query, _skip_name(query, at + 1) - 1)
        for at, token in enumerate(query[:-1])
    )
    calls = [token.text for at, token in enumerate(query) if _is_call(query, at)]
    if has_table:
        return any(name in ("pg_notify", "setval") for name in calls)
    return any(not _is_pure(name) and name not in _RANDOM for name in calls)


def _find_own_function(query: _Tokens) -> str:
    """Return the first function of a query that is not known to be built in, and is no alias with its columns."""
    for at, token in enumerate(query):
        is_alias = at > 0 and query[at - 1].word in ("as", "with", "recursive", ")")
        is_known = _is_pure(token.text) or token.text in _BUILT_IN or token.text in _RANDOM
        if _is_call(query, at) and not (is_alias or is_known or token.text.startswith(_BUILT_IN_PREFIXES)):
            return token.text
    return ""


def _is_bounded(column: str, tokens: _Tokens) -> bool:
    """Return whether an expression only keeps a column within a bound, as `GREATEST(n, 5)` does."""
    calls = [token.text for at, token in enumerate(tokens) if _is_call(tokens, at) and token.text != "cast"]
    is_plain = all(token.kind != "sign" or token.text in "(),." for token in tokens)
    is_own = all(name == column for name, _is_test in _list_columns(tokens))
    return bool(calls) and _BOUNDS.issuperset(calls) and is_plain and is_own and _is_call(tokens, 0)


def _is_call(tokens: _Tokens, at: int) -> bool:
    return tokens[at].kind in ("word", "name") and at + 1 < len(tokens) and tokens[at + 1].word == "("


def _is_pure(function: str) -> bool:
    return function in _PURE or function in _KEYWORDS or function in _NOW or function.startswith(_PURE_PREFIXES)


def _skip_name(tokens: _Tokens, at: int) -> int:
    while at + 2 < len(tokens) and tokens[at + 1].word == ".":
        at += 2
    return at + 1


def _read_table(tokens: _Tokens, verb: int) -> tuple[str, int]:
    """Return the table after a verb, and the position after it."""
    at = verb + 1
    while tokens[at].word in ("or", "into", "from", "only", "ignore", "table", "low_priority"):
        at += 2 if tokens[at].word == "or" else 1
    end = _skip_name(tokens, at)
    return (tokens[end - 1].text if tokens[end - 1].kind in ("word", "name") else "*"), end


def _parse_write(tokens: _Tokens) -> Statement:
    table, at = _read_table(tokens, 0)
    verb, modifiers = tokens[0].word, [token.word for token in tokens[1 : at - 1]]
    rest = tokens[at : _find(tokens, "returning")]
    if verb in ("merge", "replace") or "replace" in modifiers:
        return Statement(Verb.WRITE, table, condition=rest)
    if verb == "insert":
        return _parse_insert(table, rest, ignores="ignore" in modifiers)
    words = {token.word for token in rest}
    if verb == "delete":  # with a limit, each repeat deletes other rows
        is_limited = words & {"limit", "top", "fetch", "min", "max"}
        return Statement(Verb.WRITE, table, Action.ADD if is_limited else Action.REMOVE, condition=rest)
    start = _find(rest, "set") + 1
    end = _find(rest, "where", "from", "order", "limit", start=start)
    assignments, condition = _parse_assignments(rest[start:end]), rest[end:]
    action = _judge_assignments(assignments)
    if any(token.word in ("select", "limit") for token in condition):
        action = Action.ADD
    return Statement(Verb.WRITE, table, action, assignments=assignments, condition=condition)


def _parse_insert(table: str, tokens: _Tokens, *, ignores: bool) -> Statement:
    conflict = _find(tokens, "conflict", "duplicate") - 1
    conflict = conflict if conflict + 1 < len(tokens) and tokens[conflict].word == "on" else len(tokens)
    source = _find(tokens, "values", "select", "default", "with", "set")
    columns = [token.text for token in tokens[:source] if token.depth == 1 and token.kind != "sign"]
    rows = []
    if source < conflict and tokens[source].word == "values":
        for row in _split(tokens[source + 1 : conflict]):
            expressions = _split(row[1 : _find(row, ")")])
            rows.append(list(zip(columns or map(str, range(len(expressions))), expressions)))
    clause = tokens[conflict:]
    statement = Statement(
        Verb.WRITE, table, Action.ADD, rows=rows, condition=() if rows else tokens,
        may_skip=bool(ignores or clause or not rows),
    )  # fmt: skip
    update = _find(clause, "update")
    if update == len(clause):
        return statement
    start = update + 1 + (clause[update + 1].word == "set")
    assignments = _parse_assignments(clause[start : _find(clause, "where", start=start)])
    action = _judge_assignments(assignments)
    inserted = [column for column, _expression in rows[0]] if rows else []
    key = [token.text for token in clause[: _find(clause, "where", "do", "update")] if token.depth]
    key = [column for column in key if column in inserted] or [
        column for column in inserted if column not in dict(assignments)
    ]
    if action is Action.SET and not rows and not any(token.word == "unnest" for token in tokens):
        action = Action.UNSURE  # the values come from a query
    return statement._replace(action=action, assignments=assignments, conflict_key=key)


def _parse_assignments(tokens: _Tokens) -> _Fields:
    assignments = []
    for assignment in _split(tokens):
        equals = _find(assignment, "=")
        if assignment[0].word == "(" or not assignment[equals + 1 :]:
            raise ValueError("not a single column")
        assignments.append((assignment[equals - 1].text, assignment[equals + 1 :]))
    return assignments


def _judge_assignments(assignments: _Fields) -> Action:
    assigned = {column for column, _expression in assignments}
    action = Action.SET
    for column, tokens in assignments:
        if _get_excluded(tokens) or _is_bounded(column, tokens):
            continue
        columns = list(_list_columns(tokens))
        has_query = any(token.word == "select" for token in tokens)
        if any(name in assigned or not (is_test or has_query) for name, is_test in columns):
            return Action.ADD
        calls = [token.text for at, token in enumerate(tokens) if _is_call(tokens, at)]
        if has_query or any(not _is_pure(name) and name not in _RANDOM for name in calls):
            action = Action.UNSURE
    return action


def _list_columns(tokens: _Tokens) -> Iterator[tuple[str, bool]]:
    """Yield the stored columns that an expression reads, and whether each is only tested in a `WHEN`."""
    is_test = is_type = False
    for at, token in enumerate(tokens):
        is_test = token.word == "when" or (is_test and token.word != "then")
        is_name = token.kind in ("word", "name")
        is_type = token.kind == "cast" or token.word == "as" or (is_type and is_name and token.word not in _CASE_WORDS)
        is_qualifier = at + 1 < len(tokens) and tokens[at + 1].word == "."
        is_new = at > 1 and tokens[at - 1].word == "." and tokens[at - 2].text == "excluded"
        is_keyword = _is_unit(tokens, at) if token.word in _UNITS else token.word in _NOW or token.word in _KEYWORDS
        if is_name and not (is_type or is_qualifier or is_new or is_keyword or _is_call(tokens, at)):
            yield token.text, is_test


def _is_unit(tokens: _Tokens, at: int) -> bool:
    """Tell `INTERVAL 1 DAY`, `AT TIME ZONE` and `EXTRACT(DAY FROM …)` from a column with such a name."""
    follows_amount = at > 0 and (tokens[at - 1].kind in ("text", "number", "parameter"))
    follows_word = at > 0 and tokens[at - 1].word in ("at", "time")
    return follows_amount or follows_word or (at + 1 < len(tokens) and tokens[at + 1].word == "from")


def _get_excluded(tokens: _Tokens) -> str:
    """Return the column of `excluded.column` or MySQL's `VALUES(column)`; empty for any other expression."""
    texts = [token.text for token in tokens]
    is_excluded = len(texts) == 3 and texts[1] == "." and texts[0] in ("excluded", "new")
    return texts[2] if is_excluded or (len(texts) == 4 and texts[:2] == ["values", "("]) else ""


def describe(statement: Statement, parameter_sets: Sequence[Any], caller: Caller) -> list[Effect]:
    """Return the effects of a write that changes rows: one for an insert, and one for each item of the others."""
    table, digests, action = statement.name, caller.digests, statement.action

    def make_effect(item: str, fields: Sequence[tuple[str, object]], action: Action = action) -> Effect:
        computed = statement.assignments if digests and action is not Action.SET else ()
        values: dict[str, tuple[str, ...]] = {digests.identify_column(table, name): () for name, _tokens in computed}
        values |= digests.describe_fields(table, fields, are_columns=True)
        return caller.make_effect(EffectKind.SQL, table, action, item, values)

    if not digests or not parameter_sets:
        return [make_effect("", ())]
    rows = [
        (parameters, {column: _evaluate(tokens, parameters) for column, tokens in row})
        for parameters in parameter_sets
        for row in statement.rows or [()]
    ]
    if statement.rows and not statement.assignments:
        item = digests.identify_content(table, [row for _parameters, row in rows])
        return [make_effect(item, [field for _parameters, row in rows[:_MAX_ROWS] for field in row.items()])]
    changes = []
    for parameters, row in rows:
        fields = [
            (column, row.get(new) if (new := _get_excluded(tokens)) else _evaluate(tokens, parameters, row))
            for column, tokens in (statement.assignments if action is Action.SET else ())
        ]
        if row and any(digests.describe(value) not in ((), digests.describe(row.get(name))) for name, value in fields):
            action = Action.UNSURE  # the first run inserts one value, and a repeat assigns another
        key = [row[column] for column in statement.conflict_key]
        changes.append((key or _spell_out(statement.condition, parameters), fields))
    identify = digests.identify if statement.conflict_key else digests.identify_condition
    if len(changes) > _MAX_ROWS:
        changes = [([key for key, _fields in changes], [("*", [fields for _key, fields in changes])])]
    return [make_effect(identify(table, key), fields, action) for key, fields in changes]


def _evaluate(tokens: _Tokens, parameters: Any, inserted: Mapping[str, object] | None = None) -> object:
    """Return an expression's value if it is one literal or parameter, and otherwise something that stands for it."""
    if len(tokens) == 1 and tokens[0].kind == "parameter":
        return _get_value(tokens[0], parameters)
    bare = [token for token in tokens if token.word not in ("(", ")", "cast")]
    if len(bare) > 1 and (bare[1].kind == "cast" or bare[1].word == "as"):
        is_type = all(token.kind != "parameter" and token.word not in ("+", "-", "*", "/", "|") for token in bare[1:])
        bare = bare[:1] if is_type else bare
    if any(token.word in _RANDOM for token in bare):
        return make_unknown()
    if _is_now(bare):
        return time.time()
    if len(bare) == 2 and bare[0].word == "-" and bare[1].kind == "number":
        return -Decimal(bare[1].text)
    if len(bare) == 1:
        return _get_value(bare[0], parameters)
    new = [inserted.get(token.text) for token in tokens if token.text in inserted] if inserted else []
    return [*_spell_out(tokens, parameters), *new]


def _is_now(tokens: _Tokens) -> bool:
    """Return whether an expression is the current time in any format, with nothing added."""
    texts = [token.text.lower() for token in tokens]
    has_offset = any(text in ("+", "-", "interval") or re.match(r"'[+-]?\d", text) for text in texts)
    has_now = any(token.word in (*_NOW, "unixepoch") for token in tokens) or "'now'" in texts
    return has_now and not has_offset and all(token.kind != "parameter" for token in tokens) and "case" not in texts


def _spell_out(tokens: _Tokens, parameters: Any) -> list[object]:
    """Return a clause with its values, the same with or without quotes and table names."""
    return [
        _get_value(token, parameters)
        for at, token in enumerate(tokens)
        if token.text not in ("(", ")", ".") and not (at + 1 < len(tokens) and tokens[at + 1].text == ".")
    ]


def _get_value(token: _Token, parameters: Any) -> object:
    if token.kind == "parameter":
        try:
            if hasattr(parameters, "keys"):
                return parameters[token.key if isinstance(token.key, str) else str(token.key + 1)]
            return parameters[int(token.text) if isinstance(token.key, str) else token.key]
        except (LookupError, TypeError):  # an operator that looks like a parameter
            return "?" if token.key == int(token.text) else make_unknown()
    if token.kind == "text":
        return token.text[token.text.find("'") + 1 : -1].replace("''", "'")
    if token.kind == "number":
        return Decimal(token.text)
    return {"null": None, "true": True, "false": False}.get(token.word, token.text)
