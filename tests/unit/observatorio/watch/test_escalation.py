"""A target that is down only for a warning, and then really fails."""

import random
from dataclasses import replace

import pytest

from comun.causes import Cause, Code
from comun.checks import Check, make_failed
from comun.ids import new_id
from comun.messages import Status
from observatorio.watch.targets.codec import decode_state, encode_state
from observatorio.watch.targets.state import TargetState, Thresholds, apply_escalation, apply_flip, apply_named_answers

START = 1_795_431_073_000_000  # microseconds; an answer comes each second
THRESHOLDS = Thresholds(failures=3, successes=2)
# A history has a letter for each answer: up, certificate, latency, backlog, refused, and refused in a maintenance.
CODES = {"c": Code.CERTIFICATE, "l": Code.LATENCY, "b": Code.BACKLOG, "R": Code.REFUSED, "m": Code.REFUSED}


def make_check(second, letter):
    at = START + second * 1_000_000
    if letter == "u":
        return Check(new_id(at, 0), Status.AVAILABLE, (at, at))
    return make_failed(new_id(at, 0), (at, at), Cause(CODES[letter]))


def follow(history, *, batch=1, restore=lambda state: state):
    """Return the changes of state, and the second at which each escalation's failures began."""
    checks = [make_check(second, letter) for second, letter in enumerate(history)]
    in_maintenance = {check.id for check, letter in zip(checks, history, strict=True) if letter == "m"}
    state, changes, escalations = TargetState(), [], []
    for index in range(0, len(checks), batch):
        state, flips = apply_named_answers(
            state,
            checks[index : index + batch],
            THRESHOLDS,
            60,
            is_in_maintenance=lambda check: check.id in in_maintenance,
        )
        for flip in flips:
            if not flip.is_escalation:
                state = apply_flip(state, "site", flip, flip.at / 1e6 + 3)
                changes.append((flip.at, flip.after))
            elif (escalated := apply_escalation(state, flip)) is not state:
                state = escalated
                escalations.append(round(state.incident.escalated - START / 1e6))
        state = restore(decode_state(encode_state(state)))
    return changes, escalations


@pytest.mark.parametrize("batch", [1, 4, 100])
@pytest.mark.parametrize(
    ("history", "escalations"),
    [
        ("ucccRRR", [4]),
        ("cccRRR", [3]),  # it was never up
        ("ubbbRRR", [4]),
        ("ucccRRcRRuRRl", []),  # never three in a row
        ("uccclll", []),  # another warning
        ("ulllRRRRRRlllRRR", [4]),  # once in an incident
        ("ulllRRRuulllRRR", [4, 12]),
        ("uRRRRRRR", []),
        ("uRRRlRRR", []),  # one slow answer is no recovery
        ("uRRRccRRR", [6]),  # it came back, still with its certificate
        ("ullluuRRRRRR", []),  # an incident of its own
        ("ucccmmmmcc", []),
        ("ucccmmmR", [4]),  # it outlasts the maintenance
    ],
)
def test_real_failures_escalate_a_warning_by_the_usual_threshold(history, escalations, batch):
    assert follow(history, batch=batch)[1] == escalations


def test_a_warning_that_the_last_release_stored_escalates():
    def forget_new_fields(state):
        return state if state.real_failures else replace(state, working=0, was_only_warned=False)

    assert follow("uccccRRR", restore=forget_new_fields)[1] == [5]


@pytest.mark.parametrize("seed", range(20))
def test_the_kind_of_a_failure_changes_no_state(seed):
    chance = random.Random(seed)
    history = "".join(chance.choice("uclR") * chance.randint(1, 4) for _ in range(30))
    plain_history = history.replace("c", "R").replace("l", "R")
    assert follow(plain_history) == (follow(history)[0], [])
