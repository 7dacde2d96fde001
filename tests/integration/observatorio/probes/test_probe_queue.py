"""Concurrency of the probes: isolation between targets, overload, and delays of the receptor itself."""

import asyncio
import threading
import time

import pytest

from comun.causes import Cause, Code
from comun.config.receptor_model import Component
from comun.config.targets import Conditions, Target
from observatorio.probes import probe_queue
from observatorio.probes.base import Probe
from observatorio.probes.event_loop import ProbeLoop
from observatorio.probes.function import FunctionProbe
from observatorio.probes.probe_queue import ProbeQueue
from tests.support.waiting import wait_until


def queue_of(probe, timeout=60.0, max_latency=None, **options):
    target = Target(
        "shop", Component("", "python", ""), timeout=timeout, conditions=Conditions(max_latency=max_latency)
    )
    return ProbeQueue(target, probe, **options)


class Gate(Probe):
    """A target that hangs until the test opens it."""

    def __init__(self):
        self.calls = []
        self.opened = threading.Event()

    async def run(self, check_id):
        self.calls.append(check_id)
        await asyncio.to_thread(self.opened.wait, 60)


@pytest.fixture
def gate():
    gate = Gate()
    yield gate
    gate.opened.set()


def test_a_hanging_target_leaves_slots_for_the_others(gate, monkeypatch):
    loop, results = ProbeLoop(slots=8), []
    monkeypatch.setattr(probe_queue, "get_probe_loop", lambda: loop)
    hanging = queue_of(gate, at_once=20)
    for number in range(20):
        hanging.submit(str(number), results.append)
    wait_until(lambda: len(gate.calls) == 7, timeout=30)  # its first probe, and three quarters of the slots
    assert queue_of(FunctionProbe(bool, 1), at_once=1).run_all(["a", "b"]) == [None, None]
    assert (len(gate.calls), results) == (7, [])
    gate.opened.set()
    wait_until(lambda: results == [None] * 20, timeout=30)


def test_waiting_for_a_slot_counts_toward_neither_timeout_nor_latency(gate, monkeypatch):
    loop, results = ProbeLoop(slots=1), []
    monkeypatch.setattr(probe_queue, "get_probe_loop", lambda: loop)

    class Instant(Probe):
        async def run(self, check_id):
            return None

    queue_of(gate, at_once=1).submit("first", bool)
    wait_until(lambda: gate.calls, timeout=30)
    queue_of(Instant(), timeout=0.1, max_latency=0.1, at_once=1).submit("second", results.append)
    time.sleep(0.2)
    gate.opened.set()
    assert wait_until(lambda: results, timeout=30) == [None]


@pytest.mark.parametrize(("share_after", "calls"), [(60.0, ["0", "1", "2", "3"]), (0.0, ["0", "1"])])
def test_checks_that_waited_too_long_share_a_probe_that_starts_after_them(gate, share_after, calls):
    queue, results = queue_of(gate, at_once=1, share_after=share_after), []
    queue.submit("0", results.append)
    wait_until(lambda: gate.calls, timeout=30)
    for check_id in "123":
        queue.submit(check_id, results.append)
    queue_of(FunctionProbe(bool, 1), at_once=1).run_all(["barrier"])  # the loop has now queued all three
    gate.opened.set()
    wait_until(lambda: results == [None] * 4, timeout=30)
    assert gate.calls == calls


class Stalling(Probe):
    """A healthy target whose first probes coincide with a stall of the receptor's event loop."""

    def __init__(self, stalls):
        self.stalls = stalls

    async def run(self, check_id):
        if self.stalls:
            self.stalls -= 1
            time.sleep(0.3)
            await asyncio.sleep(0.01)


@pytest.mark.parametrize(("stalls", "code"), [(1, None), (2, Code.CLIENT)])
def test_a_stall_of_the_receptor_is_not_blamed_on_the_target(stalls, code, monkeypatch):
    monkeypatch.setattr(probe_queue, "STALL", 0.2)
    (failure,) = queue_of(Stalling(stalls), timeout=0.2, at_once=1).run_all(["a"])
    assert (failure and failure.cause.code) == code


def test_a_defect_in_a_probe_still_gives_an_answer():
    (failure,) = queue_of(Probe(), at_once=1).run_all(["a"])
    assert failure.cause == Cause(Code.CLIENT, "NotImplementedError")
