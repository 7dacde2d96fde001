"""A target that is down for a warning, and really fails before, between or meanwhile."""

import json
import random

import pytest

from observatorio.watch.alerts.delivery import plan_keys
from observatorio.watch.targets.codec import decode_state, encode_state
from tests.support.histories import Followed


def list_outage_changes(history, **options):
    """Return the second at which each real outage began behind a warning, and negated, at which each ended."""
    return Followed(history, **options).outage_changes


@pytest.mark.parametrize("batch", [1, 4, 100])
@pytest.mark.parametrize(
    ("history", "changes"),
    [
        ("ucccRRR", [4]),
        ("cccRRR", [3]),  # it was never up
        ("ubbbRRR", [4]),
        ("ucccRRcRRuRRl", [4]),  # never three in a row, but five of twenty
        ("ucccRRcRRl", []),  # never three in a row
        ("uccclll", []),  # another warning
        ("ulllRRRRRRlllRRR", [4, -10, 13]),
        ("ucccRRRccRRRccRRRcc", [4, -7, 9, -12, 14, -17]),
        ("ulllRRRuulllRRR", [4, 12]),  # the incident's recovery is also the outage's
        ("uRRRRRRR", []),
        ("uRRRlRRR", []),  # one slow answer is no recovery
        ("uRRRccRRR", [-4, 6]),  # it came back, still with its certificate
        ("ullluuRRRRRR", []),  # an incident of its own
        ("ucccmmmmcc", []),
        ("ucccmmmR", [4]),  # it outlasts the maintenance
        ("uccc" + "Rc" * 30, [4]),  # every second check really fails
        ("uccc" + "Rccc" * 10 + "c" * 20, [4, -41]),
        ("u" + "lu" * 10 + "RRRuu", [21, -24]),  # it is slow now and then
        ("uccccccccRRRccccccoooooo", [9, -12]),  # the outage's last timeouts arrive after it
    ],
)
def test_each_real_outage_begins_and_ends_by_the_usual_rules(history, changes, batch):
    assert list_outage_changes(history, batch=batch) == changes


@pytest.mark.parametrize(
    ("before", "after", "changes"),
    [("ucccc", "RRR", [5]), ("ucccRRR", "RRRccRRR", [4, -10, 12]), ("uRRR", "ccRRR", [-4, 6])],
)
def test_an_incident_that_the_last_release_stored_goes_on(before, after, changes):
    followed = Followed(before)
    stored = json.loads(encode_state(followed.state))
    for name in ("window", "real_window", "is_only_warned"):
        stored.pop(name, None)
    followed.state = decode_state(json.dumps(stored | {"was_only_warned": True}))
    assert followed.add(after).outage_changes == changes


def make_history(seed):
    chance = random.Random(seed)
    return "".join(chance.choice("uuclR") * chance.randint(1, 4) for _ in range(60))


@pytest.mark.parametrize("seed", range(20))
def test_the_kind_of_a_failure_changes_no_state(seed):
    history = make_history(seed)
    plain = Followed(history.replace("c", "R").replace("l", "R"))
    assert (plain.changes, plain.outage_changes) == (Followed(history).changes, [])


@pytest.mark.parametrize("seed", range(40))
def test_a_pager_has_a_new_key_open_in_every_outage_and_none_at_the_end(seed):
    history = make_history(seed) + "u" * 20
    followed = Followed("")
    open_keys, closed_keys, seen = {}, set(), 0
    for second, letter in enumerate(history):
        for alert in followed.add(letter).alerts[seen:]:
            for suffix, is_open in plan_keys(alert).items():
                key = alert["first_failure"], suffix
                if is_open:
                    assert key not in closed_keys | open_keys.keys()
                    open_keys[key] = alert["cause"] and alert["cause"]["code"]
                else:
                    open_keys.pop(key, None)
                    closed_keys.add(key)
        seen = len(followed.alerts)
        if history[: second + 1].endswith("RRR"):
            assert list(open_keys.values()).count("refused") == 1
    assert not open_keys
