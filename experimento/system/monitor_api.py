"""Read a target's state and the incidents from the HTTP API of the suite's monitor."""

import json
from dataclasses import dataclass
from http import HTTPStatus
from typing import Any
from urllib.parse import quote, urlsplit

from comun.config.settings import Settings
from comun.errors import ConfigurationError
from comun.http.client import HttpError, fetch
from comun.i18n.language import _
from experimento.runs.incidents import MonitorIncident
from experimento.system.suite import is_own_suite

_TIMEOUT = 2.0  # seconds
_MAX_INCIDENTS = 1_000  # incidents in one response


class NotFound(HttpError):
    """Raised when the monitor has no such target or route."""


@dataclass(frozen=True, slots=True)
class MonitorApi:
    """The API of the monitor that serves `url`."""

    url: str
    token: str = ""

    @classmethod
    def at(cls, url: str, settings: Settings) -> "MonitorApi":
        """Return the API behind a URL. The token is sent only to this machine's suite."""
        parts = urlsplit(url)
        return cls(f"{parts.scheme}://{parts.netloc}", settings.monitor_token if is_own_suite(url, settings) else "")

    def target(self, name: str) -> dict[str, Any]:
        """Return a target's `state`, `interval` and other fields. Raises HttpError."""
        return self._get(f"/api/targets/{quote(name, safe='')}")

    def incidents(self, start: int, end: int) -> list[MonitorIncident] | None:
        """Return the incidents between two timestamps (microseconds); None if the monitor does not give them."""
        try:
            document = self._get(
                f"/api/incidents?from={start // 1_000_000}&to={end // 1_000_000 + 1}&limit={_MAX_INCIDENTS}"
            )
            incidents = [_parse_incident(entry) for entry in document["incidents"]]
        except (HttpError, KeyError, TypeError, ValueError, OverflowError):
            return None
        return [
            incident
            for incident in incidents
            if incident["first_failure"] <= end and (incident["recovered"] or end) >= start
        ]

    def _get(self, path: str) -> dict[str, Any]:
        headers = {"Authorization": f"Bearer {self.token}"} if self.token else {}
        try:
            response = fetch(self.url + path, timeout=_TIMEOUT, headers=headers, follow=False)
            if response.status != HTTPStatus.OK:
                raise (NotFound if response.status == HTTPStatus.NOT_FOUND else HttpError)(f"HTTP {response.status}")
            return dict(json.loads(response.body))
        except TimeoutError as exc:
            raise HttpError(_("no responde")) from exc
        except (ConfigurationError, TypeError, ValueError) as exc:
            raise HttpError(str(exc)) from exc


def _parse_incident(entry: dict[str, Any]) -> MonitorIncident:
    def read_time(key: str) -> int | None:
        return None if entry[key] is None else round(float(entry[key]) * 1e6)

    cause = entry["cause"]
    return {
        "target": str(entry["target"]),
        "status": str(entry["status"]),
        "cause": cause and f"{cause['code']}:{cause['detail']}".removesuffix(":"),
        "first_failure": round(float(entry["first_failure"]) * 1e6),
        "detected": read_time("detected"),
        "recovered": read_time("recovered"),
        "unobserved": read_time("unobserved"),
        "uptime_before": read_time("uptime_before"),
    }
