"""An application whose set-up is drawn, and a record of what it does with and without a queue target."""

import json
import random
import sys
from contextlib import closing
from dataclasses import asdict, dataclass

import redis
from kombu import Connection

from tests.support.tls import certificate
from tests.support.waiting import wait_until
from tests.support.watched_queue import Application

FOREIGN = 5  # messages of another application, in the queue `celery`

SOURCE = """
import json, os, sys, threading, time
from pathlib import Path
from celery import Celery, Task, signals
from kombu import Queue

shop = json.loads(os.environ["SHOP"])
QUEUE = shop["queue"]

def record(*event):
    if __name__ != "__main__":  # only the worker's: the sender runs beside it
        with open("events", "a") as file:
            print(json.dumps(event), file=file)

class InContext(Task):  # as in Flask's documentation
    def __call__(self, *args, **kwargs):
        return self.run(*args, **kwargs)

class NeedsTenant(Task):
    def __call__(self, *args, **kwargs):
        record("call", self.name)
        return self.run(*args, tenant=kwargs["tenant"])

class ReportsFailure(NeedsTenant):
    def on_failure(self, *_):
        record("failure", self.name)

class Audited(Task):
    def after_return(self, *_):
        record("audit", self.name)

def route_by_task(name, args, kwargs, options, task=None, **_):
    record("route", task.name)

bases = {"plain": Task, "context": InContext, "silent": NeedsTenant, "tenant": ReportsFailure, "audited": Audited}
app = Celery("shop", broker=os.environ["BROKER_URL"], task_cls=bases[shop["base"]])
settings = {
    "task_acks_late": shop["acks_late"],
    "worker_prefetch_multiplier": shop["prefetch"],
    "worker_enable_remote_control": shop["remote_control"],
    "task_track_started": True,
    "broker_connection_retry_on_startup": True,
    "task_routes": {
        "none": None,
        "static": {"shop.*": {"queue": QUEUE}},
        "catch-all": ([("shop.*", {"queue": QUEUE}), ("*", {"queue": "celery"})],),
        "function": (route_by_task,),
    }[shop["router"]],
    "task_annotations": {
        "none": None,
        "own limit": {"shop.work": {"rate_limit": "20/s"}},
        "general limit": {"*": {"rate_limit": "20/s"}},
        "hook": {"*": {"on_success": lambda task, *_: record("success", task.name)}},
    }[shop["annotations"]],
}
if shop["queues"] != "no default":
    settings["task_default_queue"] = QUEUE
if shop["queues"] != "automatic":
    settings["task_queues"] = [Queue(QUEUE, routing_key=QUEUE, queue_arguments=shop["arguments"])]
    settings["task_create_missing_queues"] = shop["create_missing"]
if shop["backend"]:
    settings.update(result_backend="file://" + os.path.abspath("results"), result_accept_content=["json"])
if shop["serializer"] != "json":
    serializer = "auth" if shop["serializer"] == "signed" else "pickle"
    accepted = [serializer, "json"] if shop["serializer"] == "pickle" else [serializer]
    settings.update(task_serializer=serializer, event_serializer=serializer, accept_content=accepted)
if shop["namespace"]:  # as in Django's settings
    app.config_from_object({f"CELERY_{name.upper()}": value for name, value in settings.items()}, namespace="CELERY")
else:
    app.conf.update(settings)
if shop["serializer"] == "signed":
    app.conf.update(security_key="broker.key", security_certificate="broker.crt", security_cert_store="*.crt")
    app.setup_security()

@app.task(name="shop.work")
def work(number, tenant):
    record("work", number, tenant)
    return number * 2

@signals.worker_ready.connect
def note_ready(sender, **_):
    def note_queues():  # those that the worker would consume after a reconnection
        while True:
            Path("queues.new").write_text(json.dumps(sorted(app.amqp.queues.consume_from)))
            os.replace("queues.new", "queues")
            time.sleep(0.05)
    threading.Thread(target=note_queues, daemon=True).start()
    Path(f"ready-{sender.hostname}").touch()

if __name__ == "__main__":
    app.conf.update(task_routes=None, task_create_missing_queues=True)
    for number in map(int, sys.argv[1:]):
        work.apply_async([number], {"tenant": "a"}, queue=QUEUE, task_id=f"order-{number}")
"""

CHOICES = {
    "pool": ("prefork", "threads", "solo"),
    "selects_queue": (False, True),  # -Q
    "queues": ("automatic", "declared", "no default"),
    "create_missing": (True, True, False),
    "router": ("none", "none", "static", "catch-all", "function"),
    "base": ("plain", "plain", "context", "context", "tenant", "audited"),
    "annotations": ("none", "none", "none", "own limit", "general limit", "hook"),
    "serializer": ("json", "json", "json", "pickle", "only pickle", "signed"),
    "remote_control": (True, True, True, False),
    "acks_late": (False, True),
    "prefetch": (4, 1),
    "backend": (False, True),
    "namespace": (False, True),
    "arguments": (None,),
}


@dataclass(frozen=True)
class Shop:
    pool: str = "prefork"
    selects_queue: bool = False
    queues: str = "automatic"
    create_missing: bool = True
    router: str = "none"
    base: str = "plain"
    annotations: str = "none"
    serializer: str = "json"
    remote_control: bool = True
    acks_late: bool = False
    prefetch: int = 4
    backend: bool = False
    namespace: bool = False
    arguments: dict | None = None

    @classmethod
    def draw(cls, seed):
        rng = random.Random(seed)
        return cls(**{name: rng.choice(values) for name, values in CHOICES.items()})


class RunningShop(Application):
    """A shop's worker, beside the waiting messages of another application."""

    def __init__(self, shop, url, folder, python=sys.executable):
        (folder / "results").mkdir(parents=True)
        super().__init__(url, folder, python)
        (folder / "shop.py").write_text(SOURCE)
        (folder / "events").touch()
        if shop.serializer == "signed":
            certificate(folder)
        self.variables = {"SHOP": json.dumps(asdict(shop) | {"queue": self.queue})}
        with Connection(url) as connection, closing(connection.SimpleQueue("celery")) as foreign:
            foreign.clear()
            for _number in range(FOREIGN):
                foreign.put([[], {}, {}], headers={"task": "other.work", "id": "foreign"})
        try:
            self.start_worker("-P", shop.pool, *["-Q", self.queue] * shop.selects_queue)
        except BaseException:
            self.close()
            raise

    def order(self, *numbers):
        self.run_script("shop.py", *map(str, numbers))

    def read_events(self):
        return [json.loads(line) for line in (self.folder / "events").read_text().splitlines()]

    def count_done(self):
        return sum(event[0] == "work" for event in self.read_events())

    def cut_connections(self):
        """Make a Redis worker reconnect, which is when it starts to consume a queue that it has gained."""
        with redis.Redis.from_url(self.url) as client:
            client.client_kill_filter(_type="normal", skipme=True)

    def observe(self):
        """Stop the worker, and return all that the application did."""
        worker, stamp = self._processes[-1], (self.folder / "queues").stat().st_mtime_ns
        wait_until(lambda: (self.folder / "queues").stat().st_mtime_ns != stamp, 10)
        worker.terminate()
        worker.wait(120)
        return {
            "events": self.read_events(),
            "results": sorted(path.name for path in (self.folder / "results").iterdir()),
            "queues": (self.folder / "queues").read_text().replace(self.queue, "own"),
            "foreign": self.measure("celery"),
        }
