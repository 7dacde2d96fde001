"""dstegelman/django-mail-queue, pull request 41, commit 985dd1a (February 2014). I read the diff.

Trigger: the mail server refuses a message or cannot be reached.
Harm: the model logs the error and saves itself as unsent. The task ends as a success, and the mail never goes out.
Fix: the task looks at the flag afterwards, and retries up to five times, 5 s apart, while the message is unsent.
This is the library's Celery mode, without the cron job that its manual offers as optional.
"""

import logging

from django.core.mail import send_mail
from django.db import models
from django.db.models.signals import post_save
from django.dispatch import receiver
from django.http import JsonResponse
from django.urls import path
from django.utils import timezone

from celery_proof.tests.support.bugs.kit import FIXED, Model, app

logger = logging.getLogger(__name__)


class Message(Model):
    recipient = models.EmailField()
    is_sent = models.BooleanField(default=False)
    tried_at = models.DateTimeField(null=True)
    should_queue = True

    def attempt(self):
        if self.is_sent:
            return
        self.tried_at = timezone.now()
        try:
            send_mail(f"Message {self.pk}", "Hello.", None, [self.recipient])
            self.is_sent = True
        except Exception:
            self.should_queue = False
            logger.exception("The message was not sent")
        self.save()


@receiver(post_save, sender=Message)
def queue_when_saved(instance, **_):
    """Every save queues the task, even the one after a success, but not the one after a failure."""
    if instance.should_queue:
        deliver.delay(instance.pk)
    instance.should_queue = True


def submit(_request):
    message = Message.objects.create(recipient="client@example.com")
    return JsonResponse({"id": message.pk}, status=202)


urlpatterns = [path("", submit)]


@app.task(bind=True, **({"default_retry_delay": 5, "max_retries": 5} if FIXED else {}))
def deliver(self, message_id):
    message = Message.objects.get(pk=message_id)
    message.attempt()
    if FIXED and not message.is_sent:
        raise self.retry()
