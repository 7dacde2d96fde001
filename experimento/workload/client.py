"""One request to a system, and how what came back (or did not) becomes a record."""

import asyncio
import uuid
from collections.abc import Callable
from types import TracebackType
from typing import Protocol, Self, cast

from comun.clock import Clock
from comun.http.errors import ClientLimit, HttpError, describe, is_exhausted
from comun.i18n.language import _
from comun.text import clean
from experimento.judgement.wording import duration
from experimento.runs.records import Outcome, Record
from experimento.system.answers import REASON_KEPT, Answer, client_limit, read_answer
from experimento.system.reading import System
from experimento.workload.stalls import Stalls
from experimento.workload.transports.http import HttpLines

LATE = 50_000  # microseconds after its intended time from which a start counts as late
_ERRORS = (HttpError, OSError, ValueError)  # ValueError: an answer that cannot be decoded


class Line(Protocol):
    """One request at a time to a system."""

    @property
    def reached(self) -> bool:
        """Whether the latest request got as far as the system, so that it may know of it."""

    async def ask(self, request_id: str) -> Answer:
        """Make one request; `request_id` is the one that it carries, if it carries any."""

    async def close(self) -> None:
        """Let go of what it holds."""


class Client:
    """Makes requests through a bounded set of lines, so that no more of them than that are ever under way.

    Use it as an asynchronous context manager, in the loop that makes the requests.
    """

    def __init__(self, system: System, *, timeout: float, lines: "asyncio.Queue[Line]", count: int) -> None:
        """`timeout` is seconds for the whole request; `count` lines go into `lines`.

        Raises ConfigurationError for an address that is none.
        """
        self._make_line = line_maker(system)
        self._asked = system.tables.request
        self._makes_id = self._asked.id is None
        self._timeout = timeout
        self._free = lines
        self._count = count
        self._all: list[Line] = []
        self.latest = Answer(None)
        self.proxy = self._make_line.proxy if isinstance(self._make_line, HttpLines) else ""

    async def __aenter__(self) -> Self:
        self._all = [self._make_line() for _ in range(self._count)]
        for line in self._all:
            self._free.put_nowait(line)
        self._stalls = Stalls()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, tb: TracebackType | None
    ) -> None:
        self._stalls.close()
        for line in self._all:
            await line.close()

    async def attempt(self, intended: int, now: Callable[[], int], is_stopped: Callable[[], bool]) -> Record | None:
        """Make one request that was meant to start at `intended`; never raises for what the system does.

        None if the load was stopped while it waited for a line: it is then not made.
        """
        line = await self._free.get()
        made = uuid.uuid4().hex if self._makes_id else ""  # of 32 digits, as a `traceparent` has it
        try:
            if is_stopped():
                return None
            sent, stalled = now(), self._stalls.total()
            try:
                async with asyncio.timeout(self._timeout):
                    answer = self.latest = await line.ask(made)
            except _ERRORS as exc:
                stalled = self._stalls.total() - stalled
                error = _as_stall(exc, stalled, self._timeout)
                outcome, reason = read_error(error, self._timeout, reached=line.reached)
                record = Record(made or None, intended, sent if line.reached else None, now(), outcome, None, reason)
                return record._replace(client_limit=_is_client_limit(error))
        finally:
            self._free.put_nowait(line)
        done = now()
        lag = sent - intended + round((self._stalls.total() - stalled) * 1e6)
        outcome, request_id, why = read_answer(answer, self._asked, made)
        limited, lag = outcome is Outcome.UNKNOWN, lag if lag > LATE else 0
        return Record(request_id, intended, sent, done, outcome, answer.code, why, client_limit=limited, lag=lag)


def ask_once(system: System, timeout: float = 10.0) -> tuple[Record, bytes]:
    """Make one request; return how it ended and what was answered. Raises ConfigurationError for a bad address."""

    async def ask() -> tuple[Record | None, bytes]:
        async with Client(system, timeout=timeout, lines=in_turn(), count=1) as client:
            return await client.attempt(clock.now(), clock.now, lambda: False), client.latest.body

    clock = Clock()
    return cast("tuple[Record, bytes]", asyncio.run(ask()))


def line_maker(system: System) -> Callable[[], Line]:
    """Return what makes lines to a system, as its file says it is asked. Raises ConfigurationError."""
    if system.tables.put.url:
        return HttpLines(system.tables.put, system.tables.request.status)
    from experimento.workload.transports.command_and_task import CommandLines, TaskLines  # noqa: PLC0415 Celery takes a tenth of a second

    return CommandLines(system) if system.tables.put.command else TaskLines(system)


def read_error(exc: Exception, timeout: float, *, reached: bool) -> tuple[Outcome, str]:
    """Judge a request without a complete answer, which may have `reached` the service: its outcome, and why."""
    if isinstance(exc, TimeoutError):
        if reached:
            return Outcome.UNKNOWN, _("sin respuesta en {time}", time=duration(timeout * 1e6))
        return Outcome.FAILED, _("no se pudo conectar en {time}", time=duration(timeout * 1e6))
    why = describe(exc)
    if _is_client_limit(exc):
        return Outcome.UNKNOWN if reached else Outcome.FAILED, client_limit(why)
    said = _("conexión cortada: {why}", why=why) if reached else _("no se pudo conectar: {why}", why=why)
    return Outcome.FAILED, clean(said, REASON_KEPT)


def _as_stall(exc: Exception, stalled: float, timeout: float) -> Exception:
    """Blame a timeout on the generator if its event loop stood still for most of it."""
    if isinstance(exc, TimeoutError) and stalled > timeout / 2:
        return ClientLimit(_("el generador estuvo parado la mayor parte de la espera"))
    return exc


def _is_client_limit(exc: Exception) -> bool:
    return isinstance(exc, ClientLimit) or is_exhausted(exc)


def in_turn() -> "asyncio.Queue[Line]":
    """Return a pool that uses all its lines evenly, as so many users with one each would."""
    return asyncio.Queue()


def warmest_first() -> "asyncio.Queue[Line]":
    """Return a pool that opens only as many connections as are needed at a time."""
    return asyncio.LifoQueue()
