"""Read whether an SQL statement writes, to which table, and how it selects its rows."""

from __future__ import annotations

import re
from collections.abc import Iterator, Mapping, Sequence
from enum import Enum, auto
from functools import lru_cache
from typing import NamedTuple

from celery_accounting.effects.sql.tokens import (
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

_READ_TABLE = re.compile(
    r"""(?i)\b(?:from|join)\s+(?!["`]?(?:pg_|sqlite_|information_schema))(?:["`]?\w+["`]?\.)*["`\[]?(?P<table>\w+)"""
)
_MAX_CACHED = 4_096  # only statements with fewer characters are cached
_MAX_CREATE_PREFIX = 7  # words of a `CREATE` within which `IF NOT EXISTS` ends


def _split_words(text: str) -> frozenset[str]:
    return frozenset(text.split())


# The first words of statements that change no data.
_READS = _split_words("""
    pragma set reset show describe desc lock unlock vacuum analyze listen unlisten declare fetch move close attach
    detach use discard deallocate reindex checkpoint""")
_SCHEMA_CHANGES = _split_words("create alter drop rename")
_WRITES = _split_words("insert update delete merge replace")
_ROW_COMMANDS = _WRITES | _split_words("select with call do truncate")
_NOW_FUNCTIONS = _split_words("""
    now current_timestamp localtimestamp clock_timestamp statement_timestamp transaction_timestamp sysdate getdate
    utc_timestamp""")
RANDOM_FUNCTIONS = _split_words(
    "random rand randomblob gen_random_uuid uuid uuid_generate_v4 uuidv4 uuidv7 newid nextval"
)
_KEYWORDS = _split_words("""
    null true false default case when then else end and or not is in like ilike between as interval at time zone
    current_date current_time array collate distinct from epoch second minute hour day week month year""")
_TABLE_MODIFIERS = _split_words("or into from only ignore table low_priority")  # between a verb and its table
# Functions that write nothing, and keywords that look like calls.
_PURE = _split_words("""
    cast coalesce nullif ifnull lower upper trim abs round floor ceil concat length substr substring replace greatest
    least min max sum count avg exists date time datetime strftime julianday unixepoch timezone extract date_trunc
    to_timestamp make_interval json jsonb json_object json_array to_json to_jsonb json_build_object jsonb_build_object
    hex md5 any all row values select where on using over filter numeric decimal varchar char unnest generate_series
    json_each jsonb_each jsonb_array_elements json_array_elements lateral join version database schema current_schema
    current_database current_setting set_config convert_tz lastval currval last_insert_id to_regtype to_regclass
    hashtext get_lock release_lock sleep txid_current row_count found_rows""")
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
    word_similarity strict_word_similarity obj_description col_description format_type make_date make_time
    make_timestamp make_timestamptz make_set generate_subscripts quote_ident quote_literal quote_nullable""")
_BUILT_IN_PREFIXES = tuple(
    """pg_ st_ json array_ regexp_ to_ ts_ date_ time_ string_ str_ bool_ bit_ var_ stddev_ covar_ regr_ percentile_
    current_ row_to_ plainto_ phraseto_ websearch_ has_""".split()  # noqa: SIM905 - a long list
)
# A query that has one of these words may lock, wait, or select other rows the second time.
_UNREPEATABLE = RANDOM_FUNCTIONS | _split_words("""
    limit fetch for lock default current tablesample last_insert_id set_config get_lock release_lock sleep""")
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
    "start": Verb.BEGIN,
    "commit": Verb.COMMIT,
    "end": Verb.COMMIT,
    "savepoint": Verb.SAVEPOINT,
    "release": Verb.RELEASE,
}

_Fields = Mapping[str, Tokens]  # columns with their expressions


class Statement(NamedTuple):
    """A statement without its parameters."""

    verb: Verb
    name: str = ""  # a table, a savepoint, or the mode after `BEGIN`
    first_word: str = ""  # empty if it may change more than rows, for example in `ALTER TABLE`
    tokens: Tokens = ()  # all of it; empty if its rows cannot be observed
    relation: Tokens = ()  # its table with any schema and alias; empty unless it is a plain write to one table
    columns: Sequence[str] = ()  # the columns that an insert lists
    rows: Sequence[Sequence[Tokens]] = ()  # the expressions of its `VALUES` clause
    assignments: Mapping[str, Tokens] = {}  # its `SET` clause
    condition: Tokens = ()  # the clauses that select the rows of an update or a delete
    overwrites: bool = False  # it updates or replaces the rows that it conflicts with
    returns_rows: bool = False  # it has `RETURNING`
    may_skip: bool = True  # it can succeed and change nothing
    function: str = ""  # a user-defined function that a query calls, and that may write
    changes_schema: bool = False

    @property
    def inserts(self) -> bool:
        return self.first_word in ("insert", "replace")

    @property
    def counts_rows(self) -> bool:
        """Whether a row count of 0 means that it changed nothing."""
        return self.first_word in _WRITES


PLAIN_READ = Statement(Verb.READ)
_UNKNOWN_WRITE = Statement(Verb.WRITE, "*")


def parse(sql: str) -> Statement:
    """Parse one statement, or a script, which is a single write if any part of it writes."""
    return _parse_cached(sql) if len(sql) < _MAX_CACHED else _parse_script(sql)


def _parse_script(sql: str) -> Statement:
    tokens = list(tokenize(sql))
    parts = [part for part in split_tokens(tokens, ";") if part]
    statements = []
    for part in parts:
        try:
            statements.append(_parse_statement(part))
        except (LookupError, ValueError, StopIteration):
            statements.append(_UNKNOWN_WRITE)
    statement = statements[0] if len(statements) == 1 else _merge_statements(statements)
    first_words = [part[0].word for part in parts]
    if first_words[:1] == ["begin"] and first_words[-1] == "commit":
        first_words = first_words[1:-1]
    if _ROW_COMMANDS.issuperset(first_words) and (statement.first_word or statement.function):
        return statement._replace(tokens=tokens)
    return statement._replace(changes_schema=not _SCHEMA_CHANGES.isdisjoint(first_words))


_parse_cached = lru_cache(maxsize=2_048)(_parse_script)


def _merge_statements(statements: Sequence[Statement]) -> Statement:
    """Reduce a script to a write to its first table, or else to a commit or a read."""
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
    if first_word == "begin":
        return Statement(Verb.BEGIN, name=get_word(tokens, 1))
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
        return Statement(Verb.WRITE, table, first_word)
    if first_word in ("call", "do"):
        return Statement(Verb.WRITE, "*", first_word)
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
        return Statement(Verb.WRITE, table, "with")
    main_verb = tokens[main_index].word
    if main_verb == "select":
        return _parse_query(tokens)
    main = _parse_statement(tokens[main_index:])
    return Statement(Verb.WRITE, main.name, "with", returns_rows=main.returns_rows)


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
    return name in _NOW_FUNCTIONS or name in RANDOM_FUNCTIONS


def _is_built_in(name: str) -> bool:
    return _is_harmless_function(name) or name in _BUILT_IN or name.startswith(_BUILT_IN_PREFIXES)


def is_repeatable(tokens: Tokens) -> bool:
    """Return whether an expression or a condition can be evaluated again, with the same result and no side effect."""
    for token in tokens:
        is_variable = token.source.lstrip().startswith("@") and token.text != "@"
        if is_variable or token.word in _UNREPEATABLE or token.word.startswith("pg_"):
            return False
    # Django adds functions to SQLite, such as `django_date_extract`.
    return all(_is_built_in(name) or name.startswith("django_") for name in list_calls(tokens))


def find_read_tables(sql: str) -> Iterator[str]:
    """Yield, in lower case, the name after each `FROM` or `JOIN`, unless that is one of the database's catalogues."""
    for match in _READ_TABLE.finditer(sql):
        yield match["table"].lower()


@lru_cache(maxsize=256)
def find_queried_table(sql: str) -> str:
    """Return the table after a statement's outermost `FROM`, or ""."""
    tokens = list(tokenize(sql))
    try:
        table, _end = _read_table(tokens, find_word(tokens, "from"))
    except IndexError:
        return ""
    return table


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
    table_start = table_end - 1
    while get_word(tokens, table_start - 1) == ".":
        table_start -= 2
    modifiers = [token.word for token in tokens[:table_start]]
    statement = Statement(Verb.WRITE, table, overwrites="replace" in modifiers)
    end = find_word(tokens, "returning")
    if verb in ("insert", "replace"):
        statement = statement._replace(relation=tokens[table_start:table_end], may_skip="ignore" in modifiers)
        return _parse_insert(statement, tokens[table_end:end])
    if verb == "merge" or statement.overwrites:
        return statement
    return _parse_change(statement, tokens[table_start:end])


def _parse_change(statement: Statement, clauses: Tokens) -> Statement:
    """Parse an update or a delete, from its table on."""
    relation_end = find_word(clauses, "set", "where", "using", "order", "limit")
    relation = clauses[:relation_end]
    if has_word(relation, ",", "join", "from"):  # MySQL can write several tables at once
        return statement
    if get_word(clauses, relation_end) != "set":
        return statement._replace(relation=relation, condition=clauses[relation_end:])
    end = find_word(clauses, "where", "from", "order", "limit", start=relation_end)
    if get_word(clauses, end - 1) == "distinct":  # `IS DISTINCT FROM`
        return statement
    assignments = _parse_assignments(clauses[relation_end + 1 : end])
    return statement._replace(relation=relation, assignments=assignments, condition=clauses[end:])


def _parse_insert(statement: Statement, clauses: Tokens) -> Statement:
    """Parse what follows the table of an insert or an upsert."""
    conflict_index = _find_conflict_clause(clauses)
    conflict_clause = clauses[conflict_index:]
    source_index = find_word(clauses, "values", "select", "default", "with", "set")
    columns = [token.text for token in clauses[:source_index] if token.depth == 1 and token.kind != "sign"]
    rows = []
    if source_index < conflict_index and clauses[source_index].word == "values":
        for row in split_tokens(clauses[source_index + 1 : conflict_index]):
            rows.append(split_tokens(row[1 : find_word(row, ")")]))
    assignments = _parse_conflict_update(conflict_clause)
    return statement._replace(
        columns=columns,
        rows=rows,
        assignments=assignments,
        overwrites=statement.overwrites or bool(assignments),
        may_skip=statement.may_skip or bool(conflict_clause) or not rows,
    )


def _find_conflict_clause(tokens: Tokens) -> int:
    """Return the index of `ON CONFLICT` or `ON DUPLICATE KEY`; `len(tokens)` if there is neither."""
    index = find_word(tokens, "conflict", "duplicate")
    if index < len(tokens) and tokens[index - 1].word == "on":
        return index - 1
    return len(tokens)


def _parse_conflict_update(conflict_clause: Tokens) -> _Fields:
    """Return the assignments that an insert makes on a conflict; none for `DO NOTHING`."""
    update_index = find_word(conflict_clause, "update")
    if update_index == len(conflict_clause):
        return {}
    start = update_index + 1
    if conflict_clause[start].word == "set":  # MySQL has no `SET` here
        start += 1
    end = find_word(conflict_clause, "where", start=start)
    return _parse_assignments(conflict_clause[start:end])


def _parse_assignments(tokens: Tokens) -> _Fields:
    """Parse `a = 1, b = 2`. In `(a, b) = (1, 2)`, both columns get the whole expression."""
    assignments = {}
    for assignment in split_tokens(tokens):
        equals_index = find_word(assignment, "=")
        for token in assignment[:equals_index]:
            if token.is_identifier:
                assignments[token.text] = assignment[equals_index + 1 :]
    return assignments
