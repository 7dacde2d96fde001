from typing import Any

from comun.checks import Check
from comun.ids import new_id
from comun.messages import LEGS, Status
from observatorio.counters.latency import BUCKETS
from observatorio.counters.time_buckets import SECOND, WIDTH, Chunk, Count, locate_counters
from observatorio.panel import snapshot
from observatorio.panel.panel_state import build_state, describe_check, plan_panel
from observatorio.watch.targets.state import TargetState

NOW = 1_790_000_000.0


def test_loops_that_keep_failing_are_named_with_the_process_they_belong_to() -> None:
    beats = [
        {"role": "monitor", "beat": NOW - 1, "failing": {"resender": "ResponseError"}},
        {"role": "platform", "beat": NOW - 1},  # of an older version, which said nothing of its loops
        {"role": "logs", "beat": NOW - 60, "failing": {"heartbeat": "OSError"}},  # gone: no longer now
    ]
    poll = plan_panel(NOW)
    state = build_state(
        snapshot.make_empty_snapshot(poll.chunks)._replace(workers=beats),
        poll,
        now=NOW,
        target=0.99,
        broker={"ok": True},
    )
    assert state["failing"] == [{"process": "monitor", "loop": "resender", "error": "ResponseError"}]


def test_what_the_broker_refused_is_added_up_over_the_processes() -> None:
    beats = [
        {"role": "monitor", "beat": NOW - 1, "refused": {"MISCONF": 2, "OOM": 1}},
        {"role": "logs", "beat": NOW - 60, "refused": {"MISCONF": 3}},  # what it met counts after its end
        {"role": "platform", "beat": NOW - 1},
    ]
    poll = plan_panel(NOW)
    state = build_state(
        snapshot.make_empty_snapshot(poll.chunks)._replace(workers=beats),
        poll,
        now=NOW,
        target=0.99,
        broker={"ok": True},
    )
    assert state["refused"] == [{"code": "MISCONF", "commands": 5}, {"code": "OOM", "commands": 1}]


def ended(at: float, took: float) -> Check:
    """A check that said that the receptor is available."""
    start = int(at * 1e6)
    return Check(new_id(start, 1), Status.AVAILABLE, tuple(start + int(took * 1e6) * hop // 4 for hop in range(5)))


def receptor(*, last_answer: float, waiting: float | None = None) -> dict[str, Any]:
    """What the panel says of a receptor that was available, so many seconds after its last answer.

    `waiting`: how many seconds ago a check was accepted that has not ended.
    """
    poll = plan_panel(NOW)
    facts = snapshot.make_empty_snapshot(poll.chunks)
    facts = facts._replace(receptor=TargetState(Status.AVAILABLE, 7), recent=[ended(NOW - last_answer - 0.5, 0.5)])
    if waiting is not None:
        chunks = {chunk: list(counters) for chunk, counters in facts.chunks.items()}
        for chunk, places in locate_counters({int(NOW - waiting): {Count.ACCEPTED: 1}}).items():
            for place, count in places.items():
                chunks.get(chunk, {})[place] = count
        facts = facts._replace(chunks=chunks, outbox=1)
    told: dict[str, Any] = build_state(facts, poll, now=NOW, target=0.99, broker={"ok": True})["receptor"]
    return told


def test_a_receptor_that_leaves_checks_waiting_beyond_the_deadline_is_not_available_now() -> None:
    told = receptor(last_answer=41, waiting=40)
    assert (told["status"], told["since"]) == ("unanswered", NOW - 41)
    assert receptor(last_answer=4_001, waiting=4_000)["status"] == "unanswered"  # long after the chart has forgotten it


def test_a_receptor_that_answers_others_or_may_still_answer_in_time_is_what_it_said() -> None:
    assert receptor(last_answer=2, waiting=40)["status"] == "available"  # one check was lost, and will be sent again
    assert receptor(last_answer=41, waiting=29)["status"] == "available"


def test_of_a_receptor_that_nobody_asks_the_age_of_its_answer_is_told() -> None:
    told = receptor(last_answer=400)
    assert (told["status"], told["answered"]) == ("available", NOW - 400)


def test_a_late_answer_is_shown_as_late() -> None:
    assert [describe_check(ended(NOW, took))["late"] for took in (0.1, 30, 30.1)] == [False, False, True]
    assert not describe_check(Check(new_id(1_790_000_000_000_000, 1), Status.IN_FLIGHT, (1_790_000_000_000_000,)))[
        "late"
    ]


def test_a_station_tells_its_median_and_the_slow_ones() -> None:
    poll = plan_panel(NOW)
    legs = [0] * (len(LEGS) * BUCKETS)
    for bucket, count in ((10, 90), (20, 6), (30, 4)):  # of the first leg
        legs[bucket] = count
    facts = snapshot.make_empty_snapshot(poll.chunks)._replace(legs=legs)
    api, relay, *others = build_state(facts, poll, now=NOW, target=0.99, broker={"ok": True})["stations"]
    assert 0 < relay["median_ms"] < relay["p95_ms"] < relay["p99_ms"]
    for station in (api, *others):
        assert [station[rank] for rank in ("median_ms", "p95_ms", "p99_ms")] == [None] * 3


def test_how_long_the_oldest_waits_is_not_that_of_the_one_that_is_due_first() -> None:
    """What was sent again is due later, and older."""
    poll = plan_panel(NOW)
    number, slot = divmod(int(NOW - 40), SECOND.slots)
    facts = snapshot.make_empty_snapshot(poll.chunks)
    counters = list(facts.chunks[Chunk(SECOND, number)])
    counters[slot * WIDTH + Count.ACCEPTED] = 2
    facts = facts._replace(chunks={**facts.chunks, Chunk(SECOND, number): counters})

    def oldest(outbox: int, due_first: float | None) -> float | None:
        known = facts._replace(outbox=outbox, oldest=None if due_first is None else int((NOW - due_first) * 1e6))
        told: float | None = build_state(known, poll, now=NOW, target=0.99, broker={"ok": True})["outbox"]["oldest_ms"]
        return told

    assert oldest(2, 3.0) == 39_000  # the second in which it was asked ended so long ago
    assert oldest(2, 400.0) == 400_000  # older than all that the timeline holds
    assert oldest(2, None) == 39_000
    assert oldest(0, None) is None  # a count that a killed process forgot is nobody who waits


def test_how_long_messages_wait_in_a_queue_is_told_unless_the_broker_hides_it() -> None:
    poll = plan_panel(NOW)
    sent = int((NOW - 3) * 1_000_000)
    facts = snapshot.make_empty_snapshot(poll.chunks)._replace(
        depths={"platform": 2, "callcenter": 1, "monitor": 0, "logs": 4},
        queue_ages={"platform": sent, "callcenter": 0, "monitor": sent},
    )
    stations = build_state(facts, poll, now=NOW, target=0.99, broker={"ok": True})["stations"]
    ages = {station["queue"]: station["oldest_ms"] for station in stations}
    assert ages == {None: None, "platform": 3_000.0, "callcenter": 0.0, "monitor": 0.0, "logs": None}
