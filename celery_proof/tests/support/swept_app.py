"""A periodic task claims each due job, and a sweeper deals with old claims in the way that `SWEEP` names."""

import os
import smtplib
import sqlite3
import time
from contextlib import closing

from celery import Celery

app = Celery("swept_app", broker=os.environ["BROKER"])
app.conf.task_default_queue = "reminders"
app.conf.beat_schedule = {"sweep": {"task": "reminders.sweep", "schedule": 1}}
CLAIM_AGE = 6  # seconds


def execute(statement, *values):
    with closing(sqlite3.connect("app.db", timeout=30)) as database, database:
        return database.execute(statement, values).fetchall()


execute("CREATE TABLE IF NOT EXISTS reminders (id INTEGER PRIMARY KEY, state DEFAULT 'due', claimed_at)")


def send(key):
    with smtplib.SMTP("127.0.0.1", int(os.environ["SMTP"]), "reminders", timeout=30) as server:
        server.sendmail("a@example.org", "b@example.org", f"Subject: {key}")
    execute("UPDATE reminders SET state = 'sent', claimed_at = NULL WHERE id = ?", key)


@app.task(name="reminders.claim_and_send")
def claim_and_send():
    for (key,) in execute("SELECT id FROM reminders WHERE state = 'due'"):
        execute("UPDATE reminders SET state = 'claimed', claimed_at = ? WHERE id = ?", time.time(), key)
        send(key)


@app.task(name="reminders.sweep")
def sweep():
    cutoff = time.time() - CLAIM_AGE
    for (key,) in execute("SELECT id FROM reminders WHERE state = 'claimed' AND claimed_at < ?", cutoff):
        if os.environ["SWEEP"] == "send":
            execute("UPDATE reminders SET claimed_at = ? WHERE id = ?", time.time(), key)
            send(key)
        elif os.environ["SWEEP"] != "claimed":
            execute("UPDATE reminders SET state = ?, claimed_at = NULL WHERE id = ?", os.environ["SWEEP"], key)
