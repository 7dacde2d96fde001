"""Celery tasks that survive any one crash or error, each by a remedy of celery_proof/docs/remedies.md.

`BROKER` is the broker and the store, and `PARTNER` takes the calls. As a program, with a port, it is a web server.
"""

import os
import sqlite3
import sys
import uuid
from contextlib import closing
from pathlib import Path

import redis
import requests
from celery import Celery
from flask import Flask

import celery_accounting

celery_accounting.install()
app = Celery("sound", broker=os.environ["BROKER"], backend=os.environ.get("BACKEND"))
app.conf.update(
    task_acks_late=True,
    task_reject_on_worker_lost=True,
    broker_connection_retry_on_startup=True,
    broker_transport_options={"visibility_timeout": 300},
)
RETRY = {"autoretry_for": (Exception,), "max_retries": 3, "default_retry_delay": 0.1}
web = Flask(__name__)


def execute(statement, *values):
    with closing(sqlite3.connect("orders.sqlite3", timeout=30)) as database, database:
        database.execute("PRAGMA synchronous = OFF")
        database.execute(statement, values)


@app.task(name="unique_key", **RETRY)
def insert_order(order):
    execute("INSERT INTO orders VALUES (?, 'placed') ON CONFLICT DO NOTHING", order)


@app.task(name="idempotency_key", **RETRY)
def charge(order):
    response = requests.post(
        os.environ["PARTNER"], json={"order": order}, headers={"Idempotency-Key": order}, timeout=5
    )
    response.raise_for_status()


@app.task(name="fixed_name", **RETRY)
def write_invoice(order):
    Path(f"invoice-{order}.txt").write_text(f"Invoice {order}\n")


@app.task(name="redis_set", **RETRY)
def note_paid(order):
    redis.Redis.from_url(os.environ["BROKER"]).sadd("paid", order)


@app.task(name="two_steps", **RETRY)
def place(order):
    execute("INSERT INTO orders VALUES (?, 'placed') ON CONFLICT DO NOTHING", order)
    ship.delay(order)


@app.task(name="ship", **RETRY)
def ship(order):
    execute("UPDATE orders SET state = 'shipped' WHERE id = ? AND state = 'placed'", order)


@web.post("/jobs")
def accept_order():
    return {"id": insert_order.delay(str(uuid.uuid4())).id}, 202


if __name__ == "__main__":
    web.run(port=int(sys.argv[1]))
