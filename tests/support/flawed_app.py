"""A Celery application whose defects are chosen by environment variables. By default it has none.

- `BROKER`, `BACKEND`: the addresses. `FOLDER`: where tasks leave their effects and look for gates.
- `CONFIG`: a JSON object of Celery settings, applied over the sound ones.
- `WITHOUT`: the name of a task that this process does not register.
- `DIE_AFTER_POP`: the worker kills itself between taking a message from the broker and recording it.
- `DIE_AT`: a process kills itself at this signal of Celery, or at `chord`, before it counts the member of a chord.
"""

import json
import os
import signal
import time
from pathlib import Path

from amqp import Channel
from celery import Celery, signals
from celery.worker.control import control_command
from kombu.transport.redis import QoS

import celery_accounting

celery_accounting.install()
FOLDER = Path(os.environ["FOLDER"])
SOUND = {
    "task_acks_late": True,
    "task_reject_on_worker_lost": True,
    "worker_lost_wait": 0.1,
    "broker_connection_retry_on_startup": True,
}
# By default kombu looks for overdue messages every 100 s. A worker that is killed while it looks leaves its lock, which
# would stop the others for 300 s.
PROMPT_RESTORE = {"unacked_restore_interval": 0.2, "unacked_restore_throttle": 1, "unacked_mutex_expire": 2}


def die(*_arguments, **_options):
    os.kill(os.getpid(), signal.SIGKILL)


app = Celery("flawed", broker=os.environ["BROKER"], backend=os.environ.get("BACKEND") or None)
app.conf.update(SOUND | json.loads(os.environ.get("CONFIG", "{}")))
if os.environ["BROKER"].startswith("redis"):
    app.conf.broker_transport_options = PROMPT_RESTORE | app.conf.broker_transport_options
if os.environ.get("DIE_AFTER_POP"):
    QoS.append = die  # Redis: the step that records the message
    Channel._on_basic_deliver = die  # RabbitMQ
if os.environ.get("DIE_AT") == "chord":
    type(app.backend).on_chord_part_return = die
elif os.environ.get("DIE_AT"):
    getattr(signals, os.environ["DIE_AT"]).connect(die)


def task(function):
    name = function.__name__
    return function if name == os.environ.get("WITHOUT") else app.task(name=name, shared=False)(function)


@task
def work(*_results, seconds=0.0, gate=""):
    """Sleep, wait until the file `gate` exists, and append the request's id to `effects`."""
    time.sleep(seconds)
    while gate and not (FOLDER / gate).exists():
        time.sleep(0.02)
    with (FOLDER / "effects").open("a") as effects:
        effects.write(f"{celery_accounting.request_id()}\n")


@app.task(name="linger", shared=False, on_success=lambda *_arguments: part.run("gate"))
def linger():
    """Have the effect, and wait for the gate once the result is stored."""
    work.run()


@task
def part(gate=""):
    """A member of a chord's header, without an effect."""
    while gate and not (FOLDER / gate).exists():
        time.sleep(0.02)


@task
def crash():
    """Kill the pool child, unless the file `fixed` exists."""
    if not (FOLDER / "fixed").exists():
        die()


@app.task(name="retry_twice", bind=True, shared=False, max_retries=None)
def retry_twice(self):
    """Retry twice, and each time catch the task's own `Retry` and retry again."""
    try:
        if self.request.retries < 2:
            raise self.retry(countdown=0)
    except Exception as exc:
        raise self.retry(countdown=0) from exc
    work.run()


@task
def parent():
    """Wait for a child in the same queue."""
    work.delay().get(disable_sync_subtasks=False)


@control_command()
def stop_polling(state):
    """The worker still lists its queues and answers every command, but the broker gives it nothing."""
    state.consumer.task_consumer.cancel()


@task
def fail(text):
    raise ConnectionError(text)
