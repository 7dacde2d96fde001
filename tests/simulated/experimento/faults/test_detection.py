"""Detection experiments against a simulated monitor, whose detection times can be computed."""

import json
import re
from dataclasses import replace
from itertools import pairwise
from types import SimpleNamespace

import numpy as np
import pytest
import scipy  # loads `stats` on first use

from experimento.comparison.statements import state_results
from experimento.faults.detect.detection import estimate_end, estimate_min_seconds
from experimento.faults.plan import FaultLoad, RepeatPlan
from experimento.judgement.detection import describe_obstacle
from experimento.judgement.detection_verdicts import is_refuted
from experimento.reports import formats
from experimento.reports.detection import list_detection_rows
from experimento.runs import detection, run_folder
from experimento.runs.events import Event, EventKind
from experimento.stats import intervals as repetitions
from experimento.stats.requirements import parse_requirement
from experimento.stats.verdict import mark_refuting
from tests.simulated.experimento.judgement.test_summary import judged, verdicts
from tests.support.made_run import START, make_run, write_run
from tests.support.simulated_monitor import SECOND, SimulatedMonitor
from tests.support.suite_faults import FAULTS


def summary_of(observations, *texts):
    return judged(replace(make_run(50), observations=observations), *texts)


def outcomes(observations):
    return [repetition["failure"]["outcome"] for repetition in observations["repetitions"]]


@pytest.mark.parametrize(("period", "threshold"), [(SECOND, 3), (700_000, 1)])
def test_detection_times_are_uniform_between_the_computed_bounds(period, threshold):
    observations = SimulatedMonitor(period, threshold).observe(72)
    figures = summary_of(observations, "detection_p95<5s")["detection"]
    times = np.array([each["detection"] for each in figures["repetitions"]])
    assert figures["failures"]["reading"] <= 10_000
    assert (threshold - 1) * period <= times.min() <= times.max() <= threshold * period + 10_000
    assert scipy.stats.kstest(times, "uniform", ((threshold - 1) * period, period)).pvalue > 0.05
    for rank, share in (("p50", 0.5), ("p95", 0.95)):
        interval = figures["failures"]["percentiles"][rank]
        assert interval["low"] <= (threshold - 1 + share) * period <= interval["high"]
    assert figures["recoveries"]["longest"] <= period + 10_000
    assert (figures["misses"]["count"], figures["false_alarms"]["count"]) == (0, 0)


def test_the_seed_determines_the_waits():
    first, again, other = (
        [each["wait"] for each in SimulatedMonitor().observe(3, seed=seed)["repetitions"]] for seed in (1, 1, 2)
    )
    assert first == again != other


@pytest.mark.parametrize(
    ("times", "text", "verdict", "reason"),
    [
        (72, "detection_p95<3.1s", "met", "72 de 72"),
        (71, "detection_p95<3.1s", "inconclusive", "hacen falta 72 repeticiones, 1 más que ahora"),
        (20, "detection_p95<2.5s", "not_met", "demuestra que avisa a tiempo menos del 95"),
        (20, "detection_p50<3.1s", "met", "20 de 20"),
        (6, "recovery_detection_p50<1.1s", "met", "6 de 6"),
        (20, "misses==0", "met", "0 de 20"),
        (20, "misses<5%", "inconclusive", "hacen falta 72 repeticiones"),
        (20, "misses<20%", "met", "0 de 20"),
        (20, "false_alarms==0", "met", "ninguna falsa alarma en "),
        (20, "false_alarms<1/h", "inconclusive", "hacen falta 3"),
        (20, "false_alarms<1/s", "met", "por hora"),
    ],
)
def test_verdicts_on_a_flawless_monitor(times, text, verdict, reason):
    (item,) = summary_of(SimulatedMonitor().observe(times, poll=50_000), text)["requirements"]
    assert item["verdict"] == verdict
    assert reason in item["reason"]


@pytest.mark.parametrize("ignored", [(), (1, 4), range(6)])
def test_few_repetitions_are_described_without_infinities_or_nested_parentheses(ignored):
    observations = SimulatedMonitor(ignores=ignored).observe(6, poll=50_000)
    summary = summary_of(observations, "detection_p95<5s", "misses<5%", "false_alarms==0")
    texts = [item["reason"] for item in summary["requirements"]] + [text for _, text in list_detection_rows(summary)]
    assert not [text for text in texts if re.search(r"[∞(]|\[\d|por hora", text)]


def test_a_monitor_that_is_late_for_one_fault_in_six_passes_the_median_and_fails_the_p95():
    observations = SimulatedMonitor().observe(72, poll=100_000)
    for repetition in observations["repetitions"][5::6]:
        repetition["failure"]["at"] += 6 * SECOND
        repetition["failure"]["after"] += 6 * SECOND
    summary = summary_of(observations, "detection_p50<5s", "detection_p95<5s")
    assert list(verdicts(summary).values()) == ["met", "not_met"]
    assert "avisó de 60 de 72 fallos" in summary["requirements"][1]["reason"]


def test_a_miss_counts_as_an_infinite_time():
    observations = SimulatedMonitor(ignores=(1, 4, 5, 9)).observe(10, poll=50_000)
    assert outcomes(observations).count("missed") == 4  # also the first, before the pattern had matched
    summary = summary_of(observations, "detection_p95<5s", "misses==0", "misses<=4", "misses<5%", "false_alarms==0")
    assert list(verdicts(summary).values()) == ["not_met", "not_met", "met", "not_met", "met"]
    assert summary["detection"]["failures"]["percentiles"]["p95"] == {"value": None, "low": None, "high": None}
    assert summary["detection"]["misses"]["ratio"] == 0.4
    assert [entry["detected"] is None for entry in summary["incidents"]["list"]].count(True) == 4


def test_a_report_after_the_timeout_is_a_miss_and_not_a_false_alarm():
    observations = SimulatedMonitor().observe(20, timeout=2_500_000, poll=50_000)
    assert {"seen", "missed"} == set(outcomes(observations))
    assert observations["false_alarms"] == []
    # Its time is known only to exceed the timeout, so it cannot refute a longer limit.
    assert verdicts(summary_of(observations, "detection_p95<4s")) == {"detection_p95<4s": "inconclusive"}


def test_a_monitor_that_is_always_slower_than_the_timeout_fails_instead_of_looking_like_a_wrong_pattern():
    observations = SimulatedMonitor(threshold=25).observe(4, poll=100_000)
    assert outcomes(observations) == ["missed"] * 4
    assert verdicts(summary_of(observations, "detection_p95<5s")) == {"detection_p95<5s": "not_met"}


def test_repetitions_that_stopped_early_make_the_run_inconclusive_even_if_its_requirement_is_met():
    summary = summary_of(SimulatedMonitor(unreadable=(0,)).observe(5, poll=100_000), "service>=50%")
    assert (verdicts(summary), summary["verdict"]) == ({"service>=50%": "met"}, "inconclusive")


def test_a_false_alarm_is_counted_and_is_never_taken_for_a_detection():
    monitor = SimulatedMonitor(glitches=(5,))
    observations = monitor.observe(5)
    summary = summary_of(observations, "false_alarms==0", "false_alarms<=1")
    assert list(verdicts(summary).values()) == ["not_met", "met"]
    assert summary["detection"]["failures"]["shortest"] >= 2 * SECOND
    (alarm,) = observations["false_alarms"]
    assert alarm["cleared"] - alarm["at"] == pytest.approx(SECOND, abs=20_000)


@pytest.mark.parametrize("repeats_down", [False, True])
def test_without_an_up_pattern_repeated_lines_are_one_report_and_the_recovery_is_unknown(repeats_down):
    observations = SimulatedMonitor(up="", repeats_down=repeats_down).observe(6, poll=50_000)
    summary = summary_of(observations, "detection_p50<3.1s", "false_alarms==0", "recovery_detection_p50<5s")
    assert list(verdicts(summary).values()) == ["met", "met", "inconclusive"]
    assert summary["detection"]["failures"]["shortest"] >= 2 * SECOND
    assert "no tiene «up»" in summary["requirements"][2]["reason"]


@pytest.mark.parametrize(
    ("monitor", "cause", "faults"),
    [
        ({"down": "CAÍDO"}, "nada coincidió nunca con la condición de caída", 3),
        ({"down": "CAÍDO"}, 'anote cada comprobación, y añada up = "…"', 3),
        ({"unreadable": (0,)}, "no se pudo leer el monitor: monitor.log: gone", 0),
        ({"unreadable": (1, 2, 3), "ignores": (1, 2, 3)}, "no se pudo leer el monitor", 3),
        ({"log": ["UP", "DOWN"]}, "ya daba el componente por caído", 0),
        ({"up": "", "repeats_down": True, "is_broken": True, "threshold": 1}, "ya daba el componente por caído", 0),
        ({"up": "ARRIBA"}, "nada coincidió nunca con «up»", 1),
        # An old log that no monitor writes to any more.
        ({"log": ["DOWN", "UP"], "ignores": (1, 2, 3)}, "nada coincidió nunca", 3),
    ],
)
def test_missing_evidence_is_inconclusive_and_names_its_cause(monitor, cause, faults):
    simulated = SimulatedMonitor(**monitor)
    observations = simulated.observe(72, poll=100_000)
    summary = summary_of(observations, "detection_p95<5s", "misses==0", "false_alarms==0")
    assert simulated.faults == faults
    assert "missed" not in outcomes(observations)
    for item in summary["requirements"]:
        assert item["verdict"] == "inconclusive"
        assert cause in item["reason"]


def test_an_unobserved_repetition_is_not_dropped():
    observations = SimulatedMonitor(unreadable=(2,)).observe(6, poll=100_000)
    assert outcomes(observations) == ["seen", "unobserved", "seen", "seen", "seen", "seen"]
    summary = summary_of(observations, "detection_p50<5s", "misses==0", "misses<=1", "false_alarms==0")
    assert list(verdicts(summary).values()) == ["inconclusive", "inconclusive", "met", "met"]


def test_the_csv_names_the_misses_as_unmeasured_if_no_repetition_was_observed():
    unobserved = summary_of(SimulatedMonitor(unreadable=(1, 2)).observe(2, poll=100_000), "misses==0")
    observed = summary_of(SimulatedMonitor().observe(2, poll=100_000), "misses==0")
    assert "misses,count,\nunmeasured,detection/misses,count,True" in formats.render(unobserved, "csv")
    assert "unmeasured,detection" not in formats.render(observed, "csv")
    assert "detection,misses,count,0\n" in formats.render(observed, "csv")


@pytest.mark.parametrize(("limit", "verdict"), [("14s", "met"), ("5s", "inconclusive"), ("1s", "not_met")])
def test_a_slow_injection_is_inconclusive_if_the_verdict_depends_on_when_it_took_effect(limit, verdict):
    observations = SimulatedMonitor(command=10 * SECOND).observe(6, poll=100_000)
    (item,) = summary_of(observations, f"detection_p50<{limit}")["requirements"]
    assert item["verdict"] == verdict
    assert ("la acción tardó hasta 10" in item["reason"]) == (verdict == "inconclusive")


def test_the_experiment_may_stop_once_the_planned_sample_is_certain_to_fail():
    requirement = parse_requirement("detection_p95<1s")

    def after_each(observations):
        return "refuted" if is_refuted(requirement, observations, 1) else None

    observations = SimulatedMonitor().observe(72, poll=100_000, after_each=after_each)
    assert len(observations["repetitions"]) == 9  # P(X ≥ 8) = 2.7 % and P(X ≥ 9) = 1 % for X ~ B(72, 0.05)
    assert list(verdicts(summary_of(observations, requirement.text, "misses==0")).values()) == [
        "not_met",
        "inconclusive",
    ]


def test_a_run_without_repetitions_cannot_decide_a_requirement_on_the_monitor():
    assert set(verdicts(judged(make_run(50), "misses==0", "detection_p95<5s", "masked>=99%")).values()) == {
        "inconclusive"
    }


def test_a_fault_is_held_and_the_next_one_waits_for_the_service_although_the_monitor_says_up():
    done = SimulatedMonitor(start_up=8 * SECOND).observe(3, poll=50_000, hold=5 * SECOND)["repetitions"]
    assert all(each["recovery"]["start"] - each["failure"]["end"] >= 5 * SECOND for each in done)
    assert all(later["failure"]["start"] - each["recovery"]["end"] >= 8 * SECOND for each, later in pairwise(done))


def test_a_service_that_does_not_recover_is_not_broken_again():
    observations = SimulatedMonitor(start_up=100 * SECOND).observe(3, poll=100_000)
    assert (len(observations["repetitions"]), observations["stopped"]["code"]) == (1, "unrecovered")


@pytest.mark.parametrize("repeat", [RepeatPlan(12, period=1, hold=5), RepeatPlan(12, period=1, healthy=60)])
def test_the_end_is_estimated_from_the_first_repetition(repeat):
    estimates, monitor, load = [], SimulatedMonitor(start_up=8 * SECOND), FaultLoad(seconds=1, repeat=repeat)
    observations = monitor.observe(
        12,
        poll=50_000,
        hold=repeat.hold * SECOND,
        after_each=lambda so_far: estimates.append(estimate_end(so_far, load)),
    )
    end = monitor.now + max(0, repeat.healthy * SECOND - observations["healthy"])
    assert estimates[0] - START == pytest.approx(end - START, rel=0.1)
    assert estimate_min_seconds(load, replace(FAULTS["api-kill"], lasts=repeat.hold)) * SECOND <= end - START


@pytest.mark.parametrize(("alarms", "is_certain"), [(1, False), (5, True)])
def test_false_alarms_stop_the_experiment_only_when_their_rate_is_significantly_too_high(alarms, is_certain):
    observations = SimulatedMonitor().observe(3, poll=100_000)
    observations |= {"planned": 20, "healthy": 10 * SECOND, "false_alarms": [{"at": START, "cleared": None}] * alarms}
    assert is_refuted(parse_requirement("false_alarms<6/h"), observations, 1) == is_certain


def test_one_outage_that_lasts_as_long_as_a_single_fault_refutes_masking():
    fault = [
        Event(EventKind.INJECTED, "crash", START + 2 * SECOND),
        Event(EventKind.UNDONE, "crash", START + 7 * SECOND),
    ]
    run = replace(make_run(1_000, gap=10_000, fails=lambda number: 210 <= number < 690), events=fault)
    summary = judged(run, "masked>=99%", "service>=99%", "service>=90%", "service>=70%")
    assert list(verdicts(summary).values()) == ["not_met", "not_met", "not_met", "inconclusive"]
    assert summary["masked"]["high"] == summary["requirements"][0]["high"] < 0.1


def test_a_run_that_stops_early_does_not_ask_for_the_repetitions_that_it_skipped():
    observations = SimulatedMonitor().observe(5, poll=50_000)
    observations |= {"planned": 72, "stopped": {"code": "refuted", "detail": ""}}
    refuted, unfinished = summary_of(observations, "detection_p95<1s", "recovery_detection_p95<5s")["requirements"]
    assert (refuted["verdict"], unfinished["verdict"], unfinished["more"]) == ("not_met", "inconclusive", None)
    assert "hacen falta" not in unfinished["reason"]
    assert "se hicieron 5 de 72 repeticiones: un requisito ya no se puede cumplir" in unfinished["reason"]


def test_every_format_shows_the_stored_observations_and_escapes_the_monitors_output(tmp_path):
    folder = write_run(make_run(50), tmp_path / "run")
    observations = SimulatedMonitor(name="<b>x</b>|.log").observe(6)
    detection.write_observations(folder, observations)
    summary = judged(run_folder.read_run(folder), "detection_p50<5s")
    median = summary["detection"]["failures"]["percentiles"]["p50"]["value"]
    assert summary["requirements"][0]["observed"] == median
    pages = {form: formats.render(summary, form) for form in formats.FORMATS}
    for form in ("text", "html", "markdown"):
        assert f"p50 {median / 1e6:.2f}".replace(".", ",") in pages[form]
    assert f"detection,failures_p50,value,{median}\n" in pages["csv"]
    assert json.loads(pages["json"])["detection"] == summary["detection"]
    assert "6 de 6 fallos dentro de" in pages["junit"]
    assert "<b>x" not in pages["html"] + pages["markdown"]


@pytest.mark.parametrize(("share", "size"), [(0.5, 20), (0.95, 72), (0.9, 150)])
def test_each_bound_of_a_percentile_is_wrong_in_at_most_one_sample_in_forty(share, size):
    samples = np.random.default_rng(1).random((600, size))
    intervals = np.array([repetitions.percentile_interval(sample, sample, share) for sample in samples])
    assert np.isfinite(intervals).all()
    for wrong in (intervals[:, 0] > share, intervals[:, 1] < share):
        assert 0 < wrong.mean() < 0.025 + 3 * (0.025 / 600) ** 0.5


def test_the_number_of_repetitions_needed_to_prove_a_share():
    assert [repetitions.count_flawless_needed(share) for share in (0.5, 0.9, 0.95, 0.99)] == [6, 36, 72, 368]
    assert repetitions.count_repetitions_needed(10, 10, 0.95) == 72
    assert 72 < repetitions.count_repetitions_needed(71, 72, 0.95) < 200
    assert repetitions.count_repetitions_needed(19, 20, 0.95) is None


@pytest.mark.parametrize("tested", [1, 2, 3, 5])
@pytest.mark.parametrize(("good", "total"), [(20, 24), (10, 12), (25, 30), (17, 20)])
def test_the_advised_repetitions_refute_the_whole_run(good, total, tested):
    needed = repetitions.count_repetitions_needed(good, total, 0.95, tested)
    chance = scipy.stats.binom.cdf(-(-needed * good // total), needed, 0.95)
    item = {"verdict": "not_met", "chance": chance, "reason": ""}
    others = [{"verdict": "met", "chance": 1.0}] * (tested - 1)
    assert mark_refuting([item, *others])[0]["refutes"]


@pytest.mark.parametrize(("line", "has_hint"), [("a DOWN (no echo)", True), ("a DOWN", False)])
def test_an_unmatched_line_with_parentheses_gets_a_hint_about_regular_expressions(line, has_hint):
    assert ("expresiones regulares" in describe_obstacle({"code": "unmatched", "detail": line})) == has_hint


class BlindMonitor(SimulatedMonitor):
    """Always says "up", which proves that the right source is read."""

    def read(self):
        self.log = ["UP"]
        return super().read()


@pytest.mark.parametrize(
    ("lasted", "text", "verdict"),
    [
        (1, "detection_p50<5s", "inconclusive"),  # it was over before the limit
        (1, "misses==0", "inconclusive"),
        (8, "detection_p95<5s", "not_met"),  # it outlasted the limit without a report
        (8, "misses==0", "inconclusive"),  # but not the timeout
    ],
)
def test_a_fault_that_something_else_ends_counts_only_for_as_long_as_it_lasted(lasted, text, verdict):
    observations = BlindMonitor(repaired_after=round(lasted * SECOND)).observe(3)
    assert summary_of(observations, text)["requirements"][0]["verdict"] == verdict
    outages = [entry["recovery"]["end"] - entry["failure"]["start"] for entry in observations["repetitions"]]
    assert outages == [lasted * SECOND] * 3


def test_the_report_gives_the_real_duration_of_a_fault_that_was_not_held():
    def list_rows(monitor):
        return dict(list_detection_rows(summary_of(monitor.observe(9), "misses==0")))

    rows = list_rows(SimulatedMonitor(repaired_after=SECOND))
    assert " ".join(rows["Duración real del fallo"].split()).startswith("de 1 s a 1 s en 3 de 3 repeticiones")
    assert "no se pudo mantener" in rows["Sin observar"]
    assert "Fallos no detectados" not in rows
    assert "Duración real del fallo" not in list_rows(SimulatedMonitor(ignores=(2,)))


@pytest.mark.parametrize("up", ["UP", ""])
def test_alarms_that_follow_each_undo_are_said_to_be_late(up):
    summary = summary_of(SimulatedMonitor(reports_when_over=True, up=up).observe(6), "misses==0", "false_alarms==0")

    misses, false_alarms = summary["requirements"]
    assert (misses["verdict"], misses["observed"], false_alarms["verdict"]) == ("not_met", 6, "met")
    assert "en 6 de ellos la alarma llegó tarde" in misses["reason"]
    assert "nada coincidió" not in formats.render(summary, "html")


@pytest.mark.parametrize(
    ("alarms", "seconds", "verdict"), [(7, 6, "inconclusive"), (1, 6, "met"), (7, 600, "met"), (0, 1, "met")]
)
def test_a_monitor_that_alarms_all_the_time_proves_no_detection(alarms, seconds, verdict):
    observations = SimulatedMonitor().observe(72, poll=50_000)
    observations["false_alarms"] = [{"at": index, "cleared": index + 1} for index in range(alarms)]
    observations["healthy"] = seconds * SECOND

    summary = summary_of(observations, "detection_p95<3.1s", "misses==0", "misses<5%")

    assert set(verdicts(summary).values()) == {verdict}
    assert all(("por azar" in item["reason"]) == (verdict != "met") for item in summary["requirements"])


@pytest.mark.parametrize(("limit", "sentences"), [("1.5s", ["Avisos que tardaron más de 1,50\u202fs: 6."]), ("5s", [])])
def test_the_headline_counts_the_reports_that_missed_the_required_time(limit, sentences):
    text = f"detection_p95<{limit}"
    summary = summary_of(SimulatedMonitor().observe(6, poll=50_000), text)
    judged = SimpleNamespace(summary=summary, is_measured=False)
    assert state_results(judged, [parse_requirement(text)])[1:] == sentences
