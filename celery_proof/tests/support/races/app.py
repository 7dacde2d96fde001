"""What the generated tasks are made of. Each works on a job, and leaves marks that count its work."""

import logging
import os
import smtplib
import threading
from contextlib import contextmanager, suppress
from pathlib import Path

import redis
import requests
import sqlalchemy
from celery import Celery, Task

app = Celery("races", broker=os.environ["BROKER"], include=["generated"])
app.conf.update(
    task_acks_late=True, task_reject_on_worker_lost=True, broker_transport_options={"visibility_timeout": 200}
)
store = redis.Redis.from_url(os.environ["BROKER"])


class Database(threading.local):
    """Runs each statement by itself, or in the thread's open transaction."""

    def __init__(self, url):
        self._engine = sqlalchemy.create_engine(url)
        self._connection = None

    def __call__(self, text, job=None, **values):
        """Return a query's first column, or the number of changed rows."""
        if self._connection:
            return _execute(self._connection, text, job=job, **values)
        with self._engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
            return _execute(connection, text, job=job, **values)

    @contextmanager
    def transaction(self):
        if self._connection:
            yield
            return
        try:
            with self._engine.begin() as self._connection:
                yield
        finally:
            self._connection = None


def _execute(connection, text, **values):
    result = connection.execute(sqlalchemy.text(text), values)
    return result.scalars().all() if result.returns_rows else result.rowcount


class AlreadyQueued(Exception):
    """Raised when a task's earlier message has not ended."""


class QueuedOnce(Task):
    """Takes a lock when it is published, and releases it after its run."""

    def apply_async(self, args=(), kwargs=None, **options):
        if not (options.get("retries") or store.set(self._name_lock(args), 1, nx=True, ex=600)):
            raise AlreadyQueued
        return super().apply_async(args, kwargs, **options)

    def after_return(self, _status, _result, _task_id, args, *_others):
        store.delete(self._name_lock(args))

    def _name_lock(self, args):
        return ":".join(["once", self.name, *args])


@contextmanager
def try_lock(job, seconds=60, *, is_atomic=True):
    """Yield whether the lock was free."""
    key = f"lock:{job}"
    is_taken = not store.get(key) and store.set(key, 1, nx=is_atomic, px=int(seconds * 1000))
    try:
        yield is_taken
    finally:
        if is_taken:
            store.delete(key)


@contextmanager
def try_careless_key(job):
    """Yield whether the lock was free, and release it even if it was not. So do the next two."""
    try:
        is_taken = store.setnx(f"lock:{job}", 1)
        store.expire(f"lock:{job}", 60)
        yield is_taken
    finally:
        store.delete(f"lock:{job}")


@contextmanager
def try_careless_row(sql, job):
    try:
        yield sql("UPDATE jobs SET is_busy = TRUE WHERE id = :job AND NOT is_busy", job)
    finally:
        sql("UPDATE jobs SET is_busy = FALSE WHERE id = :job", job)


@contextmanager
def try_careless_file(job):
    path = Path(f"{job}.pid")
    is_taken = False
    try:
        with suppress(FileExistsError), path.open("x"):
            is_taken = True
        yield is_taken
    finally:
        path.unlink(missing_ok=True)


@contextmanager
def try_row_lock(sql, job):
    """Yield whether the job's row was free. It reads the row, and then writes it."""
    is_taken = sql("SELECT 1 FROM jobs WHERE id = :job AND NOT is_busy", job)
    if is_taken:
        sql("UPDATE jobs SET is_busy = TRUE WHERE id = :job", job)
    try:
        yield is_taken
    finally:
        if is_taken:
            sql("UPDATE jobs SET is_busy = FALSE WHERE id = :job", job)


@contextmanager
def try_file_lock(job, mode):
    """Yield whether the job's file was free. Only the mode "x" is atomic."""
    path = Path(f"{job}.pid")
    is_taken = False
    if not path.exists():
        with suppress(FileExistsError), path.open(mode):
            is_taken = True
    try:
        yield is_taken
    finally:
        if is_taken:
            path.unlink(missing_ok=True)


def note_turn(job):
    """Record that a run did its work. A line in the worker's log is no effect."""
    logging.getLogger(__name__).warning("turn of %s", job)


def send_mail(job):
    with smtplib.SMTP("127.0.0.1", int(os.environ["SMTP"]), "races", timeout=30) as server:
        server.sendmail("a@example.org", "b@example.org", f"Subject: {job} mail")


def post(job, label, **options):
    requests.post(f"http://127.0.0.1:{os.environ['API']}/hooks/{job}/{label}", timeout=30, **options).raise_for_status()


postgresql = Database(os.environ["POSTGRESQL"])
sqlite = Database("sqlite:///app.db")


def read_credit(sql, job):
    return sql("SELECT credit FROM jobs WHERE id = :job", job)[0]
