"""A running instance of a `[[process]]` table, and the ways to end it."""

import os
import signal
import subprocess
from abc import ABC, abstractmethod
from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from pathlib import Path

from comun.errors import ConfigurationError, StoreUnavailable
from experimento.account.brokers.snapshot import read_snapshot
from experimento.causes.deploy import Deploy
from experimento.journal.containers import mark_ended
from experimento.journal.worker_records import read_workers
from experimento.journal.workers import Worker
from experimento.supervision import rollback
from experimento.system.file.fault_tables import Process
from experimento.system.reading import System

BROKER = "broker"  # the name of the broker's `[[process]]`
KILL_TIMEOUT = 10.0  # seconds for a process to disappear after SIGKILL
# Seconds between a deploy's SIGTERM and the start of its task. A task as long as the grace period then outlasts it.
HEAD_START = 0.1


@dataclass(frozen=True)
class Instance(ABC):
    """One running copy of a `[[process]]`, with its wrapper and its descendants. Its actions raise SuiteError."""

    system: System
    process: Process
    workers: Sequence[Worker]

    @property
    def worker_keys(self) -> tuple[str, ...]:
        return tuple(worker.key for worker in self.workers)

    @property
    @abstractmethod
    def key(self) -> str:
        """An identifier that is unique among the running instances."""

    @property
    @abstractmethod
    def is_managed(self) -> bool:
        """Whether `start` asks an engine or a service manager, which gives the process an environment of its own."""

    @property
    def is_intact(self) -> bool:
        """Whether the instance is known to be running normally, after an attempt to end it."""
        return False

    @abstractmethod
    def has(self, process: str) -> bool:
        """Return whether a process is alive in this instance. `process` is its id in the journals."""

    @abstractmethod
    def may_include(self, pid: int) -> bool:
        """Return whether one of its processes may have this PID in its own PID namespace."""

    @abstractmethod
    def measure_start(self) -> float:
        """Return the seconds that its workers took from the creation of their process until they were ready."""

    @abstractmethod
    def read_environment(self) -> dict[str, str] | None:
        """Return the environment that `start` needs to recreate the instance; None if that is unknown."""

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
        """Return the undo steps that end this instance before its replacement starts."""

    @abstractmethod
    def kill(self) -> None:
        """Kill whatever is left of it, and wait until that is gone."""

    @abstractmethod
    def kill_pool_process(self, process: str, history: Path) -> bool:
        """Kill the pool process with this id in the journals, and return whether it was running."""

    @abstractmethod
    def stop(self) -> None:
        """Shut its workers down gracefully, by signalling them and not their wrapper. Then end the other processes."""

    @abstractmethod
    def deploy(self, *, to_all: bool, on_stopping: Callable[[], object] = lambda: None) -> Deploy:
        """End it with SIGTERM, a grace period and SIGKILL. `on_stopping` is called once its workers have the signal."""

    @abstractmethod
    def select_successors(self, workers: Sequence[Worker]) -> Sequence[Worker]:
        """Select, among newly started workers, those that may be this instance's replacement."""

    def describe_spared_process(self) -> str:
        """Explain that the table names a protected process, which is left alone; "" if it names none."""
        return ""

    def choose_start(self) -> str:
        """Return the command that starts it again; "" if a supervisor does."""
        return self.process.start

    def abandon_start(self, command: subprocess.Popen[bytes]) -> None:
        """Kill a `start` command, and whatever it has started."""
        with suppress(ProcessLookupError, PermissionError):
            os.killpg(command.pid, signal.SIGKILL)

    def _reread_workers(self) -> list[Worker]:
        return [worker for worker in read_workers(self.system.journals) if worker.key in self.worker_keys]

    def _have_workers_seen_signal(self) -> bool:
        """Return whether the workers have recorded a stop signal, apart from those too old to record one."""
        recent_workers = [worker for worker in self._reread_workers() if worker.can_pause is not None]
        return all(worker.stopping or worker.stopped for worker in recent_workers)

    def mark_if_ended(self) -> None:
        """Call `mark_ended` if the instance is gone. A kill may have hit another instance, or only a part of this."""
        if self._has_ended():
            self.mark_ended()

    @abstractmethod
    def _has_ended(self) -> bool:
        """Return whether all its processes are gone."""

    def mark_ended(self, pool_process: str = "") -> None:
        """Record beside the journals that the workers, or only one pool process, have ended.

        The mark is needed only where a reader cannot check the PID, as with a container.
        """
        workers = self.workers[:1] if pool_process else self.workers
        for worker in workers:
            if worker.is_alive is None:
                mark_ended(self.system.journals, worker, pool_process)


def is_broker_up(system: System) -> bool:
    """Return whether the application's broker answers."""
    with suppress(ConfigurationError, StoreUnavailable):
        return bool(read_snapshot(system.broker, ()))
    return False
