"""Reach a system's processes and broker for one injection, and write the record that undoes it."""

import signal
from abc import ABC, abstractmethod
from collections.abc import Callable, Container, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import cache, cached_property, partial
from pathlib import Path
from typing import Any

import psutil

from comun import store
from comun.brokers.connection import resolve_direct_url
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.process_start import read_start_time
from experimento.faults.catalogue import is_added_process
from experimento.faults.inject.busy_worker import (
    catch_running_task,
    follow_load,
    kill_busy_process,
    let_worker_reserve,
)
from experimento.processes.find import find_instances, is_process_running, is_table_running, require_instance
from experimento.processes.instance import Instance
from experimento.processes.pids import find_main_pids, find_pids
from experimento.processes.restart_plan import plan_restart
from experimento.processes.waiting import READY, wait_until
from experimento.supervision import rollback
from experimento.supervision.probes import Probes
from experimento.supervision.protection import signal_process
from experimento.supervision.restart import KILL_TIMEOUT, send_signal, wait_for_replacement
from experimento.supervision.running import Running, read_supervised
from experimento.system import containers
from experimento.system.commands import run_fault_command
from experimento.system.reading import System

_DEATH = 5.0  # seconds for a process to disappear after SIGKILL


def get_running_suite(settings: Settings) -> Running:
    """Return the running suite. Raises SuiteError if there is none."""
    suite = read_supervised(settings.var_dir)
    if suite is None:
        raise SuiteError(_("No hay ninguna suite en marcha con VAR_DIR={var_dir}.", var_dir=settings.var_dir))
    return suite


class Injector(ABC):
    """What an injection can do to any system. Its methods raise SuiteError."""

    load_began = 0  # microseconds since the epoch; 0 if unknown
    held_process = ""  # the one that the suite's supervisor must leave down until the undo

    def __init__(self, fault: str, history: Path) -> None:
        self.history = history
        self.clients = ExitStack()  # connections and loads; they end with this process, so they need no undo record
        self._fault = fault

    @property
    @abstractmethod
    def broker_url(self) -> str:
        """The Redis server that broker faults apply to."""

    @abstractmethod
    def pids(self, name: str) -> list[int]:
        """Return the PIDs that a fault of this process applies to."""

    @abstractmethod
    def is_running(self, name: str) -> bool:
        """Return whether a process is running and, where that can be known, ready."""

    @abstractmethod
    def is_replaced(self, name: str, earlier_pids: Container[int]) -> bool:
        """Return whether a process has a successor that is none of `earlier_pids`. May raise psutil.Error."""

    @abstractmethod
    def started_again(self, name: str) -> None:
        """Write the undo record that restarts a killed process."""

    @abstractmethod
    def kill(self, name: str, busy: str = "") -> None:
        """Kill a process; with `busy`, a "worker" or its "child" in the middle of a task."""

    @abstractmethod
    def restart(self, name: str) -> None:
        """Stop a process gracefully."""

    def undo(self) -> None:
        """Replay the undo record, and close the injection's clients."""
        with self.clients:
            rollback.replay(self.history, self._fault, experiments=False)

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

    def undone_by(self, *steps: rollback.Step) -> None:
        rollback.keep(self.history, self._fault, steps, holds=self.held_process)

    def store(self, *words: str) -> Any:
        return store.command(self.broker_url, *words)

    def undone_by_command(self, *words: str) -> None:
        """Write an undo record that consists of one Redis command."""
        self.undone_by(rollback.command(self.broker_url, *words))

    def _kill_now(self, name: str) -> list[int]:
        main, *children = pids = self.pids(name)
        self.started_again(name)
        with self.signalling(name):
            signal_process(psutil.Process(main), psutil.Process.kill)
        for pid in children:
            with suppress(psutil.NoSuchProcess):  # it ended with its parent
                signal_process(psutil.Process(pid), psutil.Process.kill)
        return pids

    def _require_death(self, name: str, pids: list[int]) -> None:
        if not wait_until(lambda: all(read_start_time(pid) is None for pid in pids), _DEATH):
            raise SuiteError(_("«{name}» no termina.", name=name))


class SuiteInjector(Injector):
    """For the processes that the suite's supervisor runs."""

    def __init__(self, fault: str, settings: Settings, environment: dict[str, str]) -> None:
        """`environment` lets `load` find the suite. Raises SuiteError if no suite is running."""
        super().__init__(fault, settings.var_dir)
        self.settings = settings
        self.environment = environment
        self.suite = get_running_suite(settings)

    @property
    def broker_url(self) -> str:
        return self.suite.store  # a RabbitMQ broker is never targeted

    def is_running(self, name: str) -> bool:
        process = get_running_suite(self.settings).processes[name]
        return process.state == "ready" and process.pid is not None and read_start_time(process.pid) is not None

    def is_replaced(self, name: str, earlier_pids: Container[int]) -> bool:
        if (pid := get_running_suite(self.settings).processes[name].pid) is None:
            return False
        workers = psutil.Process(pid).children() if name == "api" else []  # granian replaces them itself
        return any(candidate not in earlier_pids for candidate in (pid, *(worker.pid for worker in workers)))

    def pids(self, name: str) -> list[int]:
        pid = self.pid(name)
        if not is_added_process(name):
            return [pid]
        with self.signalling(name):  # a service may work in a pool, or below a shell
            return [pid, *(child.pid for child in psutil.Process(pid).children(recursive=True))]

    def started_again(self, name: str) -> None:
        """The supervisor restarts it, so the record has no steps, and is needed only to hold the process."""
        if self.held_process:
            self.undone_by()

    def kill(self, name: str, busy: str = "") -> None:
        self._require_death(name, self._kill_now(name))
        self._wait_for_supervisor()

    def restart(self, name: str) -> None:
        """Unless the process is held, also wait for its replacement."""
        old_pid = self._require_main_pid(name)
        self.started_again(name)
        with self.signalling(name):
            signal_process(psutil.Process(old_pid), psutil.Process.terminate)
        if not self.held_process:
            wait_for_replacement(self.settings.var_dir, name, old_pid)
        elif not wait_until(lambda: read_start_time(old_pid) is None, KILL_TIMEOUT):
            send_signal(old_pid, signal.SIGKILL)
        self._wait_for_supervisor()

    def pid(self, name: str) -> int:
        """Return a process's PID; for the API, the PID of one of its workers."""
        pid = self._require_main_pid(name)
        if name == "api":
            work = Probes(self.suite.store, self.suite.url).work()
            return min(work.servers) if work and work.servers else pid
        return pid

    def place(self, name: str) -> Path:
        """Return the path of a sandbox control file. Raises SuiteError if this suite was started without it."""
        path = self.settings.var_dir / rollback.FOLDER / name
        if not path.exists():
            raise SuiteError(_("Esta suite no se arrancó con soporte para ese fallo: véase «faults list»."))
        return path

    def _require_main_pid(self, name: str) -> int:
        pid = self.suite.processes[name].pid if name in self.suite.processes else None
        if pid is None:
            raise SuiteError(_("«{name}» no está en marcha.", name=name))
        return pid

    def _wait_for_supervisor(self) -> None:
        """Wait until the supervisor has seen a held process exit. After the release, it would count that as a crash."""

        def has_noticed() -> bool:
            pid = get_running_suite(self.settings).processes[self.held_process].pid
            return pid is None or read_start_time(pid) is not None

        if self.held_process:
            wait_until(has_noticed, _DEATH)


class ApplicationInjector(Injector):
    """For another system, whose experiment file names its processes, broker and commands."""

    def __init__(self, fault: str, history: Path, system: System) -> None:
        super().__init__(fault, history)
        self.system = system
        self._undo_command = ""  # of the `[[fault]]` whose `inject` has been run
        self._folder = system.folder
        self._processes = {process.name: process for process in system.tables.process}
        self._restarts: dict[str, list[rollback.Step]] = {}
        self._resumptions: list[rollback.Step] = []  # of a container's suspended pool process

    @cached_property
    def broker_url(self) -> str:
        """The Redis server that the application uses now. It connects; raises SuiteError."""
        return resolve_direct_url(self.system.broker)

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

    def run_inject_command(self) -> None:
        """Run the `inject` of the fault's table. The undo record stays if it fails: it may have had some effect."""
        table = next(table for table in self.system.tables.fault if table.name == self._fault)
        self.undone_by(rollback.undo(table.undo, self._folder))
        self._undo_command = table.undo
        run_fault_command(table.inject, self._folder, key="inject")

    def undo(self) -> None:
        if not self._undo_command:
            super().undo()
            return
        try:  # a replay of its record would give up on a slow command
            run_fault_command(self._undo_command, self._folder, key="undo", detached=True)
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
        instances = find_instances(self.system, name)
        self._require_death(name, kill_busy_process(self, self.system, name, busy) if busy else self._kill_now(name))
        for instance in instances:
            instance.mark_if_ended()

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


class ContainerInjector(ApplicationInjector):
    """For another system's process that is stopped, killed and entered through commands."""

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
