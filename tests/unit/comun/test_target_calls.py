"""The lateness of a heartbeat target, also across a restart of the suite."""

import pytest

from comun.causes import Cause, Code
from comun.config.targets import Heartbeat
from comun.store.target_calls import CallRecord

MINUTE = Heartbeat(period=60, grace=10)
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
