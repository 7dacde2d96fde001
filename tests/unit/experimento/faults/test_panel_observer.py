"""What counts as the panel's report of one of the suite's processes."""

from types import SimpleNamespace

import pytest

from experimento.faults.observers.panel import SuitePanel


def make_state(now, *, receptors=1, web="ready", has_broker=True):
    return {
        "now": now,
        "broker": {"ok": has_broker},
        "stations": [{"id": "callcenter", "queue": "callcenter", "workers": receptors}],
        "services": [{"name": "web", "state": web}],
    }


@pytest.mark.parametrize(
    ("name", "states", "expected"),
    [
        ("callcenter", [make_state(1), make_state(2, receptors=0), make_state(3)], "up down up"),
        ("callcenter-2", [make_state(1, receptors=2), make_state(2)], "up down"),  # beside a spare
        ("callcenter", [make_state(1, receptors=0), make_state(2)], "down up"),
        ("callcenter", [make_state(2, receptors=0), make_state(1.8)], "down down"),  # another API process's cache
        ("callcenter", [make_state(1, has_broker=False), {"now": 2}], "unreadable unreadable"),
        ("web", [make_state(1), make_state(2, web="paused"), make_state(3, web="down")], "up down down"),
        ("callcenter-proxy", [make_state(1)], "unreadable"),  # a service that is not reported yet
        ("broker", [make_state(1), make_state(2, has_broker=False)], "up down"),
    ],
)
def test_a_process_is_down_when_the_panel_shows_it_missing(name, states, expected):
    answers = iter(states)
    panel = SuitePanel(SimpleNamespace(fetch_json=lambda _path, _timeout: next(answers)), name)
    assert [panel.read()[0].state.value for _state in states] == expected.split()
