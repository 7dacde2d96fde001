"""The format of `<host>.effects.jsonl`, shared by the agent and the suite.

An operation is what a crash cannot divide: one mail, one HTTP call, or the commit of a transaction with all its
writes. It has a start record and an end record, each one line of JSON. No record holds a value of the application.

A line is a JSON array: the format's version, and then the fields of `Operation` in their order. Each `Effect` and each
`RowChange` is an array of its own fields too.

- Version 1 has the first 8 fields of an effect. It is written outside a proof.
- Version 2 has the first 15 fields of an effect, and the first 7 of a row change. Only stored files have it.
- Version 3 has all the fields, but omits an empty `payment_word`. It also encloses each run in two records with the
  number RUN_BOUNDARY. The second repeats the run's first 32 writes to files, with the digests of their words. It adds
  ANY_READ if the task read any data.
"""

from __future__ import annotations

import json
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from celery_accounting.event import _StrEnum
from celery_accounting.faults import ClockEvent, ClockEventKind, Fault

VERSION = 3
_BRIEF_VERSION = 1
_BRIEF_FIELDS = 8  # of an effect
SUFFIX = ".effects.jsonl"
QUERY_PREFIX = "SELECT "  # precedes the table in the target of a query
AFTER_UNLOCK = "AFTER COMMIT"  # the target of the statement after a commit that released row locks
CALLBACK_RUN = "callback"  # the run of the handlers that a worker calls when a time limit expires
WORKER_LOST_RUN = "worker_lost"  # the run of those that it calls when a pool process dies
# The number of the two records that enclose a run and its signal receivers. The second repeats its writes to files,
# now with their `parts`.
RUN_BOUNDARY = 0
OWN_VALUE = "own"  # the step of a column that is computed from its own value, whatever the difference
QUERIED = "queried"  # the step of a column that is computed by a subquery
CURRENT_VALUE = "current"  # in `Effect.counts_from`: the command adds one to whatever its key holds
_ENCODER = json.JSONEncoder(separators=(",", ":"), check_circular=False)


class EffectKind(_StrEnum):
    """What an effect changes. A new kind needs one row here, and its module in `integrations`.

    A row has the kind's stored name and its watchers. `{"smtplib": "integrations.smtp.watch"}` means that
    `watch` in `smtp.py` receives the module `smtplib` when the application imports it.
    """

    watchers: Mapping[str, str]

    # The target is the table: `shop_order`.
    SQL = (
        "sql",
        {
            "django.db.backends.utils": "integrations.django.watch_cursors",
            "django.db.backends.base.base": "integrations.django.watch_connections",
            "sqlalchemy.engine.default": "integrations.sqlalchemy.watch_dialects",
            "sqlalchemy.pool.base": "integrations.sqlalchemy.watch_pool",
            "sqlalchemy.orm.session": "integrations.sessions.watch_sessions",
            "sqlalchemy.orm.state": "integrations.sessions.watch_states",
            "psycopg": "integrations.connections.watch_psycopg",
            "pymysql.connections": "integrations.connections.watch_mysql",
            "MySQLdb.connections": "integrations.connections.watch_mysql",
            "sqlite3.dbapi2": "integrations.sqlite.watch",
            "sqlite3": "integrations.sqlite.watch",
            "aiosqlite.core": "integrations.sqlite.watch_aiosqlite",
        },
    )
    # The target is the server: `smtp.example.com:587`.
    MAIL = "mail", {"smtplib": "integrations.smtp.watch"}
    # The target is the method and the masked URL: `POST api.example.com/v1/charges/*`.
    HTTP = (
        "http",
        {
            "http.client": "integrations.http_calls.watch_http_client",
            "httpx._transports.default": "integrations.http_calls.watch_httpx",
        },
    )
    # The target is the command and the masked key: `INCR visits:*`.
    REDIS = (
        "redis",
        {
            "redis.client": "integrations.redis.watch",
            "redis.asyncio.client": "integrations.redis.watch",
            "valkey.client": "integrations.redis.watch",
            "valkey.asyncio.client": "integrations.redis.watch",
        },
    )
    # The target is the masked path: `invoices/*.pdf`. Audit events replace a watcher.
    FILE = "file"
    # The target is the task's name.
    PUBLISH = (
        "publish",
        {"kombu.messaging": "integrations.celery.watch_producer", "amqp.channel": "integrations.celery.watch_amqp"},
    )

    # The unseen kinds: the agent knows that something was used, but not what that changed.
    DRIVER = "driver"  # the module of a driver that is not watched, such as `psycopg2`
    CONNECTION = "connection"  # the peer of a socket that no watched library uses: `host:port`
    PROCESS = "process"  # the name of a child process's program

    def __new__(cls, value: str, watchers: Mapping[str, str] | None = None) -> EffectKind:
        kind = str.__new__(cls, value)
        kind._value_ = value
        kind.watchers = watchers or {}
        return kind

    @property
    def is_seen(self) -> bool:
        """Whether the agent knows what such an operation did."""
        return self not in (EffectKind.DRIVER, EffectKind.CONNECTION, EffectKind.PROCESS)

    @property
    def is_store(self) -> bool:
        """Whether it changes data that a later write can replace or delete, unlike a sent message."""
        return self.is_seen and self not in (EffectKind.MAIL, EffectKind.HTTP, EffectKind.PUBLISH)


class Action(_StrEnum):
    """What doing an effect again would change."""

    ADD = "add"  # something more each time: a mail, an INSERT, a POST, an append, `n = n + 1`
    SET = "set"  # nothing, if `item` and `values` are the same, as with a PUT. For SQL, its rows decide
    REMOVE = "remove"  # it deletes `item`
    CACHE = "cache"  # never compared, since a cache may lose any entry. It may still prevent a repeat
    UNSURE = "unsure"  # the agent cannot tell


class Obstacle(_StrEnum):
    """Why the agent could not observe what a statement did to a table."""

    DATABASE = "database"  # the agent cannot read this database, or not through this driver
    REFUSED = "refused"  # the database refused the read, for example for lack of permission
    SIZE = "size"  # there were too many rows to read
    OTHER_WRITERS = "other_writers"  # another connection was active, and its changes could not be told apart
    STATEMENT = "statement"  # the statement may do more than the rows show, such as `ALTER TABLE` or `NOTIFY`


class RowChange(NamedTuple):
    """A row as it was read before and after a statement. Each column's name maps to the digests of its value."""

    table: str
    row: str  # digest of its table and primary key, equal in all requests of a proof
    before: Mapping[str, Sequence[str]] | None  # all its columns; None if the statement added the row
    after: Mapping[str, Sequence[str]] | None  # the columns that changed; None if the statement removed the row
    steps: Mapping[str, str] = {}  # by column: the digest of a number's difference, OWN_VALUE or QUERIED
    keys: Sequence[str] = ()  # the columns that may hold a generated key
    references: Sequence[str] = ()  # the columns of its foreign keys
    unit_steps: Mapping[str, int] | None = None  # 1 or -1 for each column that changed by one; None before version 3
    parts: Mapping[str, str] = {}  # as in `Effect`, of the values in `after`
    leases: Mapping[str, int] = {}  # the seconds for which a column's time may claim the row; 0 if that is unknown
    amounts: Mapping[str, str] = {}  # the digest of the difference of each number whose step is OWN_VALUE


class Effect(NamedTuple):
    """One change. Digests are salted with the proof's lease, and are empty outside a proof.

    In the keys of `values`, a column's name follows its digest. `content` covers the first 512 different words. After
    their digests come `null0`, `null1` and so on, one for each missing value, such as `None`.
    """

    kind: EffectKind
    target: str
    stack: tuple[str, ...]  # `file:line`, the innermost first: the application's frames, or else a library's
    action: Action = Action.ADD
    item: str = ""  # digest of what is changed: a row's condition, a key, a path, a mail's recipients and subject
    # Maps the digest of a field's name to the digests of its value. Two values are equal if they
    # share a digest. A value that the database computes has no digests.
    values: Mapping[str, Sequence[str]] = {}
    rows: int = 1  # how many items it changed
    content: Sequence[str] = ()  # digests of the words of a mail or an HTTP call
    changes: Sequence[RowChange] | None = None  # the rows that an SQL statement wrote; None outside a proof
    unread: Mapping[str, Obstacle] = {}  # the tables that `changes` does not cover; `*` stands for unknown ones
    own_line: str = ""  # the line in the task's own function or in the view, if that is not `where`
    is_indirect: bool = False  # only libraries were running: `stack` has their lines, or those that awaited them
    is_new: bool = False  # a new file that is not opened to append, or a part of an unfinished upload
    can_hang: bool = False  # a mail or an HTTP call with no timeout, in a task with no soft time limit
    expiry: float = 0.0  # the seconds after which a key that it sets in Redis expires; 0 if it does not
    # In Redis, the digest of the number before each number that it stores, or CURRENT_VALUE. None before version 3.
    counts_from: Sequence[str] | None = None
    hash_field: str = ""  # the masked name of the one field that it changes in a Redis hash
    is_read: bool = False  # it changes nothing but can fail, as a GET or a mail's connection can. It has no end record
    extra_faults: Sequence[Fault] = ()  # those that it can have, beyond the ones of its kind
    parts: Mapping[str, str] = {}  # see `parts.describe_parts`
    key: str = ""  # the digest of the key that has `expiry`
    is_best_effort: bool = False  # it counts as a write to a cache only because the code ignores its errors
    is_in_receiver: bool = False  # a receiver of one of Celery's signals made it
    follows_query: bool = False  # its task had already used this database or Redis server, if only to read
    # The rows that it added, less those that it removed, in each table that is unread only because of SERIALIZABLE.
    growth: Mapping[str, int] = {}
    payment_word: str = ""  # one of a few fixed words, such as `refund`, that masking removed from an HTTP target

    @property
    def is_by_application(self) -> bool:
        """Whether the application's code was on the stack of the call. If not, it may be a library's own work."""
        return bool(self.stack) and not self.is_indirect

    @property
    def where(self) -> str:
        """The source line that caused it; empty if there is none, as when Celery continues a canvas."""
        return self.stack[0] if self.stack else ""

    @property
    def site(self) -> str:
        """The call site: a key that identifies this effect in every request and every turn of a loop."""
        has_fixed_target = self.kind in (EffectKind.SQL, EffectKind.PUBLISH)
        target = self.target if has_fixed_target else ""
        if self.is_read:  # a write may have the same stack
            target = "read"
        return " ".join((self.kind, target, *self.stack))

    def describe_expiry(self, set_at: float, task: str) -> ClockEvent:
        """Return the event of a write that has a `key`."""
        name = self.target.partition(" ")[2]
        return ClockEvent(ClockEventKind.SET, self.key, name, set_at, self.expiry, tasks=[task])


# The end of a run lists this if the task has read any data, since most reads have no record of their own. `content`
# then has the sites of the writes that came before the task's first lookup; see the module `lookups`.
ANY_READ = Effect(EffectKind.FILE, "", (), is_read=True)


class Operation(NamedTuple):
    """One record of the file: the start or the end of an operation."""

    process: str  # the id that the OS process also has in the journal
    number: int  # pairs the start record with the end record; unique within the process
    time: int  # microseconds since the epoch
    has_ended: bool
    effects: Sequence[Effect]  # at the start, at least the first intended effect; at the end, all that happened
    task: str = ""  # the id of the running task; empty outside a task, as in a web request
    name: str = ""  # that task's name
    run: str = ""  # tells the runs of one task id apart; outside a task, the token of a marked web request
    uncommitted: Effect | None = None  # for a publication, the first write of a transaction that is still open

    @property
    def is_marked(self) -> bool:
        """Whether it belongs to the web request that `diagnose --errors` makes fail."""
        return bool(self.run) and not self.task

    @property
    def is_read(self) -> bool:
        return bool(self.effects) and self.effects[0].is_read

    @property
    def is_query(self) -> bool:
        """Whether it is a query before which `--overlaps` may hold a run. No other query is recorded."""
        return self.is_read and self.effects[0].kind is EffectKind.SQL


def compose(operation: Operation, *, is_brief: bool = False) -> bytes:
    """Encode a record as one line of JSON, with its newline. A brief one lacks the fields that only a proof needs."""

    def select_fields(effect: Effect) -> Sequence[object]:
        if is_brief:
            return effect[:_BRIEF_FIELDS]
        return effect if effect.payment_word else effect[:-1]  # the last field is optional

    effects = [select_fields(effect) for effect in operation.effects]
    uncommitted = operation.uncommitted and select_fields(operation.uncommitted)
    fields = operation._asdict() | {"effects": effects, "uncommitted": uncommitted}
    return _ENCODER.encode([_BRIEF_VERSION if is_brief else VERSION, *fields.values()]).encode() + b"\n"


def parse(line: bytes) -> Operation:
    """Parse a record. Raises ValueError if it is damaged or has another version."""
    try:
        version, process, number, time, has_ended, effects, task, name, run, uncommitted = json.loads(line)
        if version not in range(1, VERSION + 1):
            raise ValueError(version)
        known = len(Effect._fields)  # any further field is ignored
        return Operation(
            process=str(process),
            number=int(number),
            time=int(time),
            has_ended=bool(has_ended),
            effects=[_parse_effect(*effect[:known]) for effect in effects],
            task=str(task),
            name=str(name),
            run=str(run),
            uncommitted=uncommitted and _parse_effect(*uncommitted[:known]),
        )
    except (TypeError, AttributeError, OverflowError, RecursionError) as exc:
        raise ValueError(line[:100]) from exc


def _parse_effect(  # noqa: PLR0917 - the fields of a stored effect
    kind: str,
    target: str,
    stack: Sequence[str],
    action: str,
    item: str,
    values: Mapping[str, Sequence[str]],
    rows: int,
    content: Sequence[str] = (),
    changes: Sequence[Sequence[Any]] | None = None,
    unread: Mapping[str, str] | None = None,
    own_line: str = "",
    is_indirect: object = False,
    is_new: object = False,
    can_hang: object = False,
    expiry: float = 0.0,
    counts_from: Sequence[str] | None = None,
    hash_field: str = "",
    is_read: object = False,
    extra_faults: Sequence[str] = (),
    parts: Mapping[str, str] | None = None,
    key: str = "",
    is_best_effort: object = False,
    is_in_receiver: object = False,
    follows_query: object = False,
    growth: Mapping[str, int] | None = None,
    payment_word: str = "",
) -> Effect:
    row_changes = None if changes is None else tuple(_parse_row_change(RowChange(*change)) for change in changes)
    return Effect(
        kind=EffectKind(kind),
        target=str(target),
        stack=tuple(map(str, stack)),
        action=Action(action),
        item=str(item),
        values=_parse_values(values),
        rows=int(rows),
        content=tuple(map(str, content)),
        changes=row_changes,
        unread={table: Obstacle(obstacle) for table, obstacle in (unread or {}).items()},
        own_line=str(own_line),
        is_indirect=bool(is_indirect),
        is_new=bool(is_new),
        can_hang=bool(can_hang),
        expiry=float(expiry),
        counts_from=None if counts_from is None else tuple(map(str, counts_from)),
        hash_field=str(hash_field),
        is_read=bool(is_read),
        extra_faults=tuple(map(Fault, extra_faults)),
        parts=dict(parts or {}),
        key=str(key),
        is_best_effort=bool(is_best_effort),
        is_in_receiver=bool(is_in_receiver),
        follows_query=bool(follows_query),
        growth={table: int(rows) for table, rows in (growth or {}).items()},
        payment_word=str(payment_word),
    )


def _parse_row_change(stored: RowChange) -> RowChange:
    return RowChange(
        table=str(stored.table),
        row=str(stored.row),
        before=None if stored.before is None else _parse_values(stored.before),
        after=None if stored.after is None else _parse_values(stored.after),
        steps={column: str(step) for column, step in stored.steps.items()},
        keys=tuple(map(str, stored.keys)),
        references=tuple(map(str, stored.references)),
        unit_steps=None if stored.unit_steps is None else dict(stored.unit_steps),
        parts=dict(stored.parts),
        leases={column: int(seconds) for column, seconds in stored.leases.items()},
        amounts={column: str(amount) for column, amount in stored.amounts.items()},
    )


def _parse_values(values: Mapping[str, Sequence[str]]) -> dict[str, tuple[str, ...]]:
    return {field: tuple(map(str, digests)) for field, digests in values.items()}
