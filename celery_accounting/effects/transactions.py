"""Keep a connection's writes until they are committed. A transaction is one operation, at its commit."""

from __future__ import annotations

from collections.abc import Callable, Iterable, Iterator, Sequence
from contextvars import ContextVar
from typing import Any

from celery_accounting.effects import sql
from celery_accounting.effects.record import Effect, EffectKind
from celery_accounting.effects.recorder import (
    RECORDER,
    Caller,
    Intent,
    describe_unseen,
    doubt,
    guard,
    is_driven,
    locate,
    perform,
)
from celery_accounting.effects.sql import Statement, Verb

_FAILED_TRANSACTION = 3  # libpq's PQTRANS_INERROR: a commit then rolls back

open_writes: ContextVar[tuple[Callable[[], Effect | None], ...]] = ContextVar("open_writes", default=())
"""For each transaction that wrote in this context, a function that returns its first write until it ends."""


def find_uncommitted() -> Effect | None:
    """Return the first write of this context that is not committed yet."""
    return next(filter(None, (find() for find in open_writes.get())), None)


def add_open_write(find: Callable[[], Effect | None]) -> None:
    open_writes.set((*(other for other in open_writes.get() if other != find and other()), find))


class Transaction:
    """The uncommitted writes of one connection."""

    def __init__(self) -> None:
        self.writes: list[Effect] = []
        self.savepoints: list[tuple[str, int]] = []  # each with the number of writes before it
        self.is_explicit = False  # it began with a `BEGIN` statement

    def add(self, effects: Sequence[Effect]) -> None:
        writes = self.writes  # the connection's next transaction has another list, and may belong to another context
        is_first = not writes
        writes += effects
        if effects and (is_first or not find_uncommitted()):
            add_open_write(lambda: writes[0] if writes else None)

    def clear(self) -> None:
        self.writes.clear()
        self.writes, self.savepoints, self.is_explicit = [], [], False

    def follow(self, statement: Statement) -> None:
        """Apply a statement that succeeded and is no write."""
        names = [name for name, _writes in self.savepoints]
        if statement.verb is Verb.BEGIN:
            self.is_explicit = True
        elif statement.verb in (Verb.ROLLBACK, Verb.COMMIT):
            self.clear()
        elif statement.verb is Verb.SAVEPOINT:
            self.savepoints.append((statement.name, len(self.writes)))
        elif statement.name in names:
            at = len(names) - 1 - names[::-1].index(statement.name)
            if statement.verb is Verb.ROLLBACK_TO:
                del self.writes[self.savepoints[at][1] :]
            del self.savepoints[at + (statement.verb is Verb.ROLLBACK_TO) :]

    def describe_commit(self, may_have_committed: Callable[[BaseException], bool]) -> Intent | None:
        writes = list(self.writes)

        def conclude(_result: Any, error: BaseException | None) -> list[Effect]:
            return writes if error is None else doubt(writes) if may_have_committed(error) else []

        return Intent(writes[0], conclude) if writes else None


class Write:
    """One execution of a statement that writes."""

    def __init__(self, statement: Statement, parameters: Any, caller: Caller, *, is_many: bool) -> None:
        self._statement, self._caller = statement, caller
        self._parameter_sets: list[Any] = [] if is_many else [parameters]
        self.parameters = parameters  # to pass on, since an iterator can be read only once
        if is_many and isinstance(parameters, Iterator):
            self.parameters = self._remember(parameters)
        elif is_many and isinstance(parameters, Iterable):
            self._parameter_sets += parameters

    def preview(self) -> Effect:
        return sql.describe(self._statement, (), self._caller)[0]

    def describe(self, rows: int) -> list[Effect]:
        """Return its effects, given how many rows it changed; a negative number if that is unknown."""
        if not rows:
            return []
        effects = sql.describe(self._statement, self._parameter_sets, self._caller)
        if rows < 0:
            return doubt(effects) if self._statement.may_skip and self._statement.counts_rows else effects
        share = max(1, rows // len(effects))
        return effects if share == 1 else [effect._replace(rows=share) for effect in effects]

    def _remember(self, parameter_sets: Iterator[Any]) -> Iterator[Any]:
        for parameters in parameter_sets:
            self._parameter_sets.append(parameters.copy() if isinstance(parameters, (list, dict)) else parameters)
            yield parameters


def prepare(
    text: object, parameters: Any, *, is_many: bool, queries_write: bool = True
) -> tuple[Statement, Write | None]:
    """Parse a statement, and return its write if that is an effect."""
    statement = sql.parse(text.decode(errors="replace") if isinstance(text, bytes) else str(text))
    if statement.first_word == "select" and not queries_write:
        return Statement(Verb.READ), None
    if statement.function and queries_write:
        RECORDER.record(describe_unseen(EffectKind.DRIVER, f"SQL {statement.function}()", locate()))
    caller = RECORDER.find_caller() if statement.verb is Verb.WRITE else None
    return statement, caller and Write(statement, parameters, caller, is_many=is_many)


class Connection:
    """A DB-API connection that Django or SQLAlchemy drives."""

    def __init__(self) -> None:
        self.transaction = Transaction()

    def execute(
        self,
        send: Callable[[Any], Any],
        cursor: Any,
        text: object,
        parameters: Any,
        *,
        is_many: bool,
        autocommits: bool,
    ) -> Any:
        """Run a statement. `send` receives the parameters."""
        statement, write = guard(prepare, text, parameters, is_many=is_many) or (Statement(Verb.READ), None)
        if statement.verb is Verb.COMMIT:
            return self.commit(lambda: send(parameters), getattr(cursor, "connection", None))
        if not write:
            result = perform(None, send, parameters)
            if statement.verb not in (Verb.READ, Verb.WRITE):
                self.transaction.follow(statement)
            return result

        def conclude(_result: Any, error: BaseException | None) -> list[Effect]:
            if error is None:
                return write.describe(_count_rows(statement, cursor))
            return doubt(write.describe(-1)) if is_many or _is_lost_connection(error) else []

        if autocommits and not self.transaction.is_explicit:
            return perform(guard(lambda: Intent(write.preview(), conclude)), send, write.parameters)
        result = perform(None, send, write.parameters)
        guard(lambda: self.transaction.add(conclude(result, None)))
        return result

    def commit(self, commit: Callable[[], Any], raw_connection: Any) -> Any:
        try:
            return perform(guard(self._describe_commit, raw_connection), commit)
        finally:
            self.transaction.clear()

    def _describe_commit(self, raw_connection: Any) -> Intent | None:
        if not self.transaction.writes or getattr(raw_connection, "closed", False):
            return None
        has_failed = getattr(getattr(raw_connection, "info", None), "transaction_status", 0) == _FAILED_TRANSACTION
        return None if has_failed else self.transaction.describe_commit(_is_lost_connection)


def is_watched(raw_connection: Any) -> bool:
    """Return whether a call is already recorded: by an outer wrapper, or by the watcher of `sqlite3`."""
    inner = getattr(getattr(raw_connection, "_connection", None), "_connection", None)  # under aiosqlite
    return is_driven.get() or hasattr(inner or raw_connection, "_accounting_transaction")


def _count_rows(statement: Statement, cursor: Any) -> int:
    rows = getattr(cursor, "rowcount", -1)
    is_unfetched = statement.returns_rows and type(getattr(cursor, "connection", None)).__module__ == "sqlite3"
    return rows if statement.counts_rows and isinstance(rows, int) and not is_unfetched else -1


def _is_lost_connection(error: BaseException) -> bool:
    """Return whether the server may have done what was asked. If it answered with an error, it has not."""
    cause = error.__cause__ or error
    if getattr(cause, "sqlstate", None) or getattr(cause, "pgcode", None):
        return False
    return type(error).__name__ not in ("IntegrityError", "DataError", "ProgrammingError", "NotSupportedError")
