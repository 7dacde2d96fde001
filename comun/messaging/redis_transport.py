"""kombu's Redis transport, except that a worker takes a message and records it in one step, and believes no entry.

What a worker has taken stands in a hash of our own: another application's workers on the same broker would
put it back by kombu's rules, or end at it.
"""

import logging
import os
import ssl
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
from comun.messaging.envelope import AS_IT_IS, ENTRY_KEPT, LARGEST, refused, unwrap
from comun.store.script import Script
from comun.store.sentinel import way_to

log = logging.getLogger(__name__)

NAME = "suite"  # under which kombu knows the transport
REMOTE = b".pidbox"  # what the name of the channel for all workers ends with
RESTORED = 100  # messages put back in one command
# kombu counts KeyError as a lost connection, but a message can cause one too, and would then come back for ever.
_BROKER_ERRORS = tuple({*redis.Transport.connection_errors, *redis.Transport.channel_errors} - {KeyError})
_held: set[str] = set()  # tags of the messages that this process has taken, or asked for, and not acknowledged
_abandoned: set[str] = set()  # tags that it held when a connection was lost: to be put back

# Keys: what was taken, its index, the lists. Arguments: the tag of the taken message, from how many bytes on one is
# cut, and to how many. Answers the first list that has a message, the entry, its length and whether more wait. In the
# index first, out of the list last: a broker that refuses one of the writes, or has a key of the wrong type, loses
# nothing. What was cut never goes back to a queue.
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

# Keys: what was taken, its index. Arguments: one tag, or none and the age in seconds from which on all are
# put back, and how many at the most. Answers what cannot be put back, each with its tag, and its age starts anew.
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

# Arguments: the keys of what was taken and of its index, the tag.
_ACK = "redis.call('HDEL', ARGV[1], ARGV[3]) redis.call('ZREM', ARGV[2], ARGV[3])"


class QoS(redis.QoS):
    """What a worker has taken and not acknowledged."""

    def append(self, message: Any, delivery_tag: Any) -> None:
        """Keep a message in memory; the store has had it since it was taken, unless kombu popped it."""
        way = virtual.QoS if message.content_type == AS_IT_IS["content-type"] else redis.QoS
        way.append(self, message, delivery_tag)

    def ack(self, delivery_tag: Any) -> None:
        """Forget a message whose work is done, with one command instead of kombu's four."""
        _held.discard(delivery_tag)
        self.channel.acknowledge(self.unacked_key, self.unacked_index_key, delivery_tag)
        virtual.QoS.ack(self, delivery_tag)

    def reject(self, delivery_tag: Any, requeue: bool = False) -> None:
        _held.discard(delivery_tag)
        super().reject(delivery_tag, requeue)

    def restore_visible(self, *_: Any, **__: Any) -> None:
        """Put back what has been taken for too long: its worker is gone. What makes no sense becomes a refused one."""
        self.channel.restore_unheard()
        for tag, value in self.channel.restore("", self.visibility_timeout) if self.channel.active_queues else ():
            if self.channel.carries_tasks:
                self.channel.deliver(value, "", tag)

    def restore_by_tag(self, tag: Any, client: Any = None, leftmost: bool = False) -> None:
        """Put one message back to its queue."""
        for found in self.channel.restore(tag, 0):
            if found[1].startswith(b"["):  # kombu recorded it: it came by broadcast, or for a consumer of the user's
                super().restore_by_tag(tag, client, leftmost)


class Channel(redis.Channel):
    """kombu's channel; the one that carries a worker's tasks takes them atomically and validates them."""

    QoS = QoS
    from_transport_options = (*redis.Channel.from_transport_options, "connection_class")  # type: ignore[assignment]
    unacked_key = store.UNACKED
    unacked_index_key = store.UNACKED_INDEX
    unacked_mutex_key = f"{store.UNACKED}-mutex"
    carries_tasks = False
    _in_poll: Any
    _brpop_sent_at: Any
    _next_tag = ""  # of the message that was asked for, until the reply is read
    _has_more = False  # whether the last reply said that more messages wait
    _turn = 0  # which queue is served first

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
        """Put back one tag, or all older than `age` seconds; return what cannot be."""
        with self.conn_or_acquire() as client:
            return list(client.eval(_RESTORE, 2, self.unacked_key, self.unacked_index_key, tag, age, RESTORED))

    def restore_unheard(self) -> None:
        """Put back the messages that were abandoned with a lost connection; what fails is tried again."""
        with suppress(ResponseError, *self.connection_errors):
            for tag in tuple(_abandoned):
                self.restore(tag, 0)
                _abandoned.discard(tag)

    def deliver(self, raw: bytes, queue: str, tag: Any, length: int | None = None) -> None:
        """Give the consumer the message that an entry is; what is none, or what it chokes on, comes as a refused one.

        The entry is recorded under `tag`; `length` is that of the whole of it, of which `raw` may be the beginning. No
        message can end a worker, which would get it again for ever.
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
            self.connection._deliver(refused(raw, queue, tag, exc, length), queue or self.active_queues[0])

    def queue_bind(self, queue: str, *args: Any, **named: Any) -> None:
        """Write no binding of a queue of the suite's: what is sent there names it, so nobody looks a binding up."""
        if queue not in QUEUES:
            super().queue_bind(queue, *args, **named)

    def _handle_message(self, client: Any, r: Any) -> dict[str, Any]:
        """Validate remote control commands; kombu skips a message without data."""
        heard: dict[str, Any] = super()._handle_message(client, r)
        if bytes(heard["channel"]).endswith(REMOTE) and isinstance(heard["data"], bytes):
            try:
                heard["data"] = remote_control.validated(heard["data"])
            except MalformedMessage as exc:
                log.warning("broadcast=refused reason=%s", exc)
                heard["data"] = b""
        return heard

    def _brpop_start(self, timeout: float | None = None) -> None:
        """Ask to be woken by the next message, and then for it: both are sent together, so there is one way back.

        Moving a list's last message to where it is wakes and loses nothing. Only one list can be waited for; those of
        other queues and priorities are polled each time the waiting ends, and nothing is waited for during a backlog.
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
        lists = [f"{queue}{self.sep}{step}" if step else queue for step in self.priority_steps for queue in queues]
        self._next_tag = os.urandom(16).hex()
        _held.add(self._next_tag)
        keys = (self.unacked_key, self.unacked_index_key, *lists)
        wait = ("BLMOVE", queues[0], queues[0], "RIGHT", "RIGHT", timeout or self.brpop_timeout or 0)
        take = ("EVAL", _TAKE, len(keys), *keys, self._next_tag, LARGEST, ENTRY_KEPT)
        self._in_poll = connection = self.client.connection
        self._brpop_sent_at = time.monotonic()
        connection.send_packed_command(connection.pack_commands([take] if self._has_more else [wait, take]))

    def _brpop_read(self, **options: Any) -> bool:
        """Hear that a message came, and deliver the one that was taken out of the queues. Raises Empty."""
        if not self.carries_tasks:
            return bool(super()._brpop_read(**options))
        try:
            if not self._has_more:
                self.client.connection.read_response()
            found = self.client.connection.read_response()
        except (ResponseError, *self.connection_errors) as exc:
            store.counted(exc)
            self._abandon()
            raise
        tag, self._next_tag, self._in_poll = self._next_tag, "", None
        self._has_more = bool(found and found[3])
        if not found:
            _held.discard(tag)
            raise Empty
        self.deliver(found[1], found[0].decode().partition(self.sep)[0], tag, found[2])
        return True

    def _abandon(self) -> None:
        """Give up the pending request, which may have taken a message. The next turn connects again."""
        self.client.connection.disconnect()
        _abandoned.add(self._next_tag)
        _held.discard(self._next_tag)
        self._next_tag, self._in_poll = "", None


class Transport(redis.Transport):
    """The transport with that channel."""

    Channel = Channel


def options(url: str) -> dict[str, Any]:
    """Return what Celery has to be told to work with this broker, and make the transport known to kombu by its name."""
    TRANSPORT_ALIASES[NAME] = f"{__name__}:{Transport.__name__}"
    at, finding = way_to(url)
    found: dict[str, Any] = {
        "broker_url": kombu_url(at),
        "broker_transport": NAME,
        "broker_transport_options": {
            "visibility_timeout": 60,  # seconds until a dead worker's messages come back; the outbox is quicker
            "unacked_restore_interval": 5,
            "unacked_restore_throttle": 1,
            "socket_timeout": 2,  # a frozen broker is noticed
            "socket_connect_timeout": 2,
            "socket_keepalive": True,
            # With connections half open the suite goes on after 12 s; with 5 s here and 5 s above it was 24 s.
            "health_check_interval": 2,
            **finding,
        },
    }
    if url.startswith("rediss://"):
        # kombu takes TLS from the name of its own transport only: ours would send the password in the clear. What the
        # address says (`?ssl_ca_certs=…`) goes before this.
        found["broker_use_ssl"] = {"ssl_cert_reqs": ssl.CERT_REQUIRED}
    return found


def kombu_url(url: str) -> str:
    """Return a broker's address as kombu spells it.

    kombu knows no `unix://`, and of `redis+socket://` it takes the transport, whatever `broker_transport` says.
    """
    if not url.startswith("unix://"):
        return url
    return f"{NAME}+socket://{url.removeprefix('unix://')}".replace("?db=", "?virtual_host=")
