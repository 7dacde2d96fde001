"""The task of `effects_cost`: four SQL writes, two HTTP calls, a mail, a counter, a file and a task."""

import os
import smtplib
import time
from email.message import EmailMessage
from pathlib import Path

import redis
import requests
import sqlalchemy
from celery import Celery

app = Celery("effects", broker=os.environ["BROKER_URL"], backend=os.environ["BROKER_URL"])
store = redis.Redis.from_url(os.environ["BROKER_URL"])
_engines: list[sqlalchemy.Engine] = []  # made after the hooks, in the worker's folder
orders = sqlalchemy.Table(
    "orders",
    sqlalchemy.MetaData(),
    sqlalchemy.Column("id", sqlalchemy.Integer, primary_key=True),
    sqlalchemy.Column("customer", sqlalchemy.Text),
    sqlalchemy.Column("state", sqlalchemy.Text),
)


def serve(folder: str, queue: str) -> None:
    """Run a worker whose files are in a new folder."""
    Path(folder).mkdir()
    os.chdir(folder)
    _engines.append(sqlalchemy.create_engine("sqlite:///shop.db"))
    orders.create(_engines[0])
    app.worker_main(["--quiet", "worker", "-P", "solo", "-Q", queue, "-n", f"{queue}@%h", "--without-mingle"])


@app.task(name="order")
def order(number: int) -> float:
    """Return the seconds that it took."""
    start = time.perf_counter()
    url = f"http://127.0.0.1:{os.environ['HTTP_PORT']}"
    _write(orders.insert().values(id=number, customer="ana@example.com", state="new"))
    requests.post(f"{url}/charges", json={"order": number, "amount": 1_250}, timeout=10)
    _write(orders.update().where(orders.c.id == number).values(state="paid"))
    Path(f"invoice-{number}.txt").write_text("12.50", "utf-8")
    message = EmailMessage()
    message["From"] = "shop@example.com"
    message["To"] = "ana@example.com"
    message["Subject"] = f"Order {number}"
    message.set_content("Thank you.")
    with smtplib.SMTP("127.0.0.1", int(os.environ["SMTP_PORT"]), "localhost") as client:
        client.send_message(message)
    _write(orders.update().where(orders.c.id == number).values(state="confirmed"))
    requests.post(f"{url}/shipments/{number}", json={"order": number}, timeout=10)
    store.incr("orders")
    _write(orders.update().where(orders.c.id == number).values(state="shipped"))
    app.send_task("review", [number], queue="unread", ignore_result=True)
    return time.perf_counter() - start


def _write(statement: sqlalchemy.Executable) -> None:
    with _engines[0].begin() as connection:
        connection.execute(statement)
