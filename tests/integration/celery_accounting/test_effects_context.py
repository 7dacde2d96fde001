"""Whether an effect comes from a receiver of Celery's signals, and what its task had read before."""

import pytest

from tests.support.effects_bench import open_bench

SETUP = """
import asyncio, os, sqlite3, urllib.request, redis, redis.asyncio, sqlalchemy
from contextlib import suppress
from celery import current_task, signals
from django.dispatch import Signal
from tests.support.effects_app import follow
def connect(name="a"): return sqlite3.connect(f"{name}.db", isolation_level=None)
for name in "ab": connect(name).execute("CREATE TABLE IF NOT EXISTS item (n)")
connect().execute("CREATE TABLE IF NOT EXISTS upload AS SELECT 1 AS n")
connect().execute("CREATE UNIQUE INDEX IF NOT EXISTS once ON upload (n)")
FIND = 'SELECT count(*) FROM (SELECT * FROM main."Upload")'
ADD, READ = "INSERT INTO item VALUES (1)", "SELECT * FROM item"
def sql(*texts, name="a"):
    connection = connect(name)
    for text in texts: connection.execute(text)
def client(module=redis): return module.Redis.from_url(REDIS)
def receive(function, signal=signals.before_task_publish):
    def receiver(**_): function()
    signal.connect(receiver)
    signal.send(None) if isinstance(signal, Signal) else follow.delay()
    signal.disconnect(receiver)
"""


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    with open_bench(tmp_path_factory.mktemp("context")) as bench:
        bench.start_worker("-P", "solo")
        yield bench


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("sql(ADD); sql(ADD)", [False, True]),
        ("sql(READ); sql(ADD, name='b'); client().incr('n'); sql(ADD)", [False, False, True]),
        ("sql('PRAGMA foreign_keys', 'BEGIN', ADD, READ, ADD, 'COMMIT')", [False, False]),
        ("sql('BEGIN', READ, ADD, ADD, 'COMMIT')", [True, True]),
        ("with suppress(Exception): sql('SELECT * FROM absent')\nsql(ADD)", [False]),
        ("with sqlalchemy.create_engine('sqlite:///a.db').begin() as c: c.exec_driver_sql(ADD)", [False]),
        ("receive(lambda: sql(READ)); sql(ADD)", [False]),
        ("client().get('n'); client().incr('n')", [True]),
        ("asyncio.run(client(redis.asyncio).get('n')); client().incr('n')", [True]),
        ("client().pipeline().get('n').incr('n').execute(); client().incr('n')", [False, True]),
        ("follow.delay(); current_task.update_state(state='BUSY'); client().incr('n')", [False]),  # the same server
    ],
)
def test_a_write_follows_only_the_tasks_own_successful_queries_of_its_store(bench, body, expected):
    assert [effect.follows_query for effect in bench.run(body, SETUP) if effect.kind.is_store] == expected


def run_and_list_reads(bench, body):
    """Return a task's effects, and the records of its reads."""
    sent = bench.send(bench.write(body, SETUP))
    _result, effects = bench.finish(sent)
    return effects, [effect for effect in bench.wait_for_run_end(sent.id).effects if effect.is_read]


@pytest.mark.parametrize(
    ("body", "expected"),
    [
        ("sql(ADD, FIND)", [True]),
        ("sql(FIND, ADD)", [False]),
        ("sql('BEGIN', ADD, FIND, 'COMMIT')", [True]),
        ("sql(ADD, FIND)\nsql(ADD)", [True, False]),
        ("for _ in 'ab': sql(ADD, FIND)", [False, False]),
        ("sql(ADD, READ)", [False]),  # it reads its own row back
        ("sql(READ, ADD, FIND)", [True]),  # as `get_or_create` does
        ("sql('INSERT INTO item SELECT n FROM upload', FIND)", [False]),
        ("sql(ADD, 'SELECT * FROM sqlite_master')", [False]),
        ("sql(ADD, 'UPDATE upload SET n = 2 WHERE n = 0')", [True]),
        ("sql(ADD, 'UPDATE upload SET n = 1')", [True, False]),
        ("with suppress(sqlite3.IntegrityError): sql(ADD, 'INSERT INTO upload VALUES (1)')", [True]),
        ("sql(ADD); receive(lambda: sql(FIND))", [False]),
        ("client().pipeline().incr('a').incr('b').execute(); client().get('upload')", [True, True]),
        ("client().incr('n'); client().set('n', 0, nx=True); client().get('n'); client().ping()", [False]),
        ("sql(ADD); client().set('upload', 1, xx=True)", [True]),
        ("sql(ADD); client().delete('cached')", [False]),
        ("with client().lock('lock'):\n    sql(ADD)", [False, False, False]),
        ("sql(ADD); current_task.update_state(state='BUSY')", [False]),
        ("open('mark', 'w').close(); os.path.exists('upload')", [True]),
        ("open('mark', 'w').close(); open('mark').close()", [False]),
        ("sql(ADD)\nwith suppress(OSError): os.rename('upload', 'taken')", [True]),
        ("sql(ADD); urllib.request.urlopen(URL)", [True]),
        ("urllib.request.urlopen(URL); sql(ADD, FIND)", [False]),
    ],
)
def test_a_run_lists_the_writes_that_precede_its_first_lookup(bench, body, expected):
    effects, reads = run_and_list_reads(bench, body)

    first_sites = [site for read in reads for site in read.content]
    assert [effect.site in first_sites for effect in effects if effect.kind.is_store] == expected


@pytest.mark.parametrize("write", ["sql(ADD)", "client().incr('n')", "open('mark', 'a').close()"])
def test_a_write_alone_is_no_read(bench, write):
    _effects, reads = run_and_list_reads(bench, write)

    assert reads == []


def test_only_the_effects_of_celerys_receivers_are_marked(bench):
    body = """
        receive(lambda: sql(ADD), Signal())
        receive(lambda: asyncio.run(asyncio.to_thread(sql, ADD)))
        with sqlite3.connect("a.db") as connection:
            receive(lambda: connection.execute(ADD))
            connection.execute(ADD)
    """
    web_effects = [effect for operation in bench.run_web(body, SETUP) for effect in operation.effects]
    for effects in (web_effects, bench.run(body, SETUP)):
        assert [effect.is_in_receiver for effect in effects] == [False, True, False, False, True, False]
