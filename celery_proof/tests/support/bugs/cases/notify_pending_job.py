"""alphagov/notifications-api, commit 3b78f863d (March 2021). I read the diff.

Trigger: the worker stops after a due job is committed as pending, and before the job's task marks it in progress.
Harm: the scheduler takes only scheduled jobs and the sweeper only those in progress, so the job stays pending for good.
Fix: the sweeper also resumes pending jobs whose scheduled time is long past.
Scaled: the sweeper's age of 30 minutes is 5 s; its window stays 5 minutes wide. The path ends at the saved
notification: its delivery, which has retries and a sweeper of its own, is left out.
"""

from datetime import timedelta

import requests
from django.db import DatabaseError, models, transaction
from django.utils import timezone

from celery_proof.tests.support.bugs.kit import API, FIXED, Model, app

TICK = ("bug.start_due_jobs", "900s")
app.conf.beat_schedule = {"sweep": {"task": "bug.find_stalled_jobs", "schedule": 2}}


class Job(Model):
    status = models.TextField(default="scheduled")
    scheduled_for = models.DateTimeField(default=timezone.now)
    started_at = models.DateTimeField(null=True)


class Notification(Model):
    job = models.ForeignKey(Job, models.CASCADE)
    row = models.IntegerField()

    class Meta(Model.Meta):
        unique_together = ("job", "row")


def prepare():
    Job.objects.bulk_create([Job(), Job()])


@app.task
def start_due_jobs():
    with transaction.atomic():
        due = Job.objects.select_for_update().filter(status="scheduled", scheduled_for__lt=timezone.now())
        job_ids = [job.pk for job in due.order_by("scheduled_for")]
        Job.objects.filter(pk__in=job_ids).update(status="pending")
    for job_id in job_ids:
        run_job.delay(job_id)


def queue_rows(job_id, first_row):
    requests.get(f"{API}/csv-uploads/{job_id}", timeout=60).raise_for_status()  # A file of two recipients.
    for row in range(first_row, 2):
        save_notification.delay(job_id, row)
    Job.objects.filter(pk=job_id).update(status="finished")


@app.task
def run_job(job_id):
    if Job.objects.get(pk=job_id).status == "pending":
        Job.objects.filter(pk=job_id).update(status="in progress", started_at=timezone.now())
        queue_rows(job_id, 0)


@app.task(bind=True, max_retries=5, default_retry_delay=300)
def save_notification(self, job_id, row):
    try:
        Notification.objects.create(job_id=job_id, row=row)
    except DatabaseError as error:
        if not Notification.objects.filter(job_id=job_id, row=row).exists():
            raise self.retry(exc=error) from error


@app.task
def find_stalled_jobs():
    newest = timezone.now() - timedelta(seconds=5)
    window = (newest - timedelta(minutes=5), newest)
    is_stalled = models.Q(status="in progress", started_at__range=window)
    if FIXED:
        is_stalled |= models.Q(status="pending", scheduled_for__range=window)
    if job_ids := [job.pk for job in Job.objects.filter(is_stalled)]:
        Job.objects.filter(pk__in=job_ids).update(status="error")
        resume_jobs.delay(job_ids)


@app.task
def resume_jobs(job_ids):
    Job.objects.filter(pk__in=job_ids).update(status="in progress", started_at=timezone.now())
    for job_id in job_ids:
        last = Notification.objects.filter(job_id=job_id).order_by("row").last()
        queue_rows(job_id, last.row + 1 if last else 0)
