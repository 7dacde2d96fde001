"""The agent records exactly the committed writes. The truth is the rows that the database holds afterwards."""

import sqlite3
from contextlib import closing

import psycopg
import pytest

from celery_accounting.effects.digests import Likeness, compare_values
from tests.support.effects_bench import open_bench, summarise
from tests.support.packaging import install_lock
from tests.support.postgres import postgres

pytestmark = pytest.mark.extended
TABLE = """CREATE TABLE item (id {key} PRIMARY KEY, name TEXT UNIQUE, n INTEGER, price NUMERIC(8, 2), data {json},
    at {time})"""
DJANGO = """
import django
from django.conf import settings
settings.configure(USE_TZ=True, DATABASES={{
    "default": {{"ENGINE": "django.db.backends.sqlite3", "NAME": "db.sqlite3"}},
    "postgres": {{
        "ENGINE": "django.db.backends.postgresql", "NAME": "postgres", "USER": "suite",
        "HOST": "127.0.0.1", "PORT": {port}
    }},
}})
django.setup()
from django.db import models
class Item(models.Model):
    name = models.TextField(unique=True)
    n = models.IntegerField(default=0)
    price = models.DecimalField(max_digits=8, decimal_places=2, null=True)
    data = models.JSONField(null=True)
    at = models.DateTimeField(null=True)
    class Meta:
        app_label, db_table = "shop", "item"
"""
COMMON = """
import contextlib, datetime, decimal
from tests.support.effects_app import follow
def now(): return datetime.datetime.now(datetime.timezone.utc)
"""
# Each library gives `sql(text)`, which commits by itself outside `atomic()`, and `atomic()`, which nests.
WITH_DJANGO = """
from shop import Item
from django.db import connections, transaction
from django.db.models import F
ALIAS = {alias!r}
items = Item.objects.using(ALIAS)
def atomic(): return transaction.atomic(ALIAS)
def sql(text):
    with connections[ALIAS].cursor() as cursor: cursor.execute(text)
"""
WITH_SQLALCHEMY = """
import sqlalchemy
engine, current = sqlalchemy.create_engine({url!r}, poolclass=sqlalchemy.NullPool), []
@contextlib.contextmanager
def atomic():
    if current:
        with current[0].begin_nested(): yield
        return
    with engine.begin() as connection:
        current.append(connection)
        try: yield
        finally: current.clear()
def sql(text):
    if current: current[0].exec_driver_sql(text)
    else:
        with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as one: one.exec_driver_sql(text)
"""
WITH_SQLITE = """
import sqlite3
db = sqlite3.connect("db.sqlite3", isolation_level=None)
sql = db.execute
@contextlib.contextmanager
def atomic():
    name = "inner_one" if db.in_transaction else "outer_one"
    sql(f"SAVEPOINT {name}")
    try: yield
    except Exception:
        sql(f"ROLLBACK TO {name}")
        raise
    finally: sql(f"RELEASE {name}")
"""


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    with postgres() as cluster, open_bench(tmp_path_factory.mktemp("sql")) as bench:
        bench.constants["POSTGRES"] = cluster.make_url()
        (bench.folder / "shop.py").write_text(DJANGO.format(port=cluster.port))
        bench.start_worker("-P", "solo")
        yield bench


def changes_data(effect):
    """Return whether a statement's rows show more than a newer time."""
    assert not effect.unread
    if any(row.before is None or row.after is None for row in effect.changes):
        return True
    pairs = [(row.before[column], value) for row in effect.changes for column, value in row.after.items()]
    return any(compare_values(*pair) is not Likeness.EQUAL for pair in pairs)


class Database:
    def __init__(self, bench, library, server):
        self.bench, self.server = bench, server
        url = bench.constants["POSTGRES"].replace("postgresql", "postgresql+psycopg")
        self.setup = COMMON + {
            "django": WITH_DJANGO.format(alias="default" if server == "sqlite" else "postgres"),
            "sqlalchemy": WITH_SQLALCHEMY.format(url="sqlite:///db.sqlite3" if server == "sqlite" else url),
            "sqlite3": WITH_SQLITE,
        }[library]  # fmt: skip
        types = ("INTEGER", "TEXT", "TEXT") if server == "sqlite" else ("SERIAL", "JSONB", "TIMESTAMPTZ")
        self.query("DROP TABLE IF EXISTS item")
        self.query(TABLE.format(**dict(zip(("key", "json", "time"), types, strict=True))))
        self.query("INSERT INTO item (name, n) VALUES ('old', 1)")

    def query(self, text):
        if self.server == "sqlite":
            connection = sqlite3.connect(self.bench.folder / "db.sqlite3", isolation_level=None)
        else:
            connection = psycopg.connect(self.bench.constants["POSTGRES"], autocommit=True)
        with closing(connection):
            cursor = connection.execute(text)
            return cursor.fetchall() if cursor.description else None

    def read(self):
        return dict(self.query("SELECT name, n FROM item"))

    def run(self, body):
        return self.bench.run(body, self.setup)


@pytest.fixture(
    params=["django sqlite", "django postgres", "sqlalchemy sqlite", "sqlalchemy postgres", "sqlite3 sqlite"]
)
def database(request, bench):
    return Database(bench, *request.param.split())


@pytest.fixture(params=["sqlite", "postgres"])
def django(request, bench):
    return Database(bench, "django", request.param)


@pytest.mark.parametrize(
    ("statement", "expected"),
    [
        ("SELECT count(*), lower('A') FROM item", ""),
        ("INSERT INTO item (n) VALUES (1)", "sql add, sql add"),
        ("INSERT INTO item (n) VALUES (1) RETURNING id", "sql add, sql add"),
        ("INSERT INTO item (name) VALUES ('a') ON CONFLICT DO NOTHING", "sql add"),
        ("INSERT INTO item (name) VALUES ('a') ON CONFLICT (name) DO NOTHING RETURNING id", "sql add"),
        ("INSERT INTO item (name) SELECT 'a' WHERE NOT EXISTS (SELECT 1 FROM item WHERE name = 'a')", "sql add"),
        ("INSERT INTO item (name, n) VALUES ('a', 5) ON CONFLICT (name) DO UPDATE SET n = excluded.n",
         "sql set, sql set"),
        ("INSERT INTO item (name, n) VALUES ('a', 1) ON CONFLICT (name) DO UPDATE SET n = item.n + 1",
         "sql add, sql add"),
        ("INSERT INTO item (name, n) VALUES ('a', 1) ON CONFLICT (name) DO UPDATE SET n = 2",
         "sql set, sql set"),
        ("INSERT INTO item (name, n) VALUES ('a', 1) ON CONFLICT (name) DO UPDATE SET n = item.n + EXCLUDED.n",
         "sql add, sql add"),
        ("INSERT INTO item (name, n) VALUES ('a', 0) ON CONFLICT (name) DO UPDATE SET n = item.n + excluded.n",
         "sql set, sql set"),
        ("UPDATE item SET n = 7 WHERE name = 'old'", "sql set, sql set"),
        ("UPDATE item SET n = 7 WHERE n = 1", "sql set"),
        ("UPDATE item SET n = n + 1", "sql add, sql add"),
        ("UPDATE item SET n = 7 WHERE id IN (SELECT id FROM item WHERE n = 1 LIMIT 1)", "sql set"),
        ("DELETE FROM item WHERE name = 'old'", "sql remove"),
    ],
)  # fmt: skip
def test_a_statement_that_runs_twice_is_recorded_as_the_rows_changed(database, statement, expected):
    def read_rows():
        return database.query("SELECT * FROM item ORDER BY id")

    before, first = read_rows(), database.run(f"sql({statement!r})")
    between, second = read_rows(), database.run(f"with atomic(): sql({statement!r})")
    assert summarise(first + second) == expected
    assert {effect.target for effect in first} <= {"item"}
    assert bool(first) == any(map(changes_data, first)) == (before != between)
    assert (read_rows() != between) == any(map(changes_data, second))


def test_a_transaction_is_one_operation_with_the_writes_that_were_not_rolled_back(database):
    body = """
    with atomic():
        sql("INSERT INTO item (name, n) VALUES ('kept', 1)")
        with contextlib.suppress(KeyError), atomic():
            sql("DELETE FROM item")
            raise KeyError
        with atomic():
            sql("UPDATE item SET n = 2")
    with contextlib.suppress(KeyError), atomic():
        sql("DELETE FROM item")
        raise KeyError
    with atomic():
        sql("DELETE FROM item WHERE n = 99")
    with contextlib.suppress(Exception):
        sql("INSERT INTO item (name) VALUES ('old')")
    """
    sent = database.bench.send(database.bench.write(body, database.setup))
    database.bench.finish(sent)
    before, after, *refused = [one for one in database.bench.read() if one.task == sent.id]
    assert database.read() == {"old": 2, "kept": 2}
    assert [(effect.action, effect.rows) for effect in after.effects] == [("add", 1), ("set", 2)]
    assert before.effects[0].site == after.effects[0].site
    assert [(one.has_ended, len(one.effects)) for one in refused] == [(False, 1), (True, 0)]


def test_only_a_publication_before_the_commit_names_the_uncommitted_write(database):
    body = """
    with atomic():
        follow.delay()
        sql("UPDATE item SET n = 2")
        follow.delay()
    follow.delay()
    """
    sent = database.bench.send(database.bench.write(body, database.setup))
    database.bench.finish(sent)
    ended = [one for one in database.bench.read() if one.task == sent.id and one.has_ended]
    assert [(one.effects[0].kind, one.uncommitted and one.uncommitted.target) for one in ended] == [
        ("publish", None), ("publish", "item"), ("sql", None), ("publish", None),
    ]  # fmt: skip


def test_the_line_is_the_one_that_calls_on_commit_or_an_overridden_save(django):
    body = """
    class Proxy(Item):
        class Meta: app_label, proxy = ALIAS, True
        def save(self): super().save(using=ALIAS)
    with atomic():
        Proxy(name="a").save()
        transaction.on_commit(follow.delay, ALIAS)
    sql("DELETE FROM item")
    """
    saved, published, deleted = (int(effect.where.rpartition(":")[2]) for effect in django.run(body))
    assert (published - saved, len({saved, deleted})) == (1, 2)


def test_a_failed_statement_keeps_no_lock_while_its_exception_lives(django):
    body = """
    import sqlite3
    def insert():
        with contextlib.closing(sqlite3.connect("own.db")) as own:
            own.execute("CREATE TABLE IF NOT EXISTS t (a UNIQUE)")
            own.execute("INSERT INTO t VALUES (1), (1)")
    try: insert()
    except sqlite3.IntegrityError as exc: kept = exc
    with contextlib.closing(sqlite3.connect("own.db", timeout=1)) as own: own.execute("BEGIN IMMEDIATE")
    items.create(name=type(kept).__name__)
    """
    assert summarise(django.run(body)) == "sql add"


def test_a_query_that_calls_a_function_with_more_effects_than_rows_is_unseen(django):
    if django.server == "postgres":
        django.query("CREATE FUNCTION reserve_stock(int) RETURNS void LANGUAGE sql AS 'NOTIFY stock'")
    body = """
    from django.db.models import Count, Window, functions as f
    from django.db.models.functions import Greatest
    list(items.annotate(r=Window(f.RowNumber()), d=f.TruncDay("at"), u=f.Upper("name"), c=Count("n")).filter(n__in=[1]))
    items.update(n=Greatest(F("n"), 5))
    if ALIAS == "postgres":
        sql("SELECT reserve_stock(id) FROM item")
    """
    bounded, *unseen = django.run(body)
    assert bounded.action == "set"
    assert [effect.target for effect in unseen] == ["SQL reserve_stock()"] * (django.server != "sqlite")


def test_a_commit_ends_before_its_callbacks_run(django):
    effects = django.run("with atomic():\n items.create(name='a')\n transaction.on_commit(follow.delay, ALIAS)")
    assert summarise(effects) == "sql add, publish add"
    assert not django.bench.read()[-1].uncommitted


@pytest.mark.parametrize(
    ("body", "changes_again"),
    [
        ("items.update_or_create(name='a', defaults={'n': 3, 'price': 1.5, 'data': {'b': 1, 'a': [2.0]}})", False),
        ("items.update_or_create(name='a', defaults={'price': decimal.Decimal('2.5'), 'at': now()})", False),
        ("items.update_or_create(name='a', defaults={'data': {'seen': now().isoformat(), 'k': 1}})", False),
        ("items.update(at=now() + datetime.timedelta(days=30))", False),
        ("one = items.get(); one.at = (one.at or now()) + datetime.timedelta(days=30); one.save()", True),
        ("one = items.get(); one.n += 1; one.save()", True),
        ("one = items.get(); one.data = [*(one.data or []), 'x']; one.save()", True),
        ("items.update(n=F('n') + 1)", True),
        ("one = items.get(); one.n = 4; items.bulk_update([one], ['n'])", False),
        ("items.bulk_create([Item(name='a', n=2), Item(name='b', n=3)], update_conflicts=True, update_fields=['n'], unique_fields=['name'])", False),  # noqa: E501
    ],
)  # fmt: skip
def test_a_repeated_save_is_harmless_if_it_changes_no_more_than_the_time(django, body, changes_again):
    first, second = django.run(body), django.run(body)
    assert first
    assert second
    assert any(map(changes_data, second)) == changes_again


def test_a_commit_of_a_failed_postgres_transaction_is_no_effect(bench):
    database = Database(bench, "sqlalchemy", "postgres")
    body = """
    with atomic():
        sql("UPDATE item SET n = 2")
        with contextlib.suppress(Exception): sql("SELECT 1 / 0")
    """
    assert (database.run(body), database.read()) == ([], {"old": 1})


@pytest.mark.parametrize(
    ("body", "expected", "rows"),
    [
        ("with db: db.execute('UPDATE item SET n = ?', [2])", "sql set", {"old": 2}),
        ("db.execute('UPDATE item SET n = :n', {'n': 2}); db.close()", "", {"old": 1}),
        ("db.execute('UPDATE item SET n = 2'); db.rollback(); db.commit()", "", {"old": 1}),
        ("db.execute('UPDATE item SET n = 2'); db.isolation_level = None", "sql set", {"old": 2}),
        ("db.execute('UPDATE item SET n = 2'); db.executescript('SELECT 1;')", "sql set", {"old": 2}),
        ("db.executescript('CREATE TABLE IF NOT EXISTS item (a); PRAGMA foreign_keys = ON')", "", {"old": 1}),
        ("db.executescript('UPDATE item SET n = 2; SELECT 1')", "sql set", {"old": 2}),
        ("with db: db.execute(\"REPLACE INTO item (name, n) VALUES ('old', 3)\")", "sql set", {"old": 3}),
        ("with db: db.executemany('UPDATE item SET n = ?', ([n] for n in (4, 5)))", "sql set", {"old": 5}),
        ("with db: sqlite3.Cursor(db).execute('UPDATE item SET n = 2')", "sql unsure", {"old": 2}),
        ("with db: assert list(db.execute('UPDATE item SET n = 6 RETURNING n')) == [(6,)]", "sql set", {"old": 6}),
        ("with sqlite3.connect(':memory:') as one: one.execute('CREATE TABLE t AS SELECT 1')", "", {"old": 1}),
    ],
)
def test_each_way_to_end_a_transaction_of_sqlite3_is_followed(bench, body, expected, rows):
    database = Database(bench, "sqlite3", "sqlite")
    effects = bench.run(f"db = sqlite3.connect('db.sqlite3')\n{body}", "import sqlite3")
    assert (summarise(effects), database.read()) == (expected, rows)


def test_an_object_that_a_session_has_not_flushed_is_an_uncommitted_write(bench):
    database = Database(bench, "sqlalchemy", "sqlite")
    body = """
    from sqlalchemy import orm
    class Row: pass
    orm.registry().map_imperatively(Row, sqlalchemy.Table("item", sqlalchemy.MetaData(), autoload_with=engine))
    with orm.Session(engine) as session:
        session.add(Row())
        follow.delay()
        session.commit()
        follow.delay()
    """
    assert summarise(database.run(body)) == "publish add, sql add, publish add"
    published = [one for one in bench.read() if one.has_ended and one.effects and one.effects[0].kind == "publish"]
    assert [one.uncommitted and one.uncommitted.target for one in published[-2:]] == ["item", None]


def test_an_asyncio_engine_is_recorded_with_the_line_that_awaits_it(bench):
    database = Database(bench, "sqlalchemy", "postgres")
    body = """
    async def write():
        async with create_async_engine(engine.url, poolclass=sqlalchemy.NullPool).begin() as connection:
            await connection.execute(sqlalchemy.text("UPDATE item SET n = :n"), {"n": 2})
    asyncio.run(write())
    """
    setup = f"{database.setup}\nimport asyncio\nfrom sqlalchemy.ext.asyncio import create_async_engine"
    (effect,) = bench.run(body, setup)
    assert (effect.action, effect.where.partition(":")[2], database.read()) == ("set", "4", {"old": 2})


@pytest.mark.parametrize(
    ("library", "body"),
    [
        ("django", "sql('SELECT 1'); connections[ALIAS].connection.execute('UPDATE item SET n = n + 1')"),
        (
            "sqlalchemy",
            "raw = engine.raw_connection(); raw.cursor().execute('UPDATE item SET n = n + 1'); raw.commit()",
        ),
        ("sqlalchemy", "own.execute('UPDATE item SET n = n + 1')"),
    ],
)
def test_a_driver_that_is_used_directly_is_unseen_in_every_run(bench, library, body):
    database = Database(bench, library, "postgres")
    module = bench.write(body, f"{database.setup}\nimport psycopg\nown = psycopg.connect(POSTGRES, autocommit=True)")
    for _run in range(2):
        assert {(one.kind, one.target) for one in bench.finish(bench.send(module))[1]} == {("driver", "psycopg")}
    assert database.read() == {"old": 3}


@pytest.fixture(scope="module")
def other_drivers(tmp_path_factory):
    """A folder with drivers that the project does not depend on."""
    return install_lock("async-drivers", tmp_path_factory.mktemp("drivers"))


ENGINE = """
import asyncio, sqlalchemy
from sqlalchemy.ext.asyncio import create_async_engine
from tests.support.effects_app import follow
UPDATE = sqlalchemy.text("UPDATE item SET n = :n")
def locate(driver): return POSTGRES.replace("postgresql", f"postgresql+{driver}")
async def write(url):
    async with create_async_engine(url, poolclass=sqlalchemy.NullPool).begin() as connection:
        await connection.execute(UPDATE, {"n": 2})
        follow.delay()
"""


@pytest.mark.parametrize(
    ("server", "body", "expected"),
    [
        ("postgres", "asyncio.run(write(locate('asyncpg')))", "publish add, sql set"),
        ("sqlite", "asyncio.run(write('sqlite+aiosqlite:///db.sqlite3'))", "publish add, sql set"),
        ("postgres", "with sqlalchemy.create_engine(locate('psycopg2')).begin() as one:\n"
         " one.execute(UPDATE, [{'n': 2}]); follow.delay()", "publish add, sql set"),
        ("postgres", "import psycopg2, psycopg2.extras\nwith psycopg2.connect(POSTGRES) as one:\n"
         " one.cursor(cursor_factory=psycopg2.extras.DictCursor).execute('UPDATE item SET n = 2')", "driver unsure"),
        ("postgres", "import asyncpg\nwith asyncio.Runner() as loop:\n"
         " loop.run(loop.run(asyncpg.connect(POSTGRES)).execute('UPDATE item SET n = 2'))", "driver unsure"),
    ],
)  # fmt: skip
def test_other_drivers_are_seen_under_sqlalchemy_and_unseen_alone(bench, other_drivers, server, body, expected):
    database = Database(bench, "sqlalchemy", server)
    operations = bench.run_web(body, ENGINE, PYTHONPATH=f"{bench.variables['PYTHONPATH']}:{other_drivers}")
    effects = [effect for one in operations for effect in one.effects]
    if expected == "driver unsure":  # asyncpg's socket is unseen too
        effects = [effect for effect in effects if effect.kind != "connection"]
    assert (summarise(effects), database.read()) == (expected, {"old": 2})
    if effects[0].kind == "publish":
        assert (len(operations), operations[0].uncommitted) == (2, effects[1])
        assert effects[1].where.startswith("case")


def test_sqlalchemy_1_4_is_recorded_with_its_own_autocommit(bench, other_drivers, tmp_path):
    install_lock("sqlalchemy-1.4", tmp_path)
    database = Database(bench, "sqlalchemy", "postgres")
    body = """
    engine = sqlalchemy.create_engine(POSTGRES)
    engine.execute("UPDATE item SET n = n + 1")
    with engine.begin() as connection:
        connection.execute("UPDATE item SET n = 9")
        connection.get_transaction().rollback()
    """
    path = f"{bench.variables['PYTHONPATH']}:{other_drivers}:{tmp_path}"
    (operation,) = bench.run_web(body, "import sqlalchemy", PYTHONPATH=path)
    assert (summarise(operation.effects), database.read()) == ("sql add", {"old": 2})


def test_an_execute_wrapper_adds_no_effect_on_postgresql(bench):
    body = """
    with connections[ALIAS].execute_wrapper(lambda execute, *arguments: execute(*arguments)):
        items.update(n=2)
        items.count()
    """
    effects = Database(bench, "django", "postgres").run(body)
    assert [(effect.kind, effect.target, changes_data(effect)) for effect in effects] == [("sql", "item", True)]
