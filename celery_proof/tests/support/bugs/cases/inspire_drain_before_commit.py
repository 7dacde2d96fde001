"""inspirehep/inspire-next, commit ac0333652 (June 2017). I read the diff.

Trigger: the worker is killed while a periodic task drains a Redis list of records from the legacy system.
Harm: each record leaves the list once it is written, but the only commit comes when the list is empty. The records
handled so far are then in neither place. (The commit's message speaks of very long lists; the loss is my reading.)
Fix: commit each record before it is taken off the list.
Scaled: the self-renewing lock of 120 s is 5 s. The interval is not in the repository; a minute is assumed.
"""

import time

import redis
from django.db import connection, models, transaction

from celery_proof.tests.support.bugs.kit import FIXED, REDIS, Model, app

TICK = ("bug.migrate_pushed_records", "60s")
INBOX = "legacy_records"
store = redis.Redis.from_url(REDIS)


class Record(Model):
    number = models.IntegerField(unique=True)
    title = models.TextField()


class LegacyCopy(Model):
    number = models.IntegerField(unique=True)
    is_valid = models.BooleanField()


def prepare():
    for _ in range(2):
        store.rpush(INBOX, store.incr("legacy_last_number"))


def migrate(number):
    time.sleep(1.5)  # The conversion from MARCXML.
    try:
        Record.objects.update_or_create(number=number, defaults={"title": f"Paper {number}"})
        is_valid = True
    except Exception:
        is_valid = False
    LegacyCopy.objects.update_or_create(number=number, defaults={"is_valid": is_valid})


def drain(lock):
    while store.llen(INBOX):
        lock.reacquire()
        for number in store.lrange(INBOX, 0, 0):
            migrate(int(number))
            if FIXED:
                transaction.commit()
        store.lpop(INBOX)


@app.task(ignore_result=True)
def migrate_pushed_records():
    lock = store.lock("migration_lock", timeout=5)
    if not lock.acquire(blocking=False):
        return
    try:
        transaction.set_autocommit(False)  # As in a SQLAlchemy session, nothing lasts without a commit.
        try:
            drain(lock)
        finally:
            if not FIXED:
                transaction.commit()
    finally:
        connection.close()
        lock.release()
