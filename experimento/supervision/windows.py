"""What `up` does differently on Windows, which has no fork, sessions or SIGTERM.

| on POSIX                                 | here                                                                   |
| ---------------------------------------- | ---------------------------------------------------------------------- |
| a session holds a process's descendants  | a job object does                                                      |
| the kernel signals the orphans           | it ends a job when the supervisor's handle closes, as with the window  |
| SIGTERM asks for a graceful shutdown     | a named event does; a process without one is killed                    |
| the event loop reads the output          | a thread does                                                          |
"""

import asyncio
import ctypes
import os
import signal
import sys
import threading
from asyncio.subprocess import DEVNULL, Process
from collections.abc import Callable, Iterable, Mapping, Sequence
from concurrent.futures import CancelledError
from contextlib import suppress
from ctypes import wintypes
from functools import cache
from pathlib import Path
from typing import Any

from comun.installation import WORK_DIR
from comun.shell import resolve_command

IS_WINDOWS = sys.platform == "win32"
# Constants of the Windows API.
_CREATE_NEW_PROCESS_GROUP = 0x200  # Ctrl-C then reaches only the supervisor, which stops the processes in order
_JOB_EXTENDED_LIMIT_INFORMATION = 9
_JOB_LIMIT_KILL_ON_JOB_CLOSE = 0x2000
_PROCESS_TERMINATE_AND_SET_QUOTA = 0x101
_EVENT_MODIFY_STATE = 0x2
_INFINITE = 0xFFFFFFFF
_WAIT_SIGNALLED = 0


class _JobLimits(ctypes.Structure):
    """JOBOBJECT_EXTENDED_LIMIT_INFORMATION. Only its flags are used."""

    _fields_ = (
        ("time_limits", ctypes.c_int64 * 2),
        ("flags", ctypes.c_uint32),
        ("working_set_limits", ctypes.c_size_t * 2),
        ("process_limit", ctypes.c_uint32),
        ("affinity", ctypes.c_size_t),
        ("priorities", ctypes.c_uint32 * 2),
        ("io_counters", ctypes.c_uint64 * 6),
        ("memory_figures", ctypes.c_size_t * 4),
    )


class JobProcess:
    """A process in a job object of its own, which also holds whatever it starts."""

    def __init__(self, process: Process) -> None:
        """Raises OSError."""
        self.pid = process.pid
        self._process = process
        self._job: int | None = _create_job(process.pid)

    async def wait(self) -> int:
        return await self._process.wait()

    def terminate(self) -> None:
        """Ask a worker to shut down gracefully, and kill any other process. The API's checks are in the outbox."""
        if not request_stop(self.pid):
            self.kill()

    def kill(self) -> None:
        """End the process and its descendants."""
        if self._job is not None:
            _load_kernel().TerminateJobObject(self._job, int(signal.SIGTERM))
            _load_kernel().CloseHandle(self._job)
            self._job = None


class JobLauncher:
    """Starts the supervisor's processes, in place of the fork server."""

    def __init__(self, environment: Mapping[str, str]) -> None:
        self._environment = environment

    async def load(self, _modules: Iterable[str]) -> None:
        """Preload nothing, because no process is forked."""

    async def start(
        self,
        argv: Sequence[str],
        *,
        output: int,
        directory: Path | None = None,
        environment: Mapping[str, str] | None = None,
        **_posix_options: object,
    ) -> JobProcess:
        """Start a program, with the descriptor `output` as its stdout and stderr. Raises OSError."""
        folder = directory or WORK_DIR
        variables = {**(environment or self._environment), "PYTHONIOENCODING": "utf-8:backslashreplace"}
        command = resolve_command(argv, folder, variables.get("PATH"))
        streams = {"stdin": DEVNULL, "stdout": output, "stderr": output}
        options: dict[str, Any] = {"cwd": folder, "creationflags": _CREATE_NEW_PROCESS_GROUP, **streams}
        if isinstance(command, str):
            process = await asyncio.create_subprocess_shell(command, env=variables, **options)
        else:
            program, *arguments = command
            if Path(program) == Path(sys.executable) and sys.prefix != sys.base_prefix:
                # A venv's python.exe only starts the real one, whose PID is in the heartbeats. Skip it, as
                # `multiprocessing` does.
                program = getattr(sys, "_base_executable", program)
                variables["__PYVENV_LAUNCHER__"] = sys.executable
            process = await asyncio.create_subprocess_exec(program, *arguments, env=variables, **options)
        try:
            return JobProcess(process)
        except OSError:
            process.kill()
            raise

    async def close(self) -> None:
        """Do nothing: each process has its own job."""


def read_output(descriptor: int, size: int, take: Callable[[bytes], None]) -> None:
    """Call `take` in the event loop with each chunk of a pipe, and with b"" at its end. Line ends become LF."""
    loop = asyncio.get_running_loop()

    async def deliver(chunk: bytes) -> None:
        take(chunk)

    def read_chunks() -> None:
        with suppress(RuntimeError, CancelledError):  # the event loop has ended
            while chunk := os.read(descriptor, size):
                if text := chunk.replace(b"\r", b""):
                    asyncio.run_coroutine_threadsafe(deliver(text), loop).result()  # waiting keeps the memory bounded
            loop.call_soon_threadsafe(take, b"")

    threading.Thread(target=read_chunks, name="output", daemon=True).start()


def listen_for_interrupts(interrupt: Callable[[], None]) -> None:
    """Call `interrupt` in the event loop at each Ctrl-C, and at each `request_stop` for this process."""
    loop = asyncio.get_running_loop()
    signal.signal(signal.SIGINT, lambda _number, _frame: loop.call_soon_threadsafe(interrupt))
    listen_for_stop(lambda: loop.call_soon_threadsafe(interrupt))


def listen_for_stop(stop: Callable[[], object]) -> None:
    """Call `stop` in another thread at each `request_stop` for this process. Raises OSError."""
    kernel = _load_kernel()
    event = _check(kernel.CreateEventW(None, 0, 0, _name_stop_event(os.getpid())))  # it resets after each wait

    def wait_for_requests() -> None:
        while kernel.WaitForSingleObject(event, _INFINITE) == _WAIT_SIGNALLED:
            stop()

    threading.Thread(target=wait_for_requests, name="stop", daemon=True).start()


def request_stop(pid: int) -> bool:
    """Ask a process to shut down gracefully. Return False if it does not listen for that."""
    kernel = _load_kernel()
    event = kernel.OpenEventW(_EVENT_MODIFY_STATE, 0, _name_stop_event(pid))
    if not event:
        return False
    kernel.SetEvent(event)
    kernel.CloseHandle(event)
    return True


def _name_stop_event(pid: int) -> str:
    return f"experimento-stop-{pid}"


def _create_job(pid: int) -> int:
    """Put a process in a new job that ends when its handle is closed, and return that handle. Raises OSError."""
    kernel = _load_kernel()
    job = _check(kernel.CreateJobObjectW(None, None))
    limits = _JobLimits(flags=_JOB_LIMIT_KILL_ON_JOB_CLOSE)
    process = kernel.OpenProcess(_PROCESS_TERMINATE_AND_SET_QUOTA, 0, pid)
    try:
        kind = _JOB_EXTENDED_LIMIT_INFORMATION
        _check(kernel.SetInformationJobObject(job, kind, ctypes.byref(limits), ctypes.sizeof(limits)))
        _check(kernel.AssignProcessToJobObject(job, process))
    except OSError:
        kernel.CloseHandle(job)
        raise
    finally:
        kernel.CloseHandle(process)
    return job


def _check(result: int | None) -> int:
    """Return the result of a call of the Windows API. Raises OSError if it means failure."""
    if not result and sys.platform == "win32":
        raise ctypes.WinError(ctypes.get_last_error())
    return result or 0


@cache
def _load_kernel() -> Any:
    """Return kernel32. Undeclared, ctypes would cut its handles to 32 bits."""
    if sys.platform != "win32":
        raise OSError("Windows only")
    kernel = ctypes.WinDLL("kernel32", use_last_error=True)
    for name in ("CreateEventW", "CreateJobObjectW", "OpenEventW", "OpenProcess"):
        getattr(kernel, name).restype = wintypes.HANDLE
    for name in ("CloseHandle", "SetEvent"):
        getattr(kernel, name).argtypes = (wintypes.HANDLE,)
    for name in ("TerminateJobObject", "WaitForSingleObject"):
        getattr(kernel, name).argtypes = (wintypes.HANDLE, wintypes.DWORD)
    kernel.AssignProcessToJobObject.argtypes = (wintypes.HANDLE, wintypes.HANDLE)
    kernel.SetInformationJobObject.argtypes = (wintypes.HANDLE, ctypes.c_int, wintypes.LPVOID, wintypes.DWORD)
    return kernel
