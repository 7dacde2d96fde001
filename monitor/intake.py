"""Accept checks with group commit: sync them to the intake file, write them to the outbox, and publish them in batches.

A check is accepted only when both the disk and the store have confirmed it. Concurrent requests share one write.
"""

import asyncio
import logging
import random
import threading
import time
from collections import deque
from collections.abc import Sequence
from contextlib import nullcontext, suppress
from dataclasses import dataclass, field

from comun.checks import Check, make_requested
from comun.config.settings import Settings
from comun.errors import AcceptanceUncertain, FilesUnavailable, Overloaded, StoreUnavailable, SuiteError
from comun.i18n.language import N_
from comun.ids import add_target_key, new_id
from comun.messages import Hop, Route
from comun.messaging.bus import Bus
from comun.store import UNNUMBERED, Write, Writer
from comun.store.intake_files import IntakeFiles
from comun.store.outbox import Outbox
from comun.store.retry import Loop, retry_with_backoff, sleep_safely
from monitor.results import Counting

log = logging.getLogger(__name__)
THROTTLE_THRESHOLD = 2_000  # checks in flight above which new requests are throttled; 0.2 s of work at full speed
MAX_THROTTLE = 0.25  # maximum seconds of throttling per group, also capped at half the accept timeout
COUNT_MAX_AGE = 0.05  # seconds for which the cached in-flight count may be used to refuse requests
RETRY_PAUSE = 0.05  # maximum seconds between retries of a write
BATCH = 1_000  # maximum checks per message
LINGER = 0.25  # maximum seconds to wait for a fuller batch while any queue has messages
POLL_INTERVAL = 0.005  # seconds between polls of busy queues or a crowded outbox
REST = 0.003  # seconds of pause after a message, for each check in it
LONGEST_REST = 0.1  # maximum seconds of that pause
PLACEHOLDER_CHECK = Check(new_id(0, 0), None, (0,))  # placeholder for a request refused because the clock is wrong


class InFlight:
    """Backpressure based on the cached number of checks in flight.

    Above THROTTLE_THRESHOLD, new requests are throttled; at `limit`, they are refused. Only the writer thread queries
    the store, because a query can block for longer than a request's accept timeout.
    """

    def __init__(self, outbox: Outbox, limit: int, slowed: float = MAX_THROTTLE) -> None:
        self._outbox = outbox
        self.limit = limit
        self._max_throttle = slowed
        self.count = 0
        self.heard_at = 0.0  # monotonic seconds; when the store reported that count

    def update_count(self, count: int) -> None:
        self.count = count
        self.heard_at = time.monotonic()

    def refuse(self, look_until: float | None = None) -> None:
        """Raise Overloaded if a recent count has reached the limit.

        The writer thread passes `look_until` (monotonic seconds) to refresh the count first. The query is retried until
        then, and raises StoreUnavailable if it never succeeds.
        """
        if look_until is not None:
            retry_with_backoff(self._refresh_count, until=look_until, longest=RETRY_PAUSE)
        elif time.monotonic() - self.heard_at > COUNT_MAX_AGE:
            return
        if self.count >= self.limit:
            detail = N_("hay {n} consultas en curso, el máximo es {limit}")  # sent in Spanish; reports translate it
            raise Overloaded(detail.format(n=self.count, limit=self.limit))

    def wait_while_crowded(self) -> None:
        """Delay the next write briefly while too many checks are in flight, to limit queue growth."""
        until = time.monotonic() + self._max_throttle
        try:
            while THROTTLE_THRESHOLD < self.count < self.limit and time.monotonic() < until:
                self._refresh_count()
                if self.count > THROTTLE_THRESHOLD:
                    time.sleep(POLL_INTERVAL)
        except StoreUnavailable:
            pass  # the write has its own retries
        except Exception:
            log.exception("looking at the outbox failed")  # no request is refused because of this

    def _refresh_count(self) -> None:
        self.update_count(self._outbox.size())


class Publisher(Loop):
    """Publishes accepted checks in batches, like Nagle's algorithm (RFC 896).

    Checks that accumulate in `pending` while the workers are busy are sent as one message. Requests wake the publisher
    once their write is confirmed. If this process fails to send a check, the monitor worker re-sends it from the
    outbox.
    """

    def __init__(self, bus: Bus, in_flight: InFlight, linger: float = LINGER) -> None:
        super().__init__("publisher", self._publish, lambda: 0.0 if self.pending else None)
        self.pending: deque[Check] = deque()
        self._bus = bus
        self._in_flight = in_flight
        self._linger = linger

    def _publish(self) -> None:
        if not self.pending:  # an earlier wake-up already sent them
            return
        with suppress(StoreUnavailable):  # sending has its own retries
            self._wait_for_fuller_batch()
        batch_size = min(BATCH, len(self.pending))
        checks = [self.pending.popleft() for _ in range(batch_size)]
        self._bus.send(checks, Hop.REQUESTED, Route.PLATFORM_REQUEST)
        if len(self.pending) < BATCH:  # workers pay mostly per message, not per check (decision 0033)
            sleep_safely(min(len(checks) * REST, LONGEST_REST))

    def _wait_for_fuller_batch(self) -> None:
        """Wait while the workers are busy, at most for `linger` seconds.

        The wait also ends once every check in flight is in this batch, so a lone check is sent at once.
        """
        deadline = time.monotonic() + self._linger
        while len(self.pending) < min(BATCH, self._in_flight.count):
            if not self._bus.queues.is_busy() or time.monotonic() >= deadline:
                return
            time.sleep(POLL_INTERVAL)


@dataclass(eq=False, slots=True)
class _Group:
    """The requests that share one write."""

    checks: list[Check] = field(default_factory=list)
    deadline: float = 0.0  # monotonic seconds; the deadline of the latest request
    write: Write = UNNUMBERED  # assigned at the first attempt and reused by retries
    is_done: bool = False
    # Awaited by async requests. Resolved when the write ends or the first of them times out.
    future: asyncio.Future[None] | None = None
    error: BaseException | None = None  # valid once `is_done` is set


class Intake:
    """Accepts checks in one API process. One thread writes them to the outbox, and another publishes them."""

    def __init__(
        self, settings: Settings, bus: Bus, outbox: Outbox, counting: Counting, files: IntakeFiles | None = None
    ) -> None:
        """Without `files` only the store keeps the checks. That suits scheduled ones, for which no client waits."""
        self._files = files
        self._accept_timeout = settings.accept_timeout
        self._grace = int(settings.resend_grace * 1e6)
        self._clock = bus.clock
        self._outbox = outbox
        # A write that the replicas did not confirm is still on the primary, where it was counted as accepted. Its
        # checks must then be counted as refused too, or the refusals would be invisible.
        self._has_replicas = settings.store_replicas > 0
        self._counting = counting
        max_throttle = min(MAX_THROTTLE, self._accept_timeout / 2)
        self._in_flight = InFlight(outbox, settings.max_in_flight, max_throttle)
        self._writer = Writer()
        self._publisher = Publisher(bus, self._in_flight)
        self._open = _Group()
        self._group_lock = threading.Lock()
        self._written = threading.Condition()
        self._loop = Loop("intake", self._write_next, lambda: 0.0 if self._open.checks else None)

    def accept(self) -> str:
        """Accept one check and return its id once it is in the outbox. Blocks for at most the accept timeout.

        Raises Overloaded if too many checks are in flight, WrongClock if the system clock is implausible,
        FilesUnavailable if the disk refuses the check, and AcceptanceUncertain if the write is not confirmed in time.
        """
        group, check, deadline = self._join()
        self._wait(group, deadline)
        return self._get_outcome(group, check)

    def accept_for(self, keys: Sequence[str]) -> list[str]:
        """Like `accept`, but accept one check for each named target's key, all in the same write."""
        if not keys:
            return []
        deadline = time.monotonic() + self._accept_timeout
        ids = [add_target_key(PLACEHOLDER_CHECK.id, key) for key in keys]
        try:
            times = self._clock.take(len(keys))
            plain_ids = [new_id(now, random.getrandbits(62)) for now in times]
            ids = list(map(add_target_key, plain_ids, keys, strict=True))
            self._in_flight.refuse()
        except SuiteError as exc:
            self._counting.refused(ids, exc)
            raise
        checks = make_requested(ids)
        with self._group_lock:
            group = self._open
            group.checks += checks
            group.deadline = deadline
        self._wait(group, deadline)
        self._get_outcome(group, *checks)
        return ids

    def _wait(self, group: _Group, deadline: float) -> None:
        self._loop.wake()
        with self._written:
            self._written.wait_for(lambda: group.is_done, deadline - time.monotonic())
        self._publisher.wake()  # not earlier: the publisher would compete with this request for the GIL

    async def accept_async(self) -> str:
        """Like `accept`, but for requests served on the process's event loop."""
        loop = asyncio.get_running_loop()
        group, check, deadline = self._join()
        if group.future is None:
            group.future = loop.create_future()
            loop.call_later(self._accept_timeout, _resolve, group.future)
        self._loop.wake()
        if group.is_done:  # the write ended before the future existed
            self._resume(group.future)
        await group.future
        while not group.is_done and time.monotonic() < deadline:  # its deadline is later than the first request's
            await asyncio.sleep(RETRY_PAUSE)
        return self._get_outcome(group, check)

    def _join(self) -> tuple[_Group, Check, float]:
        """Add a new check to the open group. Return the group, the check and the request's deadline."""
        deadline = time.monotonic() + self._accept_timeout
        check = PLACEHOLDER_CHECK
        try:
            (now,) = self._clock.take(1)
            check = Check(new_id(now, random.getrandbits(62)), None, (now,))
            if self._in_flight.count >= self._in_flight.limit:
                self._in_flight.refuse()
        except SuiteError as exc:
            self._counting.refused([check.id], exc)
            raise
        with self._group_lock:
            group = self._open
            group.checks.append(check)
            group.deadline = deadline
        return group, check, deadline

    def _get_outcome(self, group: _Group, check: Check, *others: Check) -> str:
        """Return the first check's id if the checks were accepted; otherwise raise the reason for the failure."""
        if not group.is_done:
            timeout = AcceptanceUncertain(N_("el broker no confirmó la escritura a tiempo"), check.id)
            self._withdraw(group, [check, *others], timeout)
            raise timeout
        if isinstance(group.error, Overloaded | FilesUnavailable):
            raise type(group.error)(str(group.error)) from group.error
        if group.error is not None:
            raise AcceptanceUncertain(str(group.error), check.id) from group.error
        return check.id

    def _withdraw(self, group: _Group, checks: Sequence[Check], reason: SuiteError) -> None:
        """Remove timed-out checks from their group and count them as refused, if the write has not begun.

        Otherwise the outcome of the write decides how they are counted.
        """
        with self._group_lock:
            withdrawn = group is self._open
            if withdrawn:
                for check in checks:
                    group.checks.remove(check)
        if withdrawn:
            self._counting.refused([check.id for check in checks], reason)

    def _attempt_write(self, group: _Group, ids: Sequence[str]) -> None:
        """Write a group in one round trip and queue its checks for the publisher. Raises StoreUnavailable."""
        if not group.write.number:
            group.write = self._writer.next()
        counter_commands = self._counting.accepted(group.checks)
        outbox_size = self._outbox.add(
            ids, self._grace, write=group.write, counting=counter_commands, marks=self._files is not None
        )
        self._in_flight.update_count(outbox_size)
        self._publisher.pending += group.checks

    def _write_next(self) -> None:
        """Close and write the open group, after throttling if too many checks are in flight."""
        if self._in_flight.count > THROTTLE_THRESHOLD:
            self._in_flight.wait_while_crowded()
        with self._group_lock:
            group = self._open
            self._open = _Group()
        if group.checks:  # unless all were withdrawn
            self._write(group)

    def _write(self, group: _Group) -> None:
        """Write a group, retrying until its deadline, or refuse it if the in-flight limit is reached.

        Then wake the group's requests, which in turn wake the publisher.
        """
        try:
            if self._in_flight.count >= self._in_flight.limit:
                self._in_flight.refuse(look_until=group.deadline)
            ids = [check.id for check in group.checks]
            with self._files.save(ids) if self._files else nullcontext():
                retry_with_backoff(lambda: self._attempt_write(group, ids), until=group.deadline, longest=RETRY_PAUSE)
        except (StoreUnavailable, Overloaded, FilesUnavailable) as exc:
            group.error = exc
        except BaseException as exc:
            group.error = exc
            raise  # the loop logs it and keeps running
        finally:
            if group.error is not None:
                self._count_failed_write(group, group.error)
            self._wake_requests(group)

    def _count_failed_write(self, group: _Group, error: BaseException) -> None:
        """Count a group's checks as refused. Without replicas, that applies only if its write never arrived."""
        ids = [check.id for check in group.checks]
        uncertain_write = UNNUMBERED if self._has_replicas else group.write
        self._counting.refused(ids, error, unless=uncertain_write)
        if group.write.number:  # the write may still arrive, so its writer's sequence number must stay unchanged
            self._writer = Writer()

    def _wake_requests(self, group: _Group) -> None:
        """Wake the requests that wait for a group's write, in threads and on the event loop."""
        with self._written:
            group.is_done = True
            self._written.notify_all()
        if time.monotonic() >= group.deadline:  # no request is left to wake the publisher
            self._publisher.wake()
        if group.future:
            with suppress(RuntimeError):  # the event loop is closed
                group.future.get_loop().call_soon_threadsafe(self._resume, group.future)

    def _resume(self, future: asyncio.Future[None]) -> None:
        """Resume the waiting async requests, then wake the publisher."""
        _resolve(future)
        future.get_loop().call_soon(self._publisher.wake)


def _resolve(future: asyncio.Future[None]) -> None:
    if not future.done():
        future.set_result(None)
