"""`up --targets`, as a user runs it."""

import json
import os
import signal
import socket
import sys
import threading
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer

import psutil
import pytest
import requests

from comun.ledger_format import ANSWERS, LOGS
from tests.acceptance.conftest import ROOT
from tests.support import forks
from tests.support.waiting import free_port, wait_until

FILE = """
[[target]]
name = "closed"
url = "tcp://127.0.0.1:{port}"
interval = "200ms"

[[target]]
name = "hanging"
url = "bernoulli?hang=100%"
interval = "200ms"
timeout = "1s"

[[target]]
name = "job"
heartbeat = "1h"
interval = "200ms"
"""
ANOTHER = '\n[[target]]\nname = "new"\nurl = "bernoulli?p=1"\n'


@pytest.fixture
def targets(tmp_path):
    path = tmp_path / "targets.toml"
    with socket.socket() as closed:  # bound but not listening, so no other test can take the port
        closed.bind(("127.0.0.1", 0))
        path.write_text(FILE.format(port=closed.getsockname()[1]))
        yield path


CANARY_FILE = """
[[target]]
name = "whole"
url = "${HOOK_URL}"
interval = "200ms"
failures = 1

[[target]]
name = "pattern"
url = "${ORIGIN}/?full&q=a%20b&timeout=10s"
headers = { X-Client = "${CLIENT}" }
body_matches = "key ${API_KEY}"
interval = "200ms"
failures = 1

[[target]]
name = "closed"
url = "http://ana:${API_KEY}@127.0.0.1:1/a/${CLIENT}?k=${API_KEY}"
interval = "200ms"
failures = 1
"""


class Echo(BaseHTTPRequestHandler):
    """Quotes each request in its answer, redirects `/hook/…` to a login page, and keeps the alerts posted to it."""

    def do_GET(self):
        self.server.paths.add(self.path)
        self.send_response(302 if self.path.startswith("/hook") else 200)
        self.send_header("Location", f"/login/{self.path}")
        self.end_headers()
        self.wfile.write(f"{self.path} {self.headers}".encode())

    def do_POST(self):
        self.server.alerts.append(self.rfile.read(int(self.headers["Content-Length"])))
        self.send_response(204)
        self.end_headers()


@pytest.fixture
def echo():
    with ThreadingHTTPServer(("127.0.0.1", 0), Echo) as server:
        server.paths, server.alerts = set(), []
        threading.Thread(target=server.serve_forever, args=(0.05,)).start()
        yield server
        server.shutdown()


def test_addresses_arrive_as_written_and_no_secret_is_in_any_output(launch_suite, targets, echo):
    origin, hook = f"http://127.0.0.1:{echo.server_port}", "/hook/T0-canary?x=Z9canary"
    targets.write_text(CANARY_FILE)
    variables = {"ORIGIN": origin, "HOOK_URL": origin + hook, "API_KEY": "a-canary+1/é", "CLIENT": "b-canary.2"}
    suite = launch_suite(TARGETS=str(targets), ALERT_WEBHOOK=f"{origin}/C3-canary", **variables).wait_ready()
    wait_until(lambda: len(echo.alerts) >= 3, 60)
    assert {hook, "/?full&q=a%20b&timeout=10s"} <= echo.paths
    routes = ["/", "/metrics", "/api/state", "/api/targets", "/api/incidents"]
    for name in ("whole", "pattern", "closed"):
        routes += [f"/status?wait=30&target={name}", f"/api/checks?target={name}"]
    responses = {route: requests.get(suite.url + route, timeout=60) for route in routes}
    assert [route for route, response in responses.items() if not response.ok] == []
    outputs = {route: response.content for route, response in responses.items()}
    outputs |= {"alerts": b"".join(echo.alerts), "status": suite.run("status").stdout.encode()}
    assert suite.interrupt() == 0
    files = [path for folder in (suite.var_dir, suite.logs_dir) for path in folder.rglob("*") if path.is_file()]
    outputs |= {str(path): path.read_bytes() for path in files} | {"terminal": suite.output().encode()}
    assert [name for name, output in outputs.items() if b"canary" in output] == []


def ask(suite, name):
    return requests.get(f"{suite.url}/status", params={"target": name, "wait": 30}, timeout=60)


def verified(suite):
    done = suite.run("verify", "--format", "json")
    assert done.returncode == 0, done.stdout + done.stderr
    return json.loads(done.stdout)


@pytest.mark.smoke
def test_targets_are_checked_logged_and_traced_and_the_files_are_not_shared(launch_suite, targets):
    suite = launch_suite(options=["--targets", str(targets)]).wait_ready()
    assert requests.post(f"{suite.url}/heartbeat/job", timeout=30).ok
    for line in ("destino: closed - causa: conexión rechazada", "Disponible :) - destino: job"):
        wait_until(lambda line=line: line in suite.log("monitor"), 40)
    result = ask(suite, "closed").json()
    assert (result["status"], result["target"], result["cause"]["code"]) == ("unavailable", "closed", "refused")
    assert ask(suite, "default").json()["target"] == "default"

    second = launch_suite(LOGS_DIR=str(suite.logs_dir))
    assert second.process.wait(60) != 0
    assert "Otra suite en marcha ya escribe en" in second.output()

    assert suite.interrupt() == 0
    assert suite.lines(ANSWERS) == 1
    assert set(result["lines"]) <= set(suite.read(suite.logs_dir / LOGS).splitlines())
    shown = json.loads(suite.run("trail", result["id"], "--format", "json").stdout)
    assert {name: shown[name] for name in result} == result


@pytest.mark.parametrize(
    ("text", "error"),
    [
        (ANOTHER + "intervall = 3", "línea 5: destino «new»: intervall: no se conoce"),
        (ANOTHER.replace("bernoulli?p=1", "python:json:nothing"), "destino «new»: url: no se encuentra esa función"),
    ],
)
def test_a_bad_file_is_refused_before_anything_starts(launch_suite, targets, text, error):
    targets.write_text(text)
    suite = launch_suite(TARGETS=str(targets))
    assert suite.process.wait(60) != 0
    assert error in suite.output()
    assert not suite.var_dir.exists()


@pytest.mark.parametrize(("variables", "count"), [({}, 1), ({"MONITOR_WORKERS": "2"}, 2)])
def test_targets_get_one_api_process_unless_more_are_asked_for(launch_suite, targets, variables, count):
    suite = launch_suite(options=("--targets", str(targets)), **variables).wait_ready()
    assert len(psutil.Process(suite.pid("api")).children()) == count


def test_a_bad_alert_url_is_refused_before_anything_starts(launch_suite):
    suite = launch_suite(ALERT_URLS="nothing://secret@127.0.0.1:1")
    assert suite.process.wait(60) != 0
    assert "ALERT_URLS: Apprise no acepta la dirección 1 (nothing://…)" in suite.output()
    assert not suite.var_dir.exists()


def test_a_load_and_verify_stay_right_while_workers_are_killed(launch_suite, targets):
    suite = launch_suite(TARGETS=str(targets)).wait_ready()
    for name in ("callcenter", "logs", "monitor", "platform"):
        lines, pid = suite.lines(LOGS), suite.pid(name)
        wait_until(lambda lines=lines: suite.lines(LOGS) > lines + 20, 60)
        os.kill(pid, signal.SIGKILL)
        wait_until(lambda name=name, pid=pid: suite.ready_pid(name) not in (None, pid), 60)
    suite.run("load", "--threads", "10", "--requests", "2")
    run = json.loads((suite.logs_dir / "runs" / "latest" / "reconciliation.json").read_text())
    assert (run["checks"], run["clean"], suite.lines(ANSWERS)) == (20, True, 20)
    suite.run("load", "--threads", "2", "--requests", "2", "--url", f"{suite.url}/status?target=closed")
    run = json.loads((suite.logs_dir / "runs" / "latest" / "reconciliation.json").read_text())
    assert (run["checks"], run["unavailable"], run["clean"], suite.lines(ANSWERS)) == (4, 4, True, 20)
    assert verified(suite)["checks"] > 24


def test_reload_applies_a_saved_file_unless_it_is_invalid(launch_suite, targets):
    suite = launch_suite(options=["--targets", str(targets), "--reload"]).wait_ready()
    valid = targets.read_text()

    def is_refused():  # the watcher may not have started yet
        targets.write_text(valid + "grase = 1\n")
        return "¿será «grace»?" in suite.output()

    wait_until(is_refused, 60, step=2)
    targets.write_text(valid + ANOTHER)
    wait_until(lambda: "Disponible :) - destino: new" in suite.log("monitor"), 90)


def test_processes_started_by_hand_inherit_the_targets_and_respect_the_claim(launch_suite, targets):
    suite = launch_suite(options=["--targets", str(targets)]).wait_ready()

    def run(*words, **variables):
        argv, env = [sys.executable, *words], suite.env | variables
        return forks.run(argv, cwd=ROOT, env=env, timeout=90)

    count = ("-c", "from monitor.worker import targets; print(len(targets))")
    assert run(*count).stdout == run(*count, BROKER_URL=suite.board().broker_url).stdout == "3\n"
    worker = ("-m", "celery", "-A", "log_manager.celery", "worker", "-Q", "logs")
    done = run(*worker, BROKER_URL=f"redis://127.0.0.1:{free_port()}/0")
    assert done.returncode != 0
    assert "Otra suite en marcha ya escribe en" in done.stderr
