"""Whether a query could list an id twice, against what a real database returns after the work was done twice."""

import sqlite3
from contextlib import closing, suppress

import pytest
from sqlalchemy import create_engine, exc, text

from experimento.sources.repeats import can_command_repeat, can_query_repeat
from experimento.sources.sql import SqlWitness
from tests.support.mariadb import mariadb
from tests.support.postgres import postgres

SCHEMA = [
    "CREATE TABLE orders (id INTEGER PRIMARY KEY, code VARCHAR(9) UNIQUE, customer INTEGER, state VARCHAR(9))",
    "CREATE TABLE customers (id INTEGER PRIMARY KEY)",
    "CREATE TABLE shipments (number INTEGER PRIMARY KEY, order_id INTEGER)",
    "CREATE TABLE invoices (order_id INTEGER)",
    "CREATE UNIQUE INDEX one_invoice ON invoices (order_id)",
    "CREATE TABLE mails (order_id INTEGER, kind VARCHAR(9), UNIQUE (order_id, kind))",
    "CREATE TABLE attempts (order_id INTEGER, number INTEGER, PRIMARY KEY (order_id, number))",
    "CREATE TABLE keyless (id INTEGER, state VARCHAR(9))",
    "CREATE TABLE events (order_id INTEGER, state VARCHAR(9))",
    "INSERT INTO keyless VALUES (7, 'new')",
    "CREATE VIEW shipped AS SELECT id AS order_id FROM orders WHERE state = 'shipped'",
    "CREATE VIEW parcels AS SELECT order_id FROM shipments",
    "INSERT INTO customers VALUES (3)",
    "INSERT INTO orders VALUES (7, '7', 3, 'new')",
]
WORK = [
    "UPDATE orders SET state = 'shipped'",
    "UPDATE keyless SET state = 'shipped'",
    "INSERT INTO events VALUES (7, 'shipped')",
    "INSERT INTO shipments VALUES (:attempt, 7)",
    "INSERT INTO invoices VALUES (7)",
    "INSERT INTO mails VALUES (7, 'receipt')",
    "INSERT INTO attempts VALUES (7, :attempt)",
]
QUERIES = [
    "SELECT id FROM orders WHERE state = 'shipped' AND id IN :ids",
    "SELECT id FROM keyless WHERE state = 'shipped' AND id IN :ids",
    "SELECT k.id FROM keyless k JOIN orders o ON o.id = k.id WHERE o.state <> 'new'",
    "SELECT id FROM (SELECT * FROM keyless) AS every WHERE state = 'shipped'",
    "SELECT order_id FROM events WHERE state = 'shipped'",
    "select CODE from orders",
    "SELECT * FROM orders",
    "SELECT CAST(o.id AS CHAR) FROM orders o JOIN customers c ON c.id = o.customer",
    "SELECT id FROM orders WHERE id IN (SELECT order_id FROM shipments)",
    "SELECT id FROM orders o WHERE EXISTS (SELECT 1 FROM shipments s WHERE s.order_id = o.id)",
    "SELECT order_id FROM shipments WHERE order_id IN :ids",
    "SELECT order_id FROM shipments WHERE order_id IN (SELECT DISTINCT id FROM orders);",
    "SELECT DISTINCT order_id FROM shipments",
    "SELECT order_id, count(*) FROM shipments GROUP BY order_id",
    "SELECT order_id FROM shipments UNION SELECT order_id FROM attempts",
    "SELECT order_id FROM shipments UNION ALL SELECT id FROM orders WHERE state = 'new'",
    "SELECT o.id FROM orders o JOIN shipments s ON s.order_id = o.id",
    "SELECT code FROM orders, invoices WHERE order_id = id",
    "SELECT order_id FROM invoices JOIN shipments USING (order_id)",
    "SELECT order_id FROM invoices JOIN shipped USING (order_id)",
    "SELECT order_id FROM invoices",
    "SELECT order_id FROM mails WHERE (kind = 'receipt' AND order_id > 0) AND order_id IN :ids",
    "SELECT order_id FROM attempts",
    "SELECT order_id FROM shipped",
    "SELECT order_id FROM parcels",
    "WITH done AS (SELECT * FROM orders) SELECT id FROM done",
    "WITH done AS (SELECT order_id AS id FROM shipments) SELECT id FROM done",
    "SELECT id FROM (SELECT DISTINCT order_id AS id FROM shipments) AS once",
]


def check_queries(url, folder):
    engine = create_engine(url, isolation_level="AUTOCOMMIT")
    with engine.connect() as connection:
        for statement in SCHEMA:
            connection.execute(text(statement))
        for attempt in (1, 2):
            for statement in WORK:
                with suppress(exc.IntegrityError):
                    connection.execute(text(statement), {"attempt": attempt})
    engine.dispose()

    shown = {query: SqlWitness(url, query, folder)(["7"])["7"] == 2 for query in QUERIES}
    assert {query: can_query_repeat(url, query, folder) for query in QUERIES} == shown
    assert set(shown.values()) == {True, False}


def test_sqlite_shows_a_repeat_just_where_the_query_can(tmp_path):
    check_queries(f"sqlite:///{tmp_path / 'shop.db'}", tmp_path)


@pytest.mark.extended
@pytest.mark.parametrize("start_server", [postgres, mariadb])
def test_a_server_shows_a_repeat_just_where_the_query_can(tmp_path, start_server):
    with start_server() as server:
        check_queries(server.create_database(), tmp_path)


@pytest.mark.parametrize("condition", ["order_id IN :ids", "state = 'shipped' AND order_id IN :ids"])
def test_a_table_of_events_rules_out_a_repeat_also_when_there_is_none(tmp_path, condition):
    with closing(sqlite3.connect(tmp_path / "shop.db")) as database:
        database.executescript("CREATE TABLE events (order_id, state); INSERT INTO events VALUES (7, 'shipped')")
        if "state" in condition:
            database.executescript("INSERT INTO events VALUES (7, 'paid')")
    assert can_query_repeat("sqlite:///shop.db", f"SELECT order_id FROM events WHERE {condition}", tmp_path)  # noqa: S608


@pytest.mark.parametrize("query", ["SELECT id FROM absent", "SELEC nonsense ("])
def test_a_query_that_cannot_be_examined_rules_out_no_repeat(tmp_path, query):
    (tmp_path / "shop.db").touch()
    assert not can_query_repeat("sqlite:///shop.db", query, tmp_path)


@pytest.mark.parametrize(
    ("command", "can_repeat"),
    [
        ("cut -d ' ' -f 2 done.log | sort -n", True),
        ("cat unique_ids.txt uniq.log", True),
        ("find out -name '*.log' | xargs cat", True),
        ("redis-cli lrange done 0 -1", True),
        ("python tools/list_done.py", True),
        ("cut -d ' ' -f 2 done.log | sort -nu", False),
        ("sort done.log | uniq", False),
        ("awk '!seen[$1]++' done.log", False),
        ("jq '[.[].id] | unique' done.json", False),
        ("ls out", False),
        ("cd out && dir /b", False),
        ("docker compose exec -T redis redis-cli SMEMBERS done", False),
        ("sqlite3 shop.db 'select id from orders'", False),
    ],
)
def test_a_command_that_lists_each_id_once_rules_out_no_repeat(command, can_repeat):
    assert can_command_repeat(command) is can_repeat
