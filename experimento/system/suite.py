"""This suite's own call center as a system under test: where it is, and what its ledger, outbox and supervisor know."""

import ipaddress
import json
import time
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit, urlunsplit

from rich.console import Console

from comun import store
from comun.config.settings import Settings, variable
from comun.errors import ConfigurationError, StoreUnavailable, SuiteError
from comun.http.client import HttpError, fetch
from comun.i18n.figures import count
from comun.i18n.language import _, current
from comun.ledger_format import LEDGER
from comun.store import receptor_choice
from comun.store.outbox import Outbox
from comun.text import clean
from experimento.interrupt import Interrupt
from experimento.progress import Bar
from experimento.reconciliation import verify
from experimento.runs import records, run_folder, trails
from experimento.runs.events import Event, Kind
from experimento.supervision import event_log, provenance, running
from experimento.supervision import external_workers as found
from experimento.supervision.running import Running
from experimento.system.reading import System, read

OWN = Path(__file__).with_name("callcenter.toml")
_PATIENCE = 2.0  # seconds for a look at the monitor that is not part of the load
_NO_ANSWER = (HttpError, TimeoutError, ConfigurationError)
_PERIOD = 0.2  # seconds between two looks at the outbox


class Elsewhere(SuiteError):
    """Raised when the suite under load cannot be looked into from here, so that only the client's view is left."""


def own(settings: Settings, url: str | None = None) -> System:
    """Return the suite's own system, at this address or where the suite that is up on this machine listens."""
    return read(OWN, variables(settings, url))


def status_url(url: str) -> str:
    """Return the address to ask: `/status` is added to one that has no path. Raises ConfigurationError."""
    try:
        parts = urlsplit(url)
        usable = parts.scheme in ("http", "https") and (parts.hostname or "").encode("idna") and parts.port != 0
    except ValueError:
        usable = False
    if not usable:
        raise ConfigurationError(_("--url {url}: no es una dirección como http://127.0.0.1:5000/status", url=url))
    return urlunsplit(parts._replace(path="/status") if parts.path in ("", "/") else parts)


def variables(settings: Settings, url: str | None = None) -> Callable[[str], str | None]:
    """Return what looks up the variables of a file: those of the environment, and those of the suite that is up.

    `url` is the address of the suite's monitor, if it is to be another one.
    """

    def look_up(name: str) -> str | None:
        if not name.startswith("SUITE_"):
            return variable(name)
        suite = running.find(settings)
        address = status_url(url or found.monitor_url(suite) or suite.url)
        return {
            "SUITE_URL": suite.url,
            "SUITE_STATUS": address,
            "SUITE_TOKEN": settings.monitor_token if is_own(address, settings) else "",  # it is nobody else's to see
            "SUITE_BROKER": suite.broker_url,
            "SUITE_LOGS": str(suite.logs_dir),
        }.get(name)

    return look_up


@dataclass(frozen=True, slots=True)
class Ledger:
    """The evidence of the suite's own witnesses about the checks of a load that went to `url`."""

    url: str
    settings: Settings

    def told(self) -> dict[str, Any]:
        """Return what `run.json` says of the system."""
        return {"deadline": self.settings.check_deadline, "made_with": self._made_with()}

    def gather(self, folder: Path, ids: Sequence[str], *, longest: float, console: Console) -> dict[str, Any]:
        """Wait until no check of the load is in flight, at most `longest` seconds, and join it with every witness.

        Trails and reconciliation go into the folder. Returns what more there is to say in `run.json`. Raises Elsewhere,
        LedgerUnreadable or StoreUnavailable if it cannot be done.
        """
        suite = self._locate()
        interrupted = wait(suite, ids, longest=longest, console=console)
        self._check_known(suite, ids)
        found = run_folder.with_repeated(verify.reconcile_run(suite, ids), ids)
        trails.write(folder, trails.from_ledger(suite.logs_dir, ids))
        records.write_document(folder / run_folder.RECONCILIATION, found)
        return {"interrupted": interrupted, "receptor_availability": self._receptor_setting()}

    def happened(self, start: int, end: int) -> tuple[str | None, list[Event]]:
        """Return who tells what happened from `start` to `end` (microseconds): the supervisor, else the monitor.

        Only the suite's own are asked: of what is under load elsewhere, and if neither tells, it is None.
        """
        if not is_own(self.url, self.settings):
            return None, []
        if running.supervised(self.settings.var_dir) is not None:
            with suppress(OSError):
                return "supervisor", event_log.between(self.settings.var_dir, start, end)
        try:
            within = f"/api/history?from={start // 1_000_000}&to={end // 1_000_000 + 1}"
            told = [_noted(each) for each in self._ask(within)["events"]]
            return "monitor", [event for event in told if start <= event.at <= end]
        except (*_NO_ANSWER, ValueError, KeyError, TypeError, OverflowError):
            return None, []

    def _locate(self) -> Running:
        """Return the suite behind the address, if its outbox and ledger are on this machine. Raises Elsewhere."""
        suite = running.find(self.settings)
        if not _is_local(self.url):
            raise Elsewhere(_("{url} está en otra máquina", url=store.masked(self.url)))
        if not (suite.logs_dir / LEDGER).exists():
            raise Elsewhere(_("no hay libro de registro en {folder} (LOGS_DIR)", folder=suite.logs_dir))
        if suite.pid is None:
            try:
                with running.explained(suite, self.settings):
                    Outbox(store.connect(suite.store)).size()
            except StoreUnavailable as exc:
                raise Elsewhere(str(exc)) from exc
        return suite

    def _check_known(self, suite: Running, ids: Collection[str]) -> None:
        """Raise Elsewhere if no witness knows a single id, unless its supervisor or its broker knows the address.

        An API that was started by hand has any port, and without a supervisor the settings are a guess: what belongs
        to this suite is known by its broker or its ledger.
        """
        own = found.monitor_url(suite) or suite.url
        if (suite.pid is not None and _address(own) == _address(self.url)) or trails.from_ledger(suite.logs_dir, ids):
            return
        if not ids and suite.pid is not None:
            raise Elsewhere(
                _(
                    "la carga fue a {url} y la suite que está en marcha aquí es {own}",
                    url=store.masked(self.url),
                    own=own,
                )
            )
        if ids and not set(ids).intersection(Outbox(store.connect(suite.store)).all_ids()):
            raise Elsewhere(
                _("el libro de registro de {folder} no conoce ninguna consulta de esta carga", folder=suite.logs_dir)
            )

    def _receptor_setting(self) -> float | None:
        """Ask the monitor which availability its receptor was set to; None if it does not say."""
        try:
            return float(self._ask("/api/state")["receptor"]["setting"])
        except (*_NO_ANSWER, ValueError, KeyError, TypeError):
            return None

    def _made_with(self) -> dict[str, Any]:
        """Return with what the run is made: of the suite, as its supervisor says, or of the load alone.

        The machine and its clock are those of the load; what nobody says is left out.
        """
        suite = running.supervised(self.settings.var_dir) if is_own(self.url, self.settings) else None
        if suite is None or not suite.made_with:
            return provenance.of_load()
        found = {"of": "suite", **provenance.of_machine(), **suite.made_with}
        with suppress(StoreUnavailable):
            choice = receptor_choice.read(store.connect(suite.store))
            if choice and choice.shown != choice.configured:  # `receptor set`, after the start
                found["settings"] = {**found["settings"], "RECEPTOR_MODEL": choice.shown}
        return {**found, "versions": {**found["versions"], "broker": provenance.broker_version(suite.broker_url)}}

    def _ask(self, path: str) -> Any:
        """Ask the monitor beside the load. Raises one of `_NO_ANSWER`, or ValueError."""
        parts = urlsplit(self.url)
        headers = {"Accept-Language": current()}
        if self.settings.monitor_token and is_own(self.url, self.settings):
            headers["Authorization"] = f"Bearer {self.settings.monitor_token}"
        url = f"{parts.scheme}://{parts.netloc}{path}"
        return json.loads(fetch(url, timeout=_PATIENCE, headers=headers, follow=False).body)


def wait(suite: Running, ids: Collection[str], *, longest: float, console: Console) -> bool:
    """Wait at most `longest` seconds until none of the ids is in flight; tell whether Ctrl-C ended the wait early.

    Raises StoreUnavailable if the outbox cannot be read at the end.
    """
    outbox = Outbox(store.connect(suite.store))
    wanted = frozenset(ids)
    end = time.monotonic() + longest
    with Interrupt() as interrupt, Bar(console, _("Entrega"), len(wanted)) as bar:
        while True:
            over = interrupt.asked or time.monotonic() >= end
            try:
                left = len(wanted.intersection(outbox.all_ids())) if outbox.size() else 0
                bar.update(len(wanted) - left, _("{n} en curso", n=count(left)))
            except StoreUnavailable as exc:
                if over:
                    raise
                bar.update(0, str(exc))
                left = None
            if over or left == 0:
                return interrupt.asked and left != 0
            time.sleep(_PERIOD)


def _noted(event: Any) -> Event:
    return Event(Kind.NOTED, "monitor", round(float(event["at"]) * 1e6), detail=clean(event["text"]))


def is_own(url: str, settings: Settings) -> bool:
    """Tell whether an address is that of the suite that is up on this machine, or that its settings say."""
    own = running.find(settings).url
    return (urlsplit(own).scheme, *_address(own)) == (urlsplit(url).scheme, *_address(url))


def _address(url: str) -> tuple[str, int]:
    parts = urlsplit(url)
    host = "127.0.0.1" if parts.hostname == "localhost" else parts.hostname or ""
    return host, parts.port or (443 if parts.scheme == "https" else 80)


def _is_local(url: str) -> bool:
    try:
        return ipaddress.ip_address(_address(url)[0]).is_loopback
    except ValueError:
        return False
