"""One alert when the monitoring stops and one when it resumes, on a clock that the test advances."""

import pytest

from comun.causes import Cause, Code
from comun.store.monitoring import MonitoringReport
from observatorio.watch.alerts.stoppage import Facts, Stoppage, StoppageJudge

EPOCH = 1_790_000_000
CLIENT = Cause(Code.CLIENT, "EMFILE")
POLLS = {
    "well": lambda at: Facts(report=MonitoringReport(at, total=3)),
    "broker": lambda at: Facts("refused"),
    "worker": lambda at: Facts(),
    "frozen report": lambda at: Facts(report=MonitoringReport(0)),
    "no_answers": lambda at: Facts(report=MonitoringReport(at, late=3, is_stalled=True)),
    "given_up": lambda at: Facts(report=MonitoringReport(at), given_up=["callcenter"]),
    "a": lambda at: Facts(report=MonitoringReport(at, late=1, late_causes={"a": CLIENT})),
    "b": lambda at: Facts(report=MonitoringReport(at, late=1, late_causes={"b": None})),
    "awaiting turn": lambda at: Facts(report=MonitoringReport(at, late=1)),
    "call center": lambda at: Facts(report=MonitoringReport(at, is_call_center_silent=True)),
}


def play(*phases, reminder=0, stoppage=None):
    """Poll once a second. Return the alerts, and the seconds at which a ping could be sent."""
    judge, alerts, working = StoppageJudge(20, reminder, 0, stoppage), [], []
    for now, name in enumerate(name for name, seconds in phases for _ in range(seconds)):
        alerts += filter(None, [judge.observe(POLLS[name](now + 1), now, EPOCH + now)])
        working += [now] * judge.is_working
    return alerts, working


def summarize(alerts):
    return ["resumed" if alert["resolved"] else alert["cause"]["code"] for alert in alerts]


@pytest.mark.parametrize("trouble", ["broker", "worker", "no_answers", "given_up"])
def test_a_long_interruption_gives_one_alert_and_one_recovery_with_its_duration(trouble):
    alerts, working = play(("well", 10), (trouble, 100), ("well", 30))
    assert summarize(alerts) == [trouble, "resumed"]
    assert (alerts[0]["since"], alerts[1]["since"], alerts[1]["duration"]) == (EPOCH + 10, EPOCH + 110, 100)
    assert (working[9], working[10] >= 110, working[-1]) == (9, True, 139)


@pytest.mark.parametrize(
    ("phases", "expected"),
    [
        ([("broker", 15), ("well", 5), ("worker", 15)], []),  # ordinary restarts
        ([("broker", 12), ("worker", 12)], ["worker"]),  # causes add up
        ([("broker", 30), ("worker", 30), ("no_answers", 30)], ["broker"]),
        ([("frozen report", 30)], ["worker"]),
        ([("given_up", 5), ("well", 9), ("given_up", 5)], ["given_up"]),  # ready for a moment in a crash loop
        ([("a", 15), ("b", 15), ("a", 15)], []),  # no target stays late
        ([("a", 30), ("awaiting turn", 30), ("a", 30), ("well", 5)], ["some_targets", "resumed"]),
        ([("a", 30), ("b", 30)], ["some_targets", "some_targets"]),
        ([("a", 30), ("broker", 30), ("a", 30), ("worker", 30)], ["some_targets", "broker", "some_targets", "worker"]),
    ],
)
def test_alerts_follow_what_lasts(phases, expected):
    assert summarize(play(("well", 1), *phases)[0]) == expected


def test_a_starting_suite_gets_more_time_but_not_for_ever():
    assert play(("worker", 50), ("well", 5))[0] == []
    assert summarize(play(("worker", 70))[0]) == ["worker"]


def test_an_alert_of_an_earlier_run_gets_its_recovery():
    (alert,), _working = play(("worker", 90), ("well", 5), stoppage=Stoppage("broker", "", EPOCH - 10, EPOCH))
    assert (alert["status"], alert["duration"]) == ("available", 100)


def test_an_open_alert_is_repeated():
    alerts, _working = play(("well", 1), ("broker", 130), reminder=50)
    assert [alert["kind"] for alert in alerts] == ["monitoring", "reminder", "reminder"]


def test_nothing_is_pinged_while_the_periodic_checks_of_the_call_center_are_unanswered():
    assert play(("call center", 60)) == ([], [])


def test_the_message_is_in_the_language_of_the_environment_and_the_text_in_spanish(monkeypatch):
    monkeypatch.setenv("LANGUAGE", "en")
    (stopped, resumed), _working = play(("a", 30), ("well", 5))
    assert stopped["text"] == "Vigilancia incompleta: algunos destinos no se pueden consultar (a: client:EMFILE)"
    assert stopped["message"].startswith("Monitoring incomplete\nCause: some targets cannot be checked")
    assert resumed["message"].endswith("Duration: 30 s")
