"""A value on which the baselines agree by chance is no finding. The truth is how each test makes its values."""

import random
from dataclasses import replace
from itertools import chain, count, cycle, repeat

import pytest

from celery_accounting.effects.digests import NULL
from celery_accounting.effects.record import Action
from celery_accounting.faults import FaultEvent, FaultEventKind
from celery_proof.proof.controls import add_controls, select_suspects
from celery_proof.proof.judge.verdict import judge_trial
from celery_proof.tests.support.trials import call, change_rows, make_trial
from experimento.causes.trials import Trial

IDS = count()


def write_mail(value, amount=50):
    return call("mail", "smtp.test:25", content=(*str(value).split(), f"order {next(IDS)}", "costs", f"eur {amount}"))


def write_key(value, amount=50):
    return call("redis", "HSET order", Action.SET, values={"note": (str(value),), "amount": (str(amount),)})


def insert_row(value, amount=50):
    key = next(IDS)
    return change_rows("orders", (key, None, {"id": key, "note": value, "amount": amount}))


def update_row(value, amount=50):
    """The column begins as 1, so storing 1 does not change it."""
    note = {} if value == 1 else {"note": value}
    return change_rows("orders", (next(IDS), {"note": 1, "amount": -1}, {"amount": amount, **note}))


each_effect = pytest.mark.parametrize("write", [write_mail, write_key, insert_row, update_row])


class Proof:
    """One trial, after two baselines that both wrote 0. Each control takes a second."""

    def __init__(self, write, effects, trial=Trial.CHILD_KILL):
        self.trial, self.usual = make_trial([write(0)], effects, trial, first_effects=[write(0)])
        self.now = 600.0

    def sleep(self, seconds):
        self.now += seconds

    def list_deviations(self):
        return [effect.deviation for effect in judge_trial(self.trial, self.usual).effects]

    def send_controls(self, make_effects):
        def send():
            effects = make_effects()
            self.sleep(1)
            return make_trial(effects, effects)[0].observation if effects else None

        assert select_suspects([self.trial], self.usual)
        self.usual = add_controls(self.usual, [self.trial], send, lambda: self.now, self.sleep)


@each_effect
@pytest.mark.parametrize("source", ["greeting", "shard", "duration", "tens", "minute"])
def test_a_value_that_varies_by_itself_is_no_finding(write, source):
    for seed in range(3):
        chance = random.Random(f"{source} {seed}")
        unusual_value = {"greeting": "good morning", "shard": 1}.get(source, 2)
        proof = Proof(write, [write(unusual_value)])
        assert set(proof.list_deviations()) == {"altered"}

        proof.send_controls(draw_requests(write, source, chance, proof).__next__)

        assert proof.list_deviations() == []


def draw_requests(write, source, chance, proof):
    for number in count(chance.randrange(30, 60)):
        values = {
            "greeting": chance.choice([0, "hi", "good morning"]),
            "shard": chance.randrange(2),
            "duration": int(chance.expovariate(0.3)),
            "tens": number // 10,
            "minute": int(proof.now // 60),
        }
        yield [write(values[source])]


@each_effect
@pytest.mark.parametrize(
    "make_amounts",
    [
        lambda: repeat(50),  # only the trial is wrong
        lambda: repeat(7),  # its damage lasts
        lambda: count(7),  # grows
        lambda: chain([7, 7, 7], repeat(50)),  # heals at once
        lambda: chain([7, 20, 40], repeat(50)),  # heals by steps
    ],
)
def test_an_amount_that_a_fault_made_wrong_stays_a_finding_beside_a_varying_value(write, make_amounts):
    proof = Proof(write, [write(2, amount=7)])
    values, amounts = cycle([0, 2]), make_amounts()

    proof.send_controls(lambda: [write(next(values), next(amounts))])

    assert set(proof.list_deviations()) == {"altered"}


@each_effect
def test_a_varying_value_may_not_become_null(write):
    proof = Proof(write, [write(NULL)])
    values = cycle([0, 2])

    proof.send_controls(lambda: [write(next(values))])

    assert set(proof.list_deviations()) == {"altered"}


@pytest.mark.parametrize("write", [write_mail, insert_row])
@pytest.mark.parametrize(("times", "deviation"), [(0, "missing"), (2, "repeated")])
def test_controls_excuse_no_missing_or_repeated_effect_even_if_they_have_it_too(write, times, deviation):
    proof = Proof(write, [write(2) for _time in range(times)])
    requests = [[write(0)], [write(2)], [write(3) for _time in range(times)]]
    proof.usual = replace(proof.usual, controls=[Proof(write, effects).trial.observation for effects in requests])

    assert proof.list_deviations() == [deviation]
    assert select_suspects([proof.trial], proof.usual) == []


def test_storing_the_same_varying_value_twice_is_no_repeat():
    proof = Proof(write_key, [write_key(2), write_key(2)])
    values = iter([2, 2, 3])
    assert proof.list_deviations() == ["repeated"]

    proof.send_controls(lambda: [write_key(next(values))])

    assert proof.list_deviations() == []


def test_a_varying_value_after_a_swallowed_error_is_no_record_of_it():
    notify = call("http", "POST chat.test/messages", line=9)
    proof = Proof(insert_row, [])
    trial, _usual = make_trial([notify], [notify, insert_row(2)], Trial.TASK_ERROR)
    _trial, proof.usual = make_trial([notify, insert_row(0)], [], first_effects=[notify, insert_row(0)])
    refused, write = trial.observation.operations
    observation = replace(trial.observation, operations=[refused._replace(effects=[]), write])
    error = FaultEvent("token", FaultEventKind.INJECTED, process=refused.process, number=refused.number)
    proof.trial = replace(trial, observation=observation, fault_log=[error])
    values = cycle([0, 2])
    assert judge_trial(proof.trial, proof.usual).outcome == "noted"

    proof.send_controls(lambda: [notify, insert_row(next(values))])

    assert judge_trial(proof.trial, proof.usual).error.outcome == "swallowed"


def test_a_control_that_goes_wrong_is_the_last_and_leaves_the_finding():
    proof = Proof(write_mail, [write_mail(2)])

    proof.send_controls(iter([[write_mail(0)], []]).__next__)

    assert proof.list_deviations() == ["altered"]
