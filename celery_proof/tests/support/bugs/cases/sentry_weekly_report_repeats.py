"""getsentry/sentry, pull request 72730 (June 2024), which makes the check of 72187 stop a delivery.

I read the descriptions, part of the diff, and the module before and after; the mail task's options are from memory.
Trigger: an organization's report task fails or is killed part of the way through its members. It is acknowledged
late and retried on any exception.
Harm: the next run starts again with the first member, so those already served get the weekly report again.
Fix: a counter in Redis for each member, read before the mail is queued and raised afterwards; a counted one is skipped.
The view stands for the weekly dispatcher's step for one organization.
"""

import logging

import redis
import requests
from django.core.mail import send_mail
from django.db import models, transaction
from django.http import JsonResponse
from django.urls import path

from celery_proof.tests.support.bugs.kit import API, FIXED, REDIS, Model, app

logger = logging.getLogger(__name__)
store = redis.Redis.from_url(REDIS)


class Organization(Model):
    is_active = models.BooleanField(default=True)


class Member(Model):
    organization = models.ForeignKey(Organization, models.CASCADE)
    name = models.TextField()


def submit(_request):
    with transaction.atomic():
        organization = Organization.objects.create()
        for name in ("ann", "bob"):
            Member.objects.create(organization=organization, name=name)
    report_to_organization.delay(organization.pk)
    return JsonResponse({"id": organization.pk}, status=202)


urlpatterns = [path("", submit)]


@app.task(acks_late=True, autoretry_for=(Exception,), max_retries=5)
def report_to_organization(organization_id):
    organization = Organization.objects.get(pk=organization_id)
    requests.get(f"{API}/snuba/outcomes/{organization_id}", headers={"X-Delay": "1.5"}, timeout=30).raise_for_status()
    for member in list(Member.objects.filter(organization=organization).order_by("pk")):
        counter = f"weekly_report:{organization_id}:{member.pk}"
        if FIXED and int(store.get(counter) or 0):
            continue
        queue_report(member)
        if FIXED:
            store.incr(counter)
            store.expire(counter, 3 * 24 * 3600)


def queue_report(member):
    # The member's address comes from the user service, by a remote call.
    requests.get(f"{API}/rpc/users/{member.pk}", timeout=10).raise_for_status()
    try:
        deliver_mail.delay(f"Weekly report {member.organization_id} for {member.name}", f"{member.name}@example.com")
    except Exception:
        logger.exception("The mail was not queued")


@app.task(default_retry_delay=300, max_retries=None)
def deliver_mail(subject, address):
    send_mail(subject, "Your errors and transactions of this week.", None, [address])
