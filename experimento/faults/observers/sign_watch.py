"""Look for signs that a user's `inject` broke something: on this machine's processes and ports, and on the monitor.

Nothing here sends a request or a signal. `judgement/fault_signs.py` adds what the load's own requests show.

A server that has nothing to do with the system may end or restart at any time. So its end is a sign only with two of
these three: it came at once, servers like it do not end unprovoked, and `undo` brought its port back. For a server that
nobody uses, "at once" means with `inject` itself.
"""

import threading
import time
from collections.abc import Callable, Iterable
from contextlib import suppress
from pathlib import Path

import psutil

from comun.errors import SuiteError
from experimento.faults.observers import MonitorView, ReportedState
from experimento.faults.observers.observer import StateObserver
from experimento.processes.find import is_table_running
from experimento.processes.machine import DENIED, list_listeners, list_serving_processes, list_used_ports
from experimento.processes.pids import find_main_pids
from experimento.processes.waiting import wait_until
from experimento.runs import detection
from experimento.runs.detection import Sign, SignCode
from experimento.supervision.protection import list_own_pids
from experimento.system.file.fault_tables import Process
from experimento.system.reading import System

_AT_ONCE = 0.25  # seconds after `inject` has returned, for a signal to take effect
_WITH_INJECT = 0.05  # the same, for a signal that ends its process on the spot
_POLL = 0.05  # seconds
_LISTING_SHARE = 0.05  # of the time, at most, goes to listing ports: under load, one listing is slow
_RETURN = 5.0  # seconds after `undo` for a port to be open again


class _SlowEnd:
    """Time the first end among the processes that have outlived an `inject`, until `is_over` is set."""

    def __init__(
        self, processes: list[psutil.Process], ports: set[int], injected: float, is_over: threading.Event
    ) -> None:
        """`ports` are those on which the processes still listen."""
        self._processes = processes
        self._ports = ports
        self._injected = injected
        self._is_over = is_over
        self._ends: list[int] = []  # two threads look, and the first to see the end counts
        self._closings: list[int] = []  # likewise, for a port
        threading.Thread(target=self._watch_processes, daemon=True).start()
        threading.Thread(target=self._watch_ports, daemon=True).start()

    def measure_delay(self) -> int:
        """Return the microseconds from `inject` to the end, or 0 if there has been none.

        A quick monitor reports the fault before the next poll, or while a server that has closed its port is exiting.
        Until it exits, the closing stands for its end. The exit then counts, as it may have served open connections.
        """
        if not (self._ends or self._is_over.is_set()):
            wait_until(self._check_ended, _AT_ONCE if self._check_closed() else 0)
        return (self._ends or self._closings or [0])[0]

    def _watch_processes(self) -> None:
        while self._processes and not self._is_over.wait(_POLL):
            if self._check_ended():
                return

    def _watch_ports(self) -> None:
        pause = _POLL
        while self._ports and not (self._is_over.wait(pause) or self._ends):
            started = time.monotonic()
            if self._check_closed():
                return
            pause = max(_POLL, (time.monotonic() - started) / _LISTING_SHARE)

    def _check_ended(self) -> bool:
        if any(map(_has_ended, self._processes)):
            self._ends.append(self._measure_elapsed())
        return bool(self._ends)

    def _check_closed(self) -> bool:
        if self._ports and self._ports - list_listeners().keys():
            self._closings.append(self._measure_elapsed())
        return bool(self._closings)

    def _measure_elapsed(self) -> int:
        return round((time.monotonic() - self._injected) * 1e6)


class SignWatch:
    """The signs of one experiment's injections. Create it before the first, and call its steps around each."""

    def __init__(self, system: System, now: Callable[[], int], monitor: MonitorView | None = None) -> None:
        """`monitor` is for a fault that is injected once. A repeated one has its alarms recorded anyway."""
        self.signs: list[Sign] = []
        self._system = system
        self._folder: Path | None = None
        self._injection = -1
        self._ports = set(list_listeners())  # from before the run
        self._servers = _find_servers(self._ports)
        self._neighbours = self._list_neighbours()
        self._has_churn = False  # servers have come or gone without an injection
        self._has_neighbour_churn = False  # a neighbour was among those that went
        self._slow_end: _SlowEnd | None = None  # of the latest injection, if nothing ended at once
        self._is_over = threading.Event()
        self._declared: list[psutil.Process] = []  # of the `[[process]]` tables
        self._containers: list[Process] = []  # the running tables that only commands reach
        self._emptied_ports: set[int] = set()
        self._monitor = monitor
        self._observer = StateObserver(monitor, now) if monitor else None
        self._has_new_alarm()  # it passes the monitor's earlier lines

    def before_injection(self, folder: Path | None) -> None:
        """Note what is running. The signs go to the run in `folder`, if the experiment has one."""
        self._is_over.set()
        if self._injection < 0:
            ended = set(filter(_has_ended, self._list_servers()))
            self._has_neighbour_churn = not ended.isdisjoint(self._neighbours)
            self._has_churn = bool(ended) or list_listeners().keys() != self._ports
        else:  # an undo has restarted some. The first injection has a planned time, which a search would delay
            self._servers = _find_servers(self._ports)
            self._neighbours = self._list_neighbours()
            self._has_churn |= self._servers.keys() != self._ports
        if self._has_new_alarm():  # with no fault, so its next one may be false too
            self._observer = None
        self._injection += 1
        self._folder = folder
        self._servers = {
            port: [server for server in servers if not (_has_ended(server) or _is_stopped(server))]
            for port, servers in self._servers.items()
            if not (servers and all(map(_has_ended, servers)))
        }
        tables = self._system.tables.process
        self._declared = [process for table in tables if not table.has_commands for process in self._find(table)]
        self._containers = [table for table in tables if table.has_commands and is_table_running(self._system, table)]
        if folder:
            detection.write_signs(folder, self.signs)

    def after_injection(self) -> None:
        """Look for what has gone at once, and go on watching for a slower end."""
        injected = time.monotonic()
        self._slow_end = None
        self._emptied_ports = set()
        self._is_over = threading.Event()
        mortal = [*self._declared, *filter(self._is_settled, self._list_servers())]
        if wait_until(lambda: self._check_processes(mortal), _WITH_INJECT):
            return
        idle = self._list_idle_servers()
        in_use = [process for process in mortal if process in self._declared or process not in idle]
        if wait_until(lambda: self._check_processes(in_use), _AT_ONCE) or self._check_containers():
            return
        open_ports = list_listeners()
        for port, servers in self._servers.items():
            if port not in open_ports or (servers and all(map(_has_ended, servers))):
                self._emptied_ports.add(port)
        ports = {port for port in open_ports if not set(self._servers.get(port, ())).isdisjoint(mortal)}
        self._slow_end = _SlowEnd(mortal, ports, injected, self._is_over)

    def get_delay(self) -> int:
        """Return for how many microseconds a process outlived the latest `inject`, as in a graceful shutdown."""
        return self._slow_end.measure_delay() if self._slow_end else 0

    def before_undo(self) -> None:
        """Look again, since a graceful shutdown or an alarm takes its time."""
        if self._is_shown() or self._check_processes(self._declared) or self._check_containers():
            return
        if self._has_new_alarm():
            self._add("alarm", "")
            return
        for port in self._servers.keys() - list_listeners().keys():
            servers = self._servers[port]
            if all(map(self._is_settled, servers)) if servers else not self._has_churn:
                self._emptied_ports.add(port)

    def after_undo(self) -> None:
        def check_ports() -> bool:
            reopened = self._emptied_ports & list_listeners().keys()
            return bool(reopened) and self._add("port", str(min(reopened)))

        if self._emptied_ports and not self._is_shown():
            wait_until(check_ports, _RETURN)

    def close(self) -> None:
        self._is_over.set()
        if self._monitor:
            self._monitor.close()

    def _list_servers(self) -> list[psutil.Process]:
        return [server for servers in self._servers.values() for server in servers]

    def _list_idle_servers(self) -> set[psutil.Process]:
        used = {server for port in list_used_ports() for server in self._servers.get(port, ())}
        return set(self._list_servers()) - used

    def _list_neighbours(self) -> set[psutil.Process]:
        """Return the servers that work in the experiment's folder. Others' comings and goings say nothing of them."""
        neighbours = set()
        for server in self._list_servers():
            with suppress(*DENIED):
                if Path(server.cwd()).is_relative_to(self._system.folder.resolve()):
                    neighbours.add(server)
        return neighbours

    def _is_settled(self, server: psutil.Process) -> bool:
        """Return whether no server like this one has ended unprovoked."""
        return not (self._has_neighbour_churn if server in self._neighbours else self._has_churn)

    def _find(self, table: Process) -> Iterable[psutil.Process]:
        """Yield a table's main processes, but none that only started a server: a reloader's child outlives it."""
        servers = set(self._list_servers())
        for pid in find_main_pids(table, self._system.folder, self._system.journals):
            with suppress(*DENIED):
                main = psutil.Process(pid)
                is_launcher = main not in servers and not servers.isdisjoint(main.children(recursive=True))
                if not (is_launcher or _is_stopped(main)):
                    yield main

    def _check_processes(self, mortal: Iterable[psutil.Process]) -> bool:
        """Record whether one of these has ended, or any watched process has been suspended."""
        for process in mortal:
            if _has_ended(process):
                return self._add("ended", str(process.pid))
        for process in (*self._declared, *self._list_servers()):
            if _is_stopped(process):
                return self._add("stopped", str(process.pid))
        return False

    def _check_containers(self) -> bool:
        ended = (table.name for table in self._containers if not is_table_running(self._system, table))
        return any(self._add("ended", name) for name in ended)

    def _has_new_alarm(self) -> bool:
        """Read the monitor, and return whether it has said "down" since the last reading."""
        if (observer := self._observer) is None:
            return False
        known_changes = len(observer.changes)
        observer.is_down &= observer.shows_up  # without an `up` pattern, an old "down" would last for ever
        with suppress(SuiteError):
            observer.poll()
        return any(change.state is ReportedState.DOWN for change in observer.changes[known_changes:])

    def _is_shown(self) -> bool:
        return any(sign["injection"] == self._injection for sign in self.signs)

    def _add(self, code: SignCode, detail: str) -> bool:
        self.signs.append({"injection": self._injection, "code": code, "detail": detail})
        if self._folder:
            with suppress(OSError):  # it must not prevent the undo; without the sign, the run is inconclusive
                detection.write_signs(self._folder, self.signs)
        return True


def _find_servers(ports: Iterable[int]) -> dict[int, list[psutil.Process]]:
    """Return the user's servers on those of the ports that are open. Docker's ports may have none."""
    user = psutil.Process().username()
    listeners = list_listeners()
    servers: dict[int, list[psutil.Process]] = {port: [] for port in ports if port in listeners}
    for port, members in servers.items():
        for pid in listeners[port] - list_own_pids():
            with suppress(*DENIED):
                if (process := psutil.Process(pid)).username() == user:
                    members.extend(list_serving_processes(process, port))
    return servers


def _read_status(process: psutil.Process) -> str:
    try:
        return str(process.status()) if process.is_running() else psutil.STATUS_DEAD
    except psutil.NoSuchProcess:
        return psutil.STATUS_DEAD
    except DENIED:
        return psutil.STATUS_RUNNING


def _has_ended(process: psutil.Process) -> bool:
    return _read_status(process) in (psutil.STATUS_DEAD, psutil.STATUS_ZOMBIE)


def _is_stopped(process: psutil.Process) -> bool:
    return _read_status(process) == psutil.STATUS_STOPPED
