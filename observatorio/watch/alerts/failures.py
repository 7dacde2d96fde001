"""Describe a failed delivery without its secrets, and decide whether trying again is useful and harmless."""

import http.client
import re
import smtplib
import ssl
import subprocess
import traceback
from collections.abc import Iterator, Sequence
from contextlib import suppress
from enum import Enum, auto
from http import HTTPStatus
from typing import TYPE_CHECKING, NamedTuple
from urllib.parse import urlsplit

from comun.http.retry_after import parse_retry_after
from comun.i18n.language import _
from comun.reasons import is_unknown_issuer, reason

if TYPE_CHECKING:
    import requests

FAILURES = (OSError, ValueError, subprocess.SubprocessError)  # the errors of a failed delivery
LONGEST_RETRY_AFTER = 3_600.0  # seconds
RATE_LIMIT_PAUSE = 10.0  # seconds that a plugin may sleep through; the courier schedules any longer wait
_MILLISECOND = 0.001
_WAIT_FIELDS = {  # the path to a wait in a JSON body → its unit in seconds
    ("retry_after",): 1.0,  # Discord, since version 8 of its API
    ("parameters", "retry_after"): 1.0,  # Telegram
    ("retry_after_ms",): _MILLISECOND,  # Matrix
    ("retryAfterSeconds",): 1.0,  # LFG Alarm
}
# Discord's webhook without a version, which means version 6, or with one below 8. It is known by its path, since
# Discord has several hosts and people put relays before them.
_OLD_DISCORD_PATH = re.compile(r"/api(/v[67])?/webhooks/\d{17,20}/")
_RETRY_STATUSES = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.CONFLICT, HTTPStatus.TOO_EARLY, HTTPStatus.TOO_MANY_REQUESTS)


class FailureKind(Enum):
    TRANSIENT = auto()  # the alert did not arrive, and the next attempt may work
    REFUSED = auto()  # it will not arrive until somebody mends the channel
    UNANSWERED = auto()  # it was sent and no reply came, so the next attempt may be a copy
    UNCONFIRMED = auto()  # the reply does not say who has it, so the next attempt may be a copy for several people


class DeliveryFailed(OSError):
    """Raised when a service does not accept an alert. The message holds no secret."""

    def __init__(
        self,
        *args: object,
        kind: FailureKind = FailureKind.TRANSIENT,
        status: int | None = None,
        retry_after: float = 0.0,
    ) -> None:
        super().__init__(*args)
        self.kind = kind
        self.status = status  # HTTP
        self.retry_after = retry_after  # the seconds that the service asks to wait


class Miss(NamedTuple):
    """A recipient who has not confirmed an alert."""

    recipient: str  # a hash
    error: Exception
    kind: FailureKind
    label: str = ""  # for people; empty if the channel has no other recipient

    @property
    def status(self) -> int | None:
        """The HTTP status with which an Apprise service answered, if it did."""
        return self.error.status if isinstance(self.error, DeliveryFailed) else None


class RecipientsFailed(DeliveryFailed):
    """Raised when recipients of an Apprise URL do not confirm an alert. With `is_partial`, others have it."""

    def __init__(self, misses: Sequence[Miss], *, is_partial: bool) -> None:
        super().__init__()
        self.misses = misses
        self.is_partial = is_partial

    def __str__(self) -> str:
        labels: dict[str, list[str]] = {}  # by cause
        for miss in self.misses:
            labels.setdefault(describe(miss.error), []).extend(filter(None, [miss.label]))
        return "; ".join(f"{', '.join(names)}: {cause}" if names else cause for cause, names in labels.items())


def classify_failure(failure: Exception) -> FailureKind:
    if isinstance(failure, DeliveryFailed):
        return failure.kind
    if (response := getattr(failure, "response", None)) is not None:
        return classify_status(response.status_code)
    is_unanswered = any(map(_is_missing_reply, _list_causes(failure)))
    return FailureKind.UNANSWERED if is_unanswered else FailureKind.TRANSIENT


def classify_status(status: int) -> FailureKind:
    """Classify the HTTP status of a failed delivery. An Apprise API server answers 424 if any of its URLs fails."""
    if status < 300 or status == HTTPStatus.FAILED_DEPENDENCY:
        return FailureKind.UNCONFIRMED
    if status >= 500 or status in _RETRY_STATUSES:
        return FailureKind.TRANSIENT
    return FailureKind.REFUSED


def read_retry_after(failure: Exception, now: float) -> float:
    """Return the seconds that a refusal asks to wait, or 0. Of several recipients' waits, return the longest."""
    if isinstance(failure, RecipientsFailed):
        return max(read_retry_after(miss.error, now) for miss in failure.misses)
    if isinstance(failure, DeliveryFailed):
        return min(failure.retry_after, LONGEST_RETRY_AFTER)
    response = getattr(failure, "response", None)
    return 0.0 if response is None else read_requested_wait(response, now)


def read_requested_wait(response: requests.Response, now: float, *, is_streamed: bool = False) -> float:
    """Return the seconds that a response asks to wait, in Retry-After or else in its JSON body; 0 if it names none.

    Retry-After is a date or seconds, but milliseconds at Discord's unversioned address. Matrix and Telegram also ask in
    the body. A streamed body is left unread, since it may have no end. Each recipient has its own wait, and a restart
    forgets it.
    """
    header = response.headers.get("Retry-After", "").strip()
    body_wait = 0.0 if is_streamed else _read_wait_in_body(response)
    if _counts_milliseconds(response, has_body_wait=bool(body_wait)):
        wait = _read_old_discord_wait(header, body_wait, now)
    else:
        header_wait = parse_retry_after(header, now)
        wait = body_wait if header_wait is None else header_wait
    return min(wait, LONGEST_RETRY_AFTER)


def _counts_milliseconds(response: requests.Response, *, has_body_wait: bool) -> bool:
    """Return whether Discord's old API wrote this response. Cloudflare answers there too, and bans in seconds."""
    if not _OLD_DISCORD_PATH.match(urlsplit(response.url or "").path):
        return False
    has_reached_discord = has_body_wait or "Via" in response.headers
    is_cloudflare_ban = response.headers.get("Server") == "cloudflare" and not has_reached_discord
    return not is_cloudflare_ban


def _read_old_discord_wait(header: str, body_wait: float, now: float) -> float:
    """Return the seconds that Discord's old API asks to wait. Its header is in milliseconds.

    Its body has been seen in both units: `1500` and `1.5` are the same wait. A whole number is in doubt, so it counts
    as milliseconds: an early retry costs one more 429, and a late one delays an alert.
    """
    header_wait = parse_retry_after(header, now, unit=_MILLISECOND) or 0.0
    body_unit = _MILLISECOND if body_wait.is_integer() else 1.0
    return max(header_wait, body_wait * body_unit)


def _read_wait_in_body(response: requests.Response) -> float:
    for path, unit in _WAIT_FIELDS.items():
        with suppress(ValueError, LookupError, TypeError, OverflowError, RecursionError):  # any other body
            value = response.json()
            for key in path:
                value = value[key]
            return max(0.0, float(value) * unit)
    return 0.0


def describe(failure: Exception) -> str:
    """Describe a failed delivery. The error's own message is avoided: it may quote a secret URL or command."""
    if isinstance(failure, DeliveryFailed):
        return str(failure)
    if (response := getattr(failure, "response", None)) is not None:
        return f"HTTP {response.status_code}"
    if isinstance(failure, subprocess.CalledProcessError):
        return _("código de salida {code}", code=failure.returncode)
    for cause in _list_causes(failure):
        if isinstance(cause, ssl.SSLCertVerificationError):
            return _describe_certificate_error(cause)
        if isinstance(cause, OSError) and cause.errno:
            return f"{type(failure).__name__}: {reason(cause)}"
    return type(failure).__name__


def _describe_certificate_error(error: ssl.SSLCertVerificationError) -> str:
    problem = _("el certificado del servidor no es válido ({why})", why=error.verify_message.rstrip("."))
    if not is_unknown_issuer(error):
        return problem
    return _("{problem}; para confiar en él, ponga en SSL_CERT_FILE un archivo PEM que lo contenga", problem=problem)


def _is_missing_reply(error: BaseException) -> bool:
    """Return whether an error came after the alert was sent. Its type cannot tell: a TLS handshake times out too."""
    if isinstance(error, subprocess.TimeoutExpired):
        return True
    steps = (http.client.HTTPConnection.getresponse, http.client.HTTPResponse.read, smtplib.SMTP.data)
    running = {frame.f_code for frame, _line in traceback.walk_tb(error.__traceback__)}
    return isinstance(error, http.client.IncompleteRead) or any(step.__code__ in running for step in steps)


def _list_causes(error: BaseException | None) -> Iterator[BaseException]:
    """Yield an error and those behind it: requests wraps the system's error several times."""
    while error is not None:
        yield error
        error = error.__cause__ or error.__context__
