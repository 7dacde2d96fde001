"""A worker is stopped only if it will come back, and with its variables."""

import json
import os
import shlex
import signal
import sys
from contextlib import nullcontext

import pytest

from celery_proof.processes.restarter import Restarter
from celery_proof.tests.support.crashed import crashed_app
from comun.errors import SuiteError
from comun.shell import start_command
from experimento.cli.restart_question import confirm_borrowed_variables
from experimento.processes import local
from experimento.processes.find import require_instance
from experimento.system.reading import read_system
from tests.integration.experimento.discovery.test_process_titles import SETPROCTITLE
from tests.support.waiting import wait_until

pytestmark = [pytest.mark.extended, pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")]
SHOP = """
import os, celery
import prices
app = celery.Celery("shop", broker=os.environ["BROKER"])
os.environ.setdefault(*open(".env").read().split("="))
with open("addresses.txt", "a") as file:
    print(os.environ.get("PAYMENTS_URL", "the default"), file=file)
"""
ADDRESS = "http://user:canary@127.0.0.1:1/v1"
START = f"echo $$ > worker.pid; exec {shlex.quote(sys.executable)} -m celery -A shop worker -P solo --without-mingle"


@pytest.fixture(scope="module")
def app(tmp_path_factory):
    """A worker with a process title, whose terminal had variables that this one lacks."""
    with crashed_app(tmp_path_factory.mktemp("restart")) as app:
        for name, source in {"shop": SHOP, "prices": "", "setproctitle": SETPROCTITLE}.items():
            (app.folder / f"{name}.py").write_text(source)
        (app.folder / ".env").write_text("MAIL_URL=http://127.0.0.1:1/mail")
        app.start_redis()
        own = {"PAYMENTS_URL": ADDRESS, "KITTY_PUBLIC_KEY": "a b", "TERM_SESSION_ID": "w0t0", "RETRIES": "3"}
        own["NVM_BIN"] = "/removed/node/bin"
        own["CELERY_LOADER"] = "celery_accounting.loader:Loader"
        command = start_command(START, app.folder, detached=True, env=app.environment | own)
        wait_until(app.list_workers, 60, step=0.1)
        yield app
        os.kill(int((app.folder / "worker.pid").read_text()), signal.SIGKILL)
        command.wait(30)


def find_worker(app, start=START):
    """Return a restarter, and the running worker."""
    path = app.folder / "experiment.toml"
    path.write_text(
        'name = "shop"\nenv_file = "stored"\n'
        f'[app]\nbroker = "{app.broker}"\njournals = "journal"\n[put]\ntask = "work"\n'
        f'[[process]]\nname = "worker"\npid_file = "worker.pid"\nstart = {json.dumps(start)}\n'
    )
    system = read_system(path, os.environ.get)
    return Restarter(system, app.folder / "var"), require_instance(system, "worker")


def test_a_restart_restores_a_variable_that_the_title_erased(app, monkeypatch):
    monkeypatch.setenv("PAYMENTS_URL", "this terminal's")
    restarter, worker = find_worker(app)
    assert "PAYMENTS_URL" not in worker.tree[0].environ()
    restarter.stop([worker])
    restarter.start_all(can_pause=False)
    assert (app.folder / "addresses.txt").read_text().splitlines() == [ADDRESS, ADDRESS]
    assert not any(b"canary" in path.read_bytes() for path in app.folder.glob("journal/*"))


@pytest.fixture
def without_copy(app, monkeypatch):
    """Hide the agent's copy of the environment, as on macOS."""
    monkeypatch.setattr(local, "read_kept_environment", lambda _pids: {})
    profile = [f"export {name}={shlex.quote(value)}" for name, value in app.environment.items()]
    (app.folder / ".envrc").write_text("\n".join(profile))
    for name, value in app.environment.items():
        monkeypatch.setenv(name, value)
    yield
    for name in ("app.env", "worker.env", "stored"):
        (app.folder / name).unlink(missing_ok=True)


@pytest.mark.usefixtures("without_copy")
@pytest.mark.parametrize("is_in_terminal", [False, True])
@pytest.mark.parametrize(
    "remedy", ["export PAYMENTS_URL=x; ", "export TZ PAYMENTS_URL; ", "unset PAYMENTS_URL; ", ". ./app.env; "]
)
def test_a_missing_or_contradicted_variable_is_named_before_the_stop(app, monkeypatch, remedy, is_in_terminal):
    if is_in_terminal:
        (app.folder / "worker.env").write_text(f"PAYMENTS_URL={ADDRESS}")
        monkeypatch.setenv("PAYMENTS_URL", "http://127.0.0.1:2/")
    restarter, worker = find_worker(app)
    with pytest.raises(SuiteError, match=r"no se detiene: PAYMENTS_URL\."):
        restarter.stop([worker])
    assert app.list_workers()

    (app.folder / "app.env").write_text("export PAYMENTS_URL=x\n")
    restarter, worker = find_worker(app, remedy + START)
    assert restarter.plan(worker).environment["RETRIES"] == "3"


@pytest.mark.usefixtures("without_copy")
def test_a_ci_job_keeps_using_its_own_value_unless_something_contradicts_it(app, monkeypatch):
    monkeypatch.setenv("PAYMENTS_URL", ADDRESS)
    restarter, worker = find_worker(app)
    restart = restarter.plan(worker)
    assert restart.environment["PAYMENTS_URL"] == ADDRESS
    assert "PAYMENTS_URL" in restart.warning

    (app.folder / "app.env").write_text("PAYMENTS_URL=http://127.0.0.1:2/")
    with pytest.raises(SuiteError, match=r"no se detiene: PAYMENTS_URL\."):
        restarter.plan(worker)


@pytest.mark.usefixtures("without_copy")
@pytest.mark.parametrize(("typed", "stops"), [(b"s\n", True), (b"n\n", False), (b"\x04", False)])
def test_the_user_is_asked_about_a_value_that_nothing_else_knows(app, monkeypatch, typed, stops):
    monkeypatch.setenv("PAYMENTS_URL", "http://127.0.0.1:2/")
    monkeypatch.delenv("CI", raising=False)
    _restarter, worker = find_worker(app)
    keyboard, device = os.openpty()
    with (
        os.fdopen(keyboard, "r+b", buffering=0) as user,
        os.fdopen(os.dup(device)) as keys,
        os.fdopen(device, "w") as screen,
        monkeypatch.context() as terminal,
    ):
        terminal.setattr(sys, "stdin", keys)
        terminal.setattr(sys, "stdout", screen)
        user.write(typed)
        with pytest.raises(SuiteError, match="no se detiene") if stops else nullcontext():
            confirm_borrowed_variables(worker.system, ["worker"])
        print("\nend", file=screen, flush=True)
        assert b"PAYMENTS_URL" in b"".join(iter(user.readline, b"end\r\n"))
    assert app.list_workers()


@pytest.mark.usefixtures("without_copy")
def test_this_terminal_does_not_override_the_stored_value(app, monkeypatch):
    (app.folder / "stored").write_text(f"PAYMENTS_URL={ADDRESS}")
    monkeypatch.setenv("PAYMENTS_URL", "http://127.0.0.1:2/")
    restarter, worker = find_worker(app, "export PAYMENTS_URL=${PAYMENTS_URL}; " + START)
    with pytest.raises(SuiteError, match="«unset PAYMENTS_URL»"):
        restarter.plan(worker)


@pytest.mark.usefixtures("without_copy")
def test_a_shared_setup_confirms_a_value_and_the_application_loads_its_own(app, monkeypatch):
    (app.folder / "app.env").write_text(f"export PAYMENTS_URL='{ADDRESS}'")
    monkeypatch.setenv("PAYMENTS_URL", ADDRESS)
    monkeypatch.setenv("MAIL_URL", "this terminal's")
    monkeypatch.setenv("SEARCH_URL", "the worker has none")
    restarter, worker = find_worker(app)
    restart = restarter.plan(worker)
    assert restart.environment["PAYMENTS_URL"] == ADDRESS
    assert {"MAIL_URL", "SEARCH_URL"}.isdisjoint(restart.environment)
    assert "PAYMENTS_URL" in restart.warning


@pytest.mark.parametrize("name", ["shop.py", "prices.py"])
@pytest.mark.parametrize("source", ["\ndef total(:\n", "\nreturn 1\n", "if True:\npass\n"])
def test_a_syntax_error_leaves_the_worker_running(app, request, name, source):
    path = app.folder / name
    original = path.read_text()
    request.addfinalizer(lambda: path.write_text(original))
    path.write_text(source)
    restarter, worker = find_worker(app)
    for end in (lambda: restarter.stop([worker]), lambda: restarter.kill(worker)):
        with pytest.raises(SuiteError, match=f"error de sintaxis en .*{name}:2"):
            end()
    assert app.list_workers()


def test_a_broken_script_that_nothing_imports_stops_nothing(app):
    (app.folder / "half_written.py").write_text("def total(:\n")
    restarter, worker = find_worker(app)
    assert restarter.plan(worker).command == START
