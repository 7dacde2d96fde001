"""Wait until the instances that `restarter` has launched are ready, and report why one is not."""

import subprocess
import time
from collections.abc import Collection, Sequence
from contextlib import suppress
from typing import IO, NamedTuple

from celery_accounting.settings import PAUSES_VARIABLE
from celery_proof.processes.services import RELAY_PROCESS, is_serving, list_workers
from celery_proof.processes.start_output import StartOutput
from comun.config.durations import spoken
from comun.errors import StoreUnavailable
from comun.i18n.language import _
from experimento.journal.worker_records import read_workers
from experimento.journal.workers import Worker
from experimento.processes.find import find_instances
from experimento.processes.instance import BROKER, Instance, is_broker_up
from experimento.processes.restart_plan import Restart
from experimento.processes.waiting import wait_until
from experimento.supervision import redis_settings
from experimento.system.commands import quote_last_line, read_output
from experimento.system.reading import System

START_MARGIN = 5  # times the slowest start, since a proof keeps the machine busy
SURVIVAL = 5.0  # seconds for which a process that has failed once must stay up to count as started
_SETTINGS = (  # of a worker or its tasks' defaults, on which a crash's outcome depends
    *("broker_url", "broker_options", "visibility_timeout", "confirm_publish", "result_backend_url"),
    *("pool", "prefetch_multiplier", "acks_late", "reject_on_worker_lost", "time_limit", "soft_time_limit"),
)


class Launch(NamedTuple):
    """An instance that is starting."""

    restart: Restart
    command: subprocess.Popen[bytes] | None  # None: a supervisor starts it
    errors: IO[bytes] | None  # of an engine's client. A worker would write to it as long as it lives
    output: StartOutput | None = None  # a container has none: its error is in its engine's logs

    @property
    def name(self) -> str:
        """The name of its `[[process]]`."""
        return self.restart.instance.process.name


class Startup:
    """Watches the instances that start together: either the broker, or workers and services."""

    def __init__(self, system: System, launches: Sequence[Launch], old_workers: Collection[str]) -> None:
        self._system = system
        self._old_workers = old_workers
        self._instances = [launch.restart.instance for launch in launches]
        self._replaced_workers = list_workers(self._instances)
        self.launches = launches
        self.restored_redis_settings: set[str] = set()

    @property
    def needed_pause_variable(self) -> bool:
        """Whether the suite started an instance whose own environment lacks the pause variable."""
        environments = [launch.restart.environment for launch in self.launches if launch.command]
        return any(PAUSES_VARIABLE not in environment for environment in environments)

    def wait(self, default_timeout: float) -> dict[str, str]:
        """Wait until the instances are ready. Return why some are not, by the name of their `[[process]]`."""
        timeout = max(instance.process.start_timeout or default_timeout for instance in self._instances)
        began = time.monotonic()
        is_in_time = wait_until(lambda: bool(self._list_failures()) or self._is_ready(), timeout)
        if not self._list_failures():
            if is_in_time:
                return {}
            late_launches = [launch for launch in self.launches if not self._has_started(launch.restart.instance)]
            return {launch.name: _describe_delay(launch, timeout) for launch in late_launches or self.launches[:1]}
        if self._is_ready():
            return {}
        # One broken module ends every process that imports it. The slower ones must not pass for running.
        wait_until(self._has_settled, min(timeout, SURVIVAL + START_MARGIN * (time.monotonic() - began)))
        return {launch.name: describe_failure(launch) for launch in self._list_failures()}

    def _has_settled(self) -> bool:
        failures = self._list_failures()
        return all(launch in failures or self._has_started(launch.restart.instance) for launch in self.launches)

    def list_failed_names(self) -> list[str]:
        """Return the processes whose command failed, or else those that are not ready."""
        instances = [launch.restart.instance for launch in self._list_failures()]
        instances = instances or [instance for instance in self._instances if not self._has_started(instance)]
        return [instance.process.name for instance in instances]

    def _has_started(self, instance: Instance) -> bool:
        name = instance.process.name
        successors = find_instances(self._system, name)
        if instance.workers:
            return bool(list_workers(successors))
        return bool(successors) and (name in (BROKER, RELAY_PROCESS) or is_serving(self._system))

    def list_new_workers(self) -> list[Worker]:
        """Return the workers that have replaced the ended ones so far."""
        candidates = [
            worker
            for worker in read_workers(self._system.journals)
            if worker.is_alive is not False and worker.key not in self._old_workers
        ]
        successors = {}
        for instance in self._instances:
            for worker in instance.select_successors(candidates):
                successors[worker.key] = worker
        return list(successors.values())

    def list_changed_settings(self) -> set[str]:
        """Return the settings in which a new worker differs from all the workers that were ended."""
        if not self._replaced_workers:
            return set()
        new_workers = self.list_new_workers()
        changed = set()
        for name in _SETTINGS:
            old_values = [_get_setting(worker, name) for worker in self._replaced_workers]
            if any(_get_setting(worker, name) not in old_values for worker in new_workers):
                changed.add(name)
        return changed

    def _list_failures(self) -> list[Launch]:
        """Return the launches whose command has exited with an error."""
        return [launch for launch in self.launches if launch.command and launch.command.poll()]

    def _is_ready(self) -> bool:
        if self._instances[0].process.name == BROKER:
            return self._restore_broker()
        if self._replaced_workers and len(self.list_new_workers()) < len(self._replaced_workers):
            return False
        # Finding a service scans every process, which takes processor time from those that are starting.
        services = [instance.process.name for instance in self._instances if not instance.workers]
        if not all(find_instances(self._system, name) for name in services):
            return False
        return not services or is_serving(self._system)

    def _restore_broker(self) -> bool:
        """Try to put Redis's settings back, and return whether the broker answers."""
        with suppress(StoreUnavailable):
            for launch in self.launches:
                if redis := launch.restart.redis:
                    restored = redis_settings.restore_settings(redis.url, redis.settings)
                    self.restored_redis_settings.update(restored)
            return is_broker_up(self._system)
        return False


def _get_setting(worker: Worker, name: str) -> object:
    owner = worker if hasattr(Worker, name) else worker.defaults
    return getattr(owner, name)


def describe_failure(launch: Launch) -> str:
    """Report the exit code of a `start` command, with the last line of its errors if they were captured."""
    name = launch.name
    code = launch.command.returncode if launch.command else None
    message = _("«start» de «{name}» terminó con el código {code}.", name=name, code=code)
    if launch.errors is None or launch.errors.closed:
        return _add_output(message, launch)
    reason = quote_last_line(read_output(launch.errors), launch.restart.command, launch.restart.instance.system.folder)
    return message.removesuffix(".") + reason if reason else message


def _describe_delay(launch: Launch, timeout: float) -> str:
    message = _(
        "«{name}» no volvió a arrancar en {time}. Si necesita más, ponga start_timeout en su [[process]].",
        name=launch.name,
        time=spoken(timeout),
    )
    return _add_output(message, launch)


def describe_exit(launch: Launch) -> str:
    return _add_output(_("«{name}» arrancó, y luego terminó por sí solo.", name=launch.name), launch)


def _add_output(message: str, launch: Launch) -> str:
    return f"{message} {launch.output.describe()}" if launch.output else message
