"""The checker is proven: every damage done to a consistent past is found, with its id and hop, and nothing else is."""

from collections.abc import Callable
from dataclasses import replace

import pytest

from comun.ids import new_id
from comun.messages import Hop, Status
from experimento.reconciliation.evidence import TrimmedTotals
from experimento.reconciliation.findings import MAX_SAMPLES, Kind, Witness
from experimento.reconciliation.id_columns import IdColumns
from experimento.reconciliation.reconcile import reconcile
from tests.support.reports import SEEDS, counted, judged, named, past
from tests.support.witnesses import START, Event, World, event_line


def some_events(world: World, *hops: Hop) -> list[Event]:
    """A few lines of the log, each of a check and of another time."""
    events = {event.text[:28]: event for event in world.logs if event.hop in hops and event.owner in world.rows}
    return world.rng.sample(list(events.values()), min(len(events), world.rng.randint(1, 5)))


@pytest.mark.parametrize("count", [200, pytest.param(1_000, marks=pytest.mark.slow)])
def test_consistent_pasts_raise_no_alarm(count: int) -> None:
    for seed in range(count):
        world = World(seed, seed % 40)
        report = judged(world)
        assert report.clean, (seed, report.findings)
        if seed % 10 == 0:
            some = world.rng.sample(world.ids, len(world.ids) // 2)
            assert judged(world, some).clean
            assert judged(world, some).accepted == len(some)


def test_what_is_counted_is_what_was_made() -> None:
    world = World(5, 200)
    report = judged(world)
    status = [row.status for row in world.rows.values()]
    assert report.available == status.count(Status.AVAILABLE)
    assert report.unavailable == status.count(Status.UNAVAILABLE)
    assert report.unanswered == status.count(Status.UNANSWERED) > 0
    assert report.in_flight == len(world.outbox) > 0
    assert report.lines == {"logs.txt": len(world.logs), "call_center_status.txt": len(world.answers)}
    assert report.archived > 0
    assert report.accepted is None


@pytest.mark.parametrize("seed", SEEDS)
def test_the_lines_of_files_that_are_gone_are_archived_and_not_lost(seed: int) -> None:
    world = past(seed)
    present = judged(world)
    gone = reconcile(replace(world.evidence(), logs=None, answers=None))
    assert gone.clean
    assert gone.lines == {"logs.txt": 0, "call_center_status.txt": 0}
    assert gone.archived == present.archived + len(world.logs) + len(world.answers)


def test_of_what_left_the_ledger_only_what_is_newer_than_all_that_was_cut_is_lost() -> None:
    world = past(1)
    older, last, newer = (new_id(START + n, n) for n in range(3))
    evidence = replace(world.evidence(), cut=TrimmedTotals(up_to=last, unavailable=1, available=2, unanswered=4))
    whole = reconcile(evidence)
    assert (whole.clean, whole.cut, whole.checks) == (True, 7, len(world.ids) + 7)
    asked = reconcile(evidence, IdColumns.from_texts([older, last, newer]))
    assert (asked.cut, asked.lost_checks, asked.checks) == (2, 1, 3)
    assert [finding.ids for finding in asked.findings] == [(newer,)]


# --- logs.txt ---


@pytest.mark.parametrize("seed", SEEDS)
def test_each_line_dropped_from_the_log_is_lost_at_its_hop(seed: int) -> None:
    world = past(seed)
    dropped = [world.logs.pop(world.rng.randrange(len(world.logs))) for _ in range(world.rng.randint(1, 5))]
    report = judged(world)
    counted(report, lost=len(dropped))
    assert all(named(report, Kind.LOST, Witness.LOGS, event.hop, event.owner) for event in dropped)


@pytest.mark.parametrize("seed", SEEDS)
def test_each_line_repeated_in_the_log_is_duplicated(seed: int) -> None:
    world = past(seed)
    repeated = world.rng.choices(world.logs, k=world.rng.randint(1, 5))
    for event in repeated:
        world.logs.insert(world.rng.randrange(len(world.logs) + 1), event)
    report = judged(world)
    counted(report, duplicated=len(repeated))
    assert all(named(report, Kind.DUPLICATED, Witness.LOGS, event.hop, event.owner) for event in repeated)


def test_a_line_of_another_component_that_reads_like_one_of_ours_is_told_by_its_task() -> None:
    world = World(7, trouble=False)
    world.plain = {f"task-{n}": (event_line(Hop.REQUESTED, None, START - n), 0) for n in range(2)}
    report = judged(world)
    counted(report, lost=2)
    assert [finding.ids for finding in report.findings] == [("write_log task-1",), ("write_log task-0",)]


def test_any_other_line_is_expected_as_often_as_it_was_sent() -> None:
    world = World(7, trouble=False)
    often, once = "[x] - Otro - igual\n", "[x] - Otro - perdido\n"
    world.plain = {"task-a": (often, 0), "task-b": (often, 0), "task-c": (once, 0)}
    world.logs += [Event("", None, often)] * 4
    report = judged(world)
    counted(report, lost=1, duplicated=2)
    assert [(finding.ids, finding.detail) for finding in report.findings] == [
        (("write_log task-a", "write_log task-b"), "su línea está 2 veces de más: «[x] - Otro - igual»"),
        (("write_log task-c",), "falta su línea: «[x] - Otro - perdido»"),
    ]


def other_answer(text: str) -> str:
    yes, no = Status.AVAILABLE.text, Status.UNAVAILABLE.text
    return text.replace(no, yes) if no in text else text.replace(yes, no)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    ("hops", "change"),
    [
        ((Hop.RECEIVED,), other_answer),  # the line still has a template, of the other status
        (tuple(Hop), lambda text: text.replace("o", "0", 1)),  # a component or a message of nobody
        (tuple(Hop), lambda text: text[:31] + "basura\n"),  # another length
        ((Hop.RELAYED,), lambda text: text[:31] + Hop.RETURNED.component + " - " + Hop.RETURNED.message() + "\n"),
    ],
)
def test_each_line_that_keeps_its_time_but_says_something_else_is_altered(
    seed: int, hops: tuple[Hop, ...], change: Callable[[str], str]
) -> None:
    world = past(seed)
    changed = some_events(world, *hops)
    for event in changed:
        world.logs[world.logs.index(event)] = event._replace(text=change(event.text))
    report = judged(world)
    counted(report, **{"altered": len(changed)} if changed else {})
    assert all(named(report, Kind.ALTERED, Witness.LOGS, event.hop, event.owner) for event in changed)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(
    "time",
    [
        "2026-01-02 03:04:05.{:06d}",  # sound, but nobody's
        "2026-01-02 03:04:65.{:06d}",  # no such second
        "2026-01-02 03-04-05.{:06d}",  # no time at all
    ],
)
def test_each_line_with_another_time_is_lost_and_unexpected(seed: int, time: str) -> None:
    world = past(seed)
    changed = some_events(world, *Hop)
    for number, event in enumerate(changed):
        text = f"[{time.format(number)}{event.text[27:]}"
        world.logs[world.logs.index(event)] = event._replace(text=text)
    report = judged(world)
    counted(report, lost=len(changed), unexpected=len(changed))
    assert all(named(report, Kind.LOST, Witness.LOGS, event.hop, event.owner) for event in changed)


@pytest.mark.parametrize("seed", SEEDS)
def test_each_foreign_line_is_unexpected_and_shown_with_its_number(seed: int) -> None:
    world = past(seed)
    for _ in range(world.rng.randint(1, 5)):
        world.logs.insert(world.rng.randrange(len(world.logs) + 1), Event("", None, "¿qué hace esto aquí?\n"))
    numbers = [number for number, event in enumerate(world.logs, 1) if event.owner == ""]
    report = judged(world)
    counted(report, unexpected=len(numbers))
    assert all(any(f"línea {number}," in finding.detail for finding in report.findings) for number in numbers)


def test_of_a_long_line_of_nobody_the_beginning_is_shown() -> None:
    world = World(7, trouble=False)
    world.logs.insert(0, Event("", None, "x" * 500 + "\n"))
    assert [finding.detail for finding in judged(world).findings] == [f"línea 1, de nadie: «{'x' * 120}»"]


# --- call_center_status.txt ---


@pytest.mark.parametrize("seed", SEEDS)
def test_each_answer_dropped_is_lost_among_the_equal_ones_beside_it(seed: int) -> None:
    world = past(seed)
    dropped = [world.answers.pop(world.rng.randrange(len(world.answers))) for _ in range(world.rng.randint(1, 5))]
    report = judged(world)
    counted(report, lost=len(dropped))
    assert all(named(report, Kind.LOST, Witness.ANSWERS, Hop.RECEIVED, owner) for owner, _ in dropped)
    candidates = {owner for finding in report.findings for owner in finding.ids}
    texts = {text for _, text in dropped}
    assert {Status(world.rows[owner].status or 0).text for owner in candidates} == texts


@pytest.mark.parametrize("seed", SEEDS)
def test_each_answer_repeated_is_duplicated(seed: int) -> None:
    world = past(seed)
    repeated = world.rng.sample(world.answers, world.rng.randint(1, 5))
    world.answers = [answer for one in world.answers for answer in [one] * (1 + (one in repeated))]
    report = judged(world)
    counted(report, duplicated=len(repeated))
    assert all(named(report, Kind.DUPLICATED, Witness.ANSWERS, Hop.RECEIVED, owner) for owner, _ in repeated)


@pytest.mark.parametrize("seed", SEEDS)
@pytest.mark.parametrize(("change", "most"), [(other_answer, 2), (lambda text: text[1:], 5)])
def test_each_answer_altered_is_named(seed: int, change: Callable[[str], str], most: int) -> None:
    world = past(seed)
    changed = world.rng.sample(range(len(world.answers)), world.rng.randint(1, most))
    for index in changed:
        owner, text = world.answers[index]
        world.answers[index] = owner, change(text)
    report = judged(world)
    counted(report, altered=len(changed))
    assert sorted(finding.ids for finding in report.findings) == sorted((world.answers[i][0],) for i in changed)


def test_each_answer_of_a_file_that_was_rewritten_is_named_with_its_line() -> None:
    world = World(4, 410, trouble=False)
    world.answers = [(owner, other_answer(text)) for owner, text in world.answers]
    report = judged(world)
    counted(report, altered=len(world.answers))
    assert [finding.ids for finding in report.findings] == [(owner,) for owner, _ in world.answers[:MAX_SAMPLES]]
    assert all(f"línea {number}: " in finding.detail for number, finding in enumerate(report.findings, 1))


@pytest.mark.parametrize("seed", SEEDS)
def test_an_answer_of_nobody_is_unexpected(seed: int) -> None:
    world = past(seed)
    world.answers.insert(world.rng.randrange(len(world.answers) + 1), ("", "Quizás"))
    counted(judged(world), unexpected=1)
