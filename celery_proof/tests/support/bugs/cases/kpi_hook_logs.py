"""kobotoolbox/kpi, pull request 6725 (commit a94a40ffd).

Trigger: the worker is killed after it took the task that posts a submission to a customer's endpoint.
Harm: the log stays pending for ever, and the submission may never be sent.
Fix: the task writes code 102 before it posts. One sweeper queues old untouched logs again; another marks old logs with
code 102 as failed, for a person to check. A read timeout now counts as a 504, and one more retry is allowed.
"""

from contextlib import suppress
from datetime import timedelta

import requests
from django.db import models, transaction
from django.http import JsonResponse
from django.urls import path
from django.utils import timezone

from celery_proof.tests.support.bugs.kit import API, FIXED, Model, app

app.conf.update(task_time_limit=2100, task_soft_time_limit=1800)
STALE_AGE = timedelta(seconds=5)  # Upstream: two hours.
RETRIES = 4 if FIXED else 3


class EndpointDownError(Exception):
    pass


class HookLog(Model):
    status = models.TextField(default="pending")
    code = models.IntegerField(null=True)
    tries = models.IntegerField(default=0 if FIXED else 1)  # Before the fix, every save counted as a try.
    modified_at = models.DateTimeField(auto_now=True)


def submit(_request):
    with transaction.atomic():
        log = HookLog.objects.create()
        transaction.on_commit(lambda: post_submission.delay(log.pk))
    return JsonResponse({"id": log.pk}, status=202)


urlpatterns = [path("", submit)]


def record(log_id, status, code):
    with suppress(Exception), transaction.atomic():
        log = (HookLog.objects.select_for_update() if FIXED else HookLog.objects).get(pk=log_id)
        log.tries += code != 102
        log.status = "failed" if status == "pending" and log.tries > RETRIES else status
        log.code = code
        log.save()


@app.task(autoretry_for=(EndpointDownError,), max_retries=RETRIES, retry_backoff=60, retry_backoff_max=1200)
def post_submission(log_id):
    if FIXED:
        record(log_id, "pending", 102)
    try:
        response = requests.post(f"{API}/submissions", json={"id": log_id}, headers={"X-Delay": "1.5"}, timeout=30)
        response.raise_for_status()
    except requests.RequestException as error:
        code = None if error.response is None else error.response.status_code
        if FIXED and isinstance(error, requests.ReadTimeout):
            code = 504
        if code in (502, 503, 504):
            record(log_id, "pending", code)
            raise EndpointDownError from error
        record(log_id, "failed", code)
        raise
    except BaseException if FIXED else Exception:
        record(log_id, "failed", None)
        raise
    record(log_id, "success", response.status_code)


def find_stale(code):
    return HookLog.objects.filter(status="pending", code=code, modified_at__lt=timezone.now() - STALE_AGE)


def requeue():
    for log in find_stale(None):
        post_submission.delay(log.pk)


def fail_abandoned():
    for log in find_stale(102):
        log.status, log.code = "failed", None
        log.save()


if FIXED:
    sweepers = [app.task(function).name for function in (requeue, fail_abandoned)]
    app.conf.beat_schedule = {name: {"task": name, "schedule": 2} for name in sweepers}
