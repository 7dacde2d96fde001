"""LCOGT/banzai, commit 02125394 (pull request 368).

Trigger: Kubernetes takes a worker's pod away while it reduces a telescope frame.
Harm: the message was acknowledged at the start, so `reject_on_worker_lost` does nothing: the frame is never reduced.
Fix: `task_acks_late`, so that the broker gives the frame to another worker.
"""

import logging
import time
from uuid import uuid4

import requests
from django.db import models
from django.http import JsonResponse
from django.urls import path

from celery_proof.tests.support.bugs.kit import API, FIXED, Model, app

app.conf.update(worker_prefetch_multiplier=1, worker_max_tasks_per_child=100, task_acks_late=FIXED)
MOST_TRIES = 5


class Frame(Model):
    name = models.TextField(unique=True)
    tries = models.IntegerField(default=0)
    is_reduced = models.BooleanField(default=False)


def submit(_request):
    """Stand for the listener that turns the archive's notice of a raw frame into a task. It stores nothing."""
    name = uuid4().hex
    reduce_frame.delay(name)
    return JsonResponse({"id": name}, status=202)


urlpatterns = [path("", submit)]


def run_pipeline(name):
    requests.get(f"{API}/frames/{name}", timeout=60).raise_for_status()
    time.sleep(1.5)
    requests.post(f"{API}/frames", json={"reduced": name}, timeout=60).raise_for_status()


@app.task(reject_on_worker_lost=True, max_retries=5)
def reduce_frame(name):
    try:
        frame, _ = Frame.objects.get_or_create(name=name)
        if frame.is_reduced or frame.tries >= MOST_TRIES:
            return
        frame.tries += 1
        frame.save()
        run_pipeline(name)
        frame.is_reduced = True
        frame.save()
    except Exception:
        logging.exception("Could not reduce %s", name)
