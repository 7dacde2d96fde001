"""The socket on which systemd waits for a service of `Type=notify`."""

import socket
import uuid
from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path


class NotifySocket:
    """`address` is the value for NOTIFY_SOCKET."""

    def __init__(self, receiver: socket.socket, address: str) -> None:
        self._receiver = receiver
        self.address = address

    def read_messages(self) -> list[bytes]:
        """Return the datagrams that have arrived since the last call."""
        messages = []
        while True:
            try:
                messages.append(self._receiver.recv(4096, socket.MSG_DONTWAIT))
            except BlockingIOError:
                return messages


@contextmanager
def listening_as_systemd(path: Path | None = None) -> Iterator[NotifySocket]:
    """Listen at `path`, or else at an abstract address."""
    name = uuid.uuid4().hex
    with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as receiver:
        receiver.bind(str(path) if path else f"\0{name}")
        yield NotifySocket(receiver, str(path) if path else f"@{name}")
