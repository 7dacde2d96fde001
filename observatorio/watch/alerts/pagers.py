"""Open and close incidents in the on-call services of Apprise, with one key per incident.

Left to itself, Apprise sends no key, one key for everything, or a hash of the title, which changes on recovery.
"""

import hashlib
import json
from collections.abc import Mapping
from typing import Any
from urllib.parse import parse_qs, quote

import requests
from apprise import NotifyType
from apprise.plugins.jira import JIRA_API_LOOKUP
from apprise.plugins.opsgenie import OPSGENIE_API_LOOKUP

from comun.config.targets import DEFAULT
from observatorio.watch.alerts import https

KEY_ATTRIBUTES = {  # Apprise's plugin → its attribute for the service's key of an incident
    "NotifyFireHydrant": "dedup",
    "NotifyGoAlert": "dedup",
    "NotifyILert": "dedup",
    "NotifyIncidentIO": "dedup",
    "NotifyJira": "alias",
    "NotifyOpsgenie": "alias",
    "NotifyOpsiMate": "dedup",
    "NotifyPagerDuty": "dedup",
    "NotifyPagerTree": "thirdparty",
    "NotifySIGNL4": "external_id",
    "NotifySplunk": "entity_id",
    "NotifySquadcast": "dedup",
}
_ALERT_APIS = {"NotifyJira": JIRA_API_LOOKUP, "NotifyOpsgenie": OPSGENIE_API_LOOKUP}  # addresses by region
_ACTION_PATHS = {"close": "/close", "acknowledge": "/acknowledge", "note": "/notes", "delete": ""}


class Pager:
    """Points one Apprise plugin at the incident of each alert."""

    def __init__(self, plugin: Any, url: str) -> None:
        """A key in the URL becomes the prefix of every key. An `action` in it is kept."""
        self._plugin = plugin
        self._attribute = KEY_ATTRIBUTES[type(plugin).__name__]
        self._addresses = _ALERT_APIS.get(type(plugin).__name__)
        self._prefix = getattr(plugin, self._attribute) or "monitor"
        if "action" not in parse_qs(url.partition("?")[2].lower()):
            plugin.action = "map"  # a success closes the incident
        if self._addresses:  # a second request with the same alias is a duplicate, and its responders are dropped
            plugin.batch_size = plugin.default_batch_size

    def select_incident(self, alert: Mapping[str, Any], suffix: str = "") -> None:
        """Give the plugin the key of an alert's incident. It is computed from the alert, so it outlasts a restart."""
        start = alert["since"] if alert["kind"] == "test" else alert.get("first_failure")
        identity = json.dumps([alert.get("target", DEFAULT), start and f"{start:.6f}"]) + suffix
        setattr(self._plugin, self._attribute, f"{self._prefix}-{hashlib.sha256(identity.encode()).hexdigest()[:24]}")

    def update_by_alias(self, notify_type: NotifyType, note: str, timeout: float) -> bool:
        """Close or update the selected alert of Opsgenie or Jira. Return False if sending is left to Apprise.

        Apprise addresses the alert by a request id that it keeps in memory. Without one it sends nothing and reports
        success. Raises requests' errors.
        """
        plugin = self._plugin
        if self._addresses is None:
            return False
        action = plugin.mapping[notify_type] if plugin.action == "map" else plugin.action
        if action not in _ACTION_PATHS:
            return False
        plugin.throttle()  # the service works asynchronously, and must have created the alert first
        response = https.request(
            "DELETE" if action == "delete" else "POST",
            f"{self._addresses[plugin.region_name]}/{quote(plugin.alias, safe='')}{_ACTION_PATHS[action]}",
            params={"identifierType": "alias"},
            json={"source": plugin.app_id, "note": note, **({"user": plugin.user} if plugin.user else {})},
            headers={"Authorization": f"GenieKey {plugin.apikey}"},
            verify=plugin.verify_certificate,
            timeout=timeout,
            allow_redirects=False,
        )
        if not 200 <= response.status_code < 300:
            raise requests.HTTPError(f"status {response.status_code}", response=response)
        return True


def list_steps(alert: Mapping[str, Any], *, is_open: bool) -> list[NotifyType]:
    """Return what to send to a pager: a failure opens the incident, and a success closes it. A test does both."""
    if alert["kind"] == "test":
        return [NotifyType.WARNING, NotifyType.SUCCESS]
    return [NotifyType.FAILURE if is_open else NotifyType.SUCCESS]
