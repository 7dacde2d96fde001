"""End the instances that a proof crashes, and start them again."""

import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import ExitStack, contextmanager, suppress
from functools import cache
from operator import attrgetter
from pathlib import Path
from typing import IO, NamedTuple

from celery_accounting.settings import PAUSES_VARIABLE
from comun.config.durations import spoken
from comun.errors import StoreUnavailable, SuiteError
from comun.i18n.language import _
from comun.shell import start_command
from experimento.journal.worker_records import read_workers
from experimento.journal.workers import Worker
from experimento.processes.instance import (
    BROKER,
    Instance,
    describe_shared_container,
    find_instances,
    is_broker_up,
    require_instance,
)
from experimento.processes.restart_plan import Restart, plan_restart
from experimento.processes.services import is_serving
from experimento.processes.waiting import READY, wait_until
from experimento.supervision import redis_settings, rollback
from experimento.system.commands import quote_last_line, read_output
from experimento.system.reading import System

_START_MARGIN = 5  # times the slowest start, since a proof keeps the machine busy
_LATE_ACKNOWLEDGEMENT = 2.5  # seconds; older green pools send one up to 2 s late, and not at all when they stop
_SETTINGS = (  # of a worker or its tasks' defaults, on which a crash's outcome depends
    *("broker_url", "broker_options", "visibility_timeout", "confirm_publish", "result_backend_url"),
    *("pool", "prefetch_multiplier", "acks_late", "reject_on_worker_lost", "time_limit", "soft_time_limit"),
)


class RedisChanged(SuiteError):
    """Raised when Redis came back without loading its append-only file, so that a loss would prove nothing."""


class _Launch(NamedTuple):
    """An instance that is starting."""

    restart: Restart
    command: subprocess.Popen[bytes] | None  # None: a supervisor starts it
    errors: IO[bytes] | None  # of an engine's client. A worker would write to it as long as it lives


class Restarter:
    """Starts again the instances that the proof ends, and in the end leaves none that can be paused."""

    def __init__(self, system: System, history: Path, warn: Callable[[str], object] = lambda _message: None) -> None:
        self._system, self._history, self._warn = system, history, cache(warn)  # each warning once
        self._last_read: dict[str, dict[str, str]] = {}  # the latest environment of each `[[process]]`
        self._slowest_start = 0.0  # seconds
        self._down: dict[str, Restart] = {}  # ended, or about to be, by the instance's key
        self._starting: list[_Launch] = []
        self._known: set[str] = set()  # the workers that were recorded before the first of those went down
        self._pausable: set[str] = set()  # the workers that were given the variable here
        self._pausable_services: set[str] = set()  # and the names of the other processes, such as the web server
        self._records: dict[str, list[rollback.Step]] = {}  # the steps of the undo records, by name
        self._containers: list[Restart] = []  # that ran at first
        self.changed_settings: set[str] = set()  # those in which a restarted worker differed

    def plan(self, instance: Instance) -> Restart:
        """Return how an instance would start again, without our pause variable. Raises SuiteError if it could not."""
        instance.check_permission()
        name = instance.process.name
        own = instance.read_environment() or self._last_read.get(name)  # it may have died already
        if own is not None:
            if name in self._pausable_services or any(worker.key in self._pausable for worker in instance.workers):
                own.pop(PAUSES_VARIABLE, None)
            self._last_read[name] = own
        return plan_restart(instance, own)

    @contextmanager
    def ending(self, instance: Instance) -> Iterator[None]:
        """Note that the block ends an instance. If this process is killed, an undo record starts it again."""
        restart = self.plan(instance)
        if restart.warning:
            self._warn(restart.warning)
        if not (self._down or self._starting):
            self._known = {worker.key for worker in read_workers(self._system.journals)}
        self._slowest_start = max(self._slowest_start, instance.measure_start())
        self._keep_undo_record(restart)
        self._down[instance.key] = restart
        try:
            yield
        except SuiteError:
            if instance.is_intact:  # its command failed, so there is nothing to start again
                del self._down[instance.key]
                rollback.forget(self._history, _name_record(instance))
            raise

    def _keep_undo_record(self, restart: Restart) -> None:
        if steps := restart.list_steps():
            name = _name_record(restart.instance)
            self._records[name] = [*restart.instance.list_ending_steps(), *steps]
            rollback.keep(self._history, name, self._records[name])

    def note_containers(self) -> None:
        """Remember the running containers, since a wrong `stop` or `kill` may end any. Raises SuiteError."""
        tables = (process for process in self._system.tables.process if process.exec)
        for instance in [require_instance(self._system, process.name) for process in tables]:
            if why := describe_shared_container(instance):
                raise SuiteError(why)
            with suppress(SuiteError):  # its own crash reports that
                self._containers.append(self.plan(instance))

    def kill(self, instance: Instance) -> None:
        """Kill an instance. Raises SuiteError."""
        with self.ending(instance):
            instance.kill()

    def kill_pool_process(self, instance: Instance, process: str) -> bool:
        """Kill a pool process, which its worker replaces. Return False if it is not there. Raises SuiteError."""
        return instance.kill_pool_process(process, self._history)

    def stop(self, instances: Sequence[Instance]) -> None:
        """Shut workers down gracefully, past any wrapper; none if one could not start again. Raises SuiteError."""
        for instance in instances:
            self.plan(instance)
        if any(worker.pool in ("gevent", "eventlet") for instance in instances for worker in instance.workers):
            time.sleep(_LATE_ACKNOWLEDGEMENT)  # or the request that has just ended would run again
        for instance in instances:
            with self.ending(instance):
                instance.stop()

    def start_broker(self) -> None:
        """Start the broker if it is down, and wait until it answers. Raises SuiteError."""
        self._start([one for one in self._down.values() if one.instance.process.name == BROKER], can_pause=False)

    def start_all(self, *, can_pause: bool = True) -> None:
        """Start whatever is down, and wait until it is ready. Raises SuiteError."""
        self.start_broker()
        if restarts := list(self._down.values()):
            self._start(restarts, can_pause=can_pause)
            for instance in self._list_pausable() if can_pause else ():  # in case this process is killed
                self._keep_undo_record(self.plan(instance))

    def _list_pausable(self) -> list[Instance]:
        services = [one for name in self._pausable_services for one in find_instances(self._system, name)]
        return services + [one for one in find_instances(self._system) if self._pausable & {w.key for w in one.workers}]

    def restore(self) -> None:
        """Leave everything running, with workers as their `start` command makes them. Raises SuiteError."""
        with suppress(SuiteError):  # the other instances are still to be restored
            self._wait_until_ready(can_pause=True)
        try:
            for restart in self._containers:
                if not find_instances(self._system, restart.instance.process.name):
                    self._down.setdefault(restart.instance.key, restart)
            with suppress(RedisChanged):
                self.start_broker()
            self.stop([instance for instance in self._list_pausable() if instance.key not in self._down])
        finally:
            self.start_all(can_pause=False)
        self._pausable_services.clear()
        for name in self._records:  # of workers that ended by themselves
            rollback.forget(self._history, name)

    def _start(self, restarts: Sequence[Restart], *, can_pause: bool) -> None:
        with ExitStack() as stack:
            for restart in restarts:
                instance, command = restart.instance, None
                instance.kill()  # an interrupt may have come in the middle of a deploy
                errors = stack.enter_context(tempfile.TemporaryFile()) if instance.process.has_commands else None
                for path in restart.stale_files:
                    path.unlink(missing_ok=True)
                if restart.command:
                    variables = {**restart.environment, **({PAUSES_VARIABLE: "1"} if can_pause else {})}
                    options = {"env": variables, "stderr": errors or subprocess.DEVNULL}
                    command = start_command(restart.command, self._system.folder, detached=True, **options)
                    if can_pause and not instance.workers and PAUSES_VARIABLE not in restart.environment:
                        self._pausable_services.add(instance.process.name)
                self._starting.append(_Launch(restart, command, errors))
                del self._down[instance.key]
                if can_pause and command and (steps := self._records.get(_name_record(instance))):
                    ending = [rollback.terminate(command.pid), rollback.wait(command.pid)]
                    rollback.keep(self._history, _name_record(instance), [*ending, *steps])  # until it is ready
                else:
                    rollback.forget(self._history, _name_record(instance))
            self._wait_until_ready(can_pause=can_pause)
            for restart in restarts:
                rollback.forget(self._history, _name_record(restart.instance))

    def _wait_until_ready(self, *, can_pause: bool) -> None:
        if not (launches := self._starting):
            return
        instances = [launch.restart.instance for launch in launches]
        expected = sum(len(instance.workers) for instance in instances)
        changed: set[str] = set()  # Redis's settings

        def list_new_workers() -> list[Worker]:
            workers = (worker for worker in read_workers(self._system.journals) if worker.is_alive is not False)
            new = [worker for worker in workers if worker.key not in self._known]
            return list({one.key: one for instance in instances for one in instance.select_successors(new)}.values())

        def is_ready() -> bool:
            if instances[0].process.name != BROKER:
                services = [instance.process.name for instance in instances if not instance.workers]
                are_running = all(find_instances(self._system, name) for name in services)
                has_workers = not expected or len(list_new_workers()) >= expected
                return has_workers and are_running and (not services or is_serving(self._system))
            with suppress(StoreUnavailable):
                for restart in (launch.restart for launch in launches if launch.restart.redis_settings):
                    changed.update(redis_settings.restore_settings(restart.redis_url, restart.redis_settings))
                return is_broker_up(self._system)
            return False

        def list_failures() -> list[_Launch]:
            return [launch for launch in launches if launch.command and launch.command.poll()]

        default = max(READY, _START_MARGIN * self._slowest_start)
        timeout = max(instance.process.start_timeout or default for instance in instances)
        has_ended = wait_until(lambda: bool(list_failures()) or is_ready(), timeout)
        failures = list_failures()
        has_started = is_ready() if failures else has_ended
        commands = [(launch.restart, launch.command) for launch in launches if launch.command]
        if can_pause and any(PAUSES_VARIABLE not in restart.environment for restart, _command in commands):
            self._pausable |= {worker.key for worker in list_new_workers() if worker.can_pause}
        if has_started and expected:
            self._compare_settings([worker for one in instances for worker in one.workers], list_new_workers())
        self._starting = []
        # A worker that came up later would keep the pause variable, so `restore` has to start it anew.
        for restart, command in commands if can_pause and not has_started else ():
            restart.instance.abandon_start(command)
            self._down[restart.instance.key] = restart
        if not has_started:
            raise SuiteError(_describe_failure(failures[0]) if failures else _describe_delay(instances[0], timeout))
        if "appendonly" in changed:
            raise RedisChanged(
                _("Redis volvió con otro valor de «appendonly», que se ha repuesto: corrija su arranque.")
            )

    def _compare_settings(self, before: Sequence[Worker], after: Sequence[Worker]) -> None:
        for name in _SETTINGS:
            read = attrgetter(name if hasattr(Worker, name) else f"defaults.{name}")
            if any(read(worker) not in map(read, before) for worker in after):
                self.changed_settings.add(name)


def _describe_failure(launch: _Launch) -> str:
    name, code = launch.restart.instance.process.name, launch.command and launch.command.returncode
    message = _("«start» de «{name}» terminó con el código {code}.", name=name, code=code)
    reason = quote_last_line(read_output(launch.errors)) if launch.errors and not launch.errors.closed else ""
    return message.removesuffix(".") + reason if reason else message


def _describe_delay(instance: Instance, timeout: float) -> str:
    return _(
        "«{name}» no volvió a arrancar en {time}. Si necesita más, ponga start_timeout en su [[process]].",
        name=instance.process.name,
        time=spoken(timeout),
    )


def _name_record(instance: Instance) -> str:
    return f"{instance.key}-crash"
