"""Reading rows: its limits, the writes of other connections, and what the application must not notice."""
# ruff: noqa: S608

import json

import pytest
import sqlalchemy

from celery_accounting.effects.sql.rows.reader import MAX_ROWS
from celery_proof.proof.compare.comparison import compare_effects
from celery_proof.proof.compare.reference import Reference
from celery_proof.proof.model.recording import OwnedEffect, Recording
from tests.support.effects_bench import open_bench
from tests.support.mariadb import mariadb
from tests.support.postgres import postgres
from tests.support.shared import keep_running
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended
SETUP = """
import contextlib, threading, time, sqlalchemy
engine = sqlalchemy.create_engine({url!r}, poolclass=sqlalchemy.NullPool)
ID = {order}
def sql(text):
    with engine.begin() as connection: connection.execute(sqlalchemy.text(text), {{"id": ID}})
"""
SERIALS = {"sqlite": "INTEGER", "postgres": "SERIAL", "mariadb": "INTEGER AUTO_INCREMENT"}


def on(*servers):
    return pytest.mark.parametrize("database", servers, indirect=True)


everywhere = on("sqlite", "postgres", "mariadb")


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    with open_bench(tmp_path_factory.mktemp("rows")) as bench:
        bench.start_worker("-P", "solo")
        yield bench


class Database:
    def __init__(self, bench, server, url):
        self.bench = bench
        self.server = server
        self.url = url
        self.engine = sqlalchemy.create_engine(url, isolation_level="AUTOCOMMIT", poolclass=sqlalchemy.NullPool)
        for table in ("orders", "audit"):
            self.query(f"CREATE TABLE {table} (id {SERIALS[server]} PRIMARY KEY, n INTEGER DEFAULT 0, state TEXT)")
        self.query("INSERT INTO orders (state) VALUES ('new'), ('new'), ('new')")

    def query(self, text):
        with self.engine.connect() as connection:
            result = connection.execute(sqlalchemy.text(text))
            return result.all() if result.returns_rows else None

    def fill(self, table):
        side = int(MAX_ROWS**0.5) + 1
        numbers = f"WITH RECURSIVE s (n) AS (SELECT 1 UNION ALL SELECT n + 1 FROM s WHERE n < {side})"
        self.query(f"INSERT INTO {table} (n) {numbers} SELECT a.n FROM s a, s b")

    def add_trigger(self, body):
        action = f"BEGIN {body}; END"
        if self.server == "postgres":
            function = f"$$ BEGIN {body}; RETURN NEW; END $$ LANGUAGE plpgsql SECURITY DEFINER"
            self.query(f"CREATE FUNCTION react() RETURNS trigger AS {function}")
            action = "EXECUTE FUNCTION react()"
        self.query(f"CREATE TRIGGER react AFTER UPDATE ON orders FOR EACH ROW {action}")

    def start(self, body, order=1):
        return self.bench.send(self.bench.write(body, SETUP.format(url=self.url, order=order)))

    def run(self, body, order=1):
        """Return a task's result and its effects."""
        return self.bench.finish(self.start(body, order))

    def record(self, body, order):
        """Return a task's effects. Each run has a module of its own, so only the lines of the body are kept."""
        effects = self.run(body, order)[1]
        lines = [next(line for line in reversed(effect.stack) if line.startswith("case")) for effect in effects]
        return [
            OwnedEffect("task", effect._replace(stack=(line.partition(":")[2],)))
            for effect, line in zip(effects, lines, strict=True)
        ]

    def judge_repeat(self, body, between="SELECT 1"):
        """Run a body once for two orders and twice for a third. Another connection runs `between` those two runs."""
        baselines = [Recording(self.record(body, order)) for order in (1, 2)]
        effects = self.record(body, 3)
        self.query(between)
        effects += self.record(body, 3)
        differences = compare_effects(Reference(baselines), Recording(effects), disrupted=["task"])
        return [f"{item.deviation} {item.doubt or ' '.join(item.changed)}" for item in differences]


@pytest.fixture
def database(request, bench, tmp_path):
    if request.param == "sqlite":
        url = f"sqlite:///{tmp_path}/shop.sqlite3"
    elif request.param == "postgres":
        url = keep_running(postgres).create_database().replace("postgresql", "postgresql+psycopg")
    else:
        url = keep_running(mariadb).create_database()
    return Database(bench, request.param, url)


PAY = "sql(\"UPDATE orders SET state = 'paid' WHERE id = :id\")"


@everywhere
def test_plain_writes_and_a_triggers_inserts_are_decided_in_tables_of_any_size(database):
    database.fill("orders")
    database.fill("audit")
    assert database.judge_repeat(PAY) == []
    assert database.judge_repeat("sql('UPDATE orders SET n = 2 * n + 1 WHERE id = :id')") == ["repeated orders.n"]
    database.add_trigger("INSERT INTO audit (n) VALUES (NEW.id)")
    assert database.judge_repeat(PAY) == ["repeated audit"]


@everywhere
def test_a_triggers_update_of_a_table_over_the_limit_is_undecided(database):
    database.fill("audit")
    database.add_trigger("UPDATE audit SET n = n + 1 WHERE id = 1")
    assert database.judge_repeat(PAY) == ["unseen size"]
    increment = "sql('UPDATE orders SET n = n + 1 WHERE id = :id')"
    assert database.judge_repeat(increment) == ["repeated orders.n", "unseen size"]


@everywhere
@pytest.mark.parametrize(("assignment", "differences"), [("n + 1", ["repeated audit.n"]), ("7", [])])
def test_a_trigger_that_names_its_row_is_decided_in_a_table_of_any_size(database, assignment, differences):
    database.fill("audit")
    database.add_trigger(f"UPDATE audit SET n = {assignment} WHERE state IS NULL AND audit.id = NEW.id")
    assert database.judge_repeat(PAY) == differences


@on("sqlite")
def test_a_trigger_that_touches_the_updated_row_is_decided_in_a_table_of_any_size(database):
    database.fill("orders")
    database.add_trigger("UPDATE orders SET n = n + 1 WHERE id = NEW.id")
    assert database.judge_repeat(PAY) == ["repeated orders.n"]


@on("sqlite")
@pytest.mark.parametrize("condition", ["id = NEW.id OR id = 9", "id = NEW.id * 0 + 9", "id = NEW.n", "NOT id = NEW.id"])
def test_a_trigger_is_seen_on_a_row_that_the_old_values_do_not_name(database, condition):
    database.query("INSERT INTO audit (id) VALUES (9)")
    database.add_trigger(f"UPDATE audit SET n = n + 1 WHERE {condition}")
    (effect,) = database.run("sql('UPDATE orders SET n = 9 WHERE id = :id')")[1]
    assert [row.table for row in effect.changes] == ["orders", "audit"]


@pytest.mark.parametrize(
    ("database", "column", "amount"),
    [
        ("postgres", "TIMESTAMPTZ DEFAULT '2031-01-01'", "interval '2 seconds'"),  # within the same minute
        ("mariadb", "FLOAT DEFAULT 1000000", "1"),  # printed with six digits
    ],
    indirect=["database"],
)
def test_a_small_increment_is_not_lost_in_rounding(database, column, amount):
    database.query(f"ALTER TABLE orders ADD v {column}")
    assert database.judge_repeat(f'sql("UPDATE orders SET v = v + {amount} WHERE id = :id")') == ["repeated orders.v"]


@on("mariadb")
def test_a_trigger_that_writes_to_a_hidden_table_is_undecided_until_the_user_may_read_it(database):
    database.add_trigger("INSERT INTO audit (n) VALUES (1)")
    database.query("GRANT SELECT, UPDATE ON orders TO clerk IDENTIFIED BY 'secret'")
    database.url = database.url.replace("root@", "clerk:secret@")
    assert database.judge_repeat(PAY) == ["unseen refused"]
    database.query(f"GRANT SELECT ON {database.engine.url.database}.* TO clerk")
    assert database.judge_repeat(PAY) == ["repeated audit"]


@on("mariadb")
def test_the_second_connection_does_not_use_up_a_users_limit(database):
    database.query("GRANT ALL ON orders TO frugal IDENTIFIED BY 'secret' WITH MAX_USER_CONNECTIONS 2")
    database.url = database.url.replace("root@", "frugal:secret@")
    body = """
    from tests.support.waiting import wait_until
    with engine.begin() as connection:
        connection.exec_driver_sql("UPDATE orders SET n = 1")
        wait_until(lambda: len(connection.exec_driver_sql("SHOW PROCESSLIST").all()) == 1, 5)
    """
    (effect,) = database.run(body)[1]
    assert len(effect.changes) == 3


@everywhere
def test_a_foreign_key_to_a_replaced_row_is_no_change_whatever_its_name(database):
    parent = "parent INTEGER, FOREIGN KEY (parent) REFERENCES audit (id)"
    database.query(f"CREATE TABLE tax (id {SERIALS[database.server]} PRIMARY KEY, n INTEGER, {parent})")
    body = """
    sql("DELETE FROM tax WHERE n = :id")
    sql("DELETE FROM audit WHERE n = :id")
    sql("INSERT INTO audit (n, state) VALUES (:id, 'a'), (:id, 'b')")
    sql("INSERT INTO tax (n, parent) SELECT n, id FROM audit WHERE n = :id ORDER BY id % 4 DESC")
    """
    assert database.judge_repeat(body, between="INSERT INTO audit (n) VALUES (0)") == []


@on("sqlite")
def test_a_column_that_every_baseline_changes_is_missed_if_a_second_run_leaves_it(database):
    body = "sql('UPDATE orders SET n = {}, state = CURRENT_TIMESTAMP WHERE id = 1')"
    *baselines, crashed = (Recording(database.record(body.format(stock), 1)) for stock in (9, 8, 8))
    (difference,) = compare_effects(Reference(baselines), crashed, disrupted=["task"])
    assert (difference.deviation, difference.target) == ("altered", "orders (n)")


@on("sqlite")
def test_a_clean_up_that_finds_nothing_is_no_loss_unless_its_task_was_disturbed(database):
    *baselines, last = (Recording(database.record("sql('DELETE FROM orders WHERE id = :id')", n)) for n in (1, 2, 9))
    last = last._replace(tasks={"task": 1})
    assert compare_effects(Reference(baselines), last, disrupted=[]) == []
    assert [item.deviation for item in compare_effects(Reference(baselines), last, disrupted=["task"])] == ["missing"]


@on("postgres")
def test_without_permission_to_read_only_an_insert_or_an_increment_is_decided(database):
    database.query("CREATE ROLE clerk LOGIN")
    database.query("GRANT INSERT, UPDATE, DELETE, SELECT (id, n) ON orders, audit TO clerk")
    database.query("GRANT USAGE ON audit_id_seq TO clerk")
    database.url = str(database.engine.url.set(username="clerk"))
    insert = "sql('INSERT INTO audit (n) VALUES (:id)')"
    increment = "sql('UPDATE orders SET n = n + 1 WHERE id = :id')"

    assert database.judge_repeat(PAY) == ["unseen refused"]
    assert database.judge_repeat(insert) == ["repeated audit"]
    assert database.judge_repeat(increment) == ["repeated orders"]
    assert database.query("SELECT n, state FROM orders ORDER BY id") == [(1, "paid"), (1, "paid"), (2, "paid")]
    assert database.judge_repeat(f"sql('DELETE FROM audit WHERE n = :id')\n{insert}") == ["unseen refused"] * 2
    assert database.judge_repeat(f"sql('UPDATE orders SET n = 0')\n{increment}") == ["unseen refused"] * 2


@on("sqlite")
@pytest.mark.parametrize(
    ("body", "between", "differences"),
    [
        (PAY, "UPDATE orders SET n = 9", []),
        # The second sweep finds a row that someone else has added.
        (
            "sql('INSERT OR IGNORE INTO audit (id) VALUES (:id)')\nsql('UPDATE audit SET n = 1 WHERE n = 0')",
            "INSERT INTO audit (n) VALUES (0)",
            [],
        ),
        # The second count includes someone else's rows.
        (
            f"{PAY}\nsql(\"UPDATE orders SET n = (SELECT count(*) FROM orders WHERE state = 'paid') WHERE id = 1\")",
            "INSERT INTO orders (state) VALUES ('paid'), ('paid')",
            ["unseen other_writers"],
        ),
        (
            "sql('INSERT OR IGNORE INTO audit (id) VALUES (:id)')\n"
            "sql('UPDATE orders SET state = (SELECT count(*) FROM audit) WHERE id = 1')",
            "INSERT INTO audit (n) VALUES (0)",
            ["unseen other_writers"],
        ),
        ("sql('UPDATE orders SET n = n + 1 WHERE id = 1')", "UPDATE orders SET n = n + 7", ["repeated orders.n"]),
    ],
)
def test_what_another_connection_writes_between_two_runs_is_not_blamed_on_them(database, body, between, differences):
    assert database.judge_repeat(body, between) == differences


@on("postgres")
@pytest.mark.parametrize("isolation", ["READ COMMITTED", "AUTOCOMMIT"])
def test_a_row_that_another_connection_adds_during_a_statement_is_left_out(database, isolation):
    database.add_trigger("PERFORM pg_advisory_xact_lock(7); INSERT INTO audit (state) VALUES ('own')")
    with database.engine.connect() as colleague:
        colleague.exec_driver_sql("SELECT pg_advisory_lock(7)")
        sent = database.start(f"engine.update_execution_options(isolation_level={isolation!r})\n{PAY}")
        wait_until(lambda: database.query("SELECT 1 FROM pg_locks WHERE NOT granted"), 30)
        colleague.exec_driver_sql("INSERT INTO audit (n) VALUES (1)")
    (effect,) = database.bench.finish(sent)[1]

    assert [(row.table, row.after["state"] != ("null",)) for row in effect.changes] == [
        ("orders", True),
        ("audit", True),
    ]


@on("postgres")
def test_the_reads_leave_no_lock_and_no_setting_in_the_applications_transaction(database):
    database.add_trigger("IF NEW.n > 5 THEN UPDATE audit SET n = 0; END IF")
    body = """
    with engine.begin() as connection:
        connection.exec_driver_sql("PREPARE own AS SELECT 7")
        for _turn in range(6):
            connection.exec_driver_sql("UPDATE orders SET n = 1")
        locks = "SELECT count(*) FROM pg_locks WHERE relation = 'audit'::regclass"
        return [connection.exec_driver_sql(text).scalar() for text in (locks, "SHOW lock_timeout", "EXECUTE own")]
    """
    result, effects = database.run(body)
    assert result == [0, "0", 7]
    assert [len(effect.changes) for effect in effects if effect.target == "orders"] == [3] * 6


@on("postgres")
def test_a_table_that_another_connection_has_locked_does_not_stop_the_application(database):
    database.add_trigger("IF NEW.n > 5 THEN UPDATE audit SET n = 0; END IF")
    with database.engine.connect() as colleague:
        colleague.exec_driver_sql("BEGIN; LOCK TABLE audit")
        (effect,) = database.run(PAY)[1]
    assert ([row.table for row in effect.changes], effect.unread) == (["orders"], {})


@on("mariadb")
def test_the_reads_leave_the_session_of_mysql_alone(database):
    body = """
    with engine.begin() as connection:
        connection.exec_driver_sql("INSERT INTO audit (n) VALUES (1), (2)")
        counters = connection.exec_driver_sql("SELECT ROW_COUNT(), LAST_INSERT_ID()").one()
        sql("UPDATE orders SET n = 5")  # the transaction has no snapshot yet, so it will see this
        return [*counters, connection.exec_driver_sql("SELECT max(n) FROM orders").scalar()]
    """
    result, effects = database.run(body)
    assert result == [2, 1, 5]
    assert [len(effect.changes) for effect in effects] == [3, 2]


@on("sqlite")
@pytest.mark.parametrize("journal", ["DELETE", "WAL"])
@pytest.mark.parametrize("earlier", ["SELECT 1", "INSERT INTO staging VALUES (1)"])
def test_the_first_write_of_a_transaction_still_waits_for_a_busy_sqlite(database, journal, earlier):
    database.query(f"PRAGMA journal_mode = {journal}")
    body = f"""
    import sqlite3
    other, own = (sqlite3.connect(engine.url.database, 30, isolation_level=None, check_same_thread=False) for _ in "ab")
    other.execute("BEGIN IMMEDIATE")
    def release(text):
        if text.startswith("UPDATE"): threading.Timer(0.05, other.rollback).start()
    own.set_trace_callback(release)
    own.execute("CREATE TEMP TABLE staging (n)")
    own.execute("BEGIN")
    own.execute({earlier!r})
    own.execute("UPDATE orders SET n = 4 WHERE id = 1")
    own.commit()
    """
    (effect,) = database.run(body)[1]
    assert [list(row.after) for row in effect.changes] == [["n"]]


@on("sqlite")
def test_nothing_is_read_outside_a_proof_and_no_value_is_recorded_during_one(database):
    body = """
    statements = []
    with engine.begin() as connection:
        connection.connection.set_trace_callback(statements.append)
        connection.exec_driver_sql("UPDATE orders SET state = 'Wolfeschlegel'")
    return [text.split()[0] for text in statements]
    """
    during, effects = database.run(body)
    lease = database.bench.lease.read_text()
    database.bench.lease.unlink()
    try:
        outside, _effects = database.run(body)
    finally:
        database.bench.lease.write_text(lease)

    assert outside == ["BEGIN", "UPDATE", "COMMIT"]
    assert [word for word in during if word not in ("SELECT", "PRAGMA", "--")] == outside
    assert len(effects[0].changes) == 3
    assert "wolfeschlegel" not in json.dumps(effects).lower()


@on("sqlite")
def test_records_are_brief_outside_a_proof(database):
    bench = database.bench
    lease = bench.lease.read_text()
    bench.lease.unlink()
    try:
        sent = database.start(f"{PAY}\nsql('INSERT INTO audit (n) VALUES (1)')")
        effects = bench.finish(sent)[1]
    finally:
        bench.lease.write_text(lease)
    (path,) = bench.journal.glob("*.effects.jsonl")
    records = [json.loads(line) for line in path.read_text().splitlines() if sent.id in line]

    assert [effect.action for effect in effects] == ["set", "add"]
    assert {(record[0], len(effect)) for record in records for effect in record[5]} == {(1, 8)}
