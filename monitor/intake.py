"""Intake: a check is accepted once it is in the outbox (group commit, P1), then sent on its way in a batch."""

import asyncio
import logging
import random
import threading
import time
from collections import deque
from contextlib import suppress
from dataclasses import dataclass, field

from comun.bus import Bus
from comun.errors import AcceptanceUncertain, Overloaded, StoreUnavailable, SuiteError
from comun.ids import new_id
from comun.loop import Loop, insist
from comun.messages import Check, Hop, Route
from comun.outbox import Outbox
from comun.settings import Settings
from comun.store import UNNUMBERED, Writer
from monitor.results import Counting

log = logging.getLogger(__name__)
CROWDED = 2_000  # checks in flight beyond which newcomers are slowed down: a third of a second at full speed
SLOWED = 0.25  # seconds a group is slowed down at the most, and no longer than half of a request's budget
FRESH = 0.05  # seconds for which the last known number of checks in flight refuses newcomers
RETRY_PAUSE = 0.05  # seconds between two tries of a write
BATCH = 1_000  # checks in one message at the most
LINGER = 0.25  # seconds a check waits for others at the most while any queue is not empty
LOOK_AGAIN = 0.005  # seconds between two looks at queues that are not empty
REST, LONGEST_REST = 0.003, 0.06  # seconds from one message to the next: for each check that it had, and at the most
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
        until = time.monotonic() + self._linger
        with suppress(StoreUnavailable):  # sending has its own patience
            # Whoever is alone waits for nobody.
            while len(self.pending) < min(BATCH, self._in_flight.count) and self._bus.queues.is_busy():
                if time.monotonic() >= until:
                    break
                time.sleep(LOOK_AGAIN)
        checks = [self.pending.popleft() for _ in range(min(BATCH, len(self.pending)))]
        self._bus.send(checks, Hop.REQUESTED, Route.PLATFORM_REQUEST)
        if len(self.pending) < BATCH:  # a message costs the workers as much as a hundred checks in it (decision 0033)
            time.sleep(min(len(checks) * REST, LONGEST_REST))


@dataclass(eq=False, slots=True)
class _Group:
    """The requests that share one write."""

    checks: list[Check] = field(default_factory=list)
    deadline: float = 0.0  # monotonic seconds: that of the request that came last
    done: threading.Event = field(default_factory=threading.Event)
    # On an event loop they wait for this: it is done then, or when the first of them has waited for long enough.
    told: asyncio.Future[None] | None = None
    error: BaseException | None = field(  # until the write has succeeded
        default_factory=lambda: StoreUnavailable("la escritura se interrumpió")
    )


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
        self._joining = threading.Lock()
        self._loop = Loop("intake", self._write, lambda: 0.0 if self._open.checks else None)

    def accept(self) -> str:
        """Accept one check and return its id; the outbox has it. It takes no longer than the request budget.

        Raises Overloaded beyond the limit of checks in flight, WrongClock while this machine's clock is absurd, and
        AcceptanceUncertain if the broker stayed away for the request budget.
        """
        group, check, deadline = self._join()
        group.done.wait(max(0.0, deadline - time.monotonic()))
        self._publisher.wake()  # only now: it would have the interpreter while the request waits for it
        return self._outcome(group, check)

    async def accept_async(self) -> str:
        """Do the same on the process's event loop, which goes on meanwhile."""
        group, check, deadline = self._join(asyncio.get_running_loop())
        if group.told:
            await group.told
        while not group.done.is_set() and time.monotonic() < deadline:  # it joined later than the first
            await asyncio.sleep(RETRY_PAUSE)
        return self._outcome(group, check)

    def _join(self, loop: asyncio.AbstractEventLoop | None = None) -> tuple[_Group, Check, float]:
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
            if loop and group.told is None:
                group.told = loop.create_future()
                loop.call_later(self._budget, _end, group.told)
            if len(group.checks) == 1:
                self._loop.wake()
        return group, check, deadline

    def _outcome(self, group: _Group, check: Check) -> str:
        """Return the id of a check that was accepted, or raise why it was not."""
        if not group.done.is_set():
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

    def _write(self) -> None:
        """Write a whole group with one round trip, trying again until the budget of its last request is used up.

        1. Wait for a crowded system to catch up; meanwhile the group fills. 2. Close the group, so that the next
        request opens another. 3. Refuse it if there is no room. 4. Write. 5. Wake the requests, and they the publisher.
        """
        if self._in_flight.count > CROWDED:
            self._in_flight.wait_while_crowded()
        with self._joining:
            group, self._open = self._open, _Group()
        ids = [check.id for check in group.checks]
        if not ids:  # all were withdrawn
            return
        write = UNNUMBERED
        try:
            if self._in_flight.count >= self._in_flight.limit:
                self._in_flight.refuse(look_until=group.deadline)
            write, counting = self._writer.next(), self._counting.accepted(ids)
            count = insist(
                lambda: self._outbox.add(ids, self._grace, write=write, counting=counting),
                until=group.deadline,
                longest=RETRY_PAUSE,
            )
            self._in_flight.count, self._in_flight.heard_at = count, time.monotonic()
            group.error = None
        except (StoreUnavailable, Overloaded) as exc:
            group.error = exc
        except BaseException as exc:
            group.error = exc
            raise  # the loop says it, and goes on
        finally:
            if group.error is None:
                self._publisher.pending += group.checks
            else:
                self._counting.refused(ids, group.error, unless=UNNUMBERED if self._has_replicas else write)
                if write.number:  # it may still be done: its writer's number goes on telling
                    self._writer = Writer()
            group.done.set()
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
