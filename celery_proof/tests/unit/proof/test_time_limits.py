"""The proof waits for a claim only if it lapses soon, and announces that wait."""

import pytest

from celery_accounting.effects.record import Action
from celery_proof.proof.judge.continuation import measure_claims
from celery_proof.tests.support.trials import call, make_trial

UNLOCK = call("redis", "DEL lock", Action.REMOVE, line=3)._replace(item="lock")


@pytest.mark.parametrize(("expiry", "seconds"), [(60, 60), (3_600, 0), (0, 0)])
def test_looping_tasks_may_wait_only_for_a_lock_that_expires_soon(expiry, seconds):
    lock = call("redis", "SET lock", Action.SET, expiry=expiry)._replace(item="lock")
    mark = call("redis", "SET done", Action.SET, line=2, expiry=600)
    evidence, usual = make_trial([lock, mark, UNLOCK], [lock, mark])
    assert measure_claims(evidence.observation.operations, usual) == seconds
    assert measure_claims(usual.last.observation.operations, usual) == 0
