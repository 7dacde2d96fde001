"""When an invalid targets file is alerted."""

import pytest

from observatorio.watch.alerts.refusal import RefusalJudge


def list_alerts(judge, *phases):
    """Poll once a second through phases of (errors, seconds). Return each alert's second and status."""
    polls = [errors for errors, seconds in phases for _second in range(seconds)]
    alerts = [judge.observe(errors, now, 1.8e9 + now) for now, errors in enumerate(polls)]
    return [(now, alert["status"]) for now, alert in enumerate(alerts) if alert]


@pytest.mark.parametrize(
    ("phases", "alerts"),
    [
        ([("typo", 59), ("", 1), ("typo", 59), ("", 60)], []),  # mended in time
        ([("typo", 30), ("another", 7_170), ("", 60)], [(60, "unavailable"), (7_205, "available")]),
        ([("typo", 70), (None, 60), ("", 2), ("typo", 70)], [(60, "unavailable")]),  # the store restarts
    ],
)
def test_a_file_that_stays_invalid_gives_one_alert_and_one_recovery(phases, alerts):
    assert list_alerts(RefusalJudge(), *phases) == alerts


def test_a_delivered_alert_outlasts_restarts(tmp_path):
    def restart(errors):
        judge = RefusalJudge(tmp_path / "refusal.json", lambda: errors)
        alerts = list_alerts(judge, ("", 100))
        judge.save()
        return alerts

    assert list(map(restart, ["typo", "typo", "", ""])) == [[(0, "unavailable")], [], [(5, "available")], []]
