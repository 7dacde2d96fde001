"""letsrevel/revel-backend, pull request 615 (commit 28da54767).

Trigger: the mail server, the storage or the PDF renderer fails after a payout was marked as paid.
Harm: the monthly batch stops there, and that payout's statement is never mailed: later runs ignore paid payouts.
Fix: a task with retries makes and mails each statement. A failure to queue it is ignored, and every run begins by
queueing it for the paid payouts without a statement.
"""

import time
from contextlib import suppress
from datetime import timedelta
from pathlib import Path
from uuid import uuid4

import requests
from django.core.mail import send_mail
from django.db import models, transaction
from django.utils import timezone

from celery_proof.tests.support.bugs.kit import API, FIXED, Model, app

app.conf.update(task_acks_late=True, worker_prefetch_multiplier=1, task_time_limit=300, task_soft_time_limit=240)
TICK = ("bug.pay_referrers", "2592000s")
CLAIM_AGE = timedelta(0)  # Upstream: one hour. The next tick comes at once here, instead of in a month.


class Payout(Model):
    uuid = models.UUIDField(default=uuid4)
    status = models.TextField(default="calculated")
    updated_at = models.DateTimeField(auto_now=True)


class Statement(Model):
    payout = models.OneToOneField(Payout, on_delete=models.CASCADE)
    pdf = models.TextField(default="")


def prepare():
    Payout.objects.bulk_create([Payout(), Payout()])


def set_status(payout, status):
    payout.status = status
    payout.save()


@app.task
def pay_referrers():
    Payout.objects.filter(status="pending", updated_at__lt=timezone.now() - CLAIM_AGE).update(status="calculated")
    if FIXED:
        for payout in Payout.objects.filter(status="paid").exclude(pk__in=Statement.objects.values("payout_id")):
            with suppress(Exception):
                send_statement.delay(payout.pk)
    for pk in list(Payout.objects.filter(status="calculated").order_by("pk").values_list("pk", flat=True)):
        with transaction.atomic():
            payout = Payout.objects.select_for_update(skip_locked=True).filter(pk=pk, status="calculated").first()
            if not payout:
                continue
            set_status(payout, "pending")
        try:
            headers = {"Idempotency-Key": f"payout-{payout.uuid}"}
            requests.post(f"{API}/v1/transfers", data={"payout": pk}, headers=headers, timeout=80).raise_for_status()
        except requests.RequestException:
            set_status(payout, "failed")
            continue
        set_status(payout, "paid")
        if FIXED:
            with suppress(Exception):
                send_statement.delay(pk)
        else:
            make_and_mail_statement(payout)


def make_and_mail_statement(payout):
    statement, is_new = Statement.objects.get_or_create(payout=payout)
    if is_new:  # The row is committed before the slow rendering, and an existing row is taken as it is.
        time.sleep(1.5)
        statement.pdf = f"files/statement-{payout.pk}.pdf"
        Path(statement.pdf).write_text("statement")
        statement.save()
    attachment = Path(statement.pdf).read_text() if statement.pdf else ""
    send_mail(f"Statement of payout {payout.pk}", attachment, None, [f"referrer{payout.pk}@example.com"])


@app.task(autoretry_for=(Exception,), max_retries=3, retry_backoff=30, retry_backoff_max=600)
def send_statement(payout_id):
    payout = Payout.objects.get(pk=payout_id)
    if payout.status == "paid":
        make_and_mail_statement(payout)
