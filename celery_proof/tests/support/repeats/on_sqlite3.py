"""The shop through the standard library's `sqlite3`, in WAL mode."""

import os
import sqlite3
from contextlib import contextmanager

from celery_proof.tests.support.repeats.answer import Answer

db = sqlite3.connect(os.environ["DATABASE_URL"].removeprefix("sqlite:///"), timeout=30)
db.execute("PRAGMA foreign_keys = ON")
db.execute("PRAGMA synchronous = OFF")


@contextmanager
def connect(*, is_autocommit, **_options):
    db.execute("PRAGMA journal_mode = WAL")
    db.isolation_level = None if is_autocommit else ""
    try:
        yield
    finally:
        db.rollback()


def execute(statement, **values):
    return Answer.read(db.execute(statement, values))
