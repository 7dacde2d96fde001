"""The fork server: preloads third-party libraries and forks the suite's processes (decision 0032). Linux only.

`python -m experimento.supervision.forkserver DESCRIPTOR MODULES…` is that process. An order comes with two descriptors,
that of the new process's output and one that it keeps; the answers are its number and, once it has ended, its code.
"""

import asyncio
import atexit
import gc
import json
import os
import runpy
import signal
import socket
import sys
from asyncio.subprocess import DEVNULL, Process
from collections import deque
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from importlib import import_module, invalidate_caches
from pathlib import Path

from comun.installation import WORK_DIR, python_command
from comun.signals import ending_with

_LONGEST = 65_536  # bytes of an order
_NOBODY = -1  # instead of the number of a process that could not be forked
_PATIENCE = 10.0  # seconds for a fork, with what it loads before the first; a little less than the supervisor's GRACE
_SILENT = 3.0  # seconds after the end of a process in which its code has to come
_PROJECT = ("comun", "experimento")  # the packages that the fork server imports for itself


class Forked:
    """A process of the nursery's, for whoever knows those of asyncio."""

    def __init__(self, pid: int) -> None:
        self.pid = pid
        self.code: asyncio.Future[int] = asyncio.get_running_loop().create_future()

    async def wait(self) -> int:
        """Wait until it has ended and return its code (negative: the signal)."""
        return await asyncio.shield(self.code)

    def terminate(self) -> None:
        """Tell it to end. Raises ProcessLookupError if it has."""
        if self.code.done():
            raise ProcessLookupError
        os.kill(self.pid, signal.SIGTERM)


class Nursery:
    """Starts the supervisor's processes: as a fork, if it has loaded what the program needs, or else by itself."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        """`environment` is that of every process."""
        self._environment = environment
        self._channel: socket.socket | None = None
        self._process: Process | None = None
        self._asked: deque[asyncio.Future[Forked | None]] = deque()
        self._forked: dict[int, Forked] = {}

    async def load(self, modules: Iterable[str]) -> None:
        """Have a process load these modules from now on. Must run in the main thread, as `start`."""
        try:
            os.close(os.pidfd_open(os.getpid()))
        except (AttributeError, OSError):  # no Linux, one before 5.3, or a Python without it: `_look_after` needs it
            return
        ours, theirs = socket.socketpair(socket.AF_UNIX, socket.SOCK_SEQPACKET)  # which keeps messages apart
        argv = python_command("experimento.supervision.forkserver", str(theirs.fileno()), *modules)
        try:
            with theirs:
                self._process = await self._launch(argv, DEVNULL, theirs.fileno(), signal.SIGKILL)
        except OSError:  # too many processes, or no memory: the next that is started says so
            ours.close()
            return
        ours.setblocking(False)
        asyncio.get_running_loop().add_reader(ours, self._hear, ours)
        self._channel = ours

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
    ) -> "Process | Forked":
        """Start a program in a session of its own. Raises OSError.

        `output` and `kept` are descriptors; `orphaned` is what the kernel sends it if the supervisor is killed (Linux).
        A program that is not loaded may have its own `directory` and `environment`.
        """
        forked = await self._fork(argv, output, kept, orphaned) if is_loaded else None
        return forked or await self._launch(argv, output, kept, orphaned, directory=directory, environment=environment)

    async def _launch(
        self,
        argv: Sequence[str],
        output: int,
        kept: int,
        orphaned: signal.Signals,
        *,
        directory: Path | None = None,
        environment: Mapping[str, str] | None = None,
    ) -> Process:
        return await asyncio.create_subprocess_exec(
            *argv,
            stdin=DEVNULL,
            stdout=output,
            stderr=output,
            cwd=directory or WORK_DIR,
            env=environment or self._environment,
            start_new_session=True,
            umask=0o077,
            pass_fds=(kept,),
            preexec_fn=ending_with(os.getpid(), orphaned),  # the kernel looks at the thread that starts it
        )

    async def _fork(self, argv: Sequence[str], output: int, kept: int, orphaned: signal.Signals) -> "Forked | None":
        """Order `python -m …`; None if there is nobody to do it, or somebody who stands still: that one is ended."""
        if self._channel is None or self._process is None:
            return None
        asked: asyncio.Future[Forked | None] = asyncio.get_running_loop().create_future()
        try:
            socket.send_fds(self._channel, [json.dumps([*argv[2:], int(orphaned)]).encode()], [output, kept])
        except OSError:
            return None
        self._asked.append(asked)
        giving_up = asyncio.get_running_loop().call_later(_PATIENCE, self._process.kill)  # which answers all that ask
        try:
            return await asked
        finally:
            giving_up.cancel()

    async def close(self) -> None:
        """End it, and with it whatever it has forked and is still there."""
        if self._process:
            self._end()
            with suppress(ProcessLookupError):
                self._process.kill()
            await self._process.wait()

    def _hear(self, channel: socket.socket) -> None:
        try:
            message = channel.recv(_LONGEST)
        except OSError:
            message = b""
        if not message:
            self._end()
            return
        pid, code = json.loads(message)
        if pid == _NOBODY:
            self._asked.popleft().set_result(None)
        elif code is None:
            self._forked[pid] = Forked(pid)
            self._asked.popleft().set_result(self._forked[pid])
            self._look_after(self._forked[pid])
        else:
            self._forked.pop(pid).code.set_result(code)

    def _look_after(self, forked: Forked) -> None:
        """Go on without the nursery if it does not tell that a process has ended: somebody has stopped it."""
        loop = asyncio.get_running_loop()

        def doubt() -> None:
            if self._process and not forked.code.done():
                self._process.kill()

        def ended() -> None:
            loop.remove_reader(descriptor)
            os.close(descriptor)
            loop.call_later(_SILENT, doubt)

        with suppress(ProcessLookupError):  # its code is on its way
            descriptor = os.pidfd_open(forked.pid)
            loop.add_reader(descriptor, ended)

    def _end(self) -> None:
        """Take leave of it: the kernel kills what it has forked."""
        if self._channel:
            asyncio.get_running_loop().remove_reader(self._channel)
            self._channel.close()
            self._channel = None
        while self._asked:
            self._asked.popleft().set_result(None)
        while self._forked:
            self._forked.popitem()[1].code.set_result(-signal.SIGKILL)


def main(channel: socket.socket, modules: Iterable[str]) -> None:
    """Fork a process for each order until the supervisor is gone."""
    for module in modules:
        with suppress(ImportError):  # the process that needs it says so, where it is looked for
            import_module(module)
    gc.freeze()  # what is shared stays so: no collection writes into it

    def tell(pid: int, code: int | None) -> None:
        with suppress(OSError):  # the supervisor is gone, which the next look shows
            channel.send(json.dumps([pid, code]).encode())

    def reap(*_: object) -> None:
        with suppress(ChildProcessError):
            while (ended := os.waitpid(-1, os.WNOHANG))[0]:
                tell(ended[0], os.waitstatus_to_exitcode(ended[1]))

    signal.signal(signal.SIGCHLD, reap)
    nursery = os.getpid()
    while True:
        order, descriptors, _, _ = socket.recv_fds(channel, _LONGEST, 2)
        if not order:
            return
        signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGCHLD})  # its number is told before its end
        try:
            pid = os.fork()
        except OSError:  # too many processes, or no memory: the supervisor tries it by itself, and says so
            pid = _NOBODY
        if not pid:
            signal.signal(signal.SIGCHLD, signal.SIG_DFL)
            signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGCHLD})
            channel.close()
            _be(json.loads(order), descriptors[0], nursery)
        tell(pid, None)
        for descriptor in descriptors:
            os.close(descriptor)
        signal.pthread_sigmask(signal.SIG_UNBLOCK, {signal.SIGCHLD})


def _be(order: Sequence[str | int], output: int, nursery: int) -> None:
    """Be the program that was ordered, in a session of its own, and end as it does."""
    *words, orphaned = order
    os.setsid()
    if arrange := ending_with(nursery, signal.Signals(int(orphaned))):
        arrange()
    for descriptor in (1, 2):
        os.dup2(output, descriptor)
    os.close(output)
    atexit.register(gc.freeze)  # else Python looks through all there is before it ends: 0.2 s
    # The program imports the project from disk, as it is now.
    for name in [name for name in sys.modules if name.partition(".")[0] in _PROJECT]:
        del sys.modules[name]
    invalidate_caches()
    module, *sys.argv[1:] = map(str, words)
    runpy.run_module(module, run_name="__main__", alter_sys=True)
    sys.exit()


if __name__ == "__main__":
    main(socket.socket(fileno=int(sys.argv[1])), sys.argv[2:])
