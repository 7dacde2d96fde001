"""The target scheduler over a real store and intake, on a clock that the test advances. No worker answers."""

from collections import Counter
from dataclasses import replace
from types import SimpleNamespace

import pytest

from comun import store
from comun.causes import Cause, Code
from comun.checks import Check
from comun.config.receptor_model import parse
from comun.config.settings import Settings
from comun.config.targets import Job, Target, Targets
from comun.errors import Overloaded
from comun.ids import get_key, requested_at
from comun.messages import Role, Status
from comun.messaging.bus import Bus
from comun.store.outbox import Outbox
from comun.store.target_calls import MAX_RUNS, TargetCalls
from monitor.intake import Intake
from monitor.results import Results
from observatorio.counters.buffer import Tally
from observatorio.counters.call_center import CounterStore
from observatorio.watch.targets.schedule import TargetScheduler
from tests.support.waiting import wait_until

WEB, DB = (Target(name, parse("tcp://127.0.0.1:1"), interval=2) for name in ("web", "db"))


class Scheduled:
    def __init__(self, url, *targets, **values):
        settings = Settings(broker_url=url, **values)
        bus = Bus(settings, Role.MONITOR)
        tally = Tally(CounterStore(bus.store))
        self.store, self.outbox, self.results = bus.store, Outbox(bus.store), Results(bus.store, tally)
        self.targets, self.lease, self.now = Targets(targets), SimpleNamespace(held=True), 0.0
        self.intake = Intake(settings, bus, self.outbox, tally)
        self.scheduler = TargetScheduler(self.targets, self.intake.accept_for, self.lease, bus.store, lambda: self.now)

    def run(self, seconds):
        """Advance the clock; return the number of checks in the outbox by target."""
        for _ in range(seconds * 2):
            self.scheduler.ask()
            self.now += 0.5
        return Counter(self.targets.name_of(get_key(check_id)) for check_id in self.outbox.all_ids())


def test_unanswered_checks_do_not_pile_up_and_answered_ones_make_room(broker_url):
    scheduled = Scheduled(broker_url, WEB, DB)
    assert scheduled.run(2) == {"web": 1, "db": 1}
    assert scheduled.run(20) == {"web": 2, "db": 2}
    # Answered, but still in the outbox: a stopped log manager must not stop the monitoring.
    ids = [check_id for check_id in scheduled.outbox.all_ids() if get_key(check_id) == WEB.key]
    scheduled.results.settle([Check(each, Status.AVAILABLE, (requested_at(each),) * 5) for each in ids])
    assert scheduled.run(2) == {"web": 3, "db": 2}


def test_only_the_leader_schedules(broker_url):
    scheduled = Scheduled(broker_url, WEB)
    scheduled.lease.held = False
    assert scheduled.run(10) == {}
    scheduled.lease.held = True
    assert scheduled.run(1) == {"web": 1}


def test_a_suite_that_is_shutting_down_schedules_nothing(broker_url):
    scheduled = Scheduled(broker_url, WEB)
    scheduled.store.set(store.SCHEDULE_PAUSED, 1)
    assert scheduled.run(5) == {}


def test_the_limit_of_checks_in_flight_applies_to_named_targets(broker_url):
    scheduled = Scheduled(broker_url, WEB, max_in_flight=2)
    assert len(set(scheduled.intake.accept_for([WEB.key, WEB.key]))) == 2
    with pytest.raises(Overloaded):
        scheduled.intake.accept_for([WEB.key])


def test_a_heartbeat_target_is_not_checked_before_its_first_call(broker_url):
    job = Target("job", Job(3_600, 0), interval=2)
    scheduled = Scheduled(broker_url, job)
    calls = TargetCalls(scheduled.store)
    assert (calls.is_pending(job), calls.is_pending(WEB)) == (True, False)
    assert scheduled.run(4) == {}
    assert calls.is_pending(job)
    calls.record(job)
    assert not calls.is_pending(job)
    assert scheduled.run(2) == {"job": 1}
    assert calls.causes([job]) == [None]


def test_a_heartbeat_target_that_never_calls_becomes_unavailable(broker_url):
    job = Target("job", Job(0.1, 0), interval=2)
    scheduled = Scheduled(broker_url, job)
    assert wait_until(lambda: scheduled.run(2), 10)["job"] == 1
    assert TargetCalls(scheduled.store).causes([job])[0].code is Code.NO_HEARTBEAT


@pytest.mark.parametrize("value", ["", "soon", "nan", "-5", "1e99"])
def test_an_unreadable_call_counts_as_none(broker_url, value):
    job, client = Target("job", Job(60, 0)), store.connect(broker_url)
    client.hset(store.TARGET_CALLS, mapping={f"{job.key}:called": value, f"{job.key}:since": 1_700_000_000})
    assert TargetCalls(client).causes([job])[0].code is Code.NO_HEARTBEAT


def test_a_failure_that_a_success_follows_at_once_is_still_reported_once(broker_url):
    job, calls = Target("job", Job(3_600, 0)), TargetCalls(store.connect(broker_url))
    calls.record(job, "3")
    assert [calls.causes([job])[0].detail for _check in range(2)] == ["exit 3", "exit 3"]
    calls.record(job, "fail")
    calls.record(job)
    assert [calls.causes([job]) for _check in range(2)] == [[Cause(Code.REPORTED, "/fail")], [None]]


@pytest.mark.parametrize("status", ["-9", "-1073741819", "4294967295"])
def test_the_exit_status_of_a_signal_or_of_windows_is_kept(broker_url, status):
    job, calls = Target("job", Job(3_600, 0)), TargetCalls(store.connect(broker_url))
    calls.record(job, status)
    assert calls.causes([job]) == [Cause(Code.REPORTED, f"exit {status}")]


@pytest.mark.parametrize(
    ("history", "is_hung"),
    [
        ("start:a start:b 0:b", True),  # the older run hangs
        ("start:a start:b 0:a", True),  # the newer one does
        ("start: start:b 0:b", True),
        ("start:a start:b 1:b 0:c", True),  # another run's failure does not end it
        ("start:a start:b 0:b 0:a", False),
        ("start:a start:A 0:a", False),  # a repeated call, and a UUID in another case
        ("start:a start:b 0:", False),  # an end without an id ends every run
        ("start: start: 0:", False),
        ("start: 0:a", False),  # only the end has an id
    ],
)
def test_a_run_ends_only_by_its_own_id(broker_url, history, is_hung):
    job, calls = Target("job", Job(3_600, 0)), TargetCalls(store.connect(broker_url))
    for call in history.split():
        calls.record(job, *call.split(":"))
    calls.causes([job])  # carries a failure, if there was one
    (cause,) = calls.causes([job])
    assert (cause and cause.variant) == ("heartbeat:/start:" if is_hung else None)


def test_a_killed_run_opens_an_incident_and_a_later_run_closes_it(broker_url):
    job, calls = Target("job", Job(3_600, 0), failures=2), TargetCalls(store.connect(broker_url))
    for _round in range(2):
        for call in (("start", "killed"), ("start", "next"), ("0", "next")):
            calls.record(job, *call)
        assert [bool(calls.causes([job])[0]) for _check in range(4)] == [True, True, False, False]


def test_a_run_that_began_before_the_deadline_of_a_hung_one_does_not_close_its_incident(broker_url):
    job, calls = Target("job", Job(3_600, 1), failures=1), TargetCalls(store.connect(broker_url))
    calls.record(job, "start", "hung")
    calls.record(job, "start", "other")
    wait_until(lambda: calls.causes([job])[0], 10)
    calls.record(job, "0", "other")
    assert all(calls.causes([job])[0] for _check in range(3))
    calls.record(job, "0", "hung")
    assert calls.causes([job]) == [None]


def test_runs_that_never_end_take_bounded_space(broker_url):
    job, client = Target("job", Job(3_600, 0)), store.connect(broker_url)
    calls = TargetCalls(client)
    for number in range(3 * MAX_RUNS):
        calls.record(job, "start", f"{number} = {'x' * 1_000}")
    assert sum(map(len, client.hvals(store.TARGET_CALLS))) < 40 * MAX_RUNS
    assert calls.causes([job])[0].variant == "heartbeat:/start:"


@pytest.mark.parametrize("runs", [{}, {"runs": "unreadable"}])
def test_a_run_that_an_earlier_release_stored_is_still_timed(broker_url, runs):
    job, client = Target("job", Job(3_600, 0)), store.connect(broker_url)
    fields = {"started": client.time()[0] - 5, **runs}
    client.hset(store.TARGET_CALLS, mapping={f"{job.key}:{name}": value for name, value in fields.items()})
    calls = TargetCalls(client)
    assert calls.causes([job])[0].variant == "heartbeat:/start:"
    calls.record(job, "0", "any")
    assert calls.causes([job]) == [None]


def test_an_edit_changes_the_schedule_of_the_edited_targets_only(broker_url):
    slow, edited = (Target(name, parse("tcp://127.0.0.1:1"), interval=1_000) for name in ("slow", "edited"))
    scheduled = Scheduled(broker_url, slow, edited, WEB)
    assert scheduled.run(1) == {"slow": 1, "edited": 1, "web": 1}
    new = Targets([slow, replace(edited, probe=parse("tcp://127.0.0.1:2")), DB])
    scheduled.targets.current = lambda: new
    assert scheduled.run(10) == {"slow": 1, "edited": 2, f"#{WEB.key}": 1, "db": 2}
