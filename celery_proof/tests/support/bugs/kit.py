"""What every rebuilt bug shares: Django on PostgreSQL, a Celery application, and the addresses of the sinks.

The deployment copies a case to `bug.py`. `main` creates its tables, serves it or prepares a tick.
"""

import json
import os
import sys
from importlib import import_module
from urllib.parse import urlsplit

import django
from celery import Celery
from django.apps import apps
from django.conf import settings
from django.core.management import call_command
from django.db import connection, models

FIXED = os.environ["FIXED"] == "1"
API = f"http://127.0.0.1:{os.environ['API']}"
REDIS = os.environ["BROKER"]
_DATABASE = urlsplit(os.environ["POSTGRESQL"])

settings.configure(
    ALLOWED_HOSTS=["127.0.0.1"],
    ROOT_URLCONF="bug",
    DEFAULT_AUTO_FIELD="django.db.models.BigAutoField",
    DEFAULT_FROM_EMAIL="shop@example.com",
    EMAIL_HOST="127.0.0.1",
    EMAIL_PORT=int(os.environ["SMTP"]),
    EMAIL_TIMEOUT=10,
    CACHES={"default": {"BACKEND": "django.core.cache.backends.redis.RedisCache", "LOCATION": REDIS}},
    DATABASES={
        "default": {
            "ENGINE": "django.db.backends.postgresql",
            "HOST": _DATABASE.hostname,
            "PORT": _DATABASE.port,
            "USER": _DATABASE.username,
            "NAME": _DATABASE.path[1:],
        }
    },
)
django.setup()
os.environ["DJANGO_SETTINGS_MODULE"] = __name__  # or Celery would not close a task's broken connections
app = Celery("bug", broker=REDIS)


class Model(models.Model):
    class Meta:
        abstract = True
        app_label = "bug"


def _set_up(bug):
    """Create the case's tables, and print what the deployment has to know about it."""
    with connection.schema_editor() as editor:
        for model in apps.all_models["bug"].values():
            if not model._meta.auto_created:
                editor.create_model(model)
    json.dump({"tick": getattr(bug, "TICK", None), "has_beat": bool(bug.app.conf.beat_schedule)}, sys.stdout)


def main():
    bug = import_module("bug")
    if sys.argv[1] == "set-up":
        _set_up(bug)
    elif sys.argv[1] == "prepare":
        bug.prepare()
    else:
        call_command("runserver", sys.argv[1], use_reloader=False, skip_checks=True)
