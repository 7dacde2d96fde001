"""A checkout's `.env` describes one suite, whichever way it is started and whichever command asks for it."""

import json

import pytest
import requests

from comun.installation import ROOT
from experimento.exits import Exit
from tests.support.edited_project import copied
from tests.support.waiting import wait_until

CANARY = "canary-0123456789"
ROUTE = """
import os

@app.get("/key")
def key():
    return {"key": os.environ["API_KEY"], "stray": os.environ.get("STRAY"), "seed": settings.receptor_seed}
"""
OWN_SETTINGS = {"key": "mine", "stray": None, "seed": 0}


@pytest.fixture
def project(tmp_path):
    with copied(tmp_path / "project") as project:
        del project.env["MONITOR_PORT"]
        (project.folder / "test_monitor.py").write_bytes((ROOT / "test_monitor.py").read_bytes())
        project.append("token", CANARY)
        project.append(
            ".flaskenv", f"RECEPTOR_AVAILABILITY=1\nMONITOR_PORT={project.port}\nAPI_KEY=mine\nFLASK_DEBUG=1"
        )
        project.append(".env", "RECEPTOR_AVAILABILITY=0\nMONITOR_TOKEN_FILE=token\nVAR_DIR=data\nLOGS_DIR=out")
        project.append("monitor/app.py", ROUTE)
        project.append("receptor_de_callcenter/tasks.py", 'import os\nKEY = os.environ["API_KEY"]')
        yield project


def assert_runs_as_described(project):
    assert project.get("/status").status_code == 401
    url = f"http://127.0.0.1:{project.port}"
    headers = {"Authorization": f"Bearer {CANARY}"}
    assert requests.get(f"{url}/status?wait=30", headers=headers, timeout=60).json()["status"] == "unavailable"
    assert requests.get(f"{url}/key", headers=headers, timeout=60).json() == OWN_SETTINGS
    wait_until(lambda: "No disponible" in project.read("out/call_center_status.txt"), 30)
    test = project.run("python test_monitor.py --threads 2 --requests 1")
    assert "con éxito: 2" in test.stdout, test
    for command in ("status", "verify", "receptor", "dead-letters"):
        done = project.run(f"python -m experimento {command}")
        assert done.returncode == 0, done


def test_up_applies_the_files_and_the_commands_find_its_suite(project):
    project.append(".env", "COMPOSE_PROJECT_NAME=x\nPORT=80\nRUNS_DIR=results")
    project.up()
    assert "Tomado de .env: RECEPTOR_AVAILABILITY, MONITOR_TOKEN_FILE," in project.output()
    assert_runs_as_described(project)
    run = project.read("results/latest/run.json")
    assert '"RECEPTOR_AVAILABILITY": "0.0"' in json.dumps(json.loads(run))
    assert CANARY not in run + project.output()

    project.append(".env", "RECEPTOR_SEED=7")  # a restarted child keeps the settings of `up`
    assert project.run("python -m experimento restart api").returncode == 0
    assert_runs_as_described(project)
    assert project.run("python -m experimento stop").returncode == 0


def test_the_six_terminals_share_the_roots_files_and_find_the_broker(project):
    project.append("monitor/.env", "RECEPTOR_SEED=7\nSTRAY=1\nAPI_KEY=stray\nLOGS_DIR=stray\nVAR_DIR=stray")
    project.start("broker", "python -m experimento broker")
    project.wait_for("por sí solos", "broker")
    assert "BROKER_URL" not in project.output("broker")
    folders = {"logs": "log_manager", "monitor": "monitor"}
    folders |= {"platform": "plataforma_de_mensajes", "callcenter": "receptor_de_callcenter"}
    for queue, folder in folders.items():
        project.start(queue, f"celery -A app.celery worker --loglevel=info --pool=solo -Q {queue}", folder)
    project.start("api", f"flask run --port={project.port}", "monitor")  # with its reloader, by FLASK_DEBUG
    for queue in folders:
        project.wait_for(" ready.", queue)
    assert_runs_as_described(project)


def test_only_a_command_about_the_suite_reads_the_files(project):
    project.append(".env", "set MONITOR_TOKEN=x")
    project.append("other.toml", 'name = "a"\n[put]\nurl = "${MISSING}"')
    project.append("own.toml", 'name = "a"\n[put]\nurl = "${SUITE_URL}"')
    project.append("targets.toml", "[[target]]")
    about_suite = ("status", "load", "faults list", "check targets.toml", "load --experiment own.toml")
    about_others = ("account missing", "check other.toml", "load --experiment other.toml", "diagnose", "init")
    for command in (*about_suite, *about_others):
        done = project.run(f"python -m experimento {command}")
        assert (".env, línea" in done.stderr) is (command in about_suite), done


def test_a_temporary_suite_does_not_join_the_broker_of_the_file(project):
    project.append(".env", "BROKER_URL=unix:///missing/broker.sock")
    done = project.run("python -m experimento faults run platform-kill --threads 2 --duration 10s")
    assert done.returncode in (Exit.MET, Exit.NOT_MET, Exit.INCONCLUSIVE), done
    assert not project.read("out/logs.txt")


@pytest.mark.parametrize("command", ["python -m experimento up", "flask --app monitor.app routes"])
def test_what_notepad_and_its_users_get_wrong_is_refused_until_it_is_mended(project, command):
    (project.folder / ".env").rename(project.folder / ".env.txt")
    project.append(".env.txt", r'RUNS_DIR="C:\temp\runs"')
    misnamed = project.run(command)
    assert misnamed.returncode
    assert project.run(misnamed.stderr.partition("nombre con: ")[2].replace("\n", " ")).returncode == 0
    quoted = project.run(command)
    assert quoted.returncode
    assert "Quite las comillas" in " ".join(quoted.stderr.split())
