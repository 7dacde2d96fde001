"""Run one SQL statement that writes, and describe it with the rows that it changed."""

from __future__ import annotations

from collections.abc import Callable, Hashable, Iterable, Iterator, Sequence, Sized
from typing import Any

from celery_accounting.effects.lookups import note_change, note_reads
from celery_accounting.effects.patching import call_watched
from celery_accounting.effects.record import Effect, EffectKind, Obstacle, RowChange
from celery_accounting.effects.recorder import (
    RECORDER,
    Caller,
    Conclude,
    Intent,
    describe_unseen,
    guard,
    locate_call,
    mark_unsure,
)
from celery_accounting.effects.runs import OUTSIDE_TASKS, current_run
from celery_accounting.effects.sql import statements
from celery_accounting.effects.sql.effects import describe_given_row, describe_write
from celery_accounting.effects.sql.rows.observation import Observation, RequestMemory
from celery_accounting.effects.sql.rows.reader import Reader, UnreadableError
from celery_accounting.effects.sql.rows.selection import GivenRow
from celery_accounting.effects.sql.statements import PLAIN_READ, Statement, Verb

UNKNOWN_ROWS = -1  # DB-API's `rowcount` when the driver cannot tell


class Write:
    """One execution of a statement that writes."""

    def __init__(self, statement: Statement, parameters: Any, caller: Caller, *, is_many: bool) -> None:
        self.statement = statement
        self.parameters = parameters  # what the driver must receive
        self._caller = caller
        self._parameter_sets: list[Any] = []
        self._changes: Sequence[RowChange] = ()
        self._unread = {statement.name or "*": Obstacle.STATEMENT}  # until its rows have been observed
        self._growth: dict[str, int] = {}
        self._may_write = True
        self._given_row: GivenRow | None = None
        if not is_many:
            self._parameter_sets.append(parameters)
        elif _may_be_stream(parameters):
            self.parameters = self._copy_while_read(parameters)
        elif isinstance(parameters, Iterable):
            self._parameter_sets.extend(parameters)

    def make_intent(self, conclude: Conclude) -> Intent:
        """Describe the write as an operation by itself, for a connection in autocommit mode."""
        return Intent(describe_write(self.statement, parameter_sets=(), caller=self._caller), conclude)

    def run(self, send: Callable[[], Any], make_reader: Callable[[], Reader], count_rows: Callable[[], int]) -> Any:
        """Call `send`. During a proof, read the statement's rows before and after it."""
        try:
            return self._run_observed(send, make_reader, count_rows)
        except Exception:
            guard(note_reads, EffectKind.SQL, [self.statement.name.lower()])
            raise

    def _run_observed(
        self, send: Callable[[], Any], make_reader: Callable[[], Reader], count_rows: Callable[[], int]
    ) -> Any:
        if not self._caller.digests or not self.statement.tokens:
            return send()
        if effect := guard(describe_write, self.statement, parameter_sets=(), caller=self._caller):
            RECORDER.pause_before_statement(effect)
        reader = self._try_reading(make_reader)
        if not reader:
            return send()
        try:
            observation = self._try_reading(self._begin_observation, reader)
            result = send()
            if observation:
                self._try_reading(self._finish_observation, observation, count_rows)
        finally:
            call_watched(None, reader.close)
        return result

    def describe(self, rows: int) -> list[Effect]:
        """Return the write's effect, if any, given how many rows the driver counted, or `UNKNOWN_ROWS`."""
        statement = self.statement
        if statement.function and self._unread:
            _record_unseen_function(statement)
            return []
        is_only_a_read = not self._may_write and not self._unread
        table = statement.name.lower()
        if is_only_a_read or (rows == 0 and not self._changes):
            note_reads(EffectKind.SQL, [table])
            return []
        effect = describe_write(statement, self._parameter_sets, self._caller)._replace(rows=max(rows, 1))
        if not statement.inserts:  # it has searched for its rows
            note_reads(EffectKind.SQL, [table])
        has_changed_row = any(change.after != {} for change in self._changes)  # a removed row has None
        if has_changed_row or self._unread or self._given_row:
            note_change(effect, [table])
        if self._given_row:
            effect = describe_given_row(effect, self._given_row, self._caller.digests)
        elif self._caller.digests:
            effect = effect._replace(changes=self._changes, unread=self._unread, growth=self._growth)
        may_have_changed_nothing = rows < 0 and statement.may_skip and statement.name in self._unread
        return mark_unsure([effect]) if may_have_changed_nothing or not statement.tokens else [effect]

    def _begin_observation(self, reader: Reader) -> Observation:
        run = current_run.get() or OUTSIDE_TASKS
        lease = self._caller.digests.lease
        if not run.row_memory or run.row_memory.lease != lease:
            run.row_memory = RequestMemory(lease)
        observation = Observation(self.statement, self._parameter_sets, reader, run.row_memory)
        observation.begin()
        return observation

    def _finish_observation(self, observation: Observation, count_rows: Callable[[], int]) -> None:
        self._changes = observation.finish(count_rows(), self._caller.digests)
        self._unread = observation.unread
        self._growth = observation.growth
        self._may_write = observation.may_write
        self._given_row = observation.given_row

    def _try_reading(self, read: Callable[..., Any], *args: Any) -> Any:
        """Return the result of a step of the observation. If it fails, keep the reason and return None."""

        def read_or_note_obstacle() -> Any:
            try:
                return call_watched(None, read, *args)
            except UnreadableError as exc:
                self._unread = dict.fromkeys(self._unread, exc.obstacle)
                return None

        return guard(read_or_note_obstacle)

    def _copy_while_read(self, parameter_sets: Iterable[Any]) -> Iterator[Any]:
        """Yield each set of parameters, and keep a copy, since a generator may reuse its list or dict."""
        for parameters in parameter_sets:
            snapshot = parameters.copy() if isinstance(parameters, (list, dict)) else parameters
            self._parameter_sets.append(snapshot)
            yield parameters


def _may_be_stream(parameter_sets: object) -> bool:
    """Return whether reading an iterable may use it up."""
    if isinstance(parameter_sets, Iterator):
        return True
    return isinstance(parameter_sets, Iterable) and not isinstance(parameter_sets, Sized)


def prepare_statement(
    text: object, parameters: Any, store: Hashable, *, is_many: bool, can_queries_write: bool = True
) -> tuple[Statement, Write | None]:
    """Return a parsed statement, and its `Write` if it has an effect.

    With `can_queries_write`, a SELECT that calls a user-defined function counts as a write. Outside
    a proof no rows are read, so that call is recorded as an unseen effect.
    """
    if isinstance(text, bytes):
        text = text.decode(errors="replace")
    statement = statements.parse(str(text))
    note_reads(EffectKind.SQL, statements.find_read_tables(str(text)))
    if statement.changes_schema:
        (current_run.get() or OUTSIDE_TASKS).row_memory = None
    is_query = statement.first_word == "select" or bool(statement.function)
    if is_query and not can_queries_write:
        return PLAIN_READ, None
    if statement.verb is not Verb.WRITE and not statement.function:
        return statement, None
    caller = RECORDER.find_caller(store)
    if not caller:
        return statement, None
    if statement.function and not caller.digests:
        _record_unseen_function(statement)
        return statement, None
    return statement, Write(statement, parameters, caller, is_many=is_many)


def _record_unseen_function(statement: Statement) -> None:
    RECORDER.record(describe_unseen(EffectKind.DRIVER, f"SQL {statement.function}()", locate_call()))
