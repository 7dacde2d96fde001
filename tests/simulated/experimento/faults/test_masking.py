"""Masking on synthetic runs of 50 requests a second, whose failures are known. Times in the tables are seconds."""

import json
import random
import re
from dataclasses import replace
from functools import partial
from math import comb

import numpy as np
import pytest
from click.testing import CliRunner

from comun.messages import Status
from experimento.cli.report import command as report_command
from experimento.faults.live_requests import LiveRequests
from experimento.faults.report import document as report
from experimento.faults.report.fault_run import FaultRun
from experimento.faults.report.outcome import measure_result
from experimento.faults.report.verdict_text import list_detection_lines
from experimento.judgement.added_answers import compare_answers
from experimento.judgement.measures import measure_run
from experimento.reports.detection import list_measured_rows
from experimento.runs import records
from experimento.runs.events import Event, EventKind
from experimento.stats.intervals import ShareSample, rise_p_value
from tests.simulated.experimento.judgement.test_summary import judged
from tests.support.made_run import START, make_run, reconcile, write_run
from tests.support.suite_faults import FAULTS

RATE, CYCLE = 50, 20  # requests a second; seconds from one repetition to the next


def at(seconds):
    return START + round(seconds * 1e6)


def load(seconds, fails):
    """Return a run without reconciliation in which a request fails if `fails` holds for its time."""
    run = make_run(seconds * RATE, gap=1_000_000 // RATE, fails=lambda number: fails(number / RATE), experiment="shop")
    return replace(run, reconciliation=None, trails={})


def sighting(start, end, reported):
    seen = None if reported is None else at(reported)
    outcome = "unobserved" if seen is None else "seen"
    return {"start": at(start), "end": at(end), "outcome": outcome, "after": at(end), "at": seen, "obstacle": None}


def repeated(fails, *, injected=1, undo=(6, 6), up=8, hold=5, times=3):
    """Return a run whose faults begin at second 1 of each cycle. `fails` takes the cycle and the time within it."""
    repetitions = [
        {
            "wait": 0,
            "failure": sighting(start + 1, start + injected, start + injected + 0.1),
            "recovery": sighting(start + undo[0], start + undo[1], up and start + up),
        }
        for start in range(0, times * CYCLE, CYCLE)
    ]
    observations = {
        "fault": "crash", "source": "log", "monitor": "log", "seed": 0, "spread": 1, "period": 1, "timeout": 10**7,
        "poll": 1, "planned": times, "repetitions": repetitions, "false_alarms": [], "healthy": 1, "blind": 0,
        "stopped": None, **({} if hold is None else {"hold": hold * 1_000_000}),
    }  # fmt: skip
    return replace(load(times * CYCLE, lambda time: fails(*divmod(time, CYCLE))), observations=observations)


def single(fails, *, injected=1, undoing=11, seconds=30, is_old=False):
    events = [Event(EventKind.INJECTED, "crash", at(1)), Event(EventKind.UNDONE, "crash", at(undoing))]
    injections = [] if is_old else [{"injected": at(injected), "undoing": at(undoing)}]
    return replace(load(seconds, fails), events=events, injections=injections)


def never(*_time):
    return False


def between(first, last):
    return lambda *time: first <= time[-1] < last


REPEATED, SINGLE = partial(partial, repeated), partial(partial, single)  # defer making a run until its test
CASES = {  # what makes the run, the target, the verdict, and the seconds of served and of counted requests
    "failover": (REPEATED(never), 99, "met", 21, 21),
    "a cache outlasts part of the fault": (REPEATED(between(2.5, 8)), 99, "not_met", 4.5, 21),
    "the monitor says up early": (REPEATED(between(2.5, 12), up=6.1), 50, "not_met", 4.5, 33),
    "the monitor says up late": (REPEATED(between(1, 6), up=19), 50, "not_met", 0, 15),
    "the monitor shows no recovery": (REPEATED(between(2.5, 9), up=None), 50, "not_met", 4.5, 24),
    "a slow undo": (REPEATED(between(1, 6.5), undo=(6, 18), up=18), 50, "not_met", 0, 16.5),
    "a slow injection": (REPEATED(between(11, 16), injected=11, undo=(16, 16), up=16), 90, "not_met", 0, 15),
    "a slow injection may have begun early": (
        REPEATED(between(11, 16), injected=11, undo=(16, 16), up=16),
        50,
        "inconclusive",
        0,
        15,
    ),
    "a slow injection with failover": (REPEATED(never, injected=11, undo=(16, 16), up=16), 99, "met", 15, 15),
    "failures during the injection": (
        partial(repeated, between(2, 4), injected=4, undo=(9, 9), up=9),
        90,
        "not_met",
        15,
        21,
    ),
    "a supervisor repairs it": (REPEATED(between(1, 1.5), up=1.5), 80, "not_met", 0, 1.5),
    "failures between the faults": (REPEATED(between(13, 16)), 99, "not_met", 21, 30),
    "usual failures": (REPEATED(lambda _cycle, time: time in (13, 15, 17)), 99.5, "inconclusive", 21, 21.18),
    "one unmasked repetition": (
        partial(repeated, lambda cycle, time: cycle == 1 and 1 <= time < 8),
        90,
        "not_met",
        14,
        21,
    ),
    "an older run with a cache": (
        partial(repeated, between(2.5, 4), undo=(1.1, 1.1), up=4, hold=None),
        99,
        "not_met",
        4.5,
        9,
    ),
    "an older run without a hold": (
        partial(repeated, never, undo=(1.1, 1.1), up=4, hold=None),
        99,
        "inconclusive",
        9,
        9,
    ),
    "an older run with long faults": (REPEATED(never, hold=None), 99, "met", 21, 21),
    "too few requests": (REPEATED(never, times=1), 99.9, "inconclusive", 7, 7),
    "single: failover": (SINGLE(never), 99, "met", 10, 10),
    "single: failures before it": (SINGLE(between(0, 0.9)), 99, "met", 10, 10),
    "single: a slow start": (SINGLE(between(10.5, 15)), 90, "not_met", 9.5, 14),
    "single: no recovery": (SINGLE(between(10.5, 30)), 90, "not_met", 9.5, 29),
    "single: a slow injection": (SINGLE(between(9, 11), injected=9), 90, "not_met", 0, 2),
    "single: an older slow injection": (SINGLE(between(10.9, 11), is_old=True), 50, "inconclusive", 9.9, 10),
    "single: instantaneous": (SINGLE(never, undoing=1), 90, "met", 5, 5),
    "single: the load ends first": (SINGLE(never, seconds=10), 90, "inconclusive", 9, 9),
    "single: every third request": (
        partial(single, lambda t: 1 <= t < 16 and round(t * RATE) % 3 == 0),
        90,
        "not_met",
        10,
        15,
    ),
}


@pytest.mark.parametrize(("make", "target", "verdict", "good", "total"), CASES.values(), ids=CASES)
def test_the_requests_that_count_for_masking(make, target, verdict, good, total):
    summary = judged(make(), f"masked>={target}%")
    (item,), masked = summary["requirements"], summary["masked"]
    assert item["verdict"] == summary["verdict"] == verdict, item["reason"]
    assert (masked["good"], masked["total"]) == pytest.approx((good * RATE, total * RATE), abs=2)
    assert item["observed"] == masked["ratio"]


def test_a_request_that_was_in_flight_at_the_injection_and_failed_counts():
    run = single(lambda time: time == 0.5)
    run.records[RATE // 2] = run.records[RATE // 2]._replace(done=at(3))
    masked = judged(run, "masked>=99%")["masked"]
    assert (masked["total"] - masked["good"], masked["stray"]) == (1, 0)


def live(run, folder, requirement):
    return LiveRequests(write_run(replace(run, plan={"requirements": [requirement]}), folder / "run"))


@pytest.mark.parametrize(
    ("requirement", "fails", "progress", "has_failed"),
    [
        ("masked>=99%", between(2.5, 8), 3 / 72, True),
        ("masked>=90%", between(2.5, 8), 3 / 72, False),  # 69 flawless repetitions would make up for it
        ("masked>=90%", between(2.5, 8), 3 / 6, True),
        ("masked>=99%", never, 1, False),
        ("service>=99%", lambda _cycle, time: round(time * RATE) % 4 == 0, 3 / 20, True),
        ("p99<100us", never, 3 / 20, True),
    ],
)
def test_a_run_stops_only_if_no_ending_can_save_it(tmp_path, requirement, fails, progress, has_failed):
    run = repeated(fails)
    assert live(run, tmp_path, requirement).has_failed(run.observations, progress) == has_failed


@pytest.mark.parametrize(
    ("fails", "since", "is_serving"),
    [
        (between(1, 8), 6, True),
        (between(1, 20), 6, False),
        (lambda _cycle, time: round(time * RATE) % 10 == 0, 6, True),  # as often as before the fault
        (never, 21, None),
    ],
)
def test_the_service_is_back_when_it_fails_no_more_than_before(tmp_path, fails, since, is_serving):
    run = repeated(fails, times=1)
    requests = live(run, tmp_path, "misses==0")
    with (tmp_path / "run" / records.RECORDS).open("a") as file:
        file.write('{"id": nu')  # the load is writing this line
    assert requests.is_serving(run.observations, at(since)) is is_serving


def play(run, *texts):
    run = replace(run, plan={**run.plan, "requirements": list(texts or ["masked>=99%"])})
    fault = FAULTS[run.events[0].name]
    injected, undone = (event.at for event in run.events)
    return FaultRun(fault, run, measure_result(fault, run, injected, undone, unknown=None, steady=True))


def answered(*, usual=0.9, during=None, seed=1, fault="receptor-down", size=3_000, rate=100, span=(10, 15), **plan):
    """Return a run of the suite with a fault from second 10 to 15. In `span`, the availability is `during`."""
    run = make_run(size, seed=seed, gap=1_000_000 // rate, available=usual, **plan)
    rng = random.Random(seed)
    trails = dict(run.trails)
    for record in run.records:
        if during is not None and at(span[0]) <= record.intended < at(span[1]):
            trails[record.id] = trails[record.id]._replace(status=Status(rng.random() < during))
    events = [Event(EventKind.INJECTED, fault, at(10)), Event(EventKind.UNDONE, fault, at(15))]
    injection = {"injected": at(10), "undoing": at(15)}
    return replace(run, trails=trails, reconciliation=reconcile(trails), events=events, injections=[injection])


SHORT = {"rate": 30, "size": 900}
EDITED = {"edited_files": ["receptor_de_callcenter/tasks.py"]}


@pytest.mark.parametrize("size", [240, 317, 1_000, 2_345])
def test_a_constant_rate_is_drawn_flat(size):
    timeline = report.build_timeline(play(answered(size=size, rate=10)))
    heights = [dict(layers)["served"] for _x, layers in timeline["columns"]]
    assert max(heights) - min(heights) < 0.01 * max(heights)


@pytest.mark.parametrize(
    ("options", "target", "verdict"),
    [
        ({"during": 0.0}, 99, "not_met"),  # no spare
        ({"usual": 1.0, "during": 0.9}, 99, "not_met"),
        ({"usual": 0.972, "during": 0.81, "fault": "callcenter-kill"}, 99, "not_met"),  # two voters of three are left
        ({"during": 0.5}, 50, "met"),  # the requirement allows that many
        ({"during": 0.8}, 90, "inconclusive"),  # a real rise, which may be within the allowance
        ({"during": 0.0, "span": (10, 25)}, 99, "not_met"),  # a circuit stays open
        ({"during": 0.0, "span": (15, 18)}, 99, "not_met"),  # it opens only as the fault ends
        ({"usual": 0.97, "during": 0.84, "span": (10, 30)}, 99, "not_met"),  # a voter does not come back
        ({"during": 0.0, "span": (0, 30)}, 99, "inconclusive"),  # the circuit was open all along
        ({"during": 0.0, "span": (4, 15)}, 99, "inconclusive"),  # or since before the fault
        ({**SHORT, **EDITED}, 95, "inconclusive"),  # 300 answers are too short a baseline,
        ({**SHORT, **EDITED, "during": 0.0}, 95, "not_met"),  # except to refute,
        ({**SHORT, **EDITED, "usual": 1.0}, 95, "met"),  # or if no answer is bad
        (SHORT, 95, "met"),  # the shipped code with a plain receptor needs none
        ({**SHORT, "during": 0.6}, 95, "not_met"),
        ({**SHORT, "made_with": {"edits": [{"file": "comun/clock.py", "diff": ""}]}}, 95, "inconclusive"),
        ({**SHORT, "receptor_availability": None}, 95, "inconclusive"),  # a real component
        ({**SHORT, "receptor_has_outages": True}, 95, "inconclusive"),
        # The setting would excuse a rise from 1 % to 10 %, but the answers show that something else decides them.
        ({**SHORT, "usual": 0.99, "during": 0.88, "receptor_availability": 0.9}, 99, "not_met"),
        ({"during": 0.9}, 99, "met"),  # the usual 10 % is not the fault's
        ({"usual": 0.99, "during": 1.0}, 99, "met"),
        ({"during": 0.0, "fault": "platform-kill", "receptor_has_outages": True}, 99, "met"),  # its own outage
        ({"during": 0.0, "receptor_has_outages": True}, 99, "not_met"),
    ],
)
def test_answers_that_the_fault_makes_unavailable_are_not_masked(options, target, verdict):
    masked, service = judged(answered(**options), f"masked>={target}%", "service>=99%")["requirements"]
    assert (masked["verdict"], service["verdict"]) == (verdict, "met")


def test_the_report_shows_the_unavailable_answers_of_each_phase():
    fault_run = play(answered(usual=1.0, during=0.0))
    text = " ".join(report.render_markdown([fault_run]).split())
    assert "el 100 % de las respuestas fue «No disponible :(», frente al 0 % antes del fallo" in text.replace("\\", "")
    assert "| receptor-down | 0 % | 100 % | 0 % |" in text
    assert list_detection_lines(fault_run)[0].split()[:3] == ["Enmascaramiento:", "0", "%"]


def count_simulated_passes(usual, during, runs, before=700):
    """Draw some answers before the fault, 500 during it and 300 after it."""
    run = answered(usual=usual, size=1_800, fault="platform-kill")
    run = replace(run, records=run.records[1_000 - before :])
    measures = measure_run(run)
    availability = np.repeat([usual, during, usual], [before, 500, 300])
    rng = np.random.default_rng(7)
    draws = (replace(measures, available=rng.random(len(availability)) < availability) for _run in range(runs))
    comparisons = (compare_answers(run, draw) for draw in draws)
    return sum(not shares["has_risen"] and not doubt for shares, doubt in comparisons)


@pytest.mark.parametrize("runs", [1_000, pytest.param(20_000, marks=pytest.mark.slow)])
@pytest.mark.parametrize("usual", [0.5, 0.9])
def test_a_fault_that_changes_no_answer_is_blamed_in_at_most_one_of_a_thousand_runs(usual, runs):
    assert count_simulated_passes(usual, usual, runs) >= 0.999 * runs


@pytest.mark.parametrize("runs", [300, pytest.param(20_000, marks=pytest.mark.slow)])
def test_a_rise_from_a_tenth_to_a_fifth_passes_in_at_most_one_of_ten_runs(runs):
    assert count_simulated_passes(0.9, 0.8, runs) <= runs / 10


@pytest.mark.parametrize("runs", [300, pytest.param(20_000, marks=pytest.mark.slow)])
def test_a_known_share_is_as_reliable_as_a_long_baseline(runs):
    # The 100 answers contradict the setting by chance in at most 14 runs of 10,000, which are then inconclusive.
    assert count_simulated_passes(0.9, 0.9, runs, before=100) >= 0.996 * runs
    assert count_simulated_passes(0.9, 0.8, runs, before=100) <= runs / 10


def test_a_known_share_is_not_called_a_measured_one():
    (masked,) = judged(answered(**SHORT), "masked>=95%")["requirements"]
    assert "frente al 10 % que da el receptor simulado" in " ".join(masked["reason"].split())


def test_the_test_of_a_rise_is_fishers():
    for before, after in np.random.default_rng(3).integers(0, 41, (30, 2)).tolist():
        cases = before + after
        expected = sum(comb(40, k) * comb(60, cases - k) for k in range(after, min(40, cases) + 1)) / comb(100, cases)
        assert rise_p_value(ShareSample(before, 60), ShareSample(after, 40)) == pytest.approx(expected)


def test_a_pass_gives_both_shares_and_the_rise_that_it_cannot_exclude():
    text = " ".join(report.render_markdown([play(answered())]).split())
    assert re.search(r"frente al [\d,]+ % antes del fallo\. .* aún cabe una subida de hasta [\d,]+ puntos", text)
    assert "demuestra que" not in text


@pytest.mark.parametrize(("available", "verdict"), [(0.9, "inconclusive"), (0.999, "met")])
def test_dropping_the_bad_answers_does_not_meet_reported(available, verdict):
    run = make_run(2_000, available=available)
    trails = {key: trail._replace(status=trail.status or Status.UNANSWERED) for key, trail in run.trails.items()}
    (item,) = judged(replace(run, trails=trails, reconciliation=reconcile(trails)), "reported>=99%")["requirements"]
    assert (item["verdict"], item["observed"]) == (verdict, 1)


def test_brief_errors_pass_a_share_but_are_counted_by_repetition_and_fail_a_count():
    run = repeated(lambda cycle, time: cycle % 2 == 0 and 2 <= time < 2.01, times=6)
    summary = judged(run, "service>=99%", "failed==0", "failed<=3")
    assert [(item["verdict"], item["observed"]) for item in summary["requirements"][1:]] == [("not_met", 3), ("met", 3)]
    assert summary["requirements"][0]["verdict"] == "met"
    assert ("Repeticiones que llegaron a un cliente", "3 de 6") in list_measured_rows(summary)


def test_a_request_that_the_client_gave_up_decides_no_count_of_failures():
    run = make_run(100, fails=lambda number: number == 7)
    assert judged(run, "failed==0")["verdict"] == "not_met"
    given_up = run.records[7]._replace(outcome=records.RequestOutcome.UNKNOWN, client_limit=True)
    run = replace(run, records=[*run.records[:7], given_up, *run.records[8:]])
    assert judged(run, "failed==0")["verdict"] == "inconclusive"
    assert judged(make_run(100), "failed==0")["verdict"] == "met"


@pytest.mark.parametrize(("requirement", "is_advised"), [("lost==0", True), ("reported>=99%", False)])
def test_recovers_is_advised_only_where_a_slow_recovery_alone_decides(requirement, is_advised):
    fault_run = play(answered(size=2_000), requirement)
    slow = replace(fault_run, result=replace(fault_run.result, recovery=5_400_000))
    assert slow.exit == 1
    assert ("--recovers 11s" in report.render_markdown([slow])) == is_advised
    assert (replace(slow, fault=replace(slow.fault, recovers=11)).exit == 0) == is_advised


def test_the_time_that_the_receptor_takes_to_learn_of_its_fault_masks_nothing():
    (item,) = judged(answered(during=0.0, span=(10.4, 15.4)), "masked>=15%")["requirements"]
    assert item["observed"] == pytest.approx(0.1, abs=0.025)


def test_report_says_why_it_changes_a_stored_pass(tmp_path):
    def run_report(*words):
        return CliRunner().invoke(report_command, [str(folder), *words], standalone_mode=False).stderr

    run = answered(**SHORT, **EDITED, requirements=["masked>=95%"])
    folder = write_run(run, tmp_path / "run")
    stored = {"version": 1, "exit": 0, "requirements": [{"text": "masked>=95%", "verdict": "met"}]}
    (folder / "summary.json").write_text(json.dumps(stored))
    notice = " ".join(run_report().split())
    assert "Decía «Cumple», y ahora dice «No concluyente»" in notice
    assert re.search("masked>=95%: antes, cumple; ahora, no concluyente .*hacen falta 600", notice)

    assert run_report() == ""
    assert "cambia" not in run_report("--require", "service>=90%")  # the user asked another question
    assert "tenía otros requisitos" in run_report()
