"""Accepting checks against a real broker that is there, slow, frozen or gone."""

import asyncio
import threading
import time
from collections.abc import Callable, Iterable, Iterator, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from typing import Any

import pytest

from comun import store
from comun.checks import Check, make_requested
from comun.config.settings import Settings
from comun.errors import AcceptanceUncertain, Overloaded, StoreUnavailable, WrongClock
from comun.ids import new_id
from comun.messages import QUEUES, Hop, Role
from comun.messaging.bus import Bus
from comun.messaging.queues import RedisQueues
from comun.store import UNNUMBERED, Write
from comun.store.outbox import Outbox
from monitor.intake import THROTTLE_THRESHOLD, InFlight, Intake, Publisher
from observatorio.counters.buffer import Tally
from observatorio.counters.call_center import CounterStore
from tests.support.broker_process import BrokerProcess
from tests.support.ending_outbox import EndingOutbox
from tests.support.waiting import wait_until

pytestmark = pytest.mark.early
Accepts = Callable[..., "Stand"]


class Notes(Tally):
    """A tally that remembers."""

    def __init__(self, figures: CounterStore) -> None:
        super().__init__(figures)
        self.turned_away: list[str] = []

    def refused(self, ids: Iterable[str], why: BaseException, *, unless: Write = UNNUMBERED) -> None:
        super().refused(ids, why, unless=unless)
        self.turned_away += ids


class WatchedOutbox(EndingOutbox):
    """An outbox whose writes a test counts, holds up or breaks."""

    def __init__(self, bus: Bus) -> None:
        super().__init__(bus.store)
        self.writes: list[int] = []
        self.taken: list[str] = []
        self.gate = threading.Event()
        self.gate.set()
        self.breaks_with: BaseException | None = None

    def add(self, ids: Sequence[str], grace: int, **named: Any) -> int:
        self.writes.append(len(ids))
        assert self.gate.wait(30)
        if self.breaks_with is not None:
            raise self.breaks_with
        size = super().add(ids, grace, **named)
        self.taken += ids
        return size

    def size(self) -> int:
        assert self.gate.wait(30)
        return super().size()


class Stand:
    """An intake with all that it works with."""

    def __init__(self, broker: BrokerProcess, threads: ThreadPoolExecutor, **settings: float) -> None:
        self.broker = broker
        self.settings = Settings(broker_url=broker.url, **settings)  # type: ignore[arg-type]
        self.bus = Bus(self.settings, Role.MONITOR)
        self.outbox = WatchedOutbox(self.bus)
        self.tally = Notes(CounterStore(self.bus.store))
        self.intake = Intake(self.settings, self.bus, self.outbox, self.tally)
        self._threads = threads

    def sent_ids(self) -> set[str]:
        """The ids on their way to the platform."""
        return {entry[0] for (batch,) in self.broker.sent("platform") for entry in batch}

    def accept_soon(self) -> Future[str]:
        return self._threads.submit(self.intake.accept)

    def accept_in_two_groups(self, followers: int) -> list[Future[str]]:
        """Hold up the write of a first request while others come, which then share the next one."""
        self.outbox.gate.clear()
        first = self.accept_soon()
        wait_until(lambda: len(self.outbox.writes) == 1, timeout=20)
        others = [self.accept_soon() for _ in range(followers)]
        wait_until(lambda: len(self.intake._open.checks) == followers, timeout=20)
        self.outbox.gate.set()
        return [first, *others]


@contextmanager
def event_loop() -> Iterator[asyncio.AbstractEventLoop]:
    loop = asyncio.new_event_loop()
    thread = threading.Thread(target=loop.run_forever)
    thread.start()
    yield loop
    loop.call_soon_threadsafe(loop.stop)
    thread.join()
    loop.close()


@pytest.fixture(params=["threads", "event loop"])
def stand(broker_process: BrokerProcess, request: pytest.FixtureRequest) -> Iterator[Accepts]:
    """Make stands whose requests wait in threads of their own, or all on one event loop."""
    made: list[Stand] = []

    def make(**settings: float) -> Stand:
        made.append(here := Stand(broker_process, threads, **settings))
        if request.param == "event loop":
            on_loop = here.intake.accept_async
            here.intake.accept = lambda: asyncio.run_coroutine_threadsafe(on_loop(), loop).result()  # type: ignore[method-assign]
        return here

    with event_loop() as loop, ThreadPoolExecutor(64) as threads:
        yield make
    for each in made:  # whatever a test was about, all that was accepted is sent
        wait_until(lambda each=each: set(each.outbox.taken) <= each.sent_ids(), timeout=20)  # type: ignore[misc]


def test_an_accepted_check_is_in_the_outbox_and_on_its_way(stand: Accepts) -> None:
    here = stand(resend_grace=3.0)
    check_id = here.intake.accept()
    assert here.outbox.all_ids() == [check_id]
    assert here.outbox.taken == [check_id]
    wait_until(lambda: here.broker.sent("logs"), timeout=20)
    assert here.broker.sent("platform") == [[[[check_id, None]]]]
    assert here.broker.sent("logs") == [[Hop.REQUESTED, [[check_id, None]]]]


def test_its_first_attempt_is_due_after_the_grace_period(stand: Accepts) -> None:
    here = stand(resend_grace=3.0)
    check_id = here.intake.accept()
    now = here.outbox.clock(start=0)
    assert here.outbox.due(now + 2_999_999, 10) == []
    assert [pending.id for pending in here.outbox.due(now + 3_000_000, 10)] == [check_id]


def test_requests_that_come_during_a_write_share_the_next_one(stand: Accepts) -> None:
    here = stand()
    ids = [future.result(20) for future in here.accept_in_two_groups(followers=40)]
    assert here.outbox.writes == [1, 40]
    assert sorted(here.outbox.all_ids()) == sorted(ids)
    assert len(set(ids)) == 41


def test_a_write_is_tried_for_as_long_as_the_last_of_its_requests_has(stand: Accepts) -> None:
    here = stand()
    here.outbox.gate.clear()
    futures, deadlines = [here.accept_soon()], []
    wait_until(lambda: len(here.outbox.writes) == 1, timeout=20)
    for count in (1, 2):
        futures.append(here.accept_soon())
        wait_until(lambda count=count: len(here.intake._open.checks) == count, timeout=20)  # type: ignore[misc]
        deadlines.append(here.intake._open.deadline)
    here.outbox.gate.set()
    assert deadlines[0] < deadlines[1]
    assert all(future.result(20) for future in futures)


def test_a_request_alone_waits_for_nobody(stand: Accepts) -> None:
    here = stand()
    ids = [here.intake.accept() for _ in range(3)]
    assert here.outbox.taken == ids
    assert set(here.outbox.writes) == {1}


def test_a_request_is_written_although_all_before_it_in_its_group_gave_up(stand: Accepts) -> None:
    here = stand(accept_timeout=0.1)
    with pytest.MonkeyPatch.context() as patch, pytest.raises(AcceptanceUncertain):
        patch.setattr(here.intake._loop, "wake", lambda: None)  # as if the thread was woken once for two groups
        here.intake.accept()
    here.intake._accept_timeout = 20.0
    assert [here.intake.accept()] == here.outbox.all_ids()


def test_a_broker_that_is_away_for_less_than_the_budget_costs_time_and_nothing_else(stand: Accepts) -> None:
    here = stand(accept_timeout=60.0)
    here.broker.kill()
    waiting = [here.accept_soon() for _ in range(5)]
    wait_until(lambda: len(here.outbox.writes) >= 3, timeout=20)  # it was tried more than once
    assert not any(future.done() for future in waiting)
    here.broker.start()
    ids = [future.result(60) for future in waiting]
    assert sorted(here.outbox.all_ids()) == sorted(ids)


def test_a_broker_that_is_away_for_longer_is_an_error_that_says_when_to_come_back(stand: Accepts) -> None:
    here = stand(accept_timeout=0.3)
    here.broker.kill()
    with pytest.raises(StoreUnavailable) as caught:
        here.intake.accept()
    assert isinstance(caught.value, AcceptanceUncertain)
    assert caught.value.retry_after
    wait_until(lambda: here.tally.turned_away == [caught.value.check_id], timeout=20)
    here.broker.start()
    assert here.outbox.all_ids() == []
    here.intake.accept()  # and the next one is welcome


def test_a_frozen_broker_is_not_waited_for_beyond_the_budget(stand: Accepts) -> None:
    here = stand(accept_timeout=0.3)
    here.intake.accept()
    here.broker.freeze()
    try:
        with pytest.raises(AcceptanceUncertain) as caught:
            here.intake.accept()
    finally:
        here.broker.thaw()
    # It may have read the write before it froze: the check is there once or not at all.
    wait_until(lambda: here.outbox.size() in (1, 2), timeout=20)
    assert here.outbox.all_ids().count(caught.value.check_id) <= 1


@pytest.mark.parametrize("error", [StoreUnavailable("fuera"), RuntimeError("a defect"), MemoryError(), SystemExit()])
def test_a_group_whose_write_failed_looks_accepted_to_none_of_its_requests(
    stand: Accepts, error: BaseException
) -> None:
    here = stand(accept_timeout=3.0)
    here.outbox.breaks_with = error
    futures = here.accept_in_two_groups(followers=10)
    errors = [future.exception(20) for future in futures]
    assert all(isinstance(each, AcceptanceUncertain) for each in errors)
    wait_until(lambda: len(here.tally.turned_away) == 11, timeout=20)  # a request can give up before the last retry
    assert here.outbox.taken == []
    here.outbox.breaks_with = None
    check_id = here.intake.accept()
    assert here.outbox.all_ids() == [check_id]
    wait_until(lambda: here.broker.sent("platform") == [[[[check_id, None]]]], timeout=20)


def test_an_error_while_newcomers_are_held_back_turns_nobody_away(
    stand: Accepts, monkeypatch: pytest.MonkeyPatch
) -> None:
    here = stand()

    looked = []

    def broken() -> int:
        looked.append(True)
        raise RuntimeError("a defect")

    with monkeypatch.context() as patch:
        patch.setattr("monitor.intake.THROTTLE_THRESHOLD", 0)
        here.outbox.gate.clear()
        first = here.accept_soon()
        wait_until(lambda: len(here.outbox.writes) == 1, timeout=20)
        others = [here.accept_soon() for _ in range(10)]
        wait_until(lambda: len(here.intake._open.checks) == 10, timeout=20)
        patch.setattr(here.outbox, "size", broken)
        here.outbox.gate.set()
        assert {each.result(20) for each in (first, *others)} == set(here.outbox.all_ids())
        assert looked


def test_beyond_the_limit_of_checks_in_flight_newcomers_are_refused_at_once(stand: Accepts) -> None:
    here = stand(max_in_flight=3)
    ids = [here.intake.accept() for _ in range(3)]
    with pytest.raises(Overloaded, match="hay 3 consultas en curso, el máximo es 3") as caught:
        here.intake.accept()
    assert caught.value.retry_after
    assert here.outbox.size() == 3
    assert len(here.tally.turned_away) == 1
    here.outbox.finish(ids[:1])

    def accepts_again() -> bool:
        try:
            return bool(here.intake.accept())
        except Overloaded:
            return False

    wait_until(accepts_again, timeout=20)


def test_beyond_the_limit_nobody_waits_longer_than_the_budget_for_a_look_at_the_outbox(
    stand: Accepts, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr("monitor.intake.COUNT_MAX_AGE", -1.0)  # seconds; what is known is always too old
    here = stand(max_in_flight=1)
    here.intake.accept()
    here.intake._accept_timeout = 0.1  # not before: the first may need more on a starved machine
    here.outbox.gate.clear()
    with pytest.raises(AcceptanceUncertain) as caught:  # although the look has not ended
        here.intake.accept()
    here.outbox.gate.set()
    wait_until(lambda: here.tally.turned_away == [caught.value.check_id], timeout=20)
    assert here.outbox.size() == 1


class Looks(RedisQueues):
    """Queues that count how often the publisher looked at them."""

    count = 0

    def is_busy(self) -> bool:
        self.count += 1
        return super().is_busy()


def made(count: int) -> list[Check]:
    return make_requested(new_id(1_790_000_000_000_000 + n, n) for n in range(count))


@pytest.fixture
def bus(broker_process: BrokerProcess) -> Bus:
    return Bus(Settings(broker_url=broker_process.url), Role.MONITOR)


def publisher_among_others(bus: Bus, linger: float) -> Publisher:
    in_flight = InFlight(Outbox(bus.store), limit=1)
    in_flight.count = 10_000
    return Publisher(bus, in_flight, linger)


def put(publisher: Publisher, checks: Iterable[Check]) -> None:
    publisher.pending += checks
    publisher.wake()


@pytest.mark.parametrize("busy", QUEUES)
def test_what_gathers_while_any_queue_is_busy_goes_as_one_message(
    bus: Bus, broker_process: BrokerProcess, busy: str
) -> None:
    broker_process.client.lpush(busy, "somebody's message")
    bus.queues = looks = Looks(bus.store)
    publisher, checks = publisher_among_others(bus, linger=60.0), made(5)
    for check in checks:
        put(publisher, [check])
        seen = looks.count
        wait_until(lambda seen=seen: looks.count > seen, timeout=20)  # type: ignore[misc]
    broker_process.client.delete(busy)
    wait_until(lambda: broker_process.sent("platform"), timeout=20)
    assert broker_process.sent("platform") == [[[[check.id, None] for check in checks]]]


def test_who_is_alone_is_not_held_back_at_all(bus: Bus, broker_process: BrokerProcess) -> None:
    broker_process.client.lpush("monitor", "somebody's message that nobody takes")
    publisher = publisher_among_others(bus, linger=3_600.0)
    publisher._in_flight.count = 1
    put(publisher, made(1))
    wait_until(lambda: broker_process.sent("platform"), timeout=20)


@pytest.mark.parametrize(("checks", "rests"), [(1, [0.003]), (10, [0.03]), (500, [0.1]), (2_000, [])])
def test_a_message_is_followed_by_a_rest_by_its_size_unless_the_next_is_full(
    bus: Bus, monkeypatch: pytest.MonkeyPatch, checks: int, rests: list[float]
) -> None:
    slept: list[tuple[int, float]] = []
    monkeypatch.setattr("monitor.intake.sleep_safely", lambda seconds: slept.append((threading.get_ident(), seconds)))
    publisher = publisher_among_others(bus, linger=0.0)
    publisher.pending += made(checks)
    publisher._publish()
    assert [seconds for who, seconds in slept if who == threading.get_ident()] == pytest.approx(rests)


def test_nothing_is_held_back_for_long(bus: Bus, broker_process: BrokerProcess) -> None:
    broker_process.client.lpush("monitor", "somebody's message that nobody takes")
    put(publisher_among_others(bus, linger=0.25), made(2))
    wait_until(lambda: broker_process.sent("platform"), timeout=20)


def test_no_message_is_larger_than_a_batch_may_be_and_none_is_empty(bus: Bus, broker_process: BrokerProcess) -> None:
    publisher = publisher_among_others(bus, linger=0.0)
    put(publisher, made(2_500))
    wait_until(lambda: len(broker_process.sent("platform")) == 3, timeout=20)
    put(publisher, [])  # as when the publisher took the checks before it was woken for them
    put(publisher, made(1))
    wait_until(lambda: len(broker_process.sent("platform")) >= 4, timeout=20)
    assert [len(batch) for (batch,) in broker_process.sent("platform")] == [1_000, 1_000, 500, 1]


def test_a_frozen_broker_counts_as_accepted_exactly_what_it_took(stand: Accepts) -> None:
    """Fifty requests whose write nobody confirmed in time, tried again and again, are there once or not at all."""
    here = stand(accept_timeout=4.0)
    figures = CounterStore(here.bus.store)
    here.intake.accept()
    here.broker.freeze()
    try:
        waiting = [here.accept_soon() for _ in range(50)]
        wait_until(lambda: len(here.outbox.writes) >= 3, timeout=20)
    finally:
        here.broker.thaw()
    accepted = [future for future in waiting if future.exception(30) is None]
    assert figures.totals()["accepted"] == here.outbox.size()
    assert {future.result() for future in accepted} <= set(here.outbox.all_ids())


@pytest.mark.parametrize("wall", [0, 4_102_444_800_000_000])
def test_an_absurd_clock_refuses_before_anything_is_accepted(
    stand: Accepts, monkeypatch: pytest.MonkeyPatch, wall: int
) -> None:
    here = stand()
    with monkeypatch.context() as patch:
        patch.setattr(time, "time_ns", lambda: wall * 1_000)
        with pytest.raises(WrongClock, match="corregirlo"):
            here.intake.accept()
    assert here.outbox.writes == []
    assert len(here.tally.turned_away) == 1
    assert here.intake.accept() in here.outbox.all_ids()


def test_no_request_waits_for_a_write_longer_than_its_budget(stand: Accepts) -> None:
    here = stand(accept_timeout=0.5)
    here.outbox.gate.clear()
    first = here.accept_soon()
    wait_until(lambda: here.outbox.writes, timeout=20)
    others = [here.accept_soon() for _ in range(10)]
    errors = [future.exception(12) for future in (first, *others)]  # while the write still goes on
    assert all(isinstance(each, AcceptanceUncertain) for each in errors)
    late = {each.check_id for each in errors[1:] if isinstance(each, AcceptanceUncertain)}
    assert set(here.tally.turned_away) == late  # they were withdrawn, that of the first may still succeed
    here.outbox.gate.set()
    wait_until(lambda: len(here.outbox.taken) == 1, timeout=20)
    assert here.intake.accept() in here.outbox.all_ids()
    assert not late & set(here.outbox.all_ids())


@pytest.mark.parametrize("refuses", [True, False])
def test_a_broker_that_is_frozen_or_refuses_answers_every_client_in_time_and_counts_each_once(
    stand: Accepts, refuses: bool
) -> None:
    here = stand(accept_timeout=2.0)
    figures = CounterStore(here.bus.store)
    here.intake.accept()
    if refuses:
        here.broker.client.config_set("min-replicas-to-write", 1)
    else:
        here.broker.freeze()
    try:
        errors = [future.exception(12) for future in [here.accept_soon() for _ in range(60)]]
        wait_until(lambda: len(here.tally.turned_away) == 60, timeout=20)  # the writer has given up as well
    finally:
        here.broker.thaw()
    assert all(isinstance(each, AcceptanceUncertain) and each.retry_after for each in errors)
    if refuses:
        here.broker.client.config_set("min-replicas-to-write", 0)
    here.intake.accept()
    # What was tried while the broker froze may be there all the same: then it was accepted, and not refused as well.
    here.tally.counts.flush()
    totals = figures.totals()
    assert totals["accepted"] == here.outbox.size()
    assert totals["accepted"] + totals["refused"] == 62
    assert len(here.tally.turned_away) == len(set(here.tally.turned_away))
    assert not refuses or store.refusals["NOREPLICAS"]


def test_who_is_accepted_after_others_of_its_group_gave_up_is_sent_at_once(stand: Accepts) -> None:
    here = stand(accept_timeout=0.1)
    here.intake._in_flight.count = (
        THROTTLE_THRESHOLD + 1
    )  # so that the group stays open until the outbox says how many there are
    here.outbox.gate.clear()
    with pytest.raises(AcceptanceUncertain):
        here.intake.accept()
    here.intake._accept_timeout = 30.0
    patient = here.accept_soon()
    wait_until(lambda: here.intake._open.checks, timeout=20)
    here.outbox.gate.set()
    wait_until(lambda: patient.result(30) in here.sent_ids(), timeout=20)
