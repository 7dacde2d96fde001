"""Plant an application's evidence without running it: journal lines, bindings and queued messages."""

import json
import time

from celery import Celery
from click.testing import CliRunner

from celery_accounting.event import compose
from experimento.cli import account

DONE = ("published", "received", "started", "finished")
FAILED = ("published", "received", "started", "failed")
SENT = ("published",)


def write_journal(folder, **requests):
    """Write the events of one task for each request, and return the journal's folder."""
    events = [(kind, name) for name, kinds in requests.items() for kind in kinds]
    now = time.time_ns() // 1000
    details = {"published": "celery", "received": "celery", "failed": "ValueError"}
    lines = [
        compose("7.a", number, now + number, kind, name, name, "", name, "shop.pay", details.get(kind, ""))
        for number, (kind, name) in enumerate(events, 1)
    ]
    journal = folder / "celery-accounting"
    journal.mkdir(exist_ok=True)
    (journal / "host.1.tsv").write_bytes(b"".join(lines))
    return journal


def application(url, **transport_options):
    app = Celery(broker=url.replace("unix://", "redis+socket://"), set_as_current=False)
    app.conf.broker_transport_options = transport_options
    return app


def declare(url, **transport_options):
    """Declare the default queue, as any producer or worker does."""
    app = application(url, **transport_options)
    with app.connection_for_write() as connection:
        app.amqp.queues["celery"](connection.default_channel).declare()


def send(url, task_id, priority=None, **transport_options):
    send_all(url, [task_id], priority, **transport_options)


def send_all(url, task_ids, priority=None, **transport_options):
    app = application(url, **transport_options)
    with app.connection_for_write() as connection:
        for task_id in task_ids:
            app.send_task("shop.pay", task_id=task_id, priority=priority, connection=connection)


def write_experiment(folder, text):
    path = folder / "experiment.toml"
    put = "" if "[put]" in text else "[put]\ncommand = 'echo {id}'\n"
    path.write_text(f'name = "shop"\n{put}{text}\n')
    return path


def run_account(folder, *words):
    """Return the exit code, the output, and each request's fate."""
    out = folder / "account.json"
    argv = [*map(str, words), "--out", str(out)]
    result = CliRunner().invoke(account.command, argv, standalone_mode=False, catch_exceptions=False)
    document = json.loads(out.read_text())
    return result.return_value, result.output, {fate: n for fate, n in document["fates"].items() if n}
