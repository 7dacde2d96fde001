"""Send one request and turn its response or error into a `Record`."""

import asyncio
import time
import uuid
from bisect import bisect_left
from collections.abc import Callable, Iterable, Mapping
from pathlib import Path
from types import TracebackType
from typing import NamedTuple, Protocol, Self, cast

from celery_accounting.event import Kind
from comun.clock import Clock
from comun.errors import ConfigurationError
from comun.http.errors import ClientLimit, HttpError, describe
from comun.i18n.language import _
from comun.reasons import is_exhausted
from comun.secrets import mask
from comun.text import clean
from experimento.journal.tail import JournalTail
from experimento.runs.records import Record, RequestOutcome
from experimento.stats.formatting import format_duration
from experimento.system.preparation import prepare_request
from experimento.system.reading import System
from experimento.system.request import answers
from experimento.system.request.answers import REASON_KEPT, Answer, describe_client_limit
from experimento.system.request.counted_value import ValueReader
from experimento.system.request.error_marks import ErrorMarkReader, reads_error_marks
from experimento.workload.refusals import RefusalLog
from experimento.workload.transports.http import HttpAttempt, HttpTransport, HttpTransportFactory
from experimento.workload.turnover import Turn, Turnover

GRACE = 2.0  # seconds to wait for a service that publishes after it has answered
_POLL = 0.02  # seconds


class Publications:
    """Give each request of a service that answers without an id the id of a task that it published.

    A request takes the oldest unclaimed publication that appeared in the journals after it was sent. Concurrent
    requests may exchange their ids, which changes no count. The order of reading decides, so no clocks are compared.
    """

    def __init__(self, folders: Iterable[Path], task: str, within: float | None = None) -> None:
        self._tail = JournalTail(folders)
        self._task = task
        self._within = within or GRACE
        self._seen = set[str]()
        self._unclaimed: list[tuple[int, str]] = []  # (position, request id), sorted

    def position(self) -> int:
        """Read the journals and return the position of the next publication."""
        for _folder, _host, event in self._tail.read(Kind.PUBLISHED):
            request = event.request or event.task
            if event.name == self._task and not event.parent and request not in self._seen:
                self._unclaimed.append((len(self._seen), request))
                self._seen.add(request)
        return len(self._seen)

    async def claim(self, since: int) -> str:
        """Return the id of a request that was sent at position `since`, or "" if nothing was published."""
        end = time.monotonic() + self._within
        while True:
            self.position()
            if (index := bisect_left(self._unclaimed, (since, ""))) < len(self._unclaimed):
                return self._unclaimed.pop(index)[1]
            if time.monotonic() >= end:
                return ""
            await asyncio.sleep(_POLL)


_BEAT = 0.02  # seconds
_NOTICEABLE = 0.03  # seconds; shorter delays are timer jitter


class StallMeter:
    """Measure how long the event loop was stalled, from the delays of a periodic timer. Create it inside the loop."""

    def __init__(self) -> None:
        self._loop = asyncio.get_running_loop()
        self._total = 0.0
        self._timer = self._loop.call_later(_BEAT, self._beat)

    def total(self) -> float:
        """Return the seconds of all stalls so far, including one that the timer has yet to notice."""
        overdue = self._loop.time() - self._timer.when()
        return self._total + (overdue if overdue > _NOTICEABLE else 0.0)

    def close(self) -> None:
        self._timer.cancel()

    def _beat(self) -> None:
        self._total = self.total()
        self._timer = self._loop.call_later(_BEAT, self._beat)


LATE = 50_000  # a request is late if it starts more than this many microseconds after schedule
_NO_TURN = Turn()
_ERRORS = (HttpError, OSError, ValueError)  # ValueError: an undecodable response


class RequestTransport(Protocol):
    """A connection to the system that carries one request at a time."""

    @property
    def reached(self) -> bool:
        """Whether the latest request may have reached the system."""

    async def ask(self, request_id: str, values: Mapping[str, str] = {}) -> Answer:
        """Send one request. `request_id` is the client-generated id, or empty if the system assigns it.

        `values` are those of `prepare_request`.
        """

    async def close(self) -> None:
        """Release the connection's resources."""


class _Exchange(NamedTuple):
    """One request and its end, before it is judged. Times are microseconds."""

    result: Answer | Exception
    intended: int
    sent: int
    done: int
    stalled: float  # seconds for which the event loop stood still meanwhile
    reached: bool
    http: HttpAttempt
    excused: int = 0
    is_replacement: bool = False
    connection_number: int = 0  # among those of its transport; 0 if it had no HTTP connection


class LoadClient:
    """Send requests through a fixed pool of connections, which bounds the number in flight.

    Use it as an async context manager, in the event loop that sends the requests.
    """

    def __init__(
        self,
        system: System,
        *,
        timeout: float,
        lines: asyncio.Queue[RequestTransport],
        count: int,
        replaces_connections: bool = False,
        replaces_for_suite: bool = False,
        forces_reuse: bool = False,
    ) -> None:
        """Prepare a pool `lines` of `count` connections. `timeout` is in seconds and covers the whole request.

        Replacements end once the system proves to be the suite, unless `replaces_for_suite` is set. If it
        `forces_reuse`, a connection gets a second request however long it has been idle.
        Raises ConfigurationError for an invalid address.
        """
        self._system = system
        self._make_transport = make_transport_factory(system, rotates_addresses=replaces_connections)
        self._turnover = Turnover() if replaces_connections else None
        self._forces_reuse = forces_reuse
        self._keeps_for_suite = system.is_suite and not replaces_for_suite
        self._request_table = system.tables.request
        self._makes_id = self._request_table.id is None
        self._needs_id = self._makes_id or system.tables.put.sends_id  # `{id}` may also just make a value unique
        place = self._request_table.id
        self._publications = Publications(system.journals, place.task, place.within) if place and place.task else None
        self._value_reader = ValueReader(pointer) if (pointer := self._request_table.count_by) else None
        is_body_open = reads_error_marks(self._request_table) and not system.is_suite
        self._mark_reader = ErrorMarkReader(system.tables.put, mask) if is_body_open else None
        self._has_setup = bool(system.tables.setup)
        self._timeout = timeout
        self._idle_transports = lines
        self._count = count
        self._transports: list[RequestTransport] = []
        self._last_good_connections: dict[RequestTransport, int] = {}
        self.latest = Answer(None)
        self.redirected = 0  # requests that were served after a redirect
        self.proxy = ""
        self.refusal_log = RefusalLog()
        if isinstance(self._make_transport, HttpTransportFactory):
            self.proxy = self._make_transport.proxy
            self.refusal_log = self._make_transport.refusal_log

    @property
    def replaces_connections(self) -> bool:
        return self._turnover is not None

    def count_connections(self) -> int:
        """Return how many HTTP connections have carried requests."""
        return sum(
            transport.connection.opened for transport in self._transports if isinstance(transport, HttpTransport)
        )

    async def __aenter__(self) -> Self:
        self._transports = [self._make_transport() for _ in range(self._count)]
        for transport in self._transports:
            if isinstance(transport, HttpTransport):
                transport.connection.stays_open = self._forces_reuse
            self._idle_transports.put_nowait(transport)
        self._stalls = StallMeter()
        return self

    async def __aexit__(
        self, kind: type[BaseException] | None, exc: BaseException | None, tb: TracebackType | None
    ) -> None:
        self._stalls.close()
        for transport in self._transports:
            await transport.close()

    async def attempt(
        self,
        intended: int,
        now: Callable[[], int],
        is_stopped: Callable[[], bool],
        user: int | None = None,
        *,
        unique_id: str = "",
        values: Mapping[str, str] = {},
    ) -> Record | None:
        """Send the request scheduled for `intended` (microseconds). Failures are recorded, not raised.

        A request with `values` is already prepared. Return None without sending if the load was stopped while waiting
        for a free connection. Raises SetupFailed if the first login is refused, and ConfigurationError if
        `[put] prepare` fails.
        """
        if self._system.tables.put.prepare and not values:
            began = now()
            values = await asyncio.to_thread(lambda: {} if is_stopped() else prepare_request(self._system))
            unique_id = values.get("id", "")
            intended += now() - began  # that time is not the system's latency
        transport = await self._idle_transports.get()
        if self._needs_id and not unique_id:
            unique_id = uuid.uuid4().hex  # 32 hex digits, like a `traceparent` trace id
        try:
            if is_stopped():
                return None
            position = self._publications.position() if self._publications else 0
            exchange = await self._exchange(transport, intended, now, unique_id, values)
        finally:
            self._idle_transports.put_nowait(transport)

        generated_id = unique_id if self._makes_id else ""
        if isinstance(exchange.result, Answer):
            record = await self._record_answer(exchange, exchange.result, generated_id, position, user)
        else:
            record = self._record_error(exchange, exchange.result, generated_id, user)
        if exchange.excused or exchange.is_replacement:
            record = record._replace(excused=exchange.excused, new_connection=exchange.is_replacement)
        if record.outcome is RequestOutcome.ACCEPTED:
            self._last_good_connections[transport] = exchange.connection_number
        elif exchange.connection_number and exchange.connection_number == self._last_good_connections.get(transport):
            record = record._replace(after_success=True)
        if exchange.http.refusals or exchange.http.renewal:
            self.refusal_log.add_request(record, exchange.http.refusals, exchange.http.renewal)
        return record

    async def _exchange(
        self,
        transport: RequestTransport,
        intended: int,
        now: Callable[[], int],
        unique_id: str,
        values: Mapping[str, str],
    ) -> _Exchange:
        """Send a request and wait for its end. Replace its connection if it is due."""
        http = transport if isinstance(transport, HttpTransport) else None
        turnover = self._turnover
        paused = 0
        if http and self._forces_reuse and http.connection.awaits_reuse:
            began = now()
            if await http.connection.prepare_reuse():
                paused = now() - began
        sent = now()
        turn = turnover.begin(http.connection, intended, sent) if http and turnover else _NO_TURN
        stalled_before = self._stalls.total()
        result: Answer | Exception
        try:
            async with asyncio.timeout(self._timeout + turn.allowance):
                result = self.latest = await transport.ask(unique_id, values)
        except _ERRORS as exc:
            result = exc
        done = now()
        stalled = self._stalls.total() - stalled_before
        if http is None:
            return _Exchange(result, intended, sent, done, stalled, transport.reached, HttpAttempt())

        if self._keeps_for_suite and isinstance(result, Answer) and self._turnover and self._has_id(result):
            self._turnover = None  # only the suite gives a check's id, and it needs no balancer
        if self._turnover:
            await self._turnover.end(http.connection, turn, done)
        excused = paused + round((min(http.connection.handshake, turn.allowance) + http.latest.wasted) * 1e6)
        sent -= paused  # the generator was not late
        number = http.connection.opened if http.reached else 0
        times = intended, sent, done, stalled
        return _Exchange(result, *times, http.reached, http.latest, excused, turn.is_replacement, number)

    def _record_error(self, exchange: _Exchange, exc: Exception, generated_id: str, user: int | None) -> Record:
        error = _attribute_to_stall(exc, exchange.stalled, self._timeout)
        outcome, reason = classify_error(error, self._timeout, reached=exchange.reached)
        sent = exchange.sent if exchange.reached else None
        record = Record(generated_id or None, exchange.intended, sent, exchange.done, outcome, None, reason)
        return record._replace(user=user, client_limit=_is_client_limit(error))

    async def _record_answer(
        self, exchange: _Exchange, answer: Answer, generated_id: str, position: int, user: int | None
    ) -> Record:
        """`position` is that of the publications when the request was sent."""
        http = exchange.http
        if self._publications and not http.is_signed_out and not self._is_refused(answer):
            generated_id = await self._publications.claim(position)
        outcome, request_id, why = answers.read_answer(answer, self._request_table, generated_id, mask)
        if http.is_signed_out and (outcome is not RequestOutcome.ACCEPTED or self._makes_id):
            outcome = RequestOutcome.UNKNOWN
            why = self._describe_signed_out(answer)
        limited = outcome is RequestOutcome.UNKNOWN
        lag = exchange.sent - exchange.intended + round((exchange.stalled + http.renewal) * 1e6)
        lag = lag if lag > LATE else 0
        times = exchange.intended, exchange.sent, exchange.done
        record = Record(request_id, *times, outcome, answer.code, why, user, client_limit=limited, lag=lag)
        if self._value_reader:
            record = self._value_reader.add_value(record, answer)
        if self._mark_reader and outcome is RequestOutcome.ACCEPTED:
            record = self._mark_reader.revise(record, answer)
        if record.outcome is not RequestOutcome.ACCEPTED:
            return record

        http.record_served()
        self.redirected += http.is_redirected
        return record._replace(partly_read=True) if answer.is_partly_read else record

    def _has_id(self, answer: Answer) -> bool:
        _outcome, request_id, _why = answers.read_answer(answer, self._request_table)
        return bool(request_id)

    def _is_refused(self, answer: Answer) -> bool:
        """Return whether a response is a refusal by its status or its content, whatever id it is given."""
        outcome, _request_id, _why = answers.read_answer(answer, self._request_table, made="any id")
        return outcome is RequestOutcome.REFUSED or bool(self._mark_reader and self._mark_reader.is_refusal(answer))

    def _describe_signed_out(self, answer: Answer) -> str:
        code = answer.diverted or answer.code
        if self._has_setup:
            return describe_client_limit(_("el servicio rechaza la sesión de [[setup]] ({code})", code=code))
        return describe_client_limit(
            _("credenciales caducadas o no válidas ({code}); un paso [[setup]] las renueva", code=code)
        )


def send_one_request(system: System, timeout: float | None = None) -> tuple[Record, bytes]:
    """Send one request; return its record and the response body. Raises ConfigurationError for a bad address.

    `timeout` defaults to `[load] timeout`.
    """
    record, answer = fetch_one_answer(system, timeout)
    return record, answer.body


def fetch_one_answer(
    system: System, timeout: float | None = None, request_id: str = "", values: Mapping[str, str] = {}
) -> tuple[Record, Answer]:
    """Like `send_one_request`, but return the whole response. With `values`, the request is already prepared."""

    async def ask() -> tuple[Record | None, Answer]:
        async with LoadClient(system, timeout=timeout or system.timeout, lines=make_fifo_pool(), count=1) as client:
            unique_id = request_id if values else ""
            record = await client.attempt(clock.now(), clock.now, lambda: False, unique_id=unique_id, values=values)
            return record, client.latest

    clock = Clock()
    return cast("tuple[Record, Answer]", asyncio.run(ask()))


def check_sendable(system: System) -> None:
    """Raise ConfigurationError if only the proof can send the file's request."""
    if system.tables.put.in_worker:
        message = _(
            "Con «in_worker», solo las pruebas de `diagnose` publican la tarea, y sin carga. Para enviarla desde aquí, "
            "quite esa clave de [put] e indique «queue» y «args»."
        )
        raise ConfigurationError(message)


def make_transport_factory(system: System, *, rotates_addresses: bool = False) -> Callable[[], RequestTransport]:
    """Return a connection factory for the transport in the system's `[put]` table. Raises ConfigurationError."""
    check_sendable(system)
    if system.tables.put.url:
        session = None if system.is_suite else system.session  # the suite's token does not expire
        request = system.tables.request
        return HttpTransportFactory(
            system.tables.put,
            request.status,
            session,
            system.folder,
            request.redirect,
            rotates_addresses=rotates_addresses,
        )
    # Celery is slow to import
    from experimento.workload.transports.command_and_task import CommandTransportFactory, TaskTransportFactory  # noqa: PLC0415

    return CommandTransportFactory(system) if system.tables.put.command else TaskTransportFactory(system)


def classify_error(exc: Exception, timeout: float, *, reached: bool) -> tuple[RequestOutcome, str]:
    """Return the outcome and reason of a request that got no complete response.

    `reached` is whether the request may have reached the service.
    """
    if isinstance(exc, TimeoutError):
        if reached:
            return RequestOutcome.UNKNOWN, _("sin respuesta en {time}", time=format_duration(timeout * 1e6))
        return RequestOutcome.FAILED, _("no se pudo conectar en {time}", time=format_duration(timeout * 1e6))
    why = describe(exc)
    if _is_client_limit(exc):
        return RequestOutcome.UNKNOWN if reached else RequestOutcome.FAILED, describe_client_limit(why)
    message = _("conexión cortada: {why}", why=why) if reached else _("no se pudo conectar: {why}", why=why)
    return RequestOutcome.FAILED, clean(message, REASON_KEPT)


def _attribute_to_stall(exc: Exception, stalled: float, timeout: float) -> Exception:
    """Attribute a timeout to the generator if its event loop was stalled for most of the wait."""
    if isinstance(exc, TimeoutError) and stalled > timeout / 2:
        return ClientLimit(_("el generador estuvo parado la mayor parte de la espera"))
    return exc


def _is_client_limit(exc: Exception) -> bool:
    return isinstance(exc, ClientLimit) or is_exhausted(exc)


def make_fifo_pool() -> asyncio.Queue[RequestTransport]:
    """Return a FIFO pool, which uses all connections evenly, like users with one connection each."""
    return asyncio.Queue()


class _LifoPool(asyncio.LifoQueue[RequestTransport]):
    """A stack of connections, with those that have carried only one request on top."""

    _queue: list[RequestTransport]

    def _put(self, item: RequestTransport) -> None:
        position = len(self._queue)
        while position and _awaits_reuse(self._queue[position - 1]):
            position -= 1
        self._queue.insert(position, item)


def _awaits_reuse(transport: RequestTransport) -> bool:
    return isinstance(transport, HttpTransport) and transport.connection.awaits_reuse


def make_lifo_pool() -> asyncio.Queue[RequestTransport]:
    """Return a LIFO pool, which opens only as many connections as are needed concurrently."""
    return _LifoPool()
