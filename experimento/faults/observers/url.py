"""Poll a monitor over HTTP for the state of one component: any monitor's URL, or a target of the suite's own."""

import hashlib
import json
from http import HTTPStatus
from urllib.parse import urlsplit

from comun.errors import ConfigurationError, SuiteError
from comun.http.client import Response, fetch
from comun.http.conditions import MISSING, decode_text, json_matches, parse_json, value_at
from comun.http.errors import HttpError
from comun.i18n.language import _
from comun.secrets import mask
from comun.text import clean
from experimento.faults.observers import CERTAIN, MonitorReport, ReportedState
from experimento.output.request_masking import mask_address
from experimento.sources.lines import LinePattern
from experimento.system.evidence.logs import SHOWN
from experimento.system.evidence.monitor_api import MonitorApi, NotFound
from experimento.system.file.fault_tables import Monitor

TIMEOUT = 10.0  # seconds for one reading


class StateUrl:
    """The `url` of a `[monitor]` table whose placeholders have been filled in."""

    shows_up = True

    def __init__(self, monitor: Monitor) -> None:
        parts = urlsplit(monitor.url)
        address = parts._replace(netloc=parts.netloc.rpartition("@")[2], query="", fragment="").geturl()
        self.name = mask_address(mask(address))
        self._monitor = monitor
        self._headers = {**({"Authorization": f"Bearer {monitor.token}"} if monitor.token else {}), **monitor.headers}

    def read(self) -> list[MonitorReport]:
        try:
            return [classify_response(self._fetch(), self._monitor)]
        except TimeoutError:
            return [MonitorReport(ReportedState.UNREADABLE, _("no responde"))]
        except (HttpError, ConfigurationError) as exc:
            return [MonitorReport(ReportedState.UNREADABLE, mask(str(exc)))]

    def find_missing_key(self) -> str:
        """Describe a pointer of `where` that the response lacks; "" if it has them all or cannot be read."""
        try:
            document = parse_json(self._fetch().body, MISSING)
        except TimeoutError, HttpError, ConfigurationError:
            return ""
        missing = (pointer for pointer in self._monitor.where if value_at(document, pointer, MISSING) is MISSING)
        if document is MISSING or (pointer := next(missing, None)) is None:
            return ""
        parent = pointer
        while (container := value_at(document, parent, MISSING)) is MISSING:
            parent = parent.rpartition("/")[0]
        if container in ({}, []):  # a list of the components that are down
            return ""
        keys = ", ".join(container) if isinstance(container, dict) else json.dumps(container, ensure_ascii=False)
        values = {"pointer": pointer, "parent": parent or "/", "keys": clean(keys, SHOWN)}
        return _("where: la respuesta no tiene {pointer}; en {parent} hay: {keys}", **values)

    def close(self) -> None:
        """Each reading has its own connection."""

    def _fetch(self) -> Response:
        return fetch(self._monitor.url, timeout=TIMEOUT, headers=self._headers)


def classify_response(response: Response, monitor: Monitor) -> MonitorReport:
    """Return the state that a response shows."""
    status = response.status
    body = decode_text(response.body)
    if status // 100 not in (2, 5) and status not in monitor.status:
        return MonitorReport(ReportedState.UNREADABLE, f"HTTP {status}")
    reads_body = bool(monitor.where or monitor.down or monitor.up)
    document = parse_json(response.body, MISSING) if monitor.where else None
    if document is MISSING or (reads_body and response.unread):
        return MonitorReport(
            ReportedState.UNREADABLE, response.unread or _("la respuesta (HTTP {status}) no es JSON", status=status)
        )
    values = {pointer: value_at(document, pointer) for pointer in monitor.where}
    excerpt = json.dumps(values, ensure_ascii=False) if values else body
    text = " ".join(f"HTTP {status} {mask(excerpt, end=4 * SHOWN)}".split())[:SHOWN]
    if _is_down(status, body, document, monitor):
        return MonitorReport(ReportedState.DOWN, text)
    if monitor.up and _has_match("up", monitor, body):
        return MonitorReport(ReportedState.UP, text, CERTAIN)
    has_values = bool(values) and None not in values.values()
    if status >= HTTPStatus.MULTIPLE_CHOICES and not has_values:  # an error of the monitor itself
        return MonitorReport(ReportedState.UNREADABLE, text)
    evidence = excerpt if has_values else "" if reads_body else hashlib.sha256(response.body).hexdigest()
    return MonitorReport(ReportedState.OTHER, text) if monitor.up else MonitorReport(ReportedState.UP, text, evidence)


def _is_down(status: int, body: str, document: object, monitor: Monitor) -> bool:
    """Return whether every given condition holds. Without any, a missing `up` or else a 5xx status means down."""
    if monitor.status or monitor.where or monitor.down:
        has_status = not monitor.status or status in monitor.status
        return has_status and json_matches(monitor.where, document) and _has_match("down", monitor, body)
    return not _has_match("up", monitor, body) if monitor.up else status >= HTTPStatus.INTERNAL_SERVER_ERROR


def _has_match(key: str, monitor: Monitor, body: str) -> bool:
    return LinePattern(f"[monitor] {key}", getattr(monitor, key)).search(body) is not None


_TICK = 1.0  # seconds between two evaluations of the monitor's alerts


class WatchedTarget:
    """A target of the suite's monitor. It is down from the moment at which the monitor opens an incident."""

    shows_up = True

    def __init__(self, api: MonitorApi, name: str) -> None:
        self.name = name
        self._api = api

    def period(self) -> float:
        """Return the seconds between two checks of this target, or between its heartbeats. Raises SuiteError."""
        try:
            target = self._api.target(self.name)
        except NotFound as exc:
            raise SuiteError(_("El monitor de la suite no tiene ningún destino «{name}».", name=self.name)) from exc
        except HttpError as exc:
            raise SuiteError(_("no se pudo leer el monitor: {detail}", detail=exc)) from exc
        return max(_TICK, *(float(target.get(key) or 0) for key in ("interval", "period")))

    def read(self) -> list[MonitorReport]:
        try:
            target = self._api.target(self.name)
        except HttpError as exc:
            return [MonitorReport(ReportedState.UNREADABLE, str(exc))]
        if target.get("state") == "up":
            return [MonitorReport(ReportedState.UP, self.name, CERTAIN)]
        if target.get("state") == "down":
            return [MonitorReport(ReportedState.DOWN, self.name)]
        return [MonitorReport(ReportedState.UNREADABLE, _("aún no conoce el estado de «{name}»", name=self.name))]

    def close(self) -> None:
        """Each reading has its own connection."""
