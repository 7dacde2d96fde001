"""Requests that are no HTTP: a program that is run, or a Celery task that is sent, for each."""

import asyncio
import json
import os
import signal
import threading
from asyncio.subprocess import DEVNULL, PIPE
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path

from redis.exceptions import TimeoutError as RedisTimeout

from comun.config.settings import users_environment
from comun.errors import SuiteError
from experimento.system.answers import Answer
from experimento.system.reading import System
from experimento.system.schema import MARK
from experimento.workload.transports.publisher import Publisher

_THREADS = 64  # that send tasks at once
_KEPT = 1 << 20  # bytes of what a program writes


class CommandLines:
    """Makes lines that run a program."""

    def __init__(self, system: System) -> None:
        self._system = system

    def __call__(self) -> "CommandLine":
        return CommandLine(self._system.tables.put.command, self._system.folder)


class CommandLine:
    """Runs a program for each request: it was accepted if it ends with 0."""

    reached = False

    def __init__(self, command: str, folder: Path) -> None:
        self._command, self._folder = command, folder

    async def ask(self, request_id: str) -> Answer:
        """Return what it ended with and what it wrote; one that takes too long is killed, and what it started."""
        self.reached = False
        process = await asyncio.create_subprocess_shell(
            self._command.replace(MARK, request_id), cwd=self._folder, env=users_environment(),
            stdin=DEVNULL, stdout=PIPE, stderr=DEVNULL, start_new_session=True,
        )  # fmt: skip
        self.reached = True
        try:
            came, _errors = await process.communicate()
        finally:
            if process.returncode is None:
                with suppress(ProcessLookupError):  # it ended just now
                    os.killpg(process.pid, signal.SIGKILL)
                await process.wait()
        return Answer(process.returncode, came[:_KEPT])

    async def close(self) -> None:
        """Nothing is held."""


class TaskLines:
    """Makes lines that send a task, from threads: Celery's producers know no event loop."""

    def __init__(self, system: System) -> None:
        """Raises ConfigurationError for a bad broker address."""
        self._put = system.tables.put
        self._publisher = Publisher(system.broker, self._put.queue)
        self._threads = ThreadPoolExecutor(_THREADS)

    def __call__(self) -> "TaskLine":
        return TaskLine(self)

    def send(self, request_id: str, connected: Callable[[], object] = lambda: None) -> None:
        """Send the task of a request under the request's id; call `connected` first. Raises SuiteError."""
        args, kwargs = json.loads(json.dumps([self._put.args, self._put.kwargs], default=str).replace(MARK, request_id))
        producer = self._publisher.acquire()
        connected()
        self._publisher.publish(producer, self._put.task, request_id, args, kwargs)

    async def in_thread(self, request_id: str, connected: Callable[[], object] = lambda: None) -> None:
        await asyncio.get_running_loop().run_in_executor(self._threads, self.send, request_id, connected)

    def close(self) -> None:
        self._publisher.close()


class TaskLine:
    """Sends a task for each request: it is accepted when the broker has confirmed it."""

    reached = False

    def __init__(self, lines: TaskLines) -> None:
        self._lines = lines

    async def ask(self, request_id: str) -> Answer:
        """Return an answer without a code."""
        self.reached = True  # after a timeout the thread goes on, and may still send it
        connected = threading.Event()
        try:
            await self._lines.in_thread(request_id, connected.set)
        except SuiteError as exc:
            self.reached = connected.is_set()
            if isinstance(exc.__cause__, TimeoutError | RedisTimeout):
                raise TimeoutError from exc  # unconfirmed: the broker may have it
            raise OSError(str(exc)) from exc
        return Answer(None)

    async def close(self) -> None:
        """Close the connections that all lines share."""
        self._lines.close()
