"""Faults that are tied to requests get verdicts that agree with the gateway's own record."""

from dataclasses import replace

import pytest

from experimento.reports.detection import list_measured_rows
from experimento.runs.request_faults import read_request_faults, write_request_faults
from tests.support.erring_gateway import Gateway, draw_retrying_gateway, draw_watched_gateway, judge
from tests.support.seeds import read_seeds

MASKED = "masked>=95%"
ON_MONITOR = ("misses<10%", "false_alarms==0", "detection_p90<1s")
MONITORS = ("sound", "weak", "slow", "random")
SMALL = Gateway(requests=500)


def get_verdicts(summary):
    return [item["verdict"] for item in summary["requirements"]]


def check_retrying_gateway(seed, is_sound, folder):
    gateway = draw_retrying_gateway(seed, is_sound=is_sound)
    (verdict,) = get_verdicts(judge(gateway.count_faults(folder), MASKED))

    share = sum(gateway.met) / len(gateway.met)
    assert verdict != ("met" if share < 0.95 else "not_met"), (seed, share)
    return verdict


def check_watched_gateway(seed, monitor, folder):
    gateway = draw_watched_gateway(seed, monitor)
    summary = judge(gateway.watch_monitor(folder, limit=1), *ON_MONITOR)
    misses, false_alarms, detection = get_verdicts(summary)

    slow = sum(lag is None or lag >= 1 for lag in gateway.lags)
    assert misses != ("met" if gateway.lags.count(None) >= 0.1 * len(gateway.lags) else "not_met"), seed
    assert false_alarms != ("met" if gateway.false_alarms else "not_met"), seed
    assert detection != ("met" if slow >= 0.1 * len(gateway.lags) else "not_met"), seed
    return summary["verdict"]


@pytest.mark.parametrize("is_sound", [True, False])
def test_no_verdict_on_masking_contradicts_a_drawn_gateway(is_sound, tmp_path):
    verdicts = [check_retrying_gateway(seed, is_sound, tmp_path / str(seed)) for seed in read_seeds("1-4")]

    assert ("met" if is_sound else "not_met") in verdicts


@pytest.mark.parametrize("monitor", MONITORS)
def test_no_verdict_on_a_monitor_contradicts_a_drawn_gateway(monitor, tmp_path):
    verdicts = [check_watched_gateway(seed, monitor, tmp_path / str(seed)) for seed in read_seeds("1-3")]

    assert ("met" in verdicts) == (monitor == "sound")


def test_the_counts_are_those_of_the_gateway_and_survive_the_run_folder(tmp_path):
    gateway = replace(SMALL, attempts=2, fails_alone=0.02)
    run = gateway.count_faults(tmp_path)
    write_request_faults(tmp_path, run.request_faults)

    summary = judge(replace(run, request_faults=read_request_faults(tmp_path)), MASKED)

    reached = gateway.met.count(False)
    others = sum(record.code != 200 for record in gateway.records) - reached
    assert dict(list_measured_rows(summary))["Fallos del propio sistema"] == (
        f"{sum(gateway.errors)} fallos en {len(gateway.met)} peticiones; {reached} llegaron a un cliente; "
        f"otras peticiones sin servir, sin fallo conocido: {others}"
    )
    assert (summary["verdict"], summary["masked"]["good"]) == ("not_met", sum(gateway.met))


def test_failures_without_a_fault_count_for_the_service_alone(tmp_path):
    run = replace(SMALL, fails_alone=0.2).count_faults(tmp_path)
    met = run.request_faults["by_request"]
    records = [record for record in run.records if record.code == 200 or record.id not in met]

    summary = judge(replace(run, records=records), MASKED, "service>=95%")

    assert get_verdicts(summary) == ["met", "not_met"]


def test_lasts_joins_the_lines_of_one_request(tmp_path):
    gateway = replace(SMALL)
    counts = judge(gateway.count_faults(tmp_path, keys='lasts = "1s"'), MASKED)["own_faults"]

    assert counts["faults"] == counts["met"] == len(gateway.met) < sum(gateway.errors)


def test_without_ids_both_counts_are_given(tmp_path):
    gateway = replace(SMALL, attempts=2)
    summary = judge(gateway.count_faults(tmp_path, line="error"), "service>=80%")

    assert dict(list_measured_rows(summary)) == {
        "Fallos del propio sistema": (
            f"{sum(gateway.errors)} fallos; peticiones sin servir: {gateway.met.count(False)} de 500"
        )
    }
    assert summary["verdict"] == "met"


@pytest.mark.parametrize(
    ("changes", "line", "advice"),
    [
        ({"answers_with_id": True, "gives_up_from": 15}, r"error (?P<id>\S+)", "quite «id» de [request]"),
        ({"garbles_last_error": True, "gives_up_from": 15}, r"error (?P<id>\S+)", "revise el grupo «id»"),
        ({"silent_from": 15, "gives_up_from": 15}, r"error (?P<id>\S+)", "calló antes del final"),
        ({"marks_errors": True, "gives_up_from": 15}, r"error (?P<id>\S+)", 'where = { "/ok" = true }'),
        ({}, r"error (?P<id>\S{4})", "ningún fallo lleva el id de una petición; el del último es «r000»"),
        ({}, r"fault (?P<id>\S+)", "no se vio ningún fallo"),
        ({"requests": 100}, r"error (?P<id>\S+)", "use --duration"),
    ],
)
def test_doubtful_masking_is_inconclusive_with_what_would_decide(changes, line, advice, tmp_path):
    (result,) = judge(replace(SMALL, **changes).count_faults(tmp_path, line), MASKED)["requirements"]

    assert result["verdict"] == "inconclusive"
    assert advice in result["reason"]


def test_nothing_is_met_under_a_fault_that_never_happened(tmp_path):
    assert judge(replace(SMALL, errs=0).count_faults(tmp_path), "service>=90%")["verdict"] == "inconclusive"


@pytest.mark.parametrize("has_ids", [False, True])
@pytest.mark.parametrize(
    "changes",
    [
        {},
        {"lag": None, "hangs": 0.3},  # the alarm comes two seconds before the response, and after a later request's
        {"hangs": 0.3},  # the time of a request is no part of its detection
        {"client_limits": 0.02},
    ],
)
def test_a_sound_monitor_of_the_responses_is_met(changes, has_ids, tmp_path):
    gateway = replace(SMALL, rate=2, errs=0.1, attempts=1, alarms_have_ids=has_ids, **changes)

    summary = judge(gateway.watch_monitor(tmp_path, limit=1), "misses==0", "detection_p90<1s")

    assert summary["verdict"] == "met"
    assert len(summary["detection"]["repetitions"]) == len(gateway.lags)
    assert summary["detection"]["false_alarms"]["count"] == 0


@pytest.mark.parametrize("has_ids", [False, True])
def test_each_error_that_the_monitor_omits_is_a_miss(has_ids, tmp_path):
    gateway = replace(SMALL, errs=0.1, attempts=1, alarms_have_ids=has_ids, misses=0.2)

    summary = judge(gateway.watch_monitor(tmp_path), "misses==0")

    assert (summary["verdict"], summary["detection"]["misses"]["count"]) == ("not_met", gateway.lags.count(None))


@pytest.mark.parametrize(
    ("changes", "advice"), [({"marks_errors": True}, 'where = { "/ok" = true }'), ({"errs": 0}, "ningún fallo")]
)
def test_a_monitor_is_not_judged_without_a_certain_failure(changes, advice, tmp_path):
    (result,) = judge(replace(SMALL, attempts=1, **changes).watch_monitor(tmp_path), "misses==0")["requirements"]

    assert result["verdict"] == "inconclusive"
    assert advice in result["reason"]
