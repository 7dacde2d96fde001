"""A server that plays the monitored services and receives the alerts and pings, with a record of what happened."""

import json
import threading
import time
from collections import defaultdict
from collections.abc import Iterator
from contextlib import contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from typing import Any


class World(ThreadingHTTPServer):
    """`GET /NAME` answers 200, or 500 while NAME is in `broken`. `POST /alerts` is the webhook; broken, 404."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), _Handler)
        self.url = f"http://127.0.0.1:{self.server_port}"
        self.broken: set[str] = set()
        self.requests: dict[str, list[float]] = defaultdict(list)  # name → the time of each request
        self.alerts: list[dict[str, Any]] = []

    def list_alerts(self, target: str | None) -> list[str]:
        """Return the statuses alerted for a target, or with None for the monitoring itself."""
        return [alert["status"] for alert in self.alerts if alert["target"] == target]

    def describe(self, name: str, path: str = "") -> str:
        """Return the table of a target. Its timeout is long, so that a busy machine causes no failure."""
        url = f"{self.url}/{path or name}"
        return f'[[target]]\nname = "{name}"\nurl = "{url}"\ninterval = "500ms"\ntimeout = "10s"\nfailures = 2\n'

    def handle_error(self, request: Any, client_address: Any) -> None:
        """A killed receptor resets its connections."""


class _Handler(BaseHTTPRequestHandler):
    server: World

    def do_GET(self) -> None:
        self.server.requests[self.path[1:]].append(time.time())
        self._answer(500 if self.path[1:] in self.server.broken else 200)

    def do_POST(self) -> None:
        alert = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if "alerts" in self.server.broken:
            self._answer(404)
            return
        if alert not in self.server.alerts:  # a worker that is killed during a delivery repeats it exactly
            self.server.alerts.append(alert)
        self._answer(200)

    def _answer(self, status: int) -> None:
        self.send_response(status)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *args: object) -> None:
        pass


@contextmanager
def serving_world() -> Iterator[World]:
    with World() as world:
        threading.Thread(target=world.serve_forever, args=(0.05,), daemon=True).start()
        yield world
        world.shutdown()
