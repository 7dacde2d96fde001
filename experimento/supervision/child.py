"""One supervised process: start it in its own session, read its output, signal it and kill its descendants."""

import asyncio
import os
import signal
import time
from asyncio.subprocess import Process
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress

from comun.shell import kill_session
from experimento.supervision import windows
from experimento.supervision.console.console import Console
from experimento.supervision.forkserver import ForkedProcess, ForkServer
from experimento.supervision.plan import ChildSpec
from experimento.supervision.policy import Progress
from experimento.supervision.running import read_creation_time

CHUNK = 65_536  # bytes per read; the capacity of a Linux pipe
MAX_STARTUP_CRASHES = 3  # of its subprocesses, after which a process that is not ready has failed to start


class Child:
    """A supervised process and its state. Only the supervisor modifies it."""

    def __init__(self, spec: ChildSpec, console: Console, nursery: ForkServer | windows.JobLauncher, lock: int) -> None:
        """`lock` is the descriptor of the VAR_DIR lock, which the process inherits."""
        self.spec = spec
        self.restarts = -1
        self.state = "stopped"
        self.since = time.time()
        self.ready_at: float | None = None  # monotonic seconds
        self.ready = asyncio.Event()
        self.ever_ready = False
        self.given_up = False  # it is in a crash loop
        self.stopping = asyncio.Event()  # it is not to be started again
        self.retry = asyncio.Event()  # cuts short the pause before its next start
        self.reloading = False  # it was terminated because the code changed
        self.said_ready = False  # its output has contained `ready_text`
        self.created: float | None = None  # psutil's creation time of the current process
        self.failure = ""  # the end of its output, if its last start ended before it was ready
        self.progress: Progress | None = None
        self._voice = console.voice(spec.name, is_service=spec.is_service)
        self._say = console.say
        self.log_path = self._voice.file.path
        self._lock = lock
        self._nursery = nursery
        self._process: Process | ForkedProcess | windows.JobProcess | None = None
        self._has_stdout_pipe = spec.shows_prints and console.shows_prints
        self._pipe_ends: list[asyncio.Event] = []  # each is set when a pipe of the current process has closed

    @property
    def pid(self) -> int | None:
        return self._process.pid if self._process else None

    @property
    def missing(self) -> bool:
        """Whether the process is in a crash loop and not ready."""
        return self.given_up and not self.ready.is_set()

    @property
    def is_ending(self) -> bool:
        """Whether the supervisor has asked the process to exit."""
        return self.stopping.is_set() or self.reloading

    @property
    def published_state(self) -> str:
        """The state for other commands. A process that a reload is replacing is no longer ready."""
        if self.missing:
            return "given up"
        return "starting" if self.reloading else self.state

    def enter(self, state: str) -> None:
        self.state = state
        self.since = time.time()

    async def start(self) -> None:
        """Start the process. Must run in the main thread: the parent-death signal is tied to the starting thread."""
        has_failed_to_start = self.restarts >= 0 and self.ready_at is None
        self.restarts += 1
        self.ready_at = None
        self.ready.clear()
        self.reloading = False
        self.said_ready = not self.spec.ready_text
        self.retry.clear()
        self._voice.last.clear()
        self._pipe_ends.clear()
        if self.spec.repair and (notice := await asyncio.to_thread(self.spec.repair, has_failed_to_start)):
            self._say(notice)
        with ExitStack() as write_ends:
            # Use our own pipes. With asyncio's, Python 3.11 reports the exit only after they are closed.
            output = write_ends.enter_context(self._open_pipe(self._make_output_reader(), self._voice.end))
            stdout = None
            if self._has_stdout_pipe:
                stdout = write_ends.enter_context(self._open_pipe(self._voice.feed_printed, self._voice.end_printed))
            self._process = await self._nursery.start(
                self.spec.argv,
                is_loaded=bool(self.spec.loads),
                output=output,
                stdout=stdout,
                kept=self._lock,
                orphaned=self.spec.orphaned,
                directory=self.spec.directory,
                environment=self.spec.environment,
            )
        self.created = read_creation_time(self._process.pid)
        self.enter("starting")

    async def ended(self) -> int:
        """Wait for the exit, kill any remaining descendants, and return the exit code (negative for a signal)."""
        assert self._process is not None  # noqa: S101 - it was started
        code = await self._process.wait()
        self.kill()  # granian's workers would keep the port open
        with suppress(TimeoutError):
            await asyncio.wait_for(asyncio.gather(*(end.wait() for end in self._pipe_ends)), 1)
        self._process = None
        self.ready.clear()
        self.enter("stopped")
        return code

    def stop(self) -> None:
        """Mark the process as not to be started again."""
        self.stopping.set()
        self.retry.set()

    def reload(self, grace: float) -> None:
        """Have the process replaced without backoff; it is killed if it takes over `grace` seconds to end."""
        process = self._process

        def kill_if_still_running() -> None:
            if self._process is process:
                self.kill()

        self.retry.set()
        self.reloading = True
        if process:
            self.terminate()
            asyncio.get_running_loop().call_later(grace, kill_if_still_running)

    def terminate(self) -> None:
        if self._process:
            with suppress(ProcessLookupError):
                self._process.terminate()

    def kill(self) -> None:
        if isinstance(self._process, windows.JobProcess):
            self._process.kill()
        elif self._process:
            with suppress(ProcessLookupError, PermissionError):  # macOS returns EPERM for a group of zombies
                os.killpg(self._process.pid, signal.SIGKILL)
            if self.spec.is_service:
                kill_session(self._process.pid)

    def _make_output_reader(self) -> Callable[[bytes], None]:
        """Return a function that logs each chunk of one start's output, and watches it for readiness and crashes."""
        ready_text = self.spec.ready_text.encode()
        recent = b""
        crash_text = self.spec.crash_text.encode()
        crashes = 0

        def read_chunk(chunk: bytes) -> None:
            nonlocal recent, crashes
            if not self.said_ready:
                recent = recent[-len(ready_text) :] + chunk  # the text may span two chunks
                self.said_ready = ready_text in recent
            self._voice.feed(chunk)
            if crash_text and self.ready_at is None and crash_text in chunk:
                crashes += chunk.count(crash_text)
                if crashes >= MAX_STARTUP_CRASHES:
                    self.terminate()

        return read_chunk

    @contextmanager
    def _open_pipe(self, on_chunk: Callable[[bytes], None], on_end: Callable[[], None]) -> Iterator[int]:
        """Give a pipe's write end for a new process. Then close our copy of it, and read the pipe in the background."""
        loop = asyncio.get_running_loop()
        read_end, write_end = os.pipe()
        has_ended = asyncio.Event()
        self._pipe_ends.append(has_ended)

        def take(chunk: bytes) -> None:
            if chunk:
                on_chunk(chunk)
                return
            on_end()
            if not windows.IS_WINDOWS:
                loop.remove_reader(read_end)
            os.close(read_end)
            has_ended.set()

        try:
            yield write_end
        finally:
            os.close(write_end)
            if windows.IS_WINDOWS:
                windows.read_output(read_end, CHUNK, take)
            else:
                loop.add_reader(read_end, lambda: take(os.read(read_end, CHUNK)))
