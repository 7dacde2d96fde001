"""The events of a container whose clock differs fall on the right side of a crash."""

from pathlib import Path

import pytest

from celery_accounting.event import compose, parse
from celery_proof.proof.observe.clocks import ClockAligner
from experimento.journal.tail import JournalEntry
from experimento.journal.tasks import SECOND


@pytest.mark.parametrize("skew", [-3 * SECOND, -20_000, 0, 20_000, 3 * SECOND])
def test_events_keep_their_order_and_their_side_of_a_mark(skew):
    now = 100 * SECOND
    clocks = ClockAligner(lambda: now)

    def read(*times):
        lines = (compose("1.5-7-ab", 1, time + skew, "started", "t", "r", "", "", "n", "") for time in times)
        entries = [JournalEntry(Path(), "container", parse(line.decode().rstrip("\n"))) for line in lines]
        return [int(entry.event.time) for entry in clocks.align(entries)]

    now += 10_000
    before, crash = read(now - 900, now - 800), clocks.mark()
    now += 10_000
    after = read(now - 900, now - 800)
    assert before[0] < before[1] < crash < after[0] < after[1]
    assert skew or after == [now - 900, now - 800]
