"""Record the writes of redis-py and valkey-py. A pipeline is one operation, and an unknown command is `UNSURE`."""

from __future__ import annotations

import sys
from collections.abc import Sequence
from typing import Any

from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_accounting.effects.recorder import RECORDER, Caller, Intent, doubt, is_driven, was_never_sent, watch_call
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
_COUNTED = frozenset(
    """SETNX MSETNX HSETNX SADD PFADD EXPIRE PEXPIRE EXPIREAT PEXPIREAT PERSIST DEL UNLINK HDEL SREM ZREM LREM XDEL XACK
    ZREMRANGEBYSCORE ZREMRANGEBYLEX ZREMRANGEBYRANK LPUSHX RPUSHX ZPOPMIN ZPOPMAX XTRIM""".split()  # noqa: SIM905
)
_SCRIPTS = ("EVAL", "EVALSHA", "FCALL")
_ZADD_OPTIONS = ("NX", "XX", "GT", "LT", "CH", "INCR")


def watch(module: Any) -> None:
    watch_call(getattr(module, "Valkey", None) or module.Redis, "execute_command", _describe_command)
    watch_call(module.Pipeline, "immediate_execute_command", _describe_command)
    watch_call(module.Pipeline, "execute", _describe_pipeline)


def _describe_command(_client: Any, *command: Any, **_options: Any) -> Intent | None:
    return _describe([command], is_pipeline=False)


def _describe_pipeline(pipeline: Any, *_args: Any, **_kwargs: Any) -> Intent | None:
    return _describe([command for command, _options in pipeline.command_stack], is_pipeline=True)


def _describe(commands: Sequence[Sequence[Any]], *, is_pipeline: bool) -> Intent | None:
    if is_driven.get():  # by a publication
        return None
    names = [_decode(command[0]).upper().partition(" ")[0] for command in commands]
    if _READS.issuperset(names) or not (caller := RECORDER.find_caller()):
        return None
    effects = {
        at: _describe_write(caller, name, commands[at][1:]) for at, name in enumerate(names) if name not in _READS
    }

    def conclude(result: Any, error: BaseException | None) -> list[Effect]:
        if error is None:
            replies = result if is_pipeline else [result]
            return [effect for at, effect in effects.items() if _has_changed(names[at], commands[at], replies[at])]
        kinds = {kind.__name__ for kind in type(error).__mro__}
        is_refused = "ResponseError" in kinds and not is_pipeline and names[0] not in _SCRIPTS
        is_aborted = kinds & {"WatchError", "ExecAbortError", "NoScriptError", "DataError", "AuthenticationError"}
        return [] if is_refused or is_aborted or was_never_sent(error) else doubt(list(effects.values()))

    return Intent(next(iter(effects.values())), conclude)


def _has_changed(name: str, command: Sequence[Any], reply: Any) -> bool:
    if isinstance(reply, Exception):
        return name in _SCRIPTS
    options = {_decode(word).upper() for word in command[2:] if isinstance(word, (str, bytes)) and len(word) < 4}
    if name == "SET" and "GET" in options:  # the reply is the previous value
        return reply is None if "NX" in options else reply is not None or "XX" not in options
    if name in _COUNTED or name == "SET" or (name == "ZADD" and options & {"NX", "CH"} and "INCR" not in options):
        return bool(reply)
    return reply is not None or not ("POP" in name or "MOVE" in name or name in ("GETDEL", "GETEX"))


def _describe_write(caller: Caller, name: str, arguments: Sequence[Any]) -> Effect:
    digests, action = caller.digests, _ACTIONS.get(name, Action.UNSURE)
    if name in _SCRIPTS:
        arguments = arguments[2:] if int(arguments[1]) else ()
    key, rest = (arguments[0], arguments[1:]) if arguments else ("", ())
    if lock_method := _find_lock_method():  # its token is random, and its scripts are known
        action, rest = Action.REMOVE if lock_method == "do_release" else Action.SET, ()
    elif name == "ZADD" and "INCR" in map(_decode, rest[:4]):
        action = Action.ADD
    members, fields = _split_arguments(name, rest) if action is Action.SET and rest else (rest, [])
    item = digests.identify_content(name, key, *rest) if action is Action.ADD else digests.identify(key, *members)
    target = f"{name if name.replace('.', '').isalpha() else '*'} {generalise_key(_decode(key), caller.origin.files)}"
    return caller.make_effect(EffectKind.REDIS, target.strip(), action, item, digests.describe_fields(key, fields))


def _split_arguments(name: str, rest: Sequence[Any]) -> tuple[Sequence[Any], Sequence[tuple[Any, Any]]]:
    """Return what a command sets inside its key, and the values that it sets. A time to live is no value."""
    if name in ("SET", "SETNX", "GETSET", "SETEX", "PSETEX"):
        return (), [("", rest[-1] if name.endswith("EX") else rest[0])]
    if name in ("MSET", "MSETNX"):
        return rest[1::2], list(zip(("", *rest[1::2]), rest[::2]))
    if name == "ZADD":
        pairs = [word for word in rest if not (isinstance(word, (str, bytes)) and _decode(word) in _ZADD_OPTIONS)]
        return pairs[1::2], list(zip(pairs[1::2], pairs[::2]))
    if name in ("HSET", "HMSET", "HSETNX", "SETBIT", "SETRANGE", "LSET", "JSON.SET"):
        return rest[::2], list(zip(rest[::2], rest[1::2]))
    if name.endswith("AT"):
        return ("\0ttl",), [("\0ttl", rest[0])]
    return (("\0ttl",), []) if "EX" in name else (rest, [])


def _find_lock_method() -> str:
    """Return the method of redis-py's `Lock` that is sending the command; empty if there is none."""
    frame: Any = sys._getframe()
    while frame and (module := str(frame.f_globals.get("__name__"))).startswith(
        ("celery_accounting", "redis", "valkey")
    ):
        if module.endswith(".lock"):
            return str(frame.f_code.co_name)
        frame = frame.f_back
    return ""


def _decode(word: Any) -> str:
    return bytes(word).decode(errors="replace") if isinstance(word, (bytes, memoryview)) else str(word)
