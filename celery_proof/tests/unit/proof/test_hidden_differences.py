"""One difference, harm or doubt must not hide another in the same trial."""

from dataclasses import replace

import pytest

from celery_accounting.effects.record import Action
from celery_proof.proof.compare.flaws import list_failing_calls
from celery_proof.proof.judge.stored_harms import list_hidden_doubts, list_row_harms
from celery_proof.proof.judge.verdict import judge_trial
from celery_proof.proof.model.declarations import Declarations
from celery_proof.proof.model.evidence import Overlap
from celery_proof.proof.model.points import Rival
from celery_proof.proof.model.row import SecondRun
from celery_proof.tests.support.trials import call, change_rows, insert, make_trial
from experimento.causes.trials import Trial

MAIL = call("mail", "smtp.test:25", line=1)


def list_differences(effects):
    return sorted(f"{effect.deviation} {effect.where.removeprefix('tasks.py:')}" for effect in effects)


def test_a_lost_mail_hides_no_missing_rows():
    usual = [MAIL, insert("lines", "a", "b", line=2)]

    row = judge_trial(*make_trial(usual, [insert("lines", "c", line=2)]))

    assert list_differences(row.effects) == ["missing 1", "missing 2"]


def test_a_repeated_row_hides_no_missing_rows():
    usual = [insert("invoices", "a"), insert("lines", "b", "c", line=2)]
    effects = [insert("invoices", "d"), insert("invoices", "e"), insert("lines", "f", line=2)]

    assert list_differences(judge_trial(*make_trial(usual, effects)).effects) == ["missing 2", "repeated 1"]


def test_a_write_that_the_row_can_do_without_hides_no_doubt_about_a_mail():
    def store_state(before, after, line):
        return change_rows("jobs", ("1", {"state": before}, {"state": after}), line=line)

    usual = [store_state("new", "started", 2), MAIL, store_state("started", "done", 3)]
    done = store_state("new", "done", 3)
    for_other_caller = MAIL._replace(stack=(*MAIL.stack, "tasks.py:9"))

    assert judge_trial(*make_trial(usual, [MAIL, done])).effects == ()
    assert "unexpected 1" in list_differences(judge_trial(*make_trial(usual, [for_other_caller, done])).effects)


def test_accepting_one_repeated_mail_does_not_explain_the_missing_mail_of_another_line():
    receipt = call("mail", MAIL.target, line=2)
    evidence, usual = make_trial([MAIL, receipt], [MAIL, MAIL])
    row = judge_trial(evidence, usual)
    repeats = [harm for harm in list_row_harms(row, ()) if harm.is_repeat]

    (doubt,) = list_hidden_doubts(row, repeats, accepted=repeats)

    assert list_differences(doubt.effects) == ["missing 2"]


@pytest.mark.parametrize(
    ("extra_effects", "differences"),
    [
        ([], ["missing 2"]),
        ([MAIL], ["missing 2", "repeated 1"]),
        ([call("http", "POST chat.test/messages", line=3)], ["missing 2", "unexpected 3"]),
    ],
)
def test_a_lost_update_is_found_beside_another_race_or_a_doubt(extra_effects, differences):
    def store_count(count):
        return call("redis", "SET visits", Action.SET, line=2, values={"visits": (str(count),)})

    one_run = [MAIL, store_count(1)]
    evidence, usual = make_trial(one_run, [*one_run, store_count(1), *extra_effects], Trial.OVERLAP)
    sequence, _usual = make_trial(one_run, [*one_run, store_count(2)])
    crash = replace(evidence.crash, point=replace(evidence.point, rival=Rival.REQUEST))

    row = judge_trial(replace(evidence, crash=crash, overlap=Overlap(sequence.observation, SecondRun.ENDED)), usual)

    assert list_differences(row.effects) == differences


@pytest.mark.parametrize(
    ("kind", "target", "treatments", "severity"),
    [
        ("process", "transfer", {}, "low"),
        ("process", "transfer", {"process transfer": "payment"}, "high"),
        ("http", "POST bank.test/refunds", {}, "high"),
        ("http", "POST bank.test/refunds", {"http POST bank.test/refunds": "work"}, "low"),
    ],
)
def test_a_doubt_beside_an_accepted_charge_is_high_only_if_it_is_a_payment_too(kind, target, treatments, severity):
    charge = call("http", "POST bank.test/charges")
    evidence, usual = make_trial([charge], [charge, charge, call(kind, target, line=2)])
    row = judge_trial(evidence, replace(usual, declared=Declarations({"work": False}, treatments)))
    repeats = [harm for harm in list_row_harms(row, ()) if harm.is_repeat]

    (doubt,) = list_hidden_doubts(row, repeats, accepted=repeats)

    assert doubt.severity == severity


DELETE = call("http", "DELETE search.test/items/*", Action.REMOVE, line=2)
PUT = call("http", "PUT search.test/items/*", Action.SET, line=3)


@pytest.mark.parametrize(
    ("ended_calls", "is_failing"),
    [
        ([DELETE], False),
        ([MAIL], True),  # its service may not be running
        ([PUT], False),  # its service runs, and had nothing to delete
        ([DELETE._replace(action=Action.UNSURE), PUT], True),  # it got a status 500
    ],
)
def test_a_delete_that_never_succeeds_is_reported_like_any_other_write(ended_calls, is_failing):
    _evidence, usual = make_trial([DELETE, *ended_calls], [])
    start, *ends = usual.last.observation.operations
    observation = replace(usual.last.observation, operations=[start._replace(has_ended=False), *ends])
    usual = replace(usual, baselines=[replace(usual.last, observation=observation)] * 2)

    assert [failing.target for failing in list_failing_calls(usual)] == [DELETE.target] * is_failing
