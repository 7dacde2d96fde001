"""The API assembled as `monitor/app.py` does it, over a fake store, and an in-process ASGI client."""

import asyncio
import threading
from collections.abc import Sequence
from typing import Any, NamedTuple
from unittest.mock import Mock

from comun.access import make_guard
from comun.clock import Clock
from comun.config.settings import Settings
from comun.middleware import protect
from monitor.intake import Intake
from monitor.serving.asgi import make_asgi_app
from monitor.serving.shortcut import LateBound
from monitor.web import create_app


class Answer(NamedTuple):
    status: int
    headers: list[tuple[bytes, bytes]]
    body: bytes


def scope_of(**changed: Any) -> dict[str, Any]:
    """Return the ASGI scope of a plain `GET /status` from this machine, with changes."""
    scope = {"type": "http", "http_version": "1.1", "method": "GET", "path": "/status", "query_string": b""}
    return scope | {"headers": [], "client": ("127.0.0.1", 4), "server": ("127.0.0.1", 5000), **changed}


async def call(asgi: Any, incoming: Sequence[dict[str, Any]] = (), **changed: Any) -> Answer:
    """Send one request; after the `incoming` messages the client stays connected."""
    messages: asyncio.Queue[dict[str, Any]] = asyncio.Queue()
    for message in incoming:
        messages.put_nowait(message)
    sent = []

    async def send(message: dict[str, Any]) -> None:
        sent.append(message)

    await asgi(scope_of(**changed), messages.get, send)
    return Answer(sent[0]["status"], sent[0]["headers"], b"".join(message["body"] for message in sent[1:]))


class Served:
    """The application and its ASGI entry point; a check is accepted, or raises `outcome`."""

    def __init__(self, token: str = "", create: Any = create_app) -> None:
        self.outcome: Exception | None = None
        self.ways: list[str] = []  # of each check: "shortcut" or "flask"
        self._clock = Clock()
        self.intake = Intake(Settings(), Mock(clock=self), Mock(add=Mock(return_value=1)), Mock())
        self.app: Any = create(intake=self.intake, outbox=Mock(), results=Mock())
        self.refusal = make_guard(token=token, allow_public=False)
        protect(self.app, refusal=self.refusal, beat=Mock())
        self.server = make_asgi_app(LateBound(lambda: self.app), accept=self.intake.accept_async, beat=Mock())

    def take(self, count: int) -> range:
        """Stand in for the clock, which every check reads first."""
        self.ways.append("flask" if threading.current_thread().name == "wsgi" else "shortcut")
        if self.outcome:
            raise self.outcome
        return self._clock.take(count)

    def get(self, **changed: Any) -> Answer:
        return asyncio.run(call(self.server, **changed))
