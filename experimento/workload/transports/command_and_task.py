"""Non-HTTP transports: run a command or publish a Celery task for each request."""

import asyncio
import threading
from collections.abc import Callable, Mapping
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from redis.exceptions import TimeoutError as RedisTimeout

from comun.errors import SuiteError
from comun.shell import read_output_async, start_command_async
from experimento.system.preparation import fill_arguments
from experimento.system.reading import System
from experimento.system.request.answers import Answer
from experimento.system.request.http_request import fill_placeholders
from experimento.workload.transports.publisher import TaskPublisher

_THREADS = 64  # publisher threads
_MAX_OUTPUT = 1 << 20  # bytes of a command's output to keep


class CommandTransportFactory:
    """Factory of `CommandTransport` transports."""

    def __init__(self, system: System) -> None:
        self._system = system

    def __call__(self) -> CommandTransport:
        return CommandTransport(self._system.tables.put.command, self._system.folder)


class CommandTransport:
    """Run a shell command for each request. By default, exit code 0 means accepted."""

    reached = False

    def __init__(self, command: str, folder: Path) -> None:
        self._command = command
        self._folder = folder

    async def ask(self, request_id: str, values: Mapping[str, str] = {}) -> Answer:
        """Return the command's exit code and output. On timeout or cancellation, kill its process group."""
        self.reached = False
        command = fill_placeholders(self._command, {**values, "id": request_id})
        process = await start_command_async(command, self._folder)
        self.reached = True
        output = await read_output_async(process)
        return Answer(process.returncode, output[:_MAX_OUTPUT])

    async def close(self) -> None:
        """Do nothing: there is no connection to close."""


class TaskTransportFactory:
    """Factory of `TaskTransport` transports. They publish from a thread pool because Celery's producers block."""

    def __init__(self, system: System) -> None:
        """Raises ConfigurationError for a bad broker address."""
        self._put = system.tables.put
        self._publisher = TaskPublisher(system.broker, self._put.queue, system.journals)
        self._threads = ThreadPoolExecutor(_THREADS)

    def __call__(self) -> TaskTransport:
        return TaskTransport(self)

    def send(
        self, request_id: str, connected: Callable[[], object] = lambda: None, values: Mapping[str, str] = {}
    ) -> None:
        """Publish a task whose id is `request_id`, calling `connected` just before. Raises SuiteError."""
        args, kwargs = fill_arguments([self._put.args, self._put.kwargs], {"id": request_id, **values})
        producer = self._publisher.acquire()
        connected()
        self._publisher.publish(producer, self._put.task, request_id, args, kwargs)

    async def in_thread(
        self, request_id: str, connected: Callable[[], object] = lambda: None, values: Mapping[str, str] = {}
    ) -> None:
        await asyncio.get_running_loop().run_in_executor(self._threads, self.send, request_id, connected, values)

    def close(self) -> None:
        self._publisher.close()


class TaskTransport:
    """Publish a task for each request. The request is accepted once the broker confirms the message."""

    reached = False

    def __init__(self, lines: TaskTransportFactory) -> None:
        self._factory = lines

    async def ask(self, request_id: str, values: Mapping[str, str] = {}) -> Answer:
        """Publish the task and return an answer with no status code."""
        self.reached = True  # after a timeout the thread keeps running and may still publish
        connected = threading.Event()
        try:
            await self._factory.in_thread(request_id, connected.set, values)
        except SuiteError as exc:
            self.reached = connected.is_set()
            if isinstance(exc.__cause__, TimeoutError | RedisTimeout):
                raise TimeoutError from exc  # unconfirmed: the broker may have it
            raise OSError(str(exc)) from exc
        return Answer(None)

    async def close(self) -> None:
        """Close the shared broker connections."""
        self._factory.close()
