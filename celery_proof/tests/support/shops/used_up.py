"""Draw an application whose request works only once: its task imports an upload, and then removes it."""

import json
import random
import sqlite3
import subprocess
import sys
from contextlib import closing
from typing import NamedTuple

from tests.support import forks
from tests.support.waiting import wait_until

# How the task finds its upload, how it removes it, and how a client adds one.
ADD_FILE = "Path(name).write_text('a')"
STORES = {
    "exists": ("os.path.exists(name)", "os.remove(name)", ADD_FILE),
    "pathlib": ("Path(name).is_file()", "Path(name).unlink()", ADD_FILE),
    "open": ("can_open(name)", "os.remove(name)", ADD_FILE),
    "glob": ("glob.glob(name + '*')", "os.remove(name)", ADD_FILE),
    "row": (
        "execute('SELECT 1 FROM uploads WHERE name = ?', name)",
        "execute('DELETE FROM uploads WHERE name = ?', name)",
        "execute('INSERT INTO uploads VALUES (?)', name)",
    ),
    "key": ("store.get(name)", "store.delete(name)", "store.set(name, 1)"),
}
# Guards that fail if an earlier request has taken the upload.
GUARDS = {
    "unique": ("can_insert(name)", "pass", "pass"),
    "ignore": ("execute('INSERT OR IGNORE INTO taken VALUES (?) RETURNING 1', name)", "pass", "pass"),
    "set_nx": ("store.set(name, 1, nx=True)", "pass", "pass"),
}
# What the task does in every run, whether or not it finds its upload.
TRACES = {
    "audit_row": "execute('INSERT INTO audit_events SELECT ? EXCEPT SELECT * FROM audit_events', request)",
    "stamp_row": "execute('UPDATE workers SET seen = ?', time.time())",
    "stamp_key": "store.set('alive', time.time())",
    "stamp_file": "Path('heartbeat').write_text(str(time.time()))",
    "progress": "store.set('progress:' + request, 100)",
    "row_lock": "lock_and_unlock()",
    "scratch_file": "Path('scratch').write_text('a'); os.remove('scratch')",
    "ignored": "execute('INSERT INTO visits VALUES (?)', request)",
}
# Traces that look like work, and get a note because they come before the task's first lookup.
UNNAMED_TRACES = {
    "sql marks": "execute('INSERT OR IGNORE INTO marks VALUES (?)', request)",
    "sql workers": "execute('UPDATE workers SET seen = seen + 1')",
    "redis INCRBY runs": "store.incr('runs')",
    "file latest": "Path('latest').write_text(request)",
}
SOURCE = """
import glob, logging, os, sqlite3, sys, time
from contextlib import closing, nullcontext
from pathlib import Path

import redis
from celery import Celery

app = Celery("uploads", broker=os.environ["BROKER"], backend={backend})
app.conf.update(
    task_acks_late=True, task_reject_on_worker_lost=True, broker_transport_options={{"visibility_timeout": 600}}
)
store = redis.Redis.from_url(os.environ["BROKER"])


def execute(statement, *values):
    with closing(sqlite3.connect("app.db", timeout=30)) as database, database:
        return database.execute(statement, values).fetchall()


def can_open(name):
    try:
        open(name).close()
    except OSError:
        return False
    return True


def lock_and_unlock():
    with closing(sqlite3.connect("app.db", timeout=30)) as database, database:
        database.execute("UPDATE workers SET busy = 1")
        database.execute("UPDATE workers SET busy = 0")


def can_insert(name):
    try:
        execute("INSERT INTO taken VALUES (?)", name)
    except sqlite3.IntegrityError:
        return False
    return True


@app.task
def import_rows(request, name):
    with {lock}:
        {trace}
        if not {find}:
            return "no such upload"
        execute("INSERT INTO imported VALUES (?)", name)
        {remove}


@app.task
def look_elsewhere(request, name):
    return execute("SELECT 1 FROM uploads WHERE name = 'other'")


@app.task
def beat(request, name):
    store.set("heartbeat", time.time())


@app.task
def log_request(request, name):
    execute("INSERT OR IGNORE INTO audit_events VALUES (?)", request)


@app.task
def import_and_count(request, name):
    execute("INSERT OR IGNORE INTO marks VALUES (?)", request)
    return execute("SELECT count(*) FROM marks")


@app.task
def add_up(request, name):
    import fractions
    logging.getLogger(__name__).warning("adding", stack_info=True)
    return float(fractions.Fraction(len(name), 3))


if __name__ == "__main__":
    execute("CREATE TABLE IF NOT EXISTS uploads (name)")
    execute("CREATE TABLE IF NOT EXISTS imported (name)")
    execute("CREATE TABLE IF NOT EXISTS marks (request PRIMARY KEY)")
    for table in ("taken (name PRIMARY KEY)", "audit_events (request)", "visits (request)", "workers (seen, busy)"):
        execute("CREATE TABLE IF NOT EXISTS " + table)
    execute("INSERT INTO workers SELECT 0, 0 WHERE NOT EXISTS (SELECT 1 FROM workers)")
    name = "upload-" + sys.argv[1]
    {add}
    print(name)
"""
EXPERIMENT = """
name = "uploads"
[app]
broker = "{broker}"
journals = "journal"
{ignored}
[put]
task = "uploads.{task}"
{put}
[require]
deadline = "5s"
[[process]]
name = "worker"
pid_file = "worker.pid"
start = {start}
"""


class Draw(NamedTuple):
    store: str
    has_backend: bool
    has_lock: bool
    is_periodic: bool
    trace: str = ""


def draw_application(seed):
    """Any twelve seeds in a row have each store with and without a result backend."""
    chooser = random.Random(seed)
    has_backend = seed % 2 == 0
    is_periodic = has_backend and chooser.random() < 0.4  # without a witness, an idle tick ends the proof at once
    return Draw(list(STORES)[seed // 2 % len(STORES)], has_backend, chooser.random() < 0.4, is_periodic)


def draw_traced_application(seed, traces=TRACES):
    """Consecutive seeds go through the traces."""
    chooser = random.Random(seed)
    trace = list(traces)[seed % len(traces)]
    store = chooser.choice([*STORES, *GUARDS])
    has_backend = chooser.random() < 0.5
    return Draw(store, has_backend, chooser.random() < 0.3, has_backend and chooser.random() < 0.5, trace)


class Uploads:
    """A drawn application, deployed in the folder of a `CrashedApp`."""

    def __init__(self, app, draw):
        self.app = app
        self.draw = draw
        worker = "-m celery -A uploads worker -c 2 --without-mingle --without-gossip >>log 2>&1"
        self._start = (
            "export CELERY_LOADER=celery_accounting.loader:Loader CELERY_ACCOUNTING_PAUSES=1; "
            + forks.make_start(worker, "worker.pid")
        )
        if not app.is_replay:
            self._deploy()

    def _deploy(self):
        find, remove, add = (STORES | GUARDS)[self.draw.store]
        source = SOURCE.format(
            backend="os.environ['BROKER']" if self.draw.has_backend else None,
            lock="store.lock('lock-' + request, timeout=2)" if self.draw.has_lock else "nullcontext()",
            trace=(TRACES | UNNAMED_TRACES).get(self.draw.trace, "pass"),
            find=find,
            remove=remove,
            add=add,
        )
        (self.app.folder / "uploads.py").write_text(source)
        self.app.start_redis("--appendonly", "yes", "--appendfsync", "always")
        self._run_python("uploads.py", "first")
        self._run_python("-c", "import uploads; uploads.import_rows('init', 'upload-first')")
        self.app.run(self._start)
        wait_until(self.app.list_workers, 60, step=0.1)

    def _run_python(self, *words):
        subprocess.run([sys.executable, *words], cwd=self.app.folder, env=self.app.environment, check=True)

    def prove(self, *options, task="import_rows", is_prepared=False):
        """Return the exit code, the terminal's text on one line, and the diagnosis."""
        put = f'args = ["{{id}}", "{"{prepared}" if is_prepared else "upload-first"}"]\n'
        if is_prepared:
            put += f"prepare = {json.dumps(sys.executable + ' uploads.py {id}')}\n"
        if self.draw.is_periodic:
            put += 'every = "1m"\n'
        ignored = 'ignore_effects = ["sql visits"]' if self.draw.trace == "ignored" else ""
        start = json.dumps(self._start)
        text = EXPERIMENT.format(broker=self.app.broker, task=task, put=put, start=start, ignored=ignored)
        if self.draw.has_backend:
            text += f'[[witness]]\nresult_backend = "{self.app.broker}"\n'
        (self.app.folder / "experiment.toml").write_text(text)
        done, report = self.app.diagnose("--prove", *options, language="en")
        return done.returncode, " ".join((done.stdout + done.stderr).split()), report

    def list_imports(self):
        """Return the upload of each imported row."""
        with closing(sqlite3.connect(self.app.folder / "app.db")) as database:
            return [name for (name,) in database.execute("SELECT name FROM imported")]
