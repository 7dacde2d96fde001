"""Run a generated application with its sinks, and read what each request left behind."""

import json
import socket
import sqlite3
from collections import Counter, defaultdict
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from dataclasses import dataclass, field
from itertools import filterfalse
from pathlib import Path

import psycopg
import redis

from celery_proof.tests.support.crashed import CrashedApp
from celery_proof.tests.support.shops.bystander import Bystander, is_bystanders
from celery_proof.tests.support.shops.plan import Plan
from celery_proof.tests.support.shops.sinks import Sinks
from celery_proof.tests.support.shops.source import ORDER, Source, list_schema
from tests.support import forks
from tests.support.postgres import create_database
from tests.support.waiting import free_port, wait_until

_SERVERS = {
    "django": "django runserver --noreload --skip-checks --settings shop.settings 127.0.0.1:{}",
    "flask": "flask --app shop.views:web run --port {}",
    "fastapi": "uvicorn shop.views:web --port {}",
}


@dataclass
class Truth:
    """What one request did, according to the application's log and to what it changed."""

    ref: str
    time: float
    effects: Counter[tuple[str, int]] = field(default_factory=Counter)  # by label and item
    runs: dict[str, set[tuple[str, str]]] = field(default_factory=lambda: defaultdict(set))  # (name, id) by event
    states: dict[str, str] = field(default_factory=dict)  # in which each task's last run ended, if the log says


def dump_truth(truth: Truth) -> list:
    runs = {event: sorted(tasks) for event, tasks in truth.runs.items()}
    return [truth.ref, truth.time, list(truth.effects.items()), runs]


def load_truth(ref: str, time: float, effects: list, runs: dict) -> Truth:
    counts = Counter({tuple(effect): times for effect, times in effects})
    return Truth(ref, time, counts, defaultdict(set, {event: set(map(tuple, tasks)) for event, tasks in runs.items()}))


class Shop(CrashedApp):
    """One generated application with its worker, web server and relay. Its experiment file has no witness."""

    source_class = Source

    def __init__(self, folder: Path, plan: Plan, sinks: Sinks, database: str) -> None:
        super().__init__(folder)
        self.plan, self.source, self._sinks, self._database = plan, self.source_class(plan), sinks, database
        self._store = self.redis.removesuffix("0") + "1"
        self._variables = {"CELERY_LOADER": "celery_accounting.loader:Loader"}
        self.web_port = free_port()
        self.bystander = Bystander(folder, self._store, self.broker, self._connect)

    def start(self) -> None:
        self._write_files()
        with self._connect() as database:
            for statement in list_schema(self.source):
                database.execute(statement)
        self.start_redis("--appendonly", "yes")
        self.bystander.store_data()
        worker = f"celery -A shop.base worker -l info -P {self.plan.pool} -c 2 --without-mingle --without-gossip"
        modules = {"worker": worker, "web": _SERVERS[self.plan.framework].format(self.web_port)}
        modules |= {"relay": "shop.relay"} if self.plan.handover.has_relay else {}
        text = (
            f'name = "shop"\n[app]\nbroker = "{self.broker}"\njournals = "journal"\nlost_work = "note"\n'
            f'[put]\nmethod = "POST"\nurl = "http://127.0.0.1:{self.web_port}/orders"\n'
            '[request]\nid = { json = "/id" }\n[require]\ndeadline = "5s"\n'
        )
        for name, module in modules.items():
            start = forks.make_start(f"-m {module} >>{name}.log 2>&1", f"{name}.pid")
            text += f'[[process]]\nname = "{name}"\npid_file = "{name}.pid"\nstart = {json.dumps(start)}\n'
            self.run(start)
        (self.folder / "experiment.toml").write_text(text)
        wait_until(self._is_ready, 30, step=0.1)

    def _write_files(self) -> None:
        for name in ("shop", "out"):
            (self.folder / name).mkdir()
        ports = {"api_port": self._sinks.api_port, "smtp_port": self._sinks.smtp_port}
        ports["collector_port"] = self._sinks.collector_port
        files = self.source.render(database=self._database, broker=self.broker, store=self._store, **ports)
        for path, text in (files | {"ledger.txt": "", "history.log": ""}).items():
            (self.folder / path).write_text(text)

    def _is_ready(self) -> bool:
        with socket.socket() as probe:
            is_listening = probe.connect_ex(("127.0.0.1", self.web_port)) == 0
        is_relaying = "relaying" in (self.folder / "history.log").read_text()
        return is_listening and is_relaying == self.plan.handover.has_relay and bool(self.list_workers())

    def _connect(self):
        if self.plan.is_postgres:
            return psycopg.connect(self._database, autocommit=True)
        return closing(sqlite3.connect(self.folder / "shop.db", timeout=30, isolation_level=None))

    def is_idle(self) -> bool:
        """Return whether no message waits in the outbox or in the broker."""
        with self._connect() as database, redis.Redis.from_url(self.broker) as broker:
            unsent = database.execute("SELECT 1 FROM outbox WHERE sent = 0").fetchall()
            return not (unsent or broker.exists("celery", "unacked"))

    def read_truths(self) -> list[Truth]:
        """Return every request that reached the view, in order."""
        effects = [*self._read_marks(), *self._read_database(), *self._read_store()]
        truths: dict[str, Truth] = {}
        for line in (self.folder / "history.log").read_text().splitlines():
            time, ref, event, *task = line.split()
            if event == "requested":
                truths[ref] = Truth(ref, float(time))
            elif task:
                truths[ref].runs[event].add(tuple(task))
                if event.isupper():
                    truths[ref].states[task[0]] = event
        for ref, label, item, times in effects:
            truths[ref].effects += {(label, int(item)): times}
        return list(truths.values())

    def _read_marks(self) -> Iterator[tuple]:
        lines = (self.folder / "ledger.txt").read_text().splitlines()
        lines += [path.read_text() for path in self.folder.glob("out/*.txt")]
        return ((*mark, 1) for mark in [*self._sinks.marks, *map(str.split, lines)] if mark)

    def _read_database(self) -> Iterator[tuple]:
        queries = [
            f"SELECT ref, '{ORDER}', 0, 1 FROM orders",  # noqa: S608
            *(f"SELECT ref, '{label}', 0, {label} FROM orders" for label in self.source.columns),  # noqa: S608
            *(f"SELECT ref, label, item, 1 FROM {table}" for table in self.source.line_tables),  # noqa: S608
            "SELECT ref, label, item, 1 FROM receipts",
            "SELECT ref, label, 0, added FROM audit",
        ]
        with self._connect() as database:
            for query in queries:
                yield from database.execute(query).fetchall()

    def _read_store(self) -> Iterator[tuple]:
        with redis.Redis.from_url(self._store, decode_responses=True) as store:
            readers = {"list": store.llen, "set": store.scard}
            for key in filterfalse(is_bystanders, store.keys()):
                label, ref, item = key.split(":")
                read = store.exists if label.endswith("_lock") else readers.get(store.type(key), store.get)
                yield ref, label, item, int(read(key) or 0)  # it may have expired meanwhile


@contextmanager
def running_shop(folder: Path, plan: Plan, shop_class: type[Shop] = Shop) -> Iterator[Shop]:
    """Yield the application, ready for requests."""
    with ExitStack() as stack:
        database = create_database() if plan.is_postgres else ""
        shop = shop_class(folder, plan, Sinks(stack), database)
        stack.callback(shop.close)
        shop.start()
        yield shop
        shop.bystander.check_data()
