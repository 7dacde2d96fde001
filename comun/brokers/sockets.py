"""Make redis-py, py-amqp and kombu open their connections to other systems with `comun.network`.

None of them takes a socket. Each would give every address of a name the whole timeout, and DNS no limit. The clients of
the suite's own store and broker stay as they are: a slow lookup must delay them, and not fail them.
"""

import socket
from functools import lru_cache
from typing import Any, cast

import redis
from kombu.connection import Connection
from kombu.transport import pyamqp
from kombu.transport import redis as kombu_redis
from redis.sentinel import SentinelConnectionPool

from comun import network


def race_addresses(pool: redis.ConnectionPool) -> None:
    """Change the connections that a pool makes from now on, and those to its sentinels. It needs a connect timeout."""
    if issubclass(pool.connection_class, redis.Connection):  # a Unix socket has no addresses
        pool.connection_class = _add_racing(pool.connection_class)
    if isinstance(pool, SentinelConnectionPool):
        for sentinel in pool.sentinel_manager.sentinels:
            race_addresses(sentinel.connection_pool)


class _RedisConnection(redis.Connection):
    def _connect(self) -> socket.socket:
        sock = network.connect(self.host, self.port, cast("float", self.socket_connect_timeout))
        try:
            sock.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            if self.socket_keepalive:
                sock.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
                for option, value in self.socket_keepalive_options.items():
                    sock.setsockopt(socket.IPPROTO_TCP, option, value)
        except BaseException:
            sock.close()
            raise
        sock.settimeout(self.socket_timeout)
        return sock


@lru_cache
def _add_racing(base: type[redis.Connection]) -> type[redis.Connection]:
    """Put `_RedisConnection` below a class's own steps, so that TLS still wraps the socket that it opens."""
    if base is redis.Connection:
        return _RedisConnection
    return type(base.__name__, (base, _RedisConnection), {})


class _RedisChannel(kombu_redis.Channel):
    def _get_pool(self, asynchronous: bool = False) -> redis.ConnectionPool:
        pool: redis.ConnectionPool = super()._get_pool(asynchronous)
        race_addresses(pool)
        return pool


class _SentinelChannel(_RedisChannel, kombu_redis.SentinelChannel):
    pass


class _AmqpConnection(pyamqp.Connection):
    def Transport(self, *args: Any, **options: Any) -> Any:
        transport = super().Transport(*args, **options)

        def connect(host: str, port: int, timeout: float) -> None:
            transport.sock = network.connect(host, port, timeout)

        transport._connect = connect
        return transport


class _RedisTransport(kombu_redis.Transport):
    Channel = _RedisChannel


class _SentinelTransport(kombu_redis.SentinelTransport):
    Channel = _SentinelChannel


class _AmqpTransport(pyamqp.Transport):
    Connection = _AmqpConnection


class _AmqpsTransport(pyamqp.SSLTransport):
    Connection = _AmqpConnection


_TRANSPORTS = {
    kombu_redis.Transport: _RedisTransport,
    kombu_redis.SentinelTransport: _SentinelTransport,
    pyamqp.Transport: _AmqpTransport,
    pyamqp.SSLTransport: _AmqpsTransport,
}


class RacingConnection(Connection):
    """A kombu connection whose Redis or RabbitMQ transport uses `comun.network`. Other transports are kombu's own."""

    def get_transport_cls(self) -> Any:
        transport = super().get_transport_cls()
        return _TRANSPORTS.get(transport, transport)
