"""Checks of named targets through the four real workers: isolation, re-sending, crashes and shutdown."""

import os
import random
import signal
import threading
import time
from collections import Counter
from contextlib import contextmanager
from dataclasses import replace

import pytest

from comun import ids
from comun.causes import SIMULATED, Cause, Code
from comun.checks import make_requested
from comun.config.settings import Settings
from comun.messages import Hop, Role, Route, Status
from comun.messaging.bus import Bus
from comun.store import heartbeat
from comun.store.outbox import Outbox
from comun.store.probe_leases import ProbeLeases
from comun.store.target_calls import TargetCalls
from monitor.results import Results
from observatorio.counters.buffer import Tally
from observatorio.counters.call_center import CounterStore
from tests.support.raw_server import answering, response
from tests.support.targets_file import read_targets
from tests.support.waiting import wait_until
from tests.support.workers import workers

pytestmark = pytest.mark.extended
GRACE = 2.0
TARGETS = """
target = [
  {name = "up", url = "URL/up"},
  {name = "broken", url = "URL/broken"},
  {name = "slow", url = "URL/slow", timeout = "20s"},
  {name = "coin", url = "bernoulli?p=0"},
  {name = "silent", url = "bernoulli?hang=100%", timeout = "100ms"},
  {name = "buggy", url = "python:buggy:check"},
  {name = "job", heartbeat = "1h"},
  {name = "late-job", heartbeat = "100ms", grace = "0s"},
]
"""
SPAWN = "from billiard import context as c\nc._default_context._default_context = c.SpawnContext()\n"  # as on macOS


class Suite:
    """The workers, and a server whose `/slow` hangs until released. Only the receptor has the targets file.

    Nothing is scheduled, so the server sees only the checks that a test asks for.
    """

    def __init__(self, directory, server, released, **settings):
        self.directory, self.server, self.released = directory, server, released
        self.url = server.url.removesuffix("/status")
        (directory / "targets.toml").write_text(TARGETS.replace("URL", self.url))
        (directory / "buggy.py").write_text("def check(check_id):\n    return missing\n")
        self.settings = Settings(logs_dir=directory, resend_grace=GRACE, receptor_availability=1, **settings)
        self.bus = Bus(self.settings, Role.MONITOR)
        self.outbox = Outbox(self.bus.store)
        self.results = Results(self.bus.store, Tally(CounterStore(self.bus.store)))

    def receptor(self, pool="solo", **settings):
        own = replace(self.settings, targets=str(self.directory / "targets.toml"), **settings)
        return workers(own, "callcenter", output=self.directory, path=self.directory, pool=pool, quiet=True)

    def ask(self, *names):
        """Send one batch with a check of each target; "" is the call center."""
        made = [ids.new_id(now, random.getrandbits(62)) for now in self.bus.clock.take(len(names))]
        made = [
            ids.add_target_key(new, ids.target_key(name)) if name else new
            for new, name in zip(made, names, strict=True)
        ]
        self.outbox.add(made, int(GRACE * 1e6))
        self.bus.send(make_requested(made), Hop.REQUESTED, Route.PLATFORM_REQUEST)
        return made

    def causes(self, *check_ids):
        """Wait for the checks to be answered and logged; return their causes."""
        wait_until(lambda: not self.outbox.in_flight(check_ids), timeout=60)
        ends = [self.results.get(check_id) for check_id in check_ids]
        assert {end.status for end in ends} <= {Status.AVAILABLE, Status.UNAVAILABLE}
        return [end.cause for end in ends]

    def probes(self, path="/slow"):
        return Counter(request.path for request in self.server.received)[path]

    def start_slow_check(self, name="slow"):
        (check_id,) = self.ask(name)
        wait_until(self.probes, timeout=60)
        return check_id

    def receptor_pid(self):
        return next(
            beat["pid"]
            for beat in heartbeat.read_live_beats(self.bus.store, time.time())
            if beat["role"] == "callcenter"
        )

    def log(self):
        return (self.directory / "callcenter-0.txt").read_text()


@contextmanager
def running(directory, **settings):
    released = threading.Event()

    def reply(request):
        if request.path == "/slow":
            released.wait(120)
        return response(status=500 if request.path == "/broken" else 200)

    with answering(reply) as server:
        suite = Suite(directory, server, released, **settings)
        try:
            with workers(suite.settings, "platform", "monitor", "logs", output=directory, quiet=True):
                yield suite
        finally:
            released.set()


@pytest.fixture
def suite(broker_process, tmp_path):
    with running(tmp_path, broker_url=broker_process.url) as suite:
        yield suite


def test_every_kind_of_target_is_answered_while_one_hangs(suite):
    targets = read_targets(suite.directory / "targets.toml", lambda name: None)
    for name in ("job", "late-job"):
        TargetCalls(suite.bus.store).record(targets.named(name))
    time.sleep(0.1)  # the period of late-job
    expected = {
        "": None,
        "up": None,
        "job": None,
        "broken": Cause(Code.STATUS, "HTTP 500"),
        "coin": SIMULATED,
        "silent": Cause(Code.TIMEOUT, "0.1 s"),
        "buggy": Cause(Code.EXCEPTION, "NameError: name 'missing' is not defined"),
        "removed": Cause(Code.UNKNOWN_TARGET, ids.target_key("removed")),
    }
    with suite.receptor(receptor_timeout=5.0):
        slow, late, *others = suite.ask("slow", "late-job", *expected)
        assert dict(zip(expected, suite.causes(*others), strict=True)) == expected
        assert suite.causes(late)[0].code is Code.HEARTBEAT
        assert suite.outbox.holds(slow)
        suite.released.set()
        assert suite.causes(slow) == [None]
    assert "«broken» no disponible: código de estado inesperado (HTTP 500)" in suite.log()
    assert 'buggy.py", line 2, in check' in suite.log()


def assert_slow_check_is_probed_once(suite):
    slow = suite.start_slow_check()

    def attempts():
        return next(pending.attempts for pending in suite.outbox.due(2**62, 100) if pending.id == slow)

    suite.causes(*suite.ask("up"))
    start, before = suite.outbox.clock(0), attempts()  # it may have been re-sent while the pool was starting
    # Later checks overtake it until its first lease, of the grace period and two seconds, is over.
    wait_until(lambda: suite.causes(*suite.ask("up", "")) and suite.outbox.clock(0) - start > 6e6, timeout=60)
    assert attempts() == before
    suite.released.set()
    assert (suite.causes(slow), suite.probes()) == ([None], 1)


@pytest.mark.parametrize("pool", ["solo", "threads", "prefork", "spawn"])
def test_a_slow_check_is_not_sent_again_when_others_overtake_it(suite, pool):
    if pool == "spawn":
        (suite.directory / "sitecustomize.py").write_text(SPAWN)
    with suite.receptor("prefork" if pool == "spawn" else pool):
        assert_slow_check_is_probed_once(suite)
    assert ("SpawnPoolWorker" in suite.log()) == (pool == "spawn")


def test_a_slow_check_is_not_sent_again_on_rabbitmq(rabbitmq_url, broker_process, tmp_path):
    with running(tmp_path, broker_url=rabbitmq_url, store_url=broker_process.url) as suite, suite.receptor():
        assert_slow_check_is_probed_once(suite)


def test_a_hanging_call_center_does_not_delay_named_targets(suite):
    with suite.receptor(receptor_model=f"{suite.url}/slow", receptor_timeout=5.0, receptor_concurrency=1):
        waiting = [suite.ask("")[0] for _ in range(12)]  # a minute of timeouts
        assert suite.causes(*suite.ask("up")) == [None]
        assert suite.outbox.holds(waiting[-1])
        suite.released.set()
        assert suite.causes(*waiting)[-1] is None


def test_a_check_survives_the_death_of_its_receptor(suite):
    with suite.receptor():
        slow = suite.start_slow_check()
        os.kill(suite.receptor_pid(), signal.SIGKILL)
    suite.released.set()
    with suite.receptor():
        assert suite.causes(slow) == [None]
    assert suite.probes() >= 2


def test_an_answer_waits_for_a_killed_broker(suite, broker_process):
    with suite.receptor():
        slow = suite.start_slow_check()
        broker_process.kill()
        suite.released.set()
        wait_until(lambda: "Se reintenta" in suite.log(), timeout=60)
        broker_process.start()
        assert suite.causes(slow) == [None]


@pytest.mark.parametrize("pool", ["solo", "prefork"])
def test_a_graceful_shutdown_releases_the_checks_that_still_hang(suite, pool):
    with suite.receptor(pool):
        slow = suite.start_slow_check()
    assert "Traceback" not in suite.log()
    assert not ProbeLeases(suite.bus.store).leased([slow], suite.outbox.clock(0))
    suite.released.set()
    with suite.receptor():
        assert suite.causes(slow) == [None]
