"""Which tasks a proof takes as its request's, and how it estimates its time."""

from collections import Counter
from itertools import count

import pytest

from celery_accounting.event import Event
from celery_proof.proof.estimate import Timing, estimate_seconds
from celery_proof.proof.model.points import CrashPoint
from celery_proof.proof.model.steps import CrashStep
from experimento.causes.trials import Trial
from experimento.journal.siblings import Siblings


def select(text, expected=""):
    """Each word is a publication: `a1` of the task named `a`, `p>a1` by a task, `a1@beat`, or `a1?`, only its receipt.

    The request has the id of `o1`. `|` marks its response, and `.` the end of the search for unexpected tasks.
    """
    times, events, marks = count(), [], {}
    for word in text.split():
        if word in "|.":
            marks[word] = len(events)
            continue
        parent, _arrow, rest = word.rpartition(">")
        task, _at, process = rest.rstrip("?").partition("@")
        kind = "received" if word.endswith("?") else "published"
        events.append(Event("1", process or "web", "1", str(next(times)), kind, task, task, parent, "", task[0], ""))
    siblings = Siblings({"x"}, {"e1"}, Counter(expected))
    found = siblings.select(events, {"o1"}, {"beat"}, answered=marks["|"], closed=marks.get(".", 0))
    return " ".join(event.task for event in found)


@pytest.mark.parametrize(
    ("text", "expected", "siblings"),
    [
        ("a1 o1 b1 b2 o2 |", "", "a1 b1 b2 o2"),
        ("o1 a1>b1 x1 e1 c1? c1@beat |", "", ""),  # a child, an ignored name, an earlier task, and a periodic one
        ("o1 a1? |", "", ""),  # the request's publisher keeps a journal, so someone else published it
        ("o1 | a1 . b1", "", "a1"),  # from a thread
        ("o1 a1 | o2 a2 .", "", "a1"),  # another client's request
        ("o1 | a1 a2 b1", "a", "a1"),  # later requests wait only for what is expected
        ("| o1? a1? a2? . b1?", "", "a1 a2"),  # no publisher keeps a journal
    ],
)
def test_a_sibling_is_told_by_when_and_by_whom_it_was_published(text, expected, siblings):
    assert select(text, expected) == siblings


def test_the_estimate_follows_the_rows_that_were_measured():
    child, worker = (CrashPoint("a", CrashStep.STARTED, trial) for trial in (Trial.CHILD_KILL, Trial.WORKER_KILL))
    points = [child] * 2 + [worker] * 10
    assert estimate_seconds(points, (), 1.0, 20.0) > 10 * 21
    assert estimate_seconds(points, [Timing(child, 4), Timing(worker, 30)], 1.0, 1.0) == 2 * 4 + 10 * 30


@pytest.mark.parametrize(
    ("timed", "untimed"), [(Trial.CHILD_KILL, Trial.TASK_ERROR), (Trial.WORKER_KILL, Trial.WEB_KILL)]
)
def test_a_kind_that_was_not_timed_is_as_much_slower_as_the_others(timed, untimed):
    done = CrashPoint("a", CrashStep.STARTED, timed)
    points = [CrashPoint("a", CrashStep.EFFECT, untimed)]
    timings = [Timing(done, 4 * estimate_seconds([done], (), 1.0, 5.0))]
    assert estimate_seconds(points, timings, 1.0, 5.0) == pytest.approx(4 * estimate_seconds(points, (), 1.0, 5.0))
