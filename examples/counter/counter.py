"""A service counter with four clerks, whose capacity is known. Needs only the standard library.

Each request waits for a free clerk, who takes SERVICE_TIME seconds (0.05). The counter therefore serves at most
4 / SERVICE_TIME requests a second. It listens on PORT (5300).
"""

import os
import socketserver
import threading
import time
from contextlib import suppress
from http.server import BaseHTTPRequestHandler

PORT = int(os.environ.get("PORT") or 5300)
SERVICE_TIME = float(os.environ.get("SERVICE_TIME") or 0.05)
CLERKS = threading.Semaphore(4)


class Handler(BaseHTTPRequestHandler):
    """Answers every GET once a clerk has served it."""

    def do_GET(self) -> None:
        with CLERKS:
            time.sleep(SERVICE_TIME)
        with suppress(ConnectionError):  # the client gave up waiting
            self.send_response(200)
            self.end_headers()
            self.wfile.write(b"served")

    def log_message(self, *_args: object) -> None:
        """Keep the terminal quiet."""


class Server(socketserver.ThreadingTCPServer):
    """Accepts a long queue, so that an overload delays requests instead of refusing them."""

    allow_reuse_address = daemon_threads = True
    request_queue_size = 1024


if __name__ == "__main__":
    with Server(("127.0.0.1", PORT), Handler) as server, suppress(KeyboardInterrupt):
        print(f"http://127.0.0.1:{PORT}/", flush=True)
        server.serve_forever()
