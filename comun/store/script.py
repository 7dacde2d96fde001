"""A Lua script in the store, over connections that it keeps: redis-py's pool costs more than the round trip."""

import hashlib
import os
from typing import Any

import redis
from hiredis import pack_command
from redis.exceptions import NoScriptError


class Script:
    """Runs one script for any thread, with the address and the patience of a client (decision 0033)."""

    def __init__(self, client: redis.Redis, text: str) -> None:
        self._pool = client.connection_pool
        self._text = text
        self._digest = hashlib.sha1(text.encode(), usedforsecurity=False).hexdigest()
        self._idle: list[Any] = []  # connections
        self._pid = os.getpid()

    def __call__(self, *args: str | bytes | int, within: float | None = None) -> Any:
        """Run it with these arguments (ARGV) and return its answer. Raises redis.RedisError.

        If a connection that was kept fails, it is tried over a new one. Not so `within` some seconds: that is
        for who may not wait, and makes no connection either. The script may have run although this raises.
        """
        if self._pid != os.getpid():  # a fork leaves its parent's connections alone
            self._idle, self._pid = [], os.getpid()
        try:
            kept = self._idle.pop()
            return self._run(kept, args, timeout=within) if within else self._run(kept, args)
        except (IndexError, redis.ConnectionError, redis.TimeoutError):
            pass  # there was none, or the broker has closed it
        if within:
            raise redis.TimeoutError
        return self._run(self._pool.connection_class(**self._pool.connection_kwargs), args)

    def close(self) -> None:
        """Close the connections that nobody uses."""
        while self._idle:
            self._idle.pop().disconnect()

    def _run(self, connection: Any, args: tuple[str | bytes | int, ...], **patience: float) -> Any:
        """Keep a connection only once its answer was read: the next caller would take a late one for its own."""
        try:
            try:
                command: Any = ("EVALSHA", self._digest, 0, *args)
                connection.send_packed_command([pack_command(command)], check_health=False)
                answer = connection.read_response(**patience)
            except NoScriptError:
                connection.send_command(b"EVAL", self._text, 0, *args)
                answer = connection.read_response(**patience)
        except BaseException as exc:
            if isinstance(exc, redis.ResponseError) and not isinstance(exc, redis.ReadOnlyError):
                self._idle.append(connection)  # a refusal is an answer; but a replica's address may lead elsewhere soon
            else:
                connection.disconnect()
            raise
        self._idle.append(connection)
        return answer
