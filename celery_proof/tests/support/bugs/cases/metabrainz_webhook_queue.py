"""metabrainz/metabrainz.org, pull request 609.

Trigger: the broker refuses the task of a delivery that is already committed; or the worker dies while it delivers.
Harm: the delivery stays pending or processing for ever, since the sweeper only looks at failed ones.
Fix: a failed publication marks the delivery as failed and due soon, the sweeper also takes old pending and processing
rows, the task claims its row in one statement, and it gives the claim back before a retry.
"""

from contextlib import suppress
from datetime import timedelta

import requests
from django.db import Error, models
from django.db.models import Q
from django.http import JsonResponse
from django.urls import path
from django.utils.timezone import now

from celery_proof.tests.support.bugs.kit import API, FIXED, Model, app

app.conf.update(task_acks_late=True, task_reject_on_worker_lost=True, task_time_limit=120, task_soft_time_limit=90)
app.conf.beat_schedule = {"sweep": {"task": "bug.sweep", "schedule": 2}}
WAIT = timedelta(seconds=5)  # Upstream: 30 s or more until a retry, 5 or 10 minutes until a row is stale.


class Delivery(Model):
    status = models.TextField(default="pending")
    retries = models.IntegerField(default=0)
    retry_at = models.DateTimeField(null=True)
    updated_at = models.DateTimeField(auto_now=True)


def move(pk, condition, status, retry_at=None):
    return Delivery.objects.filter(condition, pk=pk).update(status=status, retry_at=retry_at, updated_at=now())


def publish(pk):
    try:
        deliver.delay(pk)
    except Exception:  # Upstream's callers log the error and go on.
        if FIXED:
            move(pk, Q(status="pending"), "failed", now() + WAIT)


def submit(_request):
    delivery = Delivery.objects.create()
    publish(delivery.pk)
    return JsonResponse({"id": delivery.pk}, status=202)


urlpatterns = [path("", submit)]


def post(delivery):
    if not FIXED:
        if delivery.status not in ("pending", "failed"):
            return
        move(delivery.pk, Q(), "processing")
    try:
        requests.post(f"{API}/webhook", json={"delivery": delivery.pk}, timeout=30).raise_for_status()
        delivery.status = "delivered"
    except Exception:
        delivery.status, delivery.retry_at = "failed", now() + WAIT if delivery.retries < 5 else None
        delivery.retries += 1
    delivery.save()


@app.task(bind=True, max_retries=3)
def deliver(self, pk):
    try:
        delivery = Delivery.objects.get(pk=pk)
        if not FIXED or move(pk, Q(status="pending"), "processing"):
            with suppress(Exception):  # Errors of the database, too, are only logged from here on.
                post(delivery)
    except Error as error:
        if FIXED:
            with suppress(Error):
                move(pk, Q(status="processing"), "pending")
        raise self.retry(exc=error, countdown=60 * 2**self.request.retries) from error


@app.task
def sweep():
    due = Q(status="failed", retry_at__lte=now())
    if FIXED:
        due |= Q(status__in=("pending", "processing"), updated_at__lte=now() - WAIT)
    for delivery in Delivery.objects.filter(due):
        with suppress(Exception):
            if move(delivery.pk, due if FIXED else Q(), "pending"):
                publish(delivery.pk)
