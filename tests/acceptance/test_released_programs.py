"""Scripts, launchers and an exported fault file of earlier releases run unchanged on today's code."""

import json
import re
import shutil

import pytest

from experimento.exits import Exit
from tests.support.edited_project import copied
from tests.support.releases import FIRST, FIXTURES, RELEASES
from tests.support.waiting import free_port, wait_until

FIRST_PROGRAMS = FIXTURES / FIRST / "programs"
COPIES = ("test_monitor.py", "locustfile.py", "monitor/app.py", "plataforma_de_mensajes/app.py")


@pytest.fixture(scope="module", params=RELEASES[1:])
def programs(request):
    return FIXTURES / request.param / "programs"


@pytest.fixture(scope="module")
def project(programs, tmp_path_factory):
    """A running suite whose monitor and platform start from the released launchers."""
    with copied(tmp_path_factory.mktemp("released")) as project:
        for name in COPIES:
            shutil.copy(programs / f"{name.replace('/', '.')}.txt", project.folder / name)
        project.env["PYTHONPATH"] = str(project.folder)  # for `chaos`, which does not search the working directory
        project.up()
        yield project


def list_releases_with_own(program):
    """Of the releases that have the very same program, return only the last."""
    by_content = {(FIXTURES / name / "programs" / program).read_bytes(): name for name in RELEASES[1:]}
    return list(by_content.values())


def latest_accounting(runs):
    return json.loads((runs / "summary.json").read_text())["accounting"]


def test_the_released_availability_test_passes(project):
    done = project.run("python test_monitor.py --threads 20 --requests 20 --pause 0")
    assert done.returncode in (Exit.MET, Exit.INCONCLUSIVE), done.stdout + done.stderr
    assert "Número de peticiones con éxito: 400\n" in done.stdout
    assert "El sistema cumple con la disponibilidad esperada" in done.stdout
    assert project.run("python -m experimento verify").returncode == Exit.MET


@pytest.mark.parametrize("programs", list_releases_with_own("locustfile.py.txt"), indirect=True, scope="module")
def test_the_released_locustfile_writes_a_judged_run(project):
    options = f"--headless -H http://127.0.0.1:{project.port} -u 4 -r 4 -t 3s --run-folder locust-run"
    done = project.run(f"python -m locust -f locustfile.py {options}")
    assert done.returncode in (Exit.MET, Exit.INCONCLUSIVE), done.stdout + done.stderr
    assert any('"accepted"' in path.read_text() for path in project.folder.glob("locust-run/records*.jsonl"))
    assert latest_accounting(project.folder / "locust-run")["lost"]["count"] == 0


@pytest.mark.parametrize("programs", RELEASES[-1:], indirect=True)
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


@pytest.mark.parametrize("programs", list_releases_with_own("platform-kill.json"), indirect=True, scope="module")
def test_the_released_fault_file_kills_the_platform_and_loses_nothing(project, programs):
    document = (programs / "platform-kill.json").read_text().replace("/srv/suite", str(project.folder))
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
