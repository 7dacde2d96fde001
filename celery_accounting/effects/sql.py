"""Read what an SQL statement changes, and what repeating it would change. What is not understood is `UNSURE`."""

from __future__ import annotations

from collections.abc import Iterator, Sequence
from enum import Enum, auto
from functools import lru_cache
from typing import NamedTuple

from celery_accounting.effects.record import Action
from celery_accounting.effects.sql_tokens import (
    Tokens,
    find_word,
    get_word,
    has_word,
    is_call,
    list_calls,
    skip_qualifiers,
    split_tokens,
    tokenize,
)

_MAX_CACHED = 4_096  # only statements with fewer characters are cached
_MAX_CREATE_PREFIX = 7  # words of a `CREATE` within which `IF NOT EXISTS` ends


def _split_words(text: str) -> frozenset[str]:
    return frozenset(text.split())


# The first words of statements that change no data.
_READS = _split_words("""
    pragma set reset show describe desc lock unlock vacuum analyze listen unlisten declare fetch move close attach
    detach use discard deallocate reindex checkpoint""")
_WRITES = _split_words("insert update delete merge replace")
NOW_FUNCTIONS = _split_words("""
    now current_timestamp localtimestamp clock_timestamp statement_timestamp transaction_timestamp sysdate getdate
    utc_timestamp""")
RANDOM_FUNCTIONS = _split_words(
    "random rand randomblob gen_random_uuid uuid uuid_generate_v4 uuidv4 uuidv7 newid nextval"
)
_KEYWORDS = _split_words("""
    null true false default case when then else end and or not is in like ilike between as interval at time zone
    current_date current_time array collate distinct from epoch second minute hour day week month year""")
_TABLE_MODIFIERS = _split_words("or into from only ignore table low_priority")  # between a verb and its table
_CASE_WORDS = _split_words("when then else end and or")
_UNITS = _split_words("time zone epoch second minute hour day week month year")
# Functions that write nothing, and keywords that look like calls.
_PURE = _split_words("""
    cast coalesce nullif ifnull lower upper trim abs round floor ceil concat length substr substring replace greatest
    least min max sum count avg exists date time datetime strftime julianday unixepoch timezone extract date_trunc
    to_timestamp make_interval json jsonb json_object json_array to_json to_jsonb json_build_object jsonb_build_object
    hex md5 any all row values select where on using over filter numeric decimal varchar char unnest generate_series
    json_each jsonb_each jsonb_array_elements json_array_elements lateral join version database schema current_schema
    current_database current_setting set_config convert_tz lastval currval last_insert_id to_regtype to_regclass
    hashtext get_lock release_lock sleep txid_current""")
# What else may precede a parenthesis in a query: keywords, types, and the databases' own functions.
_BUILT_IN = _split_words("""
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
_BOUNDS = _split_words("greatest least max min coalesce ifnull")  # applying one again to its own result changes nothing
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


_TRANSACTION_VERBS = {
    "begin": Verb.BEGIN,
    "start": Verb.BEGIN,
    "commit": Verb.COMMIT,
    "end": Verb.COMMIT,
    "savepoint": Verb.SAVEPOINT,
    "release": Verb.RELEASE,
}

_Fields = Sequence[tuple[str, Tokens]]  # columns with their expressions


class Statement(NamedTuple):
    """A statement without its parameters."""

    verb: Verb
    name: str = ""  # a table or a savepoint
    action: Action = Action.UNSURE
    first_word: str = ""  # empty if it may change more than rows, for example in `ALTER TABLE`
    rows: Sequence[_Fields] = ()  # its `VALUES` clause
    assignments: _Fields = ()  # its `SET` clause
    condition: Tokens = ()  # what selects its rows, if it has no `VALUES`
    conflict_key: Sequence[str] = ()  # the columns by which an upsert finds an existing row
    returns_rows: bool = False  # it has `RETURNING`
    may_skip: bool = True  # it can succeed and change nothing
    function: str = ""  # a user-defined function that a query calls, and that may write

    @property
    def counts_rows(self) -> bool:
        """Whether a row count of 0 means that it changed nothing."""
        return self.first_word in _WRITES


class _ColumnUse(NamedTuple):
    name: str
    is_only_tested: bool  # it stands between `WHEN` and `THEN`


PLAIN_READ = Statement(Verb.READ)
_UNKNOWN_WRITE = Statement(Verb.WRITE, "*")


def parse(sql: str) -> Statement:
    """Parse one statement, or a script, which is a single `UNSURE` write if any part of it writes."""
    return _parse_cached(sql) if len(sql) < _MAX_CACHED else _parse_script(sql)


def _parse_script(sql: str) -> Statement:
    statements = []
    for tokens in split_tokens(list(tokenize(sql)), ";"):
        if not tokens:
            continue
        try:
            statements.append(_parse_statement(tokens))
        except (LookupError, ValueError, StopIteration):
            statements.append(_UNKNOWN_WRITE)
    if len(statements) == 1:
        return statements[0]
    return _merge_statements(statements)


_parse_cached = lru_cache(maxsize=2_048)(_parse_script)


def _merge_statements(statements: Sequence[Statement]) -> Statement:
    """Reduce a script to an unsure write to its first table, or else to a commit or a read."""
    writes = [statement for statement in statements if statement.verb is Verb.WRITE]
    if writes:
        changes_only_rows = all(write.first_word for write in writes)
        first_word = "script" if changes_only_rows else ""
        return Statement(Verb.WRITE, writes[0].name, first_word=first_word)
    if any(statement.verb is Verb.COMMIT for statement in statements):
        return Statement(Verb.COMMIT)
    return PLAIN_READ


def _parse_statement(tokens: Tokens) -> Statement:  # noqa: PLR0911 - one per kind of statement
    """Parse a single statement, according to its first word."""
    words = [token.word for token in tokens]
    first_word = next(word for word in words if word != "(")
    if first_word in ("rollback", "abort"):
        if "to" in words:
            return Statement(Verb.ROLLBACK_TO, name=tokens[-1].text)
        return Statement(Verb.ROLLBACK)
    if first_word in _TRANSACTION_VERBS:
        return Statement(_TRANSACTION_VERBS[first_word], name=tokens[-1].text)
    if first_word == "with":
        return _parse_with(tokens)
    if first_word in ("select", "values", "table"):
        return _parse_query(tokens)
    if first_word in _WRITES:
        return _parse_write(tokens)._replace(first_word=first_word, returns_rows="returning" in words)
    if first_word == "truncate":
        table, _end = _read_table(tokens)
        return Statement(Verb.WRITE, table, Action.REMOVE, condition=tokens)
    return PLAIN_READ if _is_harmless_command(first_word, words) else _UNKNOWN_WRITE


def _is_harmless_command(first_word: str, words: Sequence[str]) -> bool:
    """Return whether a command such as `EXPLAIN`, `CREATE` or `COPY` leaves the data unchanged."""
    if first_word == "explain":  # `EXPLAIN ANALYZE` runs its statement
        return "analyze" not in words or _WRITES.isdisjoint(words)
    if first_word == "create":  # `IF NOT EXISTS` prepares the database, and only the first time
        return words[1] in ("temp", "temporary") or "exists" in words[:_MAX_CREATE_PREFIX]
    if first_word == "copy":
        return "stdout" in words
    return first_word in _READS


def _parse_with(tokens: Tokens) -> Statement:
    """Parse `WITH name AS (...) statement`, in which either part may write."""
    main_index = find_word(tokens, "select", *_WRITES)
    nested_writes = [index for index in range(1, main_index) if _is_nested_write(tokens, index)]
    if nested_writes:
        table, _end = _read_table(tokens, verb_index=nested_writes[0])
        return Statement(Verb.WRITE, table)
    main_verb = tokens[main_index].word
    if main_verb == "select":
        return _parse_query(tokens)
    # The rows come from a query, so only a plain insert has a known result when it is repeated.
    statement = _parse_statement(tokens[main_index:])
    is_plain_insert = main_verb == "insert" and statement.action is Action.ADD
    action = Action.ADD if is_plain_insert else Action.UNSURE
    return statement._replace(action=action, first_word="with", rows=(), assignments=(), condition=tokens)


def _is_nested_write(tokens: Tokens, index: int) -> bool:
    """Return whether a token starts a write in parentheses: `(DELETE ...`, but not the call `(replace(...`."""
    return tokens[index].word in _WRITES and tokens[index - 1].word == "(" and tokens[index + 1].word != "("


def _parse_query(query: Tokens) -> Statement:
    if _may_write(query):
        return Statement(Verb.WRITE, "*", first_word="select")
    return Statement(Verb.READ, function=_find_user_function(query))


def _may_write(query: Tokens) -> bool:
    """Return whether a query fills a table, or exists only to call a function that may write."""
    if find_word(query, "into") < len(query):
        return True
    if _reads_table(query):
        return any(function in ("pg_notify", "setval") for function in list_calls(query))
    return _calls_unknown_function(query)


def _reads_table(query: Tokens) -> bool:
    """Return whether any `FROM` names a table, as opposed to a subquery or a function."""
    for index, token in enumerate(query[:-1]):
        if token.word != "from":
            continue
        is_subquery = query[index + 1].word == "("
        is_function = is_call(query, skip_qualifiers(query, index + 1))
        if not is_subquery and not is_function:
            return True
    return False


def _find_user_function(query: Tokens) -> str:
    """Return the first function that a query calls and that is not built in; empty if there is none."""
    for index, token in enumerate(query):
        if not is_call(query, index):
            continue
        is_alias = get_word(query, index - 1) in ("as", "with", "recursive", ")")  # `AS name(a, b)`
        if not is_alias and not _is_built_in(token.text):
            return token.text
    return ""


def _calls_unknown_function(tokens: Tokens) -> bool:
    return not all(map(_is_harmless_function, list_calls(tokens)))


def _is_harmless_function(name: str) -> bool:
    """Return whether a function is known to change no rows."""
    if name in _PURE or name in _KEYWORDS or name.startswith(_PURE_PREFIXES):
        return True
    return name in NOW_FUNCTIONS or name in RANDOM_FUNCTIONS


def _is_built_in(name: str) -> bool:
    return _is_harmless_function(name) or name in _BUILT_IN or name.startswith(_BUILT_IN_PREFIXES)


def _read_table(tokens: Tokens, verb_index: int = 0) -> tuple[str, int]:
    """Return the table that follows a verb (`*` if it is not a name), and the index after the table."""
    index = verb_index + 1
    while tokens[index].word in _TABLE_MODIFIERS:
        if tokens[index].word == "or":  # it takes another word, as in `INSERT OR REPLACE`
            index += 1
        index += 1
    index = skip_qualifiers(tokens, index)
    table = tokens[index].text if tokens[index].is_identifier else "*"
    return table, index + 1


def _parse_write(tokens: Tokens) -> Statement:
    """Parse an `INSERT`, `UPDATE`, `DELETE`, `MERGE` or `REPLACE`."""
    verb = tokens[0].word
    table, table_end = _read_table(tokens)
    modifiers = [token.word for token in tokens[1 : table_end - 1]]
    clauses = tokens[table_end : find_word(tokens, "returning")]
    if verb in ("merge", "replace") or "replace" in modifiers:
        return Statement(Verb.WRITE, table, Action.UNSURE, condition=clauses)
    if verb == "insert":
        return _parse_insert(table, clauses, ignores_conflicts="ignore" in modifiers)
    if verb == "delete":
        return _parse_delete(table, clauses)
    return _parse_update(table, clauses)


def _parse_delete(table: str, clauses: Tokens) -> Statement:
    # With a limit, each repeat deletes other rows.
    is_limited = has_word(clauses, "limit", "top", "fetch", "min", "max")
    action = Action.ADD if is_limited else Action.REMOVE
    return Statement(Verb.WRITE, table, action, condition=clauses)


def _parse_update(table: str, clauses: Tokens) -> Statement:
    start = find_word(clauses, "set") + 1
    end = find_word(clauses, "where", "from", "order", "limit", start=start)
    assignments = _parse_assignments(clauses[start:end])
    condition = clauses[end:]
    may_select_other_rows = has_word(condition, "select", "limit")  # when it is repeated
    action = Action.ADD if may_select_other_rows else _judge_assignments(assignments)
    return Statement(Verb.WRITE, table, action, assignments=assignments, condition=condition)


def _parse_insert(table: str, clauses: Tokens, *, ignores_conflicts: bool) -> Statement:
    """Parse what follows the table of an insert or an upsert."""
    conflict_index = _find_conflict_clause(clauses)
    conflict_clause = clauses[conflict_index:]
    rows = _parse_rows(clauses, end=conflict_index)
    condition = () if rows else clauses
    may_skip = ignores_conflicts or bool(conflict_clause) or not rows
    insert = Statement(Verb.WRITE, table, Action.ADD, rows=rows, condition=condition, may_skip=may_skip)

    assignments = _parse_conflict_update(conflict_clause)
    if not assignments:
        return insert
    action = _judge_assignments(assignments)
    if action is Action.SET and not rows and not has_word(clauses, "unnest"):
        action = Action.UNSURE  # the values come from a query
    conflict_key = _find_conflict_key(conflict_clause, rows[0], assignments) if rows else []
    return insert._replace(action=action, assignments=assignments, conflict_key=conflict_key)


def _find_conflict_clause(tokens: Tokens) -> int:
    """Return the index of `ON CONFLICT` or `ON DUPLICATE KEY`; `len(tokens)` if there is neither."""
    index = find_word(tokens, "conflict", "duplicate")
    if index < len(tokens) and tokens[index - 1].word == "on":
        return index - 1
    return len(tokens)


def _parse_rows(tokens: Tokens, end: int) -> list[_Fields]:
    """Parse `(a, b) VALUES (1, 2), (3, 4)`. Unnamed columns are numbered, and a query gives no rows."""
    source_index = find_word(tokens, "values", "select", "default", "with", "set")
    if source_index >= end or tokens[source_index].word != "values":
        return []
    columns = [token.text for token in tokens[:source_index] if token.depth == 1 and token.kind != "sign"]
    rows: list[_Fields] = []
    for row in split_tokens(tokens[source_index + 1 : end]):
        expressions = split_tokens(row[1 : find_word(row, ")")])
        names = columns or [str(number) for number in range(len(expressions))]
        rows.append(list(zip(names, expressions)))
    return rows


def _parse_conflict_update(conflict_clause: Tokens) -> _Fields:
    """Return the assignments that an insert makes on a conflict; none for `DO NOTHING`."""
    update_index = find_word(conflict_clause, "update")
    if update_index == len(conflict_clause):
        return []
    start = update_index + 1
    if conflict_clause[start].word == "set":  # MySQL has no `SET` here
        start += 1
    end = find_word(conflict_clause, "where", start=start)
    return _parse_assignments(conflict_clause[start:end])


def _find_conflict_key(conflict_clause: Tokens, row: _Fields, assignments: _Fields) -> list[str]:
    """Return the columns of `ON CONFLICT (a, b)`, or else those that are inserted but not updated."""
    inserted_columns = [column for column, _expression in row]
    target = conflict_clause[: find_word(conflict_clause, "where", "do", "update")]
    named_columns = [token.text for token in target if token.depth and token.text in inserted_columns]
    if named_columns:
        return named_columns
    updated_columns = {column for column, _expression in assignments}
    return [column for column in inserted_columns if column not in updated_columns]


def _parse_assignments(tokens: Tokens) -> _Fields:
    """Parse `a = 1, b = 2`. Raises ValueError for another form, such as `(a, b) = (1, 2)`."""
    assignments = []
    for assignment in split_tokens(tokens):
        equals_index = find_word(assignment, "=")
        expression = assignment[equals_index + 1 :]
        if assignment[0].word == "(" or not expression:
            raise ValueError("not a single column")
        column = assignment[equals_index - 1].text
        assignments.append((column, expression))
    return assignments


def _judge_assignments(assignments: _Fields) -> Action:
    """Return what repeating a `SET` clause does.

    `n = 5` is `SET`. `n = n + 1` is `ADD`, like any value computed from the row. A subquery or an
    unknown function is `UNSURE`.
    """
    assigned_columns = {column for column, _expression in assignments}
    action = Action.SET
    for column, expression in assignments:
        if get_excluded_column(expression) or _is_bounded(column, expression):
            continue
        has_subquery = has_word(expression, "select")
        for use in _list_column_uses(expression):
            is_computed_from_row = not use.is_only_tested and not has_subquery
            if use.name in assigned_columns or is_computed_from_row:
                return Action.ADD
        if has_subquery or _calls_unknown_function(expression):
            action = Action.UNSURE
    return action


def _is_bounded(column: str, expression: Tokens) -> bool:
    """Return whether an expression only keeps a column within a bound, for example `GREATEST(n, 5)`."""
    functions = set(list_calls(expression)) - {"cast"}
    if not functions or not functions <= _BOUNDS or not is_call(expression, 0):
        return False
    has_operator = any(token.kind == "sign" and token.text not in "(),." for token in expression)
    reads_other_column = any(use.name != column for use in _list_column_uses(expression))
    return not has_operator and not reads_other_column


def _list_column_uses(expression: Tokens) -> Iterator[_ColumnUse]:
    """Yield the stored columns that an expression reads."""
    is_in_test = False
    is_in_type = False  # a type can have several words, as in `::double precision`
    for index, token in enumerate(expression):
        if token.word == "when":
            is_in_test = True
        elif token.word == "then":
            is_in_test = False

        if token.kind == "cast" or token.word == "as":
            is_in_type = True
        elif not token.is_identifier or token.word in _CASE_WORDS:
            is_in_type = False

        if not is_in_type and _is_stored_column(expression, index):
            yield _ColumnUse(token.text, is_in_test)


def _is_stored_column(tokens: Tokens, index: int) -> bool:
    """Return whether a token is a column, and not a function, a table, a keyword or `excluded.column`."""
    token = tokens[index]
    if not token.is_identifier or get_word(tokens, index + 1) in ("(", "."):
        return False
    if index >= 2 and tokens[index - 2].text == "excluded" and tokens[index - 1].word == ".":
        return False
    if token.word in _UNITS:
        return not _is_unit(tokens, index)
    return token.word not in NOW_FUNCTIONS and token.word not in _KEYWORDS


def _is_unit(tokens: Tokens, index: int) -> bool:
    """Return whether a word is a unit, as in `INTERVAL 1 DAY`, `AT TIME ZONE` or `EXTRACT(DAY FROM x)`."""
    follows_amount = index > 0 and tokens[index - 1].kind in ("text", "number", "parameter")
    is_in_time_zone = get_word(tokens, index - 1) in ("at", "time")
    is_extracted = get_word(tokens, index + 1) == "from"
    return follows_amount or is_in_time_zone or is_extracted


def get_excluded_column(expression: Tokens) -> str:
    """Return the column of an upsert's `excluded.column`, `new.column` or `VALUES(column)`; else empty."""
    texts = [token.text for token in expression]
    is_qualified = len(texts) == 3 and texts[:2] in (["excluded", "."], ["new", "."])
    is_values_call = len(texts) == 4 and texts[:2] == ["values", "("]
    return texts[2] if is_qualified or is_values_call else ""
