"""Queue targets: what a probe costs the application's worker, and the punctuality of many queues' checks."""

import time
from collections.abc import Callable
from contextlib import closing
from dataclasses import dataclass

import psutil
import redis
from celery import Celery

from benchmarks.contestants import suite
from benchmarks.meter import Meter
from benchmarks.scenarios import Say
from benchmarks.stand import Stand
from benchmarks.targets import PUNCTUAL, Arrivals, compute_phases, delays
from comun.brokers.address import BrokerAddress
from comun.brokers.connection import connect
from observatorio.probes.queue_task import RedisProbeTask
from tests.support.targets_file import read_targets

TASKS = 1_000  # of each kind, in each round
_APPLICATION = """
import os, time
from celery import Celery, signals

app = Celery("shop", broker=os.environ["CELERY_BROKER_URL"])

@app.task(name="empty")
def empty():
    pass

@signals.task_postrun.connect
def note(task, **_):
    with open("executed", "a") as file:
        file.write(f"{task.request.delivery_info['routing_key']} {time.monotonic()}\\n")
"""


@dataclass(frozen=True)
class WatchedQueues:
    """The results of one run."""

    queues: int
    empty_task_us: float  # CPU of the worker and its pool process
    probe_us: float
    scheduled: int  # checks that were due while measuring
    punctual: float  # the share of those whose probe the worker executed within PUNCTUAL
    cores: float  # of the suite
    peak_memory: float  # MB of the suite


def measure(count: int, interval: float, rounds: int, say: Say) -> WatchedQueues:
    """Measure the cost in `rounds` rounds, then watch `count` queues of one prefork worker for as many intervals."""
    names = [f"queue-{number}" for number in range(count)]
    with Stand("queues") as stand:
        url = stand.broker()
        (stand.directory / "shop.py").write_text(_APPLICATION)
        options = ("-A", "shop", "worker", "-c", "1", "-Q", ",".join(names))
        stand.python("worker", "celery", *options, env={"CELERY_BROKER_URL": url})
        with closing(redis.Redis.from_url(url)) as client:
            stand.wait_for(lambda: bool(client.exists(f"_kombu.binding.{names[-1]}")), "el trabajador", limit=60)
        say("Midiendo el coste de una sonda…")
        empty, probe = _measure_costs(stand, url, names[0], rounds)
        path = stand.directory / "targets.toml"
        table = '[[target]]\nname = "{0}"\nbroker = "{1}"\nqueue = "{0}"\ninterval = {2}\n'
        path.write_text("".join(table.format(name, url, interval) for name in names))
        (stand.directory / "executed").write_text("")
        running = suite.start(stand, "--targets", str(path))
        stand.wait_for(lambda: len(_read_arrivals(stand)) == count, "alguna cola", limit=120 + interval, pause=0.5)
        say(f"Colas: {count}, midiendo durante {rounds * interval:g} s…")
        start = time.monotonic()
        with Meter(lambda: {"up": running.processes()["up"]}) as meter:
            time.sleep(rounds * interval + PUNCTUAL)
        phases = compute_phases(read_targets(path, lambda _name: None))
        found = delays(phases, _read_arrivals(stand), interval, start, start + rounds * interval)
        cores = sum(meter.cpu_seconds.values()) / (time.monotonic() - start)
    punctual = sum(delay is not None and delay <= PUNCTUAL for delay in found) / max(1, len(found))
    return WatchedQueues(count, empty, probe, len(found), punctual, cores, meter.peak_memory / 1e6)


def _measure_costs(stand: Stand, url: str, queue: str, rounds: int) -> tuple[float, float]:
    """Return the worker's CPU microseconds for an empty task and for a probe, which take turns."""
    worker = psutil.Process(stand.processes()["worker"])
    executed = stand.directory / "executed"

    def read_cpu() -> float:
        return sum(sum(process.cpu_times()[:2]) for process in (worker, *worker.children()))

    spent = [0.0, 0.0]
    with connect(BrokerAddress(url)) as connection, Celery(set_as_current=False) as app:
        probe = RedisProbeTask(queue, "00000000", 1.0)
        senders: tuple[Callable[[], object], ...] = (
            lambda: app.send_task("empty", queue=queue, connection=connection),
            lambda: probe.send(connection),
        )
        for number in range(rounds + 1):  # the first warms up
            for kind, send in enumerate(senders):
                executed.write_text("")
                before = read_cpu()
                for _task in range(TASKS):
                    send()
                stand.wait_for(lambda: executed.read_text().count("\n") == TASKS, "el trabajador", limit=120)
                spent[kind] += (read_cpu() - before) * bool(number)
        probe.take_reply(connection)
    return spent[0] / rounds / TASKS * 1e6, spent[1] / rounds / TASKS * 1e6


def _read_arrivals(stand: Stand) -> Arrivals:
    arrivals: Arrivals = {}
    for line in (stand.directory / "executed").read_text().splitlines():
        name, moment = line.split()
        arrivals.setdefault(name, []).append(float(moment))
    return arrivals
