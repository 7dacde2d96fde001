"""The errors of real servers keep their cause, also when they are read from an earlier journal."""

import smtplib

import kombu
import pytest
import redis
import sqlalchemy
from aiosmtpd.controller import Controller

from celery_accounting.error_text import describe_exception
from celery_accounting.standard_messages import mask_stored_error
from tests.integration.celery_accounting.test_sql_errors import DATABASES, TABLE
from tests.support.waiting import free_port

pytestmark = pytest.mark.extended
CANARY = "trompeta"
STATEMENTS = {  # each with a cause for SQLite, PostgreSQL and MariaDB
    "INSERT INTO people (name) VALUES (:value), (:value)": (
        "UNIQUE constraint failed: people.name",
        'duplicate key value violates unique constraint "people_pkey"',
        "Duplicate entry '***' for key 'PRIMARY'",
    ),
    "INSERT INTO people (name) VALUES (NULLIF(:value, :value))": (
        "",
        'null value in column "name"',
        "cannot be null",
    ),
    "INSERT INTO people (name, boss) VALUES ('a', :value)": ("", "violates foreign key", "a foreign key constraint"),
    "INSERT INTO people (name, age) VALUES (:value, 0)": (
        "CHECK constraint failed",
        "violates check constraint",
        "CONSTRAINT `people.age` failed",
    ),
    "INSERT INTO people (name, age) VALUES ('a', :value)": ("", "invalid input syntax", "Incorrect integer value"),
    "SELECT nothing_like_it(:value)": (
        "no such function",
        "function *** does not exist",
        "FUNCTION *** does not exist",
    ),
    "INSERT INTO nobody VALUES (:value)": (
        "no such table: nobody",
        'relation "nobody" does not exist',
        "doesn't exist",
    ),
}


def check_cause(cause, function, *arguments):
    with pytest.raises(Exception) as caught:
        function(*arguments)
    for error in (caught.value, getattr(caught.value, "orig", caught.value)):
        for text in (describe_exception(error), mask_stored_error(f"{type(error).__name__}: {error}")):
            assert cause in text[:200]
            assert CANARY not in text


@pytest.mark.parametrize(("database", "column"), [("sqlite", 0), ("psycopg", 1), ("psycopg2", 1), ("mariadb", 2)])
def test_a_database(database, column):
    url = DATABASES[database]()
    with sqlalchemy.create_engine(url, isolation_level="AUTOCOMMIT", poolclass=sqlalchemy.NullPool).connect() as link:
        link.exec_driver_sql(TABLE)
        for statement, causes in STATEMENTS.items():
            if causes[column]:
                check_cause(causes[column], link.execute, sqlalchemy.text(statement), {"value": CANARY})
        if column == 1:
            check_cause("", link.exec_driver_sql, f"DO $$ BEGIN RAISE 'no user {CANARY} here'; END $$")
        if column == 2:
            check_cause("", link.exec_driver_sql, f"SIGNAL SQLSTATE '45000' SET MESSAGE_TEXT = 'no {CANARY} here'")


def test_redis(tcp_url):
    with redis.Redis.from_url(tcp_url) as client:
        client.set(CANARY, CANARY)
        check_cause("Operation against a key holding the wrong kind of value", client.lpush, CANARY, CANARY)
        check_cause("value is not an integer or out of range", client.pipeline().incr(CANARY).execute)
        check_cause("unknown command", client.execute_command, CANARY, CANARY)
        check_cause("invalid username-password pair", client.auth, CANARY, CANARY)
        check_cause("", client.eval, "return redis.error_reply('no user ' .. ARGV[1])", 0, CANARY)
        client.config_set("maxmemory", 1)
        check_cause("used memory > 'maxmemory'", client.set, CANARY, CANARY)
    check_cause("Connection refused", redis.Redis("127.0.0.1", free_port(), password=CANARY, retry=None).ping)


def test_rabbitmq(rabbitmq_url):
    with kombu.Connection(rabbitmq_url) as connection:
        check_cause("(404) NOT_FOUND - no queue '***'", connection.channel().queue_declare, CANARY, True)
    refused = kombu.Connection(rabbitmq_url, password=CANARY).clone(password=CANARY, userid=CANARY)
    check_cause("(403) ACCESS_REFUSED - Login was refused", refused.connect)


def test_smtp():
    class Refusing:
        async def handle_RCPT(self, *_arguments):
            return f"550 5.1.1 <{CANARY}@shop.example>: Recipient address rejected"

    server = Controller(Refusing(), "127.0.0.1", free_port())
    server.start()
    try:
        with smtplib.SMTP(server.hostname, server.port) as client:
            cause = "(550, b'5.1.1 <***>: Recipient address rejected"
            check_cause(cause, client.sendmail, "a@shop.example", f"{CANARY}@shop.example", "Hello")
    finally:
        server.stop()
