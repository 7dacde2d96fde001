"""End the instances that a proof crashes, and start them again."""

import subprocess
import time
from collections.abc import Iterator, Sequence
from contextlib import contextmanager, suppress
from pathlib import Path

import psutil

from celery_accounting.settings import PAUSES_VARIABLE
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

_LATE_ACKNOWLEDGEMENT = 2.5  # seconds; older green pools send one up to 2 s late, and not at all when they stop


class Restarter:
    """Starts again the instances that the proof ends, and in the end leaves workers that cannot be paused."""

    def __init__(self, system: System, history: Path) -> None:
        self._system, self._history = system, history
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
        if process.start:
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
        environment = {name: value for name, value in get_user_environment().items() if name != PAUSES_VARIABLE}
        environment |= {PAUSES_VARIABLE: "1"} if can_pause else {}
        for instance in instances:
            instance.kill()  # an interrupt may have come in the middle of a deploy
            process, command = instance.process, None
            if process.start:
                if process.pid_file:  # a program refuses to start while its PID exists, even as a zombie
                    (self._system.folder / process.pid_file).unlink(missing_ok=True)
                command = start_command(process.start, self._system.folder, detached=True, env=environment)
            self._starting.append((instance, command))
            self._down.remove(instance)
            rollback.forget(self._history, _name_record(instance))
        self._wait_until_ready(can_pause=can_pause)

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

        wait_until(lambda: bool(list_failures()) or is_ready(), READY)
        name, failures, has_started = self._starting[0][0].process.name, list_failures(), is_ready()
        if can_pause and any(command for _instance, command in self._starting):
            self._pausable |= {worker.key for worker in list_new_workers() if worker.can_pause}
        self._starting = []
        if not has_started and failures:
            name, code = failures[0]
            raise SuiteError(_("«start» de «{name}» terminó con el código {code}.", name=name, code=code))
        if not has_started:
            raise SuiteError(_("«{name}» no volvió a arrancar en {seconds:g} s.", name=name, seconds=READY))


def _name_record(instance: Instance) -> str:
    return f"{instance.process.name}-crash-{instance.top}"


def _answers(system: System) -> bool:
    with suppress(ConfigurationError, StoreUnavailable):
        return bool(read_snapshot(system.broker, ()))
    return False
