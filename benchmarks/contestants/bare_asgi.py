"""Upper bound for the HTTP server: a bare ASGI application that returns a constant response."""

import json
from typing import Any

from benchmarks.contestants import Running, served
from benchmarks.stand import Stand, free_port
from comun.messages import Hop

BODY = json.dumps({"status": Hop.REQUESTED.message()}).encode()
HEADERS = [(b"content-type", b"application/json"), (b"content-length", b"%d" % len(BODY))]


async def app(_scope: Any, _receive: Any, send: Any) -> None:
    await send({"type": "http.response.start", "status": 200, "headers": HEADERS})
    await send({"type": "http.response.body", "body": BODY})


def start(stand: Stand) -> Running:
    """Start the server alone."""
    port = free_port()
    stand.spawn("api", *served(f"{__name__}:app", port, wsgi=False))
    return Running(port, None, stand.processes)
