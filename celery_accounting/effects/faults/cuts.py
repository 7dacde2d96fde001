"""Cut the connection to a database or a broker for a fault, and keep what each attempt really did.

The driver then finds the cut by itself, so its error and its later state are those of a real one.
"""

from __future__ import annotations

import _socket
import os
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager, suppress
from typing import Any, NamedTuple

from celery_accounting.effects.injection import Injection
from celery_accounting.effects.record import Effect, EffectKind
from celery_accounting.effects.recorder import Conclude, comes_from_signal, current_injection
from celery_accounting.faults import Fault

_HANG_UP_TIMEOUT = 2.0  # seconds to wait for the server to close its side
_CHUNK = 65_536  # bytes


class Attempt(NamedTuple):
    """A call that was sent to the server, and what it gave before any fault."""

    result: Any
    error: BaseException | None
    is_answer_lost: bool


class Attempts:
    """The attempts of a faulted operation. Its `conclude` receives them in place of the call's result."""

    def __init__(self) -> None:
        self.sent: list[Attempt] = []  # a refused attempt is not among them

    def send(self, call: Callable[[], Any], fault: Fault | None) -> Any:
        """Make a call unless it is refused. After a fault, the caller still has to cut the connection."""
        result = None
        if fault is not Fault.REFUSED:
            with self._keep_error(fault):
                result = call()
                self.sent.append(Attempt(result, None, bool(fault)))
        return result

    async def send_async(self, call: Callable[[], Any], fault: Fault | None) -> Any:
        result = None
        if fault is not Fault.REFUSED:
            with self._keep_error(fault):
                result = await call()
                self.sent.append(Attempt(result, None, bool(fault)))
        return result

    @contextmanager
    def _keep_error(self, fault: Fault | None) -> Iterator[None]:
        """Keep an attempt's error. An error that the server answered is lost like any other answer."""
        try:
            yield
        except BaseException as exc:
            self.sent.append(Attempt(None, exc, bool(fault)))
            if not fault or not isinstance(exc, Exception) or comes_from_signal(exc):
                raise


def get_injection(kind: EffectKind) -> Injection | None:
    """Return the fault of the watched call in progress, if the call is of this kind and a cut can cause it."""
    injection = current_injection.get()
    if not injection or injection.fault not in (Fault.REFUSED, Fault.ANSWER_LOST) or os.name == "nt":
        return None
    return injection if injection.site.partition(" ")[0] == kind.value else None


def track_attempts(injection: Injection) -> Attempts:
    """Return an operation's attempts, and make its end record follow them."""
    if not injection.true_outcome:
        injection.true_outcome = (Attempts(), None)
    attempts: Attempts = injection.true_outcome[0]
    return attempts


def conclude_attempts(conclude: Conclude, result: Any, error: BaseException | None) -> list[Effect]:
    """Return the effects of a call. After a fault, they are those of all its attempts."""
    if not isinstance(result, Attempts):
        return list(conclude(result, error))
    return [effect for attempt in result.sent for effect in conclude(attempt.result, attempt.error)]


def find_descriptor(stream: Any) -> int | None:
    """Return the descriptor of a socket or of an asyncio stream; None if it is closed or only imitates one."""
    if hasattr(stream, "get_extra_info"):
        stream = stream.get_extra_info("socket")
    if not hasattr(stream, "getpeername"):
        return None
    descriptor: int = stream.fileno()
    return descriptor if descriptor >= 0 else None


def cut(descriptor: int | None) -> None:
    """End a connection, and leave its descriptor for the driver to close.

    Waiting for the server to hang up gives it time to release the connection's locks before any retry.
    """
    if descriptor is None:
        return
    with suppress(OSError), closing(_socket.socket(fileno=os.dup(descriptor))) as connection:
        connection.shutdown(_socket.SHUT_WR)
        connection.settimeout(_HANG_UP_TIMEOUT)
        try:
            while connection.recv(_CHUNK):  # a farewell would not cross a real cut
                pass
        finally:
            connection.shutdown(_socket.SHUT_RD)


@contextmanager
def discard_sends(descriptor: int) -> Iterator[None]:
    """Let short sends on a cut connection succeed, so that the driver notices only when it reads the answer."""
    near_end, far_end = _socket.socketpair()
    with closing(near_end), closing(far_end):
        far_end.shutdown(_socket.SHUT_WR)
        os.dup2(near_end.fileno(), descriptor, inheritable=False)
        yield
