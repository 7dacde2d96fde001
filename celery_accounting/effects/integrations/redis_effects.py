"""Read Redis commands: which keys they write, and with what effect. An unknown command is `UNSURE`."""

from __future__ import annotations

import math
import sys
import time
from collections.abc import Sequence
from itertools import dropwhile, takewhile
from types import FrameType
from typing import Any

from celery_accounting.effects.faults.handlers import ignores_redis_errors
from celery_accounting.effects.modules import get_module_name
from celery_accounting.effects.names import is_done_mark
from celery_accounting.effects.parts import describe_parts
from celery_accounting.effects.record import CURRENT_VALUE, Action, Effect, EffectKind
from celery_accounting.effects.recorder import RECORDER, Caller
from celery_accounting.effects.runs import current_run
from celery_accounting.effects.targets import generalise_key

DATA_READS = frozenset(
    """GET MGET GETRANGE GETBIT STRLEN SUBSTR LCS EXISTS TYPE TTL PTTL EXPIRETIME PEXPIRETIME KEYS SCAN RANDOMKEY DUMP
    TOUCH OBJECT MEMORY DBSIZE HGET HMGET HGETALL HKEYS HVALS HLEN HEXISTS HSTRLEN HSCAN HRANDFIELD HTTL HPTTL LLEN
    LRANGE LINDEX LPOS SCARD SMEMBERS SISMEMBER SMISMEMBER SRANDMEMBER SSCAN SDIFF SINTER SINTERCARD SUNION ZCARD ZCOUNT
    ZLEXCOUNT ZRANGE ZRANGEBYSCORE ZRANGEBYLEX ZREVRANGE ZREVRANGEBYSCORE ZREVRANGEBYLEX ZRANK ZREVRANK ZSCORE ZMSCORE
    ZSCAN ZRANDMEMBER ZDIFF ZINTER ZUNION XLEN XRANGE XREVRANGE XREAD XINFO XPENDING BITCOUNT BITPOS BITFIELD_RO PFCOUNT
    GEOPOS GEODIST GEOHASH GEOSEARCH SORT_RO EVAL_RO EVALSHA_RO FCALL_RO JSON.GET JSON.MGET JSON.TYPE FT.SEARCH
    FT.AGGREGATE FT.INFO""".split()  # noqa: SIM905 - a long list
)
READS = DATA_READS.union(
    """SCRIPT PING ECHO INFO TIME ROLE LASTSAVE AUTH HELLO SELECT CLIENT COMMAND CONFIG SLOWLOG LATENCY PUBSUB SENTINEL
    CLUSTER READONLY WAIT WATCH UNWATCH MULTI EXEC DISCARD QUIT""".split()  # noqa: SIM905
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
# A command → which of the operands after its key it stores.
_CONTENT = {
    **dict.fromkeys(("SET", "SETNX", "GETSET", "APPEND", "INCRBY", "INCRBYFLOAT"), slice(1)),  # the first
    **dict.fromkeys(("SETEX", "PSETEX", "SETRANGE", "LSET", "LINSERT"), slice(-1, None)),  # the last
    **dict.fromkeys(("HSET", "HMSET", "HSETNX", "HINCRBY", "HINCRBYFLOAT", "SADD", "ZINCRBY"), slice(None)),  # all
    **dict.fromkeys(("LPUSH", "RPUSH", "LPUSHX", "RPUSHX"), slice(None)),
}
LOOKUPS = ("GET", "MGET", "EXISTS", "TTL", "PTTL")
SCRIPTS = ("EVAL", "EVALSHA", "FCALL")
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
_MAX_COUNT_DIGITS = 18

_Fields = Sequence[tuple[Any, Any]]  # names with their values


def is_blind_write(command: Sequence[Any]) -> bool:
    """Return whether a command only writes, unlike `SET NX`, `SADD` or `INCR`, whose reply may decide what follows."""
    name = name_command(command[0])
    return name in _BLIND_WRITES and not _read_options(name, command[2:]) & {"NX", "XX", "GET", "CH", "INCR"}


def list_written_keys(command: Sequence[Any]) -> list[tuple[Any, Sequence[Any]]]:
    """Return each key that a write may fill or renew, with the words that it is known to store there."""
    name = name_command(command[0])
    arguments = command[1:]
    if "PUBLISH" in name or _ACTIONS.get(name) is Action.REMOVE:
        return []
    if name in SCRIPTS:  # script key_count key ... Only the script knows which of its arguments are content
        key_count = int(arguments[1])
        return [(key, ()) for key in arguments[2 : 2 + key_count]]
    if name in ("MSET", "MSETNX"):  # key value ...
        return [(key, [value]) for key, value in zip(arguments[::2], arguments[1::2])]
    key, operands = _split_key(name, arguments)
    return [(key, _select_content(name, operands))]


def name_key(command: Sequence[Any]) -> str:
    """Return a command's first key; empty if it has none."""
    key, _operands = _split_key(name_command(command[0]), command[1:])
    return decode_word(key)


def _select_content(name: str, operands: Sequence[Any]) -> Sequence[Any]:
    """Return the operands that a command stores, without its options, expiries, positions and counts.

    `SET quota 0 NX EX 120` stores only `0`. If the key holds `120` later, another client has counted up to that.
    """
    if name == "ZADD":  # option ... score member ...
        return list(dropwhile(_is_zadd_option, operands))
    if name == "HSETEX":  # option ... FIELDS count field value ...
        from_keyword = list(dropwhile(lambda word: decode_word(word).upper() != "FIELDS", operands))
        return from_keyword[2:]
    return operands[_CONTENT[name]] if name in _CONTENT else ()


def has_changed(name: str, command: Sequence[Any], reply: Any) -> bool:
    """Return whether a write changed anything, as far as its reply shows."""
    if isinstance(reply, Exception):
        return name in SCRIPTS  # a script keeps what it wrote before the error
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
        words = [decode_word(word).upper() for word in operands[1:]]
        return {word for previous, word in zip(["", *words], words) if previous not in _SET_COMPARISONS}
    if name == "ZADD":  # option ... score member ...
        return {decode_word(word).upper() for word in takewhile(_is_zadd_option, operands)}
    return set()


def describe_write(caller: Caller, name: str, arguments: Sequence[Any]) -> Effect:
    """Return the effect of one command that writes."""
    key, operands = _split_key(name, arguments)
    expiry = _read_expiry(name, operands) if caller.digests else 0.0
    if lock_method := _find_lock_method():
        action = Action.REMOVE if lock_method == "do_release" else Action.SET
        if lock_method in _RENEWALS and name in SCRIPTS:  # token milliseconds ...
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
    masked_key = generalise_key(decode_word(key), caller.origin.files)
    target = f"{masked_name} {masked_key}".strip()
    effect = caller.make_effect(EffectKind.REDIS, target, action, item, values)
    if not digests:
        return effect
    has_one_field = name in ("HINCRBY", "HSET") and len(operands) == 2
    hash_field = generalise_key(decode_word(operands[0]), caller.origin.files) if has_one_field else ""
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
    if not (is_plain_set and operands and effect.action is Action.SET and RECORDER.is_in_proof()):
        return False
    run = current_run.get()
    if run and decode_word(key) in run.key_lookups:
        value = operands[0] if name == "SET" else operands[-1]
        is_timestamp = not effect.values
        if run.additions > run.key_lookups[decode_word(key)] or is_timestamp or is_done_mark(decode_word(value)):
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
    words = [decode_word(word).upper() for word in options]
    for option, amount in zip(words, words[1:]):
        if option in _EXPIRY_OPTIONS.values() and amount.isdecimal():
            seconds = float(amount) / (1000 if option.startswith("P") else 1)
            if option.endswith("AT"):
                seconds -= time.time()
            return seconds if 0 < seconds < math.inf else 0.0
    return 0.0


def _split_key(name: str, arguments: Sequence[Any]) -> tuple[Any, Sequence[Any]]:
    """Return a command's first key and the arguments after it; both are empty if it has no key."""
    if name in SCRIPTS:  # EVAL script key_count key ...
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
    return isinstance(word, (str, bytes)) and decode_word(word).upper() in _ZADD_OPTIONS


def _find_lock_method() -> str:
    """Return the method of redis-py's `Lock` that is sending the command, or "". A tracer may be in between."""
    frame: FrameType | None = sys._getframe(1)
    while frame:
        module_name = get_module_name(frame)
        if module_name.startswith(("redis", "valkey")) and module_name.endswith(".lock"):
            return frame.f_code.co_name
        frame = frame.f_back
    return ""


def name_command(first_word: Any) -> str:
    return decode_word(first_word).upper().partition(" ")[0]


def decode_word(word: Any) -> str:
    return bytes(word).decode(errors="replace") if isinstance(word, (bytes, memoryview)) else str(word)
