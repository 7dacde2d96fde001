"""Find the running instances of an application's `[[process]]` tables."""

from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path

import psutil

from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.journal.worker_records import read_workers
from experimento.journal.workers import Worker
from experimento.processes.container import CommandInstance
from experimento.processes.instance import BROKER, Instance, is_broker_up
from experimento.processes.local import LocalInstance
from experimento.processes.machine import LocalProcess
from experimento.processes.pids import find_main_pids, find_pids, find_top_pid, match_pid
from experimento.supervision.protection import list_descendants
from experimento.system import containers
from experimento.system.file.fault_tables import Process
from experimento.system.reading import System


def list_application_tables(system: System) -> list[Process]:
    """Return the `[[process]]` tables, except the broker's and those that name only a pool process."""
    return [process for process in system.tables.process if process.name != BROKER and process.part != "child"]


def find_instances(system: System, name: str = "") -> list[Instance]:
    """Return the instances of the `[[process]]` with this name. Without a name, return all that run a Celery worker.

    A worker that matches several tables belongs to the first.
    """
    if name:
        tables = [process for process in system.tables.process if process.name == name]
    else:
        tables = list_application_tables(system)
    unassigned = [worker for worker in read_workers(system.journals) if worker.stopped is None]
    instances: list[Instance] = []
    for process in tables:
        find = _find_by_commands if process.has_commands else _find_locally
        with suppress(containers.NotRunning):
            instances += find(system, process, unassigned)
    return [instance for instance in instances if name or instance.workers]


def require_instance(system: System, name: str) -> Instance:
    """Return the first instance of a `[[process]]`. Raises SuiteError, with the reason, if there is none."""
    if instances := find_instances(system, name):
        return instances[0]
    process = next(process for process in system.tables.process if process.name == name)
    # These look-ups raise an error with a more exact reason, if they have one.
    if process.exec:
        containers.inspect_container(process, system.folder)
    elif not process.has_commands:
        find_pids(process, system.folder, system.journals)
    raise SuiteError(_("«{name}» no está en marcha.", name=name))


def describe_shared_container(instance: Instance) -> str:
    """Explain that another table's `exec` enters the same container; "" if none does."""
    worker_keys = set(instance.worker_keys)
    if not instance.process.exec or not worker_keys:
        return ""
    for process in instance.system.tables.process:
        if not process.exec or process == instance.process:
            continue
        others = find_instances(instance.system, process.name)
        if any(worker_keys.intersection(other.worker_keys) for other in others):
            return _(
                "«exec» de «{name}» y el de «{other}» entran en el mismo contenedor.",
                name=instance.process.name,
                other=process.name,
            )
    return ""


def _find_locally(system: System, process: Process, unassigned: list[Worker]) -> Iterator[Instance]:
    """Yield a table's instances on this host, and remove their workers from `unassigned`."""
    for main_pid in find_main_pids(process, system.folder, system.journals):
        with suppress(psutil.Error):  # it has just ended
            top = psutil.Process(find_top_pid(process, main_pid))
            tree = [top, *list_descendants(top)]
            pids = [member.pid for member in tree]
            candidates = [worker for worker in unassigned if worker.is_alive is not False]
            workers = [worker for worker in candidates if match_pid(worker.process, pids)]
            unassigned[:] = [worker for worker in unassigned if worker not in workers]
            yield LocalInstance(system, process, workers, top.pid, tree, LocalProcess.of(top.pid))


def _find_by_commands(system: System, process: Process, unassigned: list[Worker]) -> Iterator[Instance]:
    """Yield a table's container, and remove its workers from `unassigned`. Only the broker may lack `exec`."""
    if process.exec:
        container = containers.inspect_container(process, system.folder)
        workers = [worker for worker in unassigned if container.has_worker(worker)]
        unassigned[:] = [worker for worker in unassigned if worker not in workers]
        yield CommandInstance(system, process, workers, container)
    elif is_broker_up(system):
        yield CommandInstance(system, process, workers=(), container=None)


def is_table_running(system: System, process: Process) -> bool:
    """Return whether a `[[process]]` of any kind is running."""
    if not process.has_commands:
        return is_process_running(process, system.folder, system.journals)
    with suppress(SuiteError):
        return bool(find_instances(system, process.name))
    return False


def is_process_running(process: Process, folder: Path, journals: Sequence[Path] = ()) -> bool:
    """Return whether a process of this host is running. One that an earlier fault left suspended is not."""
    try:
        pid = find_pids(process, folder, journals)[0]
        return bool(psutil.Process(pid).status() != psutil.STATUS_STOPPED)
    except SuiteError, psutil.NoSuchProcess:
        return False
