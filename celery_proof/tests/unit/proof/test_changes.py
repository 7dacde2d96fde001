"""Which repeated writes to Redis count as changes."""

import time

import pytest

from celery_accounting.effects.digests import Digests
from celery_accounting.effects.record import Action, Effect, EffectKind
from celery_proof.proof.compare.changes import ChangeCounter
from celery_proof.proof.model.recording import OwnedEffect, Recording


def write(key, value, action=Action.SET, line=1):
    values = Digests(b"salt").describe_fields(key, [("", value)])
    return OwnedEffect("task", Effect(EffectKind.REDIS, key, (f"tasks.py:{line}",), action, key, values))


def count_changes(first, second):
    (tally,) = ChangeCounter([Recording([first])]).tally(Recording([first, second])).values()
    return tally.changes, tally.doubts


@pytest.mark.parametrize(("key", "counts"), [("last_seen:7", (1, 0)), ("user:7", (2, 1)), ("balance:7", (2, 0))])
def test_the_key_tells_whether_a_number_near_the_epoch_has_changed(key, counts):
    now = int(time.time())
    assert count_changes(write(key, now), write(key, now + 1)) == counts


def test_an_unreadable_value_is_a_doubt():
    assert count_changes(write("user", object()), write("user", object())) == (2, 1)


def test_removing_the_lock_of_a_crashed_run_is_no_change():
    lock = write("lock", 1)
    unlock = write("lock", None, Action.REMOVE, line=2)
    clean_up = write("lock", None, Action.REMOVE, line=3)
    assert ChangeCounter([Recording([lock, unlock])]).tally(Recording([lock, clean_up, lock, unlock])) == {}
