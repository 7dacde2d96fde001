"""Evidence about a load on the suite itself: from its ledger if that is here, and otherwise from its monitor."""

import time
from collections.abc import Collection, Mapping, Sequence
from contextlib import suppress
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import Any, cast
from urllib.parse import parse_qs, urlsplit

from rich.console import Console

from comun import store
from comun.config.settings import Settings, is_configured
from comun.config.targets import DEFAULT
from comun.consumers import describe_problems
from comun.errors import StoreUnavailable, SuiteError
from comun.http.errors import HttpError
from comun.i18n.figures import count
from comun.i18n.language import _, get_text
from comun.ledger_format import LEDGER
from comun.messages import DEADLINE, QUEUES, Role, Status
from comun.secrets import mask_url
from comun.store import heartbeat, receptor_choice
from comun.store.entries import DECODE_ERRORS, parse_time
from comun.store.outbox import Outbox
from comun.store.role_errors import RoleError
from comun.text import clean
from experimento.reconciliation import verify
from experimento.reconciliation.told_answers import apply_told_answers, read_stored_statuses
from experimento.runs import records, run_folder, trails
from experimento.runs.events import Event, EventKind
from experimento.runs.models import Provenance, Reconciliation, RunPlan
from experimento.runs.records import Record
from experimento.runs.settling import SettleLimits, SettleTimer
from experimento.supervision import event_log, external_workers, provenance, running
from experimento.supervision.loaded_code import describe_loaded_code
from experimento.supervision.running import Running
from experimento.supervision.shipped_code import can_change_answers, list_edited_files
from experimento.system.evidence.delivery import MonitorResults, WorkerWatch, wait_for_checks, wait_for_delivery
from experimento.system.evidence.monitor_api import MonitorApi, MonitorState
from experimento.system.file.schema import Put
from experimento.system.suite_address import get_host_and_port, is_local_url, is_own_suite
from observatorio.watch.outages import OutageKind, ProcessOutage
from observatorio.watch.targets.events import list_outages
from observatorio.watch.targets.journal import Journal

_RECEPTOR_FAULTS = ("receptor-slow", "receptor-hanging", "receptor-malformed", "receptor-down")
_MOST_ASKED = 3_000  # results that are read over HTTP, one request each


class SuiteNotLocal(SuiteError):
    """Raised when a source of the checks' answers is not accessible from here."""


@dataclass(frozen=True, slots=True)
class SuiteEvidence:
    """Evidence from the suite's ledger, outbox, monitor and logs about a load sent to `url`."""

    url: str
    settings: Settings
    put: Put | None = None  # the load's request, whose token and TLS option also apply to the monitor's API
    since: float = field(default_factory=time.time, compare=False)  # when the load began, in epoch seconds

    @property
    def api(self) -> MonitorApi:
        """The API of the monitor that got the load."""
        api = MonitorApi.at(self.url, self.settings)
        if self.put is None:
            return api
        return replace(api, token=self.put.token or api.token, verify=not self.put.insecure)

    def told(self) -> RunPlan:
        """Return the `run.json` fields that describe the system."""
        return {"deadline": self.settings.check_deadline, "made_with": self._collect_provenance()}

    def gather(self, folder: Path, ids: Sequence[str], *, settle: SettleLimits, console: Console) -> RunPlan:
        """Wait for in-flight checks as long as `settle` allows, then write their trails and reconciliation.

        Returns further `run.json` fields. Raises SuiteNotLocal if neither the ledger nor the monitor has the answers,
        and LedgerUnreadable or StoreUnavailable if they fail.
        """
        timer = SettleTimer(settle)
        watch = WorkerWatch(self._read_worker_state, self.settings.check_deadline)

        def ask_monitor(why: str) -> RunPlan:
            return self._ask_monitor(folder, ids, why, timer=timer, console=console, watch=watch)

        try:
            suite = self._locate()
        except SuiteNotLocal as exc:
            return ask_monitor(get_text(exc))
        if doubt := self._doubt_ledger(suite):
            with suppress(SuiteNotLocal):
                return ask_monitor(doubt)
        watch.deadline = self._find_deadline()
        interrupted = wait_for_delivery(suite, ids, timer=timer, console=console, watch=watch, folder=folder)
        if not interrupted and (doubt := self._doubt_ledger(suite, ids)):
            with suppress(SuiteNotLocal):
                return ask_monitor(doubt)
        self._check_known(suite, ids)
        reconciliation = run_folder.add_repeated_ids(verify.reconcile_run(suite, ids), ids)
        ledger_trails = trails.read_ledger_trails(suite.logs_dir, ids)
        run_folder.add_later_ends(reconciliation, ledger_trails)
        apply_told_answers(reconciliation, ledger_trails, self._read_told_statuses(suite, list(ledger_trails)))
        trails.write_trails(folder, ledger_trails)
        records.write_document(folder / run_folder.RECONCILIATION, reconciliation)
        return {"interrupted": interrupted, **_describe_deadline(watch.deadline), **self._describe_receptor()}

    def find_problems(self, folder: Path, requests: Sequence[Record]) -> RunPlan:
        """Return the `run.json` fields about the parts of the suite that failed in a load, or are not running."""
        suite = running.find(self.settings)
        is_supervised = self._is_supervised(suite)
        is_own = is_own_suite(self.url, self.settings)
        start = min((request.intended for request in requests), default=0) / 1e6
        local_consumers = external_workers.read_consumers(suite) if is_own else []
        local_errors = _select_errors(external_workers.read_errors(suite), start) if is_own else []
        if is_supervised:  # its processes restart by themselves, as in a fault run
            services = external_workers.read_services(suite)
            refuses_writes = any(consumers.write_refusal for consumers in local_consumers)
            if local_errors or refuses_writes or not all(service.is_ready for service in services):
                return {"problems": describe_problems(local_consumers, local_errors, suite.processes, services)}
            reconciliation = records.read_model(folder / run_folder.RECONCILIATION, Reconciliation)
            if not (reconciliation and reconciliation.get("in_flight")):
                return {}
        if state := self.api.read_state():
            problems = state._replace(errors=_select_errors(state.errors, start)).list_problems(local_consumers)
            return {"problems": problems, "stalled": state.is_stalled and not is_supervised} if problems else {}
        is_monitor = is_own or any(request.id for request in requests)
        if is_monitor and not is_supervised and (silence := self.api.explain_silence()):
            return {"problems": [silence, *describe_problems(local_consumers, local_errors)], "stalled": True}
        # A broken hook also fails the request for the state.
        return {"problems": describe_problems(local_consumers, local_errors)} if local_errors else {}

    def find_surplus_checks(self, requests: Sequence[Record]) -> RunPlan:
        """Return the `run.json` field that says how many more checks than requests there were; nothing if none."""
        last_id = next((request.id for request in reversed(requests) if request.id), None)
        if last_id is None:
            return {}
        start = min(request.intended for request in requests)
        end = max(request.done or request.intended for request in requests)
        with suppress(SuiteNotLocal, trails.LedgerUnreadable):
            logs_dir = self._locate().logs_dir
            is_ledger_of_load = bool(trails.read_ledger_trails(logs_dir, [last_id]))
            surplus = trails.count_checks_between(logs_dir, start, end) - len(requests)
            if is_ledger_of_load and surplus > 0:
                return {"surplus_checks": surplus}
        return {}

    def happened(self, start: int, end: int) -> tuple[str | None, list[Event]]:
        """Return the source of events and the events between `start` and `end` (microseconds).

        The source is the supervisor, or else the monitor. It is None if neither is available or the load went to
        another suite. Both add the panel's outages, also those that began earlier or have not ended.
        """
        if not is_own_suite(self.url, self.settings):
            return None, []
        if suite := running.read_supervised(self.settings.var_dir):
            with suppress(OSError):
                logged_events = event_log.read_events(self.settings.var_dir, start, end)
                return "supervisor", [*logged_events, *_read_outages(suite, start, end)]
        try:
            path = f"/api/history?from={start // 1_000_000}&to={end // 1_000_000 + 1}"
            events = [_parse_event(entry) for entry in self.api.fetch_json(path)["events"]]
            return "monitor", [event for event in events if event.at <= end and (event.until or event.at) >= start]
        except (HttpError, *DECODE_ERRORS):
            return None, []

    def _read_told_statuses(self, suite: Running, ids: Sequence[str]) -> dict[str, Status]:
        """Return what `GET /status/<id>` says of the checks whose result can still be read.

        The shipped route repeats what is stored. An edited one may say anything, so it is asked too.
        """
        statuses = read_stored_statuses(store.connect(suite.store), ids)
        if not any(name.startswith("monitor/") for name in self._list_running_edits()):
            return statuses
        step = 1 + len(statuses) // _MOST_ASKED
        with suppress(HttpError):
            statuses |= self.api.read_ended_statuses(list(statuses)[::step])
        return statuses

    def _find_deadline(self) -> float:
        """Return the CHECK_DEADLINE that this terminal sets, or else that of the running suite."""
        is_set_here = self.settings.check_deadline != Settings().check_deadline or is_configured("CHECK_DEADLINE")
        state = None if is_set_here else self.api.read_state()
        return (state and state.deadline) or self.settings.check_deadline

    def _ask_monitor(
        self, folder: Path, ids: Sequence[str], why: str, *, timer: SettleTimer, console: Console, watch: WorkerWatch
    ) -> RunPlan:
        """Gather the evidence from the monitor. `why` says why the ledger cannot be used."""
        if not ids:
            raise SuiteNotLocal(why)
        api = self.api
        state = api.read_state()
        if state and state.deadline:
            watch.deadline = state.deadline
        if state is None or state.has_broker:  # otherwise the answers can be read once the broker is back
            try:
                api.read_checks(ids[-1:])
            except HttpError as exc:
                raise SuiteNotLocal(_("{why}, y el monitor no da las respuestas ({what})", why=why, what=exc)) from exc
        results = MonitorResults(api, ids)
        interrupted = wait_for_checks(results.poll, len(ids), timer=timer, console=console, watch=watch, folder=folder)
        results.read_remaining()
        forgotten = count(len(results.forgotten))
        has_lost_data = results.has_lost_data()
        if results.forgotten and not has_lost_data and not results.has_seen_trouble():
            raise SuiteNotLocal(
                _("{why}, y del monitor no se pudieron leer {n} de las respuestas", why=why, n=forgotten)
            )
        note = _("las respuestas se leyeron del monitor y no se compararon con los dos archivos, porque {why}", why=why)
        reconciliation = run_folder.add_repeated_ids(results.build_reconciliation(note), ids)
        if has_lost_data:
            loss = _(
                "el monitor ya no conoce {n} de las consultas que aceptó. "
                "Compruebe si su broker se reinició y perdió los datos",
                n=forgotten,
            )
            reconciliation["notes"].insert(0, loss)
        trails.write_trails(folder, trails.align_clock(results.trails, records.read_records(folder)))
        records.write_document(folder / run_folder.RECONCILIATION, reconciliation)
        return {"interrupted": interrupted, **_describe_deadline(watch.deadline), **self._describe_receptor()}

    def _read_worker_state(self) -> MonitorState | None:
        suite = running.find(self.settings)
        if self._is_supervised(suite):  # a missing process comes back by itself
            return MonitorState(
                has_broker=True,
                consumers=[],
                deadline=None,
                errors=external_workers.read_errors(suite),
                services=external_workers.read_services(suite),
            )
        return self.api.read_state()

    def _is_supervised(self, suite: Running) -> bool:
        """Return whether one `up` runs the monitor that got the load and all of its workers."""
        return {Role.API.id, *QUEUES} <= set(suite.processes) and is_own_suite(self.url, self.settings)

    def _shares_broker(self, suite: Running) -> bool:
        """Return whether the API beats in this terminal's store. After a restart of the store, that takes a moment."""
        if external_workers.has_api_heartbeat(suite):
            return True
        state = self.api.read_state()
        if state and state.refuses_writes:  # the API cannot beat
            return bool(external_workers.read_write_refusal(suite))
        if state is not None:
            time.sleep(heartbeat.MISSED)
        return external_workers.has_api_heartbeat(suite)

    def _doubt_ledger(self, suite: Running, delivered_ids: Collection[str] = ()) -> str:
        """Return why the ledger here may lack the load's answers, or "".

        Processes that were started by hand may use another broker or folder than this command.
        """
        if self._is_supervised(suite):
            return ""
        if not self._shares_broker(suite):
            return _("la API del monitor no usa el broker de esta terminal (BROKER_URL)")
        abandoned = [consumers.queue for consumers in external_workers.read_consumers(suite) if consumers.is_abandoned]
        if Role.LOGS.id in abandoned:
            return _("el log manager no está en marcha")
        folders = external_workers.find_logs_dirs(suite)
        if len(folders) > 1:
            return _(
                "hay log managers en varias carpetas ({folders}). Deje solo uno", folders=", ".join(map(str, folders))
            )
        if delivered_ids and not trails.read_ledger_trails(suite.logs_dir, delivered_ids):
            return _("el libro de registro de {folder} no conoce ninguna consulta de esta carga", folder=suite.logs_dir)
        return ""

    def _locate(self) -> Running:
        """Return the suite behind the address, if its outbox and ledger are on this machine. Raises SuiteNotLocal."""
        suite = running.find(self.settings)
        if not is_local_url(self.url):
            raise SuiteNotLocal(_("{url} está en otra máquina", url=mask_url(self.url)))
        if not (suite.logs_dir / LEDGER).exists():
            raise SuiteNotLocal(_("no hay libro de registro en {folder} (LOGS_DIR)", folder=suite.logs_dir))
        if suite.pid is None:
            try:
                Outbox(store.connect(suite.store)).size()
            except StoreUnavailable as exc:
                why = _("esta terminal no llega al broker {url} (BROKER_URL)", url=mask_url(suite.store))
                raise SuiteNotLocal(why) from exc
        return suite

    def _check_known(self, suite: Running, ids: Collection[str]) -> None:
        """Raise SuiteNotLocal if the load appears to have gone to a different suite.

        An API started by hand may use any port, and without a supervisor the settings are only a guess. So the load
        counts as this suite's if the supervised suite has that address, or if the ledger or outbox holds any of its
        ids.
        """
        own_url = external_workers.find_monitor_url(suite) or suite.url
        if (
            suite.pid is not None and get_host_and_port(own_url) == get_host_and_port(self.url)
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

    def _describe_receptor(self) -> RunPlan:
        """Return the plan's keys about the receptor, as the monitor reports it. A named target has no setting."""
        keys: RunPlan = {"receptor_availability": None}
        if parse_qs(urlsplit(self.url).query).get("target", [DEFAULT]) != [DEFAULT]:
            return keys
        if is_local_url(self.url) and (edited_files := self._list_running_edits()):
            keys["edited_files"] = edited_files
        with suppress(HttpError, *DECODE_ERRORS):
            receptor = self.api.fetch_json("/api/state")["receptor"]
            if str(receptor.get("model")).lower().startswith(("outages", "schedule")):
                keys["receptor_has_outages"] = True
            if replaced := self._list_replaced_receptors(receptor):
                keys["replaced_receptors"] = replaced
            keys["receptor_availability"] = float(receptor["setting"])
        return keys

    def _list_replaced_receptors(self, receptor: Mapping[str, Any]) -> list[str]:
        """Return the user's functions and components that a simulation replaced at some time during the load."""
        is_simulated = receptor.get("simulated", True)  # then they are replaced now, whatever the monitor's clock says
        if times := dict(receptor.get("replaced", {})):
            return sorted(clean(name) for name, at in times.items() if is_simulated or at >= self.since)
        if is_simulated:
            return []
        # A receptor that restarts forgets when it was replaced, but a fault leaves an event.
        _source, events = self.happened(round(self.since * 1e6), round(time.time() * 1e6))
        had_fault = any(event.kind is EventKind.INJECTED and event.name in _RECEPTOR_FAULTS for event in events)
        return [clean(receptor["model"])] if had_fault else []

    def _describe_code(self, suite: Running) -> dict[str, Any]:
        """Return the provenance's keys about the code that runs. Only a supervisor of every role knows it."""
        code = describe_loaded_code(self.settings.var_dir, self.since) if self._is_supervised(suite) else {}
        if code.get("edits"):  # the revision is that of the start-up, which a reload outdates
            code["changes"] = code["code"]
        return code or {"is_code_unknown": True}

    def _list_running_edits(self) -> list[str]:
        """Return the edited files that can change an answer, without those that no process has loaded."""
        suite = running.find(self.settings)
        code = self._describe_code(suite)
        if "edits" in code:
            return [edit["file"] for edit in code["edits"] if can_change_answers(edit["file"])]
        return [name for name in list_edited_files() if not external_workers.was_saved_after_start(suite, name)]

    def _collect_provenance(self) -> Provenance:
        """Return the run's provenance: the suite's as its supervisor recorded it, or else only the generator's.

        The machine and clock details are always the generator's. Unknown fields are omitted.
        """
        suite = running.read_supervised(self.settings.var_dir) if is_own_suite(self.url, self.settings) else None
        if suite is None or not suite.made_with:
            return {**provenance.describe_load_generator(), "is_code_unknown": True}
        made_with = {"of": "suite", **provenance.describe_machine(), **suite.made_with, **self._describe_code(suite)}
        if (api := suite.processes.get(Role.API.id)) and api.server_processes:
            made_with["api_processes"] = api.server_processes
        with suppress(StoreUnavailable):
            choice = receptor_choice.read(store.connect(suite.store))
            if choice and choice.shown != choice.configured:  # changed by `receptor set` since startup
                made_with["settings"] = {**made_with["settings"], "RECEPTOR_MODEL": choice.shown}
                if "python:" in choice.shown:  # the supervisor did not see this function being loaded
                    made_with.pop("named_files", None)
        made_with["versions"] = {**made_with["versions"], "broker": provenance.read_broker_version(suite.broker_url)}
        return cast("Provenance", made_with)  # the supervisor's part was read from its own file


def _describe_deadline(seconds: float) -> RunPlan:
    return {"deadline": seconds, "is_deadline_default": seconds == DEADLINE and not is_configured("CHECK_DEADLINE")}


def _select_errors(errors: Sequence[RoleError], start: float) -> list[RoleError]:
    """Return the errors of a load that began at `start` (epoch seconds)."""
    return [error for error in errors if error.at >= start or error.is_lasting]


def _read_outages(suite: Running, start: int, end: int) -> list[Event]:
    """Return the panel's outages between two times (microseconds). They come from the store, as the API may be out."""
    try:
        timeline = Journal(store.connect(suite.store)).read_timeline(time.time())
    except StoreUnavailable:
        note = _("el broker no contestaba al terminar, así que no se sabe si algún proceso estuvo en pausa")
        return [Event(EventKind.NOTED, "broker", end, detail=note)]
    return [Event.from_outage(outage) for outage in list_outages(timeline) if outage.overlaps(start / 1e6, end / 1e6)]


def _parse_event(event: Any) -> Event:
    """Parse an event of `/api/history`. Raises one of DECODE_ERRORS."""
    at = parse_time(event["at"])
    if "outage" not in event:
        return Event(EventKind.NOTED, "monitor", round(at * 1e6), detail=clean(event["text"]))
    fields = event["outage"]
    outage = ProcessOutage(
        kind=OutageKind(event["kind"]),
        process=clean(fields["process"]),
        start=at,
        end=None if fields["until"] is None else parse_time(fields["until"]),
        how=clean(fields["how"]),
        is_open=bool(fields["is_open"]),
    )
    return Event.from_outage(outage)
