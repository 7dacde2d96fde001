"""How a request of any Celery application ends, by what its journals, the broker and a witness say."""

import json
from collections.abc import Mapping
from itertools import count
from typing import Any

import pytest

from celery_accounting.event import VERSION, Event
from experimento.account.accounting import build_account, confirm_losses
from experimento.account.brokers.snapshot import _parse_task_ids
from experimento.account.graph import build_task_graph
from experimento.account.outcomes import BrokerSnapshot, Ending, Outcome, Reason
from experimento.journal.gaps import Gap
from experimento.journal.tasks import Stage, Task
from experimento.reports import account

ALIVE, DEAD = "812.a", "813.b"
Seen = tuple[str, str, dict[str, str]]  # kind, task, and what else the event says


def made(*seen: Seen) -> dict[str, Task]:
    """Return the tasks after these events; `b` is sent by `a`, and both belong to `a`."""
    tasks: dict[str, Task] = {}
    for number, (kind, name, said) in zip(count(1), seen, strict=False):
        columns = {
            "process": DEAD,
            "request": "a",
            "root": "a",
            "parent": "a" if name == "b" else "",
            "name": f"do_{name}",
        }
        detail = "queue" if kind in ("published", "received") else ""
        values: dict[str, Any] = {"detail": detail, **columns, **said}
        event = Event(version=VERSION, number=str(number), time=str(number), kind=kind, task=name, **values)
        tasks.setdefault(name, Task()).note(event, "host", f"host/{event.process}")
    return tasks


def on(text: str, **said: str) -> list[Seen]:
    """Read `a: published received, b: started` as events."""
    return [
        (kind, name, said) for part in text.split(", ") for name, kinds in [part.split(": ")] for kind in kinds.split()
    ]


WHOLE = "published received started finished"


def ending(
    tasks: Mapping[str, Task],
    held: BrokerSnapshot | None = None,
    gaps: tuple[Gap, ...] = (),
    effects: Mapping[str, int] | None = None,
) -> Ending:
    found = build_account(
        tasks, held or BrokerSnapshot(), gaps, lives=lambda task: ALIVE in task.process, effects=effects
    )
    assert list(found.endings) == ["a"]
    return found.endings["a"]


@pytest.mark.parametrize(
    ("text", "fate", "cause", "task"),
    [
        (f"a: {WHOLE}", Outcome.DONE, Stage.FINISHED, "a"),
        (f"a: {WHOLE}, b: {WHOLE}", Outcome.DONE, Stage.FINISHED, "a"),
        (f"a: {WHOLE}, b: published", Outcome.LOST, Stage.HANDED_OVER, "b"),
        (f"a: {WHOLE}, b: published received", Outcome.LOST, Stage.DROPPED, "b"),
        (f"a: {WHOLE}, b: published received started", Outcome.LOST, Stage.BROKEN_OFF, "b"),
        # Its worker was killed after it had sent the next one: what was seen later proves what was not written.
        (f"a: published received started, b: {WHOLE}", Outcome.DONE, Stage.FINISHED, "a"),
        (f"a: {WHOLE}, b: received started finished", Outcome.DONE, Stage.FINISHED, "a"),  # its publisher was killed
        (f"a: {WHOLE}, b: published received started failed", Outcome.FAILED, Stage.FAILED, "b"),
        (f"a: {WHOLE}, b: published received revoked", Outcome.FAILED, Stage.FAILED, "b"),
        (
            "a: published received started published retried received started finished",
            Outcome.DONE,
            Stage.FINISHED,
            "a",
        ),
        ("a: published received started published retried", Outcome.LOST, Stage.HANDED_OVER, "a"),
        ("a: published received started published retried received started", Outcome.LOST, Stage.BROKEN_OFF, "a"),
        # Redelivered after a kill: the first run ended without a word, the second one well.
        ("a: published received started received started finished", Outcome.STARTED_TWICE, Reason.REPEATED, "a"),
        (f"a: {WHOLE}, b: published failed, b: received started finished", Outcome.DONE, Stage.FINISHED, "a"),
    ],
)
def test_a_request_ends_in_one_way(text: str, fate: Outcome, cause: Stage | Reason, task: str) -> None:
    assert ending(made(*on(text))) == Ending(fate, cause, task)


@pytest.mark.parametrize(
    ("text", "fate", "cause", "task"),
    [
        ("a: published received started finished", Outcome.DONE, Stage.FINISHED, "a"),
        ("a: published received started failed", Outcome.FAILED, Stage.FAILED, "a"),
        ("a: published received started", Outcome.LOST, Stage.BROKEN_OFF, "a"),
        ("a: published", Outcome.LOST, Stage.HANDED_OVER, "a"),
        (f"b: {WHOLE}, a: {WHOLE}", Outcome.DONE, Stage.FINISHED, "a"),  # by a chain, whose last task has the id
        ("b: published received started failed", Outcome.FAILED, Stage.FAILED, "b"),  # by one that did not get there
    ],
)
def test_a_task_that_was_replaced_ends_as_what_took_its_place(
    text: str, fate: Outcome, cause: Stage | Reason, task: str
) -> None:
    replaced = [*on("a: published received started"), *on("a: finished", detail="replaced")]
    assert ending(made(*replaced, *on(text, parent="a"))) == Ending(fate, cause, task)


def test_what_a_living_process_has_is_under_way() -> None:
    tasks = made(*on("a: published received started", process=ALIVE))
    assert ending(tasks) == Ending(Outcome.UNDER_WAY, Stage.RUNNING, "a")


@pytest.mark.parametrize("stage", [Stage.QUEUED, Stage.TAKEN])
def test_what_the_broker_has_is_under_way_before_anything_is_lost(stage: Stage) -> None:
    tasks = made(*on(f"a: {WHOLE}, b: published received started, c: published"))
    assert ending(tasks, BrokerSnapshot({"b": stage})) == Ending(Outcome.UNDER_WAY, stage, "b")


def test_nothing_is_lost_while_the_message_of_a_task_that_ended_comes_again() -> None:
    tasks = made(*on(f"a: {WHOLE}, b: published received started"))
    assert ending(tasks).fate is Outcome.LOST
    assert ending(tasks, BrokerSnapshot({"a": Stage.TAKEN})) == Ending(Outcome.UNDER_WAY, Stage.TAKEN, "a")


def test_a_request_that_is_done_stays_done_while_a_message_of_it_comes_again() -> None:
    tasks = made(*on(f"a: {WHOLE}"))
    assert ending(tasks, BrokerSnapshot({"a": Stage.TAKEN})).fate is Outcome.DONE


@pytest.mark.parametrize(
    ("effects", "fate", "cause"),
    [
        ({"a": 1}, Outcome.DONE, Stage.FINISHED),  # the run had its effect, and was killed before it could say so
        ({"b": 1}, Outcome.DONE, Stage.FINISHED),  # named by its task
        ({"a": 2}, Outcome.EFFECT_TWICE, Reason.EFFECTS),
        ({"a": 1, "b": 1}, Outcome.EFFECT_TWICE, Reason.EFFECTS),
        ({}, Outcome.LOST, Stage.BROKEN_OFF),
    ],
)
def test_whether_the_last_run_had_its_effect_only_a_witness_knows(
    effects: dict[str, int], fate: Outcome, cause: Stage | Reason
) -> None:
    found = ending(made(*on(f"a: {WHOLE}, b: published received started")), effects=effects)
    assert (found.fate, found.cause) == (fate, cause)


def test_a_request_without_an_effect_is_lost_where_it_did_not_go_on_as_the_others_did() -> None:
    others = {f"{name}{n}": task for n in range(20) for name, task in made(*on(f"a: {WHOLE}, b: {WHOLE}")).items()}
    for name, task in others.items():
        task.request, task.parent = f"a{name[1:]}", f"a{name[1:]}" if name[0] == "b" else ""
    silent = made(*on(f"a: {WHOLE}"))
    found = build_account(
        others | silent, BrokerSnapshot(), (), lives=lambda _task: False, effects={f"a{n}": 1 for n in range(20)}
    )
    assert found.of(Outcome.LOST) == {"a": Ending(Outcome.LOST, Reason.NO_EFFECT, "a", missing="do_b")}
    assert len(found.of(Outcome.DONE)) == 20


def test_a_request_without_an_effect_is_placed_at_the_last_of_its_ends() -> None:
    tasks = made(*on(f"a: {WHOLE}, d: {WHOLE}, b: {WHOLE}, c: {WHOLE}"))  # a chord: b and c, and d after c
    for name, parent in (("b", "a"), ("c", "a"), ("d", "c")):
        tasks[name].request, tasks[name].parent = "a", parent
    assert ending(tasks, effects={}) == Ending(Outcome.LOST, Reason.NO_EFFECT, "d")


def test_in_a_chord_nothing_is_missing_that_another_task_of_the_request_has_sent() -> None:
    tasks: dict[str, Task] = {}
    for request in range(20):  # c ends last and sends d; in the first request b does
        for name, parent in (("a", ""), ("b", "a"), ("c", "a"), ("d", "c" if request else "b")):
            task = tasks[f"{name}{request}"] = made(*on(f"{name}: {WHOLE}"))[name]
            task.request, task.parent = f"a{request}", parent and f"{parent}{request}"
    effects = {f"a{request}": 1 for request in range(1, 20)}
    found = build_account(tasks, BrokerSnapshot(), (), lives=lambda _: True, effects=effects)
    assert found.of(Outcome.LOST) == {"a0": Ending(Outcome.LOST, Reason.NO_EFFECT, "d0")}


def test_what_a_missing_line_could_tell_is_not_called_lost() -> None:
    tasks = made(*on(f"a: {WHOLE}, b: published"))
    later, earlier = tasks["b"].at + 1, tasks["b"].at - 1
    assert ending(tasks, gaps=(Gap("host", 7, 7, later),)).fate is Outcome.INCOMPLETE
    assert ending(tasks, gaps=(Gap("host", 7, 7, earlier),)).fate is Outcome.LOST
    assert ending(tasks, gaps=(Gap("another", 7, 7, earlier),)).fate is Outcome.INCOMPLETE  # its clock may be off


def test_past_a_hard_time_limit_the_limit_is_the_reason_and_not_how_the_process_ended() -> None:
    tasks = made(
        *on("a: published received started"), *on("a: failed", detail="Limit"), *on("a: failed", detail="Exit")
    )
    assert tasks["a"].why == "Limit"


def test_a_queue_has_the_name_that_its_publisher_knows() -> None:
    """A worker knows the routing key only. Whose event is read first depends on the names of their hosts."""
    events = [*on("a: received", detail="order.new"), *on("a: published", detail="orders")]
    assert made(*events)["a"].queue == made(*events[::-1])["a"].queue == "orders"


def test_a_queue_that_somebody_without_a_journal_reads_loses_nothing_for_certain() -> None:
    tasks = made(*on(f"a: {WHOLE}")) | made(*on("b: published", detail="elsewhere"))
    assert ending(tasks) == Ending(Outcome.INCOMPLETE, Reason.NO_JOURNAL, "b")


@pytest.mark.parametrize(
    ("waiting", "fate", "cause"),
    [
        (0, Outcome.LOST, Stage.HANDED_OVER),
        (1, Outcome.INCOMPLETE, Reason.SOME_WAIT),
        (2, Outcome.UNDER_WAY, Stage.QUEUED),
    ],
)
def test_a_broker_that_only_counts_says_how_many_wait(waiting: int, fate: Outcome, cause: Stage | Reason) -> None:
    tasks = made(*on(f"a: {WHOLE}, b: published, c: published"))
    found = ending(tasks, BrokerSnapshot(counts={"queue": waiting}))
    assert (found.fate, found.cause) == (fate, cause)


@pytest.mark.parametrize(
    ("dropped", "limit", "more", "expected"),
    [
        (60.0, "1970-01-01T00:00:59+00:00", "", (Outcome.INCOMPLETE, Reason.EXPIRED)),
        (60.0, "1970-01-01T00:00:59", "", (Outcome.INCOMPLETE, Reason.EXPIRED)),  # UTC, as Celery counts
        (60.0, "1970-01-01T00:00:59+00:00", " received", (Outcome.LOST, Stage.DROPPED)),
        (60.0, "1970-01-01T00:01:01+00:00", "", (Outcome.LOST, Stage.HANDED_OVER)),
        (0.0, "1970-01-01T00:00:59+00:00", "", (Outcome.LOST, Stage.HANDED_OVER)),  # a Redis drops nothing
    ],
)
def test_what_expired_may_have_been_dropped_by_a_broker_that_does_not_say_so(
    dropped: float, limit: str, more: str, expected: tuple[Outcome, Reason | Stage]
) -> None:
    tasks = made(*on(f"a: published{more}"), *on("a: expires", detail=limit), *on("c: received"))
    found = ending(tasks, BrokerSnapshot(dropped=dropped))
    assert (found.fate, found.cause) == expected


def test_an_accepted_request_that_no_journal_knows_is_lost_before_its_first_message() -> None:
    tasks = made(*on(f"a: {WHOLE}, b: {WHOLE}"))
    found = build_account(tasks, BrokerSnapshot(), (), lives=lambda _task: False, accepted=["b", "unknown"])
    assert {request: each.fate for request, each in found.endings.items()} == {
        "a": Outcome.DONE,
        "unknown": Outcome.LOST,
    }


def test_an_accepted_request_that_only_the_broker_knows_waits_there() -> None:
    held = BrokerSnapshot({"unknown": Stage.QUEUED})
    found = build_account(made(*on(f"a: {WHOLE}")), held, (), lives=lambda _task: False, accepted=["unknown"])
    assert account.group_problems(found) == [(Outcome.UNDER_WAY, [("espera en una cola", ["unknown"])])]


def test_a_task_without_our_header_belongs_to_who_published_it() -> None:
    tasks = made(*on(f"a: {WHOLE}")) | made(*on(f"b: {WHOLE}", request=""))
    assert ending(tasks).fate is Outcome.DONE


def test_what_seems_lost_for_a_moment_only_is_under_way() -> None:
    tasks = made(*on("a: published received"), *on("c: published received", request="c"))
    found = confirm_losses(build_account(tasks, BrokerSnapshot(), (), lives=lambda _task: False), {"a"})
    assert {request: ending.fate for request, ending in found.endings.items()} == {
        "a": Outcome.LOST,
        "c": Outcome.UNDER_WAY,
    }


@pytest.mark.parametrize(("until", "fate"), [(3, Outcome.LOST), (9_000_000_000_000, Outcome.INCOMPLETE)])
def test_what_has_no_effect_may_have_gone_on_in_lines_that_are_missing(until: int, fate: Outcome) -> None:
    tasks = made(*on(f"a: {WHOLE}"))
    found = ending(tasks, gaps=(Gap("host", 7, 7, until),), effects={})
    assert (found.fate, found.cause) == (fate, Reason.NO_EFFECT)


def test_a_hop_loses_only_what_is_known_to_be_lost() -> None:
    tasks = made(*on(f"a: {WHOLE}")) | made(*on("b: published", detail="elsewhere"))
    found = build_account(tasks, BrokerSnapshot(), (), lives=lambda _: False)
    assert found.endings["a"].fate is Outcome.INCOMPLETE
    assert sum(hop.vanished.total() for hop in build_task_graph(found).hops) == 0


def test_a_message_of_either_protocol_belongs_to_its_task() -> None:
    new = {"headers": {"id": "new"}, "properties": {"correlation_id": "x"}}
    old = {"headers": {}, "properties": {"correlation_id": "old"}}
    assert list(_parse_task_ids(map(json.dumps, (new, old, [old, "", "celery"], {"headers": {}}, 7)))) == [
        "new",
        "old",
        "old",
    ]
