"""`up --reload --services`: a user's own processes, saves, and dead letters on the terminal."""

import os
import signal
from collections.abc import Iterator

import psutil
import pytest

from comun import store
from comun.config.settings import Settings
from experimento.exits import Exit
from experimento.faults.inject.injections import INJECTIONS
from experimento.faults.target import SuiteTarget
from experimento.supervision.running import read_supervised
from tests.support.edited_project import Project, copied
from tests.support.waiting import wait_until

SERVICES = """
[services.mine]
command = "python mine.py"
directory = "own"
env = { WORD = "palabra" }
ready_text = "connected"

[services.steady]
command = ["sh", "-c", "sleep 3600 & wait"]
reload = false
"""
MINE = """
import os, signal, redis
print("connected", redis.from_url(os.environ["BROKER_URL"]).ping(), os.environ["WORD"])
signal.pause()
"""


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Project]:
    with copied(tmp_path_factory.mktemp("project")) as project:
        project.append("services.toml", SERVICES)
        project.append("own/mine.py", MINE)
        project.up("python -m experimento up --reload --services services.toml")
        yield project


def ready(project: Project) -> dict[str, int]:
    """Wait until every process is ready, and return their PIDs."""

    def pids() -> dict[str, int]:
        processes = project.processes()
        return {name: row.pid for name, row in processes.items() if {p.state for p in processes.values()} == {"ready"}}

    return wait_until(pids, 30)


def wait_for_reload(project: Project, before: dict[str, int]) -> None:
    wait_until(lambda: {name for name, _ in ready(project).items() & before.items()} == {"broker", "steady"}, 30)


def test_a_declared_service_is_supervised_shown_and_restarted(project: Project) -> None:
    first = ready(project)["mine"]
    wait_until(lambda: "connected True palabra" in project.read("var/logs/mine.log"), 10)
    status = project.run("python -m experimento status").stdout
    assert {"listo", str(first)} <= set(next(line for line in status.splitlines() if " mine " in line).split())

    restarted = project.run("python -m experimento restart mine")
    assert restarted.returncode == Exit.MET, restarted.stderr
    second = ready(project)["mine"]
    os.kill(second, signal.SIGKILL)
    wait_until(lambda: ready(project)["mine"] not in (first, second), 20)
    assert project.get("/health/ready").status_code == 200


def test_a_fault_reaches_a_service_and_its_children_and_a_load_names_it(project: Project) -> None:
    target = SuiteTarget(Settings(var_dir=project.folder / "var"), None)

    def inject(name: str) -> None:
        fault = target.find_fault(name)
        INJECTIONS[fault.action](target.make_injector(fault), **fault.arguments)

    def read_states() -> dict[str, str]:
        return {service["name"]: service["state"] for service in project.get("/api/state").json()["services"]}

    shell = psutil.Process(ready(project)["steady"])
    (child,) = shell.children()
    inject("steady-pause")
    wait_until(lambda: read_states() == {"mine": "ready", "steady": "paused"}, 20)
    assert child.status() == psutil.STATUS_STOPPED
    for command in ("status", "load --threads 1 --requests 1"):
        assert "El servicio «steady» está en pausa" in project.run(f"python -m experimento {command}").stdout

    inject("steady-kill")
    wait_until(lambda: read_states()["steady"] == "ready", 20)
    assert ready(project)["steady"] != shell.pid


def test_a_save_restarts_the_processes_and_a_syntax_error_does_not(project: Project) -> None:
    before, source = ready(project), project.read("monitor/app.py")
    (project.folder / "test_monitor.py").write_text("EXPECTED = 99.9")  # this restarts nothing
    project.append("services.toml", "# edited")
    project.wait_for("Para cambiar services.toml, detenga la suite")
    project.append("monitor/app.py", "def broken(:")
    project.wait_for("SyntaxError")
    assert ready(project) == before

    (project.folder / "monitor/app.py").write_text(f"{source}\napp.add_url_rule('/new', 'new', lambda: 'saved')\n")
    project.wait_for("Cambios en monitor/app.py: se recarga.")
    assert "aceptadas 1 +" in project.run("python -m experimento load --threads 1 --requests 1").stdout
    wait_for_reload(project, before)
    assert project.get("/new").text == "saved"
    assert project.get("/status?wait=20").status_code == 200


def test_an_error_at_import_is_shown_and_the_next_save_recovers(project: Project) -> None:
    before, source = ready(project), project.read("plataforma_de_mensajes/app.py")
    project.append("plataforma_de_mensajes/app.py", "import no_such_module")
    project.wait_for("No module named 'no_such_module'")
    (project.folder / "plataforma_de_mensajes/app.py").write_text(source)
    wait_for_reload(project, before)
    assert project.get("/status?wait=20").status_code == 200


def test_dead_letters_are_announced_on_the_terminal(project: Project) -> None:
    ready(project)
    store.connect(read_supervised(project.folder / "var").store).lpush("platform", *["not a message"] * 200)
    project.wait_for("En total hay 200.")
    assert "(cola platform, tarea " in project.output()
    assert project.output().count("En total hay") < 10


def test_a_bad_services_file_starts_nothing(project: Project) -> None:
    project.append("bad.toml", "[services.mine]\ncomand = 'sh'")
    refused = project.run("VAR_DIR=other python -m experimento up --services bad.toml")
    assert (refused.returncode, refused.stderr.count("\n")) == (Exit.USAGE, 2)
    assert "bad.toml, línea 2: services.mine.command: falta" in refused.stderr
    assert "bad.toml, línea 3: services.mine.comand: no se conoce; ¿será «command»?" in refused.stderr
    assert not (project.folder / "other").exists()
