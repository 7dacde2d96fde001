"""A mail server and a chat server whose recipients fail on demand, and a sender of alerts on a simulated clock."""

import json
import os
import re
from collections import Counter, defaultdict
from contextlib import contextmanager
from email import message_from_bytes, policy
from typing import NamedTuple
from urllib.parse import parse_qsl, unquote, urlsplit

import requests
from aiosmtpd.controller import Controller
from apprise.plugins.base import NotifyBase

from comun import store
from comun.config.settings import Settings
from observatorio.watch.alerts.channels import channels
from observatorio.watch.alerts.courier import Courier
from observatorio.watch.alerts.delivery import is_pager
from observatorio.watch.alerts.outlet import FileBacklog
from observatorio.watch.targets.journal import Journal, StoredBacklog
from tests.support import stub
from tests.support.waiting import free_port

# Besides these faults, `silent` takes the message and hangs up, and `hanging` takes it and never answers.
# `losing` hangs up without keeping it, which the sender cannot distinguish from `silent`.
SMTP_REPLIES = {"gone": "550 No such user", "busy": "451 Try later", "limited": "421 Too many messages"}
HTTP_STATUSES = {"gone": 410, "busy": 503, "limited": 429}


class Refusal(NamedTuple):
    """A fault of the chat server, given as its exact response."""

    status: int
    retry_after: str = ""
    body: str = "{}"


class Homeserver:
    """What a Matrix server knows of its only user."""

    def __init__(self):
        self.tokens = {"SECRETtoken"}
        self.logins = 0
        self.joined_rooms = []
        self.transactions = set()


class Inboxes:
    """What each recipient has received. It is also the mail server's handler."""

    def __init__(self):
        self.faults = {}  # by recipient
        self.find_fault = lambda recipient, _text: self.faults.get(recipient)
        self.texts = defaultdict(list)
        self.attempts = Counter()
        self.mails = []
        self.homeserver = Homeserver()
        self.smtp_port = free_port()
        self.mail_url = f"mailto://127.0.0.1:{self.smtp_port}"

    def list_numbers(self, recipient):
        """Return the number of each alert of `make_alert` that a recipient has, in order of arrival."""
        return [int(number) for text in self.texts[recipient] for number in re.findall(r"serial(\d+)x", text)[:1]]

    async def handle_RCPT(self, _server, _session, envelope, address, _options):
        self.attempts[address] += 1
        if refusal := SMTP_REPLIES.get(self.faults.get(address)):
            return refusal
        envelope.rcpt_tos.append(address)
        return "250 OK"

    async def handle_DATA(self, server, _session, envelope):
        mail = message_from_bytes(envelope.content, policy=policy.default)
        self.mails.append(mail)
        for address in envelope.rcpt_tos:
            if self.faults.get(address) != "losing":
                self.texts[address].append(f"{mail['Subject']}\n{mail.get_body(('plain',)).get_content()}")
            if self.faults.get(address) in ("silent", "losing"):
                server.transport.abort()
        return "250 OK"


class ChatHandler(stub.Handler):
    def do_POST(self):
        text = self.rfile.read(int(self.headers.get("Content-Length", 0))).decode()
        if self.path.startswith("/_matrix/"):
            self._serve_matrix(text)
            return
        if self.path.endswith(("/login", "/logout", "/token", "/access_token")):
            self._serve_login()
            return
        fields = json.loads(text) if text.startswith("{") else dict(parse_qsl(text))
        named = [str(fields[name]) for name in ("chat_id", "channel", "topic", "To") if name in fields]
        self._receive(text, fields.get("recipients") or named or ["hook"])

    do_GET = do_PUT = do_POST

    def _serve_login(self):
        """Answer with the fields of both OAuth and Rocket.Chat."""
        self.server.inboxes.attempts["logout" if self.path.endswith("/logout") else "login"] += 1
        rocket_chat = {"status": "success", "data": {"authToken": "SECRET", "userId": "bot"}}
        self.answer(200, {"access_token": "SECRET", "expires_in": 3_600, **rocket_chat})

    def _serve_matrix(self, text):
        inboxes = self.server.inboxes
        homeserver = inboxes.homeserver
        action, *arguments = map(unquote, urlsplit(self.path).path.split("/")[4:])
        token = self.headers.get("Authorization", "").removeprefix("Bearer ")
        if action == "login":
            homeserver.logins += 1
            token = f"SECRET{homeserver.logins}"
            homeserver.tokens.add(token)
            self.answer(200, {"access_token": token, "user_id": "@bot:example.org"})
        elif token not in homeserver.tokens:
            self.answer(401, {"errcode": "M_UNKNOWN_TOKEN"})
        elif action == "rooms":
            room, *_event_type, transaction = arguments
            if (token, room, transaction) in homeserver.transactions:  # taken for a retransmission
                self.answer(200, {"event_id": "$1"})
                return
            if not inboxes.faults.get(room):
                homeserver.transactions.add((token, room, transaction))
            self._receive(text, [room])
        elif action == "createRoom":
            self.answer(200, {"room_id": "!new:example.org"})
        elif action == "join" and arguments[0].startswith("#new"):
            self.answer(404, {"errcode": "M_NOT_FOUND"})
        elif action == "join":
            self.answer(200, {"room_id": arguments[0]})
        else:
            self.answer(200, {"user_id": "@bot:example.org", "joined_rooms": homeserver.joined_rooms})

    def _receive(self, text, recipients):
        inboxes = self.server.inboxes
        faults = [inboxes.find_fault(recipient, text) for recipient in recipients]
        for recipient, fault in zip(recipients, faults, strict=True):
            inboxes.attempts[recipient] += 1
            if fault not in (*HTTP_STATUSES, "losing") and not isinstance(fault, Refusal):
                inboxes.texts[recipient].append(text)
        self._reply(next(filter(None, faults), None), is_batch=len(recipients) > 1)

    def _reply(self, fault, *, is_batch):
        if fault in ("silent", "losing"):
            self.close_connection = True
        elif isinstance(fault, Refusal):
            self.send_response(fault.status)
            if fault.retry_after:
                self.send_header("Retry-After", fault.retry_after)
            self.send_header("Content-Length", str(len(fault.body)))
            self.end_headers()
            self.wfile.write(fault.body.encode())
        elif fault == "hanging":
            self.hang()
        elif fault == "gone" and self.path.endswith("chat.postMessage"):
            self.answer(200, {"ok": False, "error": "channel_not_found"})
        elif fault:
            status = 400 if is_batch else HTTP_STATUSES[fault]
            self.answer(status, {"code": status * 100 + 1, "error": "refused"})  # as ntfy does
        else:
            self.answer(200, "ok" if self.path.startswith("/services") else {"ok": True})


@contextmanager
def serving_inboxes(monkeypatch):
    """Run both servers. The chat server gets every HTTP request, whatever its host."""
    inboxes = Inboxes()
    send = requests.Session.request
    with stub.serving(handler=ChatHandler) as server:

        def send_locally(session, method, url, **options):
            local = urlsplit(url)._replace(scheme="http", netloc=f"127.0.0.1:{server.server_port}")
            session.trust_env = False
            return send(session, method, local.geturl(), **options)

        server.inboxes = inboxes
        monkeypatch.setattr(requests.Session, "request", send_locally)
        monkeypatch.setattr(NotifyBase, "throttle", lambda *_args, **_options: None)
        monkeypatch.setattr(NotifyBase, "socket_connect_timeout", 60)
        monkeypatch.setattr(NotifyBase, "socket_read_timeout", 60)
        monkeypatch.setattr("socket.getfqdn", lambda _name="": "monitor.example")
        monkeypatch.setenv("SSL_CERT_FILE", os.devnull)  # Apprise loads the certificates for every mail
        controller = Controller(inboxes, hostname="127.0.0.1", port=inboxes.smtp_port, ready_timeout=60)
        controller.start()
        try:
            yield inboxes
        finally:
            controller.stop()


def make_alert(number, target="api", status="unavailable"):
    alert = {"kind": "flip", "status": status, "since": 1_795_000_000.0 + number, "text": "", "target": target}
    return {**alert, "address": f"serial{number}x"}


class Sender:
    """Delivers to one channel from the store, as the monitor does, or with a `file` as the watchdog does."""

    def __init__(self, store_url, file=None, **settings):
        self.client = store.connect(store_url)
        self.settings = Settings(**settings)
        self.now = 1_795_000_000.0
        self.log = []
        self._file = file
        self.restart()

    def restart(self):
        ((self.name, deliver),) = channels(self.settings).items()
        if self._file:
            self.backlog = FileBacklog(self._file, per_incident=is_pager(deliver))
            self.backlog.load()
        else:
            self.backlog = StoredBacklog(Journal(self.client), self.name, per_incident=is_pager(deliver))
        self._courier = Courier(
            self.name, deliver, self.backlog, self.client, report=self.log.append, clock=lambda: self.now
        )

    def send(self, *alerts):
        for alert in alerts:
            if self._file:
                self.backlog.add(alert)
            else:
                Journal(self.client).write(alerts=[alert], channels=[self.name])
        self.wait(1)

    def wait(self, seconds, step=1):
        for _poll in range(seconds // step):
            self.now += step
            while self._courier.deliver_next():
                pass
