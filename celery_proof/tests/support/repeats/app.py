"""The application: a worker that runs a generated body, and a web server (`python -m`) that places orders."""

import importlib
import json
import linecache
import os
import sys
import time
import traceback
from datetime import UTC, datetime, timedelta
from functools import partial
from pathlib import Path
from xmlrpc.server import SimpleXMLRPCServer

from celery import Celery

app = Celery("repeats", broker=os.environ["BROKER_URL"], backend=os.environ["RESULT_URL"])
library = importlib.import_module(f"celery_proof.tests.support.repeats.on_{os.environ['LIBRARY']}")


class Cut(BaseException):
    """Ends a run as a crash does: no handler of the body runs, and an open transaction is rolled back."""


class _LineTracer:
    """Notes when each line of a body begins, and cuts the run after a number of lines."""

    def __init__(self, body, cut_after):
        self.times = []  # epoch microseconds
        self._code = body.__code__
        self._cut_after = cut_after

    def trace(self, frame, event, _argument):
        if frame.f_code is not self._code:
            return None
        line = linecache.getline(self._code.co_filename, frame.f_lineno).strip()
        # An exception on one of these lines could skip a block's exit.
        if event == "line" and not line.startswith(("with ", "try:", "except", "pass")):
            if len(self.times) == self._cut_after:
                raise Cut
            self.times.append(time.time_ns() // 1000)
        return self.trace


@app.task(name="fulfil")
def fulfil(module, order, options, *, is_traced=False, cut_after=None):
    """Run a body, and return its error and the times of its lines."""
    importlib.invalidate_caches()
    body = importlib.import_module(module).run
    tracer = _LineTracer(body, cut_after)
    previous_trace = sys.gettrace()
    error = ""
    try:
        with library.connect(**options):
            if is_traced:
                sys.settrace(tracer.trace)
            body(partial(library.execute, **order), **order)
    except Cut:
        pass
    except Exception:  # noqa: BLE001 - the test decides whether it was expected
        error = traceback.format_exc()
    finally:
        sys.settrace(previous_trace)
    return {"error": error, "line_times": tracer.times}


def place_order(request_json):
    """Insert an order with its rows, and return the arguments of its task."""
    request = json.loads(request_json)
    sql = partial(library.execute, **request)
    expiry = datetime.now(UTC) + timedelta(days=7)
    with library.connect(is_autocommit=True):
        if not sql("SELECT id FROM customer WHERE email = :email").rows:
            sql("INSERT INTO customer (email, balance) VALUES (:email, :balance)")
        customer_id = sql("SELECT id FROM customer WHERE email = :email").value
        sql(
            "INSERT INTO orders (code, customer_id, price, quantity, data, expires_at, due_on)"
            " VALUES (:code, :customer_id, :price, :quantity, :data, :expiry, '2031-03-01')",
            customer_id=customer_id,
            data=json.dumps({"tries": 0, "steps": ["placed"], "address": {"city": "Bogotá"}}),
            expiry=f"{expiry:%Y-%m-%d %H:%M:%S.%f}",
        )
        order_id = sql("SELECT id FROM orders WHERE code = :code").value
        sql("INSERT INTO line (order_id, sku, quantity) VALUES (:id, 'pen', :quantity), (:id, 'ink', 2)", id=order_id)
        sql("INSERT INTO invoice (code, kind) VALUES (:code, 'draft')")
        sql("INSERT INTO charge (invoice_id, amount) SELECT id, :price FROM invoice WHERE code = :code")
        sql("INSERT INTO history (code, message) VALUES (:code, 'placed')")
        sql("INSERT INTO shipment (code) VALUES (:code)")
        sql("INSERT INTO parcel (code) VALUES (:code)")
        sql("INSERT INTO ticket (code) VALUES (:code)")
    return {"code": request["code"], "price": request["price"], "order_id": order_id, "customer_id": customer_id}


if __name__ == "__main__":
    with SimpleXMLRPCServer(("127.0.0.1", 0), logRequests=False) as server:
        server.register_function(place_order)
        Path(os.environ["PORT_FILE"]).write_text(str(server.server_address[1]))
        server.serve_forever()
