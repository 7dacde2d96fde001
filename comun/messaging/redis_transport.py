"""kombu's Redis transport, changed to fetch and record each message atomically and to validate every entry.

Unacknowledged messages live in the suite's own hash. In kombu's default hash, another application's workers on the same
broker would restore them by kombu's rules, or crash on them.
"""

import logging
import os
import time
from contextlib import suppress
from functools import cached_property
from queue import Empty
from typing import Any

from kombu.transport import TRANSPORT_ALIASES, redis, virtual
from redis.exceptions import ResponseError

from comun import store
from comun.errors import MalformedMessage
from comun.i18n.language import _
from comun.messages import QUEUES
from comun.messaging import legacy_unacked, remote_control
from comun.messaging.envelope import AS_IT_IS, MAX_ENTRY_SIZE, unwrap, wrap_refused
from comun.messaging.interface import ENTRY_KEPT
from comun.store.handshake import shake_hands
from comun.store.script import Script
from comun.store.sentinel import resolve_url
from comun.store.tls import split_tls_options

log = logging.getLogger(__name__)

NAME = "suite"  # the transport's alias in kombu
REMOTE = b".pidbox"  # suffix of the remote control channel
OTHER_QUEUES_POLL = 0.05  # seconds for which a worker with several queues waits on one
RESTORE_BATCH = 100  # maximum messages requeued per command
# kombu treats KeyError as a lost connection, but a bad message can cause one too and would be redelivered forever.
_BROKER_ERRORS = tuple({*redis.Transport.connection_errors, *redis.Transport.channel_errors} - {KeyError})
_CLASS_OPTIONS = ("connection_class", "connection_class_ssl")  # attributes of kombu's channel
_held: set[str] = set()  # tags that this process has fetched or requested, and not acknowledged
_abandoned: set[str] = set()  # tags held when a connection was lost, still to be requeued

# _TAKE fetches one message. Keys: the unacknowledged hash, its index, then the lists. Arguments: the delivery tag, the
# size in bytes above which an entry is truncated, and the size to truncate it to. Returns the first non-empty list, its
# entry, the entry's length and whether more messages wait. The entry is indexed first and popped last, so a refused
# write or a key of the wrong type loses nothing. A truncated entry is never requeued.
_IS_OURS = "local is_ours = {" + ", ".join(f"{queue} = true" for queue in QUEUES) + "}"
_TAKE = f"""{_IS_OURS}
for place = 3, #KEYS do
  local list = KEYS[place]
  local entry = redis.pcall('LINDEX', list, -1)
  if type(entry) == 'string' then
    local length, mark = #entry, is_ours[list] and list .. ' ' or 'list:' .. list .. '\\n'
    if length > tonumber(ARGV[2]) then
      entry = string.sub(entry, 1, tonumber(ARGV[3]))
      mark = 'recortado ' .. list .. ' ' .. length .. ' '
    end
    redis.call('ZADD', KEYS[2], redis.call('TIME')[1], ARGV[1])
    redis.call('HSET', KEYS[1], ARGV[1], mark .. entry)
    redis.call('LTRIM', list, 0, -2)
    return {{list, entry, length, redis.call('EXISTS', unpack(KEYS, 3))}}
  end
end
return false
"""

# Requeues messages. Keys: the unacknowledged hash and its index. Arguments: a tag, a minimum age in seconds and a
# limit; an empty tag selects by age. Returns the tag and value of each record that cannot be requeued, and resets its
# age.
_RESTORE = f"""{_IS_OURS}
local taken, index = KEYS[1], KEYS[2]
local now = tonumber(redis.call('TIME')[1])
local tags = {{ARGV[1]}}
if ARGV[1] == '' then tags = redis.call('ZRANGEBYSCORE', index, '-inf', now - ARGV[2], 'LIMIT', 0, ARGV[3]) end
local strange = {{}}
for _, tag in ipairs(tags) do
  local value = redis.call('HGET', taken, tag)
  local list, start = string.match(value or '', '^(%l+) ()')
  if not is_ours[list or ''] then list, start = string.match(value or '', '^list:([^\\n]+)\\n()') end
  if value and not (list and type(redis.pcall('LLEN', list)) == 'number' or is_ours[list or '']) then
    redis.call('ZADD', index, now, tag)
    table.insert(strange, {{tag, value}})
  else
    if value then redis.call('RPUSH', list, string.sub(value, start)) end
    redis.call('HDEL', taken, tag)
    redis.call('ZREM', index, tag)
  end
end
return strange
"""

# Arguments: the keys of the unacknowledged hash and its index, then the tag.
_ACK = "redis.call('HDEL', ARGV[1], ARGV[3]) redis.call('ZREM', ARGV[2], ARGV[3])"


class QoS(redis.QoS):
    """Track a worker's unacknowledged messages."""

    def append(self, message: Any, delivery_tag: Any) -> None:
        """Track a message in memory. Only one that kombu popped also needs recording; _TAKE has recorded the rest."""
        base = virtual.QoS if message.content_type == AS_IT_IS["content-type"] else redis.QoS
        base.append(self, message, delivery_tag)

    def ack(self, delivery_tag: Any) -> None:
        """Acknowledge a message with one command instead of kombu's four."""
        _held.discard(delivery_tag)
        self.channel.acknowledge(self.unacked_key, self.unacked_index_key, delivery_tag)
        virtual.QoS.ack(self, delivery_tag)

    def reject(self, delivery_tag: Any, requeue: bool = False) -> None:
        _held.discard(delivery_tag)
        super().reject(delivery_tag, requeue)

    def restore_visible(self, *_: Any, **__: Any) -> None:
        """Requeue messages past the visibility timeout. Unreadable records become dead letters."""
        self.channel.restore_unheard()
        if not self.channel.active_queues:
            return
        unrestorable = self.channel.restore("", self.visibility_timeout)
        for tag, value in unrestorable:
            if self.channel.carries_tasks:
                self.channel.deliver(value, "", tag)

    def restore_by_tag(self, tag: Any, client: Any = None, leftmost: bool = False) -> None:
        """Requeue one message."""
        for _tag, record in self.channel.restore(tag, 0):
            if record.startswith(b"["):  # kombu's own record: a broadcast, or a message for a user's consumer
                super().restore_by_tag(tag, client, leftmost)


class Channel(redis.Channel):
    """kombu's channel; the one that carries a worker's tasks takes them atomically and validates them."""

    QoS = QoS
    from_transport_options = (*redis.Channel.from_transport_options, *_CLASS_OPTIONS)  # type: ignore[assignment]
    unacked_key = store.UNACKED
    unacked_index_key = store.UNACKED_INDEX
    unacked_mutex_key = f"{store.UNACKED}-mutex"
    carries_tasks = False
    _in_poll: Any
    _brpop_sent_at: Any
    _next_tag = ""  # tag of the pending fetch, until its reply is read
    _has_more = False  # whether the last reply said that more messages wait
    _turn = 0  # round-robin offset of the first queue

    def _connparams(self, asynchronous: bool = False) -> dict[str, Any]:
        return {**super()._connparams(asynchronous), "protocol": 3, "redis_connect_func": shake_hands}

    def carry_tasks(self, _consumer: Any) -> set[str]:
        """Become the worker's task channel, and return the live set of unacknowledged tags.

        Celery has dropped the ETA tasks of the previous channel: they go back to their queues now, not in a minute.
        """
        self.carries_tasks = True
        _abandoned.update(_held)
        _held.clear()
        self.restore_unheard()
        with suppress(ResponseError), self.conn_or_acquire() as client:  # a refusal is tried again at the next start
            legacy_unacked.requeue(client)
        return _held

    @cached_property
    def acknowledge(self) -> Script:
        with self.conn_or_acquire() as client:
            return Script(client, _ACK)

    def close(self) -> None:
        """Close at once: kombu would wait for the pending reply, up to a second."""
        if self._next_tag:
            self._abandon()
            self.restore_unheard()
        if script := vars(self).pop("acknowledge", None):
            script.close()
        super().close()

    def restore(self, tag: Any, age: float) -> list[tuple[bytes, bytes]]:
        """Requeue one tag or, if it is empty, all older than `age` seconds. Return the unrestorable records."""
        with self.conn_or_acquire() as client:
            return list(client.eval(_RESTORE, 2, self.unacked_key, self.unacked_index_key, tag, age, RESTORE_BATCH))

    def restore_unheard(self) -> None:
        """Requeue the messages abandoned with a lost connection. Failures are retried on the next call."""
        with suppress(ResponseError, *self.connection_errors):
            for tag in tuple(_abandoned):
                self.restore(tag, 0)
                _abandoned.discard(tag)

    def deliver(self, raw: bytes, queue: str, tag: Any, length: int | None = None) -> None:
        """Validate an entry and pass it to the consumer, or refuse it if it is malformed or makes Celery raise.

        The entry is recorded under `tag`. `length` is its original size, if `raw` is truncated. A message must never
        crash the worker, because it would be redelivered forever.
        """
        length = len(raw) if length is None else length
        try:
            if length > len(raw):
                raise MalformedMessage(_("mensaje de {length} bytes: se guarda recortado", length=length))
            self.connection._deliver(unwrap(raw, queue, tag), queue)
        except _BROKER_ERRORS:
            raise
        except Exception as exc:
            if not isinstance(exc, MalformedMessage):
                log.exception("a message that Celery chokes on")
            self.connection._deliver(wrap_refused(raw, queue, tag, exc, length), queue or self.active_queues[0])

    def queue_bind(self, queue: str, *args: Any, **named: Any) -> None:
        """Skip bindings for the suite's queues: publishers address them by name."""
        if queue not in QUEUES:
            super().queue_bind(queue, *args, **named)

    def _handle_message(self, client: Any, r: Any) -> dict[str, Any]:
        """Validate remote control commands; kombu skips a message without data."""
        message: dict[str, Any] = super()._handle_message(client, r)
        if bytes(message["channel"]).endswith(REMOTE) and isinstance(message["data"], bytes):
            try:
                message["data"] = remote_control.validate_broadcast(message["data"])
            except MalformedMessage as exc:
                log.warning("broadcast=refused reason=%s", exc)
                message["data"] = b""
        return message

    def _brpop_start(self, timeout: float | None = None) -> None:
        """Send a blocking wait and the fetch script together, so that a fetch takes one round trip.

        The wait is a BLMOVE of a list's last element onto itself, which changes nothing. It watches only one list, a
        role's if the worker has one, so that a user's queue delays no check. Other queues and priorities are polled
        each time it returns. It is skipped while there is a backlog.
        """
        if not self.carries_tasks:
            super()._brpop_start(timeout)
            return
        if self._next_tag:  # kombu dropped the connection without reading the reply
            _abandoned.add(self._next_tag)
            _held.discard(self._next_tag)
        queues = self.active_queues
        self._turn = (self._turn + 1) % len(queues)
        queues = queues[self._turn :] + queues[: self._turn]
        lists = []
        for priority in self.priority_steps:  # kombu keeps one list for each queue and priority
            suffix = f"{self.sep}{priority}" if priority else ""
            lists += [queue + suffix for queue in queues]
        self._next_tag = os.urandom(16).hex()
        _held.add(self._next_tag)
        keys = (self.unacked_key, self.unacked_index_key, *lists)
        watched = next((queue for queue in queues if queue in QUEUES), queues[0])
        seconds = OTHER_QUEUES_POLL if len(queues) > 1 else timeout or self.brpop_timeout or 0
        wait = ("BLMOVE", watched, watched, "RIGHT", "RIGHT", seconds)
        take = ("EVAL", _TAKE, len(keys), *keys, self._next_tag, MAX_ENTRY_SIZE, ENTRY_KEPT)
        commands = [take] if self._has_more else [wait, take]
        connection = self.client.connection
        self._in_poll = connection
        self._brpop_sent_at = time.monotonic()
        connection.send_packed_command(connection.pack_commands(commands))

    def _brpop_read(self, **options: Any) -> bool:
        """Read the replies to `_brpop_start` and deliver the fetched message. Raises Empty if there is none."""
        if not self.carries_tasks:
            return bool(super()._brpop_read(**options))
        try:
            if not self._has_more:
                self.client.connection.read_response()
            reply = self.client.connection.read_response()
        except (ResponseError, *self.connection_errors) as exc:
            store.counted(exc)
            self._abandon()
            raise
        tag = self._next_tag
        self._next_tag = ""
        self._in_poll = None
        if not reply:
            self._has_more = False
            _held.discard(tag)
            raise Empty
        list_name, entry, length, has_more = reply
        self._has_more = bool(has_more)
        queue, _separator, _priority = list_name.decode().partition(self.sep)
        self.deliver(entry, queue, tag, length)
        return True

    def _abandon(self) -> None:
        """Abandon the pending fetch, which may have taken a message. The next fetch reconnects."""
        self.client.connection.disconnect()
        _abandoned.add(self._next_tag)
        _held.discard(self._next_tag)
        self._next_tag = ""
        self._in_poll = None


class Transport(redis.Transport):
    """kombu's Redis transport with the suite's `Channel`."""

    Channel = Channel


def register_transport(url: str) -> dict[str, Any]:
    """Register the transport with kombu and return the Celery settings for this broker."""
    TRANSPORT_ALIASES[NAME] = f"{__name__}:{Transport.__name__}"
    address, sentinel_options = resolve_url(url)
    address, tls_options = split_tls_options(address)
    classes = dict.fromkeys(_CLASS_OPTIONS, sentinel_options["connection_class"]) if sentinel_options else {}
    settings: dict[str, Any] = {
        "broker_url": to_kombu_url(address),
        "broker_transport": NAME,
        "broker_transport_options": {
            "visibility_timeout": 60,  # seconds until redelivery; the outbox resends sooner
            "unacked_restore_interval": 5,
            "unacked_restore_throttle": 1,
            "socket_timeout": 2,  # detects a frozen broker
            "socket_connect_timeout": 2,
            "socket_keepalive": True,
            # Recovery from half-open connections takes 12 s. With 5 s here and in the socket timeouts it takes 24 s.
            "health_check_interval": 2,
            **classes,
        },
    }
    if address.startswith("rediss://"):
        # kombu infers TLS only for its own transport names, so ours would send the password in clear text.
        settings["broker_use_ssl"] = tls_options
    return settings


def to_kombu_url(url: str) -> str:
    """Convert a broker URL to kombu's syntax.

    kombu does not accept `unix://`, and `redis+socket://` would select its own transport despite `broker_transport`.
    """
    if not url.startswith("unix://"):
        return url
    return f"{NAME}+socket://{url.removeprefix('unix://')}".replace("?db=", "?virtual_host=")
