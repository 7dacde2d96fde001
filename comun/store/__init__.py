"""The Redis or Valkey store: its key names, client factory, transient error handling and shared Lua functions."""

import os
import re
import uuid
from collections import Counter
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any, NamedTuple

import redis
from redis.backoff import NoBackoff
from redis.retry import Retry

from comun.errors import StoreUnavailable
from comun.i18n.language import _
from comun.reasons import find_os_error, reason
from comun.store.handshake import HandshakeRefused, describe_refusal, is_unknown_database, shake_hands
from comun.store.sentinel import SentinelLoginRefused, resolve_url
from comun.store.tls import share_contexts

share_contexts()

OUTBOX = "suite:outbox"  # sorted set: id → time of the next attempt by CLOCK, microseconds
INTAKE_GROUPS = "suite:intake-groups"  # hash: id in an intake file → 1, or 2 once it has ended; see intake_files.py
FORMAT = "suite:format"  # string: the version of these keys; absent means 1, and only a later version writes it
CLOCK = "suite:clock"  # string: microseconds; advances only while there is a leader, see outbox.py
WRITERS = "suite:writers:"  # + writer: string with expiry: the number of its last write
ATTEMPTS = "suite:attempts"  # hash: id → times it was re-sent
LATEST_ENDED = "suite:latest-ended-by-clock"  # string: the greatest score of an ended check that was never re-sent
UNACKED = "suite:unacked"  # hash: delivery tag → "queue entry", for unacknowledged messages
UNACKED_INDEX = "suite:unacked-index"  # sorted set: delivery tag → second of delivery, by the broker's clock
DEAD_LETTERS = "suite:dead-letters"  # list of JSON, newest first
WORKERS = "suite:workers"  # hash: role@host:pid → JSON heartbeat
LEADER = "suite:leader"  # string with expiry: the process that resends
LEDGER_LEASE = "suite:ledger-lease"  # string with expiry, JSON: the log manager whose ledger is the suite's
RESULTS = "suite:results:"  # + second: hash: id → status and trail
RESULTS_COUNT = "suite:results-count"  # string: results kept in all buckets
RESULTS_INDEX = "suite:results-index"  # sorted set: second → second, the result buckets that exist
BUCKETS = "suite:buckets:"  # + level:chunk: string of 32-bit counters, see time_buckets.py
SKETCHES = "suite:sketches:"  # + level:chunk: 32-bit counters of end-to-end latency, see latency_sketch.py
LEGS = "suite:leg-sketches:"  # + minute: 32-bit counters, a latency sketch for each leg
TOTALS = "suite:totals"  # hash: counter name → total since the store was created
RECENT = "suite:recent"  # list: recently ended checks, newest first; + :status: those with that status
LOG_TAIL = "suite:log-tail"  # string: the last lines of logs.txt, for a panel on any host
EVENTS = "suite:events"  # list of JSON, newest first: state changes, restarts, faults
OPEN_OUTAGES = (
    "suite:open-outages"  # hash with expiry: an outage whose end the supervisor has not seen → its event, JSON
)
ALERTS = "suite:alerts"  # list of JSON, newest first: alerts still to be delivered
RECEPTOR = "suite:receptor"  # string, JSON: the receptor's state as the monitor sees it
RECEPTOR_MODEL = "suite:receptor-model"  # string, JSON: the active receptor model, see receptor_choice.py
BROKER_RUN = "suite:broker-run"  # string: the broker's last seen run id
WATCHER = "suite:watcher"  # string with expiry: the process that watches and sends scheduled checks
WATCHED_SINCE = "suite:watched-since"  # string: the first second that was watched
GIVEN_UP = "suite:given-up"  # string with expiry: the processes that the supervisor gave up on, by name
QUEUE_AGES = "suite:queue-ages"  # hash: queue → when its oldest message was sent, microseconds; 0 for none
PROBING = "suite:probing"  # sorted set: id of a check being probed → end of its lease by CLOCK, see probe_leases.py
SCHEDULE_PAUSED = "suite:schedule-paused"  # string with expiry: set while the suite shuts down
TARGET_CALLS = "suite:target-calls"  # hash: key:field of `CallRecord` → its value, for heartbeat targets
LISTENED = "suite:listened"  # string: epoch seconds at which an API process last could receive a heartbeat call
LISTENING_GAPS = "suite:listening-gaps"  # list of "start end", newest first: the times at which none could
MAINTENANCE = "suite:maintenance"  # hash: a target's name, or * → "start end" of the window that a command started
MONITORING = "suite:monitoring"  # string with expiry, JSON: the watcher's last report, see monitoring.py
TARGETS_REFUSED = "suite:targets-refused"  # string with expiry, JSON: a host, and the errors in its targets file
WATCHDOG = "suite:watchdog"  # string with expiry: the process that alerts when the monitoring stops
WATCHED_UNTIL = "suite:watched-until"  # string: epoch seconds of the watcher's last poll
TARGET_STATES = "suite:target-states"  # hash: a named target's key → JSON, its state as the monitor sees it
TARGET_REVISION = "suite:target-revision"  # string: changes with each write of RECEPTOR or TARGET_STATES
TARGET_ANSWERS = "suite:target-answers"  # list, oldest first: named targets' answers that the watcher has not read
TARGET_TOTALS = "suite:target-totals"  # hash: key:counter name → total of a named target
TARGET_DATA = "suite:target:"  # + key:kind: a target's time buckets, recent checks and closed incidents
INCIDENTS = "suite:incidents"  # list of JSON, newest first: the closed incidents of all targets
CHANNELS = "suite:channels"  # string, JSON: the alert channels that are or were configured
CHANNEL_FAILURES = "suite:channel-failures"  # hash: channel → JSON, its last error and since when it fails
DEFERRED_ALERTS = "suite:deferred-alerts:"  # + channel: hash: subject → its undelivered alert, and who has it
SERVICES = "suite:services"  # hash with expiry: name of a user's service → its state, JSON
USER_QUEUES = "suite:user-queues"  # hash: a queue of the user's → the task that a role's application last sent there
TASK_ROLES = "suite:task-roles"  # hash: a task that declares a queue of the user's → the role that has it
ROLE_ERRORS = "suite:role-errors:"  # + role: string with expiry, JSON: the latest error in its code
# kombu's keys: the sets of remote control and reply bindings, and a sorted set of their deadlines.
REMOTE_BINDINGS = ("_kombu.binding.celery.pidbox", "_kombu.binding.reply.celery.pidbox")
BINDING_DEADLINES = "_kombu.binding_deadlines"

_CONNECTION_ERRORS = (redis.ConnectionError, redis.TimeoutError)
# Transient error codes: memory or disk full, no replica, no primary, loading, or a slow script. WRONGTYPE is transient
# because the next heartbeat moves the key aside (see entries.py); scripts do that at once for keys without a fixed
# name.
PASSING = {
    *("OOM", "MISCONF", "NOREPLICAS", "READONLY", "LOADING", "MASTERDOWN", "CLUSTERDOWN", "TRYAGAIN", "BUSY"),
    "WRONGTYPE",
}
# The code is the first word of an error reply, https://valkey.io/topics/protocol/#simple-errors. In a pipeline redis-py
# prefixes the command, and in a script Redis 6 prefixes the script's location.
_CODE = re.compile(
    r"(?:Command # \d+ \(.{0,120}?\) of pipeline caused error: )?"
    r"(?:(?:ERR )?Error running script \(call to f_\w{40}\): @\w+: ?\d+: -?)?"
    r"([A-Z]+) ",
    re.DOTALL,
)

refusals: Counter[str] = Counter()  # error code → number of transient refusals in this process


def connect(url: str, *, timeout: float = 1.0) -> redis.Redis:
    """Create a client, which connects at its first command.

    `timeout` (seconds) applies to each connection attempt and each command. A failed command is retried once,
    immediately, in case a broker restart closed the pooled connection. Further retries are up to the caller.
    """
    address, sentinel_options = resolve_url(url)
    return redis.Redis.from_url(
        address,
        **sentinel_options,
        socket_timeout=timeout,
        socket_connect_timeout=timeout,
        decode_responses=True,
        encoding_errors="backslashreplace",  # whatever bytes somebody wrote, reading them raises nothing
        retry=Retry(NoBackoff(), 1),
        protocol=3,  # by default, redis-py hides a server that is too old behind a warning
        redis_connect_func=shake_hands,
    )


def command(url: str, *words: str, timeout: float = 1.0) -> Any:
    """Send one command with a new client and return the reply. Raises StoreUnavailable."""
    with translate_errors():
        return connect(url, timeout=timeout).execute_command(*words)  # type: ignore[no-untyped-call]


@contextmanager
def translate_errors() -> Iterator[None]:
    """Translate redis-py's connection errors and transient refusals into StoreUnavailable."""
    try:
        yield
    except redis.ResponseError as exc:
        if code := counted(exc):
            raise StoreUnavailable(_("el broker no admite escrituras por ahora: {code}", code=code)) from exc
        if is_unknown_database(exc):  # in a client that kombu made
            raise StoreUnavailable(describe_refusal(exc)) from exc
        raise
    except HandshakeRefused as exc:
        raise StoreUnavailable(exc.args[0]) from exc
    except _CONNECTION_ERRORS as exc:
        raise StoreUnavailable(_("el broker no responde: {why}", why=_describe_connection_error(exc))) from exc


def _describe_connection_error(exc: redis.RedisError) -> str:
    """Describe a connection error without redis-py's own message, which quotes addresses."""
    if isinstance(exc, SentinelLoginRefused):
        return _("los Sentinel rechazan el usuario o la contraseña; se dan con sentinel_password en la dirección")
    if isinstance(exc, redis.AuthenticationError):
        return _("rechaza el usuario o la contraseña")
    if isinstance(exc, redis.TimeoutError):
        return _("sin respuesta a tiempo")
    cause = find_os_error(exc)
    return type(exc).__name__ if cause is None else reason(cause)


def counted(exc: BaseException | None) -> str:
    """If `exc` is a transient refusal, count it and return its code. Otherwise return an empty string."""
    code = refusal(exc) if isinstance(exc, redis.ResponseError) else ""
    if code not in PASSING:
        return ""
    refusals[code] += 1
    return code


def refusal(exc: redis.RedisError) -> str:
    """Return the code of an error reply, or an empty string if it has none."""
    code: str = getattr(exc, "status_code", None) or ""
    if code in ("", "ERR"):
        match = _CODE.match(str(exc))
        code = match[1] if match else code
    return code


# ---- shared Lua functions and idempotent writes ----------------------------------------------------------------------

Command = tuple[str | int, ...]  # a Redis command and its arguments

ASIDE_KEPT = 9  # copies kept per key name; further ones are deleted

# Renames a key of the wrong type to the first free backup name.
SET_ASIDE = f"""
local function set_aside(key)
  if redis.call('EXISTS', key) == 0 then return '' end
  for number = 1, {ASIDE_KEPT} do
    local name = key .. ':ajeno' .. (number > 1 and '-' .. number or '')
    if redis.call('RENAMENX', key, name) == 1 then return name end
  end
  redis.call('DEL', key)
  return ''
end
"""

# Runs a JSON array of commands, each with its key as the second element. A value of the wrong type is moved aside and
# an invalid counter is reset, because the write has begun and must complete.
RUN = f"""{SET_ASIDE}
local function make_way(name, key, field, reason)
  if string.find(reason, 'WRONGTYPE', 1, true) then
    set_aside(key)
  elseif string.find(reason, 'not an integer', 1, true) or string.find(reason, 'overflow', 1, true) then
    if name == 'HINCRBY' then redis.call('HDEL', key, field) else redis.call('DEL', key) end
  end
end
local function run(commands)
  for _, command in ipairs(cjson.decode(commands)) do
    local answer = redis.pcall(unpack(command))
    if type(answer) == 'table' and answer.err then
      make_way(command[1], command[2], command[3], answer.err)
      redis.call(unpack(command))
    end
  end
end
"""

# Returns whether a write is new, and remembers its number for a day, which outlasts clock errors and retries. Must
# follow RUN. It replaces an invalid value itself, because heartbeats do not repair writer keys.
IS_NEW = """
local function is_new(key, number)
  local last = redis.pcall('GET', key)
  if type(last) == 'table' then
    set_aside(key)
    last = false
  end
  if last and #last <= 16 and (tonumber(last) or 0) >= tonumber(number) then return false end
  redis.call('SET', key, number, 'EX', 86400)
  return true
end
"""


class Write(NamedTuple):
    """The idempotency key of a write; retries reuse it."""

    writer: str
    number: int


UNNUMBERED = Write("", 0)


class Writer:
    """Number the sequential writes of one process, like Kafka's idempotent producer.

    The store keeps each writer's last number and ignores duplicate or late writes.
    """

    def __init__(self) -> None:
        self._pid = 0
        self._name = ""
        self._number = 0

    def next(self) -> Write:
        """Return the idempotency key of the next write."""
        if self._pid != os.getpid():  # a forked child is a new writer
            self._name = uuid.uuid4().hex
            self._number = 0
            self._pid = os.getpid()
        self._number += 1
        return Write(self._name, self._number)
