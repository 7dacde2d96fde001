"""A client of the monitor's HTTP API, on this machine or another."""

import sys
import time
from collections.abc import Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from datetime import datetime
from http import HTTPStatus
from typing import Any, NamedTuple
from urllib.parse import quote, urlsplit

from comun import network
from comun.config.settings import Settings
from comun.consumers import QueueConsumers, describe_problems
from comun.errors import ConfigurationError
from comun.http.client import Response, fetch, fetch_all
from comun.http.conditions import parse_json
from comun.http.errors import HttpError
from comun.i18n.language import _, current
from comun.ids import requested_at
from comun.messages import PATH_HOPS, QUEUES, Role, Status
from comun.store.entries import DECODE_ERRORS
from comun.store.role_errors import RoleError, parse_error
from comun.store.service_states import ServiceReport, parse_service
from comun.text import clean
from experimento.runs.detection import MonitorIncident
from experimento.runs.trails import Trail
from experimento.system.suite_address import (
    SILENCE,
    describe_stopped_api,
    get_host_and_port,
    is_local_url,
    is_own_suite,
)

_API_TIMEOUT = 2.0  # seconds
_SLOW_TIMEOUT = 10.0  # seconds; the monitor may still be working off a load
_CONNECTIONS = 8  # for reading checks
_MAX_INCIDENTS = 1_000  # incidents in one response


class NotFound(HttpError):
    """Raised when the monitor has no such target or route."""


class MonitorState(NamedTuple):
    """What the monitor knows about its own suite."""

    has_broker: bool
    consumers: list[QueueConsumers]  # empty without the broker
    deadline: float | None  # seconds
    errors: Sequence[RoleError] = ()  # their `at` is on this machine's clock
    services: Sequence[ServiceReport] = ()  # likewise

    @property
    def refuses_writes(self) -> bool:
        """Whether the monitor's store refuses writes, so that the state of the workers is unknown."""
        return any(consumers.write_refusal for consumers in self.consumers)

    @property
    def is_stalled(self) -> bool:
        """Whether no check can be answered until someone starts or mends the broker, or starts a worker."""
        answering = [consumers for consumers in self.consumers if consumers.queue != Role.LOGS.id]
        return not self.has_broker or self.refuses_writes or any(consumers.is_abandoned for consumers in answering)

    def list_problems(self, local_consumers: Sequence[QueueConsumers] = ()) -> list[str]:
        """Return the parts of the suite that the monitor misses, each with its cure.

        `local_consumers` are those on this terminal's broker.
        """
        if not self.has_broker:
            return [
                _(
                    "La API del monitor no llega a su broker. Si el broker está en marcha, corrija BROKER_URL en la "
                    "terminal de la API. Si no, arránquelo con redis-server o con: python -m experimento broker"
                )
            ]
        sees_workers = any(consumers.workers for consumers in self.consumers)
        if not (sees_workers or self.refuses_writes) and any(consumers.workers for consumers in local_consumers):
            return [
                _(
                    "La API del monitor usa otro broker que los trabajadores, y allí ninguna cola tiene consumidor. "
                    "Reiníciela con el mismo BROKER_URL que ellos."
                )
            ]
        return describe_problems(self.consumers, self.errors, services=self.services)


@dataclass(frozen=True, slots=True)
class MonitorApi:
    """The API of the monitor that serves `url`."""

    url: str
    token: str = field(default="", repr=False)
    verify: bool = True  # False accepts any TLS certificate

    @classmethod
    def at(cls, url: str, settings: Settings) -> MonitorApi:
        """Return the API behind a URL. The token is sent only to this machine's suite."""
        parts = urlsplit(url)
        prefix = parts.path.removesuffix("/status") if parts.path.endswith("/status") else ""  # of a reverse proxy
        token = settings.monitor_token if is_own_suite(url, settings) else ""
        return cls(f"{parts.scheme}://{parts.netloc}{prefix}", token)

    def read_state(self) -> MonitorState | None:
        """Return the state of the monitor's broker and workers; None if the monitor does not give it."""
        try:
            document = self.fetch_json("/api/state", _SLOW_TIMEOUT)
            has_broker = bool(document["broker"]["ok"])
            stations = {station["queue"]: station for station in document["stations"]}
            write_refusal = clean(str(document["broker"].get("write_refusal", "")), 20)
            consumers = [_parse_consumers(stations[queue], write_refusal) for queue in QUEUES] if has_broker else []
            deadline = float(document["deadline"]) if "deadline" in document else None
            errors = [parse_error(fields) for fields in document.get("errors", ())]
            errors = [error._replace(at=time.time() - (document["now"] - error.at)) for error in errors]
            services = [parse_service(fields) for fields in document.get("services", ())]
            services = [service.shift(time.time() - document["now"]) for service in services]
        except (HttpError, *DECODE_ERRORS):
            return None
        return MonitorState(has_broker, consumers, deadline, errors, services)

    def explain_silence(self) -> str:
        """Return the cure for an API on this machine that is stopped or suspended; otherwise ""."""
        if not is_local_url(self.url):
            return ""
        try:
            network.connect(*get_host_and_port(self.url), SILENCE).close()
            fetch(f"{self.url}/health/live", timeout=SILENCE, headers=self._headers, follow=False, verify=self.verify)
        except ConnectionRefusedError:
            return describe_stopped_api(self.url)
        except TimeoutError:
            if sys.platform == "win32":
                return _("La API del monitor no responde. Si hay texto seleccionado en su ventana, pulse Esc.")
            return _("La API del monitor no responde. Si la suspendió con Ctrl-Z, reanúdela en su terminal con: fg")
        except OSError, HttpError, ConfigurationError:
            return ""
        return ""

    def count_checks(self, start: int, end: int) -> int | None:
        """Return the monitor's count of the checks between two of its timestamps (microseconds); None if unknown."""
        path = f"/api/history?from={start // 1_000_000}&to={end // 1_000_000 + 1}"
        try:
            return int(self.fetch_json(path, _SLOW_TIMEOUT)["service"]["total"])
        except (HttpError, *DECODE_ERRORS):
            return None

    def read_checks(self, ids: Sequence[str]) -> dict[str, Trail | None]:
        """Return the trail of each check, or None for one that the monitor does not know. Raises HttpError."""
        return {check_id: _parse_check(check_id, response) for check_id, response in self._fetch_checks(ids).items()}

    def read_ended_statuses(self, ids: Sequence[str]) -> dict[str, Status]:
        """Return what a client is told of checks that have ended. Raises HttpError.

        A view that raises, or that still says "in flight", leaves its client unanswered. A refusal such as 429 may be
        due to this burst of requests, so that check is left out.
        """
        statuses = {}
        for check_id, response in self._fetch_checks(ids).items():
            if response.status in (HTTPStatus.INTERNAL_SERVER_ERROR, HTTPStatus.ACCEPTED):
                statuses[check_id] = Status.UNANSWERED
            with suppress(HttpError):
                trail = _parse_check(check_id, response)
                if trail is not None and trail.status is not None:
                    statuses[check_id] = Status(trail.status)
        return statuses

    def _fetch_checks(self, ids: Sequence[str]) -> dict[str, Response]:
        responses = self._fetch([f"/status/{quote(check_id, safe='')}" for check_id in ids], _SLOW_TIMEOUT)
        return dict(zip(ids, responses, strict=True))

    def target(self, name: str) -> dict[str, Any]:
        """Return a target's `state`, `interval` and other fields. Raises HttpError."""
        return self.fetch_json(f"/api/targets/{quote(name, safe='')}")

    def incidents(self, start: int, end: int) -> list[MonitorIncident] | None:
        """Return the incidents between two timestamps (microseconds); None if the monitor does not give them."""
        try:
            document = self.fetch_json(
                f"/api/incidents?from={start // 1_000_000}&to={end // 1_000_000 + 1}&limit={_MAX_INCIDENTS}"
            )
            incidents = [_parse_incident(entry) for entry in document["incidents"]]
        except (HttpError, *DECODE_ERRORS):
            return None
        return [
            incident
            for incident in incidents
            if incident["first_failure"] <= end and (incident["recovered"] or end) >= start
        ]

    def fetch_json(self, path: str, timeout: float = _API_TIMEOUT) -> dict[str, Any]:
        """Return the JSON object at a path. Raises HttpError."""
        (response,) = self._fetch([path], timeout)
        if response.status == HTTPStatus.NOT_FOUND:
            raise NotFound(f"HTTP {response.status}")
        if response.status != HTTPStatus.OK:
            raise HttpError(f"HTTP {response.status}")
        document = parse_json(response.body)
        if not isinstance(document, dict):
            raise HttpError(_("su respuesta no es un objeto JSON"))
        return document

    @property
    def _headers(self) -> dict[str, str]:
        headers = {"Accept-Language": current()}
        if self.token:
            headers["Authorization"] = f"Bearer {self.token}"
        return headers

    def _fetch(self, paths: Sequence[str], timeout: float) -> list[Response]:
        urls = [self.url + path for path in paths]
        try:
            return fetch_all(
                urls, timeout=timeout, headers=self._headers, follow=False, at_once=_CONNECTIONS, verify=self.verify
            )
        except TimeoutError as exc:
            raise HttpError(_("no responde")) from exc
        except (ConfigurationError, ValueError) as exc:
            raise HttpError(str(exc)) from exc


def _parse_consumers(station: dict[str, Any], write_refusal: str) -> QueueConsumers:
    wrong_pids = [int(pid) for pid in station.get("wrong_workers", ())]
    is_supervised = bool(station.get("supervised"))
    return QueueConsumers(station["queue"], int(station["workers"]), wrong_pids, is_supervised, write_refusal)


def _parse_check(check_id: str, response: Response) -> Trail | None:
    if response.status == HTTPStatus.NOT_FOUND:
        return None
    if response.status not in (HTTPStatus.OK, HTTPStatus.ACCEPTED):
        raise HttpError(f"HTTP {response.status}")
    try:
        document = parse_json(response.body)
        if document["id"] != check_id:
            raise ValueError("another check")
        status = Status[document["status"].upper()]
        hops = document.get("hops", {})
        later_times = [_parse_time(hops.get(hop.name.lower())) for hop in PATH_HOPS[1:]]
        times = (requested_at(check_id), *later_times)
    except DECODE_ERRORS as exc:
        raise HttpError(_("su respuesta no describe la consulta")) from exc
    return Trail(None if status is Status.IN_FLIGHT else status, times)


def _parse_time(text: str | None) -> int | None:
    return None if text is None else round(datetime.fromisoformat(text).timestamp() * 1e6)


def _parse_incident(entry: dict[str, Any]) -> MonitorIncident:
    def read_time(key: str) -> int | None:
        return None if entry[key] is None else round(float(entry[key]) * 1e6)

    cause = entry["cause"]
    incident: MonitorIncident = {
        "target": str(entry["target"]),
        "status": str(entry["status"]),
        "cause": cause and f"{cause['code']}:{cause['detail']}".removesuffix(":"),
        "first_failure": round(float(entry["first_failure"]) * 1e6),
        "detected": read_time("detected"),
        "recovered": read_time("recovered"),
        "unobserved": read_time("unobserved"),
        "uptime_before": read_time("uptime_before"),
    }
    return {**incident, "removed": True} if entry.get("removed") else incident
