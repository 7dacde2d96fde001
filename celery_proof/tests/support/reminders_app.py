"""Periodic tasks that mail the due reminders, each in one usual way. A mail's subject is its row's key."""

import os
import smtplib
import sqlite3
from contextlib import closing, suppress

import redis
from celery import Celery, Task
from celery.schedules import crontab

app = Celery("reminders_app", broker=os.environ["BROKER"])
app.conf.task_routes = {"*": {"queue": "reminders"}}
store = redis.Redis.from_url(os.environ["BROKER"], retry=None)


def execute(statement, *values):
    with closing(sqlite3.connect("app.db", timeout=30)) as database, database:
        return database.execute(statement, values).fetchall()


def list_due():
    return [key for (key,) in execute("SELECT id FROM reminders WHERE NOT is_sent")]


def mark(key):
    execute("UPDATE reminders SET is_sent = 1 WHERE id = ?", key)


def send(key):
    with smtplib.SMTP("127.0.0.1", int(os.environ["SMTP"]), "reminders", timeout=30) as server:
        server.sendmail("a@example.org", "b@example.org", f"Subject: {key}")


def periodic(*args, **options):
    def register(function):
        task = app.task(name=f"reminders.{function.__name__}", **options)(function)
        app.add_periodic_task(crontab(minute="0,5,30"), task.s(*args))
        return task

    return register


class AlreadyQueued(Exception):
    pass


class QueuedOnce(Task):
    """Takes a lock at publication, as celery-once does."""

    def apply_async(self, *args, **options):
        if not store.set("queued", 1, nx=True, ex=3600):
            raise AlreadyQueued
        return super().apply_async(*args, **options)

    def after_return(self, *_details):
        store.delete("queued")


execute("CREATE TABLE IF NOT EXISTS reminders (id INTEGER PRIMARY KEY, is_sent DEFAULT 0)")
execute("CREATE TABLE IF NOT EXISTS deliveries (id INTEGER PRIMARY KEY)")


@periodic("the-scheduled-argument")
def send_then_mark(_token):
    for key in list_due():
        send(key)
        mark(key)


@periodic()
def mark_then_send():
    for key in list_due():
        mark(key)
        send(key)


@periodic()
def claim_and_swallow(records_failure=False):
    for key in list_due():
        mark(key)
        try:
            send(key)
        except OSError:
            if records_failure:
                execute("UPDATE reminders SET is_sent = -1 WHERE id = ?", key)


@periodic(autoretry_for=(OSError,), max_retries=1)
def retry_then_mark():
    send_then_mark.run("")


@periodic()
def send_for_ever():
    """A row that is logged and not marked gets its mail in every tick."""
    for key in list_due():
        send(key)
        with suppress(sqlite3.IntegrityError):
            execute("INSERT INTO deliveries VALUES (?)", key)
            mark(key)


@periodic()
def fan_out_under_locks():
    for key in list_due():
        mark_under_own_lock.delay(key)


@app.task(name="reminders.mark_under_own_lock")
def mark_under_own_lock(key):
    if store.set(f"lock:{key}", 1, nx=True):
        try:
            mark(key)
        finally:
            store.delete(f"lock:{key}")


@periodic()
def claim_batch(releases_rest=False):
    keys = sorted(key for (key,) in execute("UPDATE reminders SET is_sent = 1 WHERE NOT is_sent RETURNING id"))
    for position, key in enumerate(keys):
        try:
            send(key)
        except OSError:
            last = keys[-1 if releases_rest else position]
            execute("UPDATE reminders SET is_sent = 0 WHERE id BETWEEN ? AND ?", key, last)
            raise


@periodic()
def mark_quietly():
    for key in list_due():
        with suppress(sqlite3.Error):
            mark(key)


@periodic()
def mark_and_count():
    mark_quietly.run()
    execute("INSERT INTO log (kind) VALUES ('tick')")


@periodic(base=QueuedOnce)
def mark_once():
    mark_quietly.run()


@periodic(86_400)
def mark_under_lock(seconds):
    if not store.set("lock", 1, nx=True, ex=seconds or None):
        return
    try:
        mark_quietly.run()
    finally:
        store.delete("lock")


@periodic()
def mark_under_forgiving_lock():
    """A tick that is turned away deletes the lock too."""
    try:
        if store.set("lock", 1, nx=True):
            mark_quietly.run()
    finally:
        store.delete("lock")


@periodic()
def fan_out():
    for key in list_due():
        remind.delay(key)


@app.task(name="reminders.remind")
def remind(key):
    if key in list_due():
        send(key)
        mark(key)
