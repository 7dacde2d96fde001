"""The wheel, installed as a tool and used from a folder that is no checkout."""

import json
import os
import re
import shlex
import shutil
import signal
import subprocess
import sys
import zipfile
from contextlib import contextmanager
from pathlib import Path

import pytest
import requests

from comun.installation import ROOT
from experimento.exits import Exit
from tests.areas import NOT_SOURCE
from tests.support.compose import as_user, mount_volumes
from tests.support.packaging import UV, git_repository, locked_versions, run, user_environment
from tests.support.waiting import free_port, missing, running_for, wait_until
from tests.support.watched import serving_world

ROLES = "log_manager monitor plataforma_de_mensajes receptor_de_callcenter"
PACKAGES = f"celery_accounting celery_proof comun experimento observatorio {ROLES}"
NOBODY = 65_534


class Tool:
    """The suite as `uv tool install` leaves it."""

    def __init__(self, folder):
        git_repository(folder / "source")
        run(UV, "build", "--out-dir", folder / "dist", folder / "source")  # the wheel is built from the sdist
        (self.wheel,) = folder.glob("dist/*.whl")
        self.env = user_environment(UV_TOOL_DIR=folder / "tools", UV_TOOL_BIN_DIR=folder / "bin")
        self.env["PATH"] = f"{folder / 'bin'}:{self.env['PATH']}"
        self.env["MONITOR_PORT"] = str(free_port())  # `status` would ask another test's API at the default port
        options = ("--python", sys.executable, "--constraints", locked_versions(folder))
        run(UV, "tool", "install", *options, self.wheel, env=self.env)
        self.prefix = folder / "tools" / "experimento-de-disponibilidad"

    def files(self):
        return {path for path in self.prefix.rglob("*") if "__pycache__" not in path.parts}

    def run(self, folder, *words, **variables):
        env = self.env | variables
        return subprocess.run(["experimento", *words], cwd=folder, env=env, capture_output=True, text=True, check=False)

    @contextmanager
    def up(self, folder, **variables):
        """Run the suite in a folder, and yield its URL."""
        port, console = free_port(), folder.parent / "console.txt"
        argv, env = ["experimento", "up", "--port", str(port)], self.env | variables
        with (
            console.open("w") as file,
            subprocess.Popen(argv, cwd=folder, env=env, stdout=file, stderr=file) as process,
        ):
            try:
                wait_until(lambda: "Todo listo" in console.read_text() or process.poll() is not None, 40)
                assert process.poll() is None, console.read_text()
                assert "test_monitor.py" not in console.read_text()  # only a checkout has it
                yield f"http://127.0.0.1:{port}"
            finally:
                process.send_signal(signal.SIGINT)
        assert running_for(folder) == []


@pytest.fixture(scope="module")
def tool(tmp_path_factory):
    return Tool(tmp_path_factory.mktemp("tool"))


@pytest.fixture
def folder(tmp_path):
    (tmp_path / "mi proyecto").mkdir()
    return tmp_path / "mi proyecto"


def test_the_wheel_has_every_file_of_the_packages_and_no_other(tool):
    tracked = run("git", "ls-files", "--cached", "--others", "--exclude-standard", *PACKAGES.split(), cwd=ROOT).split()
    shipped = {name for name in zipfile.ZipFile(tool.wheel).namelist() if ".dist-info/" not in name}
    wheel, start = zipfile.ZipFile(tool.wheel), "start_celery_accounting.pth"
    assert wheel.read(start) == wheel.read(f"celery_accounting/{start}")
    shipped = shipped - {start} | {f"comun/{start}"}  # the build moves it beside the packages
    tracked = [name for name in tracked if not name.startswith((*NOT_SOURCE, "celery_proof/docs"))]
    assert shipped == {name for name in tracked if not name.endswith(".po") and (ROOT / name).exists()}


def test_the_suite_works_from_any_folder_and_keeps_its_state_there(tool, folder):
    for decoy in ("monitor/__init__.py", "comun/__init__.py", "experimento/__init__.py", "celery.py", "flask.py"):
        (folder / decoy).parent.mkdir(exist_ok=True)
        (folder / decoy).write_text("raise SystemExit('the user has a module of this name')\n")
    (folder / "mine.py").write_text("def is_up(check_id):\n    return False\n")
    installed = tool.files()
    with tool.up(folder, RECEPTOR_MODEL="python:mine:is_up") as url:
        assert requests.get(f"{url}/status?wait=30", timeout=60).json()["status"] == "unavailable"
        panel = requests.get(url, headers={"Accept-Language": "en"}, timeout=60).text
        assert "Check status" in panel
        assets = re.findall(r'(?:src|href)="(/?static/[^"]+)"', panel)
        assert {requests.get(f"{url}/{path.lstrip('/')}", timeout=60).status_code for path in assets} == {200}

        load = tool.run(folder, "load", "--threads", "10", "--requests", "50", "--pause", "0", "--require", "lost==0")
        assert load.returncode == 0, load.stdout + load.stderr
        assert "<html" in (folder / "runs" / "latest" / "report.html").read_text()

        order = {"threads": 2, "requests": 1, "name": "panel"}
        assert requests.post(f"{url}/api/runs", json=order, timeout=60).status_code == 202
        wait_until(lambda: list(folder.glob("runs/*panel*/summary.json")), 30)

        verified = tool.run(folder, "verify")
        assert verified.returncode == 0, verified.stdout + verified.stderr
    assert (folder / "call_center_status.txt").read_text() == "No disponible :(\n" * 503
    assert (folder / "logs.txt").read_text().count("\n") == 5 * 503
    assert (folder / "var").is_dir()
    assert tool.files() == installed

    fault = tool.run(folder, "faults", "run", "platform-kill", "--threads", "20", "--duration", "10s")
    assert "perdidas 0 · duplicadas 0" in fault.stdout, fault.stdout + fault.stderr
    assert tool.files() == installed


def test_hints_name_the_command_as_it_was_typed(tool, folder):
    assert tool.run(folder, "status").stderr.endswith("Se arranca con: experimento up\n")
    assert "python -m" not in tool.run(folder, "load", "--help").stdout
    python = tool.prefix / "bin" / "python"
    module = subprocess.run(
        [python, "-m", "experimento", "status"], cwd=folder, env=tool.env, capture_output=True, text=True, check=False
    )
    assert module.stderr.endswith(f"Se arranca con: {python} -m experimento up\n")


def test_the_printed_command_installs_celery_accounting_and_nothing_else(tool, folder):
    answer = tool.run(folder, "account")
    command = re.search(r"pip install \S+celery_accounting'?", answer.stdout + answer.stderr)
    assert command, answer.stdout + answer.stderr
    installed = tool.files()
    run(UV, "venv", "--python", sys.executable, cwd=folder)
    run(UV, *shlex.split(command[0]), cwd=folder)
    packages = json.loads(run(UV, "pip", "list", "--format", "json", cwd=folder))
    assert [package["name"] for package in packages] == ["celery-accounting"]
    assert tool.files() == installed


def test_a_missing_dependency_is_named_with_a_command_that_restores_it(tool, folder):
    run(UV, "pip", "uninstall", "--python", tool.prefix / "bin" / "python", "orjson")
    answer = tool.run(folder, "status", LANGUAGE="en")
    assert answer.returncode == 69
    complaint, _, command = answer.stderr.partition(". Reinstall with: uv ")
    run(UV, *shlex.split(command))
    assert complaint == "Packages are missing or too old: orjson"
    assert "No hay ninguna suite" in tool.run(folder, "status").stderr


def read_unit(tool, folder):
    """Return the systemd unit, with the tool as its program and its other paths inside `folder`."""
    text = (ROOT / "deploy" / "experimento.service").read_text().replace("/opt/experimento", str(tool.prefix))
    return re.sub(r"/(etc|var/lib)/experimento", lambda path: str(folder / Path(path[1]).name), text)


def test_systemd_accepts_the_unit(tool, tmp_path):
    if not shutil.which("systemd-analyze"):
        missing("systemd-analyze is not installed: apt-get install systemd")
    (unit := tmp_path / "experimento.service").write_text(read_unit(tool, tmp_path))
    done = subprocess.run(["systemd-analyze", "verify", unit], capture_output=True, text=True, check=False)
    assert done.returncode == 0, done.stderr
    assert unit.name not in done.stdout + done.stderr  # an unknown key or value is only a warning


def test_the_units_command_runs_unprivileged_with_the_example_variables(tool, tmp_path):
    if sys.platform != "linux" or (os.getuid() == 0 and subprocess.call(["unshare", "--mount", "true"])):
        missing("the unit needs Linux and, to leave root, mount namespaces")
    unit = dict(re.findall(r"(?m)^(\w+)=(.*)", read_unit(tool, tmp_path)))
    state, console = Path(unit["WorkingDirectory"]), tmp_path / "journal.txt"
    variables = shlex.split((ROOT / "deploy" / "suite.env.example").read_text(), comments=True)
    terminal = {"PATH": tool.env["PATH"], "LANGUAGE": "en"}
    env = terminal | dict(line.split("=", 1) for line in (unit["Environment"], *variables))
    targets = Path(env["TARGETS"])
    state.mkdir(int(unit["StateDirectoryMode"], 8))
    targets.parent.mkdir()

    def as_service_user(*argv):
        if os.getuid():
            return ["env", "-C", state, *argv]
        os.chown(state, NOBODY, NOBODY)
        command = shlex.join(["env", "-C", str(state), *as_user({"user": NOBODY}), *argv])
        script = [*mount_volumes([state, targets.parent, tool.prefix, sys.base_prefix]), f"exec {command}"]
        return ["unshare", "--mount", "sh", "-ec", "\n".join(script)]

    program, *arguments = shlex.split(unit["ExecStart"])
    start = as_service_user(program, *arguments)
    targets.write_text("not TOML")
    refused = subprocess.run(start, env=env, capture_output=True, text=True, check=False)
    assert refused.returncode == int(unit["RestartPreventExitStatus"]), refused.stderr

    with serving_world() as world, console.open("w") as file:
        targets.write_text(world.describe("site"))
        env |= {"MONITOR_PORT": str(free_port()), "ALERT_WEBHOOK": f"{world.url}/alerts"}
        with subprocess.Popen(start, env=env, stdout=file, stderr=file) as process:
            try:
                wait_until(lambda: "Ready after" in console.read_text() or process.poll() is not None, 40)
                assert process.poll() is None, console.read_text()
                wait_until(lambda: "1 of 1 available" in run(*as_service_user(program, "status"), env=terminal), 30)
                assert "webhook: delivered" in run(*as_service_user(program, "test-alert"), env=terminal)
            finally:
                process.terminate()  # as KillMode=mixed does
    assert process.returncode == Exit.MET
    assert running_for(state) == []
    assert (state / "logs.txt").stat().st_uid != 0
