"""A proof refuses too old an agent. The processes only wait, and each agent is a folder with a version."""

import json
import os
import shlex
import socket
import subprocess
import sys
import time
import tomllib
from contextlib import ExitStack

import pytest

import celery_accounting
from celery_accounting.worker_record import WorkerRecord
from celery_proof.processes.agents import START_TIME_ERROR, check_agents
from comun.errors import ConfigurationError
from comun.installation import ROOT
from comun.process_start import read_start_time
from experimento.exits import Exit
from experimento.journal.worker_records import read_agents
from experimento.system.reading import read_system
from tests.support import forks
from tests.support.waiting import free_port, wait_until

AGENT = str(ROOT / "celery_accounting")
RECENT = {"checks_ownership": False}  # a worker's record has this key from 1.9.2 to 1.9.5


class Application:
    def __init__(self, folder, stack):
        self.folder = folder
        self._stack = stack
        self.broker = f"redis://127.0.0.1:{free_port()}/0"
        self.file = folder / "experiment.toml"
        self.file.write_text(f'name = "a"\n[app]\nbroker = "{self.broker}"\njournals = "journal"\n[put]\ntask = "a"\n')
        (folder / "journal").mkdir()

    def install(self, version, place="site-packages"):
        package = self.folder / place / "celery_accounting"
        package.mkdir(parents=True, exist_ok=True)
        (package / "__init__.py").write_text("raise SystemExit('it must not be imported')")
        (package / "pyproject.toml").write_text(f'[project]\nversion = "{version}"\n')

    def start(self, name="", kind="", *, place="site-packages", **fields):
        """Start a process. With a `name` it gets a table, and with a `kind` a record."""
        environment = {"PATH": os.environ["PATH"], "PYTHONPATH": str(self.folder / place)}
        argv = [sys.executable, "-c", "print(flush=True); input()"]
        pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
        process = self._stack.enter_context(subprocess.Popen(argv, cwd=self.folder, env=environment, **pipes))
        self._stack.callback(process.kill)
        process.stdout.readline()
        if name:
            (self.folder / f"{name}.pid").write_text(str(process.pid))
            with self.file.open("a") as file:
                file.write(f'[[process]]\nname = "{name}"\npid_file = "{name}.pid"\n')
        if kind:
            label = f"{process.pid}.{read_start_time(process.pid)}-ab"
            record = {"version": 1, "host": socket.gethostname(), "process": label, "started": 2**40, **fields}
            (self.folder / f"journal/host.{label}.{kind}.json").write_text(json.dumps(record))
        return process

    def read_refusal(self):
        try:
            check_agents(read_system(self.file, {}.get))
        except ConfigurationError as exc:
            return str(exc)
        return ""


@pytest.fixture
def app(tmp_path):
    with ExitStack() as stack:
        yield Application(tmp_path, stack)


def test_a_record_has_the_version_of_the_agents_package(tmp_path):
    WorkerRecord(tmp_path, "1.2-3-ab", {}).close()
    version = tomllib.loads((ROOT / "celery_accounting/pyproject.toml").read_text("utf-8"))["project"]["version"]
    assert [record.agent_version for record in read_agents([tmp_path])] == [version] == [celery_accounting.__version__]


@pytest.mark.parametrize(
    ("name", "kind"),
    [
        ("worker", "worker"),
        ("beat", "beat"),
        ("web", ""),  # it has not published yet
        ("", "worker"),  # the file does not name these two
        ("", "publisher"),
    ],
)
@pytest.mark.parametrize(("version", "is_refused"), [("1.9.4", True), ("1.9.5", False), ("1.10.0", False)])
def test_any_process_with_an_older_agent_is_refused_with_the_command(app, name, kind, version, is_refused):
    app.install(version)
    process = app.start(name, kind, **RECENT)
    refusal = app.read_refusal()
    assert bool(refusal) == is_refused
    if is_refused:
        assert (f"«{name}»" if name else f"PID {process.pid}") in refusal
        assert AGENT in refusal.splitlines()[-1]
        assert sys.executable in refusal.splitlines()[-1]


def test_a_copy_outside_site_packages_is_replaced_where_it_is(app):
    app.install("1.9.4", "vendor")
    app.start("worker", "worker", place="vendor", **RECENT)
    assert shlex.split(app.read_refusal().splitlines()[-1])[-3:] == ["--upgrade", "--target", f"{app.folder}/vendor"]


@pytest.mark.skipif(sys.platform != "linux", reason="needs /proc")
@pytest.mark.parametrize(("version", "is_refused"), [("1.9.4", True), ("1.9.5", False)])
def test_a_container_is_asked_through_its_exec(app, version, is_refused):
    app.install(version)
    enter = shlex.join(["env", f"PATH={sys.prefix}/bin:/bin", f"PYTHONPATH={app.folder}/site-packages"])
    with app.file.open("a") as file:
        file.write(f'[[process]]\nname = "web"\nexec = "{enter}"\nstart = "true"\nstop = "true"\nkill = "true"\n')
    assert ("«web»: instale esta carpeta en su entorno o en su imagen" in app.read_refusal()) == is_refused


def test_a_process_that_started_before_the_upgrade_has_to_restart(app):
    app.install("1.9.6")
    app.start("worker", "worker", started=1, **RECENT)
    assert app.read_refusal().endswith("«worker»: reinícielo, para que cargue el que ya está instalado.")


def test_a_web_server_that_has_not_published_has_to_restart_after_the_upgrade_too(app):
    app.install("1.9.4")
    app.start("web")
    latest_start = time.time() + START_TIME_ERROR + 0.1
    wait_until(lambda: time.time() > latest_start, 20)
    app.install("1.9.6")
    assert app.read_refusal().endswith("«web»: reinícielo, para que cargue el que ya está instalado.")


@pytest.mark.parametrize(("fields", "is_refused"), [({}, True), (RECENT, False), ({"agent_version": "1.9.6"}, False)])
def test_the_record_decides_if_the_installation_is_not_found(app, fields, is_refused):
    app.start("worker", "worker", **fields)
    assert (AGENT in app.read_refusal()) == is_refused


def test_an_ended_process_and_a_program_without_the_agent_do_not_count(app):
    app.install("1.9.4")
    app.start("database")
    ended = app.start(kind="worker")
    ended.kill()
    ended.wait()
    assert app.read_refusal() == ""


@pytest.mark.parametrize("option", ["--prove", "--errors", "--overlaps"])
def test_the_refusal_comes_before_anything_is_touched(app, option):
    app.install("1.9.4")
    worker = app.start("worker", "worker", **RECENT)
    journal = set(app.folder.glob("journal/*"))
    folders = {"VAR_DIR": str(app.folder / "var"), "RUNS_DIR": str(app.folder / "runs")}
    environment = {**os.environ, **folders, "BROKER_URL": app.broker, "PYTHONPATH": str(ROOT)}
    argv = [sys.executable, "-m", "experimento", "diagnose", "--experiment", str(app.file), option]
    done = forks.run(argv, cwd=app.folder, env=environment, timeout=60)
    assert done.returncode == Exit.USAGE
    assert any(AGENT in line and sys.executable in line for line in done.stderr.splitlines())
    assert worker.poll() is None
    assert set(app.folder.glob("journal/*")) == journal
    assert not (app.folder / "runs").exists()
