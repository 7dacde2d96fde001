"""A Django shop made of celery_proof/docs/remedies.md's code. Its truth is its database, and mail and HTTP sinks."""

import json
import re
import socket
import sqlite3
import sys
from collections import Counter
from contextlib import ExitStack, closing, contextmanager

from celery_proof.tests.support.crashed import CrashedApp, live_only
from celery_proof.tests.support.shops.sinks import Sinks
from comun.installation import ROOT
from tests.support import forks
from tests.support.waiting import free_port, wait_until

_FILES = {
    "__init__": "from shop.celery import app\n",
    "celery": """
from celery import Celery

app = Celery("shop")
app.config_from_object("django.conf:settings", namespace="CELERY")
app.autodiscover_tasks()
""",
    "models": """
from django.db import models

class Order(models.Model):
    email = models.TextField()
    is_confirmed = models.BooleanField(default=False)
    changed = models.DateTimeField(auto_now=True)

class Outbox(models.Model):
    task = models.TextField()
    args = models.JSONField()

class Award(models.Model):
    order = models.OneToOneField(Order, models.CASCADE)

class Customer(models.Model):
    email = models.TextField()
    points = models.IntegerField(default=0)
""",
    "urls": """
from django.http import JsonResponse
from django.urls import path

from shop.orders import place_order

urlpatterns = [path("orders", lambda request: JsonResponse({"id": f"order-{place_order('ana@example.test').pk}"}))]
""",
}
_SETTINGS = """
SECRET_KEY, ALLOWED_HOSTS, INSTALLED_APPS, ROOT_URLCONF = "test", ["*"], ["shop"], "shop.urls"
DATABASES = {{"default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": "shop.db"}}}}
DATABASES["default"]["OPTIONS"] = {{"timeout": 30, "transaction_mode": "IMMEDIATE"}}
DEFAULT_AUTO_FIELD = "django.db.models.AutoField"
EMAIL_HOST, EMAIL_PORT, PAYMENTS = "127.0.0.1", {sinks.smtp_port}, "http://127.0.0.1:{sinks.api_port}/v1"
CELERY_BROKER_URL, CELERY_BROKER_TRANSPORT_OPTIONS = "{broker}", {{"visibility_timeout": 200}}
CELERY_TASK_ACKS_LATE = CELERY_TASK_REJECT_ON_WORKER_LOST = True
CELERY_BEAT_SCHEDULE = {{"relay": {{"task": "shop.tasks.relay", "schedule": 2.5}}}}
"""


def _read_section(heading):
    return (ROOT / "celery_proof/docs/remedies.md").read_text("utf-8").split(f"## {heading}\n")[1].split("\n## ")[0]


def read_tables(heading):
    """Return the TOML in a section of the manual."""
    return "\n".join(re.findall(r"```toml\n(.*?)```", _read_section(heading), re.DOTALL))


def read_examples(heading):
    """Return the modules in a section of the manual, by name."""
    section = _read_section(heading)
    return {name: code for code, name in re.findall(r"```python\n(# shop/(\w+)\.py\n.*?)```", section, re.DOTALL)}


def write_task(*lines, rest=""):
    """Return a module whose task `fulfil` reads its order and runs these lines."""
    head = "import os, subprocess\nfrom celery import shared_task\nfrom shop.models import *\n\n@shared_task\n"
    return {
        "tasks": head + "\n    ".join(["def fulfil(pk):", "order = Order.objects.get(pk=pk)", *lines]) + "\n" + rest
    }


class ManualShop(CrashedApp):
    """The shop, which is not edited for the agent."""

    def __init__(self, folder, sinks):
        super().__init__(folder)
        self._sinks, self._web_port = sinks, free_port()
        self.received["marks"] = sinks.marks
        self._variables = {
            "CELERY_LOADER": "celery_accounting.loader:Loader",
            "DJANGO_SETTINGS_MODULE": "shop.settings",
        }

    @live_only
    def start(self, modules, *, relay="", unnamed=(), tables="", has_pauses=True, concurrency=2):
        """Start every process. `relay` is a module's command line. Those in `unnamed` are left out of the file."""
        (self.folder / "shop").mkdir()
        for name, code in (
            _FILES | {"settings": _SETTINGS.format(sinks=self._sinks, broker=self.broker)} | modules
        ).items():
            (self.folder / "shop" / f"{name}.py").write_text(code)
        migrate = [sys.executable, "-m", "django", "migrate", "--run-syncdb"]
        forks.run(migrate, cwd=self.folder, env=self.environment, check=True, profile="application")
        self.query("INSERT INTO shop_customer (email, points) VALUES ('ana@example.test', 0)")
        self.start_redis("--appendonly", "yes")
        text = (
            f'name = "shop"\n[app]\nbroker = "{self.broker}"\njournals = "journal"\nlost_work = "note"\n'
            '[require]\ndeadline = "8s"\n'
            f'[put]\nmethod = "POST"\nurl = "http://127.0.0.1:{self._web_port}/orders"\n'
            '[request]\nid = { json = "/id" }\n'
        )
        if has_pauses:  # the proof then needs no restart to begin and to end
            self._variables["CELERY_ACCOUNTING_PAUSES"] = "1"
        commands = {
            "worker": f"celery -A shop worker -c {concurrency} --without-mingle --without-gossip",
            "web": f"django runserver --noreload 127.0.0.1:{self._web_port}",
        }
        for name, command in (commands | ({"relay": relay} if relay else {})).items():
            start = forks.make_start(f"-m {command} >>{name}.log 2>&1", f"{name}.pid")
            table = f'[[process]]\nname = "{name}"\npid_file = "{name}.pid"\nstart = {json.dumps(start)}\n'
            text += "" if name in unnamed else table
            self.run(start)
        (self.folder / "experiment.toml").write_text(text + tables)
        wait_until(self._is_ready, 60, step=0.1)

    def _is_ready(self):
        with socket.socket() as client:
            return client.connect_ex(("127.0.0.1", self._web_port)) == 0 and self.list_workers()

    def query(self, sql):
        with closing(sqlite3.connect(self.folder / "shop.db", timeout=30, isolation_level=None)) as database:
            return [row[0] for row in database.execute(sql)]

    def count_marks(self, word):
        """Return how many mails (`Order`) or calls (`charges`) each order has had."""
        marks = Counter(int(mark[1]) for mark in self._sinks.marks if mark[0] == word)
        return {order: marks[order] for order in self.query("SELECT id FROM shop_order")}


@contextmanager
def manual_shop(folder):
    with ExitStack() as stack:
        shop = ManualShop(folder, Sinks(stack))
        stack.callback(shop.close)
        yield shop
