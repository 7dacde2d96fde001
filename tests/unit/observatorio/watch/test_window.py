"""A target that fails often, but seldom in a row."""

import pytest

from comun.config.settings import Settings
from comun.config.targets import Targets
from observatorio.watch import target_table
from observatorio.watch.targets.roster import build_roster
from tests.support.histories import Followed


@pytest.mark.parametrize("batch", [1, 7, 500])
@pytest.mark.parametrize(
    ("history", "changes"),
    [
        ("uR" * 4 + "u" * 30, []),
        ("uR" * 5, [(1, "down")]),
        ("Ru" * 5, [(0, "down")]),
        ("uR" * 39, [(1, "down")]),  # one alert, however long it lasts
        ("uRRuu" * 40, [(1, "down")]),  # two good checks do not close it
        ("uuuR" * 20, [(3, "down")]),
        ("uuuuR" * 20, []),  # a fifth
        ("uR" * 5 + "u" * 17, [(1, "down")]),  # two failures are still in the window
        ("uR" * 5 + "u" * 18, [(1, "down"), (10, "up")]),
        ("uR" * 5 + "u" * 18 + "Ru" * 4, [(1, "down"), (10, "up")]),  # the incident's last failure does not count
        ("uRRRRRRRRuu" + "Ru" * 4, [(1, "down"), (9, "up")]),  # nor do those of any other incident
        ("uRuRuRRRuu", [(5, "down"), (8, "up")]),  # three in a row open and close as ever
        ("uRuRuRRRuuRuRuR", [(5, "down"), (8, "up"), (10, "down")]),  # incidents do not overlap
        ("uRuRuRu_uRuR", [(108, "down")]),  # a restart forgets no failure, and is no part of the incident
        ("uRuRuRuR_R", [(108, "down")]),
        ("um" * 10 + "uRu", []),
        ("u" * 14 + "ou" * 5, [(14, "down")]),  # every second check hangs
        ("u" * 14 + "ou" * 9 + "u" * 20, [(14, "down"), (31, "up")]),
        ("uuuuuuuuRRRuuooooooo", [(8, "down"), (11, "up")]),  # an outage's last timeouts arrive after it
    ],
)
def test_a_quarter_of_the_window_opens_an_incident_and_one_failure_at_most_closes_it(history, changes, batch):
    assert Followed(history, batch=batch).changes == changes


@pytest.mark.parametrize(("failures", "needed"), [(2, 4), (3, 5), (6, 10), (30, 50)])
def test_the_window_grows_with_the_threshold(failures, needed):
    followed = Followed("uR" * (needed - 1), failures=failures)
    assert not followed.changes
    assert followed.add("uR").changes == [(1, "down")]


def test_the_alert_and_the_state_say_how_many_checks_failed():
    followed = Followed("u" + "Ru" * 5)
    why = "conexión rechazada; fallaron 5 de las últimas 9 consultas"
    (alert,) = followed.alerts
    assert alert["cause"] == {"code": "refused", "detail": "", "text": why, "failed_checks": 5, "recent_checks": 9}
    assert why in alert["text"]
    assert why in alert["message"]
    assert followed.add("Ru" * 20).state.cause.share == (10, 20)
    assert followed.add("u" * 20).state.cause.share is None


def test_models_heartbeats_and_the_call_center_are_exempt():
    tables = [
        {"name": "site", "url": "http://127.0.0.1:1/"},
        {"name": "model", "url": "bernoulli?p=0.5"},
        {"name": "job", "heartbeat": "1h", "failures": 3},
    ]
    targets = Targets(target_table.build(table, lambda _name: None, 2.0) for table in tables)
    sizes = {name: target.thresholds.window for name, target in build_roster(Settings(), targets).items()}
    assert sizes == {"site": 20, "model": 0, "job": 0, "default": 0}
