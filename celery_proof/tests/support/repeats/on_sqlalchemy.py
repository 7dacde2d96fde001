"""The shop through SQLAlchemy, with a scoped session as in Flask."""

import importlib
import os
from contextlib import contextmanager

import sqlalchemy
from sqlalchemy.orm import scoped_session, sessionmaker

from celery_proof.tests.support.repeats.answer import Answer

engine = sqlalchemy.create_engine(os.environ["DATABASE_URL"])
session = scoped_session(sessionmaker())
upsert = importlib.import_module(f"sqlalchemy.dialects.{engine.name}").insert


@sqlalchemy.event.listens_for(engine, "connect")
def _configure(connection, _record):
    if engine.name == "sqlite":
        connection.execute("PRAGMA foreign_keys = ON")
        connection.execute("PRAGMA synchronous = OFF")


@contextmanager
def connect(*, is_autocommit, **_options):
    session(bind=engine.execution_options(isolation_level="AUTOCOMMIT") if is_autocommit else engine)
    try:
        yield
    finally:
        session.remove()


def execute(statement, **values):
    result = session.execute(sqlalchemy.text(statement), values)
    rows = result.all() if result.returns_rows else []
    return Answer(rows, result.rowcount)
