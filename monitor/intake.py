"""Intake: a check is accepted once it is in the outbox (group commit, P1), then sent on its way in a batch."""

import asyncio
import logging
import random
import threading
import time
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field

from comun.config.settings import Settings
from comun.errors import AcceptanceUncertain, Overloaded, StoreUnavailable, SuiteError
from comun.ids import new_id
from comun.messages import Check, Hop, Route
from comun.messaging.bus import Bus
from comun.store import UNNUMBERED, Write, Writer
from comun.store.outbox import Outbox
from comun.store.retry import Loop, insist, rest
from monitor.results import Counting

log = logging.getLogger(__name__)
CROWDED = 2_000  # checks in flight beyond which newcomers are slowed down: a fifth of a second at full speed
SLOWED = 0.25  # seconds a group is slowed down at the most, and no longer than half of a request's budget
FRESH = 0.05  # seconds for which the last known number of checks in flight refuses newcomers
RETRY_PAUSE = 0.05  # seconds between two tries of a write
BATCH = 1_000  # checks in one message at the most
LINGER = 0.25  # seconds a check waits for others at the most while any queue is not empty
LOOK_AGAIN = 0.005  # seconds between two looks at queues that are not empty
REST, LONGEST_REST = 0.003, 0.1  # seconds from one message to the next: for each check that it had, and at the most
QUICK = 0.01  # seconds for which the event loop may stand still for the write of a request that is alone
HEAD_START = 0.0003  # seconds for the answer to reach its client, before the workers want the processors
NOBODY = Check(new_id(0, 0), None, (0,))  # stands for a request that came while the clock was absurd


class InFlight:
    """How many checks are in flight, as last heard; when they are too many, newcomers wait, and then are refused.

    Only the writer looks at the store: its client may wait for longer than the budget of a request.
    """

    def __init__(self, outbox: Outbox, limit: int, slowed: float = SLOWED) -> None:
        self._outbox = outbox
        self.limit = limit
        self._slowed = slowed
        self.count, self.heard_at = 0, 0.0  # monotonic seconds

    def refuse(self, look_until: float | None = None) -> None:
        """Raise Overloaded if there are too many, as far as was heard a moment ago.

        The writer looks again before it believes that, until a moment (monotonic seconds); raises StoreUnavailable.
        """
        if look_until is not None:
            insist(self._look, until=look_until, longest=RETRY_PAUSE)
        elif time.monotonic() - self.heard_at > FRESH:
            return
        if self.count >= self.limit:
            raise Overloaded(f"hay {self.count} consultas en curso, el máximo es {self.limit}")

    def wait_while_crowded(self) -> None:
        """Slow the clients down a little while too much is in flight, instead of letting the queues grow."""
        until = time.monotonic() + self._slowed
        try:
            while CROWDED < self.count < self.limit and time.monotonic() < until:
                self._look()
                if self.count > CROWDED:
                    time.sleep(LOOK_AGAIN)
        except StoreUnavailable:
            pass  # the write has its own patience
        except Exception:
            log.exception("looking at the outbox failed")  # and turns nobody away

    def _look(self) -> None:
        self.count, self.heard_at = self._outbox.size(), time.monotonic()


class Publisher(Loop):
    """Nagle's algorithm (RFC 896) for batches: what gathers while the workers are busy goes as one message.

    Whoever hears first that its check is `pending` wakes it. A check that this process cannot send any more is in the
    outbox and is re-sent by the monitor worker.
    """

    def __init__(self, bus: Bus, in_flight: InFlight, linger: float = LINGER) -> None:
        super().__init__("publisher", self._publish, lambda: 0.0 if self.pending else None)
        self.pending: deque[Check] = deque()
        self._bus = bus
        self._in_flight = in_flight
        self._linger = linger

    def _publish(self) -> None:
        if not self.pending:  # several woke it
            return
        rest(HEAD_START)
        until = time.monotonic() + self._linger
        with suppress(StoreUnavailable):  # sending has its own patience
            # Whoever is alone waits for nobody.
            while len(self.pending) < min(BATCH, self._in_flight.count) and self._bus.queues.is_busy():
                if time.monotonic() >= until:
                    break
                time.sleep(LOOK_AGAIN)
        checks = [self.pending.popleft() for _ in range(min(BATCH, len(self.pending)))]
        self._bus.send(checks, Hop.REQUESTED, Route.PLATFORM_REQUEST)
        if len(self.pending) < BATCH:  # a message costs the workers far more than one more check in it (decision 0033)
            rest(min(len(checks) * REST, LONGEST_REST))


@dataclass(eq=False, slots=True)
class _Group:
    """The requests that share one write."""

    checks: list[Check] = field(default_factory=list)
    deadline: float = 0.0  # monotonic seconds: that of the request that came last
    write: Write = UNNUMBERED  # from the first try on
    is_done: bool = False
    # On an event loop they wait for this: it is done then, or when the first of them has waited for long enough.
    told: asyncio.Future[None] | None = None
    error: BaseException | None = None  # once it is done


class Intake:
    """Accepts checks for one API process; one thread writes them, the publisher's sends them."""

    def __init__(self, settings: Settings, bus: Bus, outbox: Outbox, counting: Counting) -> None:
        self._budget = settings.accept_timeout
        self._grace = int(settings.resend_grace * 1e6)
        self._clock = bus.clock
        self._outbox = outbox
        # A store without its replicas has what it turns away, so that all would count as accepted: it counts as both.
        self._has_replicas = settings.store_replicas > 0
        self._counting = counting
        self._in_flight = InFlight(outbox, settings.max_in_flight, min(SLOWED, self._budget / 2))
        self._writer = Writer()
        self._publisher = Publisher(bus, self._in_flight)
        self._open = _Group()
        self._closed: _Group | None = None  # what the event loop began to write: the store takes writes in order
        self._is_calm = False  # the last write had one check, and was quick
        self._is_answering = False
        self._joining, self._writing = threading.Lock(), threading.Lock()
        self._written = threading.Condition()
        self._loop = Loop("intake", self._write_next, lambda: 0.0 if self._open.checks else None)

    def accept(self) -> str:
        """Accept one check and return its id; the outbox has it. It takes no longer than the request budget.

        Raises Overloaded beyond the limit of checks in flight, WrongClock while this machine's clock is absurd, and
        AcceptanceUncertain if the broker stayed away for the request budget.
        """
        group, check, deadline = self._join()
        self._loop.wake()
        with self._written:
            self._written.wait_for(lambda: group.is_done, deadline - time.monotonic())
        self._publisher.wake()  # only now: it would have the interpreter while the request waits for it
        return self._outcome(group, check)

    async def accept_async(self) -> str:
        """Do the same on the process's event loop, which goes on meanwhile."""
        loop = asyncio.get_running_loop()
        group, check, deadline = self._join()
        if self._is_calm and not self._is_answering and self._write_alone(group):
            self._is_answering = True  # whoever comes in this turn of the loop is not alone
            loop.call_soon(self._answered)
            return check.id
        if group.told is None:
            group.told = loop.create_future()
            loop.call_later(self._budget, _end, group.told)
        self._loop.wake()
        if group.is_done:  # before there was anybody to tell
            self._tell(group.told)
        await group.told
        while not group.is_done and time.monotonic() < deadline:  # it joined later than the first
            await asyncio.sleep(RETRY_PAUSE)
        return self._outcome(group, check)

    def _join(self) -> tuple[_Group, Check, float]:
        """Put a new check into the group that is written next; return both, and until when its request waits."""
        deadline = time.monotonic() + self._budget
        check = NOBODY
        try:
            (now,) = self._clock.take(1)
            check = Check(new_id(now, random.getrandbits(62)), None, (now,))
            if self._in_flight.count >= self._in_flight.limit:
                self._in_flight.refuse()
        except SuiteError as exc:
            self._counting.refused([check.id], exc)
            raise
        with self._joining:
            group = self._open
            group.checks.append(check)
            group.deadline = deadline
        return group, check, deadline

    def _outcome(self, group: _Group, check: Check) -> str:
        """Return the id of a check that was accepted, or raise why it was not."""
        if not group.is_done:
            late = AcceptanceUncertain("el broker no confirmó la escritura a tiempo", check.id)
            self._withdraw(group, check, late)
            raise late
        if isinstance(group.error, Overloaded):
            raise Overloaded(str(group.error)) from group.error
        if group.error is not None:
            raise AcceptanceUncertain(str(group.error), check.id) from group.error
        return check.id

    def _withdraw(self, group: _Group, check: Check, why: SuiteError) -> None:
        """Take a check out of a group that nobody writes yet. What is being written is counted by how that ends."""
        with self._joining:
            withdrawn = group is self._open
            if withdrawn:
                group.checks.remove(check)
        if withdrawn:
            self._counting.refused([check.id], why)

    def _write_alone(self, group: _Group) -> bool:
        """Write a request that is alone right here, which saves waking the thread and being woken by it.

        Tells whether that was done; if not, the thread goes on with the same write, and says what is wrong.
        """
        if len(group.checks) > 1 or not self._writing.acquire(blocking=False):
            return False
        try:
            if self._is_calm and group is self._open and len(self._close().checks) == 1:
                self._try(group, within=QUICK)
                self._closed = None
                return True
        except Exception:
            log.debug("write=left to the thread", exc_info=True)
        finally:
            self._writing.release()
        return False

    def _answered(self) -> None:
        self._is_answering = False
        self._publisher.wake()

    def _close(self) -> _Group:
        """Return the group that is to be written; the next request opens another."""
        if self._closed is None:
            with self._joining:
                self._closed, self._open = self._open, _Group()
        return self._closed

    def _try(self, group: _Group, within: float | None = None) -> None:
        """Write a group with one round trip, and leave its checks to the publisher. Raises StoreUnavailable."""
        self._is_calm, began = False, time.monotonic()
        if not group.write.number:
            group.write = self._writer.next()
        ids, counting = [check.id for check in group.checks], self._counting.accepted(group.checks)
        count = self._outbox.add(ids, self._grace, write=group.write, counting=counting, within=within)
        self._in_flight.count, self._in_flight.heard_at = count, time.monotonic()
        self._publisher.pending += group.checks
        if len(ids) == 1 and count < min(CROWDED, self._in_flight.limit) and not self._has_replicas:
            self._is_calm = self._in_flight.heard_at - began < QUICK

    def _write_next(self) -> None:
        """Wait for a crowded system to catch up, while the group fills; then close and write it."""
        with self._writing:
            if self._in_flight.count > CROWDED:
                self._in_flight.wait_while_crowded()
            group, self._closed = self._close(), None
            if group.checks:  # unless all were withdrawn
                self._write(group)

    def _write(self, group: _Group) -> None:
        """Refuse a group if there is no room, or else try until the budget of its last request is used up.

        Then wake the requests, and they the publisher.
        """
        try:
            if self._in_flight.count >= self._in_flight.limit:
                self._in_flight.refuse(look_until=group.deadline)
            insist(lambda: self._try(group), until=group.deadline, longest=RETRY_PAUSE)
        except (StoreUnavailable, Overloaded) as exc:
            group.error = exc
        except BaseException as exc:
            group.error = exc
            raise  # the loop says it, and goes on
        finally:
            if group.error is not None:
                ids, write = [check.id for check in group.checks], group.write
                self._counting.refused(ids, group.error, unless=UNNUMBERED if self._has_replicas else write)
                if write.number:  # it may still be done: its writer's number goes on telling
                    self._writer = Writer()
            with self._written:
                group.is_done = True
                self._written.notify_all()
            if time.monotonic() >= group.deadline:  # nobody waits any more
                self._publisher.wake()
            if group.told:
                with suppress(RuntimeError):  # the event loop has ended
                    group.told.get_loop().call_soon_threadsafe(self._tell, group.told)

    def _tell(self, waiting: asyncio.Future[None]) -> None:
        """Let requests on the event loop go on, and the publisher after them."""
        _end(waiting)
        waiting.get_loop().call_soon(self._publisher.wake)


def _end(waiting: asyncio.Future[None]) -> None:
    if not waiting.done():
        waiting.set_result(None)
