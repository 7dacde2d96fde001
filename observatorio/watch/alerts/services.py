"""Send alerts to chat, push and mail services through Apprise (https://appriseit.com/services)."""

import gc
import hashlib
import re
import smtplib
import time
from collections.abc import Callable, Collection, Mapping
from functools import partial
from http import HTTPStatus
from typing import Any
from urllib.parse import unquote

import apprise
from apprise.plugins.email import NotifyEmail

from comun.config.addresses import add_login_hint
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.secrets import mask
from comun.text import clean
from observatorio.watch.alerts.delivery import plan_keys
from observatorio.watch.alerts.failures import (
    DeliveryFailed,
    FailureKind,
    Miss,
    RecipientsFailed,
    classify_failure,
    classify_status,
)
from observatorio.watch.alerts.logins import RenewalPolicy, forget_unencrypted_rooms, keep_login_between_retries
from observatorio.watch.alerts.pagers import KEY_ATTRIBUTES, Pager, list_steps
from observatorio.watch.alerts.recipients import Recipient, RecipientTracker, read_smtp_code, track_recipients
from observatorio.watch.alerts.wording import build_message, describe_alert, is_escalated_outage

TIMEOUT = 60.0  # seconds for each recipient, in case a server outlasts Apprise's shorter limits on each read
PAGER_TIMEOUT = 10.0  # seconds for a request that does not go through Apprise
PLUGIN_LIFETIME = 600.0  # seconds; a new plugin may log in, and a Matrix homeserver allows few logins in a row
_PUBLIC_RECIPIENTS = ("NotifySlack", "NotifyTelegram")  # elsewhere, a topic or a device's token may be the credential
_MAIL_OR_PHONE = re.compile(r"[^@\s]+@[^@\s]+\.\w+|\+\d{7,15}")


class Service:
    """One Apprise URL. `name` identifies it in logs and in the store without revealing it."""

    def __init__(self, url: str, position: int, *, plugin_lifetime: float = PLUGIN_LIFETIME) -> None:
        """Raises ConfigurationError, which names the URL by its `position` in the setting."""
        scheme, _separator, rest = url.partition("://")
        self._url = url
        self._renewal = RenewalPolicy(plugin_lifetime, time.monotonic())
        self._uses_http = False
        if not self._load_plugin():
            message = _(
                "ALERT_URLS: Apprise no acepta la dirección {position} ({scheme}://…). Cada servicio tiene su "
                "formato: https://appriseit.com/services. Para un webhook propio, use ALERT_WEBHOOK",
                position=position,
                scheme=scheme,
            )
            raise ConfigurationError(add_login_hint(message, url))
        self.name = f"{scheme.lower()}-{hashlib.sha256(url.encode()).hexdigest()[:8]}"
        self._secrets = {part for text in (rest, unquote(rest)) for part in re.split(r"[/:@?&=,#]", text)}
        self.is_pager = self._pager is not None

    def __call__(self, alert: Mapping[str, Any]) -> None:
        """Send an alert to all recipients. Raises RecipientsFailed or requests' error."""
        self.resume(alert, set(), ())

    def resume(
        self,
        alert: Mapping[str, Any],
        receipts: set[str],
        resting: Collection[str],
        *,
        checkpoint: Callable[[], None] | None = None,
    ) -> None:
        """Send what has no receipt, except to the `resting` recipients, and add the new receipts."""
        if self._renewal.is_due(time.monotonic()):
            self._replace_plugin()
        try:
            self._send_alert(alert, receipts, resting, checkpoint=checkpoint)
        except RecipientsFailed as exc:
            forget_unencrypted_rooms(self._plugin)
            self._plan_renewal(exc)
            raise
        self._renewal.record_success()

    def _plan_renewal(self, failure: RecipientsFailed) -> None:
        """Have the next attempt use a new plugin, if that may cure the failure."""
        if not self._uses_http:  # MQTT or XMPP, for example, may be holding a dead connection
            if not failure.is_partial:
                self._renewal.expire()
            return
        statuses = [miss.status for miss in failure.misses if miss.status]
        is_revoked = self._renewal.record_http_failure(statuses, time.monotonic(), is_partial=failure.is_partial)
        if is_revoked:  # keep the alert's place in the queue, or its recovery could replace it
            failure.misses = [
                miss._replace(kind=FailureKind.TRANSIENT) if miss.status == HTTPStatus.UNAUTHORIZED else miss
                for miss in failure.misses
            ]

    def _load_plugin(self) -> bool:
        """Make a new plugin for the URL. Return whether Apprise accepts it."""
        asset = apprise.AppriseAsset(app_id="Monitor", async_mode=False, service_timeout=0)
        notifier = apprise.Apprise(asset=asset)
        plugin = apprise.Apprise.instantiate(self._url, asset=asset)
        if plugin is None or not notifier.add(plugin):
            return False
        track_recipients(plugin)
        keep_login_between_retries(plugin)
        if isinstance(plugin, NotifyEmail):
            _address_copies_separately(plugin)
        self._apprise = notifier
        self._plugin: Any = plugin
        self._pager = Pager(plugin, self._url) if type(plugin).__name__ in KEY_ATTRIBUTES else None
        return True

    def _replace_plugin(self) -> None:
        """Forget what the plugin has learnt, such as a token, a connection or the rooms that a bot is in."""
        logs_out_when_deleted = hasattr(self._plugin, "__del__")
        self._load_plugin()
        self._renewal.record_renewal(time.monotonic())
        if logs_out_when_deleted:
            gc.collect()  # or that request would hold up whichever thread next runs the collector

    def _send_alert(
        self,
        alert: Mapping[str, Any],
        receipts: set[str],
        resting: Collection[str],
        *,
        checkpoint: Callable[[], None] | None,
    ) -> None:
        send_message = partial(self._send_message, alert, receipts=receipts, resting=resting, checkpoint=checkpoint)
        if self._pager is None:
            send_message(_choose_type(alert))
            return
        failures = []
        for suffix, is_open in plan_keys(alert).items():
            self._pager.select_incident(alert, suffix)
            try:
                for step in list_steps(alert, is_open=is_open):
                    if not self._pager.update_by_alias(step, build_message(alert), PAGER_TIMEOUT):
                        send_message(step, key_suffix=suffix)
            except OSError as exc:  # a service may refuse to close a key that it never got; still close the other
                failures.append(exc)
        if failures:
            raise failures[0]

    def _send_message(
        self,
        alert: Mapping[str, Any],
        notify_type: apprise.NotifyType,
        receipts: set[str],
        resting: Collection[str],
        *,
        checkpoint: Callable[[], None] | None,
        key_suffix: str = "",
    ) -> None:
        """Try each recipient once. If a failure keeps the plugin from the rest, call it again without that one."""
        title, body = describe_alert(alert)
        failed: dict[str, Recipient] = {}
        step = notify_type.value + key_suffix
        while True:
            tracker = RecipientTracker(self._url, step, receipts, {*resting, *failed}, checkpoint)
            with tracker.following():
                status = self._notify(title, body, notify_type, TIMEOUT * max(1, len(self._plugin)))
            self._uses_http |= tracker.has_used_http
            if status is apprise.AppriseResultStatus.SUCCESS:
                break
            is_abandoned = status is apprise.AppriseResultStatus.TIMEOUT
            if is_abandoned:
                tracker.active.error = DeliveryFailed(status.name, kind=FailureKind.UNANSWERED)
            first, *others = tracker.list_failed()
            tried = [recipient for recipient in others if not _was_cut_off(recipient)]
            failed |= {recipient.id: recipient for recipient in (first, *tried)}
            has_tried_all = tried == others and len(tracker.recipients) >= len(self._plugin)
            if has_tried_all or is_abandoned or first is tracker.whole:
                break

        misses = [self._explain_miss(recipient, tracker) for recipient in failed.values()]
        for recipient in tracker.skipped.values():
            if recipient.id not in failed:
                error = DeliveryFailed(_("no confirma la entrega"))
                misses.append(Miss(recipient.id, error, FailureKind.UNCONFIRMED, self._label(recipient, tracker)))
        if misses:
            raise RecipientsFailed(misses, is_partial=bool(receipts))

    def _notify(
        self, title: str, body: str, notify_type: apprise.NotifyType, timeout: float
    ) -> apprise.AppriseResultStatus:
        with self._apprise.notify(
            body=body, title=title, notify_type=notify_type, body_format=apprise.NotifyFormat.TEXT, timeout=timeout
        ) as result:
            return result.status

    def _explain_miss(self, recipient: Recipient, tracker: RecipientTracker) -> Miss:
        # Some plugins ask about all recipients before they send to any.
        evidence = recipient if recipient.error or recipient.statuses or recipient.warnings else tracker.whole
        error = self._find_error(evidence)
        kind = classify_failure(error)

        # One result for several people does not say who failed. Signal, for one, answers 400 and delivers to the rest.
        is_shared = self._count_people() > max(1, len(tracker.recipients))
        is_unexplained = tracker.has_begun and not evidence.error and not evidence.statuses
        is_ambiguous = any(status < 300 or status == HTTPStatus.BAD_REQUEST for status in evidence.statuses)
        if is_shared and (is_unexplained or is_ambiguous) and not self.is_pager:
            kind = FailureKind.UNCONFIRMED
        return Miss(recipient.id, error, kind, self._label(recipient, tracker))

    def _count_people(self) -> int:
        """Return the number of recipients. A plugin's length counts a batch of them as one."""
        return max(len(self._plugin), len(getattr(self._plugin, "targets", None) or ()))

    def _find_error(self, recipient: Recipient) -> Exception:
        if code := read_smtp_code(recipient.error):
            return DeliveryFailed(f"SMTP {code}", kind=FailureKind.REFUSED if code >= 500 else FailureKind.TRANSIENT)
        if recipient.error:
            return recipient.error
        if not recipient.statuses:
            return DeliveryFailed(clean(mask(" ".join(recipient.warnings), self._secrets), 300) or "FAILURE")
        status = max(recipient.statuses)  # a login or a lookup may have succeeded
        kind = classify_status(status)
        is_slack_bot = type(self._plugin).__name__ == "NotifySlack" and self._plugin.mode == "bot"
        if is_slack_bot and status == HTTPStatus.OK:
            return DeliveryFailed("HTTP 200, ok=false", kind=FailureKind.REFUSED, status=status)
        return DeliveryFailed(f"HTTP {status}", kind=kind, status=status, retry_after=recipient.retry_after)

    def _label(self, recipient: Recipient, tracker: RecipientTracker) -> str:
        """Name one of several recipients. One who may be a secret gets their position in the URL, as `#2`."""
        is_one_of_several = recipient.id in tracker.recipients and len(tracker.recipients) > 1
        if not is_one_of_several or self._count_people() < 2:
            return ""
        _offset, text = self._locate(recipient.key)
        if text and (type(self._plugin).__name__ in _PUBLIC_RECIPIENTS or _MAIL_OR_PHONE.fullmatch(text)):
            return clean(text, 80)
        ordered = sorted(tracker.recipients.values(), key=lambda other: self._locate(other.key)[0])
        return f"#{[other.id for other in ordered].index(recipient.id) + 1}"

    def _locate(self, key: object) -> tuple[int, str]:
        """Return the offset and text with which the URL names a plugin's key, such as `("message", "#ops")`."""
        targets = getattr(self._plugin, "targets", None)
        is_indexed = isinstance(targets, list) and len(targets) == len(self._plugin)  # and not in batches
        if is_indexed and isinstance(key, int) and 0 <= key < len(self._plugin):
            key = self._plugin.targets[key]
        url = unquote(self._url)
        texts = [str(item) for item in key if item] if isinstance(key, tuple) else [str(key)]
        for text in sorted(texts, key=len, reverse=True):
            if matches := list(re.finditer(rf"(?<![\w.-]){re.escape(text.lstrip('+#@'))}(?![\w.-])", url)):
                return matches[-1].start(), text
        return len(url), ""


def _address_copies_separately(mail: Any) -> None:
    """Give each `cc` and `bcc` address its own message. Apprise would add them to that of each `to`, on every retry."""
    if visible := sorted(mail.cc - mail.bcc):
        mail.headers["Cc"] = ", ".join(visible)
    addressed = {address for _name, address in mail.targets}
    mail.targets += [(mail.names.get(address), address) for address in sorted((mail.cc | mail.bcc) - addressed)]
    mail.cc = set()
    mail.bcc = set()


def _was_cut_off(recipient: Recipient) -> bool:
    """Return whether the mail server hung up before this recipient's message was sent."""
    error = recipient.error
    return isinstance(error, smtplib.SMTPServerDisconnected) and classify_failure(error) is FailureKind.TRANSIENT


def _choose_type(alert: Mapping[str, Any]) -> apprise.NotifyType:
    if alert["kind"] in ("test", "removed"):
        return apprise.NotifyType.INFO
    if alert["status"] == "available" or alert.get("recovered"):
        return apprise.NotifyType.SUCCESS
    is_repeat = alert["kind"] == "reminder" and not is_escalated_outage(alert)
    return apprise.NotifyType.WARNING if is_repeat else apprise.NotifyType.FAILURE
