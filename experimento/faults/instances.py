"""Find the running instances of an application's `[[process]]` tables and kill them."""

from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass

import psutil

from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.faults.busy_worker import match_pid
from experimento.faults.sandbox import wait_until
from experimento.journal.worker_records import read_workers
from experimento.journal.workers import Worker
from experimento.supervision import rollback
from experimento.system import processes
from experimento.system.reading import System
from experimento.system.schema import Process

BROKER = "broker"  # the name of the broker's `[[process]]`
_DEATH = 10.0  # seconds for a process to disappear after SIGKILL


@dataclass(frozen=True, slots=True)
class Instance:
    """One running copy of a `[[process]]`, with its wrapper and its descendants."""

    process: Process
    top: int
    tree: Sequence[psutil.Process]  # parents first; psutil does not signal a PID that has been reused
    workers: Sequence[Worker] = ()

    @property
    def pids(self) -> list[int]:
        return [member.pid for member in self.tree]

    @property
    def has_ended(self) -> bool:
        return not any(map(is_alive, self.tree))

    def list_survivors(self) -> list[psutil.Process]:
        """Return its living processes, also those that were forked after it was found."""
        survivors = dict.fromkeys(filter(is_alive, self.tree))
        pids = {member.pid for member in survivors}
        for member in list(survivors):
            with suppress(psutil.Error):
                survivors |= dict.fromkeys(() if member.ppid() in pids else member.children(recursive=True))
        return list(survivors)

    def kill(self) -> None:
        """Kill every process, parents first so that none reacts to the death of a child. Raises SuiteError."""
        kill_processes(self.process.name, self.list_survivors())


def find_instances(system: System, name: str = "") -> list[Instance]:
    """Return the instances of one `[[process]]`, or else all those that have a Celery worker, each worker once."""
    unassigned = [worker for worker in read_workers(system.journals) if worker.is_alive is not False]
    instances = []
    for process in system.tables.process:
        is_wanted = process.name == name if name else process.part != "child" and process.name != BROKER
        for main in processes.find_main_pids(process, system.folder) if is_wanted else ():
            with suppress(psutil.Error):  # it has just ended
                top = processes.find_top_pid(process, main)
                tree = [psutil.Process(top), *psutil.Process(top).children(recursive=True)]
                workers = [one for one in unassigned if match_pid(one.process, (member.pid for member in tree))]
                unassigned = [worker for worker in unassigned if worker not in workers]
                if workers or name:
                    instances.append(Instance(process, top, tree, workers))
    return instances


def kill_processes(name: str, victims: Sequence[psutil.Process]) -> None:
    """Send SIGKILL, and wait until the processes are gone. Raises SuiteError."""
    send_signals(name, victims, psutil.Process.kill)
    if not wait_for_exit(victims, _DEATH):
        raise SuiteError(_("«{name}» no termina.", name=name))


def wait_for_exit(members: Sequence[psutil.Process], seconds: float) -> bool:
    """Return whether the processes are gone within this time."""
    return wait_until(lambda: not any(map(is_alive, members)), seconds)


def is_alive(member: psutil.Process) -> bool:
    """Return whether a process exists. A zombie still has its connections until its last thread has ended."""
    with suppress(psutil.NoSuchProcess):
        return bool(member.is_running() and (rollback.born(member.pid) is not None or member.num_threads() > 1))
    return False


def send_signals(name: str, members: Iterable[psutil.Process], send: Callable[[psutil.Process], object]) -> None:
    """Signal each process that still exists. Raises SuiteError."""
    for member in members:
        try:
            with suppress(psutil.NoSuchProcess):
                send(member)
        except psutil.AccessDenied as exc:
            raise SuiteError(_("No hay permiso para enviar señales a «{name}».", name=name)) from exc
