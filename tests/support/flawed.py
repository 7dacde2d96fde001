"""Run `flawed_app` on a Redis of its own: start and kill workers, publish tasks, and take the account."""

import json
import os
import signal
import subprocess
import sys
from collections import Counter
from contextlib import contextmanager, suppress

import redis

from experimento.account.collect import AccountQuery, take_account
from experimento.journal.reader import Journals
from experimento.journal.worker_records import read_workers
from experimento.supervision.broker import find_binary
from tests.support import accounted, forks
from tests.support.waiting import free_port, is_gone, wait_until

APP = "tests.support.flawed_app"


class Flawed:
    """One deployment of the application. `config` holds the Celery settings of the processes started from now on."""

    def __init__(self, folder, config, broker="", *, forked=False):
        self.folder, self.config, self.journal = folder, config, folder / "journal"
        self._port, self._redis, self._workers = free_port(), None, []
        self._killed, self._start = set(), forks.Fork if forked else subprocess.Popen
        self.url = broker or f"redis://127.0.0.1:{self._port}/0"
        self.backend = "" if broker else self.url
        self.client = redis.Redis("127.0.0.1", self._port)

    def start_redis(self, *options):
        """Start Redis without persistence, unless `options` enable it."""
        argv = [find_binary(), "--port", str(self._port), "--bind", "127.0.0.1", "--dir", self.folder, "--save", ""]
        self._redis = subprocess.Popen([*argv, *options], stdout=subprocess.DEVNULL)
        wait_until(self._answers, timeout=10)

    def kill_redis(self):
        if self._redis:
            self._redis.kill()
            self._redis.wait()

    def environment(self, **variables):
        own = {"BROKER": self.url, "BACKEND": self.backend, "FOLDER": str(self.folder)}
        own["BROKER_URL"] = self.url  # the `celery` command prefers it to the application's setting
        return accounted.environment(self.folder, CONFIG=json.dumps(self.config), **own, **variables)

    def start_worker(self, *options, **variables):
        """Start a prefork worker in its own process group, and wait until it has recorded its settings."""
        name = f"w{len(self._workers) + 1}"
        argv = [sys.executable, "-m", "celery", "-A", APP, "worker", "-l", "info", "-c", "2", "-n", f"{name}@test"]
        with (self.folder / f"{name}.log").open("wb") as log:
            process = self._start(
                [*argv, "--without-mingle", "--without-gossip", *options],
                env=self.environment(**variables),
                cwd=self.folder,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        self._workers.append(process)
        wait_until(lambda: any(worker.pid == process.pid for worker in read_workers([self.journal])), 30, step=0.1)
        return process

    def kill(self, worker):
        """Kill a worker and its children, and wait until they are gone."""
        with suppress(ProcessLookupError):
            os.killpg(worker.pid, signal.SIGKILL)
        worker.wait()
        self._killed.add(worker)

    def stop(self, worker):
        """Shut a worker down gracefully."""
        worker.terminate()
        worker.wait(150)

    def wait_until_acknowledged(self):
        wait_until(lambda: not self.client.hlen("unacked"), 10)

    def age_deliveries(self, seconds):
        """Backdate the unacknowledged messages, instead of waiting for a visibility timeout."""
        for tag in self.client.zrange("unacked_index", 0, -1):
            self.client.zincrby("unacked_index", -seconds, tag)

    def kill_child(self):
        """Kill the pool child that started a task last."""
        pid = int(self.events("started")[-1].process.partition(".")[0])
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda: is_gone(pid), 10)

    def publish(self, expression):
        """Evaluate an expression such as `work.delay()` in a publisher, and return the ids of its results."""
        code = f"from celery import chord\nfrom {APP} import *\nsent = {expression}\n"
        code += "[result.id for result in (sent if isinstance(sent, list) else [sent])]"
        return accounted.produce(code, self.environment(), self.folder)

    def open_gate(self, name="gate"):
        (self.folder / name).touch()

    def events(self, kind):
        return [event for event in accounted.events(self.journal) if event.kind == kind]

    def wait_for(self, kind, times=1):
        """Wait until the journal has so many events of a kind."""
        wait_until(lambda: len(self.events(kind)) >= times, 30, step=0.05)

    def effects(self):
        path = self.folder / "effects"
        return Counter(path.read_text().split() if path.exists() else ())

    def account(self, accepted=None):
        """Return one snapshot of the account, without a witness."""
        return take_account(Journals((self.journal,)), AccountQuery(self.url, accepted=accepted))

    def close(self):
        for worker in self._workers:
            if worker.returncode != 0 and worker not in self._killed:  # a dead worker's children may remain
                self.kill(worker)
        self.client.close()
        self.kill_redis()

    def _answers(self):
        with suppress(redis.RedisError):
            return self.client.ping()
        return False


@contextmanager
def flawed(folder, broker="", redis_options=(), *, forked=False, **config):
    """Yield a deployment with these Celery settings. Without `broker`, a Redis is started.

    `forked` workers start faster, but cannot be found by their command line.
    """
    folder.mkdir(exist_ok=True)
    deployment = Flawed(folder, config, broker, forked=forked)
    try:
        if not broker:
            deployment.start_redis(*redis_options)
        yield deployment
    finally:
        deployment.close()
