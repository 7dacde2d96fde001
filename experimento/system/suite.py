"""The suite's own call center as a system under test, with evidence from its ledger, outbox and supervisor."""

import ipaddress
import json
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from http import HTTPStatus
from pathlib import Path
from typing import Any
from urllib.parse import SplitResult, parse_qs, quote, urlsplit, urlunsplit

from rich.console import Console

from comun import store
from comun.config import addresses
from comun.config.settings import Settings, variable
from comun.config.targets import DEFAULT
from comun.errors import ConfigurationError, StoreUnavailable, SuiteError
from comun.http.client import HttpError, fetch
from comun.i18n.figures import count
from comun.i18n.language import _, current
from comun.ledger_format import LEDGER
from comun.secrets import mask_url
from comun.store import receptor_choice
from comun.store.outbox import Outbox
from comun.text import clean
from experimento.interrupt import Interrupt
from experimento.output.progress import ProgressBar
from experimento.reconciliation import verify
from experimento.runs import records, run_folder, trails
from experimento.runs.detection import MonitorIncident
from experimento.runs.events import Event, EventKind
from experimento.supervision import event_log, provenance, running
from experimento.supervision import external_workers as found
from experimento.supervision.running import Running
from experimento.system.reading import System, read_system

OWN = Path(__file__).with_name("callcenter.toml")
_TIMEOUT = 2.0  # timeout in seconds for monitor queries outside the load
_NO_ANSWER = (HttpError, TimeoutError, ConfigurationError)
_PERIOD = 0.2  # seconds between outbox polls


class SuiteNotLocal(SuiteError):
    """Raised when the suite's ledger or outbox is not accessible from here, leaving only the client's records."""


def load_suite_system(settings: Settings, url: str | None = None) -> System:
    """Return the suite as a system under test, at `url` or at the address of the locally running suite."""
    return read_system(OWN, make_variable_lookup(settings, url))


def complete_status_url(url: str) -> str:
    """Return the URL to request, adding `/status` if it has no path. Raises ConfigurationError."""
    parts = split_url_option(url)
    return urlunsplit(parts._replace(path="/status") if parts.path in ("", "/") else parts)


def split_url_option(url: str, label: str = "--url") -> SplitResult:
    """Split an HTTP URL of the command line. Raises ConfigurationError, which does not quote its login."""
    try:
        parts = urlsplit(url)
        usable = parts.scheme in ("http", "https") and (parts.hostname or "").encode("idna") and parts.port != 0
    except ValueError:
        usable = False
    if not usable or addresses.has_cut_login(url):
        message = _(
            "{label} {url}: no es una dirección como http://127.0.0.1:5000/status",
            label=label,
            url=addresses.hide_login(url),
        )
        raise ConfigurationError(addresses.add_login_hint(message, url))
    return parts


def make_variable_lookup(settings: Settings, url: str | None = None) -> Callable[[str], str | None]:
    """Return the variable lookup for experiment files: `SUITE_*` from the running suite, others from the environment.

    `url` overrides the address of the suite's monitor.
    """

    def look_up(name: str) -> str | None:
        if not name.startswith("SUITE_"):
            return variable(name)
        suite = running.find(settings)
        address = complete_status_url(url or found.find_monitor_url(suite) or suite.url)
        return {
            "SUITE_URL": suite.url,
            "SUITE_STATUS": address,
            "SUITE_TOKEN": settings.monitor_token
            if is_own_suite(address, settings)
            else "",  # never sent to other hosts
            "SUITE_BROKER": suite.broker_url,
            "SUITE_LOGS": str(suite.logs_dir),
        }.get(name)

    return look_up


@dataclass(frozen=True, slots=True)
class SuiteEvidence:
    """Evidence from the suite's ledger, outbox and logs about a load sent to `url`."""

    url: str
    settings: Settings

    def told(self) -> dict[str, Any]:
        """Return the `run.json` fields that describe the system."""
        return {"deadline": self.settings.check_deadline, "made_with": self._collect_provenance()}

    def gather(self, folder: Path, ids: Sequence[str], *, longest: float, console: Console) -> dict[str, Any]:
        """Wait up to `longest` seconds for in-flight checks, then write their trails and reconciliation.

        Returns further `run.json` fields. Raises Elsewhere, LedgerUnreadable or StoreUnavailable.
        """
        suite = self._locate()
        interrupted = wait_for_delivery(suite, ids, longest=longest, console=console)
        self._check_known(suite, ids)
        reconciliation = run_folder.add_repeated_ids(verify.reconcile_run(suite, ids), ids)
        trails.write_trails(folder, trails.read_ledger_trails(suite.logs_dir, ids))
        records.write_document(folder / run_folder.RECONCILIATION, reconciliation)
        return {"interrupted": interrupted, "receptor_availability": self._fetch_receptor_setting()}

    def happened(self, start: int, end: int) -> tuple[str | None, list[Event]]:
        """Return the source of events and the events between `start` and `end` (microseconds).

        The source is the supervisor, or else the monitor. It is None if neither is available or the load went to
        another suite.
        """
        if not is_own_suite(self.url, self.settings):
            return None, []
        if running.read_supervised(self.settings.var_dir) is not None:
            with suppress(OSError):
                return "supervisor", event_log.read_events(self.settings.var_dir, start, end)
        try:
            path = f"/api/history?from={start // 1_000_000}&to={end // 1_000_000 + 1}"
            events = [_parse_event(entry) for entry in self._fetch_json(path)["events"]]
            return "monitor", [event for event in events if start <= event.at <= end]
        except (*_NO_ANSWER, ValueError, KeyError, TypeError, OverflowError):
            return None, []

    def _locate(self) -> Running:
        """Return the suite behind the address, if its outbox and ledger are on this machine. Raises Elsewhere."""
        suite = running.find(self.settings)
        if not _is_local(self.url):
            raise SuiteNotLocal(_("{url} está en otra máquina", url=mask_url(self.url)))
        if not (suite.logs_dir / LEDGER).exists():
            raise SuiteNotLocal(_("no hay libro de registro en {folder} (LOGS_DIR)", folder=suite.logs_dir))
        if suite.pid is None:
            try:
                with running.explain_store_errors(suite, self.settings):
                    Outbox(store.connect(suite.store)).size()
            except StoreUnavailable as exc:
                raise SuiteNotLocal(str(exc)) from exc
        return suite

    def _check_known(self, suite: Running, ids: Collection[str]) -> None:
        """Raise Elsewhere if the load appears to have gone to a different suite.

        An API started by hand may use any port, and without a supervisor the settings are only a guess. So the load
        counts as this suite's if the supervised suite has that address, or if the ledger or outbox holds any of its
        ids.
        """
        own_url = found.find_monitor_url(suite) or suite.url
        if (
            suite.pid is not None and _get_host_and_port(own_url) == _get_host_and_port(self.url)
        ) or trails.read_ledger_trails(suite.logs_dir, ids):
            return
        if not ids and suite.pid is not None:
            raise SuiteNotLocal(
                _(
                    "la carga fue a {url} y la suite que está en marcha aquí es {own}",
                    url=mask_url(self.url),
                    own=own_url,
                )
            )
        if ids and not set(ids).intersection(Outbox(store.connect(suite.store)).all_ids()):
            raise SuiteNotLocal(
                _("el libro de registro de {folder} no conoce ninguna consulta de esta carga", folder=suite.logs_dir)
            )

    def _fetch_receptor_setting(self) -> float | None:
        """Return the receptor's configured availability as the monitor reports it; None for a named target."""
        if parse_qs(urlsplit(self.url).query).get("target", [DEFAULT]) != [DEFAULT]:
            return None
        try:
            return float(self._fetch_json("/api/state")["receptor"]["setting"])
        except (*_NO_ANSWER, ValueError, KeyError, TypeError):
            return None

    def _collect_provenance(self) -> dict[str, Any]:
        """Return the run's provenance: the suite's as its supervisor recorded it, or else only the generator's.

        The machine and clock details are always the generator's. Unknown fields are omitted.
        """
        suite = running.read_supervised(self.settings.var_dir) if is_own_suite(self.url, self.settings) else None
        if suite is None or not suite.made_with:
            return provenance.describe_load_generator()
        made_with = {"of": "suite", **provenance.describe_machine(), **suite.made_with}
        with suppress(StoreUnavailable):
            choice = receptor_choice.read(store.connect(suite.store))
            if choice and choice.shown != choice.configured:  # changed by `receptor set` since startup
                made_with["settings"] = {**made_with["settings"], "RECEPTOR_MODEL": choice.shown}
        return {
            **made_with,
            "versions": {**made_with["versions"], "broker": provenance.read_broker_version(suite.broker_url)},
        }

    def _fetch_json(self, path: str) -> Any:
        """Fetch a JSON document from the monitor. Raises one of `_NO_ANSWER`, or ValueError."""
        parts = urlsplit(self.url)
        headers = {"Accept-Language": current()}
        if self.settings.monitor_token and is_own_suite(self.url, self.settings):
            headers["Authorization"] = f"Bearer {self.settings.monitor_token}"
        url = f"{parts.scheme}://{parts.netloc}{path}"
        return json.loads(fetch(url, timeout=_TIMEOUT, headers=headers, follow=False).body)


def wait_for_delivery(suite: Running, ids: Collection[str], *, longest: float, console: Console) -> bool:
    """Wait up to `longest` seconds until none of the ids is in flight; return whether Ctrl-C cut the wait short.

    Raises StoreUnavailable if the outbox is still unreadable at the end.
    """
    outbox = Outbox(store.connect(suite.store))
    wanted_ids = frozenset(ids)
    end = time.monotonic() + longest
    with Interrupt() as interrupt, ProgressBar(console, _("Entrega"), len(wanted_ids)) as bar:
        while True:
            is_over = interrupt.asked or time.monotonic() >= end
            try:
                in_flight = len(wanted_ids.intersection(outbox.all_ids())) if outbox.size() else 0
                bar.update(len(wanted_ids) - in_flight, _("{n} en curso", n=count(in_flight)))
            except StoreUnavailable as exc:
                if is_over:
                    raise
                bar.update(0, str(exc))
                in_flight = None
            if is_over or in_flight == 0:
                return interrupt.asked and in_flight != 0
            time.sleep(_PERIOD)


def _parse_event(event: Any) -> Event:
    return Event(EventKind.NOTED, "monitor", round(float(event["at"]) * 1e6), detail=clean(event["text"]))


def is_own_suite(url: str, settings: Settings) -> bool:
    """Return whether a URL points to the locally running suite or, if none runs, to the configured address."""
    own_url = running.find(settings).url
    return (urlsplit(own_url).scheme, *_get_host_and_port(own_url)) == (urlsplit(url).scheme, *_get_host_and_port(url))


def _get_host_and_port(url: str) -> tuple[str, int]:
    parts = urlsplit(url)
    host = "127.0.0.1" if parts.hostname == "localhost" else parts.hostname or ""
    return host, parts.port or (443 if parts.scheme == "https" else 80)


def _is_local(url: str) -> bool:
    try:
        return ipaddress.ip_address(_get_host_and_port(url)[0]).is_loopback
    except ValueError:
        return False


_API_TIMEOUT = 2.0  # seconds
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
            response = fetch(self.url + path, timeout=_API_TIMEOUT, headers=headers, follow=False)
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
