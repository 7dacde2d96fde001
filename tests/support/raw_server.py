"""An HTTP server that sends exactly the bytes that a test gives it."""

import time
from collections.abc import Callable, Iterator
from contextlib import contextmanager
from email.message import Message
from typing import NamedTuple

from tests.support.stub import Handler, Stub, serving


class Received(NamedTuple):
    method: str
    path: str
    headers: Message
    body: bytes
    idle: float | None  # seconds since the last response on its connection


def response(body: bytes = b"", *headers: str, status: int = 200) -> bytes:
    return "\r\n".join([f"HTTP/1.1 {status} X", f"Content-Length: {len(body)}", *headers, "", ""]).encode() + body


@contextmanager
def answering(reply: bytes | Callable[[Received], bytes], *, close: bool = False) -> Iterator[Stub]:
    """Serve until the block ends; an empty reply closes the connection. The stub's `received` lists the requests."""
    received = []

    class Raw(Handler):
        answered = None

        def do_GET(self) -> None:
            idle = None if self.answered is None else time.monotonic() - self.answered
            body = self.rfile.read(int(self.headers.get("Content-Length", 0)))
            received.append(request := Received(self.command, self.path, self.headers, body, idle))
            raw = reply(request) if callable(reply) else reply
            self.wfile.write(raw)
            self.answered = time.monotonic()
            self.close_connection = close or not raw

        do_HEAD = do_POST = do_PUT = do_PATCH = do_DELETE = do_CONNECT = do_GET

    with serving("ok", Raw) as stub:
        stub.received = received
        yield stub
