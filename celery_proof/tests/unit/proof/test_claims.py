"""Every rule reads a release from the same history."""

import pytest

from celery_accounting.effects.record import Action
from celery_proof.proof.compare.claims import Claims
from celery_proof.tests.support.trials import call, update

LOCK = call("redis", "SET lock", Action.SET)


@pytest.mark.parametrize(
    ("target", "action"),
    [("DEL lock", Action.REMOVE), ("UNLINK lock", Action.CACHE), ("EVALSHA lock", Action.REMOVE)],
)
def test_a_lock_is_held_until_any_deletion_of_its_key(target, action):
    release = call("redis", target, action, line=2)._replace(item=LOCK.item)
    usual = Claims([LOCK, release])

    assert usual.lock_operations == [LOCK, release]
    assert usual.list_held_locks(usual) == []
    assert Claims([LOCK, release, LOCK]).list_held_locks(usual) == [LOCK]
    assert Claims([release]).lock_operations == []


def test_a_release_is_foreign_only_if_its_run_never_took_the_claim():
    claim = update("jobs", "state", 0, 5)
    release = update("jobs", "state", 5, 0, line=2)

    assert Claims([claim]).find_foreign_release([release]) == "tasks.py:2"
    assert Claims([claim]).find_foreign_release([claim, release]) == ""
