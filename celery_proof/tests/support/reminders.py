"""Deploy `reminders_app`, or another module of this folder, with a mail server."""

import shlex
import sys
from contextlib import ExitStack, contextmanager, suppress

import redis

from celery_proof.tests.support.crashed import crashed_app
from celery_proof.tests.support.shops.sinks import Sinks
from tests.support.waiting import wait_until

_ADD_ROW = (
    "import sqlite3; database = sqlite3.connect('app.db', 30, isolation_level=None); "
    "print(database.execute('INSERT INTO reminders DEFAULT VALUES').lastrowid)"
)
PREPARE = shlex.join([sys.executable, "-S", "-c", _ADD_ROW])


@contextmanager
def reminders(folder, pool="prefork", module="celery_proof.tests.support.reminders_app", **variables):
    """Yield a deployment with a running worker and no experiment file, and the subjects of its mails."""
    with ExitStack() as stack, crashed_app(folder) as app:
        sinks = Sinks(stack)
        app.start_redis()
        stack.callback(_stop_redis, app.redis)
        app._variables = {"SMTP": str(sinks.smtp_port), "CELERY_LOADER": "celery_accounting.loader:Loader"}
        app._variables |= variables
        options = f"-Q reminders -P {pool} -c 2 --without-mingle --without-gossip --pidfile=worker.pid"
        app.run(f"exec {sys.executable} -m celery -A {module} worker {options} >>worker.log 2>&1")
        wait_until(lambda: any(worker.queues for worker in app.list_workers()), 60, step=0.1)
        yield app, sinks.marks


def _stop_redis(url):
    """After the proof has restarted it, its PID file is out of date."""
    with suppress(redis.ConnectionError), redis.Redis.from_url(url, retry=None) as client:
        client.shutdown(nosave=True)
