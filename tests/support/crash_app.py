"""A Celery application whose own SQLite database records every body, effect and failure.

- `BROKER`, `BACKEND`, `FOLDER` and `CONFIG` are those of `flawed_app`.
- `IDEMPOTENT`: an effect is stored once per request and task.
- `UNIQUE`: storing an effect again raises an error, as a unique key does.
- `RAISING_HOOK`: reporting a failure raises an exception.
"""

import json
import os
import sqlite3
import time
from contextlib import closing
from pathlib import Path

from celery import Celery, Task, chain, chord, group, signals

import celery_accounting

celery_accounting.install()
app = Celery("crash", broker=os.environ["BROKER"], backend=os.environ.get("BACKEND") or None)
app.conf.update(json.loads(os.environ["CONFIG"]), broker_connection_retry_on_startup=True)


def record(kind, name, request=None):
    row = (request or celery_accounting.request_id(), kind, name)
    with closing(sqlite3.connect(Path(os.environ["FOLDER"], "app.db"), timeout=30)) as database, database:
        database.execute("PRAGMA synchronous = OFF")
        is_known = database.execute("SELECT 1 FROM log WHERE (request, kind, name) = (?, ?, ?)", row).fetchone()
        if is_known and kind == "effect" and os.environ.get("UNIQUE"):
            raise sqlite3.IntegrityError("UNIQUE constraint failed: log.request")
        if not (is_known and kind == "effect" and os.environ.get("IDEMPOTENT")):
            database.execute("INSERT INTO log VALUES (?, ?, ?)", row)


def do(name, seconds=0.0):
    record("body", name)
    time.sleep(seconds)
    record("effect", name)


@signals.task_received.connect
def record_task(request, **_others):
    record("task", request.id, request.message.headers["accounting_request"])


@signals.task_failure.connect
def record_failure(sender, task_id, **_others):
    record("failure", sender.name, task_id)


if os.environ.get("RAISING_HOOK"):
    mark_as_failure = type(app.backend).mark_as_failure

    def mark_and_raise(*arguments, **options):
        mark_as_failure(*arguments, **options)
        raise RuntimeError("an errback failed")

    type(app.backend).mark_as_failure = mark_and_raise


@app.task(name="single")
def single(seconds=0.0):
    do("single", seconds)


@app.task(name="first")
def first():
    do("first")


@app.task(name="last")
def last(*_results):
    do("last")


@app.task(name="part")
def part(number):
    do(f"part{number}")


@app.task(name="retrying", bind=True)
def retrying(self: Task):
    if not self.request.retries:
        record("body", "attempt")
        raise self.retry(countdown=0.2)
    do("retrying")


@app.task(name="start")
def start(canvas):
    do("start")
    parts = group(part.si(number) for number in range(2))
    {"chain": chain(first.si(), last.si()), "group": parts, "chord": chord(parts, last.s())}[canvas].delay()
