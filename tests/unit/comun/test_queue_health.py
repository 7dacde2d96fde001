"""The cause of a waiting queue, for evidence that is hard to stage with real workers."""

from dataclasses import replace

import pytest

from comun.brokers.health import QueueEvidence, RunningTask, Survey, WorkerStatus, classify_queue
from comun.causes import Code
from observatorio.probes.queue_workers import WorkerRoster

IDLE = WorkerStatus("one", processed=5, active=0, queues=frozenset(["emails"]), slots=2)
HUNG = replace(IDLE, active=2, running=(RunningTask("a", "send", 900), RunningTask("b", "send", 700)))
OTHER = replace(IDLE, name="other", queues=frozenset(["reports"]))
SECOND = replace(IDLE, name="two")
BEATING = WorkerStatus("one", processed=5, active=0)
SOLO = replace(IDLE, slots=1, is_solo=True)


@pytest.mark.parametrize(
    ("workers", "redis", "facts", "code", "is_certain"),
    [
        ([IDLE], {}, {"consumers": 1}, Code.STALLED, True),
        ([IDLE], {}, {"consumers": 1, "is_still": False}, Code.BACKLOG, False),  # idle only at the surveys' instants
        ([IDLE], {}, {"consumers": 1, "was_never_empty": False}, Code.UNKNOWN, False),
        ([replace(IDLE, reserved=frozenset("x"))], {}, {"consumers": 1}, Code.UNKNOWN, False),
        ([replace(IDLE, throttle="send rate_limit 1/m")], {}, {"consumers": 1}, Code.BACKLOG, False),
        ([HUNG], {}, {"consumers": 1}, Code.POOL_STUCK, False),
        ([replace(HUNG, running=(*HUNG.running[:1], RunningTask("b", "send", 9)))], {}, {}, Code.BACKLOG, False),
        # The probe waits in one worker's prefetch window, while another has nothing to do.
        (
            [replace(HUNG, reserved=frozenset(["probe"])), replace(IDLE, name="two")],
            {},
            {"waiting_id": "probe", "was_never_empty": False},
            Code.POOL_STUCK,
            False,
        ),
        ([BEATING], {}, {"consumers": 1}, Code.STALLED, True),
        ([replace(BEATING, active=1)], {}, {"consumers": 1}, Code.UNKNOWN, False),
        ([], {}, {"consumers": 1}, Code.UNKNOWN, False),
        ([], {}, {"consumers": 1, "missing": [SOLO], "is_missing_connected": True}, Code.UNKNOWN, False),
        ([], {}, {"consumers": 1, "missing": [IDLE], "is_missing_connected": True}, Code.STALLED, False),
        ([OTHER], {"connections": 1, "paused": 0}, {}, Code.NO_CONSUMER, True),
        ([], {"connections": 0, "paused": 0}, {"moved_ago": 30}, Code.NO_CONSUMER, True),  # it left during a backlog
        ([], {"connections": 0, "paused": 0, "held": 1}, {}, Code.NO_CONSUMER, False),  # or an idle timeout cut it off
        ([], {"connections": 1, "paused": 1}, {}, Code.NO_CONSUMER, True),  # a client that once waited for a reply
        ([], {"connections": 1, "paused": 1, "subscribers": 2}, {}, Code.STALLED, True),
        ([], {"connections": 1, "paused": 1, "held": 4}, {}, Code.UNKNOWN, False),
        ([], {"connections": 0, "held": 1, "orphaned_since": 20}, {"served_ago": 40}, Code.STALLED, True),
        ([], {"connections": 0, "held": 1, "orphaned_since": 90}, {"served_ago": 40}, Code.NO_CONSUMER, False),
        ([], {}, {}, Code.UNKNOWN, False),  # a Redis that hides its clients
    ],
)
def test_the_cause_follows_from_the_evidence(workers, redis, facts, code, is_certain):
    before, after = (Survey(started, tuple(workers), **redis) for started in (0.0, 5.0))
    verdict = classify_queue(QueueEvidence("emails", before, after, length=3, **facts), limit=600)
    assert (verdict.cause.code, verdict.is_certain) == (code, is_certain)


@pytest.mark.parametrize(
    ("surveys", "stalled"),
    [
        ([([IDLE, SECOND], 2), ([SECOND], 2), ([SECOND], 2)], ["one"]),  # it fell silent beside another
        ([([IDLE], 1), ([], 1), ([], 1)], []),  # alone, the queue's own wait decides
        ([([IDLE, SECOND], 2), ([], 0), ([SECOND], 2)], []),  # both were killed, and it is still starting
        # It was killed during a survey: after its answers, and before the connections were counted.
        ([([IDLE, SECOND], 1), ([SECOND], 1), ([SECOND], 1)], []),
        ([([IDLE, SECOND], 2), ([IDLE, SECOND], 1), ([SECOND], 1), ([SECOND], 1)], []),
        ([([IDLE, SECOND], 3), ([IDLE, SECOND], 2), ([SECOND], 2), ([SECOND], 2)], []),  # beside another client
        ([([SECOND], 2), ([IDLE, SECOND], 2), ([SECOND], 2), ([SECOND], 2)], ["one"]),  # it froze soon after its start
        ([([IDLE, SECOND], None)] * 2 + [([SECOND], None)] * 2, []),  # Redis refuses to list its clients
    ],
)
def test_a_silent_worker_is_stalled_only_if_it_stayed_connected_beside_others(surveys, stalled):
    roster = WorkerRoster("emails")
    for number, (workers, connections) in enumerate(surveys):
        roster.update(Survey(100.0 * number, tuple(workers), connections), None)
    assert [worker.name for worker in roster.list_stalled(60)] == stalled
