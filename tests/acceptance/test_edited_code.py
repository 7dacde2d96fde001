"""A user edits the project and starts more processes beside `up`."""

import re
from collections.abc import Iterator

import pytest

from comun.installation import ROOT
from experimento.exits import Exit
from experimento.supervision.loaded_code import describe_loaded_code
from tests.support.edited_project import Project, copied
from tests.support.waiting import free_port, wait_until

RESTART = "python -m experimento restart "


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Project]:
    with copied(tmp_path_factory.mktemp("project")) as project:
        project.up("env RECEPTOR_AVAILABILITY=0.25 python -m experimento up")
        yield project


@pytest.mark.parametrize(
    ("name", "files"),
    [
        ("monitor", ["monitor/app.py"]),  # first, while the fork server is in use
        ("api", ["monitor/web.py", "observatorio/panel/api.py", "comun/config/settings.py", "comun/signals.py"]),
        (
            "platform",
            ["comun/messaging/bus.py", "comun/installation.py", "comun/__init__.py", "experimento/__init__.py"],
        ),
    ],
)
def test_restart_loads_edited_code(project: Project, name: str, files: list[str]) -> None:
    for file in files:
        project.append(file, f"print('{name} loaded {file}', flush=True)")
    restarted = project.run(RESTART + name)
    assert restarted.returncode == Exit.MET, restarted.stderr
    wait_until(lambda: all(f"{name} loaded {file}" in project.read(f"var/logs/{name}.log") for file in files), 10)
    edits = describe_loaded_code(project.folder / "var", 0, project.folder)["edits"]
    assert {edit["file"] for edit in edits} >= set(files) - {"experimento/__init__.py"}


@pytest.mark.parametrize(("name", "file"), [("api", "monitor/web.py"), ("platform", "comun/messaging/bus.py")])
def test_restart_reports_a_syntax_error_and_works_once_it_is_fixed(project: Project, name: str, file: str) -> None:
    source = project.read(file)
    project.append(file, "def broken(:")
    failed = project.run(RESTART + name)
    (project.folder / file).write_text(source)
    assert failed.returncode == Exit.UNAVAILABLE
    assert f"«{name}» no arranca" in failed.stderr
    assert f'{file}", line {len(source.splitlines()) + 2}' in failed.stderr
    assert "SyntaxError" in failed.stderr

    fixed = project.run(RESTART + name)
    assert fixed.returncode == Exit.MET, fixed.stderr
    assert project.get("/status?wait=20").status_code == 200


def test_restart_reports_an_api_whose_processes_fail_in_turns(project: Project) -> None:
    source = project.read("monitor/app.py")
    in_turns = "import fcntl, time\nturn = open('turn', 'w')\nfcntl.flock(turn, fcntl.LOCK_EX)\ntime.sleep(1)"
    project.append("monitor/app.py", f"{in_turns}\nraise RuntimeError('no database')")
    failed = project.run(RESTART + "api")
    (project.folder / "monitor/app.py").write_text(source)
    fixed = project.run(RESTART + "api")
    assert ("«api» no arranca" in failed.stderr, "no database" in failed.stderr) == (True, True), failed.stderr
    assert fixed.returncode == Exit.MET, fixed.stderr


def test_an_api_that_refuses_every_request_still_counts_as_ready(project: Project) -> None:
    source = project.read("monitor/app.py")
    project.append("monitor/app.py", "app.before_request(lambda: ('', 401))")
    restarted = project.run(RESTART + "api")
    status = project.get("/health/live").status_code
    (project.folder / "monitor/app.py").write_text(source)
    assert project.run(RESTART + "api").returncode == Exit.MET
    assert (restarted.returncode, status) == (Exit.MET, 401)


def test_the_documented_extra_worker_and_inspect_find_the_running_broker(project: Project) -> None:
    (command,) = re.findall(r"^celery -A .* worker .*$", (ROOT / "docs/extending.md").read_text(), re.MULTILINE)
    worker = project.start("extra", command)
    project.wait_for(" ready.", "extra")
    wait_until(lambda: f"callcenter {worker.pid}" in project.run("COLUMNS=120 python -m experimento status").stdout, 20)
    pinged = project.run("cd plataforma_de_mensajes && celery -A app.celery inspect ping --timeout 5")
    assert f"callcenter-{worker.pid}@" in pinged.stdout, pinged.stdout + pinged.stderr
    assert "p=0.25" in project.run("python -m experimento receptor").stdout  # the experiment is still the same
    project.stop("extra")


def test_flask_run_finds_the_running_broker(project: Project) -> None:
    port = free_port()
    project.start("flask", f"flask run --port={port}", "monitor")
    assert project.get("/status?wait=20", port).status_code == 200
    project.stop("flask")


def test_a_script_that_imports_an_app_finds_the_running_broker(project: Project) -> None:
    send = "celery.send_task('write_log', ['Script', 'hola', '2026-01-01'], queue='logs')"
    project.append("script.py", f"from plataforma_de_mensajes.app import celery\n{send}")
    sent = project.run("python script.py")
    assert sent.returncode == 0, sent.stderr
    wait_until(lambda: "[2026-01-01] - Script - hola" in project.read("logs.txt"), 20)
