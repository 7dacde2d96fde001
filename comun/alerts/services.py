"""Send alerts to chat, push and mail services through Apprise (https://appriseit.com/services)."""

import hashlib
import logging
import re
from collections.abc import Mapping
from typing import Any
from urllib.parse import unquote

import apprise

from comun.alerts.pagers import KEY_ATTRIBUTES, Pager, list_steps
from comun.alerts.wording import describe_alert
from comun.config.addresses import add_login_hint
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.secrets import mask
from comun.text import clean

_HTTP_STATUS = re.compile(r"\berror[=:] ?([1-5]\d\d)\b")  # Apprise reports the status only in its log message


def _reduce_to_status(record: logging.LogRecord) -> bool:
    """Keep only the HTTP status of a message that has one. After a topic named like a secret, it would be masked."""
    if status := _HTTP_STATUS.search(logging.LogRecord.getMessage(record)):
        record.msg = status[0]
        record.args = ()
    return True


# Apprise's messages can quote parts of a URL, such as an ntfy topic. `send` returns them with those parts masked.
logging.getLogger("apprise").propagate = False
logging.getLogger("apprise").addFilter(_reduce_to_status)


class Service:
    """One Apprise URL. `name` identifies it in logs and in the store without revealing it."""

    def __init__(self, url: str, position: int) -> None:
        """Raises ConfigurationError, which names the URL by its `position` in the setting."""
        scheme, _separator, rest = url.partition("://")
        self._apprise = apprise.Apprise(asset=apprise.AppriseAsset(app_id="Monitor", async_mode=False))
        service = apprise.Apprise.instantiate(url, asset=self._apprise.asset)
        if service is None or not self._apprise.add(service):
            message = _(
                "ALERT_URLS: Apprise no acepta la dirección {position} ({scheme}://…). Cada servicio tiene su "
                "formato: https://appriseit.com/services. Para un webhook propio, use ALERT_WEBHOOK",
                position=position,
                scheme=scheme,
            )
            raise ConfigurationError(add_login_hint(message, url))
        self.name = f"{scheme.lower()}-{hashlib.sha256(url.encode()).hexdigest()[:8]}"
        self._secrets = {part for text in (rest, unquote(rest)) for part in re.split(r"[/:@?&=,#]", text)}
        self._pager = Pager(service, url) if type(service).__name__ in KEY_ATTRIBUTES else None

    def send(self, alert: Mapping[str, Any], timeout: float) -> str | None:
        """Send an alert once. Return None on success, otherwise the reason, or raise requests' error.

        `timeout` is in seconds.
        """
        title, body = describe_alert(alert)
        if self._pager is None:
            return self._notify(title, body, _choose_type(alert), timeout)
        self._pager.select_incident(alert)
        for step in list_steps(alert):
            is_sent = self._pager.update_by_alias(step, f"{title}\n{body}", timeout)
            if not is_sent and (failure := self._notify(title, body, step, timeout)):
                return failure
        return None

    def _notify(self, title: str, body: str, notify_type: apprise.NotifyType, timeout: float) -> str | None:
        with self._apprise.notify(
            body=body,
            title=title,
            notify_type=notify_type,
            body_format=apprise.NotifyFormat.TEXT,
            timeout=timeout,
            log_level=logging.WARNING,
        ) as result:
            if result:
                return None
            messages = " ".join(entry.message for entry in result.logs()) or result.status.name
        if status := _HTTP_STATUS.search(messages):
            return f"HTTP {status[1]}"
        return clean(mask(messages, self._secrets), 300)


def _choose_type(alert: Mapping[str, Any]) -> apprise.NotifyType:
    if alert["kind"] in ("test", "removed"):
        return apprise.NotifyType.INFO
    if alert["status"] == "available":
        return apprise.NotifyType.SUCCESS
    return apprise.NotifyType.WARNING if alert["kind"] == "reminder" else apprise.NotifyType.FAILURE
