"""Describe a failed delivery without its secrets, and decide whether trying again is useful and harmless."""

import http.client
import smtplib
import subprocess
import traceback
from collections.abc import Iterator, Sequence
from enum import Enum, auto
from http import HTTPStatus
from typing import NamedTuple

from comun.http.retry_after import parse_retry_after
from comun.i18n.language import _
from comun.reasons import reason

FAILURES = (OSError, ValueError, subprocess.SubprocessError)  # the errors of a failed delivery
LONGEST_RETRY_AFTER = 3_600.0  # seconds
RATE_LIMIT_PAUSE = 30.0  # seconds
_RETRY_STATUSES = (HTTPStatus.REQUEST_TIMEOUT, HTTPStatus.CONFLICT, HTTPStatus.TOO_EARLY, HTTPStatus.TOO_MANY_REQUESTS)


class FailureKind(Enum):
    TRANSIENT = auto()  # the alert did not arrive, and the next attempt may work
    REFUSED = auto()  # it will not arrive until somebody mends the channel
    UNANSWERED = auto()  # it was sent and no reply came, so the next attempt may be a copy
    UNCONFIRMED = auto()  # the reply does not say who has it, so the next attempt may be a copy for several people


class DeliveryFailed(OSError):
    """Raised when a service does not accept an alert. The message holds no secret."""

    def __init__(self, *args: object, kind: FailureKind = FailureKind.TRANSIENT, status: int | None = None) -> None:
        super().__init__(*args)
        self.kind = kind
        self.status = status  # HTTP


class Miss(NamedTuple):
    """A recipient who has not confirmed an alert."""

    recipient: str  # a hash
    error: Exception
    kind: FailureKind
    label: str = ""  # for people; empty if the channel has no other recipient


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
    """Return the seconds that a refusal's Retry-After header asks for, as a number or a date; 0 without one."""
    if isinstance(failure, RecipientsFailed):
        return max(read_retry_after(miss.error, now) for miss in failure.misses)
    if isinstance(failure, DeliveryFailed):  # Apprise does not pass the header on
        return RATE_LIMIT_PAUSE if failure.status == HTTPStatus.TOO_MANY_REQUESTS else 0.0
    response = getattr(failure, "response", None)
    text = "" if response is None else response.headers.get("Retry-After", "").strip()
    return min(parse_retry_after(text, now) or 0.0, LONGEST_RETRY_AFTER)


def describe(failure: Exception) -> str:
    """Describe a failed delivery. The error's own message is avoided: it may quote a secret URL or command."""
    if isinstance(failure, DeliveryFailed):
        return str(failure)
    if (response := getattr(failure, "response", None)) is not None:
        return f"HTTP {response.status_code}"
    if isinstance(failure, subprocess.CalledProcessError):
        return _("código de salida {code}", code=failure.returncode)
    for cause in _list_causes(failure):
        if isinstance(cause, OSError) and cause.errno:
            return f"{type(failure).__name__}: {reason(cause)}"
    return type(failure).__name__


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
