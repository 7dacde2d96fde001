"""A `[[process]]` that is stopped, killed, started and entered through commands."""

import os
import subprocess
from dataclasses import replace

import pytest
from pydantic import ValidationError

from celery_proof.processes.restarter import Restarter
from celery_proof.tests.support.composed import COMPOSE, USER, composed_app, list_commands
from celery_proof.tests.support.crashed import _format_table
from comun.errors import SuiteError
from experimento.faults.actions import end, inject
from experimento.faults.target import list_faults
from experimento.journal.containers import Container, ContainerProcess
from experimento.processes.find import require_instance
from experimento.system import containers
from experimento.system.file.fault_tables import Process
from tests.support import compose
from tests.support.waiting import wait_until

pytestmark = pytest.mark.extended
COMMANDS = {"stop": "a", "kill": "b", "start": "c", "exec": "d"}


@pytest.fixture
def app(tmp_path, monkeypatch):
    """A container whose shell has one child."""
    monkeypatch.setenv("VAR_DIR", str(tmp_path / "var"))
    monkeypatch.setenv("EXPERIMENT", str(tmp_path / "experiment.toml"))
    with composed_app(tmp_path) as deployment:
        deployment.add_service("worker", ["sh", "-c", "sleep 600 & touch ready; wait; exec sleep 601"], grace=0.2)
        deployment.run(list_commands("worker")["start"])
        wait_until((tmp_path / "ready").exists, 30)
        yield deployment


def describe(app, **keys):
    table = _format_table("process", name="worker", **list_commands("worker") | keys)
    text = f"name = 'shop'\n[app]\nbroker = '{app.redis}'\njournals = 'journal'\n[put]\ntask = 'single'\n"
    (app.folder / "experiment.toml").write_text(text + table)
    return app.read_system()


@pytest.mark.parametrize(
    ("keys", "message"),
    [
        ({"kill": "b"}, "falta: stop, start, exec"),
        (COMMANDS | {"exec": ""}, "falta: exec"),
        ({"container": "shop", "exec": "d"}, "falta: stop, kill, start"),
        (COMMANDS | {"container": "shop"}, "quite container"),
        (COMMANDS | {"part": "child", "sigterm": "all"}, 'quite part = "child", sigterm = "all"'),
    ],
)
def test_an_incomplete_or_mixed_table_is_refused(keys, message):
    with pytest.raises(ValidationError, match=message):
        Process.model_validate({"name": "worker", **keys})


def test_only_its_start_tells_a_process_from_one_of_before_a_restart():
    container = Container("web", "77", 900, 0.0, {"1": ContainerProcess("celery", "0", "500")})
    expected = {"1.500-77-ab": True, "1.100-77-ab": False, "9.950-77-ab": None, "1.500-78-ab": None}
    assert {process: container.is_running("web", process) for process in expected} == expected
    assert replace(container, host="other").is_running("web", "1.500-77-ab") is None


def test_a_process_is_killed_inside_only_if_it_has_the_recorded_start(app):
    (process,), state = describe(app).tables.process, app.read_state()
    container = containers.inspect_container(process, app.folder)
    namespace = os.stat(f"/proc/{state['pid']}/ns/pid").st_ino  # noqa: PTH116
    assert (container.host, container.namespace) == (state["host"], str(namespace))
    assert container.processes["1"].start == state["start"]
    ((pid, child),) = (item for item in container.processes.items() if item[1].name == "sleep")
    earlier, target = (f"{pid}.{start}-{namespace}-ab" for start in (int(child.start) - 1, child.start))
    containers.send_signal(process, app.folder, earlier, "KILL")
    assert not containers.kill_child(process, app.folder, earlier, "1")
    assert containers.inspect_container(process, app.folder).has(target)
    assert containers.kill_child(process, app.folder, target, "1")
    assert not containers.inspect_container(process, app.folder).has(target)


@pytest.mark.parametrize("fault", ["worker-kill", "worker-restart", "worker-deploy"])
def test_a_fault_ends_the_container_and_its_undo_starts_it(app, fault):
    describe(app)
    inject(fault)
    assert compose.find_init(app.read_state()) is None
    end(fault)
    assert compose.find_init(app.read_state())


def test_a_fault_that_needs_a_pid_is_not_listed_and_says_why(app):
    assert {"worker-pause", "worker-deploy-all"}.isdisjoint(list_faults(describe(app)))
    with pytest.raises(SuiteError, match=r"Escríbalo como un \[\[fault\]\]"):
        inject("worker-pause")


@pytest.mark.parametrize(
    ("prefix", "message"),
    [
        (f"{COMPOSE} exec wroker", "no such service: wroker"),
        ("true", "Debe ser un prefijo"),
        ("sleep 60;", "no terminó en"),
    ],
)
def test_an_exec_that_fails_or_hangs_is_explained(app, prefix, message):
    with pytest.raises(SuiteError, match=message):
        containers.inspect_container(*describe(app, exec=prefix).tables.process, app.folder, timeout=3)


def test_a_kill_that_fails_is_explained_and_leaves_nothing_to_restore(app):
    system, before = describe(app, kill=f"{COMPOSE} kill wroker"), app.read_state()
    restarter = Restarter(system, app.folder)
    with pytest.raises(SuiteError, match=r"«worker»: «kill .* no such service: wroker"):
        restarter.kill(require_instance(system, "worker"))
    restarter.restore()
    assert (app.read_state(), list(app.folder.glob("**/undo-*"))) == (before, [])


def test_a_kill_that_hits_something_else_is_no_crash(app):
    with pytest.raises(SuiteError, match="sigue en marcha después de su «kill»"):
        require_instance(describe(app, kill="true"), "worker").kill()


def test_a_start_that_fails_is_quoted(app):
    system = describe(app, start=f"{COMPOSE} up wroker")
    restarter = Restarter(system, app.folder)
    restarter.kill(require_instance(system, "worker"))
    with pytest.raises(SuiteError, match="terminó con el código 1: no such service: wroker"):
        restarter.start_all()


@pytest.mark.parametrize("command", ["check", "diagnose"])
def test_journals_of_another_user_are_explained_with_the_remedy(app, command):
    """The suite keeps its user, but not root's right to read everything."""
    app.start_redis()
    describe(app)
    app.folder.chmod(0o777)
    (app.folder / "journal").mkdir(0o700)
    os.chown(app.folder / "journal", USER, USER)
    argv = ["setpriv", "--bounding-set=-dac_override,-dac_read_search", *app.make_command(command)]
    done = subprocess.run(argv, cwd=app.folder, env=app.environment, capture_output=True, text=True, check=False)
    assert 'con user: "0:0"' in " ".join((done.stdout + done.stderr).split())
    assert done.returncode
