"""What the READMEs, manual and help of the last release showed (tests/fixtures) still works on today's code."""

import json
import os
import re
import shlex
import shutil
import sys
import tomllib
from contextlib import suppress
from itertools import takewhile
from pathlib import Path

import click
import pytest
import requests

from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.installation import ROOT
from experimento.__main__ import main
from experimento.cli.options.requirements import parse_requirements
from experimento.exits import Exit
from experimento.runs.latency import HOPS
from experimento.supervision import services
from experimento.system.reading import read_system
from test_monitor import command as load_script
from tests.support import forks
from tests.support.releases import FIXTURES, LAST, assert_shows, read_documented
from tests.support.targets_file import read_targets
from tests.support.waiting import free_port, wait_until

each_language = pytest.mark.parametrize("language", ["es", "en"])
SAMPLES = [path.relative_to(FIXTURES) for path in sorted(FIXTURES.glob("*/samples/**/*.toml"))]
EXAMPLE = "examples/store/experiment.toml"


@pytest.fixture(scope="module")
def interface():
    done = forks.run([sys.executable, str(FIXTURES / "describe.py")], env=os.environ | {"PYTHONPATH": str(ROOT)})
    assert done.returncode == 0, done.stderr
    return json.loads(done.stdout)["interface"]


def test_every_option_fault_setting_route_and_python_name_is_still_there(interface):
    released = read_documented()["interface"]
    missing = [entry for kind, entries in released.items() for entry in entries if entry not in interface[kind]]
    assert not missing, "\n".join(missing)


def parse(command, words, parent=None):
    """Parse a command line as click does before it runs the command."""
    if isinstance(command, click.Group) and words and not words[0].startswith("-"):
        context = click.Context(command, parent)
        _name, subcommand, rest = command.resolve_command(context, words)
        return parse(subcommand, rest, context)
    with command.make_context(command.name, words, parent) as context:
        system = context.params.get("described")
        return parse_requirements(context.params.get("texts") or (), system.hops if system else HOPS, with_fault=True)


def test_every_documented_command_line_is_accepted(tmp_path, monkeypatch):
    monkeypatch.chdir(shutil.copytree(FIXTURES / LAST / "samples", tmp_path / "samples"))
    for name in ("experiment.toml", "mine.toml", "voting.toml"):  # the files that the lines name
        shutil.copy(EXAMPLE, name)
    shutil.copytree(Path(EXAMPLE).parent, "shop")
    Path("examples/replicas").mkdir(parents=True, exist_ok=True)
    shutil.copy(EXAMPLE, "examples/replicas/tactics.toml")
    for name in ("services.toml", "targets.toml", "login.txt", "upload.txt"):
        Path(name).touch()
    Path("monitor.toml").write_text('[monitor]\ncommand = "python my_monitor.py"\ndown = "DOWN"\nup = "UP"\n')
    Path("aceptadas.txt").write_text("019b5a3c-7e21-7145-9c0d-52f1a8e4b6d7\n")
    shutil.copytree(next(FIXTURES.glob(f"{LAST}/runs/*-es")), "runs/latest")
    for name in ("FOLDER", "20261229-101500-diagnostico"):
        Path("runs", name).mkdir()
    refused = []
    for line in read_documented()["commands"]:
        words = shlex.split(line.replace("$EXPERIMENT", EXAMPLE), comments=True)
        variables = dict(word.split("=", 1) for word in takewhile(lambda word: "=" in word, words))
        words = list(takewhile(lambda word: word not in (">", ">>", "|", "&&", "||"), words))
        try:
            Settings.load(variables)
            for name, command in {"experimento": main, "test_monitor.py": load_script}.items():
                if name in words:
                    parse(command, words[words.index(name) + 1 :])
        except (click.ClickException, SuiteError) as exc:
            refused.append(f"{line}: {exc!r:.200}")
    assert not refused, "\n".join(refused)


def look_up(name):
    """Give a value to the variables that the samples require, and leave the others to their defaults."""
    if name == "APP_BROKER_URL":
        return "redis://127.0.0.1:1/0"
    return "sample-secret-0123" if re.search("TOKEN|PASSWORD", name) else None


@pytest.mark.parametrize("sample", SAMPLES, ids=str)
def test_every_sample_file_loads_without_a_warning(sample, tmp_path, caplog):
    text, path = (FIXTURES / sample).read_text(), tmp_path / sample.name
    tables = tomllib.loads(text)
    for name in ("experiment.env", "clip.mp4", "ca.pem"):
        (tmp_path / name).touch()
    if "services" in tables:
        assert services.read(FIXTURES / sample, services.build_environment(Settings()))
    elif "target" in tables:
        assert read_targets(FIXTURES / sample, look_up)
    else:  # the manual shows an experiment file in parts
        if "long_tasks" in tables:  # the tutorial shows these keys without their table
            text = f"[app]\n{text}"
        elif "prepare" in tables:
            text = f"[put]\n{text}"
        tables = tomllib.loads(text)
        name = "" if "name" in tables else 'name = "sample"\n'
        path.write_text(name + text + ("" if "put" in tables else '[put]\ncommand = "echo {id}"\n'))
        read_system(path, look_up)
    assert not caplog.text


@each_language
def test_the_availability_test_prints_the_lines_of_the_readme(suite, language, tmp_path):
    argv = [sys.executable, str(ROOT / "test_monitor.py"), "--threads", "50", "--pause", "50ms"]
    done = forks.run(argv, cwd=tmp_path, env=suite.env | {"LANGUAGE": language})
    assert done.returncode == Exit.MET, done.stdout[-3_000:] + done.stderr
    assert_shows(done.stdout, language, "python test_monitor.py")


def test_a_check_gets_the_response_of_the_readme(suite):
    status, *headers, body = read_documented()["output"]["en"]["curl -i http://127.0.0.1:5000/status"]
    response = requests.get(f"{suite.url}/status", timeout=60)
    ids = json.loads(body)["id"], response.json()["id"]
    assert f"HTTP/1.1 {response.status_code} {response.reason}" == status
    assert {header.replace(*ids) for header in headers} <= {f"{key}: {text}" for key, text in response.headers.items()}
    assert response.text.strip() == body.replace(*ids)


def test_every_route_answers_with_its_released_fields_and_metrics(suite):
    def list_missing(path, fields):
        response = requests.get(suite.url + path, timeout=60)
        assert response.status_code == 200, path
        is_json = "json" in response.headers["Content-Type"]
        return set(fields) - set(response.json() if is_json else re.findall(r"(?m)^# TYPE (\w+)", response.text))

    requests.get(f"{suite.url}/status?wait=30", timeout=60)  # some figures appear with the first check
    for path, fields in read_documented()["responses"].items():
        with suppress(AssertionError):
            wait_until(lambda path=path, fields=fields: not list_missing(path, fields), 20, step=0.2)
        assert list_missing(path, fields) == set(), path


def test_a_released_targets_file_and_services_file_run_as_they_did(launch_suite, tmp_path):
    """The service's file is from bce1f6a, which expanded no variables."""
    targets = (FIXTURES / "6bb242ff" / "samples" / "README-1.toml").read_text().replace("8001", str(free_port()))
    (tmp_path / "targets.toml").write_text(re.sub(r"(?m)^name = .*", r'\g<0>\ninterval = "0.5s"', targets))
    (tmp_path / "services.toml").write_text("""
        [services.logger]
        command = ["sh", "-c", "echo format $FORMAT; exec sleep 600"]
        env = { FORMAT = "${asctime}" }
    """)
    options = ("--targets", str(tmp_path / "targets.toml"), "--services", str(tmp_path / "services.toml"))
    suite = launch_suite(options=options, MONITOR_WORKERS="1").wait_ready()
    wait_until(lambda: "format ${asctime}\n" in suite.log("logger"), 30)
    assert suite.output().count("${asctime} se deja tal cual") == 1

    def read_states():
        items = requests.get(f"{suite.url}/api/targets", timeout=60).json()["items"]
        return {item["name"]: item["state"] for item in items if item["name"] != "default"}

    assert requests.get(f"{suite.url}/heartbeat/backup", timeout=60).ok
    wait_until(lambda: read_states() == {"site": "down", "backup": "up"}, 60, step=0.2)
