"""The proof from recorded effects alone, on the smallest application that has a gap between two of them."""

import json
from collections import Counter

import pytest

from celery_proof.tests.support.crashed import crashed_app
from experimento.exits import Exit
from tests.support import forks
from tests.support.waiting import wait_until

pytestmark = pytest.mark.smoke
SHOP = """\
import os
from celery import Celery

app = Celery("shop", broker=os.environ["BROKER"])
app.conf.update(task_acks_late=True, broker_transport_options={"visibility_timeout": 200})

@app.task(name="ship", bind=True, autoretry_for=(OSError,), max_retries=1)
def ship(task):
    with open("charges.txt", "a") as file:
        print(task.request.id, file=file)
    with open("parcels.txt", "a") as file:
        print(task.request.id, file=file)
"""
WORKER = "-m celery -A shop worker -P solo --without-mingle --without-gossip >>log 2>&1"
EXPERIMENT = """
name = "shop"
[app]
broker = "{broker}"
journals = "journal"
[put]
task = "ship"
[[process]]
name = "worker"
pid_file = "worker.pid"
start = {start}
"""


@pytest.fixture
def app(tmp_path):
    start = f"export CELERY_LOADER=celery_accounting.loader:Loader; {forks.make_start(WORKER, 'worker.pid')}"
    with crashed_app(tmp_path) as app:
        (tmp_path / "shop.py").write_text(SHOP)
        (tmp_path / "experiment.toml").write_text(EXPERIMENT.format(broker=app.broker, start=json.dumps(start)))
        app.start_redis("--appendonly", "yes")
        app.run(start)
        wait_until(app.list_workers, 60, step=0.1)
        yield app


def test_a_crash_between_two_effects_repeats_the_first_and_names_its_line(app, tmp_path):
    done, report = app.prove()
    assert done.returncode == Exit.NOT_MET, done.stdout + done.stderr
    assert all(row.is_compared and not row.is_undecided for row in report.crashes), done.stdout

    charges = Counter((tmp_path / "charges.txt").read_text().split())
    parcels = Counter((tmp_path / "parcels.txt").read_text().split())
    charged_twice = {request for request, count in charges.items() if count == 2}
    assert {row.request for row in report.crashes if row.outcome == "effect_twice"} == charged_twice
    (between,) = (row for row in report.crashes if row.point.step == "effect")
    assert (charges[between.request], parcels[between.request]) == (2, 1)
    assert "shop.py:9" in done.stdout


def test_a_retry_after_an_injected_error_repeats_the_first_effect_and_names_its_line(app, tmp_path):
    done = forks.run(app.make_command("diagnose", "--errors"), cwd=tmp_path, env=app.environment)
    assert done.returncode == Exit.NOT_MET, done.stdout + done.stderr
    report = app.read_report()

    charges = Counter((tmp_path / "charges.txt").read_text().split())
    charged_again = {request for request, count in charges.items() if count > 1}
    assert {row.request for row in report.crashes if row.outcome == "effect_twice"} == charged_again != set()
    assert "un reintento repite un efecto" in done.stdout
    assert "charges.txt dos veces, shop.py:9" in done.stdout
