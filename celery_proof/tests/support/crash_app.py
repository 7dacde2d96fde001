"""A Celery application whose own SQLite database records every body, effect and failure.

- `BROKER`, `BACKEND`, `FOLDER` and `CONFIG` are those of `flawed_app`.
- `IDEMPOTENT`: an effect is stored once per request and task, except `copy`.
- `UNIQUE`: storing an effect again raises an error, as a unique key does.
- `SILENT_WEB`: the web server keeps no journal.
- `UNLINKED`: no task has the id of the web server's request.
- `RAISING_HOOK`: reporting a failure raises an exception.

As a program, with a port, it is a web server. `POST /ID/a,b` publishes `shop.idle` under that id, and then `shop.a` and
`shop.b`, which nothing links to it but an argument.
"""

import json
import os
import sqlite3
import sys
import threading
import time
from contextlib import closing
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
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
        if not (is_known and kind == "effect" and os.environ.get("IDEMPOTENT") and name != "copy"):
            database.execute("INSERT INTO log VALUES (?, ?, ?)", row)


def do(name, seconds=0.0, request=None):
    record("body", name, request)
    time.sleep(seconds)
    record("effect", name, request)


@signals.task_received.connect
def record_task(request, **_others):
    record("task", request.id, request.kwargs.get("order") or request.message.headers["accounting_request"])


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


@app.task(name="shop.idle")
def idle():
    record("body", "idle")


def serve_order(self: Task, order, effect=""):
    do(effect or self.name.removeprefix("shop."), request=order)


for _name in ("mail", "invoice", "late", "reminder", "once"):
    app.task(name=f"shop.{_name}", bind=True)(serve_order)


@app.task(name="shop.follower")
def follower(order):
    """Ends only after the mail, so that a crash of that task hits this one too."""
    record("body", "follower", order)
    with closing(sqlite3.connect(Path(os.environ["FOLDER"], "app.db"), timeout=30)) as database:
        while not database.execute("SELECT 1 FROM log WHERE (request, name) = (?, 'mail')", (order,)).fetchone():
            time.sleep(0.05)
    record("effect", "follower", order)


class Shop(BaseHTTPRequestHandler):
    orders = 0

    def do_POST(self):
        _empty, order, names = self.path.split("/")
        Shop.orders += 1
        with celery_accounting.request("" if os.environ.get("UNLINKED") else order):
            idle.delay()
        for name in names.split(","):
            options = {"countdown": 3_000} if name == "reminder" else {}
            task = app.signature(f"shop.{name}", kwargs={"order": order}, options=options)
            if name == "copy":  # a second call of one task
                app.signature("shop.mail", kwargs={"order": order, "effect": name}).delay()
            elif name == "thumbs":
                with celery_accounting.request(f"{order}-thumbs"):
                    chord([part.si(0), part.si(1)], app.signature("shop.mail", (order,), immutable=True)).delay()
            elif name == "late":
                threading.Timer(0.4, task.delay).start()
            elif name != "once" or Shop.orders == 2:
                task.delay()
        self.send_response(202)
        self.end_headers()


if __name__ == "__main__":
    if os.environ.get("SILENT_WEB"):
        celery_accounting.receivers.RECEIVERS.journal.write = lambda *_columns: None
    ThreadingHTTPServer(("127.0.0.1", int(sys.argv[1])), Shop).serve_forever()
