"""paperless-ngx/paperless-ngx, commit de5689f5b (issue 3045).

Trigger: the OCR of an upload runs into the hard time limit, or the pool process dies in another way.
Harm: only that process would have recorded the outcome, so the upload is shown as started for ever.
Fix: a handler of `task_failure`, which the worker's main process sends too, marks the upload as failed.
"""

import subprocess
from contextlib import suppress
from pathlib import Path
from uuid import uuid4

from celery import signals
from django.db import models, transaction
from django.http import JsonResponse
from django.urls import path

from celery_proof.tests.support.bugs.kit import FIXED, Model, app

app.conf.update(task_time_limit=1800, task_track_started=True, worker_max_tasks_per_child=1)


class FileTask(Model):
    task_id = models.TextField(unique=True)
    status = models.TextField(default="PENDING")
    result = models.TextField(null=True)


class Document(Model):
    content = models.TextField()


def submit(_request):
    upload = Path(f"files/upload-{uuid4()}.pdf")
    upload.write_text("scan")
    return JsonResponse({"id": consume.delay(str(upload)).id}, status=202)


urlpatterns = [path("", submit)]


@app.task
def consume(name):
    upload = Path(name)
    content = upload.read_text()
    subprocess.run(["sleep", "1.5"], check=True)  # The OCR.
    with transaction.atomic():
        document = Document.objects.create(content=content)
        Path(f"files/original-{document.pk}.pdf").write_text(content)
        upload.unlink()
    return "Consumed."


@signals.before_task_publish.connect
def note_queued(headers, **_):
    if headers.get("task") == "bug.consume":
        with suppress(Exception):
            FileTask.objects.create(task_id=headers["id"])


@signals.task_prerun.connect
def note_started(task_id, **_):
    with suppress(Exception):
        FileTask.objects.filter(task_id=task_id).update(status="STARTED")


@signals.task_postrun.connect
def note_ended(task_id, state, retval, **_):
    with suppress(Exception):
        FileTask.objects.filter(task_id=task_id).update(status=state, result=str(retval))


def note_failed(task_id, traceback, **_):
    with suppress(Exception):
        FileTask.objects.filter(task_id=task_id, result=None).update(status="FAILURE", result=str(traceback))


if FIXED:
    signals.task_failure.connect(note_failed)
