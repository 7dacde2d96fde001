"""Small tasks, each with one usual way to meet an error. Their rows and keys say what really happened."""

import json
import os
import smtplib
import socket
import sqlite3
import subprocess
import time
from contextlib import closing, suppress

import redis
import requests
from celery import Celery, Task, signals
from celery.exceptions import SoftTimeLimitExceeded
from celery.worker.request import Request

app = Celery("jobs_app", broker=os.environ["BROKER"])
app.conf.update(
    task_acks_late=True, task_reject_on_worker_lost=True, broker_transport_options={"visibility_timeout": 600}
)
store = redis.Redis.from_url(os.environ["BROKER"], retry=None)
RETRY = {"autoretry_for": (requests.RequestException,), "max_retries": 1}


def execute(statement, *values):
    with closing(sqlite3.connect("app.db", timeout=30)) as database, database:
        return database.execute(statement, values).rowcount


def become(job, state):
    execute("INSERT INTO jobs (id, state) VALUES (?, ?) ON CONFLICT DO UPDATE SET state = excluded.state", job, state)


def call(method, job, timeout=30, **options):
    requests.request(method, f"{os.environ['API']}/jobs/{job}", timeout=timeout, **options).raise_for_status()


execute("CREATE TABLE IF NOT EXISTS jobs (id PRIMARY KEY, state, taken_at)")


@app.task(autoretry_for=(requests.ConnectionError,), max_retries=1)
def bill(job):
    call("POST", job)


@app.task(autoretry_for=(requests.ConnectTimeout,), max_retries=1)
def bill_as_advised(job):
    call("POST", job)


@app.task(autoretry_for=(ConnectionRefusedError,), max_retries=1)
def mail_as_advised(job):
    with smtplib.SMTP("127.0.0.1", int(os.environ["SMTP"]), "jobs", timeout=30) as server:
        server.sendmail("a@example.org", "b@example.org", f"Subject: {job}")


@app.task(autoretry_for=(requests.HTTPError,), max_retries=1)
def hook(job):
    call("POST", job)


@app.task
def fetch(job):
    become(job, "busy")
    call("GET", job)
    become(job, "done")


@app.task
def encode(job):
    try:
        become(job, "busy")
        subprocess.run(["true"], check=True, timeout=30)
        become(job, "done")
    except Exception:
        become(job, "failed")
        raise


@app.task
def run_unchecked(_job):
    subprocess.run(["true"], check=False)


def fetch_or_fail(job):
    try:
        become(job, "busy")
        call("GET", job, timeout=None)
        become(job, "done")
    except (OSError, sqlite3.Error, SoftTimeLimitExceeded):
        become(job, "failed")
        raise


class TimedRequest(Request):
    def on_timeout(self, soft, timeout):
        super().on_timeout(soft, timeout)
        become(self.args[0], "failed")


class TimedTask(Task):
    Request = TimedRequest


app.task(name=f"{__name__}.hard", time_limit=60)(fetch_or_fail)
app.task(name=f"{__name__}.soft", time_limit=60, soft_time_limit=50)(fetch_or_fail)
app.task(name=f"{__name__}.hard_and_marked", time_limit=60, base=TimedTask)(fetch_or_fail)


@app.task(time_limit=60, soft_time_limit=50)
def insist(job):
    for _attempt in range(3):
        try:
            call("GET", job, timeout=None)
        except SoftTimeLimitExceeded:
            continue
        return


@app.task(**RETRY)
def credit(job):
    if store.set(f"credited:{job}", 1, nx=True, ex=60):
        store.incr(f"credits:{job}")
    call("GET", job)


@app.task
def import_rows(job):
    if execute("INSERT OR IGNORE INTO jobs (id, state) VALUES (?, 'busy')", job):
        execute("INSERT INTO jobs (id, state) VALUES (?, 'imported')", f"row of {job}")
        become(job, "done")


class LockedAtPublication(Task):
    def apply_async(self, args, **options):
        store.set(f"once:{args[0]}", 1, nx=True, ex=600)
        return super().apply_async(args, **options)

    def after_return(self, _status, _result, _task_id, args, *_others):
        store.delete(f"once:{args[0]}")


@app.task(base=LockedAtPublication)
def run_once(job):
    become(job, "done")


@app.task
def queue_once(job):
    run_once.apply_async((job,))


@app.task(bind=True)
def wait_for_lock(task, job):
    if not store.set(f"lock:{job}", 1, nx=True, ex=60):
        raise task.retry()
    try:
        call("PUT", job, json={})
    finally:
        store.delete(f"lock:{job}")


@app.task(**RETRY)
def lease(job):
    now = time.time()
    claim = "INSERT INTO jobs (id, taken_at) VALUES (?, ?) ON CONFLICT DO UPDATE SET taken_at = ? WHERE taken_at < ?"
    if execute(claim, job, now, now, now - 60):
        call("PUT", job, json={"is_done": True})


@app.task(**RETRY)
def patch(job):
    call("PATCH", job, json={"is_done": True})


@app.task
def delegate(job):
    try:
        call("POST", job)
        state = "sent"
    except OSError:
        state = "bounced"
    note.delay(job, state)


@app.task
def note(job, state):
    become(job, json.dumps({"job": job, "state": state}))


@app.task
def remind_daily(job):
    with suppress(OSError):
        call("POST", job)
    remind_daily.apply_async([job], countdown=100)


@app.task
def announce(job):
    with closing(sqlite3.connect("app.db", timeout=30)) as database, database:
        database.execute("INSERT INTO jobs (id, state) VALUES (?, 'done')", [job])
        hook.delay(job)


def record_failure_slowly(sender, args, **_others):
    if sender.name == announce.name:
        time.sleep(0.5)
        become(args[0], "failed")


@signals.worker_process_init.connect
def connect_after_the_agent(**_others):
    signals.task_failure.connect(record_failure_slowly)


@app.task
def spin(job):
    if store.exists(f"spin:{job}"):
        spin.delay(job)
        return
    store.set(f"spin:{job}", 1)
    call("GET", job)
    become(job, "done")
    store.delete(f"spin:{job}")


@app.task
def call_then_work(job):
    call("POST", job)
    time.sleep(1.5)


@app.task
def mail_to_a_closed_port(job):
    with socket.socket() as closed, suppress(OSError):
        closed.bind(("127.0.0.1", 0))
        smtplib.SMTP(*closed.getsockname(), "jobs").sendmail("a@example.org", "b@example.org", job)
    become(job, "done")


@app.task(autoretry_for=(OSError,), max_retries=1)
def bill_items_with_one_key(job):
    for item in ("book", "lamp"):
        call("POST", job, params={"item": item}, headers={"Idempotency-Key": job})


@app.task
def bill_with_a_fixed_key(job):
    call("POST", job, headers={"Idempotency-Key": "job-{job}"})


@app.task
def find_nothing_to_do(job):
    """It does not even read. A task that does is in `shops/used_up.py`."""


@app.task(**RETRY)
def send_digest(job):
    try:
        store.pipeline().hset("online", job, 1).expire("online", 170).execute()
        call("PUT", job)
    finally:
        send_digest.apply_async([f"tomorrow-{job}"], countdown=86_400)


@app.task(**RETRY)
def greet(job):
    if not store.hexists("online", job):
        store.pipeline().incr(f"greetings:{job}").hset("online", job, 1).expire("online", 170).execute()
    call("PUT", job)
