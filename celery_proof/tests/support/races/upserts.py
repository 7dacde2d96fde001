"""Views that create one order together with their task. Whichever of the two comes first, it should end `done`."""

import itertools
import time
from contextlib import suppress
from functools import partial

import django.db
import sqlalchemy

from celery_proof.tests.support.races.app import app, postgresql, sqlite
from celery_proof.tests.support.races.models import Order
from celery_proof.tests.support.races.views import VIEWS, web  # noqa: F401 the server loads it from here

_ROW = "INTO orders (id, state) VALUES (:job, :state)"
_ERRORS = (sqlalchemy.exc.OperationalError, django.db.OperationalError)
WRITES = {
    "do_update": lambda job, state: postgresql(
        f"INSERT {_ROW} ON CONFLICT (id) DO UPDATE SET state = excluded.state", job, state=state
    ),
    "do_nothing": lambda job, state: postgresql(f"INSERT {_ROW} ON CONFLICT DO NOTHING", job, state=state),
    "or_ignore": lambda job, state: sqlite(f"INSERT OR IGNORE {_ROW}", job, state=state),
    "or_replace": lambda job, state: sqlite(f"INSERT OR REPLACE {_ROW}", job, state=state),
    "get_or_create": lambda job, state: Order.objects.get_or_create(id=job, defaults={"state": state}),
    "update_or_create": lambda job, state: Order.objects.update_or_create(id=job, defaults={"state": state}),
}


def write_order(write, job, state, delay, hold):
    """Write after `delay` seconds. PostgreSQL then keeps the row uncommitted for `hold` seconds."""
    time.sleep(delay)
    with postgresql.transaction():
        WRITES[write](job, state)
        time.sleep(hold)


@app.task(name="create", bind=True, autoretry_for=_ERRORS, max_retries=1)
def create(self, write, job, delay, hold):
    write_order(write, job, "done", delay + 0.6 * self.request.retries, hold)


@app.task(name="create_or_forget")
def create_or_forget(write, job, delay, hold):
    with suppress(*_ERRORS):
        write_order(write, job, "done", delay, hold)


@app.task(name="finish", autoretry_for=(Exception,), max_retries=5, retry_backoff=True)
def finish(job, delay):
    time.sleep(delay)
    Order.objects.get_or_create(id=job)
    Order.objects.filter(id=job).update(state="done")


def open_order(turns, job):
    """Publish `finish` and create its order. `turns` yields the delays of the task and of the view."""
    task_delay, view_delay = next(turns)
    finish.delay(job, task_delay)
    time.sleep(view_delay)
    Order.objects.get_or_create(id=job)


def serve(write, task, times, state, job):
    task_times, view_times = times
    task.delay(write, job, *task_times)
    write_order(write, job, state, *view_times)


TIMES = {  # the delay and the hold of the task, and those of the view
    "task_holds": ((0, 0.5), (0.3, 0)),
    "view_holds": ((0.2, 0), (0, 0.5)),
    "task_first": ((0, 0), (0.4, 0)),
}
_TASK_FIRST, _VIEW_FIRST = (0, 0.4), (0.3, 0)
VIEWS["finish-task_first"] = partial(open_order, itertools.repeat(_TASK_FIRST))
VIEWS["finish-view_first"] = partial(open_order, itertools.repeat(_VIEW_FIRST))
VIEWS["finish-by_turns"] = partial(open_order, itertools.cycle([_TASK_FIRST, _VIEW_FIRST]))
for write in WRITES:
    for order, times in TIMES.items():
        VIEWS[f"{write}-{order}"] = partial(serve, write, create, times, "done")
        VIEWS[f"{write}-{order}-late"] = partial(serve, write, create, times, "queued")
        VIEWS[f"{write}-{order}-forgotten"] = partial(serve, write, create_or_forget, times, "queued")
