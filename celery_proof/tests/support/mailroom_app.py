"""An application whose tasks send mails that wait in a table. The words of `SHAPE` choose how.

By default a task without arguments sends all the waiting mails, and then marks them together.
"""

import logging
import os
import smtplib
import sqlite3
import time
from contextlib import closing
from uuid import uuid4

import redis
from celery import Celery
from flask import Flask

SHAPE = os.environ["SHAPE"].split()
SWEPT_AGE = 4  # seconds for which the sweeper leaves a mail to its own task

app = Celery("mailroom", broker=os.environ["BROKER"])
app.conf.update(task_acks_late="late" in SHAPE, task_reject_on_worker_lost="late" in SHAPE)
app.conf.beat_schedule = {name: {"task": name, "schedule": 0.5} for name in ("sweep", "report") if name in SHAPE}
web = Flask(__name__)
store = redis.Redis.from_url(os.environ["BROKER"])
history = logging.getLogger("history")
history.addHandler(logging.FileHandler("history.log"))


def execute(statement, *parameters):
    with closing(sqlite3.connect("app.db", timeout=30, isolation_level=None)) as database:
        return database.execute(statement, parameters).fetchall()


def send(ref, recipient, subject="Welcome"):
    """The proof ignores the header, so only the sink can tell identical mails apart."""
    with smtplib.SMTP("127.0.0.1", int(os.environ["SMTP_PORT"])) as server:
        server.sendmail("shop@example.com", recipient, f"X-Ref: {ref}\r\nSubject: {subject}\r\n\r\nHello")


@web.post("/mails")
def enqueue():
    ref = uuid4().hex
    history.warning("%s %s", time.time(), ref)
    recipient = "ana@example.com" if "identical" in SHAPE else f"{ref}@example.com"
    if "redis" in SHAPE:
        store.rpush("mails", f"{ref} {recipient}")
    else:
        execute("INSERT INTO mails (ref, recipient, created) VALUES (?, ?, ?)", ref, recipient, time.time())
    arguments = [ref] if "argument" in SHAPE or "own" in SHAPE else []
    if "idle" in SHAPE:
        idle.delay()
    errback = apologise.si() if "errback" in SHAPE else None
    return {"id": deliver.apply_async(arguments, link_error=errback).id}


@web.post("/visits")
def visit():
    execute("INSERT INTO log (kind) VALUES ('visit')")
    return {}


@app.task(name="deliver", autoretry_for=(Exception,) if "retry" in SHAPE else ())
def deliver(own_ref=None):
    for entry in store.lrange("mails", 0, -1):
        send(*entry.decode().split())
        store.lrem("mails", 1, entry)
    pattern = own_ref if "own" in SHAPE else "%"
    mails = execute("SELECT ref, recipient FROM mails WHERE state = 'waiting' AND ref LIKE ?", pattern)
    for mail in mails:
        send(*mail)
    execute("UPDATE mails SET state = 'sent' WHERE instr(?, ref)", " ".join(ref for ref, _recipient in mails))


@app.task(name="sweep")
def sweep():
    due = time.time() - SWEPT_AGE
    if "gives_up" in SHAPE:
        execute("UPDATE mails SET state = 'failed' WHERE state = 'waiting' AND created < ?", due)
    for ref, recipient in execute("SELECT ref, recipient FROM mails WHERE state = 'waiting' AND created < ?", due):
        send(ref, recipient)
        execute("UPDATE mails SET state = 'sent' WHERE ref = ?", ref)


@app.task(name="report")
def report():
    """Use the same table and mail server, without doing any request's work."""
    execute("UPDATE mails SET reports = reports + 1")
    send("report", "boss@example.com", "Report")


@app.task(name="idle")
def idle():
    """Have no effect."""


@app.task(name="apologise")
def apologise():
    store.rpush("apologies", "due")
