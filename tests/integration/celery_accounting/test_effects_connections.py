"""A transaction that ends on the driver's own connection is recorded as the database saw it."""

import pytest
import sqlalchemy

from tests.support.effects_bench import open_bench
from tests.support.mariadb import mariadb
from tests.support.packaging import install_lock
from tests.support.postgres import postgres

pytestmark = pytest.mark.extended

# Each library gives `connect()`, which yields a function that runs SQL, and the driver's connection.
LIBRARIES = {
    "sqlalchemy": """
import sqlalchemy
engine = sqlalchemy.create_engine(DATABASE, poolclass=sqlalchemy.NullPool, isolation_level="READ COMMITTED")
@contextlib.contextmanager
def connect():
    with contextlib.suppress(sqlalchemy.exc.DBAPIError), engine.connect() as connection:  # a case may close it
        yield connection.exec_driver_sql, connection.connection.dbapi_connection
""",
    "django": """
import sys, urllib.parse
from django.conf import settings
url = urllib.parse.urlsplit(DATABASE)
backend, driver = url.scheme.split("+")
if driver == "psycopg2": sys.modules["psycopg"] = None
if driver == "pymysql": __import__("pymysql").install_as_MySQLdb()
settings.configure(DATABASES={"default": {
    "ENGINE": f"django.db.backends.{backend}", "NAME": url.path[1:], "USER": url.username,
    "HOST": url.hostname, "PORT": url.port, "AUTOCOMMIT": False,
}})
from django.db import connection
@contextlib.contextmanager
def connect():
    yield connection.cursor().execute, connection.connection
    with contextlib.suppress(Exception): connection.close()
""",
}
RUN_CASES = """
for number, case in enumerate(CASES):
    with connect() as (sql, raw):
        add = lambda: sql(f"INSERT INTO item VALUES ({number})")
        exec(case, {"add": add, "sql": sql, "raw": raw, "undone": contextlib.suppress(KeyError)})
        follow.delay()
    open("end", "a").close()
"""
# Each case, with the number of rows that it commits.
COMMON = {
    "add(); raw.commit()": 1,
    "add(); raw.rollback(); add(); raw.commit()": 1,
    "add(); raw.commit(); add(); raw.rollback(); sql('COMMIT')": 1,
    "add(); raw.cursor().execute('COMMIT')": 1,
    "add(); raw.cursor().execute('ROLLBACK'); raw.commit()": 0,
    "add(); raw.close()": 0,
    "raw.commit()": 0,
}
POSTGRES = {
    "with raw: add()": 1,
    "with undone, raw: add(); raise KeyError": 0,
    "raw.autocommit = True; add(); raw.rollback()": 1,
    "raw.tpc_begin('x'); add(); raw.tpc_commit()": 1,
}
MYSQL = {
    "add(); raw.autocommit(True); add()": 2,
    "add(); raw.autocommit(False); raw.rollback()": 0,
    "add(); sql('SET autocommit = 1')": 1,
    "add(); raw.begin(); add(); raw.rollback()": 1,
    "add(); sql('START TRANSACTION'); raw.rollback()": 1,
    "raw.autocommit(True); raw.begin(); add(); raw.rollback()": 0,
    "with raw: add()": 0,
}
CASES = {
    "postgresql+psycopg": {
        **POSTGRES,
        "with raw.transaction(): add()": 1,
        "raw.autocommit = True\nwith raw.transaction(force_rollback=True): add()": 0,
        "add()\nwith undone, raw.transaction(): add(); raise KeyError\nraw.commit()": 1,
    },
    "postgresql+psycopg2": {
        **POSTGRES,
        "add(); raw.set_isolation_level(0); add(); raw.commit()": 1,
        "add(); raw.reset(); raw.commit()": 0,
        "raw.autocommit = True\nwith undone, raw: add(); raise KeyError": 0,
    },
    "mysql+pymysql": MYSQL,
    "mysql+mysqldb": MYSQL,
}


@pytest.fixture(scope="module")
def servers():
    with postgres() as cluster, mariadb() as server:
        yield {"postgresql": cluster, "mysql": server}


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    with open_bench(tmp_path_factory.mktemp("connections")) as bench:
        bench.variables["PYTHONPATH"] += f":{bench.folder}/site-packages"
        yield bench


class Database:
    def __init__(self, servers, driver):
        url = sqlalchemy.make_url(servers[driver.partition("+")[0]].create_database())
        self.setup = "import contextlib\nfrom tests.support.effects_app import follow\n"
        self.setup += f"DATABASE = '{url.set(drivername=driver)}'\n"
        self._engine = sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool)
        with self._engine.begin() as connection:
            connection.exec_driver_sql("CREATE TABLE item (n INTEGER)")

    def read(self):
        with self._engine.connect() as connection:
            return connection.exec_driver_sql("SELECT n FROM item").scalars().all()


def list_kinds(operations):
    return [effect.kind for operation in operations for effect in operation.effects]


@pytest.mark.parametrize("library", LIBRARIES)
@pytest.mark.parametrize(
    "driver",
    [
        "postgresql+psycopg",
        "postgresql+psycopg2",
        "mysql+pymysql",
        pytest.param("mysql+mysqldb", marks=pytest.mark.slow),
    ],
)
def test_the_recorded_writes_are_those_that_the_driver_committed(bench, servers, library, driver):
    if driver == "mysql+mysqldb":  # it needs a compiler and MariaDB's headers
        install_lock("mysqlclient", bench.folder / "site-packages")
    database = Database(servers, driver)
    cases = COMMON | CASES[driver]
    operations = bench.run_web(RUN_CASES, f"{database.setup}{LIBRARIES[library]}\nCASES = {list(cases)}")
    rows = database.read()
    assert {case: rows.count(number) for number, case in enumerate(cases)} == cases
    recorded = [kinds.split() for kinds in " ".join(list_kinds(operations)).split("file")]
    expected = {case: ["sql"] * count + ["publish"] for case, count in cases.items()}
    assert dict(zip(cases, recorded, strict=False)) == expected
    assert not any(operation.uncommitted for operation in operations)


def test_a_commit_that_no_watcher_sees_is_unseen(bench, servers):
    database = Database(servers, "postgresql+psycopg")
    body = "with connect() as (sql, raw): sql('INSERT INTO item VALUES (1)'); raw.pgconn.exec_(b'COMMIT')"
    operations = bench.run_web(body, database.setup + LIBRARIES["sqlalchemy"])
    assert (list_kinds(operations), database.read()) == (["driver"], [1])


def test_a_commit_under_an_asyncio_engine_is_recorded(bench, servers):
    database = Database(servers, "postgresql+psycopg")
    body = """
    import asyncio
    from sqlalchemy.ext.asyncio import create_async_engine
    async def write():
        async with create_async_engine(DATABASE).connect() as connection:
            raw = (await connection.get_raw_connection()).driver_connection
            for end in (raw.rollback, raw.commit, lambda: connection.run_sync(lambda sync: sync.connection.commit())):
                await connection.exec_driver_sql("INSERT INTO item VALUES (1)")
                await end()
    asyncio.run(write())
    """
    assert (list_kinds(bench.run_web(body, database.setup)), database.read()) == (["sql", "sql"], [1, 1])


@pytest.mark.parametrize("creator", ["lambda: own.dbapi_connection", "pool.connect"])
def test_the_agent_does_not_read_through_a_connection_that_the_application_shares(bench, servers, creator):
    database = Database(servers, "mysql+pymysql")
    body = f"""
    import sqlalchemy
    pool = sqlalchemy.create_engine(DATABASE).pool
    own = pool.connect()
    engine = sqlalchemy.create_engine(DATABASE, creator={creator})
    for _turn in range(3):
        with engine.connect() as connection:
            connection.exec_driver_sql("INSERT INTO item VALUES (1)"), connection.commit()
            connection.exec_driver_sql("INSERT INTO item VALUES (2)"), connection.rollback()
    assert pool.checkedout() <= 2
    """  # noqa: S608
    assert (list_kinds(bench.run_web(body, database.setup)), database.read()) == (["sql"] * 3, [1] * 3)
