"""A requirement under a user's `inject` is met only if something showed the fault."""

import random
from dataclasses import replace

import pytest

from experimento.judgement.summary import summarize
from experimento.runs.events import Event, EventKind
from experimento.runs.records import Record, RequestOutcome
from experimento.runs.run_folder import Run
from experimento.stats.requirements import parse_requirement
from tests.support.made_outage import INJECTION, Service, at, simulate_load

REQUIREMENTS = ("masked>=90%", "service>=80%", "p50<1s", "failed<=200", "time_without_service<5s")


def judge(run, *texts):
    return summarize(run, [parse_requirement(text) for text in texts])


def list_verdicts(run, *texts):
    return [result["verdict"] for result in judge(run, *texts)["requirements"]]


def load(service=None, **options):
    return replace(simulate_load(service or Service(), **options), signs=[])


def test_nothing_is_met_under_a_fault_that_nothing_showed():
    summary = judge(load(), *REQUIREMENTS)

    assert {result["verdict"] for result in summary["requirements"]} == {"inconclusive"}
    assert (summary["exit"], summary["fault_signs"]) == (2, [])
    assert "confirm_url = " in summary["gaps"][0]


def test_a_process_that_ended_shows_the_fault():
    run = replace(load(), signs=[{"injection": 0, "code": "ended", "detail": "77"}])
    summary = judge(run, *REQUIREMENTS)
    assert (summary["verdict"], summary["fault_signs"]) == ("met", ["terminó el proceso 77"])


@pytest.mark.parametrize(
    ("keys", "verdict"), [(["fault.inject"], "inconclusive"), (["fault.inject", "fault.confirm_url"], "met")]
)
def test_a_stored_run_needs_signs_unless_its_file_confirmed_the_fault(keys, verdict):
    run = simulate_load(Service())
    entries = [{"key": key, "item": "crash", "value": "x"} for key in keys]
    plan = {**run.plan, "fault": {"name": "crash", "action": "command"}, "experiment_file": entries}
    assert list_verdicts(replace(run, plan=plan), "masked>=99%") == [verdict]


@pytest.mark.parametrize(
    "service",
    [
        Service(spans=((INJECTION, INJECTION + 0.1),), mode="refuse"),  # a failover that takes a moment
        Service(spans=((INJECTION, INJECTION + 1.5),), mode="pause"),
        Service(spans=((INJECTION, INJECTION + 10),), broken=0.04),
        Service(spans=((INJECTION, INJECTION + 10),), broken=0.06, usual=0.01),
    ],
)
def test_more_failed_or_hanging_requests_show_the_fault(service):
    assert list_verdicts(load(service), "masked>=80%") == ["met"]


@pytest.mark.parametrize("mode", ["refuse", "error", "pause"])
def test_an_outage_that_begins_with_the_undo_shows_no_fault(mode):
    undo = INJECTION + 10
    summary = judge(load(Service(spans=((undo, undo + 1.5),), mode=mode)), "masked>=70%")
    assert (summary["verdict"], summary["fault_signs"]) == ("inconclusive", [])


def test_the_open_requests_that_the_undo_cuts_show_no_fault():
    run = load(Service(latency=0.5))
    undo = at(INJECTION + 10)
    records = [
        record._replace(done=undo + 1, outcome=RequestOutcome.FAILED)
        if record.intended < undo < record.done
        else record
        for record in run.records
    ]
    summary = judge(replace(run, records=records), "masked>=80%")
    assert (summary["verdict"], summary["fault_signs"]) == ("inconclusive", [])


def test_the_usual_failures_of_a_service_rarely_pass_for_a_fault():
    runs = (load(Service(usual=usual), seed=seed) for usual in (0.001, 0.01, 0.05) for seed in range(30))
    assert sum(bool(judge(run, "masked>=80%")["fault_signs"]) for run in runs) <= 3


@pytest.mark.parametrize(
    ("before", "during", "is_shown"),
    [
        (lambda _number: "a", lambda _number: "b", True),  # a spare takes over
        (lambda number: "abc"[number % 3], lambda number: "bc"[number % 2], True),  # one of three replicas goes
        (lambda number: "abc"[number % 3], lambda number: "abc"[number % 3], False),
        (lambda number: random.Random(number).choice("abc"), lambda number: random.Random(number).choice("abc"), False),
        (lambda number: "miss" if number < 30 else "hit", lambda _number: "hit", False),  # a cache warms up
        (str, str, False),  # an id
        (lambda number: str(number // 50), lambda number: str(number // 50), False),  # a clock
    ],
)
def test_only_a_real_change_of_who_answers_shows_the_fault(before, during, is_shown):
    run = load()
    records = [
        record._replace(value=(before if record.intended < at(INJECTION) else during)(number))
        for number, record in enumerate(run.records)
    ]
    assert list_verdicts(replace(run, records=records), "masked>=95%") == ["met" if is_shown else "inconclusive"]


def repeat(alarms, signs=(), failing=(), false_alarms=0):
    """Return a run with an injection of 2 s every 5 s. The first request of each second fails in those of `failing`."""
    repetitions = []
    for number, has_alarm in enumerate(alarms):
        start, undo = at(5 * number + 2), at(5 * number + 4)
        seen = {"outcome": "seen", "after": start + 300_000, "at": start + 400_000}
        missed = {"outcome": "missed", "after": start + 1_000_000, "at": None}
        failure = {"start": start, "end": start + 1, "obstacle": None, **(seen if has_alarm else missed)}
        recovery = {
            "start": undo,
            "end": undo + 1,
            "outcome": "unobserved",
            "after": undo,
            "at": None,
            "obstacle": None,
        }
        repetitions.append({"wait": 0, "failure": failure, "recovery": recovery})
    observations = {
        **{"fault": "crash", "source": "url", "monitor": "m", "seed": 0, "spread": 1, "period": None, "poll": 1},
        **{"timeout": 1_000_000, "hold": 1_900_000, "planned": len(alarms), "repetitions": repetitions, "blind": 0},
        **{"false_alarms": [{"at": at(0), "cleared": None}] * false_alarms, "healthy": 3_000_000 * len(alarms)},
        **{"stopped": None, "unchecked": True},
    }
    records = []
    for tick in range(100 * 5 * len(alarms)):
        has_failed = tick // 500 in failing and tick % 500 in (200, 201, 202, 300)
        outcome = RequestOutcome.REFUSED if has_failed else RequestOutcome.ACCEPTED
        records.append(
            Record(None, at(tick / 100 + 0.001), at(tick / 100 + 0.001), at(tick / 100 + 0.003), outcome, 200)
        )
    stored = [{"injection": number, "code": "ended", "detail": "77"} for number in signs]
    return Run("crash", records, plan={"experiment": "shop", "model": "open"}, observations=observations, signs=stored)


@pytest.mark.parametrize(
    ("run", "verdict", "misses"),
    [
        (repeat([True] * 4), "met", 0),
        (repeat([False] * 4), "inconclusive", None),
        (repeat([True, False] * 2), "inconclusive", 0),  # every second `inject` may have broken nothing
        (repeat([True, False] * 2, signs=[1]), "not_met", 1),
        (repeat([True, False] * 2, failing=[1, 3]), "not_met", 2),
    ],
)
def test_only_an_injection_that_something_showed_is_a_miss(run, verdict, misses):
    summary = judge(run, "misses==0")
    assert (summary["verdict"], summary["detection"]["misses"]["count"]) == (verdict, misses)
    assert any("confirm_url" in gap for gap in summary["gaps"]) or verdict != "inconclusive"


def test_an_unseen_injection_refutes_no_detection_time():
    assert list_verdicts(repeat([False] * 20), "detection_p95<500ms") == ["inconclusive"]


def test_injections_that_broke_nothing_do_not_dilute_the_one_that_did():
    assert list_verdicts(repeat([True] * 20, failing=[0]), "masked>=99%") == ["met"]
    assert list_verdicts(repeat([True] + [False] * 19, failing=[0]), "masked>=99%") == ["inconclusive"]


def test_the_alarms_of_a_monitor_that_flaps_show_nothing():
    assert list_verdicts(repeat([True, False] * 4, false_alarms=2), "service>=99%") == ["met"]
    assert list_verdicts(repeat([True, False] * 4, false_alarms=60), "service>=99%") == ["inconclusive"]


@pytest.mark.parametrize(("is_outlived", "verdict"), [(False, "not_met"), (True, "inconclusive")])
def test_a_process_that_outlives_the_timeout_makes_no_miss(is_outlived, verdict):
    run = repeat([False] * 2, signs=[0, 1])
    for repetition in run.observations["repetitions"]:
        repetition["failure"] |= {"late": repetition["recovery"]["end"], **({"outlived": True} if is_outlived else {})}
    assert list_verdicts(replace(run), "misses==0") == [verdict]


def note(run, code, detail="", injections=(0,)):
    signs = [{"injection": number, "code": code, "detail": detail} for number in injections]
    return replace(run, signs=[*run.signs, *signs])


@pytest.mark.parametrize("code", ["closed", "closed_late"])
def test_a_port_that_closed_shows_nothing_and_gives_the_line_to_paste(code):
    summary = judge(note(load(), code, "5202"), "masked>=90%")
    assert (summary["verdict"], summary["fault_signs"]) == ("inconclusive", [])
    assert summary["gaps"][0].endswith('confirm_url = "tcp://127.0.0.1:5202"')


def test_the_port_of_a_stored_run_is_still_its_sign():
    assert judge(note(load(), "port", "5202"), "masked>=90%")["verdict"] == "met"


@pytest.mark.parametrize(("requirement", "has_alarm"), [("misses==0", False), ("detection_p50<100ms", True)])
@pytest.mark.parametrize(("code", "verdict"), [("closed", "not_met"), ("closed_late", "inconclusive")])
def test_a_port_that_closed_late_leaves_a_late_or_missed_alarm_undecided(requirement, has_alarm, code, verdict):
    run = note(repeat([has_alarm] * 8, failing=range(8)), code, "5202", range(8))
    (result,) = judge(run, requirement)["requirements"]
    assert result["verdict"] == verdict
    assert ("tcp://127.0.0.1:5202" in result["reason"]) is (verdict == "inconclusive")


def test_a_port_that_closed_late_takes_nothing_from_a_quick_alarm():
    run = note(repeat([True] * 8), "closed_late", "5202", range(8))
    assert list_verdicts(run, "detection_p50<1s", "misses==0", "masked>=90%") == ["met"] * 3


def test_a_drain_that_nothing_timed_does_not_count_as_masking():
    run = load(Service(spans=((INJECTION + 9, INJECTION + 9.1),)))
    (result,) = judge(run, "masked>=85%")["requirements"]
    assert (result["verdict"], "confirm_url = " in result["reason"]) == ("inconclusive", True)
    assert list_verdicts(note(run, "ended", "web"), "masked>=85%") == ["met"]  # it ended at once, and a cache served


@pytest.mark.parametrize(("last_working", "verdict"), [(0, "inconclusive"), (at(INJECTION + 7.9), "not_met")])
def test_a_refutation_must_hold_if_the_fault_began_as_early_as_it_can_have(last_working, verdict):
    run = note(load(Service(spans=((INJECTION + 8, INJECTION + 8.5),))), "ended", "web")
    injection = {"injected": at(INJECTION + 8), "last_working": last_working, "undoing": at(INJECTION + 10)}
    assert list_verdicts(replace(run, injections=[injection]), "masked>=90%") == [verdict]


@pytest.mark.parametrize(("last_working", "verdict"), [(0, "inconclusive"), (350_000, "met")])
def test_a_monitor_is_timed_from_when_the_component_was_last_seen_working(last_working, verdict):
    run = repeat([True] * 8, signs=range(8))
    for failure in (repetition["failure"] for repetition in run.observations["repetitions"]):
        failure |= {"end": failure["start"] + 360_000, "last_working": failure["start"] + last_working}
    assert list_verdicts(replace(run), "detection_p50<100ms") == [verdict]


def test_a_fault_that_was_held_beyond_its_length_refutes_nothing():
    run = load(Service(spans=((INJECTION + 6, INJECTION + 10),)))
    assert list_verdicts(run, "masked>=90%") == ["not_met"]
    assert judge(note(run, "held_longer"), "masked>=90%")["verdict"] == "inconclusive"


@pytest.mark.parametrize(("failing", "verdict"), [(0, "inconclusive"), (9, "met")])
def test_injections_that_followed_a_failure_which_only_a_witness_showed_earn_nothing(failing, verdict):
    timed = repeat([True] * 10, failing=[failing])
    periods = [(item["failure"]["start"], item["recovery"]["start"]) for item in timed.observations["repetitions"]]
    kinds = (EventKind.INJECTED, EventKind.UNDONE)
    events = [Event(kind, "crash", time) for period in periods for kind, time in zip(kinds, period, strict=True)]
    injections = [{"injected": start, "undoing": undo} for start, undo in periods]
    run = replace(timed, observations=None, signs=None, events=events, injections=injections)
    assert list_verdicts(run, "masked>=98%") == [verdict]


def test_each_port_that_may_be_the_components_is_offered():
    (gap,) = judge(note(note(load(), "closed", "4000"), "closed", "5202"), "masked>=90%")["gaps"]
    assert gap.endswith('confirm_url = "tcp://127.0.0.1:4000" / confirm_url = "tcp://127.0.0.1:5202"')
