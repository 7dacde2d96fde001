"""Run a Lua script over dedicated connections, because redis-py's pool costs more than the round trip."""

import hashlib
import os
from typing import Any

import redis
from hiredis import pack_command
from redis.exceptions import NoScriptError


class Script:
    """A thread-safe Lua script that uses a client's address and timeouts (decision 0033)."""

    def __init__(self, client: redis.Redis, text: str) -> None:
        self._pool = client.connection_pool
        self._text = text
        self._digest = hashlib.sha1(text.encode(), usedforsecurity=False).hexdigest()
        self._idle: list[Any] = []  # connections
        self._pid = os.getpid()

    def __call__(self, *args: str | bytes | int) -> Any:
        """Run the script with `args` as ARGV and return its reply. Raises redis.RedisError.

        If an idle connection fails, the call is retried on a new one. The script may have run even if this raises.
        """
        if self._pid != os.getpid():  # a forked child must not use its parent's connections
            self._idle = []
            self._pid = os.getpid()
        try:
            return self._run(self._idle.pop(), args)
        except IndexError, redis.ConnectionError, redis.TimeoutError:
            pass  # no idle connection, or the broker closed it
        return self._run(self._pool.connection_class(**self._pool.connection_kwargs), args)

    def close(self) -> None:
        """Close the idle connections."""
        while self._idle:
            self._idle.pop().disconnect()

    def _run(self, connection: Any, args: tuple[str | bytes | int, ...]) -> Any:
        """Reuse a connection only after reading its reply, or the next caller would receive that reply."""
        try:
            try:
                command: Any = ("EVALSHA", self._digest, 0, *args)
                connection.send_packed_command([pack_command(command)], check_health=False)
                answer = connection.read_response()
            except NoScriptError:
                connection.send_command(b"EVAL", self._text, 0, *args)
                answer = connection.read_response()
        except BaseException as exc:
            if isinstance(exc, redis.ResponseError) and not isinstance(exc, redis.ReadOnlyError):
                # An error reply leaves the connection usable. READONLY is the exception: a failover may move the
                # address.
                self._idle.append(connection)
            else:
                connection.disconnect()
            raise
        self._idle.append(connection)
        return answer
