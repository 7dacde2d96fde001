"""Follow an Apprise plugin through its recipients, to skip those who have an alert and to learn why others fail.

Apprise returns one result for a whole URL. But a plugin asks `is_delivered` before each recipient and each part of a
split message, and calls `mark_delivered` after it. What it requests and logs in between is about that recipient.
"""

import logging
import smtplib
import ssl
import sys
import time
from collections.abc import Callable, Collection, Iterator
from contextlib import contextmanager
from contextvars import ContextVar
from dataclasses import dataclass, field
from datetime import timedelta
from functools import partial, wraps
from http import HTTPStatus
from types import SimpleNamespace
from typing import Any

import requests
from apprise.plugins.amqp import v091
from apprise.plugins.email import smtp
from apprise.plugins.xmpp import adapter as xmpp_adapter
from apprise.utils import socket as apprise_socket

from comun.tls import make_alert_context
from observatorio.watch.alerts.delivery import hash_values
from observatorio.watch.alerts.failures import RATE_LIMIT_PAUSE, DeliveryFailed, read_requested_wait
from observatorio.watch.alerts.https import configure_tls

_current: ContextVar[RecipientTracker] = ContextVar("tracker")  # Apprise copies it to the thread that sends
_send_request = requests.Session.send


@dataclass(slots=True)
class Recipient:
    """What one attempt has seen of a recipient."""

    id: str
    key: object  # as the plugin identifies them; None stands for the whole URL
    pending: set[int] = field(default_factory=set)  # the parts of the message that were tried and not accepted
    error: OSError | None = None
    statuses: list[int] = field(default_factory=list)  # HTTP
    warnings: list[str] = field(default_factory=list)  # may hold secrets
    retry_after: float = 0.0  # the seconds that a response asked to wait, unless the plugin has slept through them

    @property
    def is_rate_limited(self) -> bool:
        return self.statuses[-1:] == [HTTPStatus.TOO_MANY_REQUESTS]


class RecipientTracker:
    """Answers a plugin's questions during one call of `notify`."""

    def __init__(
        self, url: str, step: str, receipts: set[str], excluded: Collection[str], checkpoint: Callable[[], None] | None
    ) -> None:
        """`step` tells apart the messages of one alert. The recipients with `excluded` ids get nothing."""
        self.receipts = receipts
        self.whole = Recipient(hash_values(url), None)  # collects the evidence of all recipients too
        self.recipients: dict[str, Recipient] = {}
        self.skipped: dict[str, Recipient] = {}  # the excluded ones who lack the message
        self.active = self.whole
        self.has_begun = False  # while Python exits, Apprise fails before it calls the plugin
        self.has_used_http = False
        self._url = url
        self._step = step
        self._excluded = excluded
        self._checkpoint = checkpoint
        self._saved_receipts = len(receipts)
        self._part = 0
        self._is_over = False

    @contextmanager
    def following(self) -> Iterator[None]:
        token = _current.set(self)
        try:
            yield
        finally:
            self._is_over = True  # after a timeout, Apprise's thread would go on sending
            _current.reset(token)

    def is_delivered(self, key: object, per_message: bool = False) -> bool:
        if self._is_over:
            return True
        if _is_part_marker(key):
            self._part += 1
        recipient = self.active = self._find_recipient(key)
        if self._make_receipt(recipient, key, per_message) in self.receipts:
            return True
        if recipient.id in self._excluded:
            self.skipped[recipient.id] = recipient
            return True
        self.has_begun = True
        recipient.pending.add(self._part)
        if self._checkpoint and len(self.receipts) > self._saved_receipts:
            self._saved_receipts = len(self.receipts)
            self._checkpoint()
        return False

    def mark_delivered(self, key: object, per_message: bool = False) -> None:
        if self._is_over:
            return
        recipient = self._find_recipient(key)
        recipient.pending.discard(self._part)
        is_incomplete = bool(self.skipped) if recipient is self.whole else recipient.id in self.skipped
        if not is_incomplete:
            self.receipts.add(self._make_receipt(recipient, key, per_message))

    def list_failed(self) -> list[Recipient]:
        """Return the recipients to blame for a failed call."""
        failed = [recipient for recipient in self.recipients.values() if recipient.pending]
        return failed or [self.whole]

    def _find_recipient(self, key: object) -> Recipient:
        if _is_part_marker(key):
            return self.whole
        if self.active.key and isinstance(key, tuple) and self.active.key in key:
            return self.active  # a step for this recipient, such as Telegram's `("body", chat, 0)`
        recipient_id = hash_values(self._url, key)
        return self.recipients.setdefault(recipient_id, Recipient(recipient_id, key))

    def _make_receipt(self, recipient: Recipient, key: object, per_message: bool) -> str:
        part = None if per_message else self._part
        return f"{recipient.id}:{hash_values(self._step, part, None if _is_part_marker(key) else key)}"


def track_recipients(plugin: Any) -> None:
    """Make a plugin ask the current tracker. Apprise's own forgets everything when `notify` returns."""
    plugin.retry = 0
    plugin.is_delivered = lambda key, per_message=False: _current.get().is_delivered(key, per_message)
    plugin.mark_delivered = lambda key, per_message=False: _current.get().mark_delivered(key, per_message)
    plugin.throttle = partial(_throttle_briefly, plugin, plugin.throttle)
    if _is_discord(plugin):
        plugin.clock_skew = timedelta(0)  # it would add 10 s to every wait


def _is_discord(plugin: Any) -> bool:
    return type(plugin).__name__ == "NotifyDiscord"


def _throttle_briefly(
    plugin: Any, throttle: Callable[..., None], last_io: object = None, wait: float | None = None
) -> None:
    """Sleep through a short rate limit, and leave a long one to the courier.

    Discord's plugin would sleep beyond our timeout, and then send a copy.
    """
    tracker = _current.get(None)
    if tracker and tracker.active.is_rate_limited:
        wait = tracker.active.retry_after or wait  # Matrix's plugin ignores the header, and Discord's the body
        tracker.active.retry_after = 0.0
        if _is_discord(plugin):  # it has read milliseconds as seconds, and would hold back later messages that long
            plugin.ratelimit_remaining = 1.0
    if wait and wait > RATE_LIMIT_PAUSE:
        raise DeliveryFailed("HTTP 429", status=HTTPStatus.TOO_MANY_REQUESTS, retry_after=wait)
    throttle(last_io=last_io, wait=wait)


def read_smtp_code(error: OSError | None) -> int | None:
    if isinstance(error, smtplib.SMTPRecipientsRefused):
        return min(code for code, _text in error.recipients.values())
    return error.smtp_code if isinstance(error, smtplib.SMTPResponseException) else None


def _is_part_marker(key: object) -> bool:
    """Return whether this is the sentinel with which Apprise asks about a whole part of the message."""
    return type(key) is object


def _list_concerned() -> list[Recipient]:
    tracker = _current.get(None)
    if tracker is None:
        return []
    return [tracker.whole] if tracker.active is tracker.whole else [tracker.whole, tracker.active]


def _note_plugin_record(record: logging.LogRecord) -> bool:
    """Note a warning, and the error that the plugin is handling. Drop the record: it can quote parts of the URL."""
    error = sys.exc_info()[1]
    # requests' JSON error is a ValueError as well as an OSError, and is no failure to connect. A certificate's is.
    is_about_content = isinstance(error, ValueError) and not isinstance(error, ssl.SSLError)
    for recipient in _list_concerned():
        if isinstance(error, OSError) and not is_about_content:
            recipient.error = error
        if record.levelno >= logging.WARNING:
            recipient.warnings.append(record.getMessage())
    return False


@wraps(_send_request)
def _send_and_note_response(
    session: requests.Session, request: requests.PreparedRequest, **options: Any
) -> requests.Response:
    """Note the status of a plugin's request, and the wait that it asks for. Other requests pass untouched."""
    tracker = _current.get(None)
    if tracker is None:
        return _send_request(session, request, **options)
    tracker.has_used_http = True
    configure_tls(session)
    response = _send_request(session, request, **options)
    wait = 0.0 if response.ok else read_requested_wait(response, time.time(), is_streamed=bool(options.get("stream")))
    for recipient in _list_concerned():
        recipient.statuses.append(response.status_code)
        recipient.retry_after = max(recipient.retry_after, wait)
    return response


def _is_outside_plugin(_record: logging.LogRecord) -> bool:
    return _current.get(None) is None


# Plugins call `requests.post` and drop the response, so there is no session on which to register a hook.
requests.Session.send = _send_and_note_response  # type: ignore[method-assign, assignment]
# Those that speak mail, IRC, AMQP and XMPP take no TLS context either.
for _module in (smtp, apprise_socket, v091, xmpp_adapter):
    vars(_module)["ssl"] = SimpleNamespace(**{**vars(ssl), "create_default_context": make_alert_context})
logging.getLogger("urllib3.connectionpool").addFilter(_is_outside_plugin)  # it logs paths, which may hold a token
_plugin_log = logging.getLogger("apprise")
_plugin_log.propagate = False
_plugin_log.setLevel(logging.DEBUG)
_plugin_log.addFilter(_note_plugin_record)
