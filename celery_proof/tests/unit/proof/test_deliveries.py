"""The state of each message of a task, whatever events are missing or repeated."""

import pytest

from celery_accounting.event import Event
from celery_proof.proof.observe.probe import has_queued_retry
from experimento.journal.deliveries import Deliveries


def follow(*lines):
    """Each line is `PROCESS KIND` of one task. Return the state of each of its deliveries."""
    events = [
        Event("1", process, "1", str(time), kind, "task", "request", "", "", "name", "")
        for time, (process, kind) in enumerate(map(str.split, lines))
    ]
    return " ".join(delivery.state.value for delivery in Deliveries(events))


FIRST = ("web published", "main received", "child started")


@pytest.mark.parametrize(
    ("lines", "states"),
    [
        (FIRST[:1], "queued"),
        (FIRST[:2], "reserved"),
        (FIRST, "running"),
        ((*FIRST, "child finished"), "ended"),
        (("main received", "child started", "child finished", "web published"), "ended"),  # a late publisher's line
        ((*FIRST, "child failed", "child failed", "main failed"), "ended"),  # one failure, reported three times
        ((*FIRST, "main failed"), "ended"),  # the pool process died
        ((*FIRST, "main rejected", "main received", "other started"), "ended running"),
        ((*FIRST, "child published", "main received", "other started", "child retried"), "ended running"),
        ((*FIRST, "main2 received", "child2 started", "child2 finished"), "running ended"),  # the first worker died
        ((*FIRST[:2], "main2 received", "child2 started"), "reserved running"),
        ((*FIRST, "main received", "main revoked"), "running ended"),
    ],
)
def test_each_event_goes_to_its_delivery(lines, states):
    assert follow(*lines) == states


@pytest.mark.parametrize(
    ("kinds", "is_queued"),
    [
        ("received started published retried", True),
        ("received started published retried received", False),
        ("received started received published retried", False),  # the worker wrote its line first
        ("received started retried", False),
    ],
)
def test_a_retry_is_queued_until_its_own_receipt(kinds, is_queued):
    events = [Event("1", "p", "1", "0", kind, "id", "", "id", "", "task", "") for kind in kinds.split()]
    assert has_queued_retry(events) == is_queued


def test_a_parent_that_records_its_publication_late_queues_no_retry():
    kinds = ["received", "started", "published", "finished"]
    assert not has_queued_retry(Event("1", "p", "1", "0", kind, "id", "", "parent", "", "task", "") for kind in kinds)
