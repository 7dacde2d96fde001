"""Statements and values that the databases of the integration tests do not cover."""

from decimal import Decimal

import pytest

from celery_accounting.effects.digests import Digests
from celery_accounting.effects.origin import Origin
from celery_accounting.effects.recorder import Caller
from celery_accounting.effects.sql import statements
from celery_accounting.effects.sql.effects import describe_write

DIGESTS = Digests(b"salt")


def describe(text, parameters=()):
    return describe_write(statements.parse(text), [parameters], Caller(Origin(), DIGESTS))


@pytest.mark.parametrize(
    ("text", "expected"),
    [
        ("SELECT * FROM t WHERE a = 'DELETE FROM t; --' FOR UPDATE", None),
        ("/* UPDATE t */ WITH c AS (SELECT replace(a, 'b', 'c') FROM t) SELECT * FROM c", None),
        ("SELECT pg_advisory_xact_lock(1), set_config('TimeZone', 'UTC', false)", None),
        ("SELECT charge(1)", "* set"),
        ("SELECT * FROM billing.charge(1)", "* set"),
        ("SELECT a INTO copy FROM t", "* set"),
        ("CALL charge(1)", "* set"),
        ("DO $$ BEGIN DELETE FROM t; END $$", "* set"),
        ("UPDATE", "* set"),
        ("WITH gone AS (DELETE FROM t RETURNING *) SELECT * FROM gone", "t set"),
        ("MERGE INTO t USING s ON t.a = s.a WHEN MATCHED THEN DELETE", "t set"),
        ("INSERT OR REPLACE INTO t VALUES (1)", "t set"),
        ("INSERT IGNORE INTO `shop`.`t` (`a`) VALUES (1)", "t add"),
        ("INSERT INTO t (k, a) VALUES (1, 2) ON DUPLICATE KEY UPDATE a = VALUES(a)", "t set"),
        ("INSERT INTO t (k, a) VALUES (1, 2) ON DUPLICATE KEY UPDATE a = a + 1", "t add"),
        ("UPDATE t SET month = 1 + month", "t add"),
        ('UPDATE "t" SET "a" = ("t"."a" - 2.5::numeric)', "t add"),
        ("UPDATE t SET a = a + 0", "t set"),
        ("UPDATE t SET a = b + 1", "t set"),
        ("UPDATE t SET a = 1 - a", "t set"),
        ("UPDATE t SET total = price * quantity", "t set"),
        ("UPDATE t SET a = (SELECT max(a) + 1 FROM t)", "t set"),
        ("UPDATE t SET a = 1 ORDER BY id LIMIT 1", "t set"),
        ("DELETE FROM t WHERE id = (SELECT min(id) FROM t)", "t remove"),
        ("TRUNCATE TABLE t", "t remove"),
    ],
)
def test_a_statement_has_its_table_and_adds_only_if_that_is_certain(text, expected):
    effect = describe(text)
    assert (
        f"{effect.target} {effect.action}" if statements.parse(text).verb is statements.Verb.WRITE else None
    ) == expected


@pytest.mark.parametrize(
    ("text", "parameters"),
    [
        ("UPDATE t SET a = 'x''y', b = -2.50, at = CURRENT_TIMESTAMP WHERE id = 1", ()),
        ('UPDATE "t" SET "a" = %s, "b" = %s::numeric(8, 2), at = now() WHERE "t"."id" = %s', ("x'y", -2.5, 1)),
        ("UPDATE t SET a = :a, b = CAST(:b AS REAL) WHERE id = :id", {"a": "x'y", "b": Decimal("-2.5"), "id": 1}),
        ("UPDATE t SET b = $2, a = $3 WHERE id = $1", (1, "-2.500", b"x'y")),
    ],
)
def test_a_condition_is_equal_however_it_is_written(text, parameters):
    effect = describe(text, parameters)
    assert effect.item == describe("UPDATE t SET a = 0 WHERE id = ?", [1]).item
    assert effect.item != describe("UPDATE t SET a = 0 WHERE id = ?", [2]).item


def test_an_operator_is_not_taken_for_a_parameter():
    one, other = (describe("DELETE FROM t WHERE data ? 'a' AND id = %s", [key]) for key in (1, 2))
    assert one.item != other.item


@pytest.mark.parametrize(
    ("condition", "is_repeatable"),
    [
        ("lower(a) = 'for limit' AND b IN (SELECT b FROM s) AND c @> ARRAY[1]", True),
        ("id = (SELECT id FROM t LIMIT 1)", False),
        ("id IN (SELECT id FROM t FOR UPDATE SKIP LOCKED)", False),
        ("pg_try_advisory_lock(id)", False),
        ("random() < 0.5", False),
        ("reserve(id)", False),
        ("id = @last", False),
    ],
)
def test_a_condition_is_read_again_only_if_that_changes_nothing(condition, is_repeatable):
    statement = statements.parse("DELETE FROM t WHERE " + condition)  # noqa: S608
    assert statements.is_repeatable(statement.condition) == is_repeatable
