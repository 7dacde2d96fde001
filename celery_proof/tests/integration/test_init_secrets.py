"""Of all the files that `init` and a worker write, only the `env_file` has a secret."""

import sys
from threading import Thread

import pytest
from werkzeug.exceptions import NotFound
from werkzeug.serving import make_server

from celery_proof.tests.support.reminders import reminders
from experimento.system.preparation import prepare_request
from experimento.system.reading import read_system
from tests.support import forks

pytestmark = pytest.mark.extended


@pytest.fixture(scope="module")
def app(tmp_path_factory):
    variables = {"SLACK_WEBHOOK_PATH": "/services/canary", "DB_HOST": "app:canary@db"}
    with reminders(tmp_path_factory.mktemp("shop"), "threads", **variables) as (app, _mails):
        yield app


def run_init(app, *words):
    argv = [sys.executable, "-m", "experimento", "init", "--force", *words]
    done = forks.run(argv, cwd=app.folder, env=app.environment, timeout=600)
    assert done.returncode == 0, done.stderr
    assert "canary" not in done.stdout + done.stderr
    files = [path for path in app.folder.rglob("*") if path.is_file() and path.suffix != ".tmp"]
    assert [path.name for path in files if b"canary" in path.read_bytes()] == ["experiment.env"]
    return read_system(app.folder / "experiment.toml", {"PGHOST": "db"}.get)


def test_the_secrets_of_a_task_move(app):
    prepare = "echo --password 'canary $1' postgresql://app:canary%40@${PGHOST}/db"
    arguments = '["postgresql://app:canary%40@${PGHOST}/db"]'
    system = run_init(app, "--task", "reminders.send_then_mark", "--prepare", prepare, "--args", arguments)
    assert prepare_request(system)["prepared"] == "--password canary $1 postgresql://app:canary%40@db/db"
    assert list(system.tables.put.args) == ["postgresql://app:canary%40@db/db"]


def test_the_secrets_of_a_url_and_of_its_broker_move(app):
    with make_server("127.0.0.1", 0, NotFound()) as server:
        Thread(target=server.serve_forever, daemon=True).start()
        url = f"http://ana:canary@127.0.0.1:{server.port}/orders?token=canary"
        broker = app.redis.replace("://", "://default:canary@")  # this user accepts any password
        try:
            assert run_init(app, url, "--broker", broker).tables.put.url == url
        finally:
            server.shutdown()
