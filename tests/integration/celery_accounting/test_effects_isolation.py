"""Under SERIALIZABLE, the agent's reads neither abort nor block the application's transactions."""

import pytest

from celery_accounting.effects.record import Obstacle
from tests.support.effects_bench import open_bench
from tests.support.mariadb import mariadb
from tests.support.postgres import postgres

pytestmark = pytest.mark.extended
SETUP = """
import sqlalchemy
engine = sqlalchemy.create_engine({url!r}, poolclass=sqlalchemy.NullPool, isolation_level="SERIALIZABLE")
def run_alone(*texts):
    with engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
        for text in texts: connection.exec_driver_sql(text)
def overlap(*texts):
    with engine.begin() as first, engine.begin() as second:
        for text in texts:
            first.exec_driver_sql(text.format(1))
            second.exec_driver_sql(text.format(2))
"""
TABLES = (
    "CREATE TABLE item (id SERIAL PRIMARY KEY, code INTEGER UNIQUE, n INTEGER)",
    "INSERT INTO item (code, n) VALUES (1, 0), (2, 0)",
)
INSERT = "INSERT INTO item (n) VALUES ({})"
UPDATE = "UPDATE item SET n = 5 WHERE code = {}"
TRIGGER = (
    "CREATE TABLE audit (id SERIAL PRIMARY KEY)",
    "CREATE FUNCTION log() RETURNS trigger LANGUAGE plpgsql AS "
    "'BEGIN INSERT INTO audit VALUES (DEFAULT); RETURN NEW; END'",
    "CREATE TRIGGER log AFTER UPDATE ON item FOR EACH ROW EXECUTE FUNCTION log()",
)


@pytest.fixture(scope="module")
def bench(tmp_path_factory):
    with open_bench(tmp_path_factory.mktemp("isolation")) as bench:
        bench.start_worker("-P", "solo")
        yield bench


@pytest.fixture(scope="module")
def cluster():
    with postgres() as cluster:
        yield cluster


def create_tables(bench, url):
    """Return a function that calls one of `SETUP` in a task, and returns its SQL effects. The task must succeed."""

    def call(function, *texts):
        effects = bench.run(f"{function}(*{texts!r})", SETUP.format(url=url))
        return [effect for effect in effects if effect.kind == "sql"]

    call("run_alone", *TABLES)
    return call


@pytest.fixture(params=["psycopg", "psycopg2"])
def call(request, bench, cluster):
    return create_tables(bench, cluster.create_database().replace("postgresql", f"postgresql+{request.param}"))


def list_changed_columns(effects):
    return [None if row.after is None else list(row.after) for effect in effects for row in effect.changes]


@pytest.mark.parametrize(
    "text", [INSERT, "INSERT INTO item (code) VALUES (1{}) ON CONFLICT (code) DO UPDATE SET n = 1"]
)
def test_overlapping_inserts_both_commit(call, text):
    assert [effect.unread for effect in call("overlap", text)] == [{"item": Obstacle.DATABASE}] * 2


def test_overlapping_updates_and_deletes_commit_and_are_still_observed(call):
    effects = call("overlap", UPDATE, UPDATE, "DELETE FROM item WHERE code = {}")
    assert list_changed_columns(effects) == [["n"], [], None] * 2
    assert not any(effect.unread for effect in effects)


def test_an_updated_row_is_read_again_without_locking_its_primary_key(call):
    # The inserts stay out of this index, so they do not conflict with the application's own searches.
    index = "CREATE UNIQUE INDEX ON item (code) WHERE code > 0"
    call("run_alone", "DROP TABLE item", TABLES[0].replace(" UNIQUE", ""), index, TABLES[1])
    assert list_changed_columns(call("overlap", UPDATE, INSERT)) == [["n"]] * 2


def test_the_table_of_a_trigger_is_counted_and_not_read(call):
    call("run_alone", *TRIGGER)
    effects = call("overlap", UPDATE)
    assert [(effect.unread, effect.growth) for effect in effects] == [({"audit": Obstacle.DATABASE}, {"audit": 1})] * 2


def test_autocommit_with_a_serializable_default_is_observed_in_full(call):
    effects = call("run_alone", "SET default_transaction_isolation = serializable", INSERT.format(1))
    assert list_changed_columns(effects) == [["id", "code", "n"]]


def test_mysql_is_observed_in_full(bench):
    with mariadb() as server:
        effects = create_tables(bench, server.create_database())("overlap", INSERT, UPDATE)
    assert list_changed_columns(effects) == [["id", "code", "n"], ["n"]] * 2


def test_a_plain_upsert_is_described_by_its_statement_unless_its_key_is_null(call):
    upsert = "INSERT INTO item (code, n) VALUES ({}, {}) ON CONFLICT (code) DO UPDATE SET n = excluded.n"
    texts = [upsert.format(*values) for values in [("1{}", 5), ("1{}", 5), ("1{}", 6), ("NULL", 5)]]

    first, same, other, keyless = call("overlap", *texts)[:4]

    assert first.item == same.item == other.item
    assert first.values == same.values != other.values
    assert (first.unread, keyless.unread) == ({}, {"item": Obstacle.DATABASE})


LIST_LOCKS = """
with engine.connect() as connection:
    connection.exec_driver_sql({text!r})
    query = "SELECT relation::text, page, tuple FROM pg_locks WHERE mode = 'SIReadLock' AND pid = pg_backend_pid()"
    return sorted(map(str, connection.exec_driver_sql(query)))
"""


@pytest.mark.parametrize(
    "text",
    [
        "DELETE FROM item WHERE n = 0",
        "DELETE FROM item WHERE code = 1",
        "DELETE FROM item WHERE code = 9",
        "UPDATE item SET n = 1 WHERE id IN (1, 2)",
        "INSERT INTO item (n) SELECT n FROM item WHERE code = 1",
        "INSERT INTO item (n) VALUES (1), (2) RETURNING id",
    ],
)
def test_a_statement_holds_the_same_predicate_locks_as_outside_a_proof(bench, cluster, text):
    url = cluster.create_database().replace("postgresql", "postgresql+psycopg")
    create_tables(bench, url)
    module = bench.write(LIST_LOCKS.format(text=text), SETUP.format(url=url))
    salt = bench.lease.read_text()
    bench.lease.write_text("")
    usual_locks, _effects = bench.finish(bench.send(module))
    bench.lease.write_text(salt)

    assert bench.finish(bench.send(module))[0] == usual_locks
