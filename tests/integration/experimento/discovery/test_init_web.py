"""The `[[process]]` that `init --curl` writes for real web servers."""

import os
import shlex
import signal
import sys
from contextlib import contextmanager, suppress
from importlib.util import find_spec

import psutil
import pytest

from comun.shell import start_command
from experimento.processes.pids import find_pids, find_top_pid
from tests.integration.experimento.discovery.test_init_curl import discover, experimento, listens, proxy
from tests.support.flawed import APP, flawed
from tests.support.pasting import write_files
from tests.support.waiting import free_port, is_gone, wait_until

pytestmark = pytest.mark.extended
PYTHON = shlex.quote(sys.executable)
FILES = {
    "shop.py": f"""
import os, sys, time, uuid
from pathlib import Path
from flask import Flask
from {APP} import work

app = Flask(__name__)
app.add_url_rule("/", "order", lambda: work.delay().id, methods=["POST"])
app.add_url_rule("/later", "later", lambda: Path(f"{{uuid.uuid4()}}.order").touch() or "ok", methods=["POST"])
if __name__ == "__main__" and sys.argv[1] != "relay":
    app.run(port=int(sys.argv[1]))
while __name__ == "__main__":
    for order in Path().glob("*.order"):
        time.sleep(3)
        work.delay()
        order.unlink()
    time.sleep(0.05)
""",
    "manage.py": f"""
from django.conf import settings
from django.core.management import execute_from_command_line
from django.http import HttpResponse
from django.urls import path
from {APP} import work

settings.configure(ROOT_URLCONF="__main__", SECRET_KEY="test", DEBUG=True)
urlpatterns = [path("", lambda request: HttpResponse(work.delay().id))]
execute_from_command_line()
""",
    "serve.sh": f"{PYTHON} shop.py $1\necho ended\n",
}
SERVERS = {
    "script": "PYTHON shop.py PORT",
    "wrapper": "sh serve.sh PORT",
    "flask": "PYTHON -m flask --app shop run --reload --port PORT",
    "django": "PYTHON manage.py runserver PORT",
    "uvicorn": "PYTHON -m uvicorn shop:app --interface wsgi --reload --port PORT",
    "granian": "PYTHON -m granian shop:app --interface wsgi --workers 2 --port PORT",
    **({"gunicorn": "PYTHON -m gunicorn shop:app --workers 2 --bind 127.0.0.1:PORT"} if find_spec("gunicorn") else {}),
}


@pytest.fixture(scope="module")
def app(tmp_path_factory):
    with flawed(tmp_path_factory.mktemp("shop")) as deployment:
        write_files(deployment.folder, FILES)
        deployment.start_worker()
        yield deployment


@contextmanager
def started(app, command, port=0, environment=None):
    """Run a command in a session of its own, and yield its PID."""
    command = command.replace("PYTHON ", f"{PYTHON} ").replace("PORT", str(port)) if environment is None else command
    environment = environment or app.environment(CELERY_LOADER="celery_accounting.loader:Loader")
    process = start_command(command, app.folder, detached=True, env=environment)
    try:
        wait_until(lambda: not port or listens(port), 60)
        yield process.pid
    finally:
        with suppress(ProcessLookupError):
            os.killpg(process.pid, signal.SIGKILL)
        process.wait()


def find_top(system, name):
    (table,) = (process for process in system.tables.process if process.name == name)
    return table, find_top_pid(table, find_pids(table, system.folder)[0])


@pytest.mark.parametrize("server", SERVERS)
def test_the_table_finds_the_top_process_and_starts_it_again(app, server):
    port = free_port()
    with started(app, f"exec {SERVERS[server]}", port) as pid:
        output, system, _pids = discover(app, f"http://127.0.0.1:{port}/")
        table, top = find_top(system, "web")
        assert top == pid, output
        assert "# «diagnose --prove» lo mata entre" in system.file.read_text()
        family = psutil.Process(top).children(recursive=True)
    wait_until(lambda: all(is_gone(member.pid) for member in family) and not listens(port), 30)
    with started(app, table.start, port, dict(os.environ)) as pid:
        assert find_top(system, "web")[1] == pid
        code, output = experimento(app.folder, "check", "experiment.toml", "--wait", "2min")
        assert code == 0, output


def test_behind_a_proxy_it_is_the_process_that_published(app):
    port = free_port()
    with started(app, f"exec {SERVERS['django']}", port) as pid, proxy(f"http://127.0.0.1:{port}") as front:
        output, system, _pids = discover(app, f"{front}/")
        assert find_top(system, "web")[1] == pid, output


def test_an_outbox_has_its_server_and_its_relay_and_check_waits_for_the_task(app):
    port = free_port()
    with started(app, f"exec {SERVERS['script']}", port) as pid, started(app, "exec PYTHON shop.py relay") as relay:
        output, system, _pids = discover(app, f"http://127.0.0.1:{port}/later", "--journals", "journal")
        assert [find_top(system, name)[1] for name in ("web", "relay")] == [pid, relay], output
        code, output = experimento(app.folder, "check", "experiment.toml", "--wait", "2min")
        assert code == 0, output
        # Behind a proxy, nothing shows which process answered.
        with proxy(f"http://127.0.0.1:{port}") as front:
            output, system, _pids = discover(app, f"{front}/later", "--journals", "journal")
        assert {"web", "relay"}.isdisjoint(process.name for process in system.tables.process)
        assert "Añada un [[process]] llamado «web»" in system.file.read_text()


def test_start_does_not_keep_the_variable_that_allows_pauses(app):
    port, server = free_port(), next(iter(SERVERS.values()))
    with started(app, f"CELERY_ACCOUNTING_PAUSES=1 exec {server}", port):
        _output, system, _pids = discover(app, f"http://127.0.0.1:{port}/")
        start = find_top(system, "web")[0].start
    assert ("CELERY_LOADER" in start, "PAUSES" in start) == (True, False)
