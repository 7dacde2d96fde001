"""A Celery application that covers every task outcome and every way of calling a task."""

import os
import signal
import time
from typing import Any

from celery import Celery, chain, chord, group
from celery.exceptions import Ignore, Reject
from celery.utils import uuid

import celery_accounting

app = Celery("accounted", broker=os.environ["BROKER_URL"])
app.conf.result_backend = os.environ.get("RESULT_BACKEND", "disabled://")


@app.task
def succeed(*_: object) -> None:
    pass


@app.task
def fail() -> None:
    raise ValueError("a secret\tin\nthree parts")


@app.task(bind=True)
def try_again(self: Any) -> None:
    if not self.request.retries:
        raise self.retry(countdown=0, exc=ValueError("once"))


@app.task
def ignore() -> None:
    raise Ignore


@app.task
def reject() -> None:
    raise Reject("no", requeue=False)


@app.task
def requeue_early() -> None:
    raise Reject("later", requeue=True)


@app.task(bind=True, acks_late=True)
def requeue_late(self: Any) -> None:
    if not self.request.delivery_info["redelivered"]:
        raise Reject("later", requeue=True)


@app.task
def leave() -> None:
    raise SystemExit(3)


@app.task(time_limit=0.5)
def take_long() -> None:
    time.sleep(60)


@app.task
def be_killed() -> None:
    os.kill(os.getpid(), signal.SIGKILL)


@app.task
def take_note(task_id: str) -> None:
    """An errback. It takes one argument, so Celery sends it as a message instead of calling it inline."""


@app.task
def spawn() -> None:
    succeed.delay()


@app.task(bind=True)
def replace_itself(self: Any) -> None:
    raise self.replace(succeed.si())


def end_in_every_way(*more: str) -> dict[str, str]:
    """Publish a task for each outcome, plus the pool-specific tasks in `more`; return their ids by name."""
    while not app.control.ping(timeout=1, limit=1):
        pass  # the worker is still starting
    revoked = uuid()
    app.control.revoke(revoked, reply=True, timeout=10, limit=1)
    tasks = (succeed, fail, try_again, ignore, replace_itself, reject, requeue_early, requeue_late)
    asked = {task.name: task.delay() for task in (*tasks, *(globals()[name] for name in more))}
    asked["expired"] = succeed.apply_async(expires=-1)
    asked["revoked"] = succeed.apply_async(task_id=revoked)
    asked["unregistered"] = app.send_task("nobody.knows")
    asked["malformed"] = succeed.apply_async(headers={"eta": "never"})
    for comes_again in (try_again, requeue_late):
        asked[comes_again.name].get(timeout=60)
    asked["leave"] = leave.delay()  # last, because it kills a worker without a pool
    return {name.rpartition(".")[2]: result.id for name, result in asked.items()}


def call_in_every_way() -> dict[str, int]:
    """Make a request for each way of calling tasks; return the expected task runs by request id."""
    one = succeed.si
    ways = {
        "chain": (chain(one(), one(), one()), 3),
        "group": (group(one(), one(), one()), 3),
        "chord": (chord([one(), one(), one()], one()), 4),
        "link": (one().set(link=one()), 2),
        "link-error": (fail.si().set(link_error=take_note.s()), 2),
        "retry": (try_again.si(), 2),
        "eta": (one().set(countdown=0.5), 1),
        "spawn": (spawn.si(), 2),
        "replace": (replace_itself.si(), 2),
        "group-in-chain": (chain(one(), group(one(), one()), one()), 4),
        "nested-chains": (chain(chain(one(), one()), chain(one(), one())), 4),
        "failing-chord": (chord([one(), fail.si()], one().on_error(take_note.s())), 3),
        "killed": (be_killed.si().set(link_error=take_note.s()), 2),
        "send-task": (app.signature("tests.support.accounted_app.succeed"), 1),
    }
    for name, (signature, _) in ways.items():
        with celery_accounting.request(name):
            signature.apply_async()
    return {name: runs for name, (_, runs) in ways.items()}
