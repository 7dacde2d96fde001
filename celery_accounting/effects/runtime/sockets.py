"""Report sends on outbound sockets as unseen, unless a watched library makes them. Break sockets for a fault."""

from __future__ import annotations

import errno
import os
import sys
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from typing import Any

from celery_accounting.effects.patching import watch_before, wrap
from celery_accounting.effects.record import EffectKind
from celery_accounting.effects.recorder import (
    RECORDER,
    Intent,
    describe_unseen,
    guard,
    in_watched_call,
    locate_call,
    make_unseen,
)
from celery_accounting.effects.runtime.coroutines import watch_loop
from celery_accounting.effects.runtime.processes import describe_start
from celery_accounting.effects.targets import generalise_path, mask

# A module → its class of sockets, and the methods that send. eventlet's sockets call these.
CLASSES = {
    "socket": ("socket", "send sendall sendmsg sendfile"),
    "ssl": ("SSLSocket", "send write"),
    "gevent._socket3": ("socket", "send sendall sendmsg"),
    "gevent.ssl": ("SSLSocket", "send write"),
    "OpenSSL.SSL": ("Connection", "send sendall write"),
}
INSTANT = 0.001  # seconds: the timeout that replaces the application's, so that nobody waits
_DNS_PORT = 53
_CACHE_READS = ("get", "get_many", "has_key", "has", "close")

_outbound: dict[int, tuple[int, Any]] = {}  # by descriptor: the inode, since numbers are reused, and the peer
_is_refusing: ContextVar[bool] = ContextVar("is_refusing", default=False)


class DeadSocket:
    """Replaces a socket that a fault has cut. What is sent is lost, and a read gets `answer` and the end, or times out.

    It reads from a real socket, so that the errors are Python's own and a client can poll it.
    """

    def __init__(self, *, answer: bytes = b"", times_out: bool = False) -> None:
        self._socket, self._peer = sys.modules["socket"].socketpair()
        if times_out:
            self._socket.settimeout(INSTANT)
        else:
            self._peer.sendall(answer)
            self._peer.close()

    def __getattr__(self, name: str) -> Any:
        return getattr(self._socket, name)

    def sendall(self, _data: object) -> None:
        """Discard the data."""

    def close(self) -> None:
        self._socket.close()
        self._peer.close()


@contextmanager
def refuse_connections() -> Iterator[None]:
    """Make the calling code find every port closed. Other threads and coroutines still connect."""
    _is_refusing.set(True)
    try:
        yield
    finally:
        _is_refusing.set(False)


def raise_if_refused(address: Any = None) -> None:
    if _is_refusing.get() and not _is_dns(address):
        raise make_refusal()


def make_refusal() -> ConnectionRefusedError:
    """Return the error of connecting to a closed port."""
    return ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED))


def watch(module: Any) -> None:
    class_name, methods = CLASSES[module.__name__]
    socket_class = getattr(module, class_name)
    for method in methods.split():
        if hasattr(socket_class, method):
            watch_before(socket_class, method, _on_send)


def watch_uvloop(module: Any) -> None:
    """Report uvloop's connections for as long as they are open, because it sends from C code."""
    watch_loop(module.Loop)
    for method in ("create_connection", "create_unix_connection", "create_datagram_endpoint"):
        wrap(module.Loop, method, _connect_with_uvloop)
    for method in ("subprocess_exec", "subprocess_shell"):
        watch_before(module.Loop, method, lambda _loop, _protocol, *command, **_options: describe_start(*command))


def add_outbound(connection: Any, address: Any) -> None:
    """Remember the peer of a socket that this process connects."""
    descriptor = connection.fileno()
    if descriptor >= 0:
        _outbound[descriptor] = (_read_inode(descriptor), address)


def _on_send(connection: Any, *_args: Any, **_kwargs: Any) -> Intent | None:
    if in_watched_call.get() or not _outbound:
        return None
    return _describe_send(_find_peer(connection.fileno()))


def _find_peer(descriptor: int) -> Any:
    """Return the peer of an outbound socket; None for a closed or an accepted socket."""
    if descriptor < 0:
        return None
    inode = _read_inode(descriptor)
    outbound_inode, peer = _outbound.get(descriptor, (None, None))
    if outbound_inode == inode:
        return peer
    # A duplicate of an outbound socket has another descriptor, but the same inode.
    for outbound_inode, peer in list(_outbound.values()):
        if inode and outbound_inode == inode:
            return peer
    return None


def _on_send_to(_connection: Any, address: Any) -> Intent | None:
    return None if in_watched_call.get() else _describe_send(address)


AUDITED: dict[str, Callable[..., Any]] = {
    "socket.connect": add_outbound,
    "socket.sendto": _on_send_to,
    "socket.sendmsg": _on_send_to,
}


def _describe_send(address: Any) -> Intent | None:
    """Report a send to an address as unseen, unless it is only a read or is recorded elsewhere."""
    if address is None or _is_dns(address):
        return None
    origin = locate_call()
    if origin.is_private or origin.is_watched or origin.is_callback or origin.cache_method in _CACHE_READS:
        return None
    return describe_unseen(EffectKind.CONNECTION, _name_peer(address), origin)


def _is_dns(address: Any) -> bool:
    return isinstance(address, tuple) and address[1:2] == (_DNS_PORT,)


def _name_peer(address: Any) -> str:
    """Return `host:port`, or the masked path of a Unix socket."""
    if isinstance(address, tuple):
        return mask(":".join(map(str, address[:2])))
    if isinstance(address, (str, bytes)):
        return generalise_path(os.fsdecode(address), files=())
    return "*"


def _read_inode(descriptor: int) -> int:
    try:
        return os.fstat(descriptor).st_ino
    except OSError:  # on Windows a socket is no file
        return 0


async def _connect_with_uvloop(connect: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    raise_if_refused()  # uvloop has no audit event
    transport, protocol = await connect(*args, **kwargs)
    RECORDER.record(guard(_add_transport, transport))
    return transport, protocol


def _add_transport(transport: Any) -> Intent | None:
    """Report a new uvloop connection as unseen, now and until it closes."""
    origin = locate_call()
    if in_watched_call.get() or origin.is_private or origin.is_watched:
        return None
    peer = _name_peer(transport.get_extra_info("peername"))
    effect = origin.locate(make_unseen(EffectKind.CONNECTION, peer))
    RECORDER.add_blind_spot(id(transport), effect, lambda: not transport.is_closing())
    return describe_unseen(effect.kind, effect.target, origin)
