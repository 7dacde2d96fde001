"""Another application's queue with real workers, and a queue target that watches it."""

import json
import os
import signal
import subprocess
import sys
import time
import uuid
from contextlib import suppress

import psutil
import redis
from celery import Celery

from comun.brokers.address import BrokerAddress
from comun.brokers.connection import connect
from comun.brokers.queues import read_queue_state
from observatorio.probes import build_probe
from observatorio.probes.queue_workers import get_surveyor
from observatorio.watch import target_table
from tests.support.forks import Fork
from tests.support.waiting import wait_until

APPLICATION = """
import json, os, time
from pathlib import Path
from celery import Celery, signals
from celery.worker.control import control_command

app = Celery("shop", broker=os.environ["BROKER_URL"])
app.conf.update(json.loads(os.environ["SETTINGS"]))

@app.task(name="shop.work")
def work(seconds):
    with open("started", "a") as file:
        file.write("x")
    deadline = time.monotonic() + seconds
    while time.monotonic() < deadline and not os.path.exists("release"):
        time.sleep(0.02)

@app.task(name="shop.parent")
def parent():
    work.delay(0).get(disable_sync_subtasks=False)

@control_command()
def stop_polling(state):
    # The worker still lists its queues and answers every command, but the broker gives it nothing.
    state.consumer.task_consumer.cancel()

if delay := float(os.environ.get("TASK_DELAY", 0)):
    signals.task_prerun.connect(lambda **_: time.sleep(delay), weak=False)

@signals.worker_ready.connect
def note_ready(sender, **_):
    Path(f"ready-{sender.hostname}").touch()
"""


class Application:
    """Its queue has a new name, so applications can share a broker, though not at the same time."""

    def __init__(self, url, folder, python=sys.executable):
        self.url, self.folder, self._python = url, folder, python
        self.queue = f"emails-{uuid.uuid4().hex[:6]}"
        self.settings = {"task_default_queue": self.queue}
        self.variables = {}
        self._processes = []
        (folder / "shop.py").write_text(APPLICATION)

    def start_worker(self, *options, name="one", **settings):

        self.settings |= settings
        ready = self.folder / f"ready-{name}@test"
        ready.unlink(missing_ok=True)
        environment = self._make_environment()
        argv = [self._python, "-m", "celery", "-A", "shop", "worker", "-n", f"{name}@test", "-c", "1", "-l", "info"]
        with (self.folder / f"{name}.log").open("ab") as log:
            start = Fork if self._python == sys.executable else subprocess.Popen
            worker = start(
                [*argv, "--without-mingle", *options], cwd=self.folder, env=environment, stdout=log, stderr=log
            )
        self._processes.append(worker)
        wait_until(lambda: ready.exists() or worker.poll() is not None, 30)
        assert ready.exists(), (self.folder / f"{name}.log").read_text()
        return worker

    def run_script(self, *argv):
        subprocess.run([self._python, *argv], cwd=self.folder, env=self._make_environment(), check=True)

    def _make_environment(self):
        own = {"BROKER_URL": self.url, "SETTINGS": json.dumps(self.settings), "C_FORCE_ROOT": "1"}
        return os.environ | own | self.variables

    def measure(self, queue=None):
        """Return the length of a queue, by default the application's."""
        queue = queue or self.queue
        if self.url.startswith("redis"):
            return redis.Redis.from_url(self.url).llen(queue)
        with connect(BrokerAddress(self.url)) as connection:
            return read_queue_state(connection, queue).messages

    def connect(self):
        client = Celery(broker=self.url, set_as_current=False)
        client.conf.update(self.settings)
        return client

    def send(self, *durations, **options):
        with self.connect() as client:
            for seconds in durations:
                client.send_task("shop.work", [seconds], **options)

    def command(self, name, worker):
        with self.connect() as client:
            client.control.broadcast(name, destination=[f"{worker}@test"])

    def wait_until_not_polling(self, others=0):
        """Wait until the last BRPOP of a worker has timed out."""
        with redis.Redis.from_url(self.url) as client:
            wait_until(lambda: all(self._count_polling(client) <= others for _sample in range(20)), 10)

    def _count_polling(self, client):
        return sum("b" in entry["flags"] for entry in client.client_list())

    def count_started(self):
        return len(path.read_text()) if (path := self.folder / "started").exists() else 0

    def release(self):
        """End the running tasks, and make later ones instant."""
        (self.folder / "release").touch()

    def kill(self, worker):
        with suppress(psutil.Error):
            for process in [psutil.Process(worker.pid), *psutil.Process(worker.pid).children(recursive=True)]:
                with suppress(psutil.Error):
                    process.send_signal(signal.SIGKILL)
        worker.wait()

    def close(self):
        for worker in self._processes:
            if worker.poll() is None:
                self.kill(worker)


class Watch:
    """Checks a queue target as the receptor does, and records every cause."""

    def __init__(self, application, store, **keys):
        table = {"name": application.queue, "broker": application.url, "queue": application.queue}
        self.target = target_table.build({**table, "interval": "500ms", "timeout": "20s", **keys}, os.getenv, 2.0)
        self._store, self.codes = store, []
        self.restart()

    def restart(self):
        self.probe = build_probe(self.target, self.target.probe, self._store)
        queue = self.target.probe
        self.surveyor = get_surveyor(BrokerAddress(queue.target, queue.options, queue.tls))

    def check(self):
        failure = self.probe.call("an id")
        self.codes.append(failure.cause.code if failure else None)
        self.reading = self.probe.make_reading(0.0)
        return failure.cause if failure else None

    def check_for(self, seconds):
        """Return the codes of all the checks of a period."""
        first, deadline = len(self.codes), time.monotonic() + seconds
        wait_until(lambda: (self.check(), time.monotonic() > deadline)[1], seconds + 10, step=0.3)
        return set(self.codes[first:])

    def await_cause(self):
        """Return the first cause that appears."""
        return wait_until(self.check, 30, step=0.3)

    def await_decision(self):
        """Wait until the queue has been served again: by running a probe, or without one for a known reason."""
        earlier = self.probe._state.served

        def is_decided():
            self.check()
            state = self.probe._state
            return state.served > earlier and (self.reading.obstacle or not state.since)

        wait_until(is_decided, 30, step=0.3)

    def await_health(self, workers=0):
        """Wait until a probe is executed within a check, and this many workers have answered a survey."""
        started = time.monotonic()

        def is_healthy():
            is_served = self.check() is None and not self.probe._state.since
            known = [
                worker for survey in self.surveyor.latest[-1:] if survey.started > started for worker in survey.workers
            ]
            return is_served and (not workers or (len(known) == workers and self.check() is None))

        wait_until(is_healthy, 30, step=0.3)
