"""The one way to resolve a name and open a TCP connection to another system.

A name's addresses are raced, as in curl and browsers (RFC 8305), so a silent one costs only ATTEMPT_DELAY. aiohttp runs
the same race itself, on the addresses of `look_up`. `comun/brokers/sockets.py` gives these sockets to redis-py and
py-amqp, and `comun/tls.py` builds the TLS contexts.
"""

import asyncio
import errno
import ipaddress
import os
import socket
import time
from contextlib import suppress
from functools import cache, partial

from aiohappyeyeballs import AddrInfoType, start_connection

from comun.reasons import DURING_LOOKUP, LookupTimeout, is_refusal
from comun.threads import DaemonThreads

ATTEMPT_DELAY = 0.25  # seconds for which an address is tried before the next one joins it
_TIMED_OUT = "timed out"  # a socket's own words; asyncio's error has none

_threads = DaemonThreads()


async def look_up(host: str, port: int) -> list[AddrInfoType]:
    """Return a host's addresses, the preferred one first. Raises OSError; the caller sets the timeout."""
    if _is_numeric(host):
        return _resolve(host, port)
    try:
        return await asyncio.wrap_future(_threads.submit(_resolve, host, port))
    except asyncio.CancelledError as exc:
        exc.add_note(DURING_LOOKUP)
        raise


async def open_socket(host: str, port: int) -> socket.socket:
    """Return a non-blocking socket to the first address that accepts. Raises OSError; the caller sets the timeout."""
    return await _race(await look_up(host, port))


def connect(host: str, port: int, timeout: float) -> socket.socket:
    """Return a blocking socket to the first address that accepts. Raises OSError.

    `timeout` (seconds) bounds the lookup and the race together, and then each operation on the socket.
    """
    deadline = time.monotonic() + timeout
    addresses = _look_up_within(host, port, timeout)
    seconds_left = deadline - time.monotonic()
    if seconds_left <= 0:
        raise TimeoutError(_TIMED_OUT)
    sock = _connect_within(addresses, seconds_left)
    sock.settimeout(timeout)
    return sock


def _look_up_within(host: str, port: int, timeout: float) -> list[AddrInfoType]:
    if _is_numeric(host):
        return _resolve(host, port)
    try:
        return _threads.submit(_resolve, host, port).result(timeout)
    except TimeoutError:
        raise LookupTimeout(timeout) from None


def _resolve(host: str, port: int) -> list[AddrInfoType]:
    """As in browsers, `localhost` and its subdomains have both loopback addresses (RFC 6761).

    The system's resolver may know neither, and omits ::1 on a machine that has no other IPv6 address.
    """
    if not f".{host}".rstrip(".").endswith(".localhost"):
        return _ask_resolver(host, port)
    addresses = []
    with suppress(socket.gaierror):
        addresses = _ask_resolver(host, port)
    known = {socket_address[0] for *_kinds, socket_address in addresses}
    for family, loopback in _list_loopbacks():
        if loopback not in known:
            addresses.append((family, socket.SOCK_STREAM, socket.IPPROTO_TCP, "", (loopback, port)))
    return addresses


def _ask_resolver(host: str, port: int) -> list[AddrInfoType]:
    # AI_ADDRCONFIG leaves out a family of which this machine has no address. It would also refuse a literal ::1.
    flags = socket.AI_NUMERICHOST if _is_numeric(host) else socket.AI_ADDRCONFIG
    try:
        return list(socket.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=flags))
    except UnicodeError:
        raise socket.gaierror(socket.EAI_NONAME, "a label of the name is empty or too long") from None


def _is_numeric(host: str) -> bool:
    try:
        ipaddress.ip_address(host)
    except ValueError:
        return False
    return True


@cache
def _list_loopbacks() -> list[tuple[socket.AddressFamily, str]]:
    loopbacks = [(socket.AF_INET, "127.0.0.1")]
    with suppress(OSError), socket.socket(socket.AF_INET6) as sock:
        sock.bind(("::1", 0))
        loopbacks.append((socket.AF_INET6, "::1"))
    return loopbacks


def _connect_to(address: AddrInfoType, timeout: float) -> socket.socket:
    family, kind, protocol, _name, socket_address = address
    sock = socket.socket(family, kind, protocol)
    try:
        sock.settimeout(timeout)
        sock.connect(socket_address)
    except BaseException:
        sock.close()
        raise
    return sock


def _connect_within(addresses: list[AddrInfoType], timeout: float) -> socket.socket:
    if len(addresses) == 1:  # the usual case needs no event loop
        return _connect_to(addresses[0], timeout)
    # Windows' default loop would tie the socket to its completion port.
    run = partial(asyncio.run, _race_within(addresses, timeout), loop_factory=asyncio.SelectorEventLoop)
    return _threads.submit(run).result() if _has_running_loop() else run()


def _has_running_loop() -> bool:
    try:
        asyncio.get_running_loop()
    except RuntimeError:
        return False
    return True


async def _race_within(addresses: list[AddrInfoType], timeout: float) -> socket.socket:
    try:
        return await asyncio.wait_for(_race(addresses), timeout)
    except TimeoutError:
        raise TimeoutError(_TIMED_OUT) from None


async def _race(addresses: list[AddrInfoType]) -> socket.socket:
    try:
        return await start_connection(addresses, happy_eyeballs_delay=ATTEMPT_DELAY)
    except OSError as exc:
        if is_refusal(exc):  # it says more about the service than a family that this machine cannot reach
            raise ConnectionRefusedError(errno.ECONNREFUSED, os.strerror(errno.ECONNREFUSED)) from None
        raise
