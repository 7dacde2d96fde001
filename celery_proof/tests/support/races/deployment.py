"""Run generated tasks in one worker, prove each, and count what each job really got."""

import json
import shlex
import shutil
import sys
from collections import Counter
from contextlib import ExitStack, contextmanager

import redis
import sqlalchemy

from celery_proof.diagnosis import history
from celery_proof.diagnosis.stored_proof import read_proof
from celery_proof.tests.support.crashed import CrashedApp
from celery_proof.tests.support.recordings import ProofResult, is_replay, replay_recording, save_recording
from celery_proof.tests.support.shops.sinks import Sinks
from comun.i18n.language import use_language
from tests.support import forks
from tests.support.postgres import create_database, find_programs
from tests.support.waiting import free_port, is_listening, wait_until

DURABLE = ("--appendonly", "yes", "--appendfsync", "always")
_TABLES = (
    "jobs (id TEXT PRIMARY KEY, task TEXT, done BOOLEAN DEFAULT FALSE, points INTEGER DEFAULT 0, "
    "is_busy BOOLEAN DEFAULT FALSE, owner TEXT DEFAULT '', credit INTEGER DEFAULT 0)",
    "notes (id {serial} PRIMARY KEY, job TEXT)",
    "visits (id {serial} PRIMARY KEY, job TEXT)",
    "claims (job TEXT PRIMARY KEY)",
    "totals (job TEXT PRIMARY KEY, n INTEGER)",
    "orders (id TEXT PRIMARY KEY, state TEXT, task_id TEXT, updated_at TIMESTAMP)",
)
_COUNTS = {
    "credit": "SELECT credit FROM jobs WHERE id = :job",
    "insert": "SELECT count(*) FROM notes WHERE job = :job",
    "visit": "SELECT count(*) FROM visits WHERE job = :job",
    "increment": "SELECT points FROM jobs WHERE id = :job",
    "upsert": "SELECT n FROM totals WHERE job = :job",
}
_SQLITE_CLIENT = "import sqlite3, sys; sqlite3.connect('app.db', 30).executescript(sys.argv[1])"
_EXPERIMENT = """
name = "races"
[app]
broker = "{broker}"
journals = "journal"
{app_keys}
[put]
task = "{task}"
in_worker = true
prepare = {prepare}
{trigger}
[[process]]
name = "worker"
pid_file = "worker.pid"
"""
_VIEW_EXPERIMENT = """
name = "races"
[app]
broker = "{broker}"
journals = "journal"
[put]
method = "POST"
url = "http://127.0.0.1:{port}/{view}"
[request]
id = {{ json = "/id" }}
[[process]]
name = "web"
pid_file = "web.pid"
{web_keys}
[[process]]
name = "worker"
pid_file = "worker.pid"
"""
VIEW_TASKS = "\nimport celery_proof.tests.support.races.views\n"  # the source that gives a worker the views' tasks


class Races(CrashedApp):
    def __init__(self, folder, sinks, url):
        super().__init__(folder)
        self._sinks = sinks
        self._kill_keys = ""
        self._web_port = 0
        self._web_command = ""
        self.views_module = "celery_proof.tests.support.races.views"
        urls = {"sqlite": f"sqlite:///{folder}/app.db", "postgresql": url.replace("postgresql", "postgresql+psycopg")}
        self._engines = {
            name: sqlalchemy.create_engine(url, poolclass=sqlalchemy.NullPool) for name, url in urls.items()
        }
        self._clients = {
            "sqlite": [sys.executable, "-S", "-c", _SQLITE_CLIENT],
            "postgresql": [str(find_programs() / "psql"), url, "-c"],  # on Debian's PATH, it is a slow Perl wrapper
        }
        self._variables = {
            "SMTP": str(sinks.smtp_port),
            "API": str(sinks.api_port),
            "POSTGRESQL": urls["postgresql"],
            "CELERY_LOADER": "celery_accounting.loader:Loader",
        }

    def start(self, sources, pool, redis_options):
        for name, engine in self._engines.items():
            with engine.begin() as connection:
                for table in _TABLES:
                    serial = "SERIAL" if name == "postgresql" else "INTEGER"
                    connection.exec_driver_sql(f"CREATE TABLE {table.format(serial=serial)}")
        imports = "import time\nfrom contextlib import suppress\nfrom celery_proof.tests.support.races.app import *\n"
        (self.folder / "generated.py").write_text(imports + "".join(sources))
        self.start_redis(*redis_options, is_named=True)
        worker = f"-m celery -A {__package__}.app worker {pool} --without-mingle --without-gossip >>log 2>&1"
        self.worker_command = f"export CELERY_ACCOUNTING_PAUSES=1; {forks.make_start(worker, 'worker.pid')}"
        self.run(self.worker_command)
        wait_until(lambda: any(worker.queues for worker in self.list_workers()), 60, step=0.1)

    def allow_kills(self, worker_keys=""):
        """Say in the next experiment files how to start the worker, the web server and the broker."""
        self._kill_keys = f"{worker_keys}start = {json.dumps(self.worker_command)}\n{self._broker_table}"

    def overlap(self, case, *options, every="60s"):
        return self.diagnose_case(case, "--overlaps", *options, every=every)

    def diagnose_case(self, case, *options, every="60s", script=None, app_keys='lost_work = "note"'):
        """Write a case's experiment file, and return the exit code of its proof. `script` prepares each request."""
        script = script or f"UPDATE jobs SET task = ''; INSERT INTO jobs (id, task) VALUES ('{{id}}', '{case.name}')"  # noqa: S608
        text = _EXPERIMENT.format(
            broker=self.broker,
            app_keys=app_keys,
            task=case.name,
            prepare=json.dumps(shlex.join([*self._clients[case.database], script])),
            trigger='args = ["{id}"]' if case.trigger == "once" else f'every = "{every}"',
        )
        return self._diagnose_file(text + self._kill_keys, options)

    def diagnose_view(self, view, *options):
        """Return the exit code of the proof of one of `races.views`."""
        if not self._web_port:
            self._web_port = free_port()
            server = f"-m flask --app {self.views_module}:web run --port {self._web_port} >>web.log 2>&1"
            self._web_command = f"export CELERY_ACCOUNTING_PAUSES=1; {forks.make_start(server, 'web.pid')}"
            self.run(self._web_command)
            wait_until(lambda: is_listening(self._web_port), 60)
        web_keys = f"start = {json.dumps(self._web_command)}" if self._kill_keys else ""
        text = _VIEW_EXPERIMENT.format(broker=self.broker, port=self._web_port, view=view, web_keys=web_keys)
        return self._diagnose_file(text + self._kill_keys, options)

    def _diagnose_file(self, text, options):
        (self.folder / "experiment.toml").write_text(text)
        shutil.rmtree(self.folder / "runs", ignore_errors=True)
        code = self.call("diagnose", *options)
        with use_language("en"):
            self.check_replay()
        return code

    def call(self, *words):
        done = forks.run(self.make_command("--lang", "en", *words), cwd=self.folder, env=self.environment, timeout=600)
        self.output = done.stdout + done.stderr
        self.report = self.read_report()
        return done.returncode

    def count_work(self, case, job):
        """Return how often each piece of a job's work was done, if at all."""
        counts = Counter(label for marked_job, label in self._sinks.marks if marked_job == job)
        with self._engines[case.database].connect() as connection:
            for label, query in _COUNTS.items():
                counts[label] = connection.scalar(sqlalchemy.text(query), {"job": job}) or 0
        with redis.Redis.from_url(self.broker) as store:
            counts["push"] = store.llen(f"feed:{job}")
            counts["sum"] = int(store.get(f"sum:{job}") or 0)
        return +counts

    def sum_points(self, case):
        """Return the points of all the jobs that were prepared for a case."""
        query = sqlalchemy.text("SELECT sum(points) FROM jobs WHERE task = :task")
        with self._engines[case.database].connect() as connection:
            return connection.scalar(query, {"task": case.name})

    def read_jobs(self, case):
        """Return what the latest proof's requests really did. A batch's total is under the name of its case."""
        jobs = [case.name, *(row.request for row in self.report.crashes)]
        return {
            "work": {job: self.count_work(case, job) for job in jobs},
            "points": self.sum_points(case),
            "harmed": [row.request for row in self.report.overlap_rows if self.is_harmed(case, row)],
        }

    def read_orders(self):
        """Return the final state and the number of mails of each request that the latest proof overlapped."""
        jobs = [row.request for row in self.report.overlap_rows if row.request]
        return {job: {"state": self.read_state(job), "mails": self._sinks.marks.count([job, "mail"])} for job in jobs}

    def read_state(self, job):
        """Return the state in an order's row, key, hash or file; None if it has none."""
        states = [path.read_text() for path in self.folder.glob(f"{job}.state")]
        for engine in self._engines.values():
            with engine.connect() as connection:
                states += connection.scalars(sqlalchemy.text("SELECT state FROM orders WHERE id = :job"), {"job": job})
        with redis.Redis.from_url(self.broker, decode_responses=True) as store:
            states += [store.get(f"state:{job}"), store.hget(f"order:{job}", "state")]
        return next(filter(None, states), None)

    def is_harmed(self, case, row):
        counts = self.count_work(case, row.request)
        if case.guard == "read_and_write":  # a lock may turn the second run away
            return counts["increment"] != (self.folder / "log").read_text().count(f"turn of {row.request}")
        is_unchecked = case.guard == "none" or (case.guard == "tick_checks" and row.point.rival != "tick")
        in_sequence = 2 if is_unchecked else 1
        return max(counts.values(), default=0) > in_sequence or not all(counts[label] for label in case.work)


def prove_variant(request, kind, case, *options, **keys):
    """Prove a case on the test's fixture `races`, or judge its recording if the test is marked `recorded`."""
    name = f"races/{kind}-{case.name}"
    if is_replay(request):
        return replay_recording(name, request.getfixturevalue("tmp_path"))
    races = request.getfixturevalue("races")
    code = races.diagnose_case(case, *options, **keys)
    return _keep_proof(name, races, code, races.read_jobs(case))


def prove_view(request, view, *options):
    """Prove one of `races.views`, as `prove_variant` does a case."""
    name = f"races/view-{view}"
    if is_replay(request):
        return replay_recording(name, request.getfixturevalue("tmp_path"))
    races = request.getfixturevalue("races")
    code = races.diagnose_view(view, *options)
    return _keep_proof(name, races, code, races.read_orders())


def _keep_proof(name, races, code, truth):
    save_recording(name, races, truth)
    proof = read_proof(history.find_latest_folder(races.folder / "runs"), races.report)
    return ProofResult(code, races.report, proof, " ".join(races.output.split()), truth)


@contextmanager
def deploy_races(folder, sources, pool="-c 2", redis_options=DURABLE):
    with ExitStack() as stack:
        races = Races(folder, Sinks(stack), create_database())
        stack.callback(races.close)
        races.start(sources, pool, redis_options)
        yield races
