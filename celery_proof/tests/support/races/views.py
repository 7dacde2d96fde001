"""Views that race with their own tasks, or publish one twice. Each order should end `done`, or get one mail."""

import time
import uuid
from pathlib import Path

import flask

from celery_proof.tests.support.races.app import app, postgresql, send_mail, sqlite, store, try_lock

web = flask.Flask(__name__)
VIEWS = {}
DATABASES = {"sqlite": sqlite, "postgresql": postgresql}
_QUEUE = "UPDATE orders SET state = 'queued' WHERE id = :job"
_FINISH = "UPDATE orders SET state = 'done' WHERE id = :job"


@web.post("/<name>")
def serve(name):
    job = uuid.uuid4().hex
    VIEWS[name](job)
    return {"id": job}


def view(function):
    VIEWS[function.__name__] = function
    return function


def add_order(job, sql=sqlite):
    sql("INSERT INTO orders (id, state) VALUES (:job, 'new')", job)


def create_order(job):
    from celery_proof.tests.support.races.models import Order  # only these views need Django

    return Order.objects.create(id=job)


def wait_for_order(job):
    """Return whether an order is done within two seconds."""
    for _poll in range(100):
        if sqlite("SELECT 1 FROM orders WHERE id = :job AND state = 'done'", job):
            return True
        time.sleep(0.02)
    return False


@app.task(name="convert")
def convert(job, seconds=0.0, database="sqlite"):
    time.sleep(seconds)
    DATABASES[database](_FINISH, job)


@app.task(name="convert_if_queued")
def convert_if_queued(job):
    time.sleep(0.3)
    sqlite(f"{_FINISH} AND state = 'queued'", job)


@app.task(name="start_conversion")
def start_conversion(job):
    convert.delay(job)


@app.task(name="convert_key")
def convert_key(job):
    store.set(f"state:{job}", "done")


@app.task(name="convert_field")
def convert_field(job):
    store.hset(f"order:{job}", "state", "done")


@app.task(name="convert_file")
def convert_file(job):
    Path(f"{job}.state").write_text("done")


@view
def wiped_in_transaction(job):
    add_order(job)
    convert.delay(job, 0.3)
    with sqlite.transaction():
        sqlite(_QUEUE, job)


@view
def wiped_every_time(job):
    add_order(job, postgresql)
    convert.delay(job, database="postgresql")
    time.sleep(0.3)
    with postgresql.transaction():
        postgresql(_QUEUE, job)


@view
def wiped_by_save(job):
    order = create_order(job)
    order.task_id = convert.delay(job).id
    order.save()


@view
def wiped_in_child(job):
    add_order(job)
    start_conversion.delay(job)
    sqlite(_QUEUE, job)


@view
def wiped_key(job):
    convert_key.delay(job)
    store.set(f"state:{job}", "queued")


@view
def wiped_field(job):
    convert_field.delay(job)
    store.hset(f"order:{job}", mapping={"state": "queued", "owner": "web"})


@view
def wiped_file(job):
    convert_file.delay(job)
    Path(f"{job}.state").write_text("queued")


@view
def skipped(job):
    add_order(job)
    convert_if_queued.delay(job)
    sqlite(_QUEUE, job)


@view
def saved_first(job):
    order = create_order(job)
    order.task_id = str(uuid.uuid4())
    order.save()
    convert.apply_async([job], task_id=order.task_id)


@view
def own_column(job):
    order = create_order(job)
    order.task_id = convert.delay(job).id
    order.save(update_fields=["task_id", "updated_at"])


@view
def own_field(job):
    store.hset(f"order:{job}", "task", convert_field.delay(job).id)


@view
def conditional(job):
    add_order(job)
    convert.delay(job, 0.3)
    with sqlite.transaction():
        sqlite(f"{_QUEUE} AND state = 'new'", job)


@view
def other_row(job):
    add_order(job)
    upload = create_order(f"upload-{job}")
    upload.task_id = convert.delay(job).id
    upload.state = "queued"
    upload.save()


@view
def delayed(job):
    add_order(job)
    convert.apply_async([job], countdown=0.5)
    sqlite(_QUEUE, job)


@view
def locked(job):
    add_order(job, postgresql)
    with postgresql.transaction():
        postgresql("SELECT 1 FROM orders WHERE id = :job FOR UPDATE", job)
        convert.delay(job, database="postgresql")
        postgresql(_QUEUE, job)


@view
def awaited(job):
    add_order(job)
    convert.delay(job)
    if not wait_for_order(job):
        flask.abort(504)
    sqlite("UPDATE orders SET state = 'shown' WHERE id = :job", job)


@view
def wiped_before_waiting(job):
    add_order(job)
    convert.delay(job, 0.3)
    sqlite(_QUEUE, job)
    wait_for_order(job)


def welcome_once(job):
    if not sqlite("SELECT 1 FROM claims WHERE job = :job", job):
        time.sleep(0.1)
        send_mail(job)
        sqlite("INSERT INTO claims VALUES (:job) ON CONFLICT DO NOTHING", job)


@app.task(name="welcome")
def welcome(job):
    welcome_once(job)


@app.task(name="claim_and_welcome")
def claim_and_welcome(job):
    if sqlite("INSERT INTO claims VALUES (:job) ON CONFLICT DO NOTHING", job):
        send_mail(job)


@app.task(name="lock_and_welcome")
def lock_and_welcome(job, *, is_atomic=True):
    with try_lock(job, is_atomic=is_atomic) as is_free:
        if is_free:
            welcome_once(job)


@app.task(name="welcome_twice")
def welcome_twice(job):
    welcome.delay(job)
    welcome.delay(job)


@view
def copies(job):
    welcome.delay(job)
    welcome.delay(job)


@view
def delayed_copy(job):
    welcome.delay(job)
    welcome.apply_async([job], countdown=1)


@view
def copies_among_others(job):
    welcome.delay(f"friend-{job}")
    welcome.delay(job)
    welcome.delay(job)
    welcome.delay(job)


@view
def copies_of_task(job):
    welcome_twice.delay(job)


@view
def claimed_copies(job):
    claim_and_welcome.delay(job)
    claim_and_welcome.delay(job)


@view
def locked_copies(job):
    lock_and_welcome.delay(job)
    lock_and_welcome.delay(job)


@view
def badly_locked_copies(job):
    lock_and_welcome.delay(job, is_atomic=False)
    lock_and_welcome.delay(job, is_atomic=False)


@view
def other_arguments(job):
    welcome.delay(job)
    welcome.delay(f"friend-{job}")
