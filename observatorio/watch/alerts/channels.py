"""The configured alert channels: a webhook, a command, and one for each Apprise URL."""

import hashlib
import json
import logging
import subprocess
import sys
import time
from collections.abc import Callable, Mapping
from functools import partial
from pathlib import Path
from typing import Any
from urllib.parse import unquote, urlsplit

from comun.config import env_files
from comun.config.addresses import encode_wide_login
from comun.config.parsers import split_urls
from comun.config.settings import Settings, get_bare_environment
from comun.shell import prepend_own_programs, resolve_command, running_command, split_command
from observatorio.watch.alerts.delivery import Delivery, RecipientHistory
from observatorio.watch.alerts.failures import FAILURES, describe, read_retry_after

log = logging.getLogger(__name__)
TIMEOUT = 10.0  # seconds for one attempt of the webhook or the command
ATTEMPTS = 22  # 8.5 minutes in all
FIRST_PAUSE = 1.0  # seconds before the first retry; doubles each time
LONGEST_PAUSE = 30.0  # seconds; a mended channel should not stay silent for longer

Deliver = Callable[[Mapping[str, Any]], None]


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
        from observatorio.watch.alerts.services import Service  # noqa: PLC0415 Apprise takes a second and 26 MB to import

        for position, url in enumerate(split_urls(settings.alert_urls), 1):
            with env_files.name_origin("ALERT_URLS_FILE", "ALERT_URLS"):
                service = Service(url, position)
            configured[service.name] = service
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
    report: Callable[[str], object] = log.warning,
    defer: Callable[[Delivery], object] | None = None,
) -> bool:
    """Deliver one alert that is in no backlog, retrying with backoff. Return whether anybody may have got it.

    Each failure is passed to `report`. A recipient who does not reply needs a long pause. If `defer` is given, it gets
    the delivery in place of that wait. The caller is then about to exit, so a Retry-After above LONGEST_PAUSE ends the
    retries too.
    """
    delivery = Delivery(alert)
    history = RecipientHistory()
    is_too_long = False
    for attempt in range(1, attempts + 1):
        try:
            delivery.attempt(deliver, time.time(), history)
        except FAILURES as exc:
            report(f"alert channel={name} attempt={attempt} failed={describe(exc)}")
            pause = max(compute_pause(attempt, first_pause, LONGEST_PAUSE), read_retry_after(exc, time.time()))
        else:
            return True
        rest = delivery.measure_rest(deliver, time.time(), history)
        if delivery.unanswered and defer is None:
            pause = max(pause, rest)
        is_too_long = defer is not None and pause > LONGEST_PAUSE
        if is_too_long or attempt == attempts or delivery.is_refused or rest > pause:
            break
        time.sleep(pause)
    is_partly_delivered = is_too_long and delivery.may_have_arrived
    if defer and (delivery.unanswered or is_partly_delivered):
        defer(delivery)
    else:
        log.error("alert channel=%s given up: %s", name, alert["text"])
    return delivery.may_have_arrived


def compute_pause(failures: int, first: float, longest: float) -> float:
    """Return the seconds to wait after consecutive failures."""
    doublings = min(failures - 1, 64)  # a float cannot hold 2 ** 1024
    return min(first * 2.0**doublings, longest)


def post(address: str, alert: Mapping[str, Any]) -> None:
    """POST an alert as JSON. Raises OSError (the base of requests' errors) unless the response is 2xx.

    Redirects are not followed, because the POST would become a GET without a body. Proxies are bypassed for local
    addresses through the environment (see `isolate_environment`).
    """
    import requests  # noqa: PLC0415 takes 50 ms to import, and only webhooks need it

    from observatorio.watch.alerts import https  # noqa: PLC0415 likewise

    parts = urlsplit(address)
    headers = {}
    if login := encode_wide_login(unquote(parts.username or ""), unquote(parts.password or "")):
        address = parts._replace(netloc=parts.netloc.rpartition("@")[2]).geturl()
        headers = {"Authorization": login}
    response = https.request("POST", address, json=alert, headers=headers, timeout=TIMEOUT, allow_redirects=False)
    if not 200 <= response.status_code < 300:
        raise requests.HTTPError(f"status {response.status_code}", response=response)


def run(command: str, alert: Mapping[str, Any]) -> None:
    """Run a command without a shell, with the alert as JSON on stdin. Raises if it fails or times out."""
    is_windows = sys.platform == "win32"
    text = json.dumps(alert, ensure_ascii=is_windows) + "\n"  # there, a program reads its input in a local code page
    environment = get_bare_environment()
    if is_windows:  # its PATH often has no `python`, or only a link to the Microsoft Store
        environment["PATH"] = prepend_own_programs(environment.get("PATH", ""))
    resolved = resolve_command(split_command(command), Path(), environment.get("PATH"))
    with running_command(resolved, None, env=environment, stdin=subprocess.PIPE, stderr=None) as process:
        process.communicate(text.encode(), TIMEOUT)
    if process.returncode:
        raise subprocess.CalledProcessError(process.returncode, process.args)
