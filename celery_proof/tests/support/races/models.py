"""The table `orders` for Django, whose `save()` writes the whole row."""

import django
from django.conf import settings
from django.db import models

settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": "app.db"}})
django.setup()


class Order(models.Model):
    id = models.TextField(primary_key=True)
    state = models.TextField(default="new")
    task_id = models.TextField(null=True)
    updated_at = models.DateTimeField(auto_now=True)

    class Meta:
        app_label = "races"
        db_table = "orders"
