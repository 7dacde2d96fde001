"""Find the running instances of an application's `[[process]]` tables, and end them.

A `LocalInstance` is signalled by its PIDs on this host. A `CommandInstance` is a container, or anything else that the
table's commands stop, kill and enter.
"""

import os
import shlex
import signal
import subprocess
import time
from abc import ABC, abstractmethod
from collections.abc import Callable, Iterable, Iterator, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import psutil

from celery_accounting.settings import PAUSES_VARIABLE
from comun.config.settings import get_user_environment
from comun.errors import ConfigurationError, StoreUnavailable, SuiteError
from comun.i18n.language import _
from comun.process_start import read_start_time
from experimento.account.brokers.snapshot import read_snapshot
from experimento.causes.deploy import Deploy
from experimento.journal.containers import Container, ProcessId, mark_ended
from experimento.journal.worker_records import read_workers
from experimento.journal.workers import Worker
from experimento.processes.pids import describe_missing_wrapper, find_main_pids, find_pids, find_top_pid, match_pid
from experimento.processes.waiting import READY, wait_until
from experimento.supervision import rollback
from experimento.system import containers
from experimento.system.commands import COMMAND_TIMEOUT, run_fault_command
from experimento.system.reading import System
from experimento.system.schema import Process

BROKER = "broker"  # the name of the broker's `[[process]]`
_DEATH = 10.0  # seconds for a process to disappear after SIGKILL
_LISTING = 0.5  # seconds before the deadline at which the processes are listed, so that SIGKILL comes on time
_HEAD_START = 0.1  # seconds; a task as long as the grace period then outlasts it in every run
_FORWARDING = 2.0  # seconds in which a worker records a SIGTERM that its wrapper sent before exiting
_ENGINE_DELAY = 1.5  # seconds by which `stop` may take longer than its grace period
_TICKS = 100  # per second, in /proc
_INITS = ("docker-init", "tini", "dumb-init", "catatonit", "podman-init")  # they pass signals on


@dataclass(frozen=True)
class Instance(ABC):
    """One running copy of a `[[process]]`, with its wrapper and its descendants. Its actions raise SuiteError."""

    system: System
    process: Process
    workers: Sequence[Worker]

    @property
    @abstractmethod
    def key(self) -> str:
        """What tells it from the other instances that run now."""

    @property
    @abstractmethod
    def is_managed(self) -> bool:
        """Whether `start` asks an engine or a service manager, which gives the process an environment of its own."""

    @property
    def is_intact(self) -> bool:
        """Whether it is known to run on, although it was to be ended."""
        return False

    @abstractmethod
    def has(self, process: str) -> bool:
        """Return whether the process that a journal calls so is alive in it."""

    @abstractmethod
    def may_include(self, pid: int) -> bool:
        """Return False if none of its processes knows itself by this PID."""

    @abstractmethod
    def measure_start(self) -> float:
        """Return the seconds that its workers took from the creation of their process until they were ready."""

    @abstractmethod
    def read_environment(self) -> dict[str, str] | None:
        """Return the environment with which `start` makes one like it; None if that is unknown."""

    @abstractmethod
    def read_file(self, path: str) -> str:
        """Return a text file as its processes see it; "" if it cannot be read."""

    @abstractmethod
    def check_permission(self) -> None:
        """Raise SuiteError if it is known that this user cannot end it."""

    @abstractmethod
    def describe_missing_wrapper(self) -> str:
        """Explain that the table's `wrapper` matches nothing; "" if it does, or there is none."""

    @abstractmethod
    def list_ending_steps(self) -> list[rollback.Step]:
        """Return the steps with which an undo record sees it ended, before starting another."""

    @abstractmethod
    def kill(self) -> None:
        """Kill whatever is left of it, and wait until that is gone."""

    @abstractmethod
    def kill_pool_process(self, process: str, history: Path) -> bool:
        """Kill the pool process that a journal calls so, and return whether it was there."""

    @abstractmethod
    def stop(self) -> None:
        """Shut its workers down gracefully, past any wrapper, and end the rest."""

    @abstractmethod
    def deploy(self, *, to_all: bool, on_stopping: Callable[[], object] = lambda: None) -> Deploy:
        """End it with SIGTERM, a grace period and SIGKILL. `on_stopping` is called once its workers have the signal."""

    @abstractmethod
    def select_successors(self, workers: Sequence[Worker]) -> Sequence[Worker]:
        """Return those of some new workers that may have taken its place."""

    def abandon_start(self, command: subprocess.Popen[bytes]) -> None:
        """End what its `start` has begun."""
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(command.pid, signal.SIGKILL)

    def _reread_workers(self) -> Iterator[Worker]:
        keys = {worker.key for worker in self.workers}
        return (worker for worker in read_workers(self.system.journals) if worker.key in keys)

    def _is_aware(self) -> bool:
        """Return whether the workers have recorded a stop signal. An older celery_accounting never does."""
        return all(worker.can_pause is None or worker.stopping or worker.stopped for worker in self._reread_workers())

    def mark_if_ended(self) -> None:
        """Do as `mark_ended`, after a kill that may have hit another instance or only a part of this one."""
        if self._has_ended():
            self.mark_ended()

    @abstractmethod
    def _has_ended(self) -> bool:
        """Return whether all its processes are gone."""

    def mark_ended(self, pool_process: str = "") -> None:
        """Tell later readers of the journals what has ended here, if they cannot check that by its PID."""
        for worker in self.workers[: 1 if pool_process else None]:
            if worker.is_alive is None:
                mark_ended(self.system.journals, worker, pool_process)


@dataclass(frozen=True)
class LocalInstance(Instance):
    """Processes of this host, which may be in another PID namespace."""

    top: int
    tree: Sequence[psutil.Process]  # parents first; psutil does not signal a PID that has been reused

    @property
    def key(self) -> str:
        return f"{self.process.name}-{self.top}"

    @property
    def pids(self) -> list[int]:
        return [member.pid for member in self.tree]

    @property
    def is_managed(self) -> bool:
        return bool(self.process.unit or self.process.container) or not self._shares_namespace()

    def has(self, process: str) -> bool:
        return match_pid(process, self.pids) is not None

    def may_include(self, pid: int) -> bool:
        return pid in self.pids or not self._shares_namespace()

    def measure_start(self) -> float:
        with suppress(psutil.Error):
            mains = [(worker, match_pid(worker.process, self.pids)) for worker in self.workers]
            return max((one.started - psutil.Process(pid).create_time() for one, pid in mains if pid), default=0.0)
        return 0.0

    def read_environment(self) -> dict[str, str] | None:
        """`setproctitle` overwrites it. The `start` of another user's process runs a manager, which needs ours."""
        top = self.tree[0]
        with suppress(psutil.Error, OSError):
            is_direct = not self.is_managed and top.uids().real == os.getuid()
            if is_direct and "PATH" in (environment := top.environ()):
                return dict(environment)
        return None

    def read_file(self, path: str) -> str:
        with suppress(OSError):
            root = "" if self._shares_namespace() else f"/proc/{self.top}/root"
            return Path(root + path).read_text("utf-8", errors="replace")
        return ""

    def check_permission(self) -> None:
        self._signal(self.tree[:1], lambda member: member.send_signal(0))

    def describe_missing_wrapper(self) -> str:
        return describe_missing_wrapper(self.process, self.top)

    def list_ending_steps(self) -> list[rollback.Step]:
        """The suite may die before it has signalled anything, and the user may then start another by hand."""
        mains = [pid for worker in self.workers if (pid := match_pid(worker.process, self.pids))] or [self.top]
        steps = [*map(rollback.terminate, mains), *map(rollback.wait, filter(read_start_time, self.pids))]
        with suppress(psutil.Error):
            if self.process.pid_file or len(find_main_pids(self.process, self.system.folder)) == 1:
                steps.append(rollback.unless_replaced(self.top))
        return steps

    def kill(self) -> None:
        """Parents go first, so that none reacts to the death of a child."""
        self._kill(self._list_survivors())
        self.mark_ended()

    def kill_pool_process(self, process: str, history: Path) -> bool:
        """The worker is suspended meanwhile. If it looked before the process could be reaped, it would wait 5 s."""
        survivors = {member.pid: member for member in self._list_survivors()}
        if (pid := match_pid(process, survivors)) is None:
            return False
        parents, record = survivors[pid].parents()[:1], f"{self.process.name}-crash-{pid}"
        rollback.keep(history, record, [rollback.resume(parent.pid) for parent in parents])
        try:
            self._signal(parents, psutil.Process.suspend)
            self._kill([survivors[pid]])
        finally:
            rollback.replay(history, record, experiments=False)
        self.mark_ended(process)
        return True

    def stop(self) -> None:
        pids = {match_pid(worker.process, self.pids) for worker in self.workers}
        mains = [member for member in self.tree if member.pid in pids] if self.workers else self.tree[:1]
        self._signal(mains, psutil.Process.terminate)
        _wait_for_exit(mains, max(READY if self.workers else 0.0, self.process.grace))
        self.kill()

    def deploy(self, *, to_all: bool, on_stopping: Callable[[], object] = lambda: None) -> Deploy:
        """The wait ends early if the wrapper exits without passing the signal on: a container would end there."""
        top, grace, wrapper = self.tree[0], self.process.grace, ""
        with suppress(psutil.Error):
            wrapper = "" if to_all or any(match_pid(one.process, [top.pid]) for one in self.workers) else top.name()
        self._signal(self._list_survivors() if to_all else [top], psutil.Process.terminate)
        deadline = time.monotonic() + grace
        wait_until(lambda: self._is_aware() or not _is_alive(top), grace)
        is_swallowed = bool(wrapper) and not wait_until(self._is_aware, 0.0 if _is_alive(top) else _FORWARDING)
        if not is_swallowed:
            time.sleep(_HEAD_START)
            on_stopping()
            _wait_for_exit(self.tree, deadline - _LISTING - time.monotonic())
        survivors = self._list_survivors()
        if survivors and not is_swallowed:
            time.sleep(max(0.0, deadline - time.monotonic()))
        was_killed = not self._has_ended()
        self._signal(survivors, psutil.Process.kill)
        self.kill()
        return Deploy(tuple(one.key for one in self.workers), grace, to_all, was_killed, wrapper * is_swallowed)

    def select_successors(self, workers: Sequence[Worker]) -> Sequence[Worker]:
        return workers

    def _has_ended(self) -> bool:
        return not any(map(_is_alive, self.tree))

    def _shares_namespace(self) -> bool:
        with suppress(OSError):  # another user's, or a system without /proc
            return Path(f"/proc/{self.top}/ns/pid").readlink() == Path("/proc/self/ns/pid").readlink()
        return not self.process.container

    def _list_survivors(self) -> list[psutil.Process]:
        """Return its living processes, also those that were forked after it was found."""
        survivors = dict.fromkeys(filter(_is_alive, self.tree))
        pids = {member.pid for member in survivors}
        for member in list(survivors):
            with suppress(psutil.Error):
                survivors |= dict.fromkeys(() if member.ppid() in pids else member.children(recursive=True))
        return list(survivors)

    def _kill(self, victims: Sequence[psutil.Process]) -> None:
        self._signal(victims, psutil.Process.kill)
        if not _wait_for_exit(victims, _DEATH):
            raise SuiteError(_("«{name}» no termina.", name=self.process.name))

    def _signal(self, members: Iterable[psutil.Process], send: Callable[[psutil.Process], object]) -> None:
        """Signal each process that still exists."""
        for member in members:
            try:
                with suppress(psutil.NoSuchProcess):
                    send(member)
            except psutil.AccessDenied as exc:
                raise SuiteError(_("No hay permiso para enviar señales a «{name}».", name=self.process.name)) from exc


@dataclass(frozen=True)
class CommandInstance(Instance):
    """One life of a container."""

    container: Container | None  # as it was found; None: a broker without `exec`
    _endings: list[str] = field(default_factory=list, compare=False)  # the commands after which it was seen gone

    @property
    def key(self) -> str:
        return self.process.name

    @property
    def is_managed(self) -> bool:
        return True

    @property
    def is_intact(self) -> bool:
        with suppress(SuiteError):
            return not (self._endings or self._has_ended() or (self.workers and self._is_aware()))
        return False

    def has(self, process: str) -> bool:
        return bool(self.container and self.container.has(process))

    def may_include(self, pid: int) -> bool:
        return self.container is None or str(pid) in self.container.processes

    def measure_start(self) -> float:
        booted = self.container.booted if self.container else 0.0
        starts = (one.started - booted - int(ProcessId.of(one.process).start) / _TICKS for one in self.workers)
        return max([0.0, *starts]) if booted else 0.0

    def read_environment(self) -> dict[str, str] | None:
        """Ours, which the engine's client needs. A Compose file may pass BROKER_URL on, so that is the container's."""
        if self.container is None:
            return None
        ours = get_user_environment()
        own = {"BROKER_URL": self.container.broker_url} if "BROKER_URL" in ours and self.container.broker_url else {}
        return {name: value for name, value in ours.items() if name not in (PAUSES_VARIABLE, "BROKER_URL")} | own

    def read_file(self, path: str) -> str:
        with suppress(SuiteError):
            script = f"""while read -r line || [ "$line" ]; do printf '%s\\n' "$line"; done <{shlex.quote(path)}"""
            return containers.run_script(self.process, self.system.folder, script) if self.container else ""
        return ""

    def check_permission(self) -> None:
        """Only the engine can tell, when it is asked."""

    def describe_missing_wrapper(self) -> str:
        return ""

    def list_ending_steps(self) -> list[rollback.Step]:
        """The engine may still be stopping it, and `start` would then take it for running."""
        return [rollback.attempt(self.process.stop, self.system.folder, self._stop_timeout)]

    def kill(self) -> None:
        if self._endings:
            return
        if not self._has_ended(is_whole=True):  # an engine refuses to kill a container that has stopped
            self._run("kill")
        self._confirm_end("kill")

    def kill_pool_process(self, process: str, history: Path) -> bool:
        container = containers.inspect_container(self.process, self.system.folder)
        if not container.has(process):
            return False
        parent = container.processes[ProcessId.of(process).pid].parent
        was_there = containers.kill_child(self.process, self.system.folder, process, parent)
        self.mark_ended(process)
        return was_there

    def stop(self) -> None:
        def have_workers_ended() -> bool:
            return all(worker.stopped for worker in self._reread_workers()) or self._has_ended()

        wrapped = [worker for worker in self.workers if worker.pid != 1]  # the engine signals only PID 1
        for worker in wrapped:
            with suppress(SuiteError):  # the container may end with its worker, before `exec` has returned
                containers.send_signal(self.process, self.system.folder, worker.process, "TERM")
        if wrapped and wait_until(self._is_aware, _DEATH):
            wait_until(have_workers_ended, max(READY, self.process.grace))
        self._run("stop")
        self._confirm_end("stop")

    def deploy(self, *, to_all: bool, on_stopping: Callable[[], object] = lambda: None) -> Deploy:
        """`stop` is the deploy. Its grace period is the engine's, so it is measured."""
        aware_at: list[float] = []

        def follow(command: subprocess.Popen[bytes]) -> None:
            wait_until(lambda: command.poll() is not None or self._is_aware(), self._stop_timeout)
            if self._is_aware():
                aware_at.append(time.monotonic())
                time.sleep(_HEAD_START)
                on_stopping()
            elif command.poll() is None:
                raise subprocess.TimeoutExpired(command.args, self._stop_timeout)

        began = time.monotonic()
        self._run("stop", meanwhile=follow)
        waited = time.monotonic() - (aware_at[0] if aware_at else began)
        self._confirm_end("stop")
        was_killed = not all(worker.stopped for worker in self._reread_workers())
        is_declared = not was_killed or abs(waited - self.process.grace) < _ENGINE_DELAY
        grace = self.process.grace if is_declared else float(round(waited))
        wrapper = "" if self._is_aware() else self._name_wrapper()
        return Deploy(tuple(worker.key for worker in self.workers), grace, to_all, was_killed, wrapper)

    def select_successors(self, workers: Sequence[Worker]) -> Sequence[Worker]:
        with suppress(SuiteError):
            if workers and self.workers:
                return [*filter(containers.inspect_container(self.process, self.system.folder).has_worker, workers)]
        return []

    def abandon_start(self, command: subprocess.Popen[bytes]) -> None:
        super().abandon_start(command)
        with suppress(SuiteError):  # it may not have come up at all
            self._run("kill")

    @property
    def _stop_timeout(self) -> float:
        return self.process.grace + COMMAND_TIMEOUT

    def _run(self, key: str, meanwhile: Callable[[subprocess.Popen[bytes]], object] = lambda _command: None) -> None:
        command, timeout = getattr(self.process, key), self._stop_timeout if key == "stop" else COMMAND_TIMEOUT
        try:
            run_fault_command(command, self.system.folder, key=key, detached=True, timeout=timeout, meanwhile=meanwhile)
        except SuiteError as exc:
            raise SuiteError(f"«{self.process.name}»: {exc}") from exc

    def _has_ended(self, *, is_whole: bool = False) -> bool:
        """Return whether its workers and their children are gone, or else all it had. A later life has others."""
        if self.container is None:
            return not is_broker_up(self.system)
        try:
            now = containers.inspect_container(self.process, self.system.folder)
        except containers.NotRunning:
            return True
        mains = set() if is_whole else {str(worker.pid) for worker in self.workers}
        had = {
            (pid, one.start) for pid, one in self.container.processes.items() if not mains or mains & {pid, one.parent}
        }
        return now.host != self.container.host or had.isdisjoint((pid, one.start) for pid, one in now.processes.items())

    def _confirm_end(self, key: str) -> None:
        if not wait_until(self._has_ended, _DEATH):
            raise SuiteError(
                _("«{name}» sigue en marcha después de su «{key}»: ¿nombra esa orden otro contenedor?",
                  name=self.process.name, key=key)
            )  # fmt: skip
        self._endings.append(key)
        self.mark_ended()

    def _name_wrapper(self) -> str:
        """Return the program that got the engine's signal in the worker's place; "" if the worker is PID 1."""
        members, names = self.container.processes if self.container else {}, []
        member = members.get(str(self.workers[0].pid))
        while member and (member := members.get(member.parent)):
            names += [] if member.name in _INITS else [member.name]
        return names[-1] if names else ""


def find_instances(system: System, name: str = "") -> list[Instance]:
    """Return the instances of one `[[process]]`, or else all those that have a Celery worker, each worker once."""
    unassigned = [worker for worker in read_workers(system.journals) if worker.stopped is None]
    instances = []
    for process in system.tables.process:
        if process.name == name if name else process.part != "child" and process.name != BROKER:
            with suppress(containers.NotRunning):
                find = _find_by_commands if process.has_commands else _find_locally
                instances += [instance for instance in find(system, process, unassigned) if instance.workers or name]
    return instances


def require_instance(system: System, name: str) -> Instance:
    """Return the first instance of a `[[process]]`. Raises SuiteError, with the reason, if there is none."""
    if instances := find_instances(system, name):
        return instances[0]
    process = next(process for process in system.tables.process if process.name == name)
    if process.exec:
        containers.inspect_container(process, system.folder)
    elif not process.has_commands:
        find_pids(process, system.folder)
    raise SuiteError(_("«{name}» no está en marcha.", name=name))


def describe_shared_container(instance: Instance) -> str:
    """Explain that another table's `exec` enters the same container; "" if none does."""
    own = {worker.key for worker in instance.workers if instance.process.exec}
    for process in (one for one in instance.system.tables.process if own and one.exec and one != instance.process):
        if any(own & {one.key for one in other.workers} for other in find_instances(instance.system, process.name)):
            return _(
                "«exec» de «{name}» y el de «{other}» entran en el mismo contenedor.",
                name=instance.process.name,
                other=process.name,
            )
    return ""


def is_broker_up(system: System) -> bool:
    """Return whether the application's broker answers."""
    with suppress(ConfigurationError, StoreUnavailable):
        return bool(read_snapshot(system.broker, ()))
    return False


def _find_locally(system: System, process: Process, unassigned: list[Worker]) -> Iterator[Instance]:
    for main in find_main_pids(process, system.folder):
        with suppress(psutil.Error):  # it has just ended
            top = find_top_pid(process, main)
            tree = [psutil.Process(top), *psutil.Process(top).children(recursive=True)]
            pids = [member.pid for member in tree]
            workers = [one for one in unassigned if one.is_alive is not False and match_pid(one.process, pids)]
            unassigned[:] = [worker for worker in unassigned if worker not in workers]
            yield LocalInstance(system, process, workers, top, tree)


def _find_by_commands(system: System, process: Process, unassigned: list[Worker]) -> Iterator[Instance]:
    if process.exec:
        container = containers.inspect_container(process, system.folder)
        workers = [*filter(container.has_worker, unassigned)]
        unassigned[:] = [worker for worker in unassigned if worker not in workers]
        yield CommandInstance(system, process, workers, container)
    elif is_broker_up(system):
        yield CommandInstance(system, process, (), None)


def _wait_for_exit(members: Sequence[psutil.Process], seconds: float) -> bool:
    return wait_until(lambda: not any(map(_is_alive, members)), seconds)


def _is_alive(member: psutil.Process) -> bool:
    """Return whether a process exists. A zombie still has its connections until its last thread has ended."""
    with suppress(psutil.NoSuchProcess):
        return bool(member.is_running() and (read_start_time(member.pid) is not None or member.num_threads() > 1))
    return False
