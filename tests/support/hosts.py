"""Simulate two hosts with network namespaces joined by a veth pair; the test runs in one of them."""

import ctypes
import os
import subprocess
from collections.abc import Iterator
from contextlib import contextmanager
from dataclasses import dataclass

from experimento.faults.inject.sandbox import build_host_prefix
from tests.support.waiting import missing

HERE, THERE = "10.0.0.1", "10.0.0.2"
_CABLE = "cable"
_CLONE_NEWNET = 0x4000_0000


@dataclass(frozen=True)
class OtherHost:
    """The host at the other end of the link."""

    prefix: tuple[str, ...]  # command prefix that runs a command on this host

    @contextmanager
    def cut_off(self) -> Iterator[None]:
        """Take the link down for the duration of the block."""
        _ip("link", "set", _CABLE, "down")
        try:
            yield
        finally:
            _ip("link", "set", _CABLE, "up")


@contextmanager
def another_host(name: str) -> Iterator[OtherHost]:
    """Move this thread and its children to a namespace with the address HERE, and yield the peer host.

    Without the required privileges the test is skipped locally and fails in CI.
    """
    here, there = f"here{os.getpid()}", f"there{os.getpid()}"
    try:
        for space in (here, there):
            _ip("netns", "add", space)
    except (OSError, subprocess.CalledProcessError) as exc:
        missing(f"making another host needs root and iproute2: {getattr(exc, 'stderr', exc)}")
    try:
        _ip("link", "add", _CABLE, "netns", here, "type", "veth", "peer", "name", _CABLE, "netns", there)
        for space, address in ((here, HERE), (there, THERE)):
            _ip("-n", space, "addr", "add", f"{address}/24", "dev", _CABLE)
            for device in ("lo", _CABLE):
                _ip("-n", space, "link", "set", device, "up")
        with open("/proc/thread-self/ns/net") as before:  # noqa: PTH123 only its descriptor is used
            _enter(f"/run/netns/{here}")
            try:
                yield OtherHost(build_host_prefix(there, name))
            finally:
                _enter(f"/proc/self/fd/{before.fileno()}")
    finally:
        for space in (here, there):
            _ip("netns", "del", space)


def _enter(space: str) -> None:
    with open(space) as file:  # noqa: PTH123 likewise
        if ctypes.CDLL(None, use_errno=True).setns(file.fileno(), _CLONE_NEWNET):
            raise OSError(ctypes.get_errno(), "setns")


def _ip(*words: str) -> None:
    subprocess.run(["ip", *words], check=True, capture_output=True, text=True)
