"""End an instance that runs on this host, by sending signals to its PIDs."""

import os
import time
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from dataclasses import dataclass, field
from pathlib import Path

import psutil

from comun.errors import SuiteError
from comun.files import STORED_LIMIT
from comun.i18n.language import _
from comun.inputs.text_reader import read_bounded
from comun.process_start import read_start_time
from experimento.causes.deploy import Deploy
from experimento.journal.workers import Worker
from experimento.processes.instance import HEAD_START, KILL_TIMEOUT, Instance
from experimento.processes.machine import LocalProcess
from experimento.processes.pids import (
    describe_missing_wrapper,
    find_main_pids,
    match_pid,
    names_spared_process,
    shares_pid_namespace,
)
from experimento.processes.spared import build_own_start, list_spared_matches, starts_spared_process
from experimento.processes.titles import read_kept_environment
from experimento.processes.waiting import READY, wait_until
from experimento.supervision import rollback
from experimento.supervision.protection import is_protected, list_descendants, signal_process

_LISTING = 0.5  # seconds before the deadline at which the processes are listed, so that SIGKILL comes on time
_FORWARDING = 2.0  # seconds in which a worker records a SIGTERM that its wrapper sent before exiting


@dataclass(frozen=True)
class LocalInstance(Instance):
    """Processes of this host, which may be in another PID namespace."""

    top: int  # the PID of the wrapper, or of the main process if there is no wrapper
    tree: Sequence[psutil.Process]  # parents first; psutil does not signal a PID that has been reused
    top_as_found: LocalProcess = field(repr=False, compare=False)  # it may have died when its restart is planned

    @property
    def key(self) -> str:
        return f"{self.process.name}-{self.top}"

    @property
    def pids(self) -> list[int]:
        return [member.pid for member in self.tree]

    @property
    def is_managed(self) -> bool:
        return bool(self.process.unit or self.process.container) or not self.shares_namespace()

    def has(self, process: str) -> bool:
        return match_pid(process, self.pids) is not None

    def may_include(self, pid: int) -> bool:
        return pid in self.pids or not self.shares_namespace()

    def measure_start(self) -> float:
        durations = []
        try:
            for worker in self.workers:
                if pid := match_pid(worker.process, self.pids):
                    durations.append(worker.started - psutil.Process(pid).create_time())
        except psutil.Error:
            return 0.0
        return max(durations, default=0.0)

    def read_environment(self) -> dict[str, str] | None:
        top = self.tree[0]
        with suppress(psutil.Error, OSError):
            if self.is_managed or top.uids().real != os.getuid():
                return None  # `start` then calls a manager, which needs the suite's environment
            environment = dict(top.environ())
            if "PATH" in environment:  # otherwise `setproctitle` may have overwritten it
                return environment
            if copy := read_kept_environment(self.pids):
                return copy
            if len(environment) > 1:  # as after `env -i`. What a title leaves looks like one variable at most
                return environment
        return None

    def read_file(self, path: str) -> str:
        with suppress(OSError):
            root = "" if self.shares_namespace() else f"/proc/{self.top}/root"
            with Path(root + path).open("rb") as file:
                return read_bounded(file, path, STORED_LIMIT).decode(errors="replace")
        return ""

    def check_permission(self) -> None:
        self._signal(self.tree[:1], lambda member: member.send_signal(0))

    def describe_missing_wrapper(self) -> str:
        return "" if self._has_spared_wrapper() else describe_missing_wrapper(self.process, self.top)

    def describe_spared_process(self) -> str:
        if not self._has_spared_wrapper() and not names_spared_process(self.process, self.system.folder):
            return ""
        return _(
            "«{name}» nombra una terminal, un editor o un proceso que ejecuta esta orden, y esos nunca reciben "
            "señales: se usa solo el proceso de la aplicación. Corrija su [[process]], o repita «init».",
            name=self.process.name,
        )

    def choose_start(self) -> str:
        if starts_spared_process(self.process):
            return build_own_start(self.process, self.top_as_found)
        return self.process.start

    def list_ending_steps(self) -> list[rollback.Step]:
        # The suite may die before it has signalled anything.
        main_pids = self._list_worker_pids() or [self.top]
        steps = [rollback.terminate(pid) for pid in main_pids]
        steps += [rollback.wait(pid) for pid in self.pids if read_start_time(pid)]
        # The user may then start another instance by hand.
        with suppress(psutil.Error):
            if self.process.pid_file or len(find_main_pids(self.process, self.system.folder)) == 1:
                steps.append(rollback.unless_replaced(self.top))
        return steps

    def kill(self) -> None:
        self._kill_and_wait(self._list_survivors())  # parents first, so that none reacts to a child's death
        self.mark_ended()

    def kill_pool_process(self, process: str, history: Path) -> bool:
        survivors = {member.pid: member for member in self._list_survivors()}
        pid = match_pid(process, survivors)
        if pid is None:
            return False
        # The worker is suspended meanwhile. If it polled before its child could be reaped, it would wait 5 s.
        parents = [parent for parent in survivors[pid].parents()[:1] if not is_protected(parent)]
        undo_record = f"{self.process.name}-crash-{pid}"
        rollback.keep(history, undo_record, [rollback.resume(parent.pid) for parent in parents])
        try:
            self._signal(parents, psutil.Process.suspend)
            self._kill_and_wait([survivors[pid]])
        finally:
            rollback.replay(history, undo_record, experiments=False)
        self.mark_ended(process)
        return True

    def stop(self) -> None:
        if self.workers:
            worker_pids = self._list_worker_pids()
            main_processes = [member for member in self.tree if member.pid in worker_pids]
            timeout = max(READY, self.process.grace)
        else:
            main_processes = [self.tree[0]]
            timeout = self.process.grace
        self._signal(main_processes, psutil.Process.terminate)
        _wait_for_exit(main_processes, timeout)
        self.kill()

    def deploy(self, *, to_all: bool, on_stopping: Callable[[], object] = lambda: None) -> Deploy:
        top = self.tree[0]
        grace = self.process.grace
        wrapper = "" if to_all else self._name_wrapper()
        recipients = self._list_survivors() if to_all else [top]
        self._signal(recipients, psutil.Process.terminate)
        deadline = time.monotonic() + grace
        wait_until(lambda: self._have_workers_seen_signal() or not _is_alive(top), grace)

        if wrapper and not self._has_wrapper_forwarded_signal():
            # Either the grace period is over, or the wrapper has exited, which would end a container.
            blamed_wrapper = wrapper
            survivors = self._list_survivors()
        else:
            blamed_wrapper = ""
            time.sleep(HEAD_START)
            on_stopping()
            survivors = self._wait_out_grace(deadline)

        was_killed = not self._has_ended()
        self._signal(survivors, psutil.Process.kill)
        self.kill()
        return Deploy(self.worker_keys, grace, to_all, was_killed, blamed_wrapper)

    def select_successors(self, workers: Sequence[Worker]) -> Sequence[Worker]:
        return workers

    def _has_spared_wrapper(self) -> bool:
        if starts_spared_process(self.process):
            return True
        is_missing = describe_missing_wrapper(self.process, self.top)
        return bool(is_missing and list_spared_matches(self.process.wrapper))

    def _name_wrapper(self) -> str:
        """Return the name of the top process; "" if that is the worker itself."""
        with suppress(psutil.Error):
            if self.top not in self._list_worker_pids():
                return str(self.tree[0].name())
        return ""

    def _has_wrapper_forwarded_signal(self) -> bool:
        timeout = 0.0 if _is_alive(self.tree[0]) else _FORWARDING
        return wait_until(self._have_workers_seen_signal, timeout)

    def _wait_out_grace(self, deadline: float) -> list[psutil.Process]:
        """Wait until every process has exited or the monotonic `deadline` comes. Return the processes to kill."""
        _wait_for_exit(self.tree, deadline - _LISTING - time.monotonic())
        survivors = self._list_survivors()
        if survivors:
            time.sleep(max(0.0, deadline - time.monotonic()))
        return survivors

    def _has_ended(self) -> bool:
        return not any(map(_is_alive, self.tree))

    def shares_namespace(self) -> bool:
        """Return whether it runs in the suite's own PID namespace, and not in a container."""
        try:
            return shares_pid_namespace(self.top)
        except OSError:  # another user's process, or a system without /proc
            return not self.process.container

    def _list_worker_pids(self) -> list[int]:
        """Return the PID of each living worker's main process."""
        pids = [match_pid(worker.process, self.pids) for worker in self.workers]
        return [pid for pid in pids if pid]

    def _list_survivors(self) -> list[psutil.Process]:
        """Return the living processes, including those that were forked after the instance was found."""
        living = [member for member in self.tree if _is_alive(member) and not is_protected(member)]
        living_pids = {member.pid for member in living}
        descendants = []
        for member in living:
            with suppress(psutil.Error):
                if member.ppid() not in living_pids:
                    descendants += list_descendants(member)
        return list(dict.fromkeys(living + descendants))

    def _kill_and_wait(self, victims: Sequence[psutil.Process]) -> None:
        self._signal(victims, psutil.Process.kill)
        if not _wait_for_exit(victims, KILL_TIMEOUT):
            raise SuiteError(_("«{name}» no termina.", name=self.process.name))

    def _signal(self, members: Iterable[psutil.Process], send: Callable[[psutil.Process], object]) -> None:
        """Signal each process that still exists."""
        for member in members:
            try:
                with suppress(psutil.NoSuchProcess):
                    signal_process(member, send)
            except psutil.AccessDenied as exc:
                raise SuiteError(_("No hay permiso para enviar señales a «{name}».", name=self.process.name)) from exc


def _wait_for_exit(members: Sequence[psutil.Process], seconds: float) -> bool:
    return wait_until(lambda: not any(map(_is_alive, members)), seconds)


def _is_alive(member: psutil.Process) -> bool:
    """Return whether a process exists. A zombie still has its connections until its last thread has ended."""
    with suppress(psutil.NoSuchProcess):
        if member.is_running():
            is_zombie = read_start_time(member.pid) is None
            return not is_zombie or bool(member.num_threads() > 1)
    return False
