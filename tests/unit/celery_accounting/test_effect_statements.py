"""Statements and values that the databases of the integration tests do not cover."""

from decimal import Decimal

import pytest

from celery_accounting.effects import sql
from celery_accounting.effects.digests import Digests
from celery_accounting.effects.origin import Origin
from celery_accounting.effects.recorder import Caller
from celery_accounting.effects.sql_effects import describe_write

DIGESTS = Digests(b"salt")


def describe(text, parameters=()):
    (effect,) = describe_write(sql.parse(text), [parameters], Caller(Origin(), DIGESTS))
    return effect


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("SELECT * FROM t WHERE a = 'DELETE FROM t; --' FOR UPDATE", None),
        ("/* UPDATE t */ WITH c AS (SELECT replace(a, 'b', 'c') FROM t) SELECT * FROM c", None),
        ("SELECT pg_advisory_xact_lock(1), set_config('TimeZone', 'UTC', false)", None),
        ("SELECT charge(1)", "* unsure"),
        ("SELECT * FROM billing.charge(1)", "* unsure"),
        ("SELECT a INTO copy FROM t", "* unsure"),
        ("CALL charge(1)", "* unsure"),
        ("DO $$ BEGIN DELETE FROM t; END $$", "* unsure"),
        ("UPDATE", "* unsure"),
        ("WITH gone AS (DELETE FROM t RETURNING *) SELECT * FROM gone", "t unsure"),
        ("MERGE INTO t USING s ON t.a = s.a WHEN MATCHED THEN DELETE", "t unsure"),
        ("INSERT OR REPLACE INTO t VALUES (1)", "t unsure"),
        ("INSERT IGNORE INTO `shop`.`t` (`a`) VALUES (1)", "t add"),
        ("INSERT INTO t (k, a) VALUES (1, 2) ON DUPLICATE KEY UPDATE a = VALUES(a)", "t set"),
        ("INSERT INTO t (k, a) VALUES (1, 2) ON DUPLICATE KEY UPDATE a = a + VALUES(a)", "t add"),
        ("UPDATE t SET month = 1 + month", "t add"),
        ("UPDATE t SET a = NOT a", "t add"),
        ("UPDATE t SET a = CASE WHEN a = 1 THEN 2 ELSE 1 END", "t add"),
        ("UPDATE t SET a = (SELECT max(a) + 1 FROM t)", "t add"),
        ("UPDATE t SET a = (SELECT count(*) FROM s)", "t unsure"),
        ("UPDATE t SET a = next_number()", "t unsure"),
        ("UPDATE t SET a = now() AT TIME ZONE 'UTC' + INTERVAL '1' DAY, b = '1'::double precision", "t set"),
        ("UPDATE t SET a = 1 ORDER BY id LIMIT 1", "t add"),
        ("DELETE FROM t WHERE id = (SELECT min(id) FROM t)", "t add"),
        ("TRUNCATE TABLE t", "t remove"),
    ],
)
def test_a_statement_has_its_table_and_action(text, expected):
    statement = sql.parse(text)
    assert (f"{statement.name} {statement.action}" if statement.verb is sql.Verb.WRITE else None) == expected


@pytest.mark.parametrize(
    ("text", "parameters"),
    [
        ("UPDATE t SET a = 'x''y', b = -2.50, at = CURRENT_TIMESTAMP WHERE id = 1", ()),
        ('UPDATE "t" SET "a" = %s, "b" = %s::numeric(8, 2), at = now() WHERE "t"."id" = %s', ("x'y", -2.5, 1)),
        ("UPDATE t SET a = :a, b = CAST(:b AS REAL) WHERE id = :id", {"a": "x'y", "b": Decimal("-2.5"), "id": 1}),
        ("UPDATE t SET b = $2, a = $3 WHERE id = $1", (1, "-2.500", b"x'y")),
    ],
)
def test_values_and_rows_are_equal_however_they_are_written(text, parameters):
    effect = describe(text, parameters)
    assert effect.values == describe("INSERT INTO t (a, b) VALUES (?, ?)", ("x'y", -2.5)).values
    assert effect.item == describe("UPDATE t SET a = 0 WHERE id = ?", [1]).item
    assert effect.item != describe("UPDATE t SET a = 0 WHERE id = ?", [2]).item


def test_an_operator_is_not_taken_for_a_parameter():
    one, other = (describe("DELETE FROM t WHERE data ? 'a' AND id = %s", [key]) for key in (1, 2))
    assert one.item != other.item


def test_a_random_value_equals_no_other():
    assert (
        describe("UPDATE t SET a = hex(randomblob(4))").values != describe("UPDATE t SET a = hex(randomblob(4))").values
    )
