"""The lateness of a heartbeat target, also across a restart of the suite."""

import math
import random
import re
from datetime import datetime
from itertools import pairwise
from zoneinfo import ZoneInfo

import pytest

from comun.causes import Cause, Code, unpack
from comun.config.schedules import Cron
from comun.config.targets import Job
from comun.store.listening import Listening
from comun.store.target_calls import CallRecord

MINUTE = Job(period=60, grace=10)
T = 1_790_000_000.0


@pytest.mark.parametrize(
    ("record", "after", "cause"),
    [
        (CallRecord(called=T), 70, None),
        (CallRecord(called=T), 70.01, Cause(Code.HEARTBEAT, "> 70 s")),  # not "70 s > 70 s"
        (CallRecord(called=T), 70.5, Cause(Code.HEARTBEAT, "70.5 s > 70 s")),
        (CallRecord(called=T), 7_500, Cause(Code.HEARTBEAT, "2 h 5 min > 70 s")),
        (CallRecord(since=T), 70, None),
        (CallRecord(since=T), 71, Cause(Code.NO_HEARTBEAT)),
        (CallRecord(), 0, None),  # the scheduler has not seen it yet
    ],
)
def test_a_target_is_unavailable_after_its_period_and_grace(record, after, cause):
    assert record.cause(MINUTE, T + after) == cause


@pytest.mark.parametrize(
    ("record", "after", "was_stopped", "since"),
    [
        (CallRecord(), 0, True, T),  # new
        (CallRecord(since=T - 30, seen=T - 10), 0, True, T - 30),  # never called: a restart does not extend the wait
        (CallRecord(called=T, seen=T + 20), 40, True, 0),  # restarted before the call was due
        (CallRecord(called=T, seen=T + 20), 500, True, T + 500),  # the call fell due while the suite was stopped
        (CallRecord(called=T, seen=T + 65), 75, False, 0),  # it fell due while the suite ran
        (CallRecord(called=T, seen=T + 80), 500, True, 0),  # it was late before the suite stopped
    ],
)
def test_only_a_call_that_could_not_arrive_is_excused(record, after, was_stopped, since):
    assert record.visited(MINUTE, T + after, was_stopped=was_stopped) == CallRecord(record.called, since, T + after)


def find_alert_time(heartbeat, calls, gaps, end):
    """Replay calls and interruptions each quarter second. Return when the job first is late, or None."""
    record = CallRecord(since=T)
    for now in (T + step / 4 for step in range(int(end * 4))):
        is_listening = not any(start <= now - T < stop for start, stop in gaps)
        if calls and T + calls[0] <= now:
            record = record._replace(called=T + calls[0], previous=record.called) if is_listening else record
            calls = calls[1:]
        heard = Listening(now, tuple((T + start, T + stop) for start, stop in gaps if T + stop <= now))
        if is_listening and record.cause(heartbeat, now, heard):
            return now - T
    return None


@pytest.mark.parametrize("seed", range(30))
def test_no_interruption_is_held_against_a_job_that_keeps_its_rhythm(seed):
    rng = random.Random(seed)
    rhythm, times = rng.choice([2, 5, 8, 10, 10.5]), sorted(rng.sample(range(25, 200), 12))
    calls = [number * rhythm for number in range(200)]
    assert find_alert_time(Job(10, 1), calls, list(zip(times[::2], times[1::2], strict=True)), 220) is None


@pytest.mark.parametrize(
    ("gaps", "alerted"),
    [
        ([], 130),
        ([(70, 100)], 130),  # before the call could come
        ([(123, 126)], 133),  # during the grace, the clock only stops
        ([(122, 124), (126, 128), (130, 132)], 136),
        ([(115, 125)], 195),  # the call may have been lost, so the next one decides
        ([(115, 125), (140, 145), (186, 190)], 199),  # and that one failed to come while the monitor listened
        ([(135, 500)], 130),  # already late
    ],
)
def test_time_is_not_granted_twice_to_a_job_that_has_died(gaps, alerted):
    assert find_alert_time(MINUTE, [0, 60], gaps, 600) == alerted + 0.25


def test_a_job_is_not_judged_beyond_the_last_moment_of_listening():
    record, heard = CallRecord(called=T), Listening(until=T + 65)
    assert (record.cause(MINUTE, T + 900, heard), record.is_pending(MINUTE, T + 900, heard)) == (None, True)


def at(text):
    return datetime.fromisoformat(text).timestamp()


@pytest.mark.parametrize(
    ("expression", "called", "due"),
    [
        ("0 4 * * *", "2026-10-24 04:05+02:00", "2026-10-25 04:00+01:00"),  # a day of 25 hours
        ("0 4 * * *", "2026-03-28 04:05+01:00", "2026-03-29 04:00+02:00"),  # and of 23
        ("30 2 * * *", "2026-03-28 02:31+01:00", "2026-03-29 03:00+02:00"),  # 02:30 does not exist
        ("30 2 * * *", "2026-10-25 02:10+01:00", "2026-10-26 02:30+01:00"),  # it exists twice, and the job runs once
        ("0 4 * * MON-FRI", "2026-10-23 04:05+02:00", "2026-10-26 04:00+01:00"),
        ("0 4 * * *", "2026-06-01 03:59:59+02:00", "2026-06-02 04:00+02:00"),  # the job's clock is ahead
    ],
)
def test_a_cron_job_is_due_by_its_own_time_zone(expression, called, due):
    heartbeat = Job(86_400, 600, cron=Cron(expression, ZoneInfo("Europe/Madrid")))
    assert CallRecord(called=at(called)).lateness(heartbeat, at(due) + 600) == 0


@pytest.mark.parametrize(
    ("gap", "deadline"),
    [
        (("02 01:00", "02 03:00"), "02 04:30"),
        (("02 04:04", "02 04:06"), "03 04:30"),  # it covers the end of the run
    ],
)
def test_only_an_interruption_that_covers_a_cron_jobs_run_skips_it(gap, deadline):
    heartbeat, times = Job(86_400, 1_800, cron=Cron("0 4 * * *")), [at(f"2026-06-{t}Z") for t in (*gap, deadline)]
    heard = Listening(math.inf, ((times[0], times[1]),))
    assert CallRecord(called=at("2026-06-01 04:05Z")).lateness(heartbeat, times[2], heard) == 0


def test_a_run_that_has_started_must_end_within_the_grace():
    record = CallRecord(called=T, started=T + 20)
    assert [record.cause(MINUTE, T + after) for after in (30, 31)] == [
        None,
        Cause(Code.HEARTBEAT, "/start: 11 s > 10 s"),
    ]


def test_a_call_that_is_late_during_a_young_run_is_not_blamed_on_the_run():
    assert CallRecord(called=T, started=T + 66).cause(MINUTE, T + 71.5) == Cause(Code.HEARTBEAT, "71.5 s > 70 s")


@pytest.mark.parametrize("seed", range(5))
def test_every_comparison_in_a_cause_is_true(seed):
    rng, compared = random.Random(seed), 0
    for _case in range(500):
        heartbeat, now = Job(rng.uniform(1, 20), rng.uniform(0, 15)), T + rng.uniform(30, 60)
        called, since, started, other, gap = (T + rng.uniform(0, 30) for _time in range(5))
        runs = rng.choice([None, (), (started,), (started, other)])
        record = CallRecord(called, rng.choice([0, since]), started=started, runs=runs)
        cause = record.cause(heartbeat, now, Listening(now, rng.choice([(), ((gap, gap + 2),)])))
        if cause and len(numbers := re.findall(r"([\d.]+) s", cause.detail)) == 2:
            assert float(numbers[0]) > float(numbers[1])
            compared += 1
    assert compared > 100


@pytest.mark.parametrize(
    ("packed", "text"),
    [
        ("reported:exit 1", "el trabajo falló (exit 1)"),
        ("reported:/fail", "el trabajo falló (/fail)"),
        ("reported", "el componente se declara no disponible"),
        ("heartbeat:/start: 11 s > 10 s", "el trabajo empezó y no terminó a tiempo (/start: 11 s > 10 s)"),
        ("heartbeat:71 s > 70 s", "el latido no llegó a tiempo (71 s > 70 s)"),
    ],
)
def test_a_stored_cause_of_a_job_speaks_of_the_job(packed, text):
    assert unpack(packed).describe() == text


def test_a_run_whose_end_may_have_been_lost_is_forgotten_after_the_next_run():
    heard, now = Listening(T + 65, ((T + 2, T + 8),)), T + 65
    assert CallRecord(called=T - 1, runs=(T,)).is_pending(MINUTE, now, heard)
    record = CallRecord(called=T + 64, runs=(T,), renewed=T + 60)
    assert (record.is_pending(MINUTE, now, heard), record.cause(MINUTE, now, heard)) == (False, None)
    assert record.checked(MINUTE, now, heard, 1).dismissed == T


def replay_calls(heartbeat, since, calls):
    """Return the record after these calls, none of which may be overdue."""
    record = CallRecord(since=since)
    for call in calls:
        assert record.cause(heartbeat, call) is None
        record = record._replace(called=call, previous=record.called).visited(heartbeat, call, was_stopped=False)
    return record


@pytest.mark.parametrize(
    "expression",
    ["30 2 * * *", "0 * * * *", "* * * * *", "*/30 * * * * *", "0 4 * * MON-FRI", "0 0 1 * *", "0-2 4 * * *"],
)
@pytest.mark.parametrize("seed", range(3))
def test_each_call_counts_for_its_own_run_whether_early_or_late(expression, seed):
    rng = random.Random(seed)
    cron = Cron(expression, ZoneInfo("Europe/Madrid"))
    runs = [cron.find_next(at("2026-10-22 00:00Z"))]  # the clocks change three days later
    for _run in range(10):
        runs.append(cron.find_next(runs[-1]))
    period = min(later - earlier for earlier, later in pairwise(runs))
    for count in range(1, len(runs)):
        grace = rng.choice([2, period / 10, period, 3 * period])
        offsets = rng.choice([[-5], [-5, -0.5, 0, 1], [-5, min(grace, period - 6)], [min(grace, period - 1)]])
        heartbeat = Job(period, grace, cron=cron)
        record = replay_calls(heartbeat, runs[0] - 10, [run + rng.choice(offsets) for run in runs[:count]])
        assert record.lateness(heartbeat, runs[count] + grace) == 0


@pytest.mark.parametrize(
    ("fields", "gap", "due"),
    [
        ({"called": "02 03:59:00"}, (), "03 04:00"),
        ({"called": "02 03:58:59"}, (), "02 04:00"),  # too early: somebody ran it by hand
        ({"since": "02 03:59:30"}, (), "02 04:00"),  # adding the target is no call
        ({"started": "02 03:59:50", "called": "02 03:59:55"}, (), "03 04:00"),
        ({"started": "01 04:00:00", "called": "02 03:59:55"}, (), "02 04:00"),  # yesterday's run ends at last
        ({"called": "01 03:59:50"}, ("02 03:59:45", "02 03:59:55"), "03 04:00"),  # the suite missed the early call
        ({"called": "01 03:59:50"}, ("02 03:58:00", "02 03:59:00"), "02 04:00"),
    ],
)
def test_only_a_call_just_before_its_time_counts_as_early(fields, gap, due):
    heartbeat = Job(86_400, 600, cron=Cron("0 4 * * *"))
    record = CallRecord(**{name: at(f"2026-06-{time}Z") for name, time in fields.items()})
    gaps = (tuple(at(f"2026-06-{time}Z") for time in gap),) if gap else ()
    assert record.lateness(heartbeat, at(f"2026-06-{due}Z") + 600, Listening(math.inf, gaps)) == 0
