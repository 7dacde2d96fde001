"""A Celery application that ends its tasks and canvases early in every way, and builds random canvases."""

import os
import random
import signal
import time

from celery import Celery, chain, chord, group
from celery.exceptions import Ignore, Reject, Retry
from celery.utils import uuid
from kombu import Queue
from kombu.common import Broadcast

import celery_accounting

app = Celery("canvases", broker=os.environ["BROKER_URL"], backend=os.environ.get("RESULT_BACKEND"))
app.conf.result_chord_retry_interval = 0.2
app.conf.result_expires = int(os.environ.get("RESULT_EXPIRES", "3600"))
app.conf.broker_transport_options = {"visibility_timeout": int(os.environ.get("VISIBILITY_TIMEOUT", "3600"))}
if os.environ.get("BROADCAST"):
    app.conf.task_queues = [Queue("celery"), Broadcast("everyone")]


@app.task(name="ok")
def ok(*_):
    pass


@app.task(name="body")
def body(*_):
    pass


@app.task(name="sleep")
def sleep(seconds):
    time.sleep(seconds)


@app.task(name="effect", bind=True)
def effect(self):
    with open(os.environ["EFFECTS"], "a") as file:  # noqa: PTH123
        file.write(f"{self.request.id}\n")


@app.task(name="fail")
def fail():
    raise ValueError


@app.task(name="ignore")
def ignore():
    raise Ignore


@app.task(name="reject")
def reject():
    raise Reject("no", requeue=False)


@app.task(name="requeue", bind=True, acks_late=True)
def requeue(self):
    if not self.request.delivery_info["redelivered"]:
        raise Reject("later", requeue=True)


@app.task(name="retry", bind=True, max_retries=2)
def retry(self, times, throw=True):
    if self.request.retries < times:
        self.retry(countdown=0, throw=throw)


@app.task(name="retry_unsent")
def retry_unsent():
    raise Retry


@app.task(name="retry_unserializable", bind=True)
def retry_unserializable(self, *_):
    raise self.retry(args=[object()], countdown=0)


@app.task(name="swallow_failed_publication")
def swallow_failed_publication():
    try:  # noqa: SIM105
        ok.delay(object())
    except Exception:  # noqa: BLE001, S110
        pass


@app.task(name="clear_chain", bind=True)
def clear_chain(self):
    self.request.chain = None


@app.task(name="replace", bind=True)
def replace(self, signature):
    raise self.replace(app.signature(signature))


@app.task(name="die")
def die():
    os.kill(os.getpid(), signal.SIGKILL)


@app.task(name="second_run_fails")
def second_run_fails(path):
    os.mkdir(path)  # noqa: PTH102


def early_ends(folder):
    """Publish a request for each way to end, named after it."""
    while not app.control.ping(timeout=1, limit=1):
        pass  # the worker is still starting
    revoked, twice, half = uuid(), uuid(), uuid()
    app.control.revoke(revoked, reply=True, timeout=10, limit=1)
    one, end = ok.si, body.si
    ways = {
        "chain": one() | one() | end(),
        "chain with a failed link": one() | fail.si() | end(),
        "chain with Ignore": one() | ignore.si() | end(),
        "chain cleared by a task": clear_chain.si() | end(),
        "chain with a revoked link": one() | one().set(task_id=revoked) | end(),
        "chain with an expired link": one().set(expires=-1) | end(),
        "chain with an unregistered link": one() | app.signature("nobody.knows") | end(),
        "group with a failure": group(one(), fail.si()),
        "chord": chord([one(), one()], end()),
        "chord with a failed member": chord([one(), fail.si()], end()),
        "chord with a rejected member": chord([one(), reject.si()], end()),
        "chord with Ignore": chord([one(), ignore.si()], end()),
        "link": one().set(link=end()),
        "link after Ignore": ignore.si().set(link=end()),
        "link_error": fail.si().set(link_error=ok.s()),
        "unused link_error": one().set(link_error=end()),
        "Ignore": ignore.si(),
        "Reject": reject.si(),
        "Reject with requeue": requeue.si() | end(),
        "retry": retry.si(2) | end(),
        "retry without throw": retry.si(1, False),
        "retries exhausted": retry.si(9),
        "retry never published": retry_unsent.si(),
        "retry that cannot be published": retry_unserializable.si(),
        "swallowed failed publication": swallow_failed_publication.si(),
        "replace by a task": replace.si(one()) | end(),
        "replace by a group": replace.si(group(one(), one())) | end(),
        "replace by a chain": replace.si(one() | one()) | end(),
        "replace by a failing chain": replace.si(fail.si() | one()),
        "replace by a chain with Ignore": replace.si(ignore.si() | one()),
        "soft time limit": sleep.si(60).set(soft_time_limit=0.2),
        "hard time limit": sleep.si(60).set(time_limit=0.2) | end(),
        "lost pool child": die.si() | end(),
    }
    for name, signature in ways.items():
        with celery_accounting.request(name):
            signature.apply_async()
    for _ in range(2):
        with celery_accounting.request("one id published twice"):
            ok.apply_async(task_id=twice)
        with celery_accounting.request("one id that succeeds and fails"):
            second_run_fails.apply_async([f"{folder}/first-run"], task_id=half)
    with celery_accounting.request("terminated"):
        running = sleep.delay(60)
    while not any(
        task["id"] == running.id for tasks in app.control.inspect(limit=1).active().values() for task in tasks
    ):
        time.sleep(0.1)
    running.revoke(terminate=True)
    with celery_accounting.request("failed publication"):
        swallow_failed_publication()


def outlive_visibility_timeout():
    """Publish three tasks with a countdown, and let kombu restore them now: a worker does so only now and then."""
    ids = [effect.apply_async(countdown=10).id for _ in range(3)]
    channel = app.connection_for_write().default_channel
    while channel.client.hlen("unacked") < len(ids):
        time.sleep(0.05)
    time.sleep(channel.visibility_timeout + 0.1)
    channel.qos.restore_visible(interval=1)
    return ids


def random_canvas(chance, depth=3):
    """Return a nested canvas of tasks that all succeed."""
    kind = chance.choice(["task", "link", "retry", "replace", "chain", "chain", "group", "chord"]) if depth else "task"
    parts = [random_canvas(chance, depth - 1) for _ in range(chance.randint(1, 3) if depth else 0)]
    return {
        "task": ok.si,
        "link": lambda: ok.si().set(link=parts[0]),
        "retry": lambda: retry.si(1),
        "replace": lambda: replace.si(parts[0]),
        "chain": lambda: chain(*parts),
        "group": lambda: group(*parts),
        "chord": lambda: chord(parts, random_canvas(chance, depth - 1)),
    }[kind]()


def random_canvases(seeds, depth=2):
    """Publish one random canvas for each seed; return their descriptions by request."""
    canvases = {f"seed-{seed}": random_canvas(random.Random(seed), depth) for seed in seeds}
    described = {name: repr(canvas) for name, canvas in canvases.items()}
    for name, canvas in canvases.items():
        with celery_accounting.request(name):
            canvas.apply_async()
    return described
