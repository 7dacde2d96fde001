"""Kill a Celery worker, or one of its pool children, while the journals show that it runs a task.

A kill at a random moment misses short tasks, and then proves nothing about them.
"""

import time
from collections.abc import Callable, Collection, Iterable
from contextlib import AbstractContextManager, suppress
from functools import cache, partial
from pathlib import Path
from typing import NamedTuple, Protocol, cast

import psutil

from celery_accounting.event import Event, Kind
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.faults.catalogue import Fault
from experimento.journal.deliveries import Deliveries, Delivery, DeliveryState
from experimento.journal.tail import JournalTail
from experimento.journal.worker_records import is_running, read_workers
from experimento.processes.pids import list_process_tree, match_pid
from experimento.processes.waiting import wait_until
from experimento.supervision import rollback
from experimento.supervision.protection import signal_process
from experimento.system.reading import System

BUSY_TIMEOUT = 20.0  # seconds to wait for a running task, and then for a reserved message
# Seconds that the pool stays suspended before the kill, while the main process acknowledges and reserves. With a
# multiple of the load's period, such as 1.5 at 2/s, the kill would meet the worker as it takes a message, and lose it.
_STALL = 1.65
_DECAY = 4.0  # seconds over which the run time asked of a task in the main process falls from _STALL to zero
_POLL = 0.0005  # seconds; a trivial task runs for about a millisecond
_SHORT = 3  # tasks that end unseen before they are taken to be too short
_RELIST = 0.5  # seconds between listings of the segments
_RECENT = 1_000_000  # bytes read from the end of a segment, to find tasks that are already running


class LoadRequests(NamedTuple):
    """The requests of one load. The loss of any other task would not appear in that load's account."""

    since: int = 0  # microseconds since the epoch; a request with an earlier event is a backlog
    tasks: Collection[str] = ()  # each request has a task with one of these names; empty: any


class _Target(Protocol):
    load_began: int

    def undone_by(self, *steps: rollback.Step) -> None: ...
    def started_again(self, name: str) -> None: ...
    def signalling(self, name: str) -> AbstractContextManager[None]: ...


def list_busy_faults(system: System | None) -> dict[str, Fault]:
    """Return the two faults of each process of an application. They work only on a Celery worker with a journal."""
    faults = []
    tables = system.tables.process if system and system.tables.app else ()
    for name in (process.name for process in tables if process.name != "broker"):
        title = _("kill -9 a «{name}» y a su pool mientras ejecuta una tarea", name=name)
        faults.append(Fault(f"{name}-kill-busy", title, "kill", {"process": name, "busy": "worker"}, 0))
        title = _("kill -9 al proceso hijo de «{name}» que ejecuta una tarea", name=name)
        faults.append(Fault(f"{name}-kill-child", title, "kill", {"process": name, "busy": "child"}, 0))
    return {fault.name: fault for fault in faults}


def kill_busy_process(target: _Target, system: System, name: str, victim: str) -> list[int]:
    """Kill a whole "worker" or its busy "child", and return the killed PIDs. Raises SuiteError."""
    pids = list_process_tree(system, name)
    workers = [worker for worker in read_workers(system.journals) if match_pid(worker.process, pids)]
    main_pids = {match_pid(worker.process, pids) for worker in workers}
    pool = [child.pid for pid in main_pids for child in psutil.Process(pid).children()] if main_pids else pids[1:]
    tasks = follow_load(target, system)
    target.undone_by(*map(rollback.resume, pids))
    with target.signalling(name):
        busy_pid = suspend_busy_process(name, pool if victim == "child" else pids, tasks, mains=main_pids)
    for pid in pool if victim == "worker" else ():
        with suppress(psutil.NoSuchProcess):
            signal_process(psutil.Process(pid), psutil.Process.suspend)
    # A suspended main process (solo and thread pools) is killed at once. Redis would answer its pending BRPOP
    # meanwhile, and that message would be lost to the suspension rather than to the kill.
    if busy_pid in pool:
        let_worker_reserve(tasks, (lambda holder: match_pid(holder, pids)) if victim == "worker" else None)
    victims = [busy_pid] if victim == "child" else list(dict.fromkeys((*pids, busy_pid)))
    if victim == "worker":
        target.started_again(name)
    for pid in victims:  # the main process first, so that it cannot react to the death of its pool
        with suppress(psutil.NoSuchProcess):
            signal_process(psutil.Process(pid), psutil.Process.kill)
    return victims


def wait_for_running_task(target: _Target, system: System, is_own: Callable[[str], object]) -> None:
    """Wait until one of some processes runs a task of the load. Tasks that are too short to be seen end the wait."""
    tasks = follow_load(target, system)
    wait_until(lambda: any(map(is_own, tasks.runners())) or tasks.ended >= _SHORT, BUSY_TIMEOUT)


def follow_load(target: _Target, system: System) -> RunningTasks:
    names = {system.tables.put.task, *(hop.task for hop in system.tables.hop)}
    return RunningTasks(system.journals, LoadRequests(target.load_began, {name for name in names if name}))


def let_worker_reserve(tasks: RunningTasks, is_own: Callable[[str], object] | None) -> None:
    """Let a worker with a suspended pool acknowledge and, if `is_own` tells its processes, reserve a message."""
    time.sleep(_STALL)
    deadline = time.monotonic() + BUSY_TIMEOUT  # at a low rate this takes a while
    while is_own and time.monotonic() < deadline and not any(map(is_own, tasks.holders())):
        time.sleep(0.1)


class RunningTasks:
    """Follows the ends of the journals, and tracks the unfinished tasks of a load that a worker has."""

    def __init__(self, folders: Iterable[Path], requests: LoadRequests) -> None:
        self._tail = JournalTail(folders, backlog=_RECENT, relist=_RELIST)
        self._requests = requests
        self._backlog: set[str] = set()  # ids of the requests that began before the load
        self._load_requests: set[str] = set()  # ids of the requests that have one of the load's tasks
        self._deliveries = Deliveries()  # those that have not ended
        self.ended = 0  # runs of the load's tasks

    def runners(self) -> dict[str, float]:
        """Read the new lines, and return each busy process's name and the seconds that its oldest task has run."""
        starts = sorted(
            (delivery.start for delivery in self._read(DeliveryState.RUNNING) if delivery.start), key=_get_time
        )
        return {event.process: max(0.0, time.time() - _get_time(event) / 1e6) for event in reversed(starts)}

    @property
    def has_backlog(self) -> bool:
        """Whether a task from before the load is running."""
        starts = (delivery.start for delivery in self._deliveries.select(DeliveryState.RUNNING) if delivery.start)
        return any((event.request or event.task) in self._backlog and is_running(event.process) for event in starts)

    def holders(self) -> set[str]:
        """Read the new lines, and return the names of the processes with a message that has not started."""
        return {delivery.receipt.process for delivery in self._read(DeliveryState.RESERVED) if delivery.receipt}

    def _read(self, state: DeliveryState) -> list[Delivery]:
        """Read the new lines, and return the load's deliveries in a state."""
        events = sorted((entry.event for entry in self._tail.read()), key=_get_time)
        for event in events:
            if _get_time(event) < self._requests.since:
                self._backlog.add(event.request or event.task)
            elif not self._requests.tasks or event.name in self._requests.tasks:
                self._load_requests.add(event.request or event.task)
            if event.kind != Kind.PUBLISHED and not event.name.startswith("celery."):
                self._deliveries.add(event)
        if events:
            self.ended += sum(map(self._is_of_load, self._deliveries.pop_ended()))
        return [delivery for delivery in self._deliveries.select(state) if self._is_of_load(delivery)]

    def _is_of_load(self, delivery: Delivery) -> bool:
        event = delivery.start or delivery.receipt
        request = (event and event.request) or delivery.task
        return request in self._load_requests and request not in self._backlog


def _get_time(event: Event) -> int:
    return int(event.time)


def suspend_busy_process(
    name: str, pids: Collection[int], tasks: RunningTasks, *, mains: Collection[int | None] = ()
) -> int:
    """Suspend one of these processes in the middle of a task, and return its PID.

    One of the `mains` cannot acknowledge while it is suspended, so its task is first given time to run.
    The caller must have written an undo record that resumes them. Raises SuiteError, or psutil's errors.
    """
    handles = {pid: psutil.Process(pid) for pid in pids}
    find_pid = cache(partial(match_pid, pids=pids))

    def hold(runner: str) -> Callable[[], object]:
        handle = handles[find_pid(runner) or 0]
        signal_process(handle, psutil.Process.suspend)
        deadline = time.monotonic() + BUSY_TIMEOUT
        while handle.status() != psutil.STATUS_STOPPED and time.monotonic() < deadline:
            time.sleep(_POLL)
        return cast("Callable[[], object]", handle.resume)

    return find_pid(catch_running_task(name, tasks, find_pid, lambda runner: find_pid(runner) in mains, hold)) or 0


def catch_running_task(
    name: str,
    tasks: RunningTasks,
    is_own: Callable[[str], object],
    is_main: Callable[[str], bool],
    hold: Callable[[str], Callable[[], object]],
) -> str:
    """Hold a process in the middle of a task, and return its name in the journals. Raises SuiteError.

    `hold` suspends a process, and returns the function that resumes it.
    """
    deadline = time.monotonic() + BUSY_TIMEOUT
    first_seen = 0.0
    while time.monotonic() < deadline:
        for runner, seconds in tasks.runners().items():
            if not is_own(runner):
                continue
            first_seen = first_seen or time.monotonic()
            if is_main(runner) and seconds < _STALL * (1 - (time.monotonic() - first_seen) / _DECAY):
                continue
            resume = hold(runner)
            if runner in tasks.runners():  # the task may have ended before the signal arrived
                return runner
            resume()
        time.sleep(_POLL)
    if tasks.has_backlog:
        raise SuiteError(_("«{name}» sigue ocupado con tareas anteriores a esta carga: baje --rate.", name=name))
    raise SuiteError(
        _(
            "«{name}» no estuvo ejecutando ninguna tarea en {seconds:g} s: o la petición no llega a ese trabajador, "
            "o sus tareas son demasiado breves (suba --rate).",
            name=name,
            seconds=BUSY_TIMEOUT,
        )
    )
