"""rapidpro/ureport, pull request 1361 (commit c10da2245); of its five locks, the one of the archive pull.

Trigger: the worker is killed while it imports a poll's archived runs under a Redis lock that never expires.
Harm: the periodic pull sees the key and skips the poll every time, so its new results never arrive.
Fix: the lock gets a lifetime. The killed import itself is not started again, before or after.

Upstream pulls an open poll again and again. Here a poll has one new run, and is pulled until that run is stored.
"""

from contextlib import suppress

import redis
import requests
from django.db import models
from django.http import JsonResponse
from django.urls import path

from celery_proof.tests.support.bugs.kit import API, FIXED, REDIS, Model, app

app.conf.beat_schedule = {"pull": {"task": "bug.pull_new_results", "schedule": 2}}
LEASE = 5  # Upstream: twelve hours for the archives, two for the periodic pull.
store = redis.Redis.from_url(REDIS)


class Poll(Model):
    has_synced = models.BooleanField(default=False)


class Result(Model):
    poll = models.ForeignKey(Poll, on_delete=models.CASCADE)
    run = models.TextField()


def submit(_request):
    poll = Poll.objects.create()
    pull_archives.delay(poll.pk)
    return JsonResponse({"id": poll.pk}, status=202)


urlpatterns = [path("", submit)]


@app.task
def pull_archives(poll_id):
    poll = Poll.objects.get(pk=poll_id)
    with store.lock(f"pull-lock:{poll_id}", timeout=LEASE if FIXED else None):
        requests.get(f"{API}/api/v2/archives").raise_for_status()
        with suppress(Exception):  # An archive that cannot be read is passed over.
            requests.get(f"{API}/archives/{poll_id}", headers={"X-Delay": "1.5"}).raise_for_status()
            Result.objects.get_or_create(poll=poll, run="archived")
    Poll.objects.filter(pk=poll_id).update(has_synced=True)


@app.task
def pull_new_results():
    for poll in Poll.objects.exclude(pk__in=Result.objects.filter(run="new").values("poll_id")):
        key = f"pull-lock:{poll.pk}"
        if not store.get(key):
            with store.lock(key, timeout=LEASE):
                requests.get(f"{API}/api/v2/runs", params={"flow": poll.pk}).raise_for_status()
                Result.objects.get_or_create(poll=poll, run="new")
        Poll.objects.filter(pk=poll.pk).update(has_synced=True)
