"""An injected SQL error is the one of a real cut or a real lock, and the record lists the committed rows."""

import sqlite3
from contextlib import closing
from typing import NamedTuple

import pytest
import sqlalchemy

from tests.support.effects_bench import open_bench
from tests.support.mariadb import mariadb
from tests.support.postgres import postgres
from tests.support.store_faults import Case, CuttingProxy, cutting_proxy, install_packages

pytestmark = pytest.mark.extended
# Each library gives `write()` in autocommit mode, `commit()` of two rows, and `recover()`.
LIBRARIES = {
    "django": """
import sys, sqlalchemy
from django.conf import settings
url = sqlalchemy.make_url(DATABASE)
if not settings.configured:
    if url.get_driver_name() == "psycopg2": sys.modules["psycopg"] = None
    if url.get_driver_name() == "pymysql": __import__("pymysql").install_as_MySQLdb()
    settings.configure(DATABASES={"default": {
        "ENGINE": "django.db.backends." + url.get_backend_name().replace("sqlite", "sqlite3"), "NAME": url.database,
        "USER": url.username, "HOST": url.host, "PORT": url.port, "OPTIONS": OPTIONS,
    }})
from django.db import connection, transaction
def write(): connection.cursor().execute("INSERT INTO item (n) VALUES (1)")
def commit():
    with transaction.atomic(): write(); write()
recover = connection.close
""",
    "sqlalchemy": """
import sqlalchemy
engine = sqlalchemy.create_engine(DATABASE, connect_args=OPTIONS)
def add(connection): connection.exec_driver_sql("INSERT INTO item (n) VALUES (1)")
def write():
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection: add(connection)
def commit():
    with engine.begin() as connection: add(connection); add(connection)
recover = engine.dispose
""",
}
ASYNCIO = """
import asyncio, sqlalchemy
from sqlalchemy.ext.asyncio import create_async_engine
async def add(rows, **options):
    async with create_async_engine(DATABASE, poolclass=sqlalchemy.NullPool, **options).begin() as connection:
        for _ in range(rows):
            await connection.execute(sqlalchemy.text("INSERT INTO item (n) VALUES (length(:w))"), {"w": "marked"})
def write(): asyncio.run(add(1, isolation_level="AUTOCOMMIT"))
def commit(): asyncio.run(add(2))
"""
TRIGGERS = {"write": b"INSERT INTO item", "commit": b"(?<!AUTO)COMMIT(?!TED)"}
FAULTS = ["refused", "answer_lost"]
POSTGRES = "postgresql+psycopg"
PACKAGES = {"mysql+mysqldb": "mysqlclient", "postgresql+asyncpg": "async-drivers"}  # the environment lacks them


class Server(NamedTuple):
    bench: object
    proxy: CuttingProxy
    engine: sqlalchemy.Engine

    def drain(self):
        with self.engine.begin() as connection:
            return connection.exec_driver_sql("DELETE FROM item").rowcount


@pytest.fixture(
    scope="module",
    params=[
        POSTGRES,
        "postgresql+psycopg2",
        "mysql+pymysql",
        pytest.param("mysql+mysqldb", marks=pytest.mark.slow),  # it needs a compiler and MariaDB's headers
    ],
)
def server(request, tmp_path_factory):
    is_mysql = request.param.startswith("mysql")
    with (
        mariadb() if is_mysql else postgres() as database,
        cutting_proxy(database.port) as proxy,
        open_bench(tmp_path_factory.mktemp("server")) as bench,
    ):
        url = sqlalchemy.make_url(database.create_database()).set(drivername="mysql+pymysql" if is_mysql else POSTGRES)
        options = {"ssl_disabled": True} if "pymysql" in request.param else {}  # the proxy reads the statements
        engine = sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool, connect_args=options)
        with engine.begin() as connection:
            connection.exec_driver_sql("CREATE TABLE item (id SERIAL PRIMARY KEY, n INTEGER)")
        bench.constants |= {"DATABASE": str(url.set(drivername=request.param, port=proxy.port)), "OPTIONS": options}
        if request.param in PACKAGES:
            install_packages(bench, PACKAGES[request.param])
        bench.start_worker("-P", "solo")
        yield Server(bench, proxy, engine)


def assert_record_is_true(outcome):
    recorded = [(effect.action, effect.rows, len(effect.changes)) for effect in outcome.effects]
    assert recorded == [("add", 1, 1)] * outcome.stored


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("call", TRIGGERS)
@pytest.mark.parametrize("library", LIBRARIES)
def test_the_error_the_retry_and_the_recovery_are_those_of_a_real_cut(server, library, call, fault):
    body = f"return [attempt(step) for step in ({call}, {call}, recover, {call}, recover)]"
    case = Case(server.bench, body, LIBRARIES[library], server.drain)
    outcome = case.inject_like_proxy(server.proxy, TRIGGERS[call], fault)
    assert outcome.result[0][0].startswith(library)
    assert outcome.result[3] == "None"
    assert "unsupported" not in outcome.log
    assert_record_is_true(outcome)


def test_a_write_on_the_cut_connection_certainly_did_nothing(server):
    body = """
        cursor = connection.cursor()
        errors = [attempt(lambda: cursor.execute("INSERT INTO item (n) VALUES (1)")) for _ in range(2)]
        recover()
        return errors
    """
    case = Case(server.bench, body, LIBRARIES["django"], server.drain)
    outcome = case.inject_like_proxy(server.proxy, TRIGGERS["write"], "answer_lost")
    assert (outcome.stored, outcome.log) == (1, ["injected", "passed"])
    assert_record_is_true(outcome)


def test_a_refused_commit_keeps_no_lock(server):
    body = """
        lock = "LOCK TABLE item WRITE WAIT 30" if connection.vendor == "mysql" else "LOCK TABLE item NOWAIT"
        with sqlalchemy.create_engine(DATABASE, poolclass=sqlalchemy.NullPool).connect() as other:
            transaction.set_autocommit(False)
            write()
            error = attempt(transaction.commit)
            other.exec_driver_sql(lock)
        recover()
        return error
    """
    outcome = Case(server.bench, body, LIBRARIES["django"], server.drain).inject("refused")
    assert outcome.result[0].startswith("django.db.utils")
    assert outcome.stored == 0


def test_a_two_phase_commit_is_left_alone(server):
    body = """
        with engine.connect() as connection, connection.begin_twophase(): add(connection)
        recover()
    """
    outcome = Case(server.bench, body, LIBRARIES["sqlalchemy"], server.drain).inject("refused")
    assert (outcome.stored, outcome.log) == (1, ["unsupported"])


@pytest.mark.parametrize("fault", FAULTS)
@pytest.mark.parametrize("call", TRIGGERS)
@pytest.mark.parametrize(
    "server", [POSTGRES, pytest.param("postgresql+asyncpg", marks=pytest.mark.slow)], indirect=True
)
def test_an_asyncio_engine_gets_the_error_of_a_real_cut(server, call, fault):
    # After an injected cut, asyncpg's chain has a fourth link: the BrokenPipeError of its send.
    case = Case(server.bench, f"return attempt({call})[:3], attempt({call})", ASYNCIO, server.drain)
    trigger = b"marked" if call == "write" else TRIGGERS[call]  # asyncpg sends the text first, only to prepare it
    assert_record_is_true(case.inject_like_proxy(server.proxy, trigger, fault))


# With the file `locked`, a real reader holds the database during the first attempt.
LOCKED = """
import os, sqlite3
def attempt_while_locked(function):
    reader = sqlite3.connect("db.sqlite3")
    if os.path.exists("locked"):
        reader.execute("BEGIN")
        reader.execute("SELECT * FROM item").fetchall()
    try: return attempt(function)
    finally: reader.close()
"""
SQLITE = """
import sqlite3
db = sqlite3.connect("db.sqlite3", timeout=0, isolation_level=None)
def write(): db.execute("INSERT INTO item (n) VALUES (1)")
def begin(): db.execute("BEGIN"); write(); write()
def commit():
    with db: begin()
recover = db.rollback
"""


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    with open_bench(tmp_path_factory.mktemp("sqlite")) as bench:
        bench.constants |= {"DATABASE": "sqlite:///db.sqlite3", "OPTIONS": {"timeout": 0}}
        bench.start_worker("-P", "solo")
        yield bench


def make_sqlite_case(bench, body, setup, name="db.sqlite3"):
    def drain():
        with closing(sqlite3.connect(bench.folder / name, isolation_level=None)) as connection:
            connection.execute("CREATE TABLE IF NOT EXISTS item (id INTEGER PRIMARY KEY, n INTEGER)")
            return connection.execute("DELETE FROM item").rowcount

    return Case(bench, body, (setup + LOCKED).replace("db.sqlite3", name), drain)


@pytest.mark.parametrize(
    ("library", "body"),
    [
        *(
            (library, f"return attempt_while_locked({call}), attempt({call}), recover()")
            for library in (*LIBRARIES, "sqlite3")
            for call in TRIGGERS
        ),
        ("sqlite3", "begin(); return attempt_while_locked(db.commit), db.in_transaction, db.commit()"),
        ("sqlite3", "begin(); return attempt_while_locked(lambda: db.execute('COMMIT').close()), db.rollback()"),
    ],
)
def test_sqlite_refuses_as_when_it_is_really_locked(bench, library, body):
    case = make_sqlite_case(bench, body, LIBRARIES.get(library, SQLITE))
    injected = case.inject("refused")
    (bench.folder / "locked").touch()
    real = case.run()
    (bench.folder / "locked").unlink()
    assert "sqlite3.OperationalError: database is locked" in injected.result[0]
    assert (injected.result, injected.stored) == (real.result, real.stored)
    assert_record_is_true(injected)


def test_a_commit_in_wal_mode_finds_the_disk_full_and_is_rolled_back(bench):
    body = "begin(); return attempt(db.commit), db.in_transaction, db.commit()"
    with closing(sqlite3.connect(bench.folder / "wal.sqlite3")) as connection:
        connection.execute("PRAGMA journal_mode=WAL")
    outcome = make_sqlite_case(bench, body, SQLITE, "wal.sqlite3").inject("refused")
    assert outcome.result == [["sqlite3.OperationalError: database or disk is full"], False, None]
    assert (outcome.stored, outcome.effects) == (0, [])


def test_sqlite_has_no_answer_to_lose(bench):
    outcome = make_sqlite_case(bench, "commit()", SQLITE).inject("answer_lost")
    assert (outcome.stored, outcome.log) == (2, ["unsupported"])


@pytest.mark.parametrize("library", LIBRARIES)
def test_a_write_follows_a_query_on_another_connection_but_not_the_setup_of_its_own(server, library):
    effects = server.bench.run("recover(); commit(); recover(); write(); recover()", LIBRARIES[library])
    assert [effect.follows_query for effect in effects] == [False, False, True]
    raw_read = "raw = sqlalchemy.create_engine(DATABASE, connect_args=OPTIONS).raw_connection()\n"
    raw_read += "raw.cursor().execute('SELECT n FROM item'); raw.invalidate()\n"
    assert server.bench.run(raw_read + "write(); recover()", LIBRARIES[library])[-1].follows_query
    server.drain()


QUERIES = {
    "django": "def query(text): connection.cursor().execute(text)",
    "sqlalchemy": "def query(text):\n    with engine.connect() as connection: connection.exec_driver_sql(text)",
}


@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.parametrize(("query", "is_lookup"), [("SELECT n FROM item", False), ("SELECT n FROM upload", True)])
def test_a_write_precedes_a_lookup_only_if_the_task_then_reads_another_table(server, library, query, is_lookup):
    with server.engine.begin() as connection:
        connection.exec_driver_sql("CREATE TABLE IF NOT EXISTS upload (n INTEGER)")
    body = f"recover(); write(); query({query!r}); recover()"

    sent = server.bench.send(server.bench.write(body, LIBRARIES[library] + QUERIES[library]))

    _result, (write,) = server.bench.finish(sent)
    (read,) = server.bench.wait_for_run_end(sent.id).effects
    assert list(read.content) == ([write.site] if is_lookup else [])
    server.drain()
