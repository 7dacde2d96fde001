"""A redelivery that the settings make a high risk is tried, and its harm is rated alike."""

from dataclasses import replace

import pytest

from celery_proof.diagnosis.deployment import Deployment, Expected
from celery_proof.diagnosis.model import Risk
from celery_proof.diagnosis.risk_rating import add_redeliveries
from celery_proof.proof.judge.occasion import can_be_high, is_long_task
from celery_proof.proof.judge.verdict import judge_trial
from celery_proof.proof.model.evidence import Overlap
from celery_proof.proof.model.points import Rival
from celery_proof.proof.model.row import SecondRun
from celery_proof.tests.support.trials import TASK, call, make_trial
from experimento.causes.catalogue import Diagnosis
from experimento.causes.model import Fact
from experimento.causes.trials import Trial

MAIL = call("mail", "smtp:25")
CAUSE = Diagnosis.RUN_BEYOND_TIMEOUT
LONG_RUN = Risk(CAUSE, CAUSE.remedy, Fact.of("long_run", timeout=3_600), (TASK,))


def make_overlap(risk, effects, rival=Rival.REDELIVERY):
    """Return two runs that have the same effects at once as in sequence, and their baselines."""
    evidence, usual = make_trial([MAIL], effects, Trial.OVERLAP)
    crash = replace(evidence.crash, point=replace(evidence.point, rival=rival))
    evidence = replace(evidence, crash=crash, overlap=Overlap(evidence.observation, SecondRun.ENDED))
    return evidence, add_redeliveries(usual, [risk], Deployment([], Expected(deadline=30), append_only=True))


@pytest.mark.parametrize(
    ("risk", "severities"),
    [
        (LONG_RUN, ["high"]),
        (replace(LONG_RUN, fact=Fact("unlimited_prefetch"), tasks=()), ["high"]),
        (replace(LONG_RUN, diagnosis=Diagnosis.ETA_BEYOND_TIMEOUT), ["high"]),
        (replace(LONG_RUN, tasks=("another",)), []),
        (replace(LONG_RUN, is_tradeoff=True), []),
        (replace(LONG_RUN, fact=Fact.of("long_wait", timeout=3_600)), []),  # it is low, since no run comes near that
    ],
)
def test_a_task_that_always_sends_does_harm_only_if_its_redelivery_is_a_high_risk(risk, severities):
    evidence, usual = make_overlap(risk, [MAIL, MAIL])
    assert [harm["severity"] for harm in judge_trial(evidence, usual).diagnoses] == severities
    assert can_be_high(evidence.point, usual) == bool(severities)
    assert not is_long_task(TASK, usual)


@pytest.mark.parametrize(("effects", "rival"), [([MAIL], Rival.REDELIVERY), ([MAIL, MAIL], Rival.REQUEST)])
def test_one_mail_for_each_message_is_no_harm(effects, rival):
    assert judge_trial(*make_overlap(LONG_RUN, effects, rival)).is_flawless
