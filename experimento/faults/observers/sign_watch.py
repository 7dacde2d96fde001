"""Find out whether, and when, a user's `inject` broke a component. Times are microseconds since the epoch.

Only what the experiment file names can show that: a confirmation key, a `[[process]]` or the monitor.
`judgement/fault_signs.py` adds the load's own requests. This machine's other ports are noted only to give advice.
"""

import time
from collections.abc import Callable, Iterator, Set
from concurrent.futures import Future, ThreadPoolExecutor, wait
from contextlib import suppress
from functools import cache, partial
from typing import NamedTuple

import psutil

from comun.errors import SuiteError
from experimento.faults.catalogue import Fault
from experimento.faults.inject.confirmation import Confirmation
from experimento.faults.observers.observer import StateObserver
from experimento.faults.plan import Span
from experimento.processes.find import is_table_running
from experimento.processes.machine import DENIED, find_servers, list_listeners, list_ports, read_status
from experimento.processes.pids import find_main_pids
from experimento.processes.waiting import wait_until
from experimento.runs.detection import Sign, SignCode
from experimento.sources import Clock
from experimento.system.file.fault_tables import Process
from experimento.system.reading import System

_POLL = 0.05  # seconds


class Component(NamedTuple):
    """Something that the file names, as it worked before an injection."""

    name: str
    look: Callable[[], SignCode | None]  # None: it still works
    ports: Set[int] = frozenset()


class SignWatch:
    """The signs of one experiment's injections. Its methods raise SuiteError if the confirmation key objects."""

    def __init__(self, system: System, fault: Fault, now: Clock, monitor: StateObserver | None = None) -> None:
        self.confirmation = Confirmation.of(system, fault.name, fault.recovers)
        self.signs: list[Sign] = []
        self.monitor = monitor
        self.reads_monitor = monitor is not None  # otherwise another thread reads it, and records its alarms
        self._opened_monitor = monitor
        self._system = system
        self._fault = fault
        self._now = now
        self._tables = system.tables.process
        self._number = -1  # of the latest injection
        self._started = 0
        self._answer_time = 0  # of the latest look at working components
        self._components: list[Component] = []
        self._ports_before = self._ports_after = set[int]()
        self._has_alarm(0)  # it passes the monitor's earlier lines
        self._created = now()

    def close(self) -> None:
        if self._opened_monitor:
            self._opened_monitor.close()

    def before_injection(self) -> None:
        """Note what works."""
        self._number += 1
        has_alarm = self.reads_monitor and self._has_alarm(self._created)
        if has_alarm and self._number == 0:  # it came without any fault, so the next one may be false too
            self.monitor = None
        self._components = list(self._iter_components())
        self._ports_before = self._list_ports()
        if self.confirmation:
            asked = self._now()
            self.confirmation.require_working()
            self._answer_time = self._now() - asked
        self._started = self._now()

    def time_injection(self, inject: Callable[[], Span], is_seen_by_clients: Callable[[], bool]) -> Span:
        """Run `inject`, and return when the fault began: with it, unless a key or a process shows a later time."""

        def run() -> Span:
            command = inject()
            self._ports_after = self._list_ports()
            return command

        if not self._components:
            return run()
        with ThreadPoolExecutor(1) as pool:
            return self._wait_for_break(pool.submit(run), cache(is_seen_by_clients))

    def before_undo(self) -> None:
        """Record an alarm, and the ports that the fault may have closed."""
        if self.reads_monitor and self._has_alarm(self._started):
            self._add("alarm")
        for port in sorted(self._ports_before - self._list_ports()):
            self._add("closed_late" if port in self._ports_after else "closed", str(port))

    def wait_for_repair(self) -> None:
        """Wait until the processes and the monitor are as before. An earlier injection might break nothing."""
        ports = {port for component in self._components for port in component.ports}

        def is_repaired() -> bool:
            if self._has_alarm(self._started) and self.monitor and self.monitor.shows_up and self.monitor.is_down:
                return False
            return len(list(self._iter_components())) >= len(self._components) and ports <= self._list_ports()

        wait_until(is_repaired, self._fault.recovers)

    def _wait_for_break(self, command: Future[Span], is_seen_by_clients: Callable[[], bool]) -> Span:
        """Look at the components during `inject`, and for up to `recovers` after it.

        A server that drains for 8 s is last seen working at 7.95 s, and first seen broken at 8 s.
        """
        last_working = 0
        wait([command], _POLL)
        while True:
            waited = (self._now() - command.result().end) / 1e6 if command.done() else None
            is_overdue = waited is not None and waited > self._fault.recovers
            is_shown = waited is not None and self._is_shown_otherwise(waited, is_seen_by_clients)
            looked = self._now()
            changes = ((code, component) for component in self._components if (code := component.look()))
            code, component = next(changes, (None, None))
            if code is None or component is None:
                last_working = looked
                self._answer_time = self._now() - looked
                if is_shown:
                    return command.result()
                if is_overdue:
                    return self._give_up(command.result())
            elif code != "port" or is_overdue:  # without its port, a server may still serve its open connections
                # A paused server fails only at a timeout, but was broken by the time at which it usually answers.
                broken = min(self._now(), looked + self._answer_time)
                self._add(code, str(min(component.ports)) if code == "port" else component.name)
                return Span(command.result().start, max(broken, command.result().end), last_working)
            if command.done():
                time.sleep(_POLL)
            else:
                wait([command], _POLL)

    def _is_shown_otherwise(self, waited: float, is_seen_by_clients: Callable[[], bool]) -> bool:
        """Return whether a fault that has broken no `[[process]]` has shown itself, and is due to be undone."""
        if self.confirmation or waited < self._fault.lasts:
            return False
        return is_seen_by_clients() if self._fault.lasts else self._has_alarm(self._started)

    def _give_up(self, command: Span) -> Span:
        """Refuse a fault that its key denies. One that breaks no `[[process]]` is about something else."""
        if self.confirmation:
            raise SuiteError(self.confirmation.explain_unbroken(has_alarm=self._has_alarm(self._started)))
        self._tables, self._components = (), []
        if self._fault.recovers > self._fault.lasts:
            self._add("held_longer")
        return command

    def _iter_components(self) -> Iterator[Component]:
        if confirmation := self.confirmation:
            yield Component(self._fault.component, lambda: "ended" if confirmation.find_failure() else None)
            return
        for table in self._tables:
            for component in _iter_instances(self._system, table):
                if component.look() is None:
                    yield component

    def _list_ports(self) -> set[int]:
        return set() if self.confirmation else set(list_listeners())

    def _has_alarm(self, since: int) -> bool:
        if self.monitor and self.reads_monitor:
            with suppress(SuiteError):
                self.monitor.poll()
        return self.monitor is not None and self.monitor.down_at >= since

    def _add(self, code: SignCode, detail: str = "") -> None:
        self.signs.append({"injection": self._number, "code": code, "detail": detail})


def _iter_instances(system: System, table: Process) -> Iterator[Component]:
    """Yield each instance of a table. A reloader serves nobody, so the child that has its port stands for it."""
    if table.has_commands:
        yield Component(table.name, lambda: None if is_table_running(system, table) else "ended")
        return
    for pid in find_main_pids(table, system.folder, system.journals):
        with suppress(*DENIED):
            main = psutil.Process(pid)
            servers = find_servers(main)
            ports = list_ports(servers)
            members = main.children() if table.part == "child" else servers or [main]
            yield Component(table.name, partial(_look_at, members, servers, ports, table), ports)


def _look_at(
    members: list[psutil.Process], servers: list[psutil.Process], ports: Set[int], table: Process
) -> SignCode | None:
    statuses = [read_status(member) for member in members]
    are_gone = [status in (psutil.STATUS_DEAD, psutil.STATUS_ZOMBIE, psutil.STATUS_STOPPED) for status in statuses]
    if any(are_gone) if table.part == "child" else all(are_gone):
        return "stopped" if psutil.STATUS_STOPPED in statuses else "ended"
    return "port" if ports - list_ports(servers) else None
