"""The errors of real databases and libraries are recorded and shown without the values that they quote."""

import random

import pytest
import sqlalchemy
from django.core.exceptions import ValidationError
from django.db import models
from django.utils import translation
from django.utils.translation import trans_null

from celery_accounting.error_text import describe_exception
from comun.secrets import mask
from tests.support import postgres
from tests.support.mariadb import mariadb
from tests.support.shared import keep_running

DATABASES = {
    "sqlite": lambda: "sqlite://",
    "psycopg": lambda: postgres.create_database().replace("://", "+psycopg://"),
    "psycopg2": lambda: postgres.create_database().replace("://", "+psycopg2://"),
    "mariadb": lambda: keep_running(mariadb).create_database(),
}
TABLE = """CREATE TABLE people (
    name VARCHAR(60) PRIMARY KEY, boss VARCHAR(60) REFERENCES people (name),
    age INT CHECK (age > 0), born DATE, data JSON
)"""
REFUSED_EVERYWHERE = (
    "INSERT INTO people (name) VALUES (:value), (:value)",
    "INSERT INTO people (name, age) VALUES (:value, 0)",
    "INSERT INTO people (name) VALUES ('ZZ'), ('ZZ')",
    "INSERT INTO nobody (name) VALUES (:value)",
    "INSERT INTO people (name) VALUES FROM (:value)",
)
REFUSED_BY_SERVERS = tuple(
    f"INSERT INTO people (name, {column}) VALUES ('a', :value)"  # noqa: S608
    for column in ("boss", "age", "born", "data")
)


def make_value(chance):
    """Return a value in which a `Z` stands between all other characters."""
    return "Z" + "Z".join(chance.choices("a0.=%@:,'\"\\ ()[]\nñ", k=5)) + "Z"


def check_masked(error):
    for text in (str(error), repr(error)):
        recorded = describe_exception(error, text)
        assert "Z" not in recorded + mask(text), text
        assert mask(recorded) == recorded


@pytest.mark.parametrize(
    "database", ["sqlite", *(pytest.param(name, marks=pytest.mark.extended) for name in list(DATABASES)[1:])]
)
def test_a_refused_statement_shows_no_value(database):
    chance = random.Random(database)
    engine = sqlalchemy.create_engine(
        DATABASES[database](), isolation_level="AUTOCOMMIT", poolclass=sqlalchemy.NullPool
    )
    statements = REFUSED_EVERYWHERE if database == "sqlite" else REFUSED_EVERYWHERE + REFUSED_BY_SERVERS
    with engine.connect() as connection:
        connection.exec_driver_sql(TABLE)
        for statement in statements * 20:
            with pytest.raises(sqlalchemy.exc.DBAPIError) as refusal:
                connection.execute(sqlalchemy.text(statement), {"value": make_value(chance)})
            check_masked(refusal.value)
            check_masked(refusal.value.orig)  # Django raises its own class with the same arguments
            assert "INSERT INTO" in mask(str(refusal.value))


@pytest.mark.parametrize("field", [models.IntegerField, models.UUIDField, models.DecimalField, models.BooleanField])
def test_a_value_that_a_django_field_refuses_is_masked(field, monkeypatch):
    monkeypatch.setattr(translation, "_trans", trans_null)  # it needs no settings
    with pytest.raises((ValueError, ValidationError)) as refusal:
        field().get_prep_value(make_value(random.Random(1)))
    check_masked(refusal.value)


@pytest.mark.parametrize(
    ("text", "masked"),
    [
        ("DETAIL:  Key (name)=(ana) already exists.", "DETAIL:  Key (name)=(***) already exists."),
        ("Duplicate entry 'ana' for key 'name'", "Duplicate entry '***' for key 'name'"),
        ("[parameters: ('ana', 'Ma", "[parameters: ***"),  # as an older journal cut it
    ],
)
def test_the_rest_of_the_message_stays(text, masked):
    assert mask(text) == masked
