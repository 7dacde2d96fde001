"""The verdict on a system's own faults agrees with the record that the system keeps."""

import pytest

from experimento.reports.detection import list_measured_rows
from tests.support.seeds import read_seeds
from tests.support.self_failing import SelfFailing, draw_system

REQUIRED = ("misses<10%", "false_alarms==0", "detection_p90<5s")
MONITORS = ("sound", "weak", "random")


def get_verdicts(summary):
    return [item["verdict"] for item in summary["requirements"]]


def check_drawn_system(seed, monitor, folder):
    system = draw_system(seed, monitor)
    summary = system.judge(folder, *REQUIRED)
    misses, false_alarms, detection = get_verdicts(summary)
    figures = summary["detection"]

    assert misses != ("met" if system.missed >= 0.1 * len(system.lags) else "not_met")
    assert false_alarms != ("met" if system.false_alarms else "not_met")
    slow = sum(lag is None or lag >= 5 for lag in system.lags)
    assert detection != ("met" if slow >= 0.1 * len(system.lags) else "not_met")
    if monitor == "random":
        assert "met" not in (misses, false_alarms, detection)
    if system.buffers:
        assert detection == "inconclusive"
    if monitor == "sound" and (system.has_ids or not system.buffers):
        assert (misses, false_alarms) == ("met", "met")
        assert detection == "met" or system.buffers or slow
    if system.has_ids and not system.buffers:  # only the first second may be left out
        assert len(figures["repetitions"]) == pytest.approx(len(system.lags), abs=8)
        assert figures["misses"]["count"] == pytest.approx(system.missed, abs=8)
        assert summary["verdict"] == ("met" if monitor == "sound" else "not_met")


@pytest.mark.parametrize("monitor", MONITORS)
@pytest.mark.parametrize("seed", range(6))
def test_no_verdict_contradicts_a_drawn_system(seed, monitor, tmp_path):
    check_drawn_system(seed, monitor, tmp_path)


@pytest.mark.slow
@pytest.mark.parametrize("monitor", MONITORS)
@pytest.mark.parametrize("seed", read_seeds("6-199"))
def test_no_verdict_contradicts_many_drawn_systems(seed, monitor, tmp_path):
    check_drawn_system(seed, monitor, tmp_path)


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


def test_a_miss_without_lasts_says_that_each_line_was_one_fault(tmp_path):
    (result,) = make_heartbeat(misses=0.3, lag=0.05, sets_lasts=False).judge(tmp_path, "misses==0")["requirements"]

    assert result["verdict"] == "not_met"
    assert "cada línea contó como un fallo" in result["reason"]


def test_a_report_counts_the_lines_that_lasts_joined(tmp_path):
    system = make_voter(lines=9)

    rows = dict(list_measured_rows(system.judge(tmp_path, "misses==0")))

    assert f"fallos: {len(system.lags)} " in rows["Leído"]
    assert f"son {9 * len(system.lags)} líneas" in rows["Leído"]
