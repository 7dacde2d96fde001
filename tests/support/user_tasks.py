"""Tasks that a user adds to the platform's launcher. Each run is noted in a list of the store."""

import json
import time
from typing import Any

from celery import shared_task, signals
from celery.exceptions import Reject, SoftTimeLimitExceeded

from plataforma_de_mensajes.app import celery

celery.conf.result_backend = celery.store_url


def note(key: str, value: object) -> None:
    celery.store.rpush(f"noted:{key}", json.dumps(value))


@celery.task(name="echo")
def echo(*args: object) -> object:
    return args


@celery.task(name="add")
def add(a: int, b: int) -> int:
    return a + b


@shared_task(name="total")
def total(numbers: list[int]) -> int:
    return sum(numbers)


@celery.task(name="mark")
def mark(key: str) -> None:
    note(key, time.time())


@celery.task(name="describe", bind=True)
def describe(task: Any) -> dict[str, object]:
    request = task.request
    return {"headers": request.headers, "priority": request.delivery_info["priority"], "timelimit": request.timelimit}


@celery.task(name="flaky", bind=True, max_retries=3)
def flaky(task: Any, failures: int) -> list[object]:
    # Celery publishes a retry before it stores RETRY, so a slow run could overwrite the result of the next one.
    while celery.store.llen(f"noted:retry:{task.request.id}") < task.request.retries:
        time.sleep(0.01)
    if task.request.retries < failures:
        raise task.retry(countdown=0.1, exc=ValueError("not yet"))
    return [task.request.retries, task.request.headers]


@celery.task(name="expected", throws=(KeyError,))
def expected() -> None:
    raise KeyError("expected")


@celery.task(name="on_error")
def on_error(request: Any, exc: Exception, _traceback: object) -> None:
    note(request.id, repr(exc))


@celery.task(name="broken_errback")
def broken_errback(_request: Any, _exc: Exception, _traceback: object) -> None:
    raise KeyError("in the errback")


@celery.task(name="replaced", bind=True)
def replaced(task: Any) -> None:
    task.replace(add.s(20, 22))


@celery.task(name="hourly", rate_limit="1/h")
def hourly() -> None:
    pass


@celery.task(name="requeue", bind=True)
def requeue(task: Any) -> str:
    if celery.store.incr(f"tries:{task.request.id}") == 1:
        raise Reject("once more", requeue=True)
    return "second try"


@celery.task(name="wait_for")
def wait_for(key: str) -> str:
    try:
        while not celery.store.exists(key):
            time.sleep(0.05)
    except SoftTimeLimitExceeded:
        return "interrupted"
    return "released"


@signals.task_prerun.connect
def note_prerun(task_id: str, task: Any, **_: object) -> None:
    note(f"prerun:{task_id}", task.name)


@signals.task_retry.connect
def note_retry(request: Any, **_: object) -> None:
    note(f"retry:{request.id}", request.retries)  # the signal follows the storing of RETRY
