"""Record the writes of redis-py and valkey-py. A pipeline is one operation.

A fault cuts the connection during one attempt, below the client's `Retry`.
"""

from __future__ import annotations

import sys
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from inspect import iscoroutinefunction
from typing import Any

from celery_accounting.effects.faults import clock, cuts
from celery_accounting.effects.injection import Injection
from celery_accounting.effects.integrations.redis_effects import (
    DATA_READS,
    LOOKUPS,
    READS,
    SCRIPTS,
    decode_word,
    describe_write,
    has_changed,
    is_blind_write,
    list_written_keys,
    name_command,
    name_key,
)
from celery_accounting.effects.lookups import note_change, note_reads
from celery_accounting.effects.patching import watch_before, watch_call, wrap
from celery_accounting.effects.queries import note_query
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.effects.recorder import (
    RECORDER,
    Caller,
    Intent,
    current_injection,
    guard,
    in_watched_call,
    mark_unsure,
    was_never_sent,
)
from celery_accounting.effects.runs import current_run
from celery_accounting.effects.targets import generalise_key

_MAX_PENDING_WRITES = 200  # of one pipeline that are logged. Its further keys are never removed
_DEFAULT_PORT = 6379
_PUBLICATIONS = frozenset(("LPUSH", "PUBLISH"))  # kombu's other commands only declare and look up queues
# After one of these errors, no command has run.
_ABORT_ERRORS = frozenset(("WatchError", "ExecAbortError", "NoScriptError", "DataError", "AuthenticationError"))

_pending_writes: ContextVar[Sequence[tuple[Sequence[Any], Caller]]] = ContextVar("pending_writes", default=())
"""During a proof, the commands of the application's latest call that write."""


def watch(module: Any) -> None:
    client_class = getattr(module, "Valkey", None) or module.Redis
    watch_call(client_class, "execute_command", _describe_command)
    watch_call(module.Pipeline, "immediate_execute_command", _describe_command)
    watch_call(module.Pipeline, "execute", _describe_pipeline)
    is_async = iscoroutinefunction(client_class.execute_command)
    wrap(client_class, "parse_response", _read_reply_async if is_async else _read_reply)
    if hasattr(client_class, "_send_command_parse_response"):  # since redis-py 4
        attempt = _attempt_async if is_async else _attempt
        wrap(client_class, "_send_command_parse_response", attempt)
        wrap(module.Pipeline, "_execute_transaction", attempt)
        wrap(module.Pipeline, "_execute_pipeline", attempt)
    else:
        watch_before(client_class, "parse_response", _note_old_client)


def _note_old_client(*_args: Any, **_options: Any) -> None:
    if injection := current_injection.get():
        injection.old_client = f"redis-py {sys.modules['redis'].__version__}"


def _read_reply(read: Callable[..., Any], client: Any, /, *args: Any, **options: Any) -> Any:
    reply = read(client, *args, **options)
    guard(_note_reply, client, *args)
    return reply


async def _read_reply_async(read: Callable[..., Any], client: Any, /, *args: Any, **options: Any) -> Any:
    reply = await read(client, *args, **options)
    guard(_note_reply, client, *args)
    return reply


def _note_reply(client: Any, _connection: Any = None, command: Any = "") -> None:
    if current_run.get() and command != "SCRIPT LOAD":  # that is part of a script's first call
        note_query(_identify_store(client))


def _identify_store(client: Any) -> Hashable:
    """Return the address of a client's server, or the `id` of a pool that has none, such as Sentinel's."""
    pool = getattr(client, "connection_pool", client)
    options = getattr(pool, "connection_kwargs", {})
    host = options.get("path") or options.get("host")
    return (host, str(options.get("port", _DEFAULT_PORT))) if host else id(pool)


def _attempt(send: Callable[..., Any], client: Any, connection: Any, request: Any, /, *args: Any, **kwargs: Any) -> Any:
    """Make one attempt, with its fault if it has one. `request` is a command's name, or a pipeline's commands."""
    server = _unwrap_connection(connection)
    commands = guard(_list_clocked_commands, server, request, args) or []
    removals = _plan_removals(commands)
    while removal := guard(next, removals, None):
        _send_query(server, removal)
    write_log = guard(_plan_write_log, server, commands)

    def call() -> Any:
        if write_log:
            _send_query(server, write_log.before)
        reply = send(client, connection, request, *args, **kwargs)
        if write_log:
            _send_query(server, write_log.after)
        return reply

    injection = _find_injection(request)
    if not injection:
        return call()
    connection.connect()  # a retry begins disconnected
    if _find_descriptor(connection) is None:
        return call()
    fault = injection.take()
    was_watching = getattr(client, "watching", False)
    result = cuts.track_attempts(injection).send(call, fault)
    if not fault:
        return result
    connection.connect()  # some errors disconnect
    _cut(client, connection, was_watching=was_watching)
    return connection.read_response()  # it raises the client's error


async def _attempt_async(
    send: Callable[..., Any], client: Any, connection: Any, request: Any, /, *args: Any, **kwargs: Any
) -> Any:
    commands = guard(_list_clocked_commands, connection, request, args) or []
    removals = _plan_removals(commands)
    while removal := guard(next, removals, None):
        await _send_query_async(connection, removal)
    write_log = guard(_plan_write_log, connection, commands)

    async def call() -> Any:
        if write_log:
            await _send_query_async(connection, write_log.before)
        reply = await send(client, connection, request, *args, **kwargs)
        if write_log:
            await _send_query_async(connection, write_log.after)
        return reply

    injection = _find_injection(request)
    if not injection:
        return await call()
    await connection.connect()
    if _find_descriptor(connection) is None:
        return await call()
    fault = injection.take()
    was_watching = getattr(client, "watching", False)
    result = await cuts.track_attempts(injection).send_async(call, fault)
    if not fault:
        return result
    await connection.connect()
    _cut(client, connection, was_watching=was_watching)
    return await connection.read_response()


def _send_query(connection: Any, query: clock.Query) -> None:
    reply = None
    connection.send_command(*query.words)
    with _ignore_refusal():
        reply = connection.read_response()
    guard(query.on_reply, reply)


async def _send_query_async(connection: Any, query: clock.Query) -> None:
    reply = None
    await connection.send_command(*query.words)
    with _ignore_refusal():
        reply = await connection.read_response()
    guard(query.on_reply, reply)


def _list_clocked_commands(connection: Any, request: Any, single_command: Sequence[Any]) -> list[Sequence[Any]]:
    """Return the commands of an attempt, if the proof's clock may send its queries around them."""
    # After a `MULTI` that the application sent by hand, a query would become part of its transaction.
    is_in_transaction = getattr(connection, "accounting_is_in_transaction", False)
    is_pipeline = isinstance(request, (list, tuple))
    if not is_pipeline and name_command(request) in ("MULTI", "EXEC", "DISCARD"):
        connection.accounting_is_in_transaction = name_command(request) == "MULTI"
    if is_in_transaction:
        return []
    return [words for words, _options in request] if is_pipeline else [single_command]


def _plan_removals(commands: Sequence[Sequence[Any]]) -> Iterator[clock.Query]:
    """Yield a query for each overdue key of some commands. Each depends on the replies to the earlier ones."""
    for command in commands if clock.has_overdue_keys() else ():
        is_consulted = not is_blind_write(command)
        yield from filter(None, (clock.plan_removal(word, is_consulted=is_consulted) for word in command[1:]))


def _plan_write_log(connection: Any, commands: Sequence[Sequence[Any]]) -> clock.WriteLog | None:
    """Return the log of the application's writes among some commands. A pipeline's writes to a key are one record."""
    words_by_key: dict[Any, list[bytes]] = {}
    script_keys = {}
    for command, caller in _pending_writes.get():
        for key, words in list_written_keys(command) if command in commands else ():
            words_by_key.setdefault(key, []).extend(_encode(connection, word) for word in words)
            if name_command(command[0]) in SCRIPTS:
                script_keys[key] = generalise_key(decode_word(key), caller.origin.files)
    return clock.WriteLog(words_by_key, script_keys) if words_by_key else None


def _encode(connection: Any, word: Any) -> bytes:
    """Return a word as the server gets it. The client itself refuses one of another type."""
    is_valid = isinstance(word, (str, bytes, bytearray, memoryview, int, float)) and not isinstance(word, bool)
    return bytes(connection.encoder.encode(word)) if is_valid else b""


@contextmanager
def _ignore_refusal() -> Iterator[None]:
    """Hide the server's refusal of a query, as under an ACL without `EVAL`."""
    try:
        yield
    except Exception as exc:
        if not any(cls.__name__ == "ResponseError" for cls in type(exc).__mro__):
            raise


def _unwrap_connection(connection: Any) -> Any:
    return getattr(connection, "_conn", connection)  # client-side caching wraps it


def _find_injection(request: Any) -> Injection | None:
    """Return the fault of an attempt that carries the application's write, or the task that it publishes."""
    if not current_injection.get():
        return None
    is_pipeline = isinstance(request, (list, tuple))
    first_words = [command[0] for command, _options in request] if is_pipeline else [request]
    names = set(map(name_command, first_words))
    if publication := cuts.get_injection(EffectKind.PUBLISH):
        return publication if names & _PUBLICATIONS else None
    return cuts.get_injection(EffectKind.REDIS) if names - READS else None


def _find_descriptor(connection: Any) -> int | None:
    connection = _unwrap_connection(connection)
    return cuts.find_descriptor(getattr(connection, "_sock", None) or getattr(connection, "_writer", None))


def _cut(client: Any, connection: Any, *, was_watching: bool) -> None:
    if was_watching:  # only the answer to `EXEC` ends a `WATCH`. Without it, the client raises WatchError
        client.watching = True
    cuts.cut(_find_descriptor(connection))


def _describe_command(client: Any, *command: Any, **_options: Any) -> Intent | None:
    return _describe_commands(client, [command], is_pipeline=False)


def _describe_pipeline(pipeline: Any, *_args: Any, **_kwargs: Any) -> Intent | None:
    commands = [command for command, _options in pipeline.command_stack]
    return _describe_commands(pipeline, commands, is_pipeline=True)


def _describe_commands(client: Any, commands: Sequence[Sequence[Any]], *, is_pipeline: bool) -> Intent | None:
    """Describe the writes among some commands as one operation; None if they only read."""
    if in_watched_call.get():  # Celery is publishing a task
        return None
    _pending_writes.set(())
    names = [name_command(command[0]) for command in commands]
    if run := current_run.get():
        keys = [key for name, command in zip(names, commands) if name in LOOKUPS for key in command[1:]]
        run.key_lookups.update(dict.fromkeys(map(decode_word, keys), run.additions))
    note_reads(EffectKind.REDIS, (name_key(command) for name, command in zip(names, commands) if name in DATA_READS))
    if READS.issuperset(names):
        return None
    caller = RECORDER.find_caller(_identify_store(client))
    if not caller:
        return None
    write_indexes = [index for index, name in enumerate(names) if name not in READS]
    effects = [describe_write(caller, names[index], commands[index][1:]) for index in write_indexes]
    if RECORDER.is_in_proof():
        _pending_writes.set([(commands[index], caller) for index in write_indexes[:_MAX_PENDING_WRITES]])

    def conclude(result: Any, error: BaseException | None) -> list[Effect]:
        if error is not None:
            can_fail_midway = is_pipeline or names[0] in SCRIPTS
            if _may_have_written(error, can_fail_midway=can_fail_midway):
                return mark_unsure(effects)
            return []
        is_lock_script = names[0] in SCRIPTS and effects[0].action in (Action.SET, Action.REMOVE)
        if is_lock_script and result == 0:  # the caller does not hold the lock
            return []
        replies = result if is_pipeline else [result]
        changes = []
        for index, effect in zip(write_indexes, effects):
            if has_changed(names[index], commands[index], replies[index]):
                changes.append(effect)
                note_change(effect, [name_key(commands[index])])
            elif effect.action is not Action.REMOVE:  # as when a task clears a cache after its work
                note_reads(EffectKind.REDIS, [name_key(commands[index])])
        return changes

    return Intent(effects[0], partial(cuts.conclude_attempts, conclude))


def _may_have_written(error: BaseException, *, can_fail_midway: bool) -> bool:
    """Return whether the server may have changed something although the call raised."""
    error_classes = {cls.__name__ for cls in type(error).__mro__}
    if error_classes & _ABORT_ERRORS or was_never_sent(error):
        return False
    is_refused = "ResponseError" in error_classes
    return can_fail_midway or not is_refused
