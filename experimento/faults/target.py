"""The two kinds of system that an experiment can break: the suite in VAR_DIR, and that of an experiment file."""

import re
from abc import ABC, abstractmethod
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import partial
from pathlib import Path
from urllib.parse import quote

from comun.config import env_files
from comun.config.settings import Settings, apply_env_files, get_user_environment, variable
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.messages import Role
from experimento.faults.catalogue import (
    Fault,
    build_application_faults,
    build_suite_faults,
    make_command_fault,
    make_own_fault,
)
from experimento.faults.inject.busy_worker import list_busy_faults
from experimento.faults.inject.injections import QUIET
from experimento.faults.inject.injector import (
    ApplicationInjector,
    ContainerInjector,
    Injector,
    SuiteInjector,
    get_running_suite,
)
from experimento.faults.observers import MonitorView
from experimento.faults.observers.log import MonitorLog, StatePatterns
from experimento.faults.observers.observer import StateObserver
from experimento.faults.observers.panel import SuitePanel
from experimento.faults.observers.sign_watch import SignWatch
from experimento.faults.observers.url import StateUrl, WatchedTarget
from experimento.faults.steady_state import is_system_steady, wait_for_steady_suite
from experimento.judgement.incidents import CALL_CENTER
from experimento.processes.waiting import wait_until
from experimento.runs.events import EventKind
from experimento.sources import Clock
from experimento.supervision import fault_events, fault_history
from experimento.supervision.running import read_supervised
from experimento.system.evidence.logs import open_log
from experimento.system.evidence.monitor_api import MonitorApi
from experimento.system.file.fault_tables import COMPONENT, Monitor
from experimento.system.reading import System, read_system
from experimento.system.suite import make_variable_lookup
from experimento.workload.reachability import check_reachable

STOCK = Path(__file__).resolve().with_name("stock.toml")  # the baseline system, which is supervised like the suite


@dataclass(frozen=True)
class Target(ABC):
    """The system under test. Its methods raise SuiteError."""

    settings: Settings
    file: Path | None  # the experiment file that its load is run with

    @property
    def environment(self) -> dict[str, str]:
        """The environment from which `load` finds the same system."""
        return get_user_environment() | {"VAR_DIR": str(self.settings.var_dir), "EXPERIMENT": str(self.file or "")}

    @property
    @abstractmethod
    def history(self) -> Path:
        """The folder of its events, undo records and lock."""

    @property
    def makes_own_faults(self) -> bool:
        return False

    @abstractmethod
    def prepare_history(self) -> Path:
        """Return `history`, once an experiment can write to it."""

    @abstractmethod
    def find_fault(self, name: str) -> Fault: ...

    @abstractmethod
    def is_steady(self) -> bool:
        """Wait up to QUIET seconds for the steady state, and return whether it was reached."""

    @abstractmethod
    def require_steady_state(self) -> None: ...

    def list_load_options(self) -> list[str]:
        """Return the options that `load` needs besides the `environment`."""
        return []

    @abstractmethod
    def make_injector(self, fault: Fault, *, is_repeated: bool = False) -> Injector: ...

    @abstractmethod
    def record_event(self, fault: Fault, kind: EventKind) -> None: ...

    def watch_signs(self, fault: Fault, now: Clock, *, reads_monitor: bool) -> SignWatch | None:
        """Start to look for the signs of a user's command. The suite's own injections need none."""
        return None

    @abstractmethod
    def resolve_monitor(self, fault: Fault) -> Monitor:
        """Return the monitor under test, with the fault's component filled in."""

    @abstractmethod
    def open_monitor(self, fault: Fault, now: Clock, *, reads_incidents: bool = False) -> MonitorView:
        """Start reading what the monitor says of the fault's component."""

    @abstractmethod
    def find_journaled_system(self) -> System | None:
        """Return the system whose journals and witnesses account for the requests; None if the ledger does."""

    def _find_monitor_api(self) -> MonitorApi:
        return MonitorApi.at(get_running_suite(self.settings).url, self.settings)


@dataclass(frozen=True)
class SuiteTarget(Target):
    """The processes that are supervised in VAR_DIR."""

    @property
    def history(self) -> Path:
        return self.settings.var_dir

    def prepare_history(self) -> Path:
        get_running_suite(self.settings)
        return self.history

    def find_fault(self, name: str) -> Fault:
        return _pick_fault(None, name, list_running_processes(self.settings))

    def is_steady(self) -> bool:
        return wait_for_steady_suite(self.settings, QUIET)

    def require_steady_state(self) -> None:
        if not self.is_steady():
            raise SuiteError(
                _("La suite no estaba lista antes de empezar: falta un proceso, o hay consultas en curso.")
            )

    def list_load_options(self) -> list[str]:
        return ["--url", f"{get_running_suite(self.settings).url}/status"]

    def make_injector(self, fault: Fault, *, is_repeated: bool = False) -> Injector:
        """A repeated fault holds its process down, except the API, which serves the monitor's reports."""
        injector = SuiteInjector(fault.name, self.settings, self.environment)
        if is_repeated and fault.process != Role.API.id:
            injector.held_process = fault.process
        return injector

    def record_event(self, fault: Fault, kind: EventKind) -> None:
        fault_events.record_fault_event(get_running_suite(self.settings).store, self.history, fault.name, kind)

    def resolve_monitor(self, fault: Fault) -> Monitor:
        return Monitor(target=CALL_CENTER)

    def open_monitor(self, fault: Fault, now: Clock, *, reads_incidents: bool = False) -> MonitorView:
        """Read the panel for a fault of a process, unless the user asks for the call center's incidents.

        No incident opens for a dead log manager or service, and one opens for a dead receptor only after the deadline.
        """
        if fault.process and not reads_incidents:
            return SuitePanel(self._find_monitor_api(), fault.process)
        return WatchedTarget(self._find_monitor_api(), CALL_CENTER)

    def find_journaled_system(self) -> System | None:
        return read_system(STOCK, make_variable_lookup(self.settings)) if self.file == STOCK else None


@dataclass(frozen=True)
class ApplicationTarget(Target):
    """The system that an experiment file describes."""

    system: System

    @property
    def history(self) -> Path:
        return fault_history.folder(self.settings.var_dir, self.system.file)

    @property
    def makes_own_faults(self) -> bool:
        return bool(self.system.tables.own_faults)

    def prepare_history(self) -> Path:
        return fault_history.create(self.settings.var_dir, self.system.file)

    def find_fault(self, name: str) -> Fault:
        return _pick_fault(self.system, name)

    def is_steady(self) -> bool:
        return wait_until(partial(is_system_steady, self.system), QUIET)

    def require_steady_state(self) -> None:
        if self.makes_own_faults:  # its steady state sends no request
            check_reachable(self.system, self.system.timeout)
        if not self.is_steady():
            raise SuiteError(
                _("El sistema no estaba listo antes de empezar: falta un proceso, o no acepta peticiones.")
            )

    def make_injector(self, fault: Fault, *, is_repeated: bool = False) -> Injector:
        is_container = fault.process in _list_command_tables(self.system)
        return (ContainerInjector if is_container else ApplicationInjector)(fault.name, self.history, self.system)

    def record_event(self, fault: Fault, kind: EventKind) -> None:
        fault_events.record_fault_event("", self.history, fault.name, kind)

    def watch_signs(self, fault: Fault, now: Clock, *, reads_monitor: bool) -> SignWatch | None:
        if fault.action != "command":
            return None
        with suppress(SuiteError):  # the file may have no monitor, and no requirement is about it
            if reads_monitor:
                return SignWatch(self.system, fault, now, StateObserver(self.open_monitor(fault, now), now))
        return SignWatch(self.system, fault, now)

    def resolve_monitor(self, fault: Fault) -> Monitor:
        if (monitor := self.system.tables.monitor) is None:
            raise SuiteError(describe_missing_monitor(self.system.file))
        return _fill_component(monitor, fault.component)

    def open_monitor(self, fault: Fault, now: Clock, *, reads_incidents: bool = False) -> MonitorView:
        monitor = self.resolve_monitor(fault)
        if monitor.target:
            return WatchedTarget(self._find_monitor_api(), monitor.target)
        if monitor.url:
            return StateUrl(monitor)
        log = open_log(monitor, self.system.folder, now, monitor.poll)
        return MonitorLog(log, StatePatterns(monitor.down, monitor.up), now)

    def find_journaled_system(self) -> System | None:
        return self.system


def find_target(settings: Settings, path: Path | str | None) -> Target:
    """Return the system of an experiment file, or else the suite. Raises ConfigurationError."""
    file = Path(path).resolve() if path else None
    if file is None or file == STOCK:
        return SuiteTarget(settings, file)
    system = read_system(file, make_variable_lookup(settings), needs_load=False)
    return SuiteTarget(settings, file) if system.is_suite else ApplicationTarget(settings, file, system)


def find_configured_target(file: str | None = None, var_dir: str | None = None) -> Target:
    """Return the target that these values name; by default, the variables EXPERIMENT and VAR_DIR do."""
    file = variable("EXPERIMENT") if file is None else file
    if env_files.is_about_suite(Path(file) if file else None):  # the user may have started `chaos run`
        apply_env_files()
    settings = Settings.load()
    target = find_target(replace(settings, var_dir=Path(var_dir or settings.var_dir).resolve()), file)
    if isinstance(target, ApplicationTarget):
        target.system.register_values()  # this process stores what the monitor says
    return target


def require_application(target: Target) -> ApplicationTarget:
    """Return a target that has an experiment file of its own. Raises SuiteError for the suite."""
    if not isinstance(target, ApplicationTarget):
        raise SuiteError(_("Este paso necesita el archivo de experimento de otro sistema."))
    return target


def list_running_processes(settings: Settings) -> list[str]:
    """Return the names of the running suite's processes; none if it is not running."""
    suite = read_supervised(settings.var_dir)
    return list(suite.processes) if suite else []


def list_faults(system: System | None, processes: Iterable[str] = ()) -> dict[str, Fault]:
    """Return the faults available for a system, by name. None stands for a suite that runs these `processes`."""
    if system is None:
        return build_suite_faults(processes)
    process_names = [process.name for process in system.tables.process]
    faults = build_application_faults(process_names, has_redis=system.tables.app is not None and system.broker.is_redis)
    command_faults = [
        make_own_fault(
            table.name,
            table.component,
            table.lasts if "lasts" in table.model_fields_set else 0,
            is_unserved=table.unserved,
        )
        if table.source
        else make_command_fault(table.name, table.component, table.lasts, table.recovers, table.confirm_key)
        for table in system.tables.fault
    ]
    faults = {name: fault for name, fault in faults.items() if name not in _list_signal_faults(system)}
    return faults | list_busy_faults(system) | {fault.name: fault for fault in command_faults}


def _pick_fault(system: System | None, name: str, processes: Iterable[str] = ()) -> Fault:
    if (fault := list_faults(system, processes).get(name)) is None:
        raise SuiteError(describe_missing_fault(system, name))
    return fault


def describe_missing_fault(system: System | None, name: str) -> str:
    """Explain that `list_faults` has no fault with this name."""
    if system and name in _list_signal_faults(system):
        return _(
            "«{name}» necesita un PID de esta máquina, y ese [[process]] se maneja con órdenes. Escríbalo como un "
            "[[fault]], por ejemplo con «docker compose pause» y «unpause».",
            name=name,
        )
    if system and system.tables.monitor and name in build_suite_faults(()):
        return _(
            "«{name}» es un fallo de la suite, y el archivo describe otro sistema. Para medir su monitor con ese "
            "fallo, deje en el archivo solo la tabla [monitor], y añada --here.",
            name=name,
        )
    if system and system.tables.fault:
        own = ", ".join(fault.name for fault in system.tables.fault)
        return _("No hay ningún fallo «{name}». El archivo declara: {names}.", name=name, names=own)
    return _("No hay ningún fallo «{name}»: véase «faults list».", name=name)


def _list_command_tables(system: System) -> list[str]:
    return [process.name for process in system.tables.process if process.has_commands]


def _list_signal_faults(system: System) -> set[str]:
    """Return the faults that commands cannot make: PID 1 ignores SIGSTOP from inside, and `stop` signals only it."""
    return {f"{name}-{kind}" for name in _list_command_tables(system) for kind in ("pause", "deploy-all")}


def describe_missing_monitor(file: object) -> str:
    """Return the error message for an experiment file without `[monitor]`."""
    return _(
        "Para medir la detección, {file} necesita una tabla [monitor] con log, command, sql, url o target "
        "(docs/es/faults.md).",
        file=file,
    )


def _fill_component(monitor: Monitor, component: str) -> Monitor:
    def fill(text: str) -> str:
        return text.replace(COMPONENT, component)

    where = {fill(key): fill(value) if isinstance(value, str) else value for key, value in monitor.where.items()}
    return monitor.model_copy(
        update={
            **{key: fill(getattr(monitor, key)) for key in ("log", "command", "target")},
            **{key: getattr(monitor, key).replace(COMPONENT, re.escape(component)) for key in ("down", "up")},
            "url": monitor.url.replace(COMPONENT, quote(component, safe="")),
            "sql": monitor.sql.replace(COMPONENT, component.replace("'", "''")),
            "where": where,
        }
    )
