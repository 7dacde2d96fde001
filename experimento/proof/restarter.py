"""End the instances that a proof crashes, and start them again."""

import os
import re
import signal
import subprocess
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import contextmanager, suppress
from functools import cache
from pathlib import Path
from shutil import which

import psutil

from celery_accounting.settings import PAUSES_VARIABLE
from comun.config.durations import spoken
from comun.config.settings import get_user_environment
from comun.errors import ConfigurationError, StoreUnavailable, SuiteError
from comun.i18n.language import _
from comun.shell import start_command
from experimento.account.brokers.snapshot import read_snapshot
from experimento.faults.busy_worker import match_pid
from experimento.faults.instances import Instance, find_instances, kill_processes, send_signals, wait_for_exit
from experimento.faults.sandbox import READY, wait_until
from experimento.journal.worker_records import read_workers
from experimento.journal.workers import Worker
from experimento.supervision import rollback
from experimento.system.reading import System

_START_MARGIN = 5  # times the slowest start, since a proof keeps the machine busy
_LATE_ACKNOWLEDGEMENT = 2.5  # seconds; older green pools send one up to 2 s late, and not at all when they stop


class Restarter:
    """Starts again the instances that the proof ends, and in the end leaves workers that cannot be paused."""

    def __init__(self, system: System, history: Path, warn: Callable[[str], object] = lambda _message: None) -> None:
        self._system, self._history, self._warn = system, history, cache(warn)  # each warning once
        self._environments: dict[int, dict[str, str]] = {}  # of each instance that is down, by its top PID
        self._last_read: dict[str, dict[str, str]] = {}  # the latest environment of each `[[process]]`
        self._slowest_start = 0.0  # seconds
        self._down: list[Instance] = []  # ended, or about to be
        self._starting: list[tuple[Instance, subprocess.Popen[bytes] | None]] = []
        self._known: set[str] = set()  # the workers that were recorded before the first of those went down
        self._pausable: set[str] = set()  # the workers that were given the variable here

    @contextmanager
    def ending(self, instance: Instance) -> Iterator[None]:
        """Note that the block ends an instance. If this process is killed, an undo record starts it again."""
        send_signals(instance.process.name, instance.tree[:1], lambda member: member.send_signal(0))
        if not (self._down or self._starting):
            self._known = {worker.key for worker in read_workers(self._system.journals)}
        process, folder = instance.process, self._system.folder
        self._slowest_start = max(self._slowest_start, measure_start(instance))
        if process.start:
            self._environments[instance.top] = self._choose_environment(instance)
            stale = [rollback.remove(folder / process.pid_file)] if process.pid_file else []
            steps = [*map(rollback.wait, filter(rollback.born, instance.pids)), *stale]
            rollback.keep(self._history, _name_record(instance), [*steps, rollback.start(process.start, folder)])
        self._down.append(instance)
        yield

    def kill(self, instance: Instance) -> None:
        """Kill an instance. Raises SuiteError."""
        with self.ending(instance):
            instance.kill()

    def kill_pool_process(self, name: str, child: psutil.Process) -> None:
        """Kill a pool process, which its worker replaces. Raises SuiteError.

        The worker is suspended for that instant. If it looked before the process could be reaped, it would look again
        only 5 s later.
        """
        parents, record = child.parents()[:1], f"{name}-crash-{child.pid}"
        rollback.keep(self._history, record, [rollback.resume(parent.pid) for parent in parents])
        try:
            send_signals(name, parents, psutil.Process.suspend)
            kill_processes(name, [child])
        finally:
            rollback.replay(self._history, record, experiments=False)

    def stop(self, instances: Sequence[Instance]) -> None:
        """Shut workers down gracefully, past any wrapper. Raises SuiteError."""
        if any(worker.pool in ("gevent", "eventlet") for instance in instances for worker in instance.workers):
            time.sleep(_LATE_ACKNOWLEDGEMENT)  # or the request that has just ended would run again
        for instance in instances:
            pids = {match_pid(worker.process, instance.pids) for worker in instance.workers}
            with self.ending(instance):
                mains = [member for member in instance.tree if member.pid in pids]
                send_signals(instance.process.name, mains, psutil.Process.terminate)
                wait_for_exit(mains, max(READY, instance.process.grace))
                instance.kill()

    def start_broker(self) -> None:
        """Start the broker if it is down, and wait until it answers. Raises SuiteError."""
        self._start([instance for instance in self._down if not instance.workers], can_pause=False)

    def start_all(self, *, can_pause: bool = True) -> None:
        """Start whatever is down, and wait until it is ready. Raises SuiteError."""
        self.start_broker()
        self._start(list(self._down), can_pause=can_pause)

    def restore(self) -> None:
        """Leave everything running, with workers as their `start` command makes them. Raises SuiteError."""
        with suppress(SuiteError):  # the other instances are still to be restored
            self._wait_until_ready(can_pause=True)
        self.start_broker()
        self.stop(
            [
                instance
                for instance in find_instances(self._system)
                if any(worker.key in self._pausable for worker in instance.workers)
                and instance.top not in {other.top for other in self._down}
            ]
        )
        self.start_all(can_pause=False)

    def _start(self, instances: Sequence[Instance], *, can_pause: bool) -> None:
        for instance in instances:
            instance.kill()  # an interrupt may have come in the middle of a deploy
            process, command = instance.process, None
            if process.start:
                if process.pid_file:  # a program refuses to start while its PID exists, even as a zombie
                    (self._system.folder / process.pid_file).unlink(missing_ok=True)
                environment = self._environments[instance.top] | ({PAUSES_VARIABLE: "1"} if can_pause else {})
                command = start_command(process.start, self._system.folder, detached=True, env=environment)
            self._starting.append((instance, command))
            self._down.remove(instance)
            rollback.forget(self._history, _name_record(instance))
        self._wait_until_ready(can_pause=can_pause)

    def _choose_environment(self, instance: Instance) -> dict[str, str]:
        """Return the environment for an instance's `start`: its own, if it can be read, without our pause variable."""
        process, ours = instance.process, get_user_environment()
        own = _read_environment(instance) or self._last_read.get(process.name)  # it may have died already
        if own is None:
            if instance.workers and not (process.unit or process.container):
                message = _(
                    "No se puede leer el entorno de «{name}»: se reinicia con el de esta orden.", name=process.name
                )
                self._warn(message)
            # Celery's command line obeys the variable, which would move the worker to the suite's broker.
            is_foreign = ours.get("BROKER_URL") != self._system.broker.url and "BROKER_URL" not in process.start
            dropped = {PAUSES_VARIABLE, "BROKER_URL"} if is_foreign else {PAUSES_VARIABLE}
            return {name: value for name, value in ours.items() if name not in dropped}
        if any(worker.key in self._pausable for worker in instance.workers):
            own.pop(PAUSES_VARIABLE, None)
        self._last_read[process.name] = own
        return _complete_environment(own, process.start, ours)

    def _wait_until_ready(self, *, can_pause: bool) -> None:
        if not self._starting:
            return
        expected = sum(len(instance.workers) for instance, _command in self._starting)

        def list_new_workers() -> list[Worker]:
            workers = (worker for worker in read_workers(self._system.journals) if worker.is_alive is not False)
            return [worker for worker in workers if worker.key not in self._known]

        def is_ready() -> bool:
            return len(list_new_workers()) >= expected if expected else _answers(self._system)

        def list_failures() -> list[tuple[str, int]]:
            return [(one.process.name, code) for one, command in self._starting if command and (code := command.poll())]

        default = max(READY, _START_MARGIN * self._slowest_start)
        timeout = max(instance.process.start_timeout or default for instance, _command in self._starting)
        wait_until(lambda: bool(list_failures()) or is_ready(), timeout)
        name, failures, has_started = self._starting[0][0].process.name, list_failures(), is_ready()
        commands = [(instance, command) for instance, command in self._starting if command]
        if can_pause and any(PAUSES_VARIABLE not in self._environments[one.top] for one, _command in commands):
            self._pausable |= {worker.key for worker in list_new_workers() if worker.can_pause}
        self._starting = []
        # A worker that came up later would keep the pause variable, so `restore` has to start it anew.
        for instance, command in commands if can_pause and not has_started else ():
            with suppress(ProcessLookupError, PermissionError):
                os.killpg(command.pid, signal.SIGKILL)
            self._down.append(instance)
        if not has_started and failures:
            name, code = failures[0]
            raise SuiteError(_("«start» de «{name}» terminó con el código {code}.", name=name, code=code))
        if not has_started:
            raise SuiteError(
                _(
                    "«{name}» no volvió a arrancar en {time}. Si necesita más, ponga start_timeout en su [[process]].",
                    name=name,
                    time=spoken(timeout),
                )
            )


def measure_start(instance: Instance) -> float:
    """Return the seconds that an instance's workers took from the creation of their process until they were ready."""
    with suppress(psutil.Error):
        mains = [(worker, match_pid(worker.process, instance.pids)) for worker in instance.workers]
        return max((worker.started - psutil.Process(pid).create_time() for worker, pid in mains if pid), default=0.0)
    return 0.0


def _read_environment(instance: Instance) -> dict[str, str] | None:
    """Return the environment of an instance that `start` runs directly; None if it is hidden or was overwritten.

    `setproctitle` overwrites it. The `start` of a container, a unit or another user's process runs a
    manager, which needs our environment.
    """
    top = instance.tree[0]
    with suppress(psutil.Error, OSError):
        namespaces = {path.readlink() for pid in (top.pid, "self") if (path := Path(f"/proc/{pid}/ns/pid")).exists()}
        is_direct = not (instance.process.unit or instance.process.container) and len(namespaces) < 2
        if is_direct and top.uids().real == os.getuid() and "PATH" in (environment := top.environ()):
            return dict(environment)
    return None


def _complete_environment(own: dict[str, str], start: str, ours: Mapping[str, str]) -> dict[str, str]:
    """Add what `start` cannot run without: the variables that it names, and our PATH if only that has its program."""
    named = {name: ours[name] for name in re.findall(r"\$\{?(\w+)", start) if name in ours}
    words = set(re.findall(r"(?<![^\s;&|'\"(])[\w.-]+(?=\s|$)", start))
    needs_path = any(which(word, path=ours.get("PATH")) and not which(word, path=own["PATH"]) for word in words)
    return named | own | ({"PATH": own["PATH"] + os.pathsep + ours["PATH"]} if needs_path else {})


def _name_record(instance: Instance) -> str:
    return f"{instance.process.name}-crash-{instance.top}"


def _answers(system: System) -> bool:
    with suppress(ConfigurationError, StoreUnavailable):
        return bool(read_snapshot(system.broker, ()))
    return False
