"""The target of a fault: the suite in VAR_DIR, or the system of an experiment file with its `[[fault]]` commands."""

import subprocess
import tempfile
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, replace
from functools import cached_property
from pathlib import Path
from typing import Any, Self

import psutil

from comun import store
from comun.brokers.connection import resolve_direct_url
from comun.config.settings import Settings, get_user_environment, variable
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.inputs.text_reader import decode_line
from comun.reasons import reason
from comun.secrets import mask
from comun.shell import running_command
from comun.text import SHOWN, clean
from experimento.faults.busy_worker import list_busy_faults
from experimento.faults.catalogue import FAULTS, Fault, build_application_faults, make_command_fault
from experimento.faults.sandbox import READY, wait_until
from experimento.supervision import fault_history, rollback
from experimento.supervision.probes import Probes
from experimento.supervision.restart import wait_for_replacement
from experimento.supervision.running import Running, read_supervised
from experimento.system import processes, shell
from experimento.system.reading import System, read_system
from experimento.system.schema import Process
from experimento.system.suite import make_variable_lookup

STOCK = Path(__file__).resolve().with_name("stock.toml")  # the baseline system, which is supervised like the suite


def load_described_system(settings: Settings) -> System | None:
    """Return the system described by the file in EXPERIMENT; None if the target is the supervised suite."""
    return FaultScope.of_file(settings, variable("EXPERIMENT")).system


@dataclass(frozen=True, slots=True)
class FaultScope:
    """The system that an experiment applies to."""

    settings: Settings
    file: Path | None = None  # the experiment file that its load is run with
    system: System | None = None  # None: the processes that are supervised in VAR_DIR

    @classmethod
    def of(cls, configuration: Mapping[str, Any] | None) -> Self:
        """Read a document's `configuration`; the environment supplies what it lacks. Raises ConfigurationError."""
        configuration = configuration or {}
        settings = Settings.load()
        settings = replace(settings, var_dir=Path(configuration.get("var_dir") or settings.var_dir).resolve())
        return cls.of_file(settings, configuration.get("experiment", variable("EXPERIMENT")))

    @classmethod
    def of_file(cls, settings: Settings, path: str | None) -> Self:
        """Return the scope of an experiment file, or the suite's. Raises ConfigurationError."""
        if not path:
            return cls(settings)
        file = Path(path).resolve()
        if file == STOCK:
            return cls(settings, file)
        system = read_system(file, make_variable_lookup(settings))
        return cls(settings, file, None if system.is_suite else system)

    @property
    def history(self) -> Path:
        """The folder of its events and undo records."""
        return fault_history.folder(self.settings.var_dir, self.system.file if self.system else None)

    @property
    def environment(self) -> dict[str, str]:
        """The environment from which `load` finds the same system."""
        return get_user_environment() | {"VAR_DIR": str(self.settings.var_dir), "EXPERIMENT": str(self.file or "")}

    def fault(self, name: str) -> Fault:
        """Return one of its faults. Raises SuiteError."""
        if (fault := list_faults(self.system).get(name)) is None:
            raise SuiteError(_("No hay ningún fallo «{name}»: véase «faults list».", name=name))
        return fault

    def target(self, fault: str) -> "FaultTarget":
        """Return the target of a fault. Raises SuiteError."""
        return (
            FaultTarget(fault, self.settings)
            if self.system is None
            else ApplicationTarget(fault, self.system, self.settings)
        )


def list_faults(system: System | None) -> dict[str, Fault]:
    """Return the faults available for a system, by name. None stands for the suite."""
    if system is None:
        return dict(FAULTS)
    process_names = [process.name for process in system.tables.process]
    faults = build_application_faults(process_names, has_redis=system.tables.app is not None and system.broker.is_redis)
    command_faults = [
        make_command_fault(table.name, table.component, table.lasts, table.recovers) for table in system.tables.fault
    ]
    return faults | list_busy_faults(system) | {fault.name: fault for fault in command_faults}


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
        return process.state == "ready" and process.pid is not None and rollback.born(process.pid) is not None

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
        return [self.pid(name)]

    def started_again(self, name: str, ending: int | None = None) -> None:
        """Write the undo record that restarts a killed process. The suite needs none: its supervisor restarts it."""

    def restart(self, name: str) -> None:
        """Stop a process gracefully and wait for its replacement. Raises SuiteError."""
        old_pid = self.suite.processes[name].pid if name in self.suite.processes else None
        if old_pid is None:
            raise SuiteError(_("«{name}» no está en marcha.", name=name))
        with self.signalling(name):
            psutil.Process(old_pid).terminate()
        wait_for_replacement(self.settings.var_dir, name, old_pid)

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
        rollback.keep(self.history, self._fault, steps)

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

    @cached_property
    def broker_url(self) -> str:
        """The Redis server that the application uses now. It connects; raises SuiteError."""
        return resolve_direct_url(self._broker)

    def is_running(self, name: str) -> bool:
        return is_process_running(self._processes[name], self._folder)

    def pids(self, name: str) -> list[int]:
        return processes.find_pids(self._processes[name], self._folder)

    def run_command(self, name: str, *, undo: bool = False) -> None:
        table = self._commands[name]
        if not undo:  # the record stays if the command fails, since it may have had part of its effect
            self.undone_by(rollback.start(table.undo, self._folder))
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

        A killed child process needs no record, because its parent replaces it. The pid file is removed first: programs
        refuse to start while its PID exists, and a killed process keeps its PID until it is reaped, which never happens
        in a container without an init process.
        """
        process = self._processes[name]
        if process.start and (ending or process.part != "child"):
            before = [rollback.wait(ending)] if ending else []
            stale = [rollback.remove(self._folder / process.pid_file)] if process.pid_file else []
            self.undone_by(*before, *stale, rollback.start(process.start, self._folder))

    def restart(self, name: str) -> None:
        process = self._processes[name]
        (main, *_children) = processes.find_pids(process.model_copy(update={"part": "main"}), self._folder)
        self.started_again(name, ending=main)
        with self.signalling(name):
            psutil.Process(main).terminate()
        if not wait_until(lambda: rollback.born(main) is None, READY):
            raise SuiteError(_("«{name}» no termina.", name=name))


def is_process_running(process: Process, folder: Path) -> bool:
    """Return whether a process of another system is running. One that an earlier fault left suspended is not."""
    try:
        return bool(psutil.Process(processes.find_pids(process, folder)[0]).status() != psutil.STATUS_STOPPED)
    except (SuiteError, psutil.NoSuchProcess):
        return False


COMMAND_TIMEOUT = 120.0  # seconds for one command
_TAIL = 65_536  # bytes of a failed command's output that are searched for its last line


def run_fault_command(
    command: str, folder: Path, *, key: str, detached: bool = False, timeout: float = COMMAND_TIMEOUT
) -> None:
    """Run a shell command to completion. Raises SuiteError, which names the table's `key` and not the command.

    With `detached`, the programs that it leaves in the background outlive the experiment.
    """
    label = f"{key} ({mask(shell.get_program_name(command))})"
    # The output goes to a file: a pipe would stay open as long as a program that the command started.
    with tempfile.TemporaryFile() as output:
        try:
            with running_command(command, folder, detached=detached, stdout=output, stderr=output) as process:
                code = process.wait(timeout)
        except subprocess.TimeoutExpired:
            message = _("{command} no terminó en {seconds} s; un servidor se arranca en segundo plano",
                        command=label, seconds=round(timeout))  # fmt: skip
            raise SuiteError(message) from None
        except OSError as exc:
            raise SuiteError(f"{label}: {reason(exc)}") from exc
        if code:
            output.seek(max(0, output.seek(0, 2) - _TAIL))
            # The tail may begin inside a secret, so only the end of a long line is shown.
            lines = mask(decode_line(output.read())).strip().splitlines()
            message = _("«{program}» terminó con el código {code}", program=label, code=code)
            raise SuiteError(f"{message}: {clean(lines[-1][-SHOWN:])}" if lines else message)
