"""vote/turnout, pull request 560 (commit b7b272b99; the import that it forgot came with pull request 566).

Trigger: the connection to Twilio fails while the welcome text is being sent.
Harm: the number is already stamped as welcomed and nothing tries again, so the text is lost.
Fix: a connection error leads to a pause and a second attempt; after two failures the task gives up quietly.
"""

import time

import requests
from django.db import models
from django.http import JsonResponse
from django.urls import path
from django.utils import timezone

from celery_proof.tests.support.bugs.kit import API, FIXED, Model, app


class Signup(Model):
    pass


class Number(Model):
    phone = models.TextField(unique=True)
    welcomed_at = models.DateTimeField(null=True)


class Text(Model):
    number = models.ForeignKey(Number, on_delete=models.CASCADE)
    is_accepted = models.BooleanField(default=False)  # Stands for the id that Twilio gives back.


def submit(_request):
    signup = Signup.objects.create()
    welcome.delay(f"+1555{signup.pk:07}")
    return JsonResponse({"id": signup.pk}, status=202)


urlpatterns = [path("", submit)]


def hand_to_twilio(text):
    requests.post(f"{API}/Messages", data={"To": text.number.phone, "Body": "Welcome!"}).raise_for_status()
    text.is_accepted = True
    text.save()


@app.task
def welcome(phone):
    number, _ = Number.objects.get_or_create(phone=phone)
    if number.welcomed_at:
        return
    number.welcomed_at = timezone.now()
    number.save()
    text = Text.objects.create(number=number)
    if not FIXED:
        hand_to_twilio(text)
        return
    for pause in (1, 2):
        try:
            hand_to_twilio(text)
            return
        except requests.ConnectionError:
            time.sleep(pause)
