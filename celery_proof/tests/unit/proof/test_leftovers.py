"""What an earlier trial left is not this trial's."""

from dataclasses import replace

import pytest

from celery_proof.proof.compare.request import ObservedRequest
from celery_proof.proof.judge.verdict import CRASH_POLICY, analyze, judge_trial
from celery_proof.proof.model.row import NextTick
from celery_proof.proof.observe.leftovers import Leftovers, Mix
from celery_proof.tests.support.trials import TASK, call, change_rows, make_trial


def send(key):
    return call("http", "POST sms.test/messages", line=1)._replace(item=key, content=[f"to {key}"])


def mark(key):
    return change_rows("due", (key, {"to": f"to {key}", "state": "new"}, {"state": "sent"}), line=2)


def remind(*keys):
    return [effect for key in keys for effect in (send(key), mark(key))]


class Proof:
    """Judges the trials of a tick in turn. Each has its fault after `before_fault` effects."""

    def __init__(self, work=remind):
        self._work = work
        self.usual = replace(self._make_trial([])[1], needs_work=True)
        self.leftovers = Leftovers(self.usual)

    def run(self, effects, before_fault=0):
        evidence, _usual = self._make_trial(effects)
        operations = evidence.observation.operations
        runs = ["first"] * before_fault + ["second"] * len(operations)
        operations = [operation._replace(run=run) for operation, run in zip(operations, runs, strict=False)]
        rows = {change.row for effect in effects for change in effect.changes or ()}
        observation = replace(
            evidence.observation,
            operations=operations,
            operations_before_fault=before_fault,
            earlier_rows=frozenset(rows & self.leftovers.rows.keys()),
        )
        evidence = replace(evidence, observation=observation)
        analysis = analyze(evidence, CRASH_POLICY, self.usual)
        request = ObservedRequest(self.usual, observation)
        mix = self.leftovers.find_mix(analysis, request)
        self.leftovers.note_trial(analysis, request)
        self.leftovers.forget_removed_rows(operations)
        return judge_trial(evidence, self.usual).outcome, mix

    def _make_trial(self, effects):
        return make_trial(self._work("b"), effects, first_effects=self._work("a"), next_tick=NextTick(TASK, 60))


POSTPONE = change_rows("due", ("old", {"to": "to old", "state": "new", "due": 0}, {"due": 9}), line=3)


@pytest.mark.parametrize(
    ("effects", "before_fault", "outcome", "mix"),
    [
        (remind("own"), 0, "once", Mix.NONE),
        (remind("own", "old"), 2, "once", Mix.SEPARABLE),  # it falls due in the next tick
        ([send("own"), *remind("old", "own")], 1, "effect_twice", Mix.SEPARABLE),  # its own repeat is still certain
        ([send("old"), *remind("old", "own")], 1, "once", Mix.AT_FAULT),  # that says nothing about its own row
        (remind("old"), 0, "once", Mix.NONE),  # it took a row that was given back, as with a coupon
    ],
)
def test_a_row_that_an_earlier_trial_postponed_is_no_repeat(effects, before_fault, outcome, mix):
    proof = Proof()
    assert proof.run([POSTPONE], 1)[0] == "lost"
    assert proof.run(effects, before_fault) == (outcome, mix)


def test_the_key_of_a_deleted_row_is_free_again():
    proof = Proof()
    proof.run([POSTPONE], 1)
    assert list(proof.leftovers.rows) == ["due old"]
    proof.run([*remind("own"), change_rows("due", ("old", {"state": "new"}, None), line=4)])
    assert "due old" not in proof.leftovers.rows


@pytest.mark.parametrize(
    ("has_earlier_loss", "keys", "mix"),
    [
        (True, ["own", "old"], Mix.SEPARABLE),
        (True, ["own", "own"], Mix.NONE),
        (False, ["own", "old"], Mix.NONE),
    ],
)
def test_without_rows_a_trial_with_a_second_recipient_is_made_again_after_a_loss(has_earlier_loss, keys, mix):
    proof = Proof(lambda key: [send(key)])
    if has_earlier_loss:
        proof.run([])
    assert proof.run(list(map(send, keys)))[1] is mix
