"""Report as unseen what is sent on an outbound socket that no watched library is driving."""

from __future__ import annotations

import os
from collections.abc import Callable
from typing import Any

from celery_accounting.effects.processes import describe_start
from celery_accounting.effects.record import EffectKind
from celery_accounting.effects.recorder import (
    RECORDER,
    Intent,
    describe_unseen,
    guard,
    is_driven,
    locate,
    make_unseen,
    replace,
    watch_before,
)
from celery_accounting.effects.targets import generalise_path, mask

# A module → its class of sockets, and the methods that send. eventlet's sockets call these.
CLASSES = {
    "socket": ("socket", "send sendall sendmsg sendfile"),
    "ssl": ("SSLSocket", "send write"),
    "gevent._socket3": ("socket", "send sendall sendmsg"),
    "gevent.ssl": ("SSLSocket", "send write"),
    "OpenSSL.SSL": ("Connection", "send sendall write"),
}
_DNS_PORT = 53
_CACHE_READS = ("get", "get_many", "has_key", "close")

_outbound: dict[int, tuple[int, Any]] = {}  # by descriptor: the inode, since numbers are reused, and the peer


def watch(module: Any) -> None:
    name, methods = CLASSES[module.__name__]
    for method in methods.split():
        if hasattr(getattr(module, name), method):
            watch_before(getattr(module, name), method, _on_send)


def watch_uvloop(module: Any) -> None:
    """Its sockets are written in C, so each connection counts for as long as it is open."""
    for method in ("create_connection", "create_unix_connection", "create_datagram_endpoint"):
        replace(module.Loop, method, _connect_with_uvloop)
    for method in ("subprocess_exec", "subprocess_shell"):
        watch_before(module.Loop, method, lambda _loop, _protocol, *command, **_options: describe_start(*command))


def add_outbound(connection: Any, address: Any) -> None:
    if (descriptor := connection.fileno()) >= 0:
        _outbound[descriptor] = (_read_inode(descriptor), address)


def _on_send(connection: Any, *_args: Any, **_kwargs: Any) -> Intent | None:
    if is_driven.get() or not _outbound or (descriptor := connection.fileno()) < 0:
        return None
    inode = _read_inode(descriptor)
    known_inode, address = _outbound.get(descriptor, (None, None))
    if known_inode != inode:  # an accepted socket, or a duplicate of an outbound one
        address = next((peer for other, peer in list(_outbound.values()) if other == inode and inode), None)
    return _describe(address)


def _on_send_to(_connection: Any, address: Any) -> Intent | None:
    return None if is_driven.get() else _describe(address)


AUDITED: dict[str, Callable[..., Any]] = {
    "socket.connect": add_outbound,
    "socket.sendto": _on_send_to,
    "socket.sendmsg": _on_send_to,
}


def _describe(address: Any) -> Intent | None:
    if address is None or (isinstance(address, tuple) and address[1:2] == (_DNS_PORT,)):
        return None
    origin = locate()
    if origin.is_private or origin.is_watched or origin.is_callback or origin.cache_method in _CACHE_READS:
        return None
    return describe_unseen(EffectKind.CONNECTION, _name_peer(address), origin)


def _name_peer(address: Any) -> str:
    if isinstance(address, tuple):
        return mask(":".join(map(str, address[:2])))
    return generalise_path(os.fsdecode(address), ()) if isinstance(address, (str, bytes)) else "*"


def _read_inode(descriptor: int) -> int:
    try:
        return os.fstat(descriptor).st_ino
    except OSError:  # on Windows a socket is no file
        return 0


async def _connect_with_uvloop(connect: Callable[..., Any], /, *args: Any, **kwargs: Any) -> Any:
    transport, protocol = await connect(*args, **kwargs)
    RECORDER.record(guard(_add_transport, transport))
    return transport, protocol


def _add_transport(transport: Any) -> Intent | None:
    origin = locate()
    if is_driven.get() or origin.is_private or origin.is_watched:
        return None
    effect = make_unseen(EffectKind.CONNECTION, _name_peer(transport.get_extra_info("peername")), origin.stack)
    RECORDER.add_open_end(id(transport), effect, lambda: not transport.is_closing())
    return describe_unseen(effect.kind, effect.target, origin)
