"""hypothesis/lms, commit b39a4f166 (issue 5346).

Trigger: a worker is killed in the middle of a batch of digests, and the broker delivers the batch again.
Harm: the instructors whose mails were already queued get their digest twice.
Fix: each mail carries a key of user and day. The mail task skips a key that is in a table, and adds it after sending.
Upstream accepts that a kill between the sending and the commit still repeats that one mail.

Upstream reads the annotations with a POST that changes nothing; here it is a GET.
"""

import random

import requests
from django.db import models, transaction
from django.http import JsonResponse
from django.urls import path
from django.utils import timezone

from celery_proof.tests.support.bugs.kit import API, FIXED, Model, app


class Instructor(Model):
    pass


class DoneKey(Model):
    key = models.TextField(unique=True)


def submit(_request):
    """Stand for the nightly task that cuts the instructors into batches."""
    with transaction.atomic():
        ids = [Instructor.objects.create().pk for _ in range(2)]
    send_digests.delay(instructor_ids=ids)
    return JsonResponse({"ids": ids}, status=202)


urlpatterns = [path("", submit)]


@app.task(bind=True, acks_late=True, max_retries=2)
def send_digests(self, *, instructor_ids):
    delay = 3600 * (1 + self.request.retries) + random.randint(0, 900)
    not_queued = []
    with transaction.atomic():
        try:
            requests.get(f"{API}/bulk/annotation", headers={"X-Delay": "1.5"}, timeout=60).raise_for_status()
            for instructor in Instructor.objects.filter(pk__in=instructor_ids).order_by("pk"):
                key = f"digest:{instructor.pk}:{timezone.now().date()}" if FIXED else None
                try:
                    send_digest.delay(instructor_id=instructor.pk, key=key)
                except Exception:
                    not_queued.append(instructor.pk)
        except Exception:
            self.retry(countdown=delay)
        if not_queued:
            self.retry(kwargs={"instructor_ids": not_queued}, countdown=delay)


def call_mailchimp(instructor_id):
    message = {"template": "digest", "to": f"instructor{instructor_id}@example.com"}
    requests.post(f"{API}/messages/send-template", json=message, timeout=300).raise_for_status()


@app.task(acks_late=True, autoretry_for=(Exception,), max_retries=2, retry_backoff=3600)
def send_digest(*, instructor_id, key):
    if not FIXED:
        call_mailchimp(instructor_id)
        return
    with transaction.atomic():
        if not DoneKey.objects.filter(key=key).exists():
            call_mailchimp(instructor_id)
            DoneKey.objects.create(key=key)
