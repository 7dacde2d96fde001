"""Celery applications without a defect are met, with only the keys that their experiment files must have."""

import json
import sqlite3
from contextlib import closing

import pytest

from celery_proof.tests.support.crashed import crashed_app
from tests.acceptance.test_sound_systems import ID, SLOW_LOAD, assert_met, format_put, site
from tests.support import forks
from tests.support.waiting import free_port, is_listening, wait_until

__all__ = ["site"]  # fixtures


@pytest.fixture
def app(tmp_path):
    with closing(sqlite3.connect(tmp_path / "orders.sqlite3")) as database:
        database.execute("CREATE TABLE orders (id TEXT PRIMARY KEY, state TEXT)")
    with crashed_app(tmp_path) as app:
        app.start_redis("--appendonly", "yes")
        yield app


def start_worker(app, pool="solo", variables=""):
    """Return the `[[process]]` table of the worker."""
    words = f"-m celery -A celery_proof.tests.support.sound_app worker -P {pool} -c 2 --without-mingle --without-gossip"
    start = variables + forks.make_start(f"{words} >>worker.log 2>&1", "worker.pid")
    app.run(start)
    wait_until(app.list_workers, 60, step=0.1)
    return f'[[process]]\nname = "worker"\npid_file = "worker.pid"\nstart = {json.dumps(start)}\n'


def start_web(app, variables=""):
    port = free_port()
    app.run(variables + forks.make_start(f"-m celery_proof.tests.support.sound_app {port} >>web.log 2>&1"))
    wait_until(lambda: is_listening(port), 30)
    return port


def prove(app, tables):
    (app.folder / "experiment.toml").write_text(f'[app]\nbroker = "{app.broker}"\njournals = "journal"\n{tables}')
    return forks.run(app.make_command("--lang", "en", "diagnose", "--prove"), cwd=app.folder, env=app.environment)


def test_a_queue_with_a_result_backend(site, app):
    backend = f"export BACKEND={app.redis}; "
    start_worker(app, variables=backend)
    port = start_web(app, backend)
    assert_met(site.run(SLOW_LOAD, f'{format_put(port)}{ID}[[witness]]\nresult_backend = "{app.redis}"\n'))


@pytest.mark.parametrize(
    ("task", "pool"),
    [
        ("unique_key", "prefork"),
        ("idempotency_key", "solo"),
        ("fixed_name", "solo"),
        ("redis_set", "threads"),
        ("two_steps", "solo"),
    ],
)
def test_the_proof_of_a_task(site, app, task, pool):
    worker = start_worker(app, pool, f"export PARTNER=http://127.0.0.1:{site.start_service()}/jobs; ")
    assert_met(prove(app, f'[put]\ntask = "{task}"\nargs = ["{{id}}"]\n{worker}'))


def test_the_proof_of_a_web_request(app):
    worker = start_worker(app)
    assert_met(prove(app, format_put(start_web(app)) + ID + worker))
