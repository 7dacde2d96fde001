"""The fork server: preloads the shared modules and forks the suite's processes (decision 0032). Linux only.

It runs as `python -m experimento.supervision.forkserver DESCRIPTOR MODULES…`. Each request carries three descriptors:
the new process's stdout and stderr, and one to inherit. The server replies with the PID, and later with the exit code.
"""

import asyncio
import atexit
import ctypes
import errno
import gc
import json
import multiprocessing
import os
import runpy
import signal
import socket
import sys
import threading
import time
from asyncio.subprocess import DEVNULL, Process
from collections import deque
from collections.abc import Callable, Iterable, Mapping, Sequence
from contextlib import suppress
from importlib import import_module, invalidate_caches
from pathlib import Path
from typing import NamedTuple

import psutil

from comun import dependencies
from comun.files import FileSignature, read_signature
from comun.installation import ROOT, WORK_DIR, python_command
from comun.signals import make_parent_death_hook

_MAX_MESSAGE = 65_536  # maximum bytes of a request
_PIDFD_OPEN = 434  # the system call's number, on x86 and ARM alike
_NOT_FORKED = -1  # sent in place of a PID; the supervisor then starts an ordinary subprocess
_FORK_TIMEOUT = 10.0  # seconds allowed for a fork, including the preload; a little below the supervisor's GRACE
_REPORT_TIMEOUT = 3.0  # seconds allowed for the server to report an exit code
_DATA = (ROOT / "pyproject.toml",)  # what the fork server reads besides modules
_LAUNCHER = "monitor.worker"  # a user's edit may import it; it would start the monitor's threads in every worker


class _Streams(NamedTuple):
    """The descriptors to which a new process writes."""

    stdout: int
    stderr: int


class ForkedProcess:
    """A process forked by the fork server, with the interface of `asyncio.subprocess.Process`."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.code: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    async def wait(self) -> int:
        """Wait for the exit and return the exit code (negative for a signal)."""
        return await asyncio.shield(self.code)

    def terminate(self) -> None:
        """Send SIGTERM. Raises ProcessLookupError if the process has exited."""
        if self.code.done():
            raise ProcessLookupError
        os.kill(self.pid, signal.SIGTERM)


class ForkServer:
    """The fork server's client. Start processes through the server if possible, else as ordinary subprocesses."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        """`environment` is the default environment of every process."""
        self._environment = environment
        self._channel: socket.socket | None = None
        self._process: Process | None = None
        self._pending: deque[asyncio.Future[ForkedProcess | None]] = deque()
        self._processes: dict[int, ForkedProcess] = {}

    async def load(self, modules: Iterable[str]) -> None:
        """Start the fork server, which preloads `modules`. Like `start`, this must run in the main thread."""
        try:
            os.close(_open_pidfd(os.getpid()))
        except OSError:  # `_watch_exit` needs it
            return
        client_end, server_end = socket.socketpair(
            socket.AF_UNIX, socket.SOCK_SEQPACKET
        )  # preserves message boundaries
        argv = python_command("experimento.supervision.forkserver", str(server_end.fileno()), *modules)
        try:
            with server_end:
                self._process = await self._launch(
                    argv, _Streams(DEVNULL, DEVNULL), server_end.fileno(), signal.SIGKILL
                )
        except OSError:  # out of processes or memory; the next start reports it
            client_end.close()
            return
        client_end.setblocking(False)
        asyncio.get_running_loop().add_reader(client_end, self._receive, client_end)
        self._channel = client_end

    async def start(
        self,
        argv: Sequence[str],
        *,
        is_loaded: bool,
        output: int,
        kept: int,
        orphaned: signal.Signals,
        directory: Path | None = None,
        environment: Mapping[str, str] | None = None,
        stdout: int | None = None,
    ) -> Process | ForkedProcess:
        """Start a program in its own session. Raises OSError.

        `output` is the descriptor for stderr and, by default, for `stdout`; `kept` is inherited. On Linux, the kernel
        sends the `orphaned` signal if the supervisor is killed. With `is_loaded` the program is forked; only other
        programs may have their own `directory` and `environment`.
        """
        streams = _Streams(output if stdout is None else stdout, output)
        forked = await self._fork(argv, streams, kept, orphaned) if is_loaded else None
        return forked or await self._launch(argv, streams, kept, orphaned, directory=directory, environment=environment)

    async def _launch(
        self,
        argv: Sequence[str],
        streams: _Streams,
        lock: int,
        death_signal: signal.Signals,
        *,
        directory: Path | None = None,
        environment: Mapping[str, str] | None = None,
    ) -> Process:
        return await asyncio.create_subprocess_exec(
            *argv,
            stdin=DEVNULL,
            stdout=streams.stdout,
            stderr=streams.stderr,
            cwd=directory or WORK_DIR,
            env=environment or self._environment,
            start_new_session=True,
            umask=0o077,
            pass_fds=(lock,),
            preexec_fn=make_parent_death_hook(os.getpid(), death_signal),  # tied to the starting thread
        )

    async def _fork(
        self, argv: Sequence[str], streams: _Streams, lock: int, death_signal: signal.Signals
    ) -> ForkedProcess | None:
        """Request a fork that runs `python -m …`. Return None if the server is unavailable; a hung server is killed."""
        if self._channel is None or self._process is None:
            return None
        reply: asyncio.Future[ForkedProcess | None] = asyncio.get_running_loop().create_future()
        try:
            socket.send_fds(self._channel, [json.dumps([*argv[2:], int(death_signal)]).encode()], [*streams, lock])
        except OSError:
            return None
        self._pending.append(reply)
        timeout = asyncio.get_running_loop().call_later(_FORK_TIMEOUT, self._process.kill)  # fails all pending requests
        try:
            return await reply
        finally:
            timeout.cancel()

    async def close(self) -> None:
        """Kill the fork server, and with it every process that it forked."""
        if self._process:
            self._disconnect()
            with suppress(ProcessLookupError):
                self._process.kill()
            await self._process.wait()

    def _receive(self, channel: socket.socket) -> None:
        try:
            message = channel.recv(_MAX_MESSAGE)
        except OSError:
            message = b""
        if not message:
            self._disconnect()
            return
        pid, code = json.loads(message)
        if pid == _NOT_FORKED:
            self._pending.popleft().set_result(None)
        elif code is None:
            self._processes[pid] = ForkedProcess(pid)
            self._pending.popleft().set_result(self._processes[pid])
            self._watch_exit(self._processes[pid])
        else:
            self._processes.pop(pid).code.set_result(code)

    def _watch_exit(self, forked: ForkedProcess) -> None:
        """Kill the fork server if it fails to report this process's exit, as happens when it is suspended."""
        loop = asyncio.get_running_loop()

        def kill_silent_server() -> None:
            if self._process and not forked.code.done():
                self._process.kill()

        def ended() -> None:
            loop.remove_reader(descriptor)
            os.close(descriptor)
            loop.call_later(_REPORT_TIMEOUT, kill_silent_server)

        with suppress(ProcessLookupError):  # already exited; the server is about to report it
            descriptor = _open_pidfd(forked.pid)
            loop.add_reader(descriptor, ended)

    def _disconnect(self) -> None:
        """Disconnect from the fork server. When it exits, the kernel kills the processes that it forked."""
        if self._channel:
            asyncio.get_running_loop().remove_reader(self._channel)
            self._channel.close()
            self._channel = None
        while self._pending:
            self._pending.popleft().set_result(None)
        while self._processes:
            self._processes.popitem()[1].code.set_result(-signal.SIGKILL)


def _open_pidfd(pid: int) -> int:
    """Return a descriptor that becomes readable when a process ends. Raises OSError, always before Linux 5.3.

    Portable builds of Python, such as conda's, have no `os.pidfd_open`.
    """
    if sys.platform != "linux":
        raise OSError(errno.ENOSYS, "pidfd_open")
    descriptor: int = ctypes.CDLL(None, use_errno=True).syscall(_PIDFD_OPEN, pid, 0)
    if descriptor < 0:
        raise OSError(ctypes.get_errno(), "pidfd_open")
    return descriptor


def main(channel: socket.socket, modules: Iterable[str]) -> None:
    """Fork a process for each request until the supervisor closes the channel."""
    can_fork = _preload(modules)
    gc.freeze()  # keep the garbage collector from writing to shared pages

    def tell(pid: int, code: int | None) -> None:
        with suppress(OSError):  # the supervisor is gone; the next receive detects that
            channel.send(json.dumps([pid, code]).encode())

    def reap(*_: object) -> None:
        with suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                tell(ended[0], os.waitstatus_to_exitcode(ended[1]))

    signal.signal(signal.SIGCHLD, reap)
    server_pid = os.getpid()
    while True:
        request, descriptors, _, _ = socket.recv_fds(channel, _MAX_MESSAGE, 3)
        if not request:
            return
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD})  # report the PID before the exit code
        try:
            pid = os.fork() if can_fork() else _NOT_FORKED
        except OSError:  # out of processes or memory
            pid = _NOT_FORKED
        if not pid:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGCHLD})
            channel.close()
            _run_in_child(json.loads(request), _Streams(*descriptors[:2]), server_pid)
        tell(pid, None)
        for descriptor in descriptors:
            os.close(descriptor)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGCHLD})


def _preload(modules: Iterable[str]) -> Callable[[], bool]:
    """Import the modules. Return a function that tells whether a fork still equals a new process.

    It does not once a loaded file is edited, nor if a module has started a thread or opened a connection or a file.
    """
    started = time.time_ns()
    resources = _count_resources()
    for module in modules:
        with suppress(Exception):  # the process that needs the module reports the error in its own log
            import_module(module)
    dependencies.find_stale_packages()  # cached; it would cost each process 4 MB
    loaded = (getattr(module, "__dict__", {}).get("__file__") for module in tuple(sys.modules.values()))
    signatures = {path: _read_version(path) for path in (*_DATA, *map(Path, filter(None, loaded)))}
    finished = time.time_ns()
    was_edited = any(signature and started <= signature.modified <= finished for signature in signatures.values())
    if was_edited or _LAUNCHER in sys.modules or _count_resources() != resources:
        return lambda: False
    return lambda: all(_read_version(path) == signature for path, signature in signatures.items())


def _read_version(path: Path) -> FileSignature | None:
    """Leave out the time of the inode's last change: uv links a library's files into every new environment."""
    signature = read_signature(path)
    return signature._replace(changed=0) if signature else None


def _count_resources() -> tuple[int, int]:
    return threading.active_count(), psutil.Process().num_fds()


def _run_in_child(order: Sequence[str | int], streams: _Streams, nursery: int) -> None:
    """Run the requested module as `__main__` in a new session, then exit."""
    *argv, death_signal = order
    os.setsid()
    if set_death_signal := make_parent_death_hook(nursery, signal.Signals(int(death_signal))):
        set_death_signal()
    for standard_descriptor, descriptor in enumerate(streams, start=1):
        os.dup2(descriptor, standard_descriptor)
        os.close(descriptor)
    atexit.register(gc.freeze)  # skips the garbage collection at exit, which takes 0.2 s
    invalidate_caches()  # the program's own package may have new files
    module, *sys.argv[1:] = map(str, argv)
    if module == "granian":  # by default it would spawn its workers, and each would load everything again
        multiprocessing.set_start_method("fork", force=True)
    runpy.run_module(module, run_name="__main__", alter_sys=True)
    sys.exit()


if __name__ == "__main__":
    main(socket.socket(fileno=int(sys.argv[1])), sys.argv[2:])
