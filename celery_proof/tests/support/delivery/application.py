"""Write a scenario as a small Celery project. Its task appends a row to a file when it starts and when it is done."""

from typing import NamedTuple

from celery.app.defaults import _TO_OLD_KEY

from celery_proof.tests.support.delivery.scenarios import LONG, OPTIONS, SETTINGS


class Kind(NamedTuple):
    requests: int
    run: float  # seconds
    options: str = ""  # of the task's decorator
    first_attempt: str = "pass"
    countdown: float | None = None

    @property
    def attempts(self):
        return 1 if self.first_attempt == "pass" else 2


KINDS = {
    "quick": Kind(4, 1),
    "long": Kind(3, LONG),
    "backlog": Kind(10, 1),
    "retrying": Kind(3, 0.5, f"default_retry_delay={LONG}", "raise self.retry()"),
    "backoff": Kind(
        3, 0.5, f"autoretry_for=(KeyError,), retry_backoff={LONG}, retry_jitter=False, max_retries=1", "raise KeyError"
    ),
    "eta": Kind(3, 0.5, countdown=LONG),
    "timing_out": Kind(2, LONG, "time_limit=2, soft_time_limit=1.5"),
}
_SCALING = '''"""Shorten Celery's fixed times, as the scenarios shorten its settings."""
from celery.app.task import Task
from kombu.asynchronous.hub import Hub

def call_repeatedly(self, delay, function, *args, original=Hub.call_repeatedly):
    factor = {"maybe_restore_messages": 100, "maintain_pool": 25}.get(getattr(function, "__name__", ""), 1)
    return original(self, delay / factor, function, *args)

Hub.call_repeatedly = call_repeatedly
Task.default_retry_delay = 1
'''
_APP = """import os
import celery_accounting
from celery import Celery
from shop import scaling

celery_accounting.install()
os.environ["DJANGO_SETTINGS_MODULE"] = "shop.settings" if {is_django} else ""
queue = Celery("shop", include=["shop.tasks"])
{configuration}
"""
_TASKS = """import os, time
from celery.exceptions import SoftTimeLimitExceeded
from shop.celery import queue

def write_row(request, step):
    with open(os.environ["ROWS"], "a") as rows:
        rows.write(f"{{request}} {{step}} {{time.time()}} {{os.getpid()}}\\n")

@queue.task(name="work", bind=True, {options})
def work(self, request):
    write_row(request, "start")
    if not self.request.retries:
        {kind.first_attempt}
    end = time.monotonic() + {kind.run}
    while time.monotonic() < end:
        try:
            time.sleep(0.05)
        except SoftTimeLimitExceeded:
            pass
    write_row(request, "done")
"""
_PUBLISHER = """import sys
from shop.tasks import work

for request in map(str.strip, sys.stdin):
    try:
        work.apply_async((request,), countdown={kind.countdown})
    except Exception:
        print("refused", flush=True)
    else:
        print("accepted", flush=True)
"""
_SOURCES = {
    "module": 'queue.config_from_object("shop.settings")',
    "old_module": 'queue.config_from_object("shop.settings")',
    "django": 'queue.config_from_object("django.conf:settings", namespace="CELERY")',
}
APP = "shop.celery:queue"


def write_project(folder, scenario, broker_url):
    options = {name: scenario[name] for name in OPTIONS if name in scenario}
    if scenario["broker"] == "redis" and scenario["timeout"]:
        options["visibility_timeout"] = scenario["timeout"]
    settings = {name: scenario[name] for name in SETTINGS if name in scenario} | {
        "broker_url": broker_url,
        "broker_transport_options": options,
        "broker_connection_retry_on_startup": True,
        "worker_lost_wait": 0.1,
        "result_backend": f"file://{folder}/results" if scenario["has_results"] else None,
    }
    spelling, kind = scenario["spelling"], KINDS[scenario["kind"]]
    spell = {"django": lambda name: f"CELERY_{name.upper()}", "old_module": _TO_OLD_KEY.get}.get(spelling, str)
    sources = _SOURCES | {"code": f"queue.conf.update({settings})", "object": f"queue.config_from_object({settings})"}
    task_options = filter(None, (kind.options, "acks_late=False" * scenario["own_early_ack"]))
    files = {
        "__init__": "",
        "scaling": _SCALING,
        "settings": "".join(f"{spell(name)} = {value!r}\n" for name, value in settings.items()),
        "celery": _APP.format(is_django=spelling == "django", configuration=sources[spelling]),
        "tasks": _TASKS.format(kind=kind, options=", ".join(task_options)),
        "publisher": _PUBLISHER.format(kind=kind),
    }
    (folder / "results").mkdir()
    (folder / "shop").mkdir()
    for name, text in files.items():
        (folder / "shop" / f"{name}.py").write_text(text)
