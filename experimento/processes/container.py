"""End an instance through the commands of its table: a container, or anything else with `stop`, `kill` and `exec`."""

import shlex
import subprocess
import time
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

from celery_accounting.settings import PAUSES_VARIABLE
from comun.config.settings import get_user_environment
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.causes.deploy import Deploy
from experimento.journal.containers import Container, ProcessId
from experimento.journal.workers import Worker
from experimento.processes.instance import HEAD_START, KILL_TIMEOUT, Instance, is_broker_up
from experimento.processes.waiting import READY, wait_until
from experimento.supervision import rollback
from experimento.system import containers
from experimento.system.commands import COMMAND_TIMEOUT, run_fault_command

_ENGINE_DELAY = 1.5  # seconds by which `stop` may take longer than its grace period
_TICKS = 100  # per second, in /proc
_INITS = ("docker-init", "tini", "dumb-init", "catatonit", "podman-init")  # they pass signals on


@dataclass(frozen=True)
class CommandInstance(Instance):
    """A container, from one start until it stops."""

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
        try:
            if self._endings or self._has_ended():
                return False
            is_stopping = bool(self.workers) and self._have_workers_seen_signal()
        except SuiteError:
            return False
        return not is_stopping

    def has(self, process: str) -> bool:
        return bool(self.container and self.container.has(process))

    def may_include(self, pid: int) -> bool:
        return self.container is None or str(pid) in self.container.processes

    def measure_start(self) -> float:
        if self.container is None or not self.container.booted:
            return 0.0
        slowest = 0.0
        for worker in self.workers:
            seconds_after_boot = int(ProcessId.of(worker.process).start) / _TICKS
            created_at = self.container.booted + seconds_after_boot
            slowest = max(slowest, worker.started - created_at)
        return slowest

    def read_environment(self) -> dict[str, str] | None:
        """Return the suite's environment, which the engine's client needs.

        A Compose file may pass BROKER_URL on to the container, so that variable keeps the container's value.
        """
        if self.container is None:
            return None
        environment = dict(get_user_environment())
        environment.pop(PAUSES_VARIABLE, None)
        suite_broker_url = environment.pop("BROKER_URL", None)
        if suite_broker_url is not None and self.container.broker_url:
            environment["BROKER_URL"] = self.container.broker_url
        return environment

    def read_file(self, path: str) -> str:
        if self.container is None:
            return ""
        script = f"""while read -r line || [ "$line" ]; do printf '%s\\n' "$line"; done <{shlex.quote(path)}"""
        with suppress(SuiteError):
            return containers.run_script(self.process, self.system.folder, script)
        return ""

    def check_permission(self) -> None:
        """Check nothing: the engine reports a lack of permission only when it gets a command."""

    def describe_missing_wrapper(self) -> str:
        return ""

    def list_ending_steps(self) -> list[rollback.Step]:
        # The engine may still be stopping the container, and `start` would then do nothing.
        return [rollback.attempt(self.process.stop, self.system.folder, self._stop_timeout)]

    def kill(self) -> None:
        if self._endings:
            return
        if not self._has_ended(every_process=True):  # an engine refuses to kill a container that has stopped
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
        if wrapped and wait_until(self._have_workers_seen_signal, KILL_TIMEOUT):
            wait_until(have_workers_ended, max(READY, self.process.grace))
        self._run("stop")
        self._confirm_end("stop")

    def deploy(self, *, to_all: bool, on_stopping: Callable[[], object] = lambda: None) -> Deploy:
        """Run `stop` as the deploy. The engine chooses the grace period, which may differ from the table's."""
        waited = self._time_stop(on_stopping)
        self._confirm_end("stop")
        was_killed = not all(worker.stopped for worker in self._reread_workers())
        grace = self.process.grace
        if was_killed and abs(waited - grace) >= _ENGINE_DELAY:
            grace = float(round(waited))
        blamed_wrapper = "" if self._have_workers_seen_signal() else self._name_wrapper()
        return Deploy(self.worker_keys, grace, to_all, was_killed, blamed_wrapper)

    def _time_stop(self, on_stopping: Callable[[], object]) -> float:
        """Run `stop` and return the seconds that it took, counted from the workers' signal if they got one."""
        began = time.monotonic()

        def wait_for_signal(command: subprocess.Popen[bytes]) -> None:
            nonlocal began
            wait_until(lambda: command.poll() is not None or self._have_workers_seen_signal(), self._stop_timeout)
            if self._have_workers_seen_signal():
                began = time.monotonic()
                time.sleep(HEAD_START)
                on_stopping()
            elif command.poll() is None:
                raise subprocess.TimeoutExpired(command.args, self._stop_timeout)

        self._run("stop", meanwhile=wait_for_signal)
        return time.monotonic() - began

    def select_successors(self, workers: Sequence[Worker]) -> Sequence[Worker]:
        if not workers or not self.workers:
            return []
        try:
            container = containers.inspect_container(self.process, self.system.folder)
        except SuiteError:
            return []
        return [worker for worker in workers if container.has_worker(worker)]

    def abandon_start(self, command: subprocess.Popen[bytes]) -> None:
        super().abandon_start(command)
        with suppress(SuiteError):  # it may not have come up at all
            self._run("kill")

    @property
    def _stop_timeout(self) -> float:
        return self.process.grace + COMMAND_TIMEOUT

    def _run(self, key: str, meanwhile: Callable[[subprocess.Popen[bytes]], object] = lambda _command: None) -> None:
        """Run the table's "stop" or "kill" command. Raises SuiteError."""
        command = getattr(self.process, key)
        timeout = self._stop_timeout if key == "stop" else COMMAND_TIMEOUT
        try:
            run_fault_command(command, self.system.folder, key=key, detached=True, timeout=timeout, meanwhile=meanwhile)
        except SuiteError as exc:
            raise SuiteError(f"«{self.process.name}»: {exc}") from exc

    def _has_ended(self, *, every_process: bool = False) -> bool:
        """Return whether the workers and their children are gone.

        With `every_process`, or without workers, all the processes that the container had must be gone.
        """
        if self.container is None:
            return not is_broker_up(self.system)
        try:
            current = containers.inspect_container(self.process, self.system.folder)
        except containers.NotRunning:
            return True
        if current.host != self.container.host:
            return True
        watched = self.container.processes
        if self.workers and not every_process:
            worker_pids = {str(worker.pid) for worker in self.workers}
            watched = {pid: member for pid, member in watched.items() if worker_pids & {pid, member.parent}}
        # PIDs recur after a restart, so compare start times too.
        living = {(pid, member.start) for pid, member in current.processes.items()}
        return all((pid, member.start) not in living for pid, member in watched.items())

    def _confirm_end(self, key: str) -> None:
        """Wait until the table's command `key` has ended the instance, and record that. Raises SuiteError."""
        if not wait_until(self._has_ended, KILL_TIMEOUT):
            raise SuiteError(
                _("«{name}» sigue en marcha después de su «{key}»: ¿nombra esa orden otro contenedor?",
                  name=self.process.name, key=key)
            )  # fmt: skip
        self._endings.append(key)
        self.mark_ended()

    def _name_wrapper(self) -> str:
        """Return the program that got the engine's signal in the worker's place; "" if there is none.

        That is the worker's highest ancestor, apart from an init that passes signals on.
        """
        members = self.container.processes if self.container else {}
        member = members.get(str(self.workers[0].pid))
        wrapper = ""
        while member and member.parent in members:
            member = members[member.parent]
            if member.name not in _INITS:
                wrapper = member.name
        return wrapper
