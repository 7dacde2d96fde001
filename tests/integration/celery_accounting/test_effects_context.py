"""Whether an effect comes from a receiver of Celery's signals, and whether its store had answered the task before."""

import pytest

from tests.support.effects_bench import open_bench

SETUP = """
import asyncio, sqlite3, redis, redis.asyncio, sqlalchemy
from contextlib import suppress
from celery import current_task, signals
from django.dispatch import Signal
from tests.support.effects_app import follow
def connect(name="a"): return sqlite3.connect(f"{name}.db", isolation_level=None)
for name in "ab": connect(name).execute("CREATE TABLE IF NOT EXISTS item (n)")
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
