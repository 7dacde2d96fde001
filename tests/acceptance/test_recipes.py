"""The manual's recipes for Nagios, Kubernetes, cron and systemd, with only the variables that those would set."""

import os
import re
import shlex
import socket
import subprocess
import sys
from contextlib import contextmanager

import psutil
import pytest
import requests

from comun.config.env_files import SKIP_FILES
from comun.installation import ROOT
from experimento.exits import Exit
from experimento.supervision.running import read_supervised
from tests.support.systemd import listening_as_systemd
from tests.support.waiting import free_port, wait_until
from tests.support.watched import serving_world

PROGRAM = "/opt/experimento/bin/experimento"
UNIT = (ROOT / "deploy" / "experimento.service").read_text()
TOKEN = "change-me-0123456789"  # noqa: S105 the example of the manual
PATIENCE = 60  # seconds


class Host:
    """Runs a recipe's command with this checkout as its program, and its paths inside a folder."""

    def __init__(self, folder, world):
        self._folder = folder
        self.world = world
        self.file = folder / "targets.toml"
        self.port = free_port()
        self._env = {"PATH": os.defpath, "PYTHONPATH": str(ROOT), "VAR_DIR": str(folder / "var"), **SKIP_FILES}
        self._env["MONITOR_PORT"] = str(free_port())  # `status` would ask another test's API at the default port

    def _adapt(self, command):
        command = re.sub(r"/(etc|var/lib)/(nagios|experimento)", str(self._folder), command)
        return ["/bin/sh", "-c", command.replace(PROGRAM, f"{shlex.quote(sys.executable)} -m experimento")]

    def run(self, command):
        argv = self._adapt(command)
        return subprocess.run(argv, env=self._env, cwd=self._folder, capture_output=True, text=True, check=False)

    def wait_for_status(self, text):
        wait_until(lambda: text in self.run(f"{PROGRAM} status --lang en").stdout, PATIENCE, step=1)

    def build_service_command(self, *extra_variables):
        unit = dict(re.findall(r"(?m)^(\w+)=(.*)", UNIT))
        variables = shlex.split((ROOT / "deploy" / "suite.env.example").read_text(), comments=True)
        variables += [unit["Environment"], f"MONITOR_PORT={self.port}", f"ALERT_WEBHOOK={self.world.url}/alerts"]
        return f"exec env {shlex.join([*variables, *extra_variables])} {unit['ExecStart']}"

    @contextmanager
    def running_service(self, *extra_variables):
        argv = self._adapt(self.build_service_command(*extra_variables))
        journal = self._folder / "journal.txt"
        with (
            journal.open("w") as output,
            subprocess.Popen(argv, env=self._env, cwd=self._folder, stdout=output, stderr=output) as process,
        ):
            try:
                wait_until(lambda: "Ready after" in journal.read_text() or process.poll() is not None, PATIENCE)
                assert process.poll() is None, journal.read_text()
                yield journal
            finally:
                process.terminate()


@pytest.fixture
def host(tmp_path):
    with serving_world() as world:
        yield Host(tmp_path, world)


@pytest.fixture
def systemd():
    with listening_as_systemd() as notify_socket:
        yield notify_socket


@pytest.mark.parametrize(("page", "word"), [("targets.md", "available"), ("es/targets.md", "disponible")])
def test_the_plugin_and_the_probe_speak_the_language_of_their_page(host, page, word):
    text = (ROOT / "docs" / page).read_text()
    host.file.write_text(host.world.describe("emails"))
    plugin = re.findall(r"command_line +(.*)", text)[0].replace("$ARG1$", "emails")
    probe = re.findall(r"command: \[(.*)\]", text)[0].replace(",", "")
    assert host.run(plugin).stdout.startswith(f"OK - emails {word}:")
    assert host.run(probe).stdout.startswith(f"✓ emails  {word}:")
    assert host.run(f"{plugin} --colour").returncode == 3


@pytest.mark.parametrize("page", ["operations.md", "es/operations.md"])
def test_the_alias_has_the_user_folder_and_variables_of_the_unit(page):
    properties = re.findall(r" -p (\w+=\S+)", (ROOT / "docs" / page).read_text())
    assert set(properties) == set(
        re.findall(r"(?m)^(?:User|WorkingDirectory|EnvironmentFile)=.*", UNIT.replace("=-", "="))
    )


def test_the_service_starts_on_the_last_valid_file_and_alerts(host):
    valid = host.world.describe("site")
    host.file.write_text(valid)
    with host.running_service():
        host.file.write_text(valid + "intervall = 3\n")
    advice = host.run(f"BROKER_URL=redis://127.0.0.1:{free_port()} {PROGRAM} status").stderr
    assert f"--targets {host.file}" in advice
    assert host.run(f"{PROGRAM} up --targets {host.file}").returncode == Exit.USAGE
    with host.running_service():
        host.wait_for_status("1 of 1 available")
        wait_until(lambda: host.world.alerts, PATIENCE)
        host.file.write_text(valid)
        wait_until(lambda: len(host.world.alerts) > 1, PATIENCE)
    invalid, mended = (alert["message"] for alert in host.world.alerts)
    assert invalid.startswith("Invalid targets file\n")
    assert "intervall" in invalid
    assert mended.startswith("Targets file fixed\n")


def test_a_cron_job_reports_its_exit_status_after_any_parameter(host):
    host.file.write_text(f'[[target]]\nname = "job"\nheartbeat = "1h"\ninterval = "200ms"\ntoken = "{TOKEN}"\n')
    monitor = f"http://127.0.0.1:{host.port}"
    url = f"{monitor}/heartbeat/job?token={TOKEN}"

    def wait_for_state(state):
        wait_until(
            lambda: requests.get(f"{monitor}/api/targets/job", timeout=30).json()["state"] == state, PATIENCE, step=0.2
        )

    with host.running_service():
        host.wait_for_status("job: waiting for a heartbeat")
        for parameter in ("", "&rid=5b1c", "&create=1"):
            host.run(f'URL="{url}{parameter}"; curl -f "$URL/start"; false; curl -f "$URL/$?"')
            wait_for_state("down")
            host.run(f'URL="{url}&rid=2026/12/28"; curl -f "$URL/start"; curl -f "$URL"')  # 28 is no exit status
            wait_for_state("up")
        host.run(f"{PROGRAM} maintenance start job --for 1h").check_returncode()
        host.wait_for_status("job: in maintenance")


@pytest.mark.parametrize(
    ("variable", "cause"), [("TOK=", "TOK"), ("LOGS_KEPT=ten", "LOGS_KEPT=ten"), ("MONITOR_PORT={}", "--targets /")]
)
def test_a_service_that_cannot_start_alerts_once_and_then_recovers(host, systemd, tmp_path, variable, cause):
    service_variables = (f"TOK={TOKEN}", f"NOTIFY_SOCKET={systemd.address}")
    host.file.write_text('[[target]]\nname = "job"\nheartbeat = "1h"\ntoken = "${TOK}"\n')
    with socket.create_server(("127.0.0.1", 0)) as taken:
        command = host.build_service_command(*service_variables, variable.format(taken.getsockname()[1]))
        for _retry in range(2):
            assert host.run(command).returncode in (Exit.USAGE, Exit.UNAVAILABLE)
    assert systemd.read_messages() == []
    with host.running_service(*service_variables):
        assert systemd.read_messages() == [b"READY=1"]
        children = psutil.Process(read_supervised(tmp_path / "var").pid).children()
        assert {child.environ().get("NOTIFY_SOCKET") for child in children} == {None}
        wait_until(lambda: len(host.world.alerts) > 1, PATIENCE)
        assert host.run(command).returncode  # no alert: the first suite is still monitoring
    stopped, resumed = host.world.alerts
    assert "could not start" in stopped["message"]
    assert cause in stopped["message"]
    assert resumed["resolved"]
    assert "TOK" in host.run(f"BROKER_URL=redis://127.0.0.1:{free_port()} {PROGRAM} status").stderr.split()


def test_a_target_that_fails_during_maintenance_has_one_line_with_its_cause(host):
    host.file.write_text('[[target]]\nname = "job"\nheartbeat = "1h"\ninterval = "200ms"\n')
    with host.running_service("ALERT_WEBHOOK=") as journal:
        assert journal.read_text().count("no alert will be sent") == 1
        assert "job: has no maintenance" in host.run(f"{PROGRAM} maintenance stop job --lang en").stdout
        host.run(f"{PROGRAM} maintenance start job").check_returncode()
        host.wait_for_status("job: in maintenance")
        requests.get(f"http://127.0.0.1:{host.port}/heartbeat/job/7", timeout=30).raise_for_status()
        host.wait_for_status("job: in maintenance; ")
        assert host.run(f"{PROGRAM} status").stdout.count("job: ") == 1
