"""The configured alert channels: a webhook, a command, and one for each Apprise URL."""

import hashlib
import json
import logging
import shlex
import subprocess
import time
from collections.abc import Callable, Mapping
from functools import partial
from typing import Any
from urllib.parse import unquote, urlsplit

from comun.config.addresses import encode_wide_login
from comun.config.parsers import split_urls
from comun.config.settings import Settings, get_bare_environment
from comun.http.retry_after import parse_retry_after
from comun.i18n.language import _
from comun.reasons import reason
from comun.shell import running_command

log = logging.getLogger(__name__)
TIMEOUT = 10.0  # seconds for one attempt
ATTEMPTS = 22  # 8.5 minutes in all
FIRST_PAUSE = 1.0  # seconds before the first retry; doubles each time
LONGEST_PAUSE = 30.0  # seconds; a mended channel should not stay silent for longer
LONGEST_RETRY_AFTER = 3_600.0  # seconds
RATE_LIMIT_PAUSE = 30.0  # seconds
FAILURES = (OSError, ValueError, subprocess.SubprocessError)  # the errors of a failed delivery

Deliver = Callable[[Mapping[str, Any]], None]


class DeliveryFailed(OSError):
    """Raised when a service does not accept an alert. The message holds no secret."""


def channels(settings: Settings) -> dict[str, Deliver]:
    """Return the delivery function of each configured channel, by channel name.

    Raises ConfigurationError for a URL that Apprise does not accept.
    """
    configured: dict[str, Deliver] = {}
    if settings.alert_webhook:
        configured["webhook"] = partial(post, settings.alert_webhook)
    if settings.alert_command:
        configured["command"] = partial(run, settings.alert_command)
    if settings.alert_urls:
        from comun.alerts.services import Service  # noqa: PLC0415 Apprise takes a second and 26 MB to import

        for position, url in enumerate(split_urls(settings.alert_urls), 1):
            service = Service(url, position)
            configured[service.name] = partial(_send, service.send)
    return configured


def hash_destination(settings: Settings, channel: str) -> str:
    """Identify where a channel delivers, without its secret. The name of an Apprise channel already does."""
    destination = {"webhook": settings.alert_webhook, "command": settings.alert_command}.get(channel, channel)
    return hashlib.sha256(destination.encode(errors="replace")).hexdigest()[:8]


def deliver_with_retries(
    name: str,
    deliver: Callable[[Any], None],
    alert: Mapping[str, Any],
    *,
    attempts: int = ATTEMPTS,
    first_pause: float = FIRST_PAUSE,
    is_wanted: Callable[[], bool] = lambda: True,
    report: Callable[[str], object] = log.warning,
) -> bool | None:
    """Deliver one alert, retrying with backoff. Return True on success and False after the last attempt.

    Returns None if `is_wanted` is false before a retry. Each failure is passed to `report`.
    """
    for attempt in range(1, attempts + 1):
        try:
            deliver(alert)
        except FAILURES as exc:
            report(f"alert channel={name} attempt={attempt} failed={describe(exc)}")
            backoff = min(first_pause * 2 ** (attempt - 1), LONGEST_PAUSE)
            pause = max(backoff, read_retry_after(exc, time.time()))
        else:
            return True
        if attempt < attempts:
            time.sleep(pause)
            if not is_wanted():
                return None
    log.error("alert channel=%s given up: %s", name, alert["text"])
    return False


def read_retry_after(failure: Exception, now: float) -> float:
    """Return the seconds that a refusal's Retry-After header asks for, as a number or a date; 0 without one."""
    if isinstance(failure, DeliveryFailed):  # Apprise does not pass the header on
        return RATE_LIMIT_PAUSE if str(failure) == "HTTP 429" else 0.0
    response = getattr(failure, "response", None)
    text = "" if response is None else response.headers.get("Retry-After", "").strip()
    return min(parse_retry_after(text, now) or 0.0, LONGEST_RETRY_AFTER)


def _send(send: Callable[[Mapping[str, Any], float], str | None], alert: Mapping[str, Any]) -> None:
    if (failure := send(alert, TIMEOUT)) is not None:
        raise DeliveryFailed(failure)


def post(address: str, alert: Mapping[str, Any]) -> None:
    """POST an alert as JSON. Raises OSError (the base of requests' errors) unless the response is 2xx.

    Redirects are not followed, because the POST would become a GET without a body. Proxies are bypassed for local
    addresses through the environment (see `isolate_environment`).
    """
    import requests  # noqa: PLC0415 takes 50 ms to import, and only webhooks need it

    parts = urlsplit(address)
    headers = {}
    if login := encode_wide_login(unquote(parts.username or ""), unquote(parts.password or "")):
        address = parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl()
        headers = {"Authorization": login}
    response = requests.post(address, json=alert, headers=headers, timeout=TIMEOUT, allow_redirects=False)
    if not 200 <= response.status_code < 300:
        raise requests.HTTPError(f"status {response.status_code}", response=response)


def run(command: str, alert: Mapping[str, Any]) -> None:
    """Run a command without a shell, with the alert as JSON on stdin. Raises if it fails or times out."""
    text = json.dumps(alert, ensure_ascii=False) + "\n"
    options = {"env": get_bare_environment(), "stdin": subprocess.PIPE, "stderr": None}
    with running_command(shlex.split(command), None, **options) as process:
        process.communicate(text.encode(), TIMEOUT)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, process.args)


def describe(failure: Exception) -> str:
    """Describe a failed delivery. The error's own message is avoided: it may quote a secret URL or command."""
    if isinstance(failure, DeliveryFailed):
        return str(failure)
    if (response := getattr(failure, "response", None)) is not None:
        return f"HTTP {response.status_code}"
    if isinstance(failure, subprocess.CalledProcessError):
        return _("código de salida {code}", code=failure.returncode)
    cause: BaseException | None = failure
    while cause is not None:  # requests wraps the system's error several times
        if isinstance(cause, OSError) and cause.errno:
            return f"{type(failure).__name__}: {reason(cause)}"
        cause = cause.__cause__ or cause.__context__
    return type(failure).__name__
