"""Run a scenario's project on a real broker, inject its fault, and read what became of each request."""

import os
import shlex
import signal
import subprocess
import time
from collections import Counter
from contextlib import suppress
from typing import NamedTuple

import kombu
import psutil
import redis

from celery_proof.tests.support.delivery.application import APP, KINDS, write_project
from celery_proof.tests.support.delivery.scenarios import ACCEPTABLE_HOLD, LONG
from comun.installation import ROOT
from experimento.journal.worker_records import read_workers
from experimento.supervision.broker import find_binary
from tests.support.packaging import user_environment
from tests.support.waiting import free_port, wait_until

_QUIET = 2.5  # seconds without a row or a message after which a run is over
_MAX_STARTS = 5  # of one request: it is in a loop


class RedisBroker:
    """A server of the scenario's own, with a configuration file."""

    def __init__(self, folder, scenario):
        port, self._file = free_port(), folder / "redis.conf"
        self.url, self.client = f"redis://127.0.0.1:{port}/0", redis.Redis("127.0.0.1", port, retry=None)
        self._prefix = scenario["global_keyprefix"]
        lines = [f"{name} {scenario[name]}" for name in ("appendonly", "maxmemory-policy")]
        lines += [f"port {port}", "bind 127.0.0.1", f"dir {folder}", 'save ""', "maxmemory 8mb"]
        self._file.write_text("\n".join(lines))
        self.start()

    def start(self):
        self._process = subprocess.Popen([find_binary(), self._file], stdout=subprocess.DEVNULL)
        wait_until(self._answers, 10)

    def _answers(self):
        with suppress(redis.RedisError):
            return self.client.ping()
        return False

    def freeze(self):
        self._process.send_signal(signal.SIGSTOP)

    def kill(self):
        self._process.kill()
        self._process.wait()

    close = kill

    def configure(self, text):
        for line in text.splitlines():
            self.client.execute_command(*line.split())
        wait_until(
            lambda: not any(self.client.info()[f"aof_rewrite_{state}"] for state in ("in_progress", "scheduled")), 10
        )

    def clear(self):
        self.client.flushall()

    def fill_memory(self):
        """Use the server as a cache, until its memory has been full for a while."""
        time.sleep(1.1)  # the resolution of its LRU clock
        with suppress(redis.ResponseError):
            for number in range(600):
                self.client.set(f"cache:{number}", "x" * 50_000)
        self.client.delete(*self.client.keys("cache:*"))

    def count_messages(self):
        queues = [key for key in self.client.keys(f"{self._prefix}celery*") if self.client.type(key) == b"list"]
        return sum(map(self.client.llen, queues)) + self.client.hlen(f"{self._prefix}unacked")


class RabbitBroker:
    """A `tests.support.rabbitmq.RabbitMQ` that serves one scenario at a time."""

    def __init__(self, server, scenario):
        self._server, self.url = server, server.url
        self.start, self.kill, self.freeze = server.start, server.kill, server.freeze
        self.configure(f"consumer_timeout = {(scenario['timeout'] or 1_800) * 1_000}")

    def configure(self, text):
        self._server.configure(text)

    def clear(self):
        with kombu.Connection(self.url) as connection:
            connection.default_channel.queue_delete("celery")

    def count_messages(self):
        """Count the waiting messages; AMQP does not show those that a worker holds."""
        with kombu.Connection(self.url) as connection:
            return connection.default_channel.queue_declare("celery", passive=True).message_count

    def close(self):
        pass


class Outcome(NamedTuple):
    """The application's own rows about the accepted requests of one run."""

    accepted: list[str]
    starts: Counter
    done: Counter
    interrupted: set[str]  # those that had started when the fault was over, or were in a broker that died
    is_stuck: bool  # the broker still has messages


class Deployment:
    """The project, its broker and its processes."""

    def __init__(self, folder, scenario, python, broker):
        self.folder, self.scenario, self.broker, self._python = folder, scenario, broker, python
        self.kind, self.commands = KINDS[scenario["kind"]], []  # those of any additional workers
        self._processes, self._runs, self._fault_time = [], 0, 0.0
        write_project(folder, scenario, broker.url)
        (folder / "shared").mkdir()
        (folder / "shared" / "celery_accounting").symlink_to(ROOT / "celery_accounting")
        app = [f'broker = "{broker.url}"', 'journals = "journal"', f'prefix = "{scenario.get("global_keyprefix", "")}"']
        app += [f'longest = "{self.kind.run}s"'] * scenario["declares_longest"]
        app += [f'consumer_timeout = "{scenario["timeout"]}s"'] * bool(scenario["timeout"])
        self.file = folder / "experiment.toml"
        self.file.write_text(
            f'name = "shop"\n[put]\ntask = "work"\n[require]\ndeadline = "{ACCEPTABLE_HOLD}s"\n[app]\n' + "\n".join(app)
        )

    def start(self):
        """Start the workers on an empty broker, with a new file of rows."""
        self.stop()
        self.broker.clear()
        self._runs += 1
        self._rows = self.folder / f"rows-{self._runs}"
        self._rows.touch()
        self._publisher = self._spawn("-m", "shop.publisher", stdin=subprocess.PIPE, stdout=subprocess.PIPE)
        for command in self.commands:
            self._start_worker(shlex.split(command))
        self._start_own_worker()

    def stop(self):
        for process in self._processes:
            self._kill(process)
        self._processes = []

    def run(self, patience):
        """Publish, inject the fault, and wait until all is over or nothing has happened for `patience` seconds."""
        fault, requests = self.scenario["fault"], [f"r{number}" for number in range(self.kind.requests)]
        if fault == "fill_memory":
            self._stop_worker()
        accepted = [request for request in requests if self._publish(request)]
        if fault == "fill_memory":
            self.broker.fill_memory()
            self._start_own_worker()
        elif fault != "none":
            accepted += self._inject(fault)
        interrupted = {row[0] for row in self._read_rows() if float(row[2]) <= self._fault_time}
        if fault == "kill_broker":  # a worker still starts what it had reserved, and cannot acknowledge it
            interrupted |= set(requests)
        self._wait_for_end(accepted, patience)
        starts, done = (self._count_rows(step) for step in ("start", "done"))
        return Outcome(accepted, starts, done, interrupted, self.broker.count_messages() > 0)

    def _inject(self, fault):
        """Inject a fault while a task runs, or while the worker holds it for later. Return any further requests."""
        accepted = []
        if self.kind.countdown and fault != "kill_child":
            time.sleep(1)
        else:
            attempts = self.kind.attempts if fault == "kill_child" else 1
            wait_until(lambda: self._count_most_starts() >= attempts or self._worker.poll() is not None, 20)
            time.sleep(0.2)
        if fault == "kill_child":
            children = {child.pid for child in self._list_children()}
            for pid in [int(row[3]) for row in self._read_rows() if row[1] == "start" and int(row[3]) in children][-1:]:
                os.kill(pid, signal.SIGKILL)
        elif fault == "kill_broker":
            self.broker.freeze()
            self._send("unconfirmed")
            time.sleep(0.3)
            self.broker.kill()
            time.sleep(3)  # longer than one attempt to reconnect
            self.broker.start()
        elif fault == "kill_worker":
            self._kill(self._worker)
        else:
            self._stop_worker()
        self._fault_time = time.time()
        if fault == "kill_broker":
            accepted += ["unconfirmed"] * self._is_accepted()
            accepted += ["later"] * self._publish("later")
        elif fault != "kill_child":
            self._start_own_worker()
        return accepted

    def _wait_for_end(self, accepted, patience):
        rows, changed_at, busy_at = [], time.monotonic(), time.monotonic()
        while time.monotonic() - changed_at < patience and self._count_most_starts() < _MAX_STARTS:
            if (new_rows := self._read_rows()) != rows:
                rows, changed_at = new_rows, time.monotonic()
            if self.broker.count_messages():
                busy_at = time.monotonic()
            starts, done = self._count_rows("start"), self._count_rows("done")
            is_finished = all(done[name] and starts[name] < done[name] + self.kind.attempts for name in accepted)
            can_see_all = self.scenario.get("ack_emulation")  # otherwise a worker may hold a message unseen
            quiet = _QUIET if is_finished else _QUIET + 2 * LONG if can_see_all else patience
            if time.monotonic() - max(changed_at, busy_at) >= quiet:
                return
            time.sleep(0.4)

    def _read_rows(self):
        return [line.split() for line in self._rows.read_text().splitlines()]

    def _count_rows(self, step):
        return Counter(row[0] for row in self._read_rows() if row[1] == step)

    def _count_most_starts(self):
        return max(self._count_rows("start").values(), default=0)

    def _list_children(self):
        return psutil.Process(self._worker.pid).children() if self._worker.poll() is None else []

    def _publish(self, request):
        self._send(request)
        return self._is_accepted()

    def _send(self, request):
        self._publisher.stdin.write(f"{request}\n")
        self._publisher.stdin.flush()

    def _is_accepted(self):
        return self._publisher.stdout.readline().strip() == "accepted"

    def _start_own_worker(self):
        words = ["celery", "-A", APP, "worker", "-l", "info", "-c", "2", "-P", self.scenario["pool"]]
        self._worker = self._start_worker([*words, "--without-mingle", "--without-gossip"])

    def _start_worker(self, words):
        process = self._spawn("-m", *words)

        def is_ready():
            if any(worker.pid == process.pid for worker in read_workers([self.folder / "journal"])):
                return True
            assert process.poll() is None, (self.folder / "log").read_text()[-500:]
            return False

        wait_until(is_ready, 30, step=0.2)
        return process

    def _stop_worker(self):
        self._worker.terminate()
        with suppress(subprocess.TimeoutExpired):
            self._worker.wait(60)
        self._kill(self._worker)

    def _spawn(self, *words, **streams):
        paths = {
            "CELERY_ACCOUNTING_DIR": self.folder / "journal",
            "ROWS": self._rows,
            "PYTHONPATH": self.folder / "shared",
        }
        with (self.folder / "log").open("a") as log:
            process = subprocess.Popen(
                [self._python, *words], cwd=self.folder, env=user_environment(**paths), text=True,
                start_new_session=True, stderr=log, **{"stdout": log} | streams,
            )  # fmt: skip
        self._processes.append(process)
        return process

    def _kill(self, process):
        if process in self._processes:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.communicate()
            self._processes = [other for other in self._processes if other is not process]
