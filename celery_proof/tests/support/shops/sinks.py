"""The servers that a generated application calls. They remember what took effect."""

import json
import threading
import time
from collections import Counter
from contextlib import ExitStack
from email import message_from_bytes
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from urllib.parse import parse_qs
from uuid import uuid4

from aiosmtpd.controller import Controller

from tests.support.waiting import free_port


class Sinks:
    """A mail server, an HTTP API and a collector of traces. Each mark is a request, a label and an item."""

    def __init__(self, stack: ExitStack) -> None:
        self.marks: list[list[str]] = []
        self.exports: Counter[str] = Counter()  # the collector's calls, by path
        self.first_calls: dict[str, object] = {}  # by idempotency key, or by the path of an object
        self.smtp_port = free_port()
        mail = Controller(self, "127.0.0.1", self.smtp_port, server_hostname="sink", ready_timeout=60)
        mail.start()
        stack.callback(mail.stop)
        self.api_port = self._serve(stack, _Api)
        self.collector_port = self._serve(stack, _Collector)

    async def handle_DATA(self, _server, _session, envelope) -> str:
        self.marks.append(message_from_bytes(envelope.content)["Subject"].split())
        return "250 OK"

    def _serve(self, stack: ExitStack, handler: type[BaseHTTPRequestHandler]) -> int:
        server = stack.enter_context(ThreadingHTTPServer(("127.0.0.1", free_port()), handler))
        server.sinks = self
        threading.Thread(target=server.serve_forever, args=(0.05,), daemon=True).start()
        stack.callback(server.shutdown)
        return server.server_port


class _Handler(BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"  # or boto3 waits a second for `100 Continue`

    def read_body(self) -> bytes:
        return self.rfile.read(int(self.headers.get("Content-Length", 0)))

    def answer(self, body: str = "") -> None:
        time.sleep(float(self.headers.get("X-Delay", 0)))  # a slow service
        self.send_response(200 if body else 204)
        self.send_header("Content-Length", str(len(body)))
        self.send_header("ETag", f'"{uuid4().hex}"')
        self.send_header("Connection", "close")
        self.end_headers()
        if body:
            self.wfile.write(body.encode())

    def log_message(self, *_arguments):
        """Keep the test's output clean."""


class _Collector(_Handler):
    def do_POST(self):
        self.read_body()
        self.server.sinks.exports[self.path] += 1
        self.answer()


class _Api(_Handler):
    """Honours `Idempotency-Key`, and answers a few calls of S3, Secrets Manager and Stripe."""

    @property
    def resource(self) -> str:
        return self.path.partition("?")[0]

    @property
    def mark(self) -> list[str]:
        return self.resource.split("/")[2:]

    @property
    def balance(self) -> int:
        return self.server.sinks.marks.count(self.mark)

    def do_GET(self):
        self.answer(json.dumps({"balance": self.balance}))

    def do_POST(self):
        body = self.read_body()
        key = self.headers.get("Idempotency-Key")
        if "X-Amz-Target" in self.headers:
            self.answer('{"SecretString": "made-up"}')
        elif self.path.endswith("?uploads"):
            upload = f"<UploadId>{uuid4().hex}</UploadId>"
            self.answer(f"<InitiateMultipartUploadResult>{upload}</InitiateMultipartUploadResult>")
        elif "uploadId=" in self.path:
            self._add_mark(self.mark, self.resource)
            self.answer("<CompleteMultipartUploadResult/>")
        elif self.path == "/v1/charges":
            self._add_mark(parse_qs(body.decode())["description"][0].split(), key)
            self.answer('{"id": "ch_1", "object": "charge"}')
        else:
            self._add_mark(self.mark, key)
            self.answer()

    def do_PATCH(self):
        self.do_POST()

    def do_PUT(self):
        body = self.read_body()
        if self.path.startswith("/balances/"):
            self._add_mark(self.mark, f"{self.resource} {json.loads(body)['balance']}")
        elif "uploadId=" not in self.path:  # a part is no object yet
            self._add_mark(self.mark, self.resource)
        self.answer()

    def _add_mark(self, mark: list[str], key: str | None) -> None:
        sinks = self.server.sinks
        if not key or sinks.first_calls.setdefault(key, self) is self:
            sinks.marks.append(mark)
