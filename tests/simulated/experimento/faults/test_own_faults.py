"""The verdict on a system's own faults agrees with the record that the system keeps."""

import re
from dataclasses import replace

import pytest

from experimento.reports.detection import list_measured_rows
from experimento.reports.formats import render
from tests.simulated.experimento.judgement.test_summary import judged
from tests.support.made_run import START, make_run
from tests.support.seeds import read_seeds
from tests.support.self_failing import SECOND, TROUBLES, SelfFailing, draw_doubtful_system, draw_system
from tests.support.simulated_commands import BadReading

REQUIRED = ("misses<10%", "false_alarms==0", "detection_p90<5s")
MONITORS = ("sound", "weak", "random")


def get_verdicts(summary):
    return [item["verdict"] for item in summary["requirements"]]


def count_slow(system):
    return sum(lag is None or lag >= 5 for lag in system.lags)


def judge_against_record(system, monitor, folder, *more_requirements):
    """Return the summary of an experiment, after checking that the system's record contradicts none of `REQUIRED`."""
    folder.mkdir()
    summary = system.judge(folder, *REQUIRED, *more_requirements)
    misses, false_alarms, detection, *_others = get_verdicts(summary)

    assert misses != ("met" if system.missed >= 0.1 * len(system.lags) else "not_met")
    assert false_alarms != ("met" if system.false_alarms else "not_met")
    assert detection != ("met" if count_slow(system) >= 0.1 * len(system.lags) else "not_met")
    if monitor == "random":
        assert "met" not in get_verdicts(summary)
    return summary


def follow_advice(system, summary):
    """Return the system with each change that its verdicts advise, by the reading that is true of it."""
    text = " ".join(item["reason"] for item in summary["requirements"] if item["verdict"] == "inconclusive")
    if 'lasts = "1s"' in text and not system.sets_lasts:
        system = replace(system, fault_keys='lasts = "1s"')
    if "vacíe el búfer" in text:
        system = replace(system, buffers=())
    if "--tail 0" in text:
        system = replace(system, omits_history=True, listed={})
    if "lleve su hora" in text and (system.emptied_at_restart or system.is_emptied):
        return replace(system, has_times=True)
    if 'log = "ARCHIVO"' in text:
        return replace(system, listed={})
    return system


def check_drawn_system(seed, monitor, folder):
    system = draw_system(seed, monitor)
    summary = judge_against_record(system, monitor, folder / "first")
    may_look_copied = system.is_emptied and system.has_earlier_run  # a new line has the text of an old one
    if may_look_copied:
        system.has_times = True  # as its verdicts advise
        summary = judge_against_record(system, monitor, folder / "second")
    misses, false_alarms, detection = get_verdicts(summary)
    figures = summary["detection"]
    slow = count_slow(system)

    if system.buffers:
        assert detection == "inconclusive"
    if monitor == "sound" and (system.has_ids or not system.buffers):
        assert misses == "met"
        assert false_alarms == "met" or may_look_copied
        assert detection == "met" or system.buffers or slow
    if system.has_ids and not system.buffers:  # only the first second may be left out
        assert len(figures["repetitions"]) == pytest.approx(len(system.lags), abs=8)
        assert figures["misses"]["count"] == pytest.approx(system.missed, abs=8)
        assert summary["verdict"] == (false_alarms if monitor == "sound" else "not_met")


@pytest.mark.parametrize("monitor", MONITORS)
@pytest.mark.parametrize("seed", range(6))
def test_no_verdict_contradicts_a_drawn_system(seed, monitor, tmp_path):
    check_drawn_system(seed, monitor, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("monitor", MONITORS)
@pytest.mark.parametrize("seed", read_seeds("6-199"))
def test_no_verdict_contradicts_many_drawn_systems(seed, monitor, tmp_path):
    check_drawn_system(seed, monitor, tmp_path)


def check_doubtful_system(seed, monitor, trouble, folder):
    system = draw_doubtful_system(seed, monitor, trouble)
    is_tidy_restart = system.restarts and not system.buffers
    for attempt in range(3):
        summary = judge_against_record(system, monitor, folder / str(attempt), "misses==0")
        assert get_verdicts(summary)[-1] != ("met" if system.missed else "not_met")
        advised = follow_advice(system, summary)
        if summary["verdict"] != "inconclusive" or advised == system:
            break
        system = advised

    is_timed_by_id = system.has_ids and not system.buffers
    if monitor == "sound" and is_timed_by_id and not system.emptied_at_restart:  # emptying a log leaves a gap
        assert summary["verdict"] == "met"
        assert attempt == 0 or not is_tidy_restart
    elif is_timed_by_id and system.missed >= 0.1 * len(system.lags) and system.misses < 1:
        assert summary["verdict"] == "not_met"


@pytest.mark.parametrize("monitor", MONITORS)
@pytest.mark.parametrize("trouble", TROUBLES)
@pytest.mark.parametrize("seed", [0, *(pytest.param(seed, marks=pytest.mark.slow) for seed in read_seeds("1-99"))])
def test_lines_that_may_be_old_or_new_get_no_false_verdict_and_their_advice_decides(seed, trouble, monitor, tmp_path):
    check_doubtful_system(seed, monitor, trouble, tmp_path)


def make_voter(**changes):
    return SelfFailing(**{"has_ids": True, "tick": 0.5, "fails": 0.3, "lag": 0.05, "seconds": 100} | changes)


def make_heartbeat(**changes):
    return SelfFailing(**{"has_ids": False, "tick": 1.0, "fails": 0.1, "lag": 1.0, "seconds": 200} | changes)


@pytest.mark.parametrize("system", [make_voter(misses=0.3, cries=0.05), make_heartbeat(misses=0.3)])
def test_the_figures_equal_the_record(system, tmp_path):
    figures = system.judge(tmp_path, "misses==0")["detection"]

    counts = (len(figures["repetitions"]), figures["misses"]["count"], figures["false_alarms"]["count"])
    assert counts == (len(system.lags), system.missed, system.false_alarms)


@pytest.mark.parametrize(
    ("system", "requirement", "verdict", "words"),
    [
        (make_heartbeat(), "misses==0", "met", "0 de"),
        (make_heartbeat(fails=0), "false_alarms==0", "inconclusive", "otro componente atendió"),  # the last line
        (make_voter(seconds=20), "misses<10%", "inconclusive", "--duration"),  # too few faults
        (make_voter(misses=1), "misses==0", "inconclusive", "no se vio ninguna alarma"),  # as with a wrong pattern
        (make_voter(misses=1, keys="up = 'sin novedad'"), "misses==0", "not_met", "sin detectar"),  # the right log
        (make_voter(misses=1, cries=0.2), "misses==0", "inconclusive", "ninguna alarma lleva el id"),
        (make_voter(cries=1), "misses<10%", "inconclusive", "azar"),  # it blames every request
        (make_heartbeat(cries=1, keys="timeout = '2s'"), "misses==0", "inconclusive", "azar"),
        (make_heartbeat(cries=1, lag=0.01, keys="timeout = '0.1s'"), "misses==0", "inconclusive", "azar"),  # in step
        (make_voter(lag=2, keys="timeout = '1s'"), "misses==0", "not_met", "llegó tarde"),
        (make_voter(lag=2, keys="timeout = '1s'"), "false_alarms==0", "met", "ninguna"),  # late is not false
        (make_heartbeat(lag=6), "misses==0", "inconclusive", "timeout"),  # slower than a limit that nobody chose
        (make_voter(lag=2), "detection_p50<1s", "not_met", "0 de"),
        (make_voter(lag=2, buffers=("faults",)), "detection_p50<1s", "inconclusive", "en bloques"),
        (make_heartbeat(), "recovery_detection_p50<1s", "inconclusive", "cuándo terminan"),  # as `report` may ask
    ],
)
def test_a_verdict_gives_its_reason(system, requirement, verdict, words, tmp_path):
    (result,) = system.judge(tmp_path, requirement)["requirements"]

    assert result["verdict"] == verdict
    assert words in result["reason"]


def make_restarted_voter(**changes):
    """It logs faults 1 to 40, each with its alarm. After a restart, it logs 1 to 30 with none."""
    restarts = {"restarts": (0, 40), "numbers_faults": True, "weak_from": 40, "misses": 1}
    return make_voter(**{"tick": 1.0, "fails": 1, "seconds": 70, "sets_lasts": False} | restarts | changes)


def make_listed_voter(**changes):
    """A command lists its 1,000 old faults, and prints nothing once. It misses half of its 30 or so new ones."""
    listing = {"old_faults": 1_000, "listed": {"faults": BadReading(at=25)}, "is_one_log": True}
    return make_voter(**{"seconds": 50, "misses": 0.5, "weak_from": 0} | listing | changes)


def make_followed_voter(*history_times, **changes):
    return make_listed_voter(listed={}, followed={"faults": history_times}, **changes)


def test_the_faults_after_a_restart_count_although_their_ids_had_alarms(tmp_path):
    system = make_restarted_voter()

    summary = system.judge(tmp_path, "misses==0")

    assert (len(system.lags), system.missed) == (70, 30)
    assert (len(summary["detection"]["repetitions"]), summary["detection"]["misses"]["count"]) == (70, 30)
    assert summary["verdict"] == "inconclusive"


@pytest.mark.parametrize("life", [0.65, 3, 4.5])  # seconds between restarts, which an alarm might well take
@pytest.mark.parametrize("misses", [0, 0.25])
def test_frequent_restarts_shift_no_miss_out_of_the_run_and_no_alarm_to_an_earlier_fault(life, misses, tmp_path):
    restarts = tuple(life * number for number in range(1, round(20 / life)))
    system = make_voter(tick=0.08, fails=1, lag=0.01, seconds=8, misses=misses, restarts=restarts, sets_lasts=False)

    summary = system.judge(tmp_path, "misses==0")

    assert (summary["verdict"] == "met") is not bool(misses)
    failures = summary["detection"]["failures"]
    assert failures["missed"] + failures["unobserved"] == pytest.approx(system.missed, abs=3)
    assert failures["longest"] < 0.1 * SECOND


def test_three_lines_within_5_ms_and_one_alarm_are_one_detected_fault(tmp_path):
    system = make_voter(lines=3, line_gap=0.0025, sets_lasts=False)

    summary = system.judge(tmp_path, "misses==0")

    assert (summary["verdict"], len(summary["detection"]["repetitions"])) == ("met", len(system.lags))


@pytest.mark.parametrize(
    "system",
    [
        make_listed_voter(),
        make_listed_voter(listed={"faults": BadReading(at=25, kept=(0, 0.1))}),  # the pipe broke halfway
        make_listed_voter(listed={"faults": BadReading(at=-1)}),  # the reading before the run
        make_listed_voter(listed={"faults": BadReading(at=-1, kept=(0, 0.1))}),
        make_followed_voter(3.0),
        make_followed_voter(1.0, 2.0, 3.0, 4.0),  # its history stalls
    ],
)
def test_old_faults_that_come_late_or_again_hide_no_misses(system, tmp_path):
    summary = system.judge(tmp_path, "misses<10%")

    assert system.missed > 0.3 * len(system.lags)
    assert summary["verdict"] == "inconclusive"
    assert len(summary["detection"]["repetitions"]) == pytest.approx(len(system.lags), abs=3)


@pytest.mark.parametrize(
    ("system", "advice", "changes", "verdict"),
    [
        (make_restarted_voter(), 'lasts = "1s"', {"fault_keys": 'lasts = "1s"'}, "not_met"),
        (  # only the faults before the restart are missed
            make_restarted_voter(restarts=(0, 30), weak_from=0, weak_until=30),
            'lasts = "1s"',
            {"fault_keys": 'lasts = "1s"'},
            "not_met",
        ),
        (  # each fault is logged again 2 s later
            make_voter(lines=2, line_gap=2.0, sets_lasts=False),
            "un «lasts» mayor",
            {"fault_keys": 'lasts = "3s"'},
            "met",
        ),
        (make_listed_voter(), 'log = "ARCHIVO"', {"listed": {}}, "not_met"),
        (make_listed_voter(misses=0, is_one_log=False, seconds=100), 'log = "ARCHIVO"', {"listed": {}}, "met"),
        (  # the same lines come in the same order, as if the log were rebuilt
            make_restarted_voter(emptied_at_restart=("faults",), fault_keys='lasts = "1s"'),
            "lleve su hora",
            {"has_times": True},
            "not_met",
        ),
        (make_followed_voter(3.0), "--tail 0", {"omits_history": True}, "not_met"),
        (make_followed_voter(3.0), 'log = "ARCHIVO"', {"followed": {}}, "not_met"),
        (  # the old faults come without their alarms, which another log has
            make_followed_voter(1.0, 2.0, 3.0, misses=0, is_one_log=False, seconds=100),
            "--tail 0",
            {"omits_history": True},
            "met",
        ),
    ],
)
def test_each_advised_line_decides(system, advice, changes, verdict, tmp_path_factory):
    (doubted,) = system.judge(tmp_path_factory.mktemp("doubted"), "misses<10%")["requirements"]
    (decided,) = replace(system, **changes).judge(tmp_path_factory.mktemp("decided"), "misses<10%")["requirements"]

    assert doubted["verdict"] == "inconclusive"
    assert advice in doubted["reason"]
    assert decided["verdict"] == verdict


def make_busy_heartbeat(**changes):
    """Its silences are closer than a generous timeout, and two in a row get one alarm."""
    return make_heartbeat(**{"fails": 0.35, "lag": 0.9, "seconds": 100, "sets_lasts": False} | changes)


@pytest.mark.parametrize("keys", ["", "timeout = '8s'"])
@pytest.mark.parametrize("seed", range(4))
def test_faults_that_overlap_refute_no_sound_monitor_and_get_no_time(seed, keys, tmp_path):
    system = make_busy_heartbeat(seed=seed, keys=keys, lag=1.9)

    summary = system.judge(tmp_path, "misses==0")

    assert system.missed == 0
    assert summary["verdict"] == "inconclusive"
    assert "«lasts»" in summary["requirements"][0]["reason"]
    assert summary["detection"]["failures"]["percentiles"] == {}
    assert "a qué fallo responde" in dict(list_measured_rows(summary))["Tiempo de detección"]


def test_pairs_that_chance_could_explain_give_a_requirement_no_time(tmp_path):
    (result,) = make_busy_heartbeat().judge(tmp_path, "detection_p90<8s")["requirements"]

    assert (result["verdict"], result["observed"]) == ("inconclusive", None)


@pytest.mark.parametrize("requirement", ["misses<10%", "detection_p90<8s"])
def test_faults_that_overlap_still_refute_a_monitor_that_died(requirement, tmp_path):
    summary = make_busy_heartbeat(dies_at=50, keys="timeout = '8s'").judge(tmp_path, requirement)

    assert summary["verdict"] == "not_met"


def make_wordy_heartbeat(**changes):
    """Its file lacks `lasts`. With this seed, no two of its silences are in a row."""
    return make_heartbeat(**{"tick": 4.0, "seconds": 700, "lag": 0.05, "sets_lasts": False, "seed": 29} | changes)


def read_advised_lasts(result):
    return int(re.search(r'lasts = "(\d+)ms"', result["reason"])[1]) / 1_000


@pytest.mark.parametrize("keys", ["", "timeout = '3s'"])
@pytest.mark.parametrize(("lines", "line_gap"), [(2, 0.3), (3, 0.1), (9, 0.3), (3, 0.00001), (9, 0.02)])
def test_several_lines_to_a_fault_refute_no_sound_monitor_and_give_the_lasts(lines, line_gap, keys, tmp_path):
    system = make_wordy_heartbeat(lines=lines, line_gap=line_gap, keys=keys)

    summary = system.judge(tmp_path, "misses==0", "misses<30%", "detection_p50<1s")

    assert get_verdicts(summary) == ["inconclusive"] * 3
    for result in summary["requirements"]:
        assert line_gap < read_advised_lasts(result) <= 1.5 * line_gap + 0.05
        assert f"grupos: {len(system.lags)})" in result["reason"]
        assert result["observed"] is None


def test_two_silences_with_one_alarm_give_a_lasts_above_the_tick(tmp_path):
    system = make_heartbeat(fails=0.15, lag=0.05, seconds=400, sets_lasts=False)

    (result,) = system.judge(tmp_path, "misses==0")["requirements"]

    assert result["verdict"] == "inconclusive"
    assert system.tick < read_advised_lasts(result) < 2 * system.tick


@pytest.mark.parametrize(("tick", "fails"), [(0.5, 0.3), (1.0, 0.1), (2.0, 0.2)])
@pytest.mark.parametrize("seed", range(2))
def test_one_line_faults_at_random_ticks_still_refute_a_weak_monitor(seed, tick, fails, tmp_path):
    seconds = 100 * tick / fails
    system = make_heartbeat(tick=tick, fails=fails, seconds=seconds, misses=0.3, lag=0.05, sets_lasts=False, seed=seed)

    summary = system.judge(tmp_path, "misses==0", "misses<10%")

    assert get_verdicts(summary) == ["not_met"] * 2
    assert "grupos" not in render(summary, "text")


def test_a_monitor_that_is_weak_however_lines_are_counted_is_refuted(tmp_path):
    summary = make_wordy_heartbeat(lines=3, line_gap=0.1, dies_at=200).judge(tmp_path, "misses==0")

    assert summary["verdict"] == "not_met"


def store_lines(lines, false_alarms=(), *, is_by_id=False):
    """Return a run of these lines, each with its second, its id and whether an alarm answered it 10 ms later."""
    repetitions = []
    for second, name, is_seen in lines:
        at = START + round(second * SECOND)
        line = {"start": at - 10_000, "end": at, "outcome": "unobserved", "after": at, "at": None, "obstacle": None}
        report = {"outcome": "seen", "at": at + 10_000} if is_seen else {"outcome": "missed", "after": at + SECOND}
        repetitions.append({"wait": 0, "failure": line | report, "recovery": line, **({"id": name} if name else {})})
    watched = round((second + 5) * SECOND)
    own = {
        "source": "sql", "name": "service.db", "watched": watched, "lines": len(lines), "lasts": 0, "alarms": 0,
        "unsure_alarms": 0, "is_by_id": is_by_id, "is_buffered": False, "chance": 0.0,
    }  # fmt: skip
    alarms = [{"at": START + round(second * SECOND), "cleared": None, "id": name} for second, name in false_alarms]
    observations = {
        "fault": "silence", "source": "sql", "monitor": "monitor.db", "seed": 0, "spread": 0, "period": None,
        "timeout": SECOND, "poll": 10_000, "planned": len(lines), "repetitions": repetitions, "false_alarms": alarms,
        "healthy": watched // 2, "blind": 0, "stopped": None, "own": own,
    }  # fmt: skip
    return replace(make_run(50), observations=observations)


ANSWERED_TRIPLES = [(10 * fault + 0.1 * line, "", True) for fault in range(1, 20) for line in range(3)]


@pytest.mark.parametrize(
    ("false_alarms", "requirement", "verdict"),
    [
        ([], "misses==0", "met"),  # as lines, and as faults
        ([], "misses<10%", "inconclusive"),  # 57 faults would prove it, but 19 do not
        ([(10.5, "")], "false_alarms==0", "inconclusive"),  # it may repeat the alarm of the first fault
        ([(15, "")], "false_alarms==0", "not_met"),
    ],
)
def test_close_lines_matter_only_if_joining_them_changes_the_verdict(false_alarms, requirement, verdict):
    assert get_verdicts(judged(store_lines(ANSWERED_TRIPLES, false_alarms), requirement)) == [verdict]


@pytest.mark.parametrize(
    ("name_line", "verdict"),
    [("{fault}", "inconclusive"), ("{fault}-{line}", "not_met"), ("", "not_met")],  # an older run has no ids
)
def test_lines_that_were_paired_by_id_are_joined_only_with_the_same_id(name_line, verdict):
    lines = [
        (10 * fault + 1.2 * line, name_line.format(fault=fault, line=line), line == 0)
        for fault in range(1, 20)
        for line in range(2)
    ]

    assert get_verdicts(judged(store_lines(lines, is_by_id=True), "misses==0")) == [verdict]


@pytest.mark.parametrize("form", ["text", "html"])
def test_a_report_lists_the_first_misses_and_false_alarms_of_the_time_watched(form):
    lines = [(number / 10, f"job-{number}", number % 2) for number in range(1, 10_001)]
    run = store_lines(lines, [(3, "<b>7</b>")], is_by_id=True)

    report = render(judged(run, "false_alarms==0", "false_alarms<1/h", "misses==0"), form)

    assert "(id job-2), " in report
    assert "job-3)" not in report
    assert "job-9998" not in report
    assert ("(id &lt;b&gt;7&lt;/b&gt;)" if form == "html" else "(id <b>7</b>)") in report
    assert re.search(r"1 falsa alarma en 16,8\smin de observación", report)
    assert "sin fallo" not in report
    assert "la consulta a monitor.db" in report


def test_a_report_counts_the_lines_that_lasts_joined(tmp_path):
    system = make_voter(lines=9)

    rows = dict(list_measured_rows(system.judge(tmp_path, "misses==0")))

    assert f"fallos: {len(system.lags)} " in rows["Leído"]
    assert f"son {9 * len(system.lags)} líneas" in rows["Leído"]
