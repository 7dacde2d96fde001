"""Three replicas behind a gateway with failover and voting, and a ping/echo monitor. Needs only the standard library.

    python replicas.py start [SERVICE...]   start services in the background; by default, all of them
    python replicas.py stop [SERVICE...]    crash them
    python replicas.py corrupt SERVICE...   make replicas compute wrong answers
    python replicas.py repair SERVICE...    make them right again
    python replicas.py verify SERVICE...    exit with 1 unless each replica gives a right answer

The services listen on PORT (5200) and the next four ports. PERIOD (seconds) and THRESHOLD configure the monitor.
LATE_EVERY=6 gives it a flaw: it reports every sixth failure of a replica 6 seconds late.
Each replica also sends a heartbeat every 0.1 seconds, to the UDP port with the number of its own port.
"""

import json
import os
import socket
import socketserver
import subprocess
import sys
import threading
import time
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, as_completed
from contextlib import suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler
from pathlib import Path
from typing import Any
from urllib.parse import parse_qs, urlsplit

FOLDER = Path(__file__).resolve().parent
REPLICAS = ("replica-1", "replica-2", "replica-3")
SERVICES = (*REPLICAS, "gateway", "monitor")  # in start order
PORT = int(os.environ.get("PORT") or 5200)
PORTS = {name: PORT + number for number, name in enumerate(("gateway", "monitor", *REPLICAS))}
PERIOD = float(os.environ.get("PERIOD") or 0.5)  # seconds between two pings of a replica
THRESHOLD = int(os.environ.get("THRESHOLD") or 2)  # consecutive failed pings that mark a replica as down
LATE_EVERY = int(os.environ.get("LATE_EVERY") or 0)  # one failure in this many is reported late; 0 for none
LATE_BY = 6.0  # seconds
HEARTBEAT_PERIOD = 0.1  # seconds

Reply = tuple[int, dict[str, Any]]  # an HTTP status and a JSON body


def call(service: str, path: str, timeout: float = 1.0, method: str = "GET") -> dict[str, Any] | None:
    """Return a service's JSON answer, or None if it fails."""
    connection = HTTPConnection("127.0.0.1", PORTS[service], timeout=timeout)
    try:
        connection.request(method, path)
        response = connection.getresponse()
        return dict(json.load(response)) if response.status == 200 else None
    except (OSError, HTTPException, ValueError):
        return None
    finally:
        connection.close()


class Service:
    """The base of the three kinds of service."""

    is_corrupt = False

    def __init__(self, name: str) -> None:
        self.name = name

    def answer(self, path: str, query: str) -> Reply:
        raise NotImplementedError


class Replica(Service):
    """Multiplies two numbers, and signs the answer."""

    def answer(self, path: str, query: str) -> Reply:
        try:
            a, b = (int(parse_qs(query)[name][0]) for name in "ab")
        except (KeyError, ValueError):
            return 400, {"detail": "expected ?a=6&b=7"}
        return 200, {"product": a * b + self.is_corrupt, "replica": self.name}


class Gateway(Service):
    """Answers /failover with the first replica that responds, and /vote with the majority of the three.

    /single has no redundancy: it asks only the first replica. The gateway also relays the monitor's states at /monitor.
    Each answer names its replica, and so does gateway.log. In a vote, it is the one that completed the majority.
    """

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self._pool = ThreadPoolExecutor(300)

    def answer(self, path: str, query: str) -> Reply:
        if path == "/monitor":
            return (200, states) if (states := call("monitor", "/")) else (502, {"detail": "the monitor is down"})
        if path in ("/failover", "/single"):
            for name in REPLICAS if path == "/failover" else REPLICAS[:1]:
                if answer := call(name, f"/multiply?{query}"):
                    return self._relay(answer)
            return 503, {"detail": "no replica responds"}
        if path != "/vote":
            return 404, {"detail": "expected /vote, /failover, /single or /monitor"}
        votes = Counter[int]()
        for future in as_completed([self._pool.submit(call, name, f"/multiply?{query}") for name in REPLICAS]):
            if answer := future.result():
                votes[answer["product"]] += 1
                if votes[answer["product"]] == 2:
                    return self._relay(answer)
        return 503, {"detail": "no majority"}

    def _relay(self, answer: dict[str, Any]) -> Reply:
        print(f"{time.strftime('%H:%M:%S')} {answer['replica']} answered\n", end="", flush=True)
        return 200, answer


class Monitor(Service):
    """Pings each replica once a period. It logs each change of state, and answers with the current states."""

    def __init__(self, name: str) -> None:
        super().__init__(name)
        self._states = dict.fromkeys(REPLICAS, "unknown")
        for replica in REPLICAS:
            threading.Thread(target=self._watch, args=(replica,), daemon=True).start()

    def answer(self, path: str, query: str) -> Reply:
        return 200, dict(self._states)

    def _watch(self, name: str) -> None:
        failures = reports = 0
        while True:
            time.sleep(PERIOD - time.monotonic() % PERIOD)  # a fixed schedule, however long a ping takes
            failures = 0 if call(name, "/ping", timeout=0.8 * PERIOD) else failures + 1
            state = "down" if failures >= THRESHOLD else self._states[name] if failures else "up"
            if state != self._states[name]:
                reports += state == "down"
                if state == "down" and LATE_EVERY and reports % LATE_EVERY == 0:
                    time.sleep(LATE_BY)
                self._states[name] = state
                print(f"{time.strftime('%H:%M:%S')} {name} is {state.upper()}\n", end="", flush=True)


class Server(socketserver.ThreadingTCPServer):
    allow_reuse_address = sys.platform != "win32"  # on Windows it would let two servers share a port
    daemon_threads = True
    request_queue_size = 128


def send_heartbeats(name: str) -> None:
    with socket.socket(type=socket.SOCK_DGRAM) as sender:
        while True:
            with suppress(OSError):  # nobody has to listen
                sender.sendto(name.encode(), ("127.0.0.1", PORTS[name]))
            time.sleep(HEARTBEAT_PERIOD)


def serve(name: str) -> None:
    """Run one service in this process."""
    service = {"gateway": Gateway, "monitor": Monitor}.get(name, Replica)(name)

    class Handler(BaseHTTPRequestHandler):
        def do_GET(self) -> None:
            url = urlsplit(self.path)
            self._send(*((200, {"name": name}) if url.path == "/ping" else service.answer(url.path, url.query)))

        def do_POST(self) -> None:
            if self.path == "/stop":
                os._exit(0)
            service.is_corrupt = self.path == "/corrupt"
            self._send(200, {"name": name})

        def _send(self, status: int, document: dict[str, Any]) -> None:
            body = json.dumps(document).encode()
            try:
                self.send_response_only(status)
                self.send_header("Content-Type", "application/json")
                self.send_header("Content-Length", str(len(body)))
                self.end_headers()
                self.wfile.write(body)
            except ConnectionError:
                pass  # the client gave up

    with Server(("127.0.0.1", PORTS[name]), Handler) as server:
        (FOLDER / f"{name}.pid").write_text(str(os.getpid()), encoding="ascii")
        if name in REPLICAS:
            threading.Thread(target=send_heartbeats, args=(name,), daemon=True).start()
        server.serve_forever()


def is_running(name: str) -> bool:
    return call(name, "/ping") == {"name": name}


def start(name: str) -> None:
    """Start a service in the background, unless it is running, and wait until it responds."""
    if is_running(name):
        return
    with (FOLDER / f"{name}.log").open("wb") as log:
        process = subprocess.Popen(
            [sys.executable, __file__, "serve", name],
            stdin=subprocess.DEVNULL,
            stdout=log,
            stderr=log,
            start_new_session=True,  # POSIX
            creationflags=getattr(subprocess, "CREATE_NO_WINDOW", 0),  # Windows: a hidden console of its own
        )
    while not is_running(name):
        if process.poll() is not None:
            sys.exit(f"{name} did not start: see {name}.log, or set PORT if port {PORTS[name]} is taken")
        time.sleep(0.05)


def main(command: str = "", *names: str) -> None:
    if command not in ("start", "stop", "corrupt", "repair", "verify", "serve") or not set(names) <= set(SERVICES):
        sys.exit(f"{__doc__}\nServices: {', '.join(SERVICES)}")
    for name in names or (SERVICES if command in ("start", "stop") else ()):
        if command == "serve":
            serve(name)
        elif command == "start":
            start(name)
        elif command == "verify":
            if call(name, "/multiply?a=6&b=7") != {"product": 42, "replica": name}:
                sys.exit(f"{name} gives no right answer")
        elif is_running(name):
            call(name, f"/{command}", method="POST")
        elif command != "stop":
            sys.exit(f"{name} is not running")
    if command == "start" and not names:
        print(f"Gateway: http://127.0.0.1:{PORT}/vote?a=6&b=7  Monitor: http://127.0.0.1:{PORT}/monitor")


if __name__ == "__main__":
    main(*sys.argv[1:])
