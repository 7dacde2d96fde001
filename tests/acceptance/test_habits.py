"""What people do in any Flask and Celery project works here, or its error names the way out."""

import re
import shutil
import signal
import subprocess
import sys
import threading
from contextlib import closing, contextmanager
from http.server import BaseHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path

import psutil
import pytest
from playwright.sync_api import sync_playwright

from comun import store
from comun.installation import ROOT
from experimento.supervision.broker import find_binary
from experimento.supervision.console.print_echo import BURST
from experimento.supervision.running import read_supervised
from tests.acceptance.test_six_terminals import SPAWN
from tests.support.browser import find_browser
from tests.support.edited_project import copied
from tests.support.waiting import free_port, missing, wait_until

OTHER_SITE = """<!DOCTYPE html><iframe name="frame"></iframe>
<a id="link" href="{url}">link</a> <a id="framed" href="{url}" target="frame">framed</a>"""
REQUESTS_OF_A_PAGE = {
    "fetch": "url => { fetch(url).catch(() => {}) }",
    "opaque fetch": "url => { fetch(url, {mode: 'no-cors'}).catch(() => {}) }",
    "image": "url => { new Image().src = url }",
}
COUNTING_MIDDLEWARE = """
def record_statuses(wsgi):
    def call(environ, start_response):
        def start(status, headers, *error):
            if environ["PATH_INFO"] == "/status":
                print("answered", status[:3], "cors" if "access-control" in str(headers).lower() else "plain")
            return start_response(status, headers, *error)
        return wsgi(environ, start)
    return call

app.wsgi_app = record_statuses(app.wsgi_app)
"""


@pytest.fixture
def project(tmp_path):
    with copied(tmp_path) as copy:
        yield copy


def insert_before(project, name, anchor, line):
    path = project.folder / name
    assert anchor in path.read_text()
    path.write_text(path.read_text().replace(anchor, f"{line}\n{anchor}", 1))


@contextmanager
def serve_page(html):
    class Handler(BaseHTTPRequestHandler):
        def do_GET(self):
            self.send_response(200)
            self.send_header("Content-Type", "text/html")
            self.end_headers()
            self.wfile.write(html.encode())

    with ThreadingHTTPServer(("127.0.0.1", 0), Handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield server.server_port
        server.shutdown()


def test_in_a_browser_only_a_click_and_a_listed_front_end_make_a_check(project):
    """Chromium takes each name under `.localhost` for another site on this machine."""
    program = find_browser() or missing("no Chromium is installed")
    project.append("monitor/app.py", COUNTING_MIDDLEWARE)
    project.env["MONITOR_HOSTS"] = "mine.localhost"
    project.up()
    url = f"http://127.0.0.1:{project.port}/status"
    statuses = {}

    def record_status(name):
        project.wait_for("answered", times=len(statuses) + 1)
        statuses[name] = int(re.findall(r"answered (\d+)", project.output())[-1])

    with (
        serve_page(OTHER_SITE.format(url=url)) as port,
        sync_playwright() as playwright,
        closing(playwright.chromium.launch(executable_path=program)) as browser,
    ):
        page = browser.new_page()
        page.goto(f"http://other.localhost:{port}/")
        for name, script in REQUESTS_OF_A_PAGE.items():
            page.evaluate(script, url)
            record_status(name)
        page.click("#framed")
        record_status("click into a frame")
        page.click("#link")
        record_status("click")
        assert "encolada exitosamente" in page.inner_text("body")

        page.goto(f"http://mine.localhost:{port}/")
        page.evaluate(REQUESTS_OF_A_PAGE["fetch"], url)
        record_status("own fetch")

    refused = dict.fromkeys([*REQUESTS_OF_A_PAGE, "click into a frame"], 403)
    assert statuses == {**refused, "click": 200, "own fetch": 200}
    assert "cors" not in project.output()
    assert project.stop() == 0  # this waits for every accepted check
    assert project.read("call_center_status.txt").count("\n") == 2


def test_a_front_end_sends_the_token_with_flask_cors(project):
    program = find_browser() or missing("no Chromium is installed")
    token = "a-token-of-the-tests-own"  # noqa: S105
    project.append("monitor/app.py", "from flask_cors import CORS\nCORS(app)")
    project.env |= {"MONITOR_HOSTS": "mine.localhost", "MONITOR_TOKEN": token}
    project.up()
    script = """async ([url, token]) => {
        const headers = {Authorization: `Bearer ${token}`};
        try {
            const {id} = await (await fetch(url, {headers})).json();
            return (await (await fetch(`${url}/${id}`, {headers})).json()).id === id;
        } catch { return false; }
    }"""
    with (
        serve_page("") as port,
        sync_playwright() as playwright,
        closing(playwright.chromium.launch(executable_path=program)) as browser,
    ):
        page = browser.new_page()
        for site, is_served in (("mine", True), ("other", False)):
            page.goto(f"http://{site}.localhost:{port}/")
            assert page.evaluate(script, [f"http://127.0.0.1:{project.port}/status", token]) is is_served
    assert project.stop() == 0
    assert project.read("call_center_status.txt").count("\n") == 1


def test_a_navigation_that_is_not_marked_as_a_click_makes_its_check_through_a_link(project):
    """Safari never sends `Sec-Fetch-User`, and Chromium omits it for a page's own redirection."""
    program = find_browser() or missing("no Chromium is installed")
    project.up()
    url = f"http://127.0.0.1:{project.port}/status?wait=20"
    with (
        serve_page(f'<meta http-equiv="refresh" content="0; url={url}">') as port,
        sync_playwright() as playwright,
        closing(playwright.chromium.launch(executable_path=program)) as browser,
    ):
        page = browser.new_page(locale="es-CO")
        page.goto(f"http://other.localhost:{port}/")
        with page.expect_response(url) as response:
            page.click("text=Hacer la consulta")
        page.wait_for_selector("pre")
        assert response.value.ok
        assert '"hops"' in page.inner_text("pre")  # it has waited for the result
    assert project.stop() == 0
    assert project.read("call_center_status.txt").count("\n") == 1


UNNAMED_TASK = """
@celery.task
def record():
    print("ran", record.name, flush=True)

from {package}.jobs import archive
"""
TASK_BESIDE = """
from celery import shared_task
from {package}.app import celery

@shared_task
def archive():
    print("ran", archive.name, flush=True)
"""


@pytest.mark.parametrize(
    ("package", "queue", "platform"),
    [("monitor", "monitor", ""), ("plataforma_de_mensajes", "platform", SPAWN)],
    ids=["Linux", "macOS"],
)
def test_a_task_without_a_name_runs_in_a_worker_that_was_started_in_its_folder(project, package, queue, platform):
    project.append("platform_site/sitecustomize.py", platform)
    project.env["PYTHONPATH"] = str(project.folder / "platform_site")
    project.append(f"{package}/app.py", UNNAMED_TASK.format(package=package))
    project.append(f"{package}/jobs.py", TASK_BESIDE.format(package=package))
    port = free_port()
    project.env["BROKER_URL"] = f"redis://127.0.0.1:{port}/0"
    project.start("broker", f"{find_binary()} --bind 127.0.0.1 --port {port}")
    project.wait_for("Ready to accept", "broker")
    project.start("worker", f"celery -A app.celery worker -c1 -Q {queue}", package)
    sent = project.run(f"python -c 'from {package}.app import archive, record; record.delay(); archive.delay()'")
    assert sent.returncode == 0, sent.stderr
    project.wait_for(f"ran {package}.app.record", "worker")
    project.wait_for(f"ran {package}.jobs.archive", "worker")
    project.stop("worker")


def test_up_and_status_say_when_the_broker_refuses_writes(project):
    project.up()
    client = store.connect(read_supervised(project.folder / "var").store)
    client.config_set("maxmemory", 1)
    project.wait_for("El broker rechaza las escrituras (OOM)")
    assert "El broker rechaza las escrituras (OOM)" in project.run("python -m experimento status").stdout
    client.config_set("maxmemory", 0)
    project.wait_for("El broker vuelve a admitir escrituras.")


def test_the_terminal_shows_what_a_task_and_a_view_print_and_limits_a_flood(project):
    insert_before(project, "monitor/web.py", "        if query:", '        print("[ERROR] en la vista")')
    anchor = "        bus.send_task(Route.CALLCENTER_REQUEST"
    insert_before(project, "plataforma_de_mensajes/tasks.py", anchor, '        print("en la tarea ✓")')
    project.append("monitor/app.py", '@app.get("/flood")\ndef flood():\n    print("línea\\n" * 20_000)\n    return ""')
    project.env.pop("PYTHONUNBUFFERED", None)
    project.up()

    project.get("/status")
    project.wait_for("api        │ [ERROR] en la vista\n")
    project.wait_for("platform   │ en la tarea ✓\n")

    assert project.get("/flood").ok
    wait_until(lambda: project.read("var/logs/api.log").count("línea\n") == 20_000, 30)
    project.wait_for("«api» imprime mucho")

    # Neither granian's report of a killed process nor Celery's of its shutdown is the user's print.
    api = psutil.Process(project.processes()["api"].pid)
    max(api.children(), key=lambda child: child.num_threads()).kill()
    wait_until(lambda: "Unexpected exit" in project.read("var/logs/api.log"), 30)
    assert project.stop() == 0
    shown_lines = re.findall(r"^(?!suite)\w+ +│ (.*)", project.output(), re.MULTILINE)
    assert set(shown_lines) == {"[ERROR] en la vista", "en la tarea ✓", "línea"}
    assert BURST <= len(shown_lines) < 10 * BURST


def test_the_advice_for_a_module_beside_a_role_works_as_printed(project):
    project.append("receptor_de_callcenter/utils.py", "def double(number):\n    return 2 * number")
    project.append("receptor_de_callcenter/tasks.py", "from utils import double")
    project.start("up", "python -m experimento up")
    project.wait_for("escriba en esa línea")
    assert "Corrija el código" not in project.output()

    statement = re.search(r"escriba en esa línea: (.*)", project.output())[1]
    tasks = project.folder / "receptor_de_callcenter/tasks.py"
    tasks.write_text(tasks.read_text().replace("from utils import double", statement))
    assert project.run("cd receptor_de_callcenter && python -c 'import app'").returncode == 0
    project.run("python -m experimento restart callcenter")
    project.wait_for("Todo listo")


def test_a_package_of_another_environment_is_named_with_the_command_that_installs_it_here(project):
    record = "own/lib/python3.11/site-packages/PyFuse-1.0.dist-info"
    project.append(f"{record}/RECORD", "fusebox/__init__.py,,")
    (project.folder / record / "METADATA").write_text("Name: PyFuse\n")
    project.env["VIRTUAL_ENV"] = str(project.folder / "own")
    project.append("monitor/app.py", '@app.get("/lazy")\ndef lazy():\n    import fusebox')
    project.up()
    assert project.get("/lazy").status_code == 500

    advice = f"el entorno {sys.prefix}, que no tiene «fusebox». Si es un paquete, instálelo allí con: "
    advice += f"{sys.executable} -m pip install PyFuse"
    project.wait_for(advice)
    assert advice in str(project.get("/api/state").json())
    assert "Corrija el código" not in project.output()


@pytest.mark.parametrize(
    ("folder", "queue"),
    [
        ("monitor", "monitor"),
        ("plataforma_de_mensajes", "platform"),
        ("receptor_de_callcenter", "callcenter"),
        ("log_manager", "logs"),
    ],
)
def test_running_a_launcher_as_a_script_prints_the_readmes_command(project, folder, queue):
    project.env["BROKER_URL"] = "redis://127.0.0.1:1/0"
    result = project.run(f"cd {folder} && {sys.executable} app.py")
    commands = re.findall(r"^  (.+)", result.stderr, re.MULTILINE)
    assert result.returncode == 0
    assert commands[-1] in (ROOT / "README.md").read_text().splitlines()
    assert commands[-1].endswith(f"-Q {queue}")
    assert any(command.startswith("flask") for command in commands) == (folder == "monitor")


@pytest.mark.parametrize("start", ['if __name__ == "__main__":\n    app.run(port={port})', "app.run(port={port})"])
def test_a_launcher_that_starts_flask_itself_serves_its_routes_without_advice(project, start):
    project.env["BROKER_URL"] = "redis://127.0.0.1:1/0"
    project.append("monitor/app.py", '@app.get("/hello")\ndef hello():\n    return "hola"')
    project.append("monitor/app.py", start.format(port=project.port))
    project.start("api", "python monitor/app.py")
    assert project.get("/hello").text == "hola"
    assert "solo define" not in project.output("api")


@pytest.fixture(scope="module")
def run_plain_pytest(tmp_path_factory):
    """Run a pytest that has no plugin, and none of the project's packages, in a checkout with two tests of a user."""
    folder = tmp_path_factory.mktemp("pytest")
    packages = folder / "packages"
    packages.mkdir()
    site_packages = Path(pytest.__file__).parents[1]
    for name in ("pytest", "_pytest", "pluggy", "iniconfig", "packaging", "pygments", "py.py"):
        (packages / name).symlink_to(site_packages / name)
    checkout = folder / "checkout"
    for name in ("comun", "celery_accounting", "tests/unit/log_manager"):
        shutil.copytree(ROOT / name, checkout / name)
    for name in ("pyproject.toml", "conftest.py", "test_monitor.py", "tests/conftest.py"):
        shutil.copy(ROOT / name, checkout / name)
    for name in ("test_mine.py", "tests/test_mine_too.py"):
        (checkout / name).write_text("import os\n\ndef test_mine():\n    assert 'BROKER_URL' not in os.environ\n")

    def run(*arguments):
        argv = [sys.executable, "-S", "-m", "pytest", *arguments]
        options = {"stdout": subprocess.PIPE, "stderr": subprocess.STDOUT, "text": True}
        return subprocess.run(argv, cwd=checkout, env={"PYTHONPATH": str(packages)}, check=False, **options)

    return run


@pytest.mark.parametrize(
    ("arguments", "passed", "notices"),
    [(["test_mine.py"], 1, 0), (["tests/test_mine_too.py"], 1, 0), ([], 1, 1), (["."], 2, 1)],
)
def test_a_plain_pytest_runs_the_users_tests_and_names_make_test_for_ours(run_plain_pytest, arguments, passed, notices):
    result = run_plain_pytest(*arguments)
    assert result.returncode == 0, result.stdout
    assert f"{passed} passed" in result.stdout
    assert result.stdout.count("make test") == notices


def test_pytest_refuses_the_load_script_and_names_its_command(run_plain_pytest):
    result = run_plain_pytest("test_monitor.py")
    assert result.returncode == pytest.ExitCode.USAGE_ERROR
    assert "python test_monitor.py" in result.stdout


def test_a_breakpoint_under_up_names_the_way_that_works(project):
    anchor = "        bus.send_task(Route.CALLCENTER_REQUEST"
    insert_before(project, "plataforma_de_mensajes/tasks.py", anchor, "        breakpoint()")
    project.up()
    project.get("/status")
    project.wait_for("use las seis terminales del README, con --pool=solo")

    # With the worker of `up` paused, one that was started by hand gets the check.
    psutil.Process(project.processes()["platform"].pid).suspend()
    project.append("keyboard.txt", "p len(checks) > 0\ncontinue")
    project.start("worker", "celery -A plataforma_de_mensajes.app.celery worker --pool=solo -Q platform < keyboard.txt")
    project.get("/status")
    project.wait_for("(Pdb) True", "worker")


def test_edits_and_settings_that_have_no_effect_are_named_and_a_sound_project_gets_no_warning(project):
    shutil.copy(ROOT / "test_monitor.py", project.folder)
    project.append("monitor/app.py", '@app.post("/")\ndef create():\n    return "another method"')
    project.up()
    test = "python test_monitor.py --threads 2 --requests 1"
    assert "no cambia la suite" not in project.run(f"RECEPTOR_AVAILABILITY=90% {test}").stdout
    assert "RECEPTOR_AVAILABILITY no cambia la suite" in project.run(f"RECEPTOR_AVAILABILITY=0 {test}").stdout
    assert "Aviso" not in project.output()

    project.append("logs.txt", "--- prueba 2 ---")
    project.get("/status")
    project.wait_for("aparta lo demás a logs.txt.ajeno-N")

    project.append("monitor/app.py", '@app.route("/")\ndef home():\n    return "mine"')
    project.run("python -m experimento restart monitor")
    project.wait_for("su vista «home» nunca responde")

    project.terminals["up"].send_signal(signal.SIGSTOP)  # as Ctrl-Z does
    assert project.run("python -m experimento stop").returncode == 0


def test_a_replaced_application_and_a_module_in_utf16_are_named(project):
    project.append("monitor/app.py", "from flask import Flask\napp = Flask(__name__)")
    own_celery = 'from celery import Celery\ncelery = Celery(__name__, broker="redis://127.0.0.1:1/0")'
    project.append("plataforma_de_mensajes/app.py", own_celery)
    tasks = project.folder / "receptor_de_callcenter/tasks.py"
    tasks.write_text(tasks.read_text(), "utf-16")
    up = project.start("up", "python -m experimento up")
    project.wait_for("monitor/app.py sustituye «app»")
    project.wait_for("plataforma_de_mensajes/app.py sustituye «celery»")
    project.wait_for("Guarde ese archivo con la codificación UTF-8")
    assert "un error en receptor_de_callcenter/tasks.py:1" in project.output()
    up.send_signal(signal.SIGINT)  # the second signal, at the end, cuts the shutdown short
    project.wait_for("Deteniendo")
