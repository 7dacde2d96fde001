"""An ordinary HTTP service without a defect. Run it as a program, in a folder of its own.

It answers `GET /ping`, `POST /login`, `POST /jobs` and `GET /jobs/ID`. With `--upstream` it is a gateway, which relays
the first replica that answers. The file `off.flag`, or `POST /off`, takes that gateway's first replica out of use.
"""

import argparse
import json
import os
import queue
import sqlite3
import ssl
import threading
import time
import uuid
from contextlib import closing, nullcontext, suppress
from http.client import HTTPConnection, HTTPException
from http.server import BaseHTTPRequestHandler, HTTPServer, ThreadingHTTPServer
from pathlib import Path

FLAG = Path("off.flag")
BLOCK = 2_048  # bytes that a buffered log holds back


def parse_options():
    parser = argparse.ArgumentParser()
    parser.add_argument("port", type=int)
    parser.add_argument("--name", default="service")
    parser.add_argument("--delay", type=float, default=0.0, help="seconds that each answer takes")
    parser.add_argument("--clerks", type=int, default=0, help="answers in progress at a time; by default any number")
    parser.add_argument("--single-threaded", action="store_true")
    parser.add_argument("--protocol", default="HTTP/1.1")
    parser.add_argument("--tls", nargs=2, metavar=("CERTIFICATE", "KEY"))
    parser.add_argument("--login", choices=("token", "cookie"))
    parser.add_argument("--session", type=float, default=2.0, help="seconds after which a session expires")
    parser.add_argument("--record", choices=("file", "buffered", "sql", "redis"), help="where the worker notes a job")
    parser.add_argument("--work-after", type=float, default=0.01, help="seconds that each job waits")
    parser.add_argument("--redis", default="")
    parser.add_argument("--upstream", type=int, nargs="+", default=())
    return parser.parse_args()


class Worker:
    """Does each job once, in order, and records it."""

    def __init__(self, options):
        self.done = set()
        self._options = options
        self._jobs = queue.SimpleQueue()
        self._unwritten = ""
        with closing(sqlite3.connect("jobs.sqlite3")) as database:
            database.execute("CREATE TABLE IF NOT EXISTS done (id TEXT)")
        threading.Thread(target=self._work, daemon=True).start()

    def add_job(self):
        job = str(uuid.uuid4())
        self._jobs.put((time.monotonic() + self._options.work_after, job))
        return job

    def _work(self):
        while True:
            try:
                due, job = self._jobs.get(timeout=1)
            except queue.Empty:
                self._flush()
                continue
            time.sleep(max(0, due - time.monotonic()))
            self._record(job)
            self.done.add(job)

    def _record(self, job):
        kind = self._options.record
        if kind == "sql":
            with closing(sqlite3.connect("jobs.sqlite3", timeout=30)) as database, database:
                database.execute("PRAGMA synchronous = OFF")
                database.execute("INSERT INTO done VALUES (?)", (job,))
        elif kind == "redis":
            import redis

            with redis.Redis.from_url(self._options.redis) as store:
                store.rpush("done", job)
        elif kind:
            self._unwritten += f"{job}\n"
            if kind == "file" or len(self._unwritten) >= BLOCK:
                self._flush()

    def _flush(self):
        if self._unwritten:
            with Path("done.log").open("a") as log:
                log.write(self._unwritten)
            self._unwritten = ""


class Handler(BaseHTTPRequestHandler):
    wbufsize = -1  # one packet for each response, as a production server sends

    def do_GET(self):
        if self.path == "/ping":
            self._send(200, {})
        else:
            is_done = self.path.rpartition("/")[2] in self.server.worker.done
            self._send(200, {"state": "done" if is_done else "waiting"})

    def do_POST(self):
        self.rfile.read(int(self.headers.get("Content-Length", 0)))
        server = self.server
        if self.path == "/login":
            key = uuid.uuid4().hex
            server.expiries[key] = time.monotonic() + server.options.session
            self._send(200, {"token": key}, cookie=f"session={key}")
        elif self.path in ("/off", "/on"):
            server.is_switched_off = self.path == "/off"
            self._send(200, {})
        elif server.options.login and server.expiries.get(self._read_key(), 0) < time.monotonic():
            self._send(401, {"detail": "log in"})
        elif server.options.upstream:
            self._relay()
        else:
            with server.clerks:
                time.sleep(server.options.delay)
            self._send(200, {"id": server.worker.add_job(), "replica": server.options.name})

    def _read_key(self):
        if self.server.options.login == "cookie":
            return self.headers.get("Cookie", "").removeprefix("session=")
        return self.headers.get("Authorization", "").removeprefix("Bearer ")

    def _relay(self):
        ports = self.server.options.upstream
        if self.server.is_switched_off or FLAG.exists():
            ports = ports[1:]
        for port in ports:
            with closing(HTTPConnection("127.0.0.1", port, timeout=0.5)) as replica, suppress(OSError, HTTPException):
                replica.request("POST", self.path)
                self._send(200, json.load(replica.getresponse()))
                return
        self._send(503, {"detail": "no replica answers"})

    def _send(self, status, document, cookie=""):
        body = json.dumps(document).encode()
        self.send_response_only(status)
        self.send_header("Content-Type", "application/json")
        self.send_header("Content-Length", str(len(body)))
        if cookie:
            self.send_header("Set-Cookie", cookie)
        self.end_headers()
        self.wfile.write(body)


def serve(options):
    Handler.protocol_version = options.protocol
    server_class = HTTPServer if options.single_threaded else ThreadingHTTPServer
    server_class.request_queue_size = 128
    with server_class(("127.0.0.1", options.port), Handler) as server:
        server.options = options
        server.worker = Worker(options)
        server.expiries = {}
        server.is_switched_off = False
        server.clerks = threading.Semaphore(options.clerks) if options.clerks else nullcontext()
        if options.tls:
            context = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH)
            context.load_cert_chain(*options.tls)
            server.socket = context.wrap_socket(server.socket, server_side=True, do_handshake_on_connect=False)
        Path(f"{options.name}.pid").write_text(str(os.getpid()))
        server.serve_forever()


if __name__ == "__main__":
    serve(parse_options())
