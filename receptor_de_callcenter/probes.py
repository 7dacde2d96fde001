"""The probes of each kind of target: simulated, TCP, Redis and Python function. HTTP is in `http_probe`."""

import asyncio
import errno
import importlib
import socket
import sys
import time
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any
from urllib.parse import urlsplit

import redis

from comun.causes import SIMULATED, Cause, Code
from comun.config.receptor_model import Model
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.installation import WORK_DIR
from comun.messages import Status
from comun.reasons import DURING_LOOKUP
from comun.store import refusal
from receptor_de_callcenter.availability import behave
from receptor_de_callcenter.event_loop import MOST_PROBES, DaemonThreads
from receptor_de_callcenter.failures import Failure, chain, network_cause, summarize, timeout_cause

MALFORMED = Cause(Code.PROTOCOL, "malformed")  # the simulated option of that name
_NO_DESCRIPTORS = (errno.EMFILE, errno.ENFILE)
_threads = DaemonThreads()


class Probe:
    """The probe of one target. The caller limits its duration by cancelling `run`."""

    host = ""  # the target's host name, if it has one

    async def run(self, check_id: str) -> Failure | None:
        """Return None if the target is available. An exception counts as a failure of the receptor itself."""
        raise NotImplementedError


class SimulatedProbe(Probe):
    """A simulated model with a latency. `since` is the start of its schedule, in epoch seconds."""

    def __init__(self, model: Model, since: float) -> None:
        self._model = model
        self._since = since

    async def run(self, check_id: str) -> Failure | None:
        status, seconds = behave(self._model, check_id, time.time(), self._since)
        await asyncio.sleep(min(seconds, 3_600))  # a hang is infinite
        cause = simulated_cause(status)
        return Failure(cause) if cause else None


def simulated_cause(status: Status | None) -> Cause | None:
    """Return the cause for a model's answer, which is None if it is malformed."""
    return MALFORMED if status is None else None if status is Status.AVAILABLE else SIMULATED


class TcpProbe(Probe):
    """Available if any address of the host accepts a connection."""

    def __init__(self, url: str) -> None:
        parts = urlsplit(url)
        self.host, self._port = parts.hostname or "", parts.port or 0

    async def run(self, check_id: str) -> Failure | None:
        loop = asyncio.get_running_loop()
        try:
            addresses = await loop.getaddrinfo(self.host, self._port, type=socket.SOCK_STREAM)
        except (OSError, UnicodeError) as exc:  # UnicodeError: a label of the name is empty or too long
            return Failure(network_cause(exc, self.host) or Cause(Code.DNS, self.host), exc)
        except asyncio.CancelledError as exc:
            exc.add_note(DURING_LOOKUP)
            raise
        failures = []
        for family, kind, protocol, _name, address in addresses:
            try:
                with socket.socket(family, kind, protocol) as sock:
                    sock.setblocking(False)
                    await loop.sock_connect(sock, address)
            except OSError as exc:
                failures.append(Failure(network_cause(exc, self.host) or Cause(Code.CONNECTION), exc))
            else:
                return None
        # A refusal says more about the service than an address family that this machine cannot reach.
        return min(failures, key=lambda failure: failure.cause.code is not Code.REFUSED)


class BlockingProbe(Probe):
    """A probe that makes a blocking call in a thread.

    Python cannot kill a thread, so one that outlives the timeout is abandoned. While `most_stuck` such threads are
    running, every check times out without a call.
    """

    def __init__(self, most_stuck: int) -> None:
        self._most_stuck = most_stuck
        self._stuck: set[Future[Failure | None]] = set()

    def call(self, check_id: str) -> Failure | None:
        raise NotImplementedError

    async def run(self, check_id: str) -> Failure | None:
        if len(self._stuck) >= self._most_stuck:
            return Failure(Cause(Code.TIMEOUT, f"{len(self._stuck)} stuck threads"))
        future = _threads.submit(self.call, check_id)
        try:
            return await asyncio.wrap_future(future)
        except asyncio.CancelledError:
            self._stuck.add(future)
            future.add_done_callback(self._stuck.discard)
            raise


class RedisProbe(BlockingProbe):
    """Available if the server answers PING."""

    def __init__(self, url: str, timeout: float, most_stuck: int) -> None:
        super().__init__(most_stuck)
        self.host, self._timeout = urlsplit(url).hostname or "", timeout
        self._client = redis.Redis.from_url(
            url, socket_timeout=timeout, socket_connect_timeout=timeout, max_connections=MOST_PROBES
        )

    def call(self, check_id: str) -> Failure | None:
        try:
            return None if self._client.ping() else Failure(Cause(Code.PROTOCOL, "PING"))
        except redis.TimeoutError as exc:
            return Failure(timeout_cause(exc, self.host, self._timeout), exc)
        except redis.ResponseError as exc:
            return Failure(Cause(Code.STATUS, f"Redis {refusal(exc) or 'ERR'}"), exc)
        except (redis.AuthenticationError, redis.BusyLoadingError) as exc:  # error replies, despite their base class
            return Failure(Cause(Code.STATUS, f"Redis {type(exc).__name__}"), exc)
        except redis.ConnectionError as exc:
            return Failure(network_cause(exc, self.host) or Cause(Code.CONNECTION, "EOF"), exc)
        except Exception as exc:  # noqa: BLE001 redis-py raises all kinds of errors for another protocol's replies
            return Failure(network_cause(exc, self.host) or Cause(Code.PROTOCOL, "≠ Redis"), exc)


class FunctionProbe(BlockingProbe):
    """Available if a function returns True for the check's id."""

    def __init__(self, function: Callable[[str], object], most_stuck: int) -> None:
        super().__init__(most_stuck)
        self._function = function

    def call(self, check_id: str) -> Failure | None:
        try:
            result = self._function(check_id)
        except TimeoutError as exc:
            return Failure(Cause(Code.TIMEOUT, type(exc).__name__), exc)
        except BaseException as exc:  # noqa: BLE001 every check gets an answer, even after `sys.exit()`
            # A function's EAGAIN or EADDRINUSE may be about the component, but descriptors belong to this process.
            is_ours = any(isinstance(error, OSError) and error.errno in _NO_DESCRIPTORS for error in chain(exc))
            return Failure(Cause(Code.CLIENT if is_ours else Code.EXCEPTION, summarize(exc)), exc)
        if not isinstance(result, bool):
            detail = f"{type(result).__name__} ≠ bool"
            return Failure(Cause(Code.PROTOCOL, detail), TypeError(detail))
        return None if result else Failure(Cause(Code.REPORTED))


def import_function(reference: str, setting: str) -> Callable[[str], Any]:
    """Import `package.module:function`. Raises ConfigurationError, whose message starts with `setting`."""
    module, name = reference.split(":")
    if str(WORK_DIR) not in sys.path:  # last, so that a folder of the user's cannot shadow a package
        sys.path.append(str(WORK_DIR))
    try:
        function: Callable[[str], Any] = getattr(importlib.import_module(module), name)
    except (ImportError, AttributeError) as exc:
        message = _("{setting}: no se encuentra esa función ({why})", setting=setting, why=exc)
        raise ConfigurationError(message) from exc
    if not callable(function):
        raise ConfigurationError(_("{setting}: no es una función", setting=setting))
    return function
