"""The target of a fault: the suite in VAR_DIR, or the system of an experiment file with its `[[fault]]` commands."""

import signal
from collections.abc import Callable, Container, Iterable, Iterator, Mapping
from contextlib import contextmanager, suppress
from dataclasses import dataclass, replace
from functools import cache, cached_property, partial
from pathlib import Path
from typing import Any, Self

import psutil

from comun import store
from comun.brokers.connection import resolve_direct_url
from comun.config import env_files
from comun.config.settings import Settings, apply_env_files, get_user_environment, variable
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.process_start import read_start_time
from experimento.faults.catalogue import (
    Fault,
    build_application_faults,
    build_suite_faults,
    is_added_process,
    make_command_fault,
    make_own_fault,
)
from experimento.faults.inject.busy_worker import (
    catch_running_task,
    follow_load,
    kill_busy_process,
    let_worker_reserve,
    list_busy_faults,
)
from experimento.faults.inject.confirmation import Confirmation
from experimento.processes.find import find_instances, is_process_running, is_table_running, require_instance
from experimento.processes.instance import Instance
from experimento.processes.pids import find_main_pids, find_pids
from experimento.processes.restart_plan import plan_restart
from experimento.processes.waiting import READY, wait_until
from experimento.supervision import fault_history, rollback
from experimento.supervision.probes import Probes
from experimento.supervision.protection import signal_process
from experimento.supervision.restart import KILL_TIMEOUT, send_signal, wait_for_replacement
from experimento.supervision.running import Running, read_supervised
from experimento.system import containers
from experimento.system.commands import run_fault_command
from experimento.system.reading import System, read_system
from experimento.system.suite import make_variable_lookup

STOCK = Path(__file__).resolve().with_name("stock.toml")  # the baseline system, which is supervised like the suite
_DEATH = 5.0  # seconds for a process to disappear after SIGKILL


@dataclass(frozen=True, slots=True)
class FaultScope:
    """The system that an experiment applies to."""

    settings: Settings
    file: Path | None = None  # the experiment file that its load is run with
    system: System | None = None  # None: the processes that are supervised in VAR_DIR
    recovers: float | None = None  # seconds that replace each fault's own limit

    @classmethod
    def of(cls, configuration: Mapping[str, Any] | None) -> Self:
        """Read a document's `configuration`; the environment supplies what it lacks. Raises ConfigurationError."""
        configuration = configuration or {}
        file = configuration.get("experiment", variable("EXPERIMENT"))
        if env_files.is_about_suite(Path(file) if file else None):  # the user may have started `chaos run`
            apply_env_files()
        settings = Settings.load()
        settings = replace(settings, var_dir=Path(configuration.get("var_dir") or settings.var_dir).resolve())
        scope = cls.of_file(settings, file)
        return replace(scope, recovers=float(configuration.get("recovers", 0)) or None)

    @classmethod
    def of_file(cls, settings: Settings, path: str | None) -> Self:
        """Return the scope of an experiment file, or the suite's. Raises ConfigurationError."""
        if not path:
            return cls(settings)
        file = Path(path).resolve()
        if file == STOCK:
            return cls(settings, file)
        system = read_system(file, make_variable_lookup(settings), needs_load=False)
        return cls(settings, file, None if system.is_suite else system)

    @property
    def history(self) -> Path:
        """The folder of its events and undo records."""
        return fault_history.folder(self.settings.var_dir, self.system.file if self.system else None)

    @property
    def environment(self) -> dict[str, str]:
        """The environment from which `load` finds the same system."""
        return get_user_environment() | {"VAR_DIR": str(self.settings.var_dir), "EXPERIMENT": str(self.file or "")}

    def require_system(self) -> System:
        """Return the system of its experiment file. Raises SuiteError if it is the suite."""
        if self.system is None:
            raise SuiteError(_("Este paso necesita el archivo de experimento de otro sistema."))
        return self.system

    def fault(self, name: str) -> Fault:
        """Return one of its faults. Raises SuiteError."""
        processes = [] if self.system else list_running_processes(self.settings)
        if (fault := list_faults(self.system, processes).get(name)) is None:
            raise SuiteError(describe_missing_fault(self.system, name))
        return replace(fault, recovers=self.recovers or fault.recovers)

    def find_confirmation(self, fault: str) -> Confirmation | None:
        """Return what confirms a fault, if it is a `[[fault]]` table that has such a key."""
        if self.system is None:
            return None
        tables = [table for table in self.system.tables.fault if table.name == fault and table.confirm_key]
        if not tables:
            return None
        table = tables[0].model_copy(update={"recovers": self.recovers or tables[0].recovers})
        return Confirmation(table, self.system.folder)

    def target(self, fault: str) -> FaultTarget:
        """Return the target of a fault. Raises SuiteError."""
        if self.system is None:
            return FaultTarget(fault, self.settings)
        definition = list_faults(self.system).get(fault)
        has_commands = definition and definition.arguments.get("process") in _list_command_tables(self.system)
        return (CommandTarget if has_commands else ApplicationTarget)(fault, self.system, self.settings)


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
        make_own_fault(table.name, table.component, table.lasts if "lasts" in table.model_fields_set else 0)
        if table.source
        else make_command_fault(table.name, table.component, table.lasts, table.recovers, table.confirm_key)
        for table in system.tables.fault
    ]
    faults = {name: fault for name, fault in faults.items() if name not in _list_signal_faults(system)}
    return faults | list_busy_faults(system) | {fault.name: fault for fault in command_faults}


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


def get_running_suite(settings: Settings) -> Running:
    """Return the running suite. Raises SuiteError if there is none."""
    suite = read_supervised(settings.var_dir)
    if suite is None:
        raise SuiteError(_("No hay ninguna suite en marcha con VAR_DIR={var_dir}.", var_dir=settings.var_dir))
    return suite


class FaultTarget:
    """The supervised suite as the target of one fault: find its processes and write the fault's undo record."""

    system: System | None = None  # None: the suite
    load_began = 0  # microseconds since the epoch; 0 if unknown
    held_process = ""  # the one that the supervisor must leave down until the undo

    def __init__(self, fault: str, settings: Settings | None = None) -> None:
        """Raises SuiteError if no suite is running."""
        self.settings = settings or Settings.load()
        self.history = self.settings.var_dir
        self.suite = get_running_suite(self.settings)
        self._fault = fault

    @cached_property
    def broker_url(self) -> str:
        """The Redis server that broker faults apply to. This is the store: a RabbitMQ broker is never targeted."""
        return self.suite.store

    @property
    def environment(self) -> dict[str, str]:
        """The environment from which `load` finds the suite."""
        return FaultScope(self.settings).environment

    def is_running(self, name: str) -> bool:
        """Return whether a process is running and, where that can be known, ready. Raises SuiteError."""
        process = get_running_suite(self.settings).processes[name]
        return process.state == "ready" and process.pid is not None and read_start_time(process.pid) is not None

    def is_replaced(self, name: str, earlier_pids: Container[int]) -> bool:
        """Return whether a process has a successor that is none of `earlier_pids`. Raises SuiteError, psutil.Error."""
        if (pid := get_running_suite(self.settings).processes[name].pid) is None:
            return False
        workers = psutil.Process(pid).children() if name == "api" else []  # granian replaces them itself
        return any(candidate not in earlier_pids for candidate in (pid, *(worker.pid for worker in workers)))

    def wait_for_supervisor(self) -> None:
        """Wait until the supervisor has seen a held process exit. After the release, it would count that as a crash."""

        def has_noticed() -> bool:
            pid = get_running_suite(self.settings).processes[self.held_process].pid
            return pid is None or read_start_time(pid) is not None

        if self.held_process:
            wait_until(has_noticed, _DEATH)

    @contextmanager
    def signalling(self, name: str) -> Iterator[None]:
        """Turn a failed signal into SuiteError, and drop the undo record, which would start a second instance."""
        try:
            yield
        except (psutil.NoSuchProcess, psutil.AccessDenied) as exc:
            rollback.forget(self.history, self._fault)
            if isinstance(exc, psutil.AccessDenied):
                raise SuiteError(_("No hay permiso para enviar señales a «{name}».", name=name)) from exc
            raise SuiteError(_("«{name}» no está en marcha.", name=name)) from exc

    def pids(self, name: str) -> list[int]:
        """Return the PIDs that the fault applies to. Raises SuiteError."""
        pid = self.pid(name)
        if not is_added_process(name):
            return [pid]
        with self.signalling(name):  # a service may work in a pool, or below a shell
            return [pid, *(child.pid for child in psutil.Process(pid).children(recursive=True))]

    def started_again(self, name: str, ending: int | None = None) -> None:
        """Write the undo record that restarts a killed process.

        The suite's supervisor restarts it, so here the record has no steps, and is needed only to hold the process.
        """
        if self.held_process:
            self.undone_by()

    def kill(self, name: str, busy: str = "") -> None:
        """Kill a process; with `busy`, a "worker" or its "child" in the middle of a task. Raises SuiteError."""
        instances = find_instances(self.system, name) if self.system else []
        pids = kill_busy_process(self, self.system, name, busy) if busy and self.system else self._kill_now(name)
        if not wait_until(lambda: all(read_start_time(pid) is None for pid in pids), _DEATH):
            raise SuiteError(_("«{name}» no termina.", name=name))
        for instance in instances:
            instance.mark_if_ended()

    def _kill_now(self, name: str) -> list[int]:
        main, *children = pids = self.pids(name)
        self.started_again(name)
        with self.signalling(name):
            signal_process(psutil.Process(main), psutil.Process.kill)
        for pid in children:
            with suppress(psutil.NoSuchProcess):  # it ended with its parent
                signal_process(psutil.Process(pid), psutil.Process.kill)
        return pids

    def restart(self, name: str) -> None:
        """Stop a process gracefully and, unless it is held, wait for its replacement. Raises SuiteError."""
        old_pid = self.suite.processes[name].pid if name in self.suite.processes else None
        if old_pid is None:
            raise SuiteError(_("«{name}» no está en marcha.", name=name))
        self.started_again(name)
        with self.signalling(name):
            signal_process(psutil.Process(old_pid), psutil.Process.terminate)
        if not self.held_process:
            wait_for_replacement(self.settings.var_dir, name, old_pid)
        elif not wait_until(lambda: read_start_time(old_pid) is None, KILL_TIMEOUT):
            send_signal(old_pid, signal.SIGKILL)

    def pid(self, name: str) -> int:
        """Return a process's PID; for the API, the PID of one of its workers. Raises SuiteError."""
        pid = self.suite.processes[name].pid if name in self.suite.processes else None
        if pid is None:
            raise SuiteError(_("«{name}» no está en marcha.", name=name))
        if name == "api":
            work = Probes(self.suite.store, self.suite.url).work()
            return min(work.servers) if work and work.servers else pid
        return pid

    def run_command(self, name: str, *, undo: bool = False) -> None:
        """Run the `inject` or `undo` command of a `[[fault]]` table. Raises SuiteError."""
        raise SuiteError(_("No hay ningún fallo «{name}»: véase «faults list».", name=name))

    def undone_by(self, *steps: rollback.Step) -> None:
        rollback.keep(self.history, self._fault, steps, holds=self.held_process)

    def store(self, *words: str) -> Any:
        return store.command(self.broker_url, *words)

    def undone_by_command(self, *words: str) -> None:
        """Write an undo record that consists of one Redis command."""
        self.undone_by(rollback.command(self.broker_url, *words))

    def place(self, name: str) -> Path:
        """Return the path of a sandbox control file. Raises SuiteError if this suite was started without it."""
        path = self.settings.var_dir / rollback.FOLDER / name
        if not path.exists():
            raise SuiteError(_("Esta suite no se arrancó con soporte para ese fallo: véase «faults list»."))
        return path


class ApplicationTarget(FaultTarget):
    """Another system as the target of one fault. Its experiment file names its processes and broker."""

    system: System

    def __init__(self, fault: str, system: System, settings: Settings | None = None) -> None:
        """Create the history folder, without contacting the system."""
        self.settings = settings or Settings.load()
        self.history = fault_history.create(self.settings.var_dir, system.file)
        self.system = system
        self._commands = {table.name: table for table in system.tables.fault}
        self._broker = system.broker
        self._fault = fault
        self._folder = system.folder
        self._processes = {process.name: process for process in system.tables.process}
        self._restarts: dict[str, list[rollback.Step]] = {}
        self._resumptions: list[rollback.Step] = []  # of a container's suspended pool process

    @cached_property
    def broker_url(self) -> str:
        """The Redis server that the application uses now. It connects; raises SuiteError."""
        return resolve_direct_url(self._broker)

    def is_running(self, name: str) -> bool:
        return is_process_running(self._processes[name], self._folder, self.system.journals)

    def is_replaced(self, name: str, earlier_pids: Container[int]) -> bool:
        # A match is not enough: another instance, or a pool process that outlived its parent, matches too.
        process = self._processes[name]
        if process.part == "child":
            pids = find_pids(process.model_copy(update={"part": "group"}), self._folder, self.system.journals)
        else:
            pids = find_main_pids(process, self._folder, self.system.journals)
        return any(pid not in earlier_pids for pid in pids)

    def pids(self, name: str) -> list[int]:
        return find_pids(self._processes[name], self._folder, self.system.journals)

    def run_command(self, name: str, *, undo: bool = False) -> None:
        table = self._commands[name]
        if not undo:  # the record stays if the command fails, since it may have had part of its effect
            self.undone_by(rollback.undo(table.undo, self._folder))
            run_fault_command(table.inject, self._folder, key="inject")
            return
        try:
            run_fault_command(table.undo, self._folder, key="undo", detached=True)
        except SuiteError as exc:
            raise SuiteError(_("el fallo puede seguir activo: {why}", why=exc)) from exc
        finally:
            rollback.forget(self.history, self._fault)

    def started_again(self, name: str, ending: int | None = None) -> None:
        """Write the undo record that runs the process's `start` command, after the PID `ending`, if given, has exited.

        A killed child process needs no record, because its parent replaces it. Raises SuiteError if `start` cannot run.
        """
        if (ending or self._processes[name].part != "child") and (steps := self._plan_restart(name)):
            self.undone_by(*([rollback.wait(ending)] if ending else []), *steps)

    def kill(self, name: str, busy: str = "") -> None:
        if busy == "worker" and self._processes[name].part != "child":
            self._plan_restart(name)  # now: a suspended worker has to be killed at once
        super().kill(name, busy)

    def _plan_restart(self, name: str) -> list[rollback.Step]:
        if name not in self._restarts:
            instance = require_instance(self.system, name)
            self._restarts[name] = plan_restart(instance, instance.read_environment()).list_steps()
        return self._restarts[name]

    def restart(self, name: str) -> None:
        process = self._processes[name]
        (main, *_children) = find_pids(process.model_copy(update={"part": "main"}), self._folder, self.system.journals)
        self.started_again(name, ending=main)
        with self.signalling(name):
            signal_process(psutil.Process(main), psutil.Process.terminate)
        if not wait_until(lambda: read_start_time(main) is None, READY):
            raise SuiteError(_("«{name}» no termina.", name=name))


class CommandTarget(ApplicationTarget):
    """Another system, where the fault's process is stopped, killed and entered through commands."""

    def is_running(self, name: str) -> bool:
        return is_table_running(self.system, self._processes[name])

    def is_replaced(self, name: str, earlier_pids: Container[int]) -> bool:
        return self.is_running(name)  # it has no PID on this machine

    def kill(self, name: str, busy: str = "") -> None:
        instance = require_instance(self.system, name)
        steps = plan_restart(instance, instance.read_environment()).list_steps() if busy != "child" else []
        runner = self._hold_busy_process(instance, busy) if busy else ""
        if busy == "child":
            instance.kill_pool_process(runner, self.history)
            rollback.forget(self.history, self._fault)
            return
        self.undone_by(*self._resumptions, *steps)
        instance.kill()
        self.undone_by(*steps)

    def restart(self, name: str) -> None:
        instance = require_instance(self.system, name)
        steps = plan_restart(instance, instance.read_environment()).list_steps()
        self.undone_by(*instance.list_ending_steps(), *steps)
        instance.deploy(to_all=False)
        self.undone_by(*steps)

    def _hold_busy_process(self, instance: Instance, victim: str) -> str:
        """Return a process that runs a task. A pool process is suspended there, and a main process is left running."""
        process = instance.process
        tasks = follow_load(self, self.system)
        mains = {worker.process for worker in instance.workers}

        @cache
        def is_own(runner: str) -> bool:
            if runner in mains:
                return victim == "worker"
            return instance.has(runner) or require_instance(self.system, process.name).has(runner)  # a new child

        def hold(runner: str) -> Callable[[], object]:
            if runner in mains:
                return lambda: None
            resume = containers.build_signal_command(process, runner, "CONT")
            self._resumptions = [rollback.attempt(resume, self._folder, containers.EXEC_TIMEOUT)]
            self.undone_by(*self._resumptions)
            containers.send_signal(process, self._folder, runner, "STOP")
            return partial(containers.send_signal, process, self._folder, runner, "CONT")

        runner = catch_running_task(process.name, tasks, is_own, mains.__contains__, hold)
        if runner not in mains:
            let_worker_reserve(tasks, None)
        return runner
