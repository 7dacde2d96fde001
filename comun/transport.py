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

from kombu.entity import Exchange, Queue
from kombu.transport import TRANSPORT_ALIASES, redis, virtual
from redis.exceptions import ResponseError

from comun import store
from comun.dead_letters import ENTRY_KEPT
from comun.envelope import AS_IT_IS, refused, unwrap
from comun.errors import MalformedMessage
from comun.language import _
from comun.messages import QUEUES
from comun.remote import only_ping
from comun.script import Script
from comun.sentinel import way_to

log = logging.getLogger(__name__)

NAME = "suite"  # under which kombu knows the transport
REMOTE = b".pidbox"  # what the name of the channel for all workers ends with
LARGEST = 8_000_000  # bytes of an entry; of a longer one only the beginning is kept
RESTORED = 100  # messages put back in one command
_QUEUES = [Queue(name, Exchange(name), routing_key=name) for name in QUEUES]
_NOT_ITS_FAULT = (*redis.Transport.connection_errors, *redis.Transport.channel_errors)  # of a message
_unheard: set[str] = set()  # tags under which a message may have been taken: the broker's answer did not come

# Keys: what was taken, its index, the queues. Arguments: the tag of the taken message, from how many bytes on one is
# cut, and to how many. Answers the first queue that has a message, the entry and its length. In the index first, out of
# the queue last: a broker that refuses one of the writes, or has a key of the wrong type, loses nothing. What was cut
# never goes back to a queue.
_TAKE = """
for place = 3, #KEYS do
  local queue = KEYS[place]
  local entry = redis.call('LINDEX', queue, -1)
  if entry then
    local length, mark = #entry, queue
    if length > tonumber(ARGV[2]) then
      entry = string.sub(entry, 1, tonumber(ARGV[3]))
      mark = 'recortado ' .. queue .. ' ' .. length
    end
    redis.call('ZADD', KEYS[2], redis.call('TIME')[1], ARGV[1])
    redis.call('HSET', KEYS[1], ARGV[1], mark .. ' ' .. entry)
    redis.call('LTRIM', queue, 0, -2)
    return {queue, entry, length}
  end
end
return false
"""

# Keys: what was taken, its index, the queues. Arguments: one tag, or none and the age in seconds from which on all are
# put back, and how many at the most. Answers what cannot be put back, each with its tag, and its age starts anew.
_RESTORE = """
local taken, index = KEYS[1], KEYS[2]
local now = tonumber(redis.call('TIME')[1])
local tags = {ARGV[1]}
if ARGV[1] == '' then tags = redis.call('ZRANGEBYSCORE', index, '-inf', now - ARGV[2], 'LIMIT', 0, ARGV[3]) end
local strange = {}
for _, tag in ipairs(tags) do
  local value = redis.call('HGET', taken, tag)
  local queue
  for place = 3, #KEYS do
    local name = KEYS[place] .. ' '
    if value and string.sub(value, 1, #name) == name then queue = KEYS[place] end
  end
  if value and not queue then
    redis.call('ZADD', index, now, tag)
    table.insert(strange, {tag, value})
  else
    if queue then redis.call('RPUSH', queue, string.sub(value, #queue + 2)) end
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
        self.channel.acknowledge(self.unacked_key, self.unacked_index_key, delivery_tag)
        virtual.QoS.ack(self, delivery_tag)

    def restore_visible(self, *_: Any, **__: Any) -> None:
        """Put back what has been taken for too long: its worker is gone. What makes no sense becomes a refused one."""
        self.channel.restore_unheard()
        if not self.channel.active_queues:  # it connects: a refused one would come before there is who takes it
            return
        for tag, value in self.channel.restore("", self.visibility_timeout):
            self.channel.deliver(value, "", tag)

    def restore_by_tag(self, tag: Any, client: Any = None, leftmost: bool = False) -> None:
        """Put one message back to its queue."""
        for found in self.channel.restore(tag, 0):
            if found[1].startswith(b"["):  # kombu recorded it, as it does if a queue of the worker's is not the suite's
                super().restore_by_tag(tag, client, leftmost)


class Channel(redis.Channel):
    """A channel for the suite's queues; with any other queue among them it is kombu's."""

    QoS = QoS
    from_transport_options = (*redis.Channel.from_transport_options, "connection_class")  # type: ignore[assignment]
    unacked_key = store.UNACKED
    unacked_index_key = store.UNACKED_INDEX
    unacked_mutex_key = f"{store.UNACKED}-mutex"
    _in_poll: Any
    _brpop_sent_at: Any
    _is_waiting = False  # for one of the suite's queues
    _next_tag = ""  # of the message that is waited for

    @cached_property
    def acknowledge(self) -> Script:
        return Script(self._create_client(), _ACK)

    def _disconnect_pools(self) -> None:
        if script := vars(self).pop("acknowledge", None):
            script.close()
        super()._disconnect_pools()

    def restore(self, tag: Any, age: float) -> list[tuple[bytes, bytes]]:
        """Put back one tag, or all older than `age` seconds; return what cannot be."""
        keys = (self.unacked_key, self.unacked_index_key, *QUEUES)
        client = self._create_client()
        found: list[tuple[bytes, bytes]] = client.eval(_RESTORE, len(keys), *keys, tag, age, RESTORED)
        return found

    def restore_unheard(self) -> None:
        """Put back what was taken for this process without its knowing; what fails is tried again."""
        with suppress(ResponseError, *self.connection_errors):
            for tag in tuple(_unheard):
                self.restore(tag, 0)
                _unheard.discard(tag)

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
        except _NOT_ITS_FAULT:
            raise
        except Exception as exc:
            if not isinstance(exc, MalformedMessage):
                log.exception("a message that Celery chokes on")
            self.connection._deliver(refused(raw, queue, tag, exc, length), queue or self._active_queues[0])

    def _queue_bind(self, exchange: str, routing_key: str, pattern: str, queue: str) -> None:
        """Write no binding of a queue of the suite's: what is sent there names it, so nobody looks a binding up."""
        if queue not in QUEUES:
            super()._queue_bind(exchange, routing_key, pattern, queue)

    def _handle_message(self, client: Any, r: Any) -> dict[str, Any]:
        """Read what came from a channel: of what is meant for all workers nothing but a ping gets through."""
        heard: dict[str, Any] = super()._handle_message(client, r)
        if bytes(heard["channel"]).endswith(REMOTE) and isinstance(heard["data"], bytes):
            try:
                heard["data"] = only_ping(heard["data"])
            except MalformedMessage as exc:
                log.warning("broadcast=refused reason=%s", exc)
                heard["data"] = b""
        return heard

    def _brpop_start(self, timeout: float | None = None) -> None:
        """Ask to be woken by the next message, and then for it: both are sent together, so there is one way back.

        Moving a queue's last message to where it is wakes and loses nothing. Only one queue can be waited for; others
        are looked at each time the waiting ends.
        """
        queues = self.active_queues
        self._is_waiting = set(queues) <= set(QUEUES)
        if not self._is_waiting:
            super()._brpop_start(timeout)
        elif queues:
            first, *others = self._queue_cycle.consume(len(QUEUES))
            self._next_tag = os.urandom(16).hex()
            keys = (self.unacked_key, self.unacked_index_key, first, *others)
            wait = ("BLMOVE", first, first, "RIGHT", "RIGHT", timeout or self.brpop_timeout or 0)
            take = ("EVAL", _TAKE, len(keys), *keys, self._next_tag, LARGEST, ENTRY_KEPT)
            self._in_poll = connection = self.client.connection
            self._brpop_sent_at = time.monotonic()
            connection.send_packed_command(connection.pack_commands((wait, take)))

    def _brpop_read(self, **options: Any) -> bool:
        """Hear that a message came, and deliver the one that was taken out of the queues. Raises Empty."""
        if not self._is_waiting:
            return bool(super()._brpop_read(**options))
        connection = self.client.connection
        try:
            if self._closing:  # kombu would wait for the answer, up to a second
                raise Empty
            self.client.parse_response(connection, "BLMOVE", **options)
            found = self.client.parse_response(connection, "EVAL")
        except (Empty, ResponseError, *self.connection_errors) as exc:
            connection.disconnect()  # there may be another answer on the way; the next turn connects again
            store.counted(exc)
            _unheard.add(self._next_tag)
            if self._closing:  # there may be no other turn
                self.restore_unheard()
            raise
        finally:
            self._in_poll = None
            self._flush_brpop_reauth()
        if not found:
            raise Empty
        queue = found[0].decode()
        self._queue_cycle.rotate(queue)
        self.deliver(found[1], queue, self._next_tag, found[2])
        return True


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
            "priority_steps": [0],  # one key a queue instead of four
            "socket_timeout": 2,  # a frozen broker is noticed
            "socket_connect_timeout": 2,
            "socket_keepalive": True,
            # With connections half open the suite goes on after 12 s; with 5 s here and 5 s above it was 24 s.
            "health_check_interval": 2,
            **finding,
        },
        "task_queues": _QUEUES,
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
