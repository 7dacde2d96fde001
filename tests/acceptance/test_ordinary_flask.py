"""What a user adds to the Flask application applies to every request, under `up` as under `flask run`."""

import hashlib
import http.client
import subprocess
import sys
from contextlib import ExitStack, closing, contextmanager, suppress

import pytest
import requests
from playwright.sync_api import sync_playwright

from benchmarks.contestants.hooked import copy_project
from comun.installation import ROOT
from monitor.serving.threads import THREADS
from tests.acceptance.conftest import launching
from tests.support import forks
from tests.support.browser import find_browser
from tests.support.waiting import free_port, missing, wait_until

SHORTCUT_OFF = "GET /status pasa por Flask"
KEY = {"X-Key": "open"}
AUTHENTICATION = """
from flask import request

@app.before_request
def authenticate():
    if request.headers.get("X-Key") != "open":
        return "who are you?", 401
"""
IN_CREATE_APP = """
    @app.after_request
    def in_web(response):
        response.headers["X-Web"] = "yes"
        return response

    return app
"""
AT_THE_END = """
import hashlib, threading, time
import flask
from flask import request

events, blocked, release = [], [], threading.Event()
app.teardown_request(lambda error: events.append(f"teardown {request.path}"))
flask.request_started.connect(lambda sender: events.append(f"started {request.path}"), weak=False)

@app.before_request
def block():
    if "X-Block" in request.headers:
        blocked.append(1)
        release.wait(120)

@app.get("/mine")
def mine():
    if "release" in request.args:
        release.set()
    return {"events": events, "blocked": len(blocked)}

@app.route("/form", methods=["GET", "POST"])
def form():
    if request.method == "POST":
        return f"<h1>hola {request.form['name']}</h1>"
    return "<form method=post><input name=name><button>ok</button></form><script>document.title = 'ran'</script>"

@app.post("/upload")
def upload():
    return hashlib.sha256(request.files["file"].read() if request.files else request.get_data()).hexdigest()

@app.get("/endless")
def endless():
    def ticks():
        try:
            while True:
                yield "tick\\n"
                time.sleep(0.02)
        finally:
            events.append("closed")
    return ticks()

def stamped(wsgi, name):
    return lambda environ, start: wsgi(environ, lambda status, headers: start(status, [*headers, (name, "yes")]))

def decorated_view(view=app.view_functions["request_check"]):
    response = view()
    response.headers["X-View"] = "yes"
    return response

app.view_functions["request_check"] = decorated_view
app.wsgi_app = stamped(app.wsgi_app, "X-Middleware")
app = stamped(app, "X-Rebound")
"""


def edited(folder, *, append="", replace=("", "")):
    """Copy the project, append to `monitor/app.py` and replace a text in `monitor/web.py`; return its variables."""
    variables = copy_project(folder)
    launcher, web = folder / "monitor" / "app.py", folder / "monitor" / "web.py"
    launcher.write_text(launcher.read_text() + append)
    assert replace[0] in web.read_text()
    web.write_text(web.read_text().replace(*replace))
    return variables | {"MONITOR_WORKERS": "1"}


@contextmanager
def flask_run(suite, folder):
    """Start `cd monitor && flask run` beside a suite, on its broker; give the address."""
    port = free_port()
    env = suite.env | {"BROKER_URL": suite.board().store}
    argv = [sys.executable, "-m", "flask", "run", f"--port={port}"]
    with subprocess.Popen(argv, cwd=folder / "monitor", env=env, stderr=subprocess.DEVNULL) as process:
        try:
            wait_until(lambda: process.poll() is not None or answers(f"http://127.0.0.1:{port}/health/live"), 60)
            yield f"http://127.0.0.1:{port}"
        finally:
            process.kill()


def answers(url):
    with suppress(requests.ConnectionError):
        return requests.get(url, timeout=30).status_code
    return None


def get(url, **options):
    return requests.get(url, timeout=30, **options)


@pytest.fixture(scope="module")
def servers(tmp_path_factory):
    """The address of an extended project under each way to start it."""
    folder = tmp_path_factory.mktemp("extended")
    variables = edited(folder / "project", append=AT_THE_END, replace=("    return app\n", IN_CREATE_APP))
    with launching(folder) as launch:
        suite = launch(**variables).wait_ready()
        with flask_run(suite, folder / "project") as address:
            yield {"up": suite.url, "flask run": address}


@pytest.fixture(params=["up", "flask run"])
def url(request, servers):
    return servers[request.param]


def test_the_unmodified_suite_keeps_its_shortcut(suite):
    assert {get(f"{suite.url}/status").status_code for _ in range(10)} == {200}
    assert all(SHORTCUT_OFF not in log.read_text() for log in (suite.var_dir / "logs").glob("api.log"))


def test_a_hook_that_returns_401_guards_a_plain_check(launch_suite, tmp_path):
    suite = launch_suite(**edited(tmp_path / "project", append=AUTHENTICATION)).wait_ready()
    assert [get(f"{suite.url}/status").status_code for _ in range(3)] == [401] * 3
    assert get(f"{suite.url}/status", headers=KEY).status_code == 200
    wait_until(lambda: suite.lines("call_center_status.txt") and SHORTCUT_OFF in suite.log("api"), 10)
    assert suite.lines("call_center_status.txt") == 1
    assert suite.log("api").count(SHORTCUT_OFF) == 1


def test_an_edit_of_the_view_applies_to_a_plain_check(launch_suite, tmp_path):
    edit = ('location=f"/status/{check_id}")', 'location="")[0], 202, [("X-Path", request.path)]')
    suite = launch_suite(**edited(tmp_path / "project", replace=edit)).wait_ready()
    response = get(f"{suite.url}/status")
    assert (response.status_code, response.headers["X-Path"]) == (202, "/status")


def test_a_view_that_makes_two_checks_for_a_request_is_reported(launch_suite, tmp_path):
    line = "        check_id = await enqueue_check()\n"
    suite = launch_suite(**edited(tmp_path / "project", replace=(line, line * 2))).wait_ready()
    load = [sys.executable, "-m", "experimento", "load", "--threads", "5", "--requests", "4", "--pause", "0"]
    report = forks.run(load, cwd=tmp_path, env=suite.env | {"PYTHONPATH": str(ROOT)}).stdout
    assert "hubo 20 consultas más que peticiones" in report
    assert suite.lines("call_center_status.txt") == 40


def test_decorators_hooks_signals_and_middleware_see_a_plain_check(url):
    response = get(f"{url}/status")
    assert response.status_code == 200
    assert [response.headers.get(name) for name in ("X-View", "X-Web", "X-Middleware", "X-Rebound")] == ["yes"] * 4
    assert {"started /status", "teardown /status"} <= set(get(f"{url}/mine").json()["events"])


def test_a_users_form_works_in_a_browser_and_the_panel_keeps_its_policy(servers):
    program = find_browser() or missing("no Chromium is installed")
    with sync_playwright() as playwright, closing(playwright.chromium.launch(executable_path=program)) as browser:
        page = browser.new_page()
        page.goto(f"{servers['up']}/form")
        assert page.title() == "ran"
        page.fill("input", "Ñandú")
        page.click("button")
        assert page.inner_text("h1") == "hola Ñandú"
    assert "form-action 'none'" in get(servers["up"]).headers["Content-Security-Policy"]


def test_an_upload_arrives_whole(url):
    content = bytes(range(256)) * 12_000
    as_form = requests.post(f"{url}/upload", files={"file": content}, timeout=60)
    chunked = requests.post(f"{url}/upload", data=iter([content[:999], content[999:]]), timeout=60)
    assert as_form.text == chunked.text == hashlib.sha256(content).hexdigest()


def test_an_endless_response_is_streamed_until_the_client_leaves(url):
    with get(f"{url}/endless", stream=True) as response:
        assert next(response.iter_lines(chunk_size=5)) == b"tick"
    wait_until(lambda: "closed" in get(f"{url}/mine").json()["events"], 30)


def test_requests_that_block_in_a_hook_do_not_stall_the_others(servers):
    url, count = servers["up"], 3 * THREADS
    with ExitStack() as stack:
        waiting = [stack.enter_context(closing(http.client.HTTPConnection(url[7:], timeout=60))) for _ in range(count)]
        for connection in waiting:
            connection.request("GET", "/status", headers={"X-Block": "yes"})
        wait_until(lambda: get(f"{url}/mine").json()["blocked"] == count, 30)
        assert get(f"{url}/status").status_code == 200
        get(f"{url}/mine?release")
        assert {connection.getresponse().status for connection in waiting} == {200}
