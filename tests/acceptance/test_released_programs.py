"""Scripts, role files and an exported fault file of earlier releases run unchanged on today's code."""

import json
import re
import shutil

import pytest

from experimento.exits import Exit
from tests.support.edited_project import copied
from tests.support.releases import FIRST, FIXTURES, LAST, RELEASES, drop_identical
from tests.support.waiting import free_port, wait_until

FIRST_PROGRAMS = FIXTURES / FIRST / "programs"
ADDED_ROUTE = """
@app.get("/hello/<name>")
def hello(name):
    return {"hello": name}
"""  # from docs/extending.md


def read_role_files(release):
    """Return the text of a release's launchers and other editable modules, by their path in the project."""
    paths = (FIXTURES / release / "programs").glob("*.*.py.txt")
    return {path.stem.replace(".", "/", 1): path.read_text() for path in paths}


def find_last_alike(release):
    """Return the last release with the same role files. One suite serves them all."""
    return next(other for other in reversed(RELEASES) if read_role_files(other) == read_role_files(release))


def each_distinct(name):
    """Run a test with each distinct `program` of this name. `project` has the role files of its release."""
    cases = []
    for program in drop_identical(FIXTURES / release / "programs" / name for release in RELEASES[1:]):
        release = program.parents[1].name
        cases.append(pytest.param(find_last_alike(release), program, id=release))
    return pytest.mark.parametrize(("project", "program"), cases, indirect=["project"], scope="module")


@pytest.fixture(scope="module")
def project(request, tmp_path_factory):
    """A running suite with a release's role files in place of today's, and a route added to its `monitor/app.py`."""
    with copied(tmp_path_factory.mktemp("released")) as project:
        for name, text in read_role_files(request.param).items():
            (project.folder / name).write_text(text)
        project.append("monitor/app.py", ADDED_ROUTE)
        project.env["PYTHONPATH"] = str(project.folder)  # for `chaos`, which does not search the working directory
        project.up()
        yield project


def latest_accounting(runs):
    return json.loads((runs / "summary.json").read_text())["accounting"]


@pytest.mark.parametrize("project", [name for name in RELEASES[1:] if find_last_alike(name) == name], indirect=True)
def test_the_released_role_files_serve_an_added_route_and_carry_a_check_to_both_files(project):
    assert project.get("/hello/Ana").json() == {"hello": "Ana"}
    assert project.get("/status?wait=20").json()["status"] in ("available", "unavailable")
    wait_until(lambda: "isponible" in project.read("call_center_status.txt"), 60)
    wait_until(lambda: "Respuesta recibida" in project.read("logs.txt"), 60)


@each_distinct("test_monitor.py.txt")
def test_the_released_availability_test_passes(project, program):
    shutil.copy(program, project.folder / "test_monitor.py")
    done = project.run("python test_monitor.py --threads 20 --requests 20 --pause 0")
    assert done.returncode in (Exit.MET, Exit.INCONCLUSIVE), done.stdout + done.stderr
    assert "Número de peticiones con éxito: 400\n" in done.stdout
    assert "El sistema cumple con la disponibilidad esperada" in done.stdout
    assert project.run("python -m experimento verify").returncode == Exit.MET


@each_distinct("locustfile.py.txt")
def test_the_released_locustfile_writes_a_judged_run(project, program):
    shutil.copy(program, project.folder / "locustfile.py")
    options = f"--headless -H http://127.0.0.1:{project.port} -u 4 -r 4 -t 3s --run-folder locust-run"
    done = project.run(f"python -m locust -f locustfile.py {options}")
    assert done.returncode in (Exit.MET, Exit.INCONCLUSIVE), done.stdout + done.stderr
    assert any('"accepted"' in path.read_text() for path in project.folder.glob("locust-run/records*.jsonl"))
    assert latest_accounting(project.folder / "locust-run")["lost"]["count"] == 0


@pytest.mark.parametrize("project", [LAST], indirect=True)
def test_the_load_scripts_of_the_first_release_write_reconciled_runs(project):
    for name in ("test_monitor.py", "locustfile.py"):
        shutil.copy(FIRST_PROGRAMS / f"{name}.txt", project.folder / f"first_{name}")
    locust = f"--headless -H http://127.0.0.1:{project.port} -u 4 -r 4 -t 2s --run-folder first-locust"
    for command, folder in (
        ("python first_test_monitor.py --threads 5 --requests 4 --pause 0", "runs/latest"),
        (f"python -m locust -f first_locustfile.py {locust}", "first-locust"),
    ):
        done = project.run(command)
        assert done.returncode == Exit.INCONCLUSIVE, done.stdout + done.stderr
        accounting = latest_accounting(project.folder / folder)
        assert accounting["accepted"] > 0
        assert accounting["clean"]


@each_distinct("platform-kill.json")
def test_the_released_fault_file_kills_the_platform_and_loses_nothing(project, program):
    document = program.read_text().replace("/srv/suite", str(project.folder))
    (project.folder / "fault.json").write_text(document)
    before = project.processes()["platform"].pid
    done = project.run("chaos --no-version-check --settings none.yaml run fault.json")
    journal = json.loads(project.read("journal.json"))
    assert journal["status"] == "completed", done.stdout + done.stderr
    assert {step["status"] for step in journal["run"]} == {"succeeded"}
    assert project.processes()["platform"].pid != before
    assert latest_accounting(project.folder / "runs" / "faults-platform-kill" / "latest")["lost"]["count"] == 0


def test_the_launchers_of_the_first_release_carry_a_check_to_both_files(tmp_path):
    roles = {"monitor": "monitor", "plataforma_de_mensajes": "platform", "receptor_de_callcenter": "callcenter"}
    with copied(tmp_path) as project:
        project.start("broker", f"python -m experimento broker --port {free_port()}")
        announced = wait_until(lambda: re.search(r"export BROKER_URL=(\S+)\n", project.read("broker.out")), 30)
        project.env["BROKER_URL"] = announced[1]
        for role, queue in (roles | {"log_manager": "logs"}).items():
            shutil.copy(FIRST_PROGRAMS / f"{role}.app.py.txt", project.folder / role / "app.py")
            project.start(role, f"celery -A {role}.app.celery worker --pool=solo -Q {queue}")
        project.start("api", f"flask run --port={project.port}", "monitor")
        wait_until(lambda: project.get("/status?wait=20").status_code == 200, 90)
        wait_until(lambda: "isponible" in project.read("call_center_status.txt"), 60)
        assert project.get("/api/state").json()["checks"]
        assert "suite_checks_total" in project.get("/metrics").text
