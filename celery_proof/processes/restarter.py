"""End the instances that a proof crashes, and start them again."""

import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager, suppress
from dataclasses import replace
from functools import cache
from pathlib import Path
from typing import IO

from celery_accounting.settings import EFFECTS_VARIABLE, PAUSES_VARIABLE
from celery_proof.processes.services import list_workers
from celery_proof.processes.start_output import StartOutput, find_logs
from celery_proof.processes.startup import START_MARGIN, SURVIVAL, Launch, Startup, describe_exit, describe_failure
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.shell import start_command
from experimento.journal.worker_records import read_workers
from experimento.processes.find import describe_shared_container, find_instances, require_instance
from experimento.processes.instance import BROKER, Instance
from experimento.processes.restart_plan import Restart, plan_restart
from experimento.processes.waiting import READY, wait_until
from experimento.supervision import rollback
from experimento.system.reading import System

_LATE_ACKNOWLEDGEMENT = 2.5  # seconds; older green pools send one up to 2 s late, and not at all when they stop


class RedisChanged(SuiteError):
    """Raised when Redis came back without loading its append-only file, so that a loss would prove nothing."""


class RecorderBreaksStart(SuiteError):
    """Raised when a process did not start with the recorder of effects, and is running again without it."""


class _StartFailed(SuiteError):
    """Raised when the processes in `names` did not start."""

    def __init__(self, message: str, names: Sequence[str]) -> None:
        super().__init__(message)
        self.names = names


class Restarter:
    """Ends instances and starts them again, by default with pauses. `restore` turns those pauses off."""

    def __init__(self, system: System, history: Path, warn: Callable[[str], object] = lambda _message: None) -> None:
        self._system = system
        self._history = history  # the folder of the undo records
        self._warn = cache(warn)  # each warning once
        self._environments: dict[str, dict[str, str]] = {}  # the latest of each `[[process]]`
        self._has_own_pauses: dict[str, bool] = {}  # whether each `[[process]]` had pauses before any restart here
        self._slowest_start = 0.0  # seconds
        self._down: dict[str, Restart] = {}  # the instances that are ended or about to be, by key
        self._starting: list[Launch] = []
        self._old_workers: set[str] = set()  # the keys that were recorded before an instance went down
        self._pausable_workers: set[str] = set()  # the keys of the workers that got the pause variable here
        self._pausable_services: set[str] = set()  # the names of the other processes that got it
        self._service_launches: dict[str, Launch] = {}  # the latest of each of those
        self._worker_launches: dict[str, Launch] = {}  # the latest of each local worker, until it is ended here
        self._has_worker_exited = False  # by itself, after a start here
        self._logs: dict[str, list[Path]] = {}  # of each `[[process]]`, when it was first ended
        self._tried_with_pauses: set[str] = set()  # the processes that got the pause variable, or were killed
        self._first_outputs: dict[str, StartOutput] = {}  # of each first start with the recorder, until it has worked
        self._planned_environments: dict[str, Mapping[str, str]] = {}  # by the name of their table
        self._undo_steps: dict[str, list[rollback.Step]] = {}  # by the name of their record
        self._containers: list[Restart] = []  # that ran at first
        self.changed_settings: set[str] = set()  # those in which a restarted worker differed
        self.start_failures: dict[str, str] = {}  # by name, why each `[[process]]` is not running after its start

    def plan(self, instance: Instance) -> Restart:
        """Return how an instance would start again, without our pause variable. Raises SuiteError if it could not."""
        instance.check_permission()
        name = instance.process.name
        environment = instance.read_environment() or self._environments.get(name)  # it may have died already
        if environment is not None:
            if name in self._pausable_services or self._has_pausable_worker(instance):
                environment.pop(PAUSES_VARIABLE, None)
            self._environments[name] = environment
        restart = plan_restart(instance, environment, earlier=self._planned_environments.get(name))
        self._planned_environments[name] = restart.environment
        # A container or a process title hides the user's own pause variable, but the worker's record shows it.
        can_pause = bool(instance.workers) and all(worker.can_pause for worker in instance.workers)
        self._has_own_pauses.setdefault(name, can_pause)
        is_hidden = environment is None or instance.is_managed
        if is_hidden and self._has_own_pauses[name]:
            return replace(restart, environment={**restart.environment, PAUSES_VARIABLE: "1"})
        return restart

    @contextmanager
    def ending(self, instance: Instance) -> Iterator[None]:
        """Wrap a block that ends an instance, so that `start_all` starts it again.

        If the suite is killed first, an undo record starts it.
        """
        restart = self.plan(instance)
        if restart.warning:
            self._warn(restart.warning)
        if not (self._down or self._starting):
            self._old_workers = {worker.key for worker in read_workers(self._system.journals)}
        if instance.process.name not in self._logs:
            self._logs[instance.process.name] = find_logs(instance)
        self._slowest_start = max(self._slowest_start, instance.measure_start())
        launch = self._worker_launches.pop(instance.process.name, None)
        if launch and launch.command and launch.command.poll():
            self._has_worker_exited = True
        self._keep_undo_record(restart)
        self._down[instance.key] = restart
        try:
            yield
        except SuiteError:
            if instance.is_intact:  # its command failed, so there is nothing to start again
                del self._down[instance.key]
                rollback.forget(self._history, _name_record(instance))
            raise

    def note_containers(self) -> None:
        """Remember the running containers, since a wrong `stop` or `kill` may end any. Raises SuiteError."""
        names = [process.name for process in self._system.tables.process if process.exec]
        instances = [require_instance(self._system, name) for name in names]
        for instance in instances:
            if why := describe_shared_container(instance):
                raise SuiteError(why)
            with suppress(SuiteError):  # its own crash reports that
                self._containers.append(self.plan(instance))

    def kill(self, instance: Instance) -> None:
        """Kill an instance. Raises SuiteError."""
        self._first_outputs.clear()  # whatever fails from now on may be a result of this crash
        self._tried_with_pauses.add(instance.process.name)
        with self.ending(instance):
            instance.kill()

    def kill_pool_process(self, instance: Instance, process: str) -> bool:
        """Kill a pool process, which its worker replaces. Return False if it is not there. Raises SuiteError."""
        return instance.kill_pool_process(process, self._history)

    def stop(self, instances: Sequence[Instance]) -> None:
        """Shut instances down gracefully. Raises SuiteError before it stops any, if one could not start again."""
        for instance in instances:
            self.plan(instance)
        if any(worker.pool in ("gevent", "eventlet") for worker in list_workers(instances)):
            time.sleep(_LATE_ACKNOWLEDGEMENT)  # or the request that has just ended would run again
        for instance in instances:
            with self.ending(instance):
                instance.stop()

    def start_broker(self) -> None:
        """Start the broker if it is down, and wait until it answers. Raises SuiteError."""
        restarts = [restart for restart in self._down.values() if restart.instance.process.name == BROKER]
        self._start(restarts, can_pause=False)

    def start_all(self, *, can_pause: bool = True) -> None:
        """Start whatever is down, and wait until it is ready. Raises SuiteError."""
        self.start_broker()
        if not self._down:
            return
        try:
            self._start(list(self._down.values()), can_pause=can_pause)
        except _StartFailed as exc:
            if can_pause:
                with suppress(_StartFailed):  # only the first attempt's output was captured
                    self._retry_without_recorder(exc.names)
            raise
        if can_pause:  # if the suite is killed, these records turn the pauses off
            for instance in self._list_pausable():
                self._keep_undo_record(self.plan(instance))

    def check_workers(self) -> None:
        """Raise SuiteError if a worker has ended by itself between its first restart and the first trial."""
        if not self._first_outputs:
            return
        for launch in self._list_ended_workers():
            if self._first_outputs.pop(launch.name, None):
                self._has_worker_exited = True
                self._abandon([launch])
                raise SuiteError(describe_exit(launch))

    def check_first_starts(self) -> None:
        """Raise SuiteError if a process has ended since it got the recorder. It may fail after it seemed ready."""
        self.check_workers()
        for launch in self._list_ended_services():
            name = launch.name
            if name in self._first_outputs:
                self._abandon([launch])
                self._retry_without_recorder([name])
                raise SuiteError(describe_failure(launch))
        self._first_outputs.clear()

    def restore(self) -> None:
        """Start whatever is down, and restart without pauses whatever got them here. Raises SuiteError."""
        with suppress(SuiteError):  # the other instances are still to be restored
            self._wait_until_ready(can_pause=True)
        try:
            self.check_first_starts()
        finally:
            self._restart_without_pauses()
            self._warn_of_ended_workers()

    def _warn_of_ended_workers(self) -> None:
        if self._has_worker_exited:  # it may do so again
            wait_until(lambda: bool(self._list_ended_workers()), SURVIVAL)
        for launch in self._list_ended_workers():
            self.start_failures[launch.name] = describe_exit(launch)
            self._warn(describe_exit(launch))

    def _list_ended_workers(self) -> list[Launch]:
        """Return the launches of the workers that started here, and then ended by themselves."""
        launches = self._worker_launches.items()
        return [launch for name, launch in launches if not list_workers(find_instances(self._system, name))]

    def _restart_without_pauses(self) -> None:
        try:
            self._abandon(self._list_ended_services())
            for restart in self._containers:
                if not find_instances(self._system, restart.instance.process.name):
                    self._down.setdefault(restart.instance.key, restart)
            with suppress(RedisChanged):
                self.start_broker()
            self.stop([instance for instance in self._list_pausable() if instance.key not in self._down])
        finally:
            self.start_all(can_pause=False)
        self._pausable_services.clear()
        for name in self._undo_steps:  # a worker that ended by itself has left its record
            rollback.forget(self._history, name)

    def _list_ended_services(self) -> list[Launch]:
        """Return the launches of the services that got the pause variable here, and then ended by themselves."""
        down_names = {restart.instance.process.name for restart in self._down.values()}
        names = sorted(self._pausable_services - down_names)
        return [self._service_launches[name] for name in names if not find_instances(self._system, name)]

    def _retry_without_recorder(self, names: Sequence[str]) -> None:
        """If these processes failed their first start with the recorder, start whatever is down as it was.

        Raises RecorderBreaksStart if that works, and another SuiteError if it fails too.
        """
        errors = {name: self._first_outputs[name].read_error() for name in names if name in self._first_outputs}
        self._first_outputs.clear()
        if not errors:
            return
        self.start_all(can_pause=False)
        if wait_until(lambda: not all(find_instances(self._system, name) for name in errors), SURVIVAL):
            return
        raise RecorderBreaksStart(_describe_recorder_failure(errors))

    def _keep_undo_record(self, restart: Restart) -> None:
        """Store the steps that end an instance and start it again."""
        if start_steps := restart.list_steps():
            name = _name_record(restart.instance)
            self._undo_steps[name] = restart.instance.list_ending_steps() + start_steps
            rollback.keep(self._history, name, self._undo_steps[name])

    def _has_pausable_worker(self, instance: Instance) -> bool:
        return any(key in self._pausable_workers for key in instance.worker_keys)

    def _list_pausable(self) -> list[Instance]:
        """Return the running instances that got the pause variable here."""
        instances = []
        for name in self._pausable_services:
            instances += find_instances(self._system, name)
        instances += filter(self._has_pausable_worker, find_instances(self._system))
        return instances

    def _start(self, restarts: Sequence[Restart], *, can_pause: bool) -> None:
        """Start several instances together, and wait until all are ready."""
        with ExitStack() as stack:
            for restart in restarts:
                instance = restart.instance
                instance.kill()  # an interrupt may have come in the middle of a deploy
                previous = self._service_launches.get(instance.process.name)
                if previous and previous.command:
                    previous.command.poll()  # gunicorn does not start while its PID file names a zombie
                errors = None
                if instance.process.has_commands:
                    errors = stack.enter_context(tempfile.TemporaryFile())
                launch = self._launch(restart, errors, can_pause=can_pause)
                self._starting.append(launch)
                del self._down[instance.key]
                self._update_undo_record(launch, can_pause=can_pause)
            self._wait_until_ready(can_pause=can_pause)
            for restart in restarts:
                rollback.forget(self._history, _name_record(restart.instance))

    def _launch(self, restart: Restart, errors: IO[bytes] | None, *, can_pause: bool) -> Launch:
        """Run an instance's `start` command in the background, if it has one."""
        if not restart.command:
            return Launch(restart, command=None, errors=errors)
        for path in restart.stale_files:
            path.unlink(missing_ok=True)
        environment = dict(restart.environment)
        if can_pause:
            environment[PAUSES_VARIABLE] = "1"
        name = restart.instance.process.name
        gains_pauses = can_pause and PAUSES_VARIABLE not in restart.environment
        streams = {"stderr": errors or subprocess.DEVNULL}
        output = StartOutput(self._logs.get(name, ()), restart.command, self._system.folder)
        if gains_pauses and not errors:  # any other process outlives the proof, and would fill a file that nobody sees
            streams = {"stdout": output.stream, "stderr": output.stream}
        if gains_pauses and self._is_new_to_recorder(restart):
            self._tried_with_pauses.add(name)
            self._first_outputs[name] = output
        command = start_command(restart.command, self._system.folder, detached=True, env=environment, **streams)
        launch = Launch(restart, command, errors, None if errors else output)
        if restart.instance.workers and not errors:
            self._worker_launches[name] = launch
        if gains_pauses and not restart.instance.workers:
            self._pausable_services.add(name)
            self._service_launches[name] = launch
        elif not can_pause:
            self._pausable_services.discard(name)
        return launch

    def _is_new_to_recorder(self, restart: Restart) -> bool:
        """Return whether the pause variable would make an instance record effects for the first time."""
        instance = restart.instance
        if instance.process.name in self._tried_with_pauses or restart.environment.get(EFFECTS_VARIABLE) == "0":
            return False
        return not any(worker.can_pause for worker in instance.workers)

    def _update_undo_record(self, launch: Launch, *, can_pause: bool) -> None:
        """Make the undo record also end a command that was launched with pauses. Any other launch needs no undo."""
        name = _name_record(launch.restart.instance)
        steps = self._undo_steps.get(name)
        if can_pause and launch.command and steps:
            pid = launch.command.pid
            rollback.keep(self._history, name, [rollback.terminate(pid), rollback.wait(pid), *steps])
        else:
            rollback.forget(self._history, name)

    def _wait_until_ready(self, *, can_pause: bool) -> None:
        """Wait for the instances that are starting. Raises SuiteError if one fails or takes too long."""
        if not self._starting:
            return
        startup = Startup(self._system, self._starting, self._old_workers)
        default_timeout = max(READY, START_MARGIN * self._slowest_start)
        # If a process fails again, keep its first reason: only a start with pauses has its output captured.
        failures = {name: self.start_failures.get(name, why) for name, why in startup.wait(default_timeout).items()}
        for launch in self._starting:
            self.start_failures.pop(launch.name, None)
        self.start_failures |= failures
        if can_pause and startup.needed_pause_variable:
            self._pausable_workers |= {worker.key for worker in startup.list_new_workers() if worker.can_pause}
        if not failures:
            self.changed_settings |= startup.list_changed_settings()
        self._starting = []
        if failures:
            failed_names = startup.list_failed_names()
            for name in failed_names:
                self._worker_launches.pop(name, None)
            if can_pause:
                self._abandon(startup.launches)
            raise _StartFailed(" ".join(failures.values()), failed_names)
        if "appendonly" in startup.restored_redis_settings:
            raise RedisChanged(
                _("Redis volvió con otro valor de «appendonly», que se ha repuesto: corrija su arranque.")
            )

    def _abandon(self, launches: Sequence[Launch]) -> None:
        """Kill these starts, and leave them to `restore`. A worker that came up later would keep its pauses."""
        for launch in launches:
            if launch.command:
                instance = launch.restart.instance
                instance.abandon_start(launch.command)
                self._down[instance.key] = launch.restart


def _describe_recorder_failure(errors: Mapping[str, str]) -> str:
    """Report the processes that start only without the recorder. `errors` has the error of each, by name."""
    sentences = []
    for name, error in errors.items():
        sentences.append(
            _("«{name}» no arranca con el registro de efectos, y sí sin él: vuelve a estar como antes.", name=name)
        )
        if error:
            sentences.append(_("Su error: {error}.", error=error.removesuffix(".")))
        else:
            sentences.append(_("Busque el error en sus registros."))
    advice = _("Para probar sin efectos, arranque la aplicación con {variable}=0.", variable=EFFECTS_VARIABLE)
    return " ".join([*sentences, advice])


def _name_record(instance: Instance) -> str:
    return f"{instance.key}-crash"
