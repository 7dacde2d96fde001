"""A library behaves the same with and without the recorder."""

import pytest

from tests.support.effects_bench import open_bench

LIST_SIGNATURES = """
import importlib, inspect, django.conf
django.conf.settings.configure()
from sqlalchemy.util import inspect_getfullargspec  # it reads a function's code
for name in '''sqlalchemy.engine.default sqlalchemy.pool.base sqlalchemy.orm.session sqlalchemy.orm.state psycopg
        pymysql.connections django.db.backends.utils django.db.backends.base.base smtplib http.client httpx
        redis.client redis.asyncio.client kombu.messaging celery.app.base flask.app subprocess ssl'''.split():
    for cls in filter(inspect.isclass, list(vars(importlib.import_module(name)).values())):
        for method in filter(inspect.isfunction, vars(cls).values()):
            if "." in method.__qualname__ and not method.__qualname__.startswith("socket."):  # inherited from C
                spec = inspect_getfullargspec(method)
                show(method.__qualname__, spec[:3], len(spec.defaults or ()), spec.kwonlyargs)
                show(inspect.iscoroutinefunction(method))
"""
CASES = {
    "signatures": LIST_SIGNATURES,
    "options of an engine": """
        import sqlalchemy
        engine = sqlalchemy.create_engine("sqlite://", isolation_level="AUTOCOMMIT", label_length=9, paramstyle="named")
        show(engine.connect().scalar(sqlalchemy.text("SELECT :a"), {"a": 1}), engine.dialect.label_length)
    """,
    "streams and returned rows": """
        import os, sqlite3
        db = sqlite3.connect(f"{os.getpid()}.db")
        db.execute("CREATE TABLE t (n)")
        class Stream:
            rows = iter([(1,), (2,), (3,)])
            def __iter__(self): yield from self.rows
        show(db.executemany("INSERT INTO t VALUES (?)", Stream()).rowcount)
        for size in (0, -1, 2, 9, "1", 9.0):
            cursor = db.execute("UPDATE t SET n = n + 1 RETURNING n")
            try: show(cursor.fetchmany(size))
            except (TypeError, ValueError) as error: show(error)
            show(cursor.fetchall())
    """,
    "keywords and wrong calls": """
        from django.conf import settings
        settings.configure(DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}})
        from django.db import connection
        show(connection.cursor()._execute(sql="SELECT %s", params=[1]).fetchall())
        try: connection._commit(1)
        except TypeError as error: show(error)
    """,
}
SETUP = """
def show(*values):
    with open("shown", "a") as file: print(*values, file=file)
"""


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    with open_bench(tmp_path_factory.mktemp("wrappers")) as bench:
        yield bench


@pytest.mark.extended
@pytest.mark.parametrize("case", CASES)
def test_the_recorder_changes_no_result(bench, case):
    def read_output(**variables):
        output = bench.folder / "shown"
        output.unlink(missing_ok=True)
        bench.run_web(CASES[case], SETUP, **variables)
        return output.read_text().splitlines()

    assert read_output() == read_output(CELERY_ACCOUNTING_EFFECTS="0")
