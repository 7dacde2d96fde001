"""Traces on their way to a collector."""

import json
import socket
import threading
import time
from collections.abc import Iterator
from http.server import BaseHTTPRequestHandler, HTTPServer

import pytest

from comun.checks import Check
from comun.ids import new_id
from comun.messages import Status
from observatorio.watch.telemetry import MAX_QUEUED_BATCHES, make_tracer
from tests.support.waiting import wait_until


class Collector(HTTPServer):
    """Keeps what it is sent."""

    def __init__(self) -> None:
        super().__init__(("127.0.0.1", 0), Receive)
        self.traces: dict[str, int] = {}

    @property
    def url(self) -> str:
        return f"http://127.0.0.1:{self.server_port}"


class Receive(BaseHTTPRequestHandler):
    server: Collector

    def do_POST(self) -> None:
        message = json.loads(self.rfile.read(int(self.headers["Content-Length"])))
        if self.path == "/v1/traces" and self.headers["Content-Type"] == "application/json":
            for resource in message["resourceSpans"]:
                for span in resource["scopeSpans"][0]["spans"]:
                    self.server.traces[span["traceId"]] = self.server.traces.get(span["traceId"], 0) + 1
        self.send_response(200)
        self.end_headers()

    def log_message(self, *args: object) -> None:
        """Say nothing."""


@pytest.fixture
def collector() -> Iterator[Collector]:
    server = Collector()
    threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
    yield server
    server.shutdown()
    server.server_close()


def make_checks(count: int) -> list[Check]:
    first = time.time_ns() // 1_000
    return [Check(new_id(first, place), Status.AVAILABLE, tuple(range(first, first + 5))) for place in range(count)]


def test_each_check_becomes_one_trace_of_five_spans(collector: Collector) -> None:
    trace, checks = make_tracer(f"{collector.url}/"), make_checks(20)
    trace(checks[:15])
    trace([])
    trace(checks[15:])
    wait_until(lambda: len(collector.traces) == 20, 10)
    assert collector.traces == {check.id.replace("-", ""): 5 for check in checks}


def test_a_collector_that_hangs_never_holds_up_a_check(caplog) -> None:
    with socket.create_server(("127.0.0.1", 0)) as server:
        server.settimeout(60)
        trace = make_tracer(f"http://127.0.0.1:{server.getsockname()[1]}")
        trace(make_checks(1))
        connection, _address = server.accept()  # the exporter now waits for an answer that never comes
        with connection:
            for _ in range(3 * MAX_QUEUED_BATCHES):  # more than its queue holds
                trace(make_checks(1))
            # Every call returned while the first export was still waiting: the exporter has not closed it.
            connection.setblocking(False)
            with pytest.raises(BlockingIOError):
                while connection.recv(65_536):
                    pass
    # The exporter gives up on every queued batch. Wait for that, or it would log into the next test.
    wait_until(lambda: caplog.text.count("traces=lost") == 1 + MAX_QUEUED_BATCHES, 60)
