"""Send alerts to chat, push and mail services through Apprise (https://appriseit.com/services)."""

import hashlib
import logging
import re
from collections.abc import Mapping
from datetime import datetime
from typing import Any
from urllib.parse import unquote

import apprise

from comun.causes import Cause, Code
from comun.config.settings import get_user_environment
from comun.config.targets import DEFAULT
from comun.errors import ConfigurationError
from comun.i18n.language import _, choose, use_language
from comun.messages import Status
from comun.secrets import mask
from comun.text import clean

# Apprise's messages can quote parts of a URL, such as an ntfy topic. `send` returns them with those parts masked.
logging.getLogger("apprise").propagate = False
_HTTP_STATUS = re.compile(r"\berror[=:] ?([1-5]\d\d)\b")  # Apprise reports the status only in its log message


class Service:
    """One Apprise URL. `name` identifies it in logs and in the store without revealing it."""

    def __init__(self, url: str, position: int) -> None:
        """Raises ConfigurationError, which names the URL by its `position` in the setting."""
        scheme, _separator, rest = url.partition("://")
        self._apprise = apprise.Apprise(asset=apprise.AppriseAsset(app_id="Monitor", async_mode=False))
        service = apprise.Apprise.instantiate(url, asset=self._apprise.asset)
        if service is None or not self._apprise.add(service):
            raise ConfigurationError(
                _(
                    "ALERT_URLS: Apprise no acepta la dirección {position} ({scheme}://…). Cada servicio tiene su "
                    "formato: https://appriseit.com/services. Para un webhook propio, use ALERT_WEBHOOK",
                    position=position,
                    scheme=scheme,
                )
            )
        self.name = f"{scheme.lower()}-{hashlib.sha256(url.encode()).hexdigest()[:8]}"
        self._secrets = {part for text in (rest, unquote(rest)) for part in re.split(r"[/:@?&=,#]", text)}

    def send(self, alert: Mapping[str, Any], timeout: float) -> str | None:
        """Send an alert once. Return None on success, otherwise the reason. `timeout` is in seconds."""
        with use_language(choose([], get_user_environment())):  # a worker selects no language of its own
            (title, kind), body = _build_heading(alert), _build_body(alert)
        with self._apprise.notify(
            body=body,
            title=title,
            notify_type=kind,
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


def _build_heading(alert: Mapping[str, Any]) -> tuple[str, apprise.NotifyType]:
    if alert["kind"] == "test":
        return _("Alerta de prueba"), apprise.NotifyType.INFO
    name = alert.get("target", DEFAULT)
    name = _("Receptor call center") if name == DEFAULT else name
    if alert["status"] == "available":
        return _("Recuperado: {name}", name=name), apprise.NotifyType.SUCCESS
    if alert["kind"] == "reminder":
        return _("Sigue caído: {name}", name=name), apprise.NotifyType.WARNING
    return _("Caído: {name}", name=name), apprise.NotifyType.FAILURE


def _build_body(alert: Mapping[str, Any]) -> str:
    """Describe an alert from its values, because its `text` is always Spanish."""
    if alert["kind"] == "test":
        return str(alert["text"])
    is_up, rows = alert["status"] == "available", []
    if (cause := alert.get("cause")) and cause["code"] in list(Code):
        rows.append((_("Causa"), Cause(Code(cause["code"]), cause["detail"]).describe()))
    elif alert["status"] == "unanswered":
        rows.append((_("Causa"), _(Status.UNANSWERED.text)))
    times = {_("Primer fallo"): alert.get("first_failure") if is_up else alert["since"]}
    times |= {_("Recuperado"): alert["since"]} if is_up else {_("Detectado"): alert.get("detected")}
    for label, seconds in times.items():
        if seconds is not None:
            rows.append((label, datetime.fromtimestamp(int(seconds)).astimezone().isoformat(" ")))
    return "\n".join(f"{label}: {text}" for label, text in rows)
