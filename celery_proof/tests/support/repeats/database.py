"""The test's own connections to the shop's database."""

import threading
import time
import tomllib
import uuid
from concurrent.futures import ThreadPoolExecutor
from contextlib import contextmanager, suppress
from itertools import count
from pathlib import Path

import sqlalchemy
from sqlalchemy.exc import OperationalError

from celery_proof.tests.support.repeats.dump import COLLEAGUE, dump_rows
from celery_proof.tests.support.repeats.schema import RETIRED, Base, Counter, Coupon, Customer, match_live_rows

REGULAR_CUSTOMER = "regular@example.com"
BALANCE = int(time.time()) - 5 * 86_400  # an amount of money that looks like last week's epoch time
_RETIRED_PRODUCTS = 20_000
_COUPONS = 40  # enough for every run of a case
_COLLEAGUE_PAUSE = 0.003  # seconds between two of its writes
_COLLEAGUE_WRITES = (
    "INSERT INTO customer (email) VALUES (:name)",
    "INSERT INTO orders (code, customer_id) SELECT email, id FROM customer WHERE email = :name",
    "INSERT INTO line (order_id, sku) SELECT id, 'pen' FROM orders WHERE code = :name",
    "INSERT INTO credit (code, amount) VALUES (:name, 5)",
    "INSERT INTO audit (code, message) VALUES (:name, 'noted')",
    "UPDATE customer SET points = points + 5, balance = balance + 10 WHERE email = :name",
    "INSERT INTO history (code, message) VALUES (:name, 'paid')",
    "INSERT INTO invoice (code, kind) VALUES (:name, 'draft')",
    "UPDATE orders SET state = 'paid', paid = paid + 1 WHERE code = :name",
    "INSERT INTO shipment (code) VALUES (:name)",
    "UPDATE shipment SET state = 'sent' WHERE code = :name",
    "INSERT INTO counter (name) VALUES (:name)",
    "INSERT INTO coupon (pool) VALUES (:name)",
    "INSERT INTO event (id, code) VALUES (:key, :name)",
    "INSERT INTO document (id, code) VALUES (:key, :name)",
    "UPDATE counter SET value = value + 1 WHERE name = :name",
    "DELETE FROM credit WHERE code = :name",
    "DELETE FROM invoice WHERE code = :name",
)


class ShopDatabase:
    """Creates the shop's tables in an empty database."""

    def __init__(self, kind: str, url: str) -> None:
        self._kind = kind
        self._engine = sqlalchemy.create_engine(url, isolation_level="AUTOCOMMIT")
        if kind == "sqlite":
            sqlalchemy.event.listen(self._engine, "connect", _disable_sync)
        routines = tomllib.loads(Path(__file__).with_name("routines.toml").read_text())
        with self._engine.connect() as connection:
            Base.metadata.create_all(connection)
            for routine in routines[kind]:
                connection.exec_driver_sql(routine)
            retired = ", ".join(f"('{RETIRED}{number}')" for number in range(_RETIRED_PRODUCTS))
            connection.exec_driver_sql(f"INSERT INTO product (sku) VALUES {retired}")  # noqa: S608

    def close(self):
        self._engine.dispose()

    def reset(self):
        """Leave only the rows that all requests share. Keys start again, so that no case depends on an earlier one."""
        coupons = [{"pool": "spring", "label": f"C{number:02}"} for number in range(_COUPONS)]
        counters = [{"name": "sales", "value": 0}, {"name": "stock", "value": 500}]
        with self._engine.connect() as connection:
            for table in reversed(Base.metadata.sorted_tables):
                connection.execute(table.delete().where(match_live_rows(table)))
            self._restart_keys(connection)
            connection.execute(sqlalchemy.insert(Customer).values(email=REGULAR_CUSTOMER, balance=BALANCE))
            connection.execute(sqlalchemy.insert(Counter).values(counters))
            connection.execute(sqlalchemy.insert(Coupon).values(coupons))
            connection.exec_driver_sql("INSERT INTO product VALUES ('pen', 900), ('ink', 700)")

    def _restart_keys(self, connection):
        run = connection.exec_driver_sql
        if self._kind == "sqlite":
            run("DELETE FROM sqlite_sequence")
        elif self._kind == "postgresql":
            run("SELECT setval(seqrelid, 1, false) FROM pg_sequence")
        else:
            for table in run("SHOW TABLE STATUS WHERE Auto_increment > 1").scalars().all():
                run(f"ALTER TABLE `{table}` AUTO_INCREMENT = 1")

    def dump(self, present):
        with self._engine.connect() as connection:
            return dump_rows(connection, present)

    @contextmanager
    def run_colleague(self):
        """Keep writing other rows to the same tables during the block."""
        stopped = threading.Event()
        with ThreadPoolExecutor(1) as pool:
            colleague = pool.submit(self._write_until, stopped)
            try:
                yield
            finally:
                stopped.set()
                colleague.result()

    def _write_until(self, stopped):
        with self._engine.connect() as connection:
            for number in count():
                values = {"name": f"{COLLEAGUE}-{number}", "key": uuid.uuid4().hex}
                for statement in _COLLEAGUE_WRITES:
                    with suppress(OperationalError):  # it lost a deadlock
                        connection.execute(sqlalchemy.text(statement), values)
                    if stopped.wait(_COLLEAGUE_PAUSE):
                        return


def _disable_sync(connection, _record):
    connection.execute("PRAGMA synchronous = OFF")
