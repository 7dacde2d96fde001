"""Record the writes of redis-py and valkey-py. A pipeline is one operation, and an unknown command is `UNSURE`.

A fault cuts the connection during one attempt, below the client's `Retry`.
"""

from __future__ import annotations

import math
import re
import sys
import time
from collections.abc import Callable, Hashable, Iterator, Sequence
from contextlib import contextmanager
from contextvars import ContextVar
from functools import partial
from inspect import iscoroutinefunction
from itertools import dropwhile, takewhile
from types import FrameType
from typing import Any

from celery_accounting.effects.faults import clock, cuts
from celery_accounting.effects.faults.handlers import ignores_redis_errors
from celery_accounting.effects.injection import Injection
from celery_accounting.effects.modules import get_module_name
from celery_accounting.effects.parts import describe_parts
from celery_accounting.effects.patching import watch_call, wrap
from celery_accounting.effects.queries import note_query
from celery_accounting.effects.record import CURRENT_VALUE, Action, Effect, EffectKind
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

_READS = frozenset(
    """GET MGET GETRANGE GETBIT STRLEN SUBSTR LCS EXISTS TYPE TTL PTTL EXPIRETIME PEXPIRETIME KEYS SCAN RANDOMKEY DUMP
    TOUCH OBJECT MEMORY DBSIZE HGET HMGET HGETALL HKEYS HVALS HLEN HEXISTS HSTRLEN HSCAN HRANDFIELD HTTL HPTTL LLEN
    LRANGE LINDEX LPOS SCARD SMEMBERS SISMEMBER SMISMEMBER SRANDMEMBER SSCAN SDIFF SINTER SINTERCARD SUNION ZCARD ZCOUNT
    ZLEXCOUNT ZRANGE ZRANGEBYSCORE ZRANGEBYLEX ZREVRANGE ZREVRANGEBYSCORE ZREVRANGEBYLEX ZRANK ZREVRANK ZSCORE ZMSCORE
    ZSCAN ZRANDMEMBER ZDIFF ZINTER ZUNION XLEN XRANGE XREVRANGE XREAD XINFO XPENDING BITCOUNT BITPOS BITFIELD_RO PFCOUNT
    GEOPOS GEODIST GEOHASH GEOSEARCH SORT_RO EVAL_RO EVALSHA_RO FCALL_RO SCRIPT PING ECHO INFO TIME ROLE LASTSAVE AUTH
    HELLO SELECT CLIENT COMMAND CONFIG SLOWLOG LATENCY PUBSUB SENTINEL CLUSTER READONLY WAIT WATCH UNWATCH MULTI EXEC
    DISCARD QUIT JSON.GET JSON.MGET JSON.TYPE FT.SEARCH FT.AGGREGATE FT.INFO""".split()  # noqa: SIM905 - a long list
)
_COMMANDS = {
    Action.ADD: """INCR INCRBY INCRBYFLOAT DECR DECRBY APPEND HINCRBY HINCRBYFLOAT ZINCRBY LPUSH RPUSH LPUSHX RPUSHX
        LINSERT XADD PUBLISH SPUBLISH LPOP RPOP BLPOP BRPOP SPOP ZPOPMIN ZPOPMAX BZPOPMIN BZPOPMAX RPOPLPUSH BRPOPLPUSH
        LMOVE BLMOVE""",  # a repeated pop takes another element
    Action.SET: """SET SETEX PSETEX SETNX GETSET MSET MSETNX HSET HMSET HSETNX SADD ZADD PFADD GEOADD SETBIT SETRANGE
        LSET EXPIRE PEXPIRE EXPIREAT PEXPIREAT PERSIST GETEX JSON.SET""",
    Action.REMOVE: """DEL UNLINK GETDEL HDEL SREM ZREM ZREMRANGEBYSCORE ZREMRANGEBYLEX XDEL XACK FLUSHDB FLUSHALL
        JSON.DEL""",
}
_ACTIONS = {command: action for action, commands in _COMMANDS.items() for command in commands.split()}
# With these, an empty or zero reply means that nothing changed.
_REPLIES_WITH_COUNT = frozenset(
    """SETNX MSETNX HSETNX SADD PFADD EXPIRE PEXPIRE EXPIREAT PEXPIREAT PERSIST DEL UNLINK HDEL SREM ZREM LREM XDEL XACK
    ZREMRANGEBYSCORE ZREMRANGEBYLEX ZREMRANGEBYRANK LPUSHX RPUSHX ZPOPMIN ZPOPMAX XTRIM""".split()  # noqa: SIM905
)
_BLIND_WRITES = frozenset(
    "SET SETEX PSETEX MSET HSET HMSET ZADD LPUSH RPUSH LTRIM XADD PFADD EXPIRE PEXPIRE EXPIREAT PEXPIREAT".split()  # noqa: SIM905
)
_MAX_PENDING_WRITES = 200  # of one pipeline, since each costs a round trip. Its further keys are never removed
_LOOKUPS = ("GET", "MGET", "EXISTS", "TTL", "PTTL")
_FLAG = re.compile(r"(?i)|1|x|true|yes|ok|done|sent|[a-z]+(?:ed|[ai]d[ao])")
_SCRIPTS = ("EVAL", "EVALSHA", "FCALL")
_RENEWALS = ("do_reacquire", "do_extend")  # the methods of redis-py's `Lock` that give it a new expiry
_ZADD_OPTIONS = ("NX", "XX", "GT", "LT", "CH", "INCR")
_SET_COMPARISONS = ("IFEQ", "IFNE")  # a value follows these options
_TTL = "\0ttl"  # stands for a key's expiry, as if it were a field
# A command that sets an expiry → the option of `SET` that has the same unit.
_EXPIRY_OPTIONS = {
    "SETEX": "EX",
    "PSETEX": "PX",
    "EXPIRE": "EX",
    "PEXPIRE": "PX",
    "EXPIREAT": "EXAT",
    "PEXPIREAT": "PXAT",
}
_DEFAULT_PORT = 6379
_MAX_COUNT_DIGITS = 18
_PUBLICATIONS = frozenset(("LPUSH", "PUBLISH"))  # kombu's other commands only declare and look up queues
# After one of these errors, no command has run.
_ABORT_ERRORS = frozenset(("WatchError", "ExecAbortError", "NoScriptError", "DataError", "AuthenticationError"))

_Fields = Sequence[tuple[Any, Any]]  # names with their values

_pending_writes: ContextVar[Sequence[Sequence[Any]]] = ContextVar("pending_writes", default=())
"""During a proof, the commands of the application's latest call that may create or fill a key."""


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
    call = partial(send, client, connection, request, *args, **kwargs)
    server = _unwrap_connection(connection)
    for query in _plan_queries(server, request, args):
        reply = None
        server.send_command(*query.words)
        with _ignore_refusal():
            reply = server.read_response()
        guard(query.on_reply, reply)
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
    call = partial(send, client, connection, request, *args, **kwargs)
    for query in _plan_queries(connection, request, args):
        reply = None
        await connection.send_command(*query.words)
        with _ignore_refusal():
            reply = await connection.read_response()
        guard(query.on_reply, reply)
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


def _plan_queries(connection: Any, request: Any, command: Sequence[Any]) -> Iterator[clock.Query]:
    """Yield what the proof's clock sends before a command or a pipeline. Each is planned just before it is sent."""
    queries = _list_queries(connection, request, command)
    while query := guard(next, queries, None):
        yield query


def _list_queries(connection: Any, request: Any, single_command: Sequence[Any]) -> Iterator[clock.Query]:
    # After a `MULTI` that the application sent by hand, a query would become part of its transaction.
    is_in_transaction = getattr(connection, "accounting_is_in_transaction", False)
    is_pipeline = isinstance(request, (list, tuple))
    if not is_pipeline and _name_command(request) in ("MULTI", "EXEC", "DISCARD"):
        connection.accounting_is_in_transaction = _name_command(request) == "MULTI"
    if is_in_transaction:
        return
    commands = [words for words, _options in request] if is_pipeline else [single_command]
    for command in commands if clock.has_overdue_keys() else ():
        is_consulted = not _is_blind_write(command)
        yield from filter(None, (clock.plan_removal(word, is_consulted=is_consulted) for word in command[1:]))
    # A pipeline's writes to one key are one record, since they all see the key as it was before the pipeline.
    operands_by_key: dict[Any, list[Any]] = {}
    for command in _pending_writes.get():
        if command in commands:
            key, operands = _split_key(_name_command(command[0]), command[1:])
            operands_by_key.setdefault(key, []).extend(operands)
    for key, operands in operands_by_key.items():
        yield clock.plan_write_record(key, operands, partial(_encode, connection))


def _is_blind_write(command: Sequence[Any]) -> bool:
    """Return whether a command only writes, unlike `SET NX`, `SADD` or `INCR`, whose reply may decide what follows."""
    name = _name_command(command[0])
    return name in _BLIND_WRITES and not _read_options(name, command[2:]) & {"NX", "XX", "GET", "CH", "INCR"}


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
    names = set(map(_name_command, first_words))
    if publication := cuts.get_injection(EffectKind.PUBLISH):
        return publication if names & _PUBLICATIONS else None
    return cuts.get_injection(EffectKind.REDIS) if names - _READS else None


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
    names = [_name_command(command[0]) for command in commands]
    if run := current_run.get():
        keys = [key for name, command in zip(names, commands) if name in _LOOKUPS for key in command[1:]]
        run.key_lookups.update(dict.fromkeys(map(_decode, keys), run.additions))
    if _READS.issuperset(names):
        return None
    caller = RECORDER.find_caller(_identify_store(client))
    if not caller:
        return None
    write_indexes = [index for index, name in enumerate(names) if name not in _READS]
    effects = [_describe_write(caller, names[index], commands[index][1:]) for index in write_indexes]
    if RECORDER.read_version() >= 3:
        writes = [commands[index] for index in write_indexes if _may_store(names[index])]
        _pending_writes.set(writes[:_MAX_PENDING_WRITES])

    def conclude(result: Any, error: BaseException | None) -> list[Effect]:
        if error is not None:
            can_fail_midway = is_pipeline or names[0] in _SCRIPTS
            if _may_have_written(error, can_fail_midway=can_fail_midway):
                return mark_unsure(effects)
            return []
        is_lock_script = names[0] in _SCRIPTS and effects[0].action in (Action.SET, Action.REMOVE)
        if is_lock_script and result == 0:  # the caller does not hold the lock
            return []
        replies = result if is_pipeline else [result]
        return [
            effect
            for index, effect in zip(write_indexes, effects)
            if _has_changed(names[index], commands[index], replies[index])
        ]

    return Intent(effects[0], partial(cuts.conclude_attempts, conclude))


def _may_store(name: str) -> bool:
    """Return whether a command that writes may add something to its key."""
    only_sets_expiry = "EXPIRE" in name or name in ("PERSIST", "GETEX")
    return not only_sets_expiry and "PUBLISH" not in name and _ACTIONS.get(name) is not Action.REMOVE


def _may_have_written(error: BaseException, *, can_fail_midway: bool) -> bool:
    """Return whether the server may have changed something although the call raised."""
    error_classes = {cls.__name__ for cls in type(error).__mro__}
    if error_classes & _ABORT_ERRORS or was_never_sent(error):
        return False
    is_refused = "ResponseError" in error_classes
    return can_fail_midway or not is_refused


def _has_changed(name: str, command: Sequence[Any], reply: Any) -> bool:
    """Return whether a write changed anything, as far as its reply shows."""
    if isinstance(reply, Exception):
        return name in _SCRIPTS  # a script keeps what it wrote before the error
    options = _read_options(name, command[2:])
    if name == "SET" and "GET" in options:
        key_existed = reply is not None  # the reply is the previous value
        if "NX" in options:
            return not key_existed
        return key_existed or "XX" not in options
    is_counted_zadd = name == "ZADD" and options & {"NX", "CH"} and "INCR" not in options
    if name in _REPLIES_WITH_COUNT or name == "SET" or is_counted_zadd:
        return bool(reply)
    if "POP" in name or "MOVE" in name or name in ("GETDEL", "GETEX"):
        return reply is not None
    return True


def _read_options(name: str, operands: Sequence[Any]) -> set[str]:
    """Return the options of a `SET` or a `ZADD`, in upper case. Only its position tells an option from a value."""
    if name == "SET":  # value option ...
        words = [_decode(word).upper() for word in operands[1:]]
        return {word for previous, word in zip(["", *words], words) if previous not in _SET_COMPARISONS}
    if name == "ZADD":  # option ... score member ...
        return {_decode(word).upper() for word in takewhile(_is_zadd_option, operands)}
    return set()


def _describe_write(caller: Caller, name: str, arguments: Sequence[Any]) -> Effect:
    """Return the effect of one command that writes."""
    key, operands = _split_key(name, arguments)
    expiry = _read_expiry(name, operands) if caller.digests else 0.0
    if lock_method := _find_lock_method():
        action = Action.REMOVE if lock_method == "do_release" else Action.SET
        if lock_method in _RENEWALS and name in _SCRIPTS:  # token milliseconds ...
            expiry = _read_expiry("PEXPIRE", operands[1:]) if caller.digests else 0.0
        operands = ()  # a lock's token is random, so it is not compared
    elif name == "ZADD" and "INCR" in _read_options(name, operands):
        action = Action.ADD
    else:
        action = _ACTIONS.get(name, Action.UNSURE)

    digests = caller.digests
    values = {}
    counts_from = []
    if action is Action.ADD:
        item = digests.identify_content(name, key, *operands)
        counts_from = [CURRENT_VALUE] if _adds_one(name, operands) else []
    elif action is Action.SET and operands:
        members, fields = _split_operands(name, operands)
        item = digests.identify(key, *members)
        values = digests.describe_fields(key, fields)
        counts_from = [digests.identify(int(value) - 1) for _field, value in fields if _is_count(value)]
    else:
        item = digests.identify(key, *operands)

    masked_name = name if name.replace(".", "").isalpha() else "*"
    masked_key = generalise_key(_decode(key), caller.origin.files)
    target = f"{masked_name} {masked_key}".strip()
    effect = caller.make_effect(EffectKind.REDIS, target, action, item, values)
    if not digests:
        return effect
    has_one_field = name in ("HINCRBY", "HSET") and len(operands) == 2
    hash_field = generalise_key(_decode(operands[0]), caller.origin.files) if has_one_field else ""
    if expiry and _is_best_effort(effect, name, key, operands):
        effect = effect._replace(action=Action.CACHE, is_best_effort=True)
    return effect._replace(
        expiry=expiry,
        counts_from=counts_from,
        hash_field=hash_field,
        parts=describe_parts(digests, {"": operands}),
        key=digests.identify(key) if expiry else "",
    )


def _is_best_effort(effect: Effect, name: str, key: Any, operands: Sequence[Any]) -> bool:
    """Return whether an expiring write fills a cache. It does not if its absence would repeat an effect.

    That is so if the run looked the key up, and then sent or added something, or stores a mere flag such as `1`.
    """
    is_plain_set = name in ("SET", "SETEX", "PSETEX") and not _read_options(name, operands) & {"NX", "GET"}
    if not (is_plain_set and operands and effect.action is Action.SET and RECORDER.read_version() >= 3):
        return False
    run = current_run.get()
    if run and _decode(key) in run.key_lookups:
        value = operands[0] if name == "SET" else operands[-1]
        is_timestamp = not effect.values
        if run.additions > run.key_lookups[_decode(key)] or is_timestamp or _FLAG.fullmatch(_decode(value)):
            return False
    return ignores_redis_errors(effect.stack)


def _adds_one(name: str, operands: Sequence[Any]) -> bool:
    """Return whether a command adds one to a number, or one entry to a list or a stream."""
    if name in ("LPUSH", "RPUSH"):
        return len(operands) == 1
    if name in ("INCRBY", "HINCRBY", "ZINCRBY") and operands:
        amount = operands[0] if name == "ZINCRBY" else operands[-1]
        return _is_count(amount) and int(amount) == 1
    return name in ("INCR", "XADD")


def _is_count(value: Any) -> bool:
    if isinstance(value, (str, bytes)):
        return len(value) <= _MAX_COUNT_DIGITS and value.isascii() and value.isdigit()
    return type(value) is int


def _read_expiry(name: str, operands: Sequence[Any]) -> float:
    """Return the seconds after which a command makes its key expire; 0 if it does not."""
    if name in _EXPIRY_OPTIONS:
        options: Sequence[Any] = (_EXPIRY_OPTIONS[name], *operands[:1])
    elif name == "SET":  # value option ...
        options = operands[1:]
    elif name == "GETEX":
        options = operands
    else:
        return 0.0
    words = [_decode(word).upper() for word in options]
    for option, amount in zip(words, words[1:]):
        if option in _EXPIRY_OPTIONS.values() and amount.isdecimal():
            seconds = float(amount) / (1000 if option.startswith("P") else 1)
            if option.endswith("AT"):
                seconds -= time.time()
            return seconds if 0 < seconds < math.inf else 0.0
    return 0.0


def _split_key(name: str, arguments: Sequence[Any]) -> tuple[Any, Sequence[Any]]:
    """Return a command's first key and the arguments after it; both are empty if it has no key."""
    if name in _SCRIPTS:  # EVAL script key_count key ...
        key_count = int(arguments[1])
        arguments = arguments[2:] if key_count else ()
    if not arguments:
        return "", ()
    return arguments[0], arguments[1:]


def _split_operands(name: str, operands: Sequence[Any]) -> tuple[Sequence[Any], _Fields]:  # noqa: PLR0911 - one per syntax
    """Return the members that a command sets inside its key, and the fields with their new values.

    `HSET key a 1` gives `["a"]` and `[("a", 1)]`. The key's own value is the field "".
    """
    if name in ("SET", "SETNX", "GETSET"):  # value option ...
        return (), [("", operands[0])]
    if name in ("SETEX", "PSETEX"):  # ttl value
        return (), [("", operands[-1])]
    if name in ("MSET", "MSETNX"):  # value key value ...
        other_keys = operands[1::2]
        return other_keys, list(zip(("", *other_keys), operands[::2]))
    if name == "ZADD":  # option ... score member ...
        pairs = list(dropwhile(_is_zadd_option, operands))
        return pairs[1::2], list(zip(pairs[1::2], pairs[::2]))
    if name in ("HSET", "HMSET", "HSETNX", "SETBIT", "SETRANGE", "LSET", "JSON.SET"):  # field value ...
        return operands[::2], list(zip(operands[::2], operands[1::2]))
    if name in ("EXPIREAT", "PEXPIREAT"):
        return (_TTL,), [(_TTL, operands[0])]
    if name in ("EXPIRE", "PEXPIRE", "GETEX"):  # a time to live is not compared
        return (_TTL,), []
    return operands, []


def _is_zadd_option(word: Any) -> bool:
    return isinstance(word, (str, bytes)) and _decode(word).upper() in _ZADD_OPTIONS


def _find_lock_method() -> str:
    """Return the method of redis-py's `Lock` that is sending the command, or "". A tracer may be in between."""
    frame: FrameType | None = sys._getframe(1)
    while frame:
        module_name = get_module_name(frame)
        if module_name.startswith(("redis", "valkey")) and module_name.endswith(".lock"):
            return frame.f_code.co_name
        frame = frame.f_back
    return ""


def _name_command(first_word: Any) -> str:
    return _decode(first_word).upper().partition(" ")[0]


def _decode(word: Any) -> str:
    return bytes(word).decode(errors="replace") if isinstance(word, (bytes, memoryview)) else str(word)
