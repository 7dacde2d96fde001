"""A task is killed before its body begins, and the client has its id in a result backend. Only effects can help it."""

from dataclasses import replace

import pytest

from celery_accounting.effects.record import EffectKind
from celery_accounting.event import Event, Kind
from celery_proof.diagnosis.deployment import Deployment, Expected
from celery_proof.diagnosis.model import Risk
from celery_proof.diagnosis.risk_rating import rate_risk
from celery_proof.proof.judge.model import Analysis
from celery_proof.proof.judge.rating import rate_verdict
from celery_proof.proof.judge.verdict import CRASH_POLICY, make_row
from celery_proof.proof.model.evidence import Crash, Evidence, Observation, RequestState
from celery_proof.proof.model.points import CrashPoint, Deviation, EffectDifference
from celery_proof.proof.model.row import CrashOutcome
from celery_proof.proof.model.severity import Damage
from celery_proof.proof.model.steps import CrashStep
from celery_proof.tests.support.trials import call, make_trial
from experimento.account.outcomes import Ending, Outcome
from experimento.causes.catalogue import Diagnosis, Remedy
from experimento.causes.model import Fact
from experimento.causes.trials import Trial
from experimento.journal.tasks import Stage

UNSENT = EffectDifference(Deviation.MISSING, "export", EffectKind.MAIL, "", "tasks.py:7", expected=1)


def analyze_kill(step, *, taken_over, differences=(), witnessed=None):
    crash = Crash(CrashPoint("export", step, Trial.WORKER_KILL), "t1", time=2, has_begun=step.has_begun)
    start = Event(**dict.fromkeys(Event._fields, ""))._replace(time="1", kind=Kind.STARTED, task="t1", request="t1")
    ending = Ending(Outcome.LOST, Stage.BROKEN_OFF, "t1")
    state = RequestState([start], ending, effects=witnessed, has_backend=True)
    evidence = Evidence(crash, "t1", state, Observation(()))
    return Analysis(evidence, differences=differences, taken_over=taken_over)


def judge_kill(step, **fields):
    analysis = analyze_kill(step, **fields)
    return make_row(CRASH_POLICY.decide(analysis), analysis.evidence, None)


@pytest.mark.parametrize(("taken_over", "damage"), [({"export"}, Damage.RESULT), (set(), Damage.LOSS)])
def test_only_the_result_is_missing_once_a_sweeper_did_the_work(taken_over, damage):
    analysis = analyze_kill(CrashStep.STARTED, taken_over=taken_over)
    _evidence, usual = make_trial([call("mail", "", line=5)], [])
    verdict = rate_verdict(CRASH_POLICY.decide(analysis), analysis, usual)
    assert [harm.rating.damage for harm in verdict.harms] == [damage]


@pytest.mark.parametrize("step", [CrashStep.RESERVED, CrashStep.STARTED, CrashStep.EFFECT])
def test_work_that_a_sweeper_finished_is_lost_only_in_celerys_records(step):
    assert judge_kill(step, taken_over={"export"}).is_only_in_records


@pytest.mark.parametrize(
    "fields",
    [
        {"taken_over": set()},  # it has no visible effects, so none is missing
        {"taken_over": {"notify"}},
        {"taken_over": {"export"}, "differences": [UNSENT]},
        {"taken_over": {"export"}, "differences": [replace(UNSENT, deviation=Deviation.UNSEEN)]},
        {"taken_over": {"export"}, "witnessed": 0},
    ],
)
def test_a_body_that_never_began_is_lost_unless_all_its_work_was_seen(fields):
    row = judge_kill(CrashStep.STARTED, **fields)
    assert row.outcome is CrashOutcome.LOST
    assert not row.is_only_in_records


@pytest.mark.parametrize(("taken_over", "damage"), [({"export"}, Damage.TAKEN_OVER), (set(), Damage.LOSS)])
def test_early_acknowledgement_loses_no_work_that_a_sweeper_finishes(taken_over, damage):
    rows = [judge_kill(CrashStep.EFFECT, taken_over=taken_over), judge_kill(CrashStep.FINISHED, taken_over=set())]
    risk = Risk(Diagnosis.EARLY_ACK, Remedy("late_ack_and_reject"), Fact("early_ack"), ("export",))
    _evidence, usual = make_trial([call("mail", "smtp")], [])
    assert rate_risk(risk, Deployment([], Expected(deadline=30), append_only=None), usual, rows).damage is damage
