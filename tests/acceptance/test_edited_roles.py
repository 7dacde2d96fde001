"""A student edits a role and makes a mistake. The test, its report, `status` and the panel name it."""

import html
import re
import sys
from contextlib import suppress

import psutil
import pytest
import requests

from experimento.exits import Exit
from tests.acceptance.conftest import copy_project, launching
from tests.acceptance.test_forgotten_terminal import Classroom
from tests.support import forks
from tests.support.terminals import IN_FOLDERS
from tests.support.waiting import running_for, wait_until

ROLES = {  # its title, its file, and the line before which the mistake goes
    "api": ("La API del monitor", "monitor/web.py", "        if query:"),
    "platform": (
        "La plataforma de mensajes",
        "plataforma_de_mensajes/tasks.py",
        "        bus.send_task(Route.CALLCENTER_REQUEST",
    ),
    "callcenter": ("El receptor de call center", "receptor_de_callcenter/tasks.py", "        answers = dispatcher"),
    "monitor": ("El trabajador del monitor", "monitor/tasks.py", "        answers = store_answers("),
    "logs": ("El log manager", "log_manager/tasks.py", "        hop, checks = "),
}
MISTAKES = {
    "exception": ("random.random()", "NameError: name 'random' is not defined"),
    "syntax": ("if True", "SyntaxError: expected ':'"),
    "result": ("return True", "sin llamar a bus.send_task"),
    "loop": ("while True: __import__('time').sleep(0.01)", "bucle sin fin"),
}
SAMPLE = [
    ("up", "callcenter", "exception"),
    ("up", "monitor", "syntax"),
    ("up", "platform", "result"),
    ("up", "logs", "loop"),
    ("up", "api", "exception"),
    ("terminals", "platform", "loop"),
    ("terminals", "monitor", "result"),
]
# Nobody reads what `write_log` returns, and Flask words a view's wrong result. `up` finds a syntax error of the API
# through the monitor's worker. In six terminals, Python itself shows it in that of the role.
OTHERS = [
    pytest.param(way, role, mistake, marks=pytest.mark.slow)
    for way in ("up", "terminals")
    for role in ROLES
    for mistake in MISTAKES
    if (way, role, mistake) not in SAMPLE
    and (role, mistake) not in [("logs", "result"), ("api", "result"), ("api", "syntax")]
    and (way, mistake) != ("terminals", "syntax")
]


class Project:
    """A copy of the code, and the suite that runs it."""

    def __init__(self, folder, suite):
        self.folder = folder
        self.suite = suite

    def run(self, *words, **variables):
        argv = [sys.executable, *words]
        done = forks.run(argv, cwd=self.folder, env=self.suite.env | variables, profile="copy")
        return done.returncode, done.stdout + done.stderr

    def run_test(self, *options, **variables):
        return self.run("test_monitor.py", "--threads", "10", "--pause", "0", "--runs", "runs", *options, **variables)

    def read_status(self):
        return self.run("-m", "experimento", "status")[1]

    def restart(self, role):
        if isinstance(self.suite, Classroom):
            children = psutil.Process(self.suite.get_pid(role)).children()
            self.suite.kill(role)
            for child in children:
                with suppress(psutil.NoSuchProcess):
                    child.kill()
            self.open_terminal(role)
        else:
            self.run("-m", "experimento", "restart", role)

    def open_terminal(self, role):
        """Start a role as the README does, with Celery's default pool."""
        package = ROLES[role][1].partition("/")[0]
        words = ["celery", "-A", f"{package}.app.celery", "worker", "-l", "info", "-c", "2", "-Q", role]
        if role == "api":
            words = ["flask", "--app", "monitor.app", "run", f"--port={self.suite.port}"]
        self.suite.type(role, *words, folder=self.folder)
        wait_until(lambda: re.search(r"Running on| ready\.", self.suite.output(role)), 90)


@pytest.fixture(scope="module")
def up(tmp_path_factory):
    directory = tmp_path_factory.mktemp("up")
    folder = copy_project(directory / "project")
    with launching(directory) as launch:
        yield Project(folder, launch(prefix=("sh", "-c", 'cd "$0" && exec "$@"', str(folder))).wait_ready(timeout=90))


@pytest.fixture(scope="module")
def terminals(tmp_path_factory):
    directory = tmp_path_factory.mktemp("terminals")
    project = Project(copy_project(directory / "project"), Classroom(directory))
    project.suite.simulate("")  # start new interpreters, which load the copy
    try:
        project.suite.open("broker")
        for role in ("api", *IN_FOLDERS):
            project.open_terminal(role)
        yield project
    finally:
        project.suite.end()
        for child in running_for(directory / "var"):
            with suppress(psutil.NoSuchProcess):
                child.kill()


@pytest.mark.parametrize(("way", "role", "mistake"), [*SAMPLE, *OTHERS])
def test_a_mistake_is_named_everywhere_until_it_is_fixed(request, way, role, mistake):
    project = request.getfixturevalue(way)
    title, file, anchor = ROLES[role]
    statement, error = MISTAKES[mistake]
    original = (project.folder / file).read_text()
    before = original[: original.index(anchor)]
    line = (before.rpartition("@bus.task")[0] if mistake == "result" else before).count("\n") + 1
    try:
        (project.folder / file).write_text(original.replace(anchor, f"        {statement}\n{anchor}"))
        project.restart(role)
        with suppress(requests.Timeout):
            requests.get(f"{project.suite.url}/status", timeout=2)
        wait_until(lambda: error in project.read_status(), 60, step=1)
        code, output = project.run_test("--requests", "2", "--timeout", "5s", CHECK_DEADLINE="1")
        surfaces = [
            output,
            html.unescape((project.folder / "runs/latest/report.html").read_text()),
            project.read_status(),
        ]
        if (role, mistake) != ("api", "loop"):
            surfaces.append(" ".join(requests.get(f"{project.suite.url}/api/state", timeout=60).json()["problems"]))
    finally:
        (project.folder / file).write_text(original)
        project.restart(role)

    assert code != Exit.MET
    assert "capacity" not in output
    for text in surfaces:
        assert re.search(rf"{title} [^:]*{file}:{line}\b", text), text[-2_000:]
        assert error in text
        assert ("dead-letters --resend" in text) == (mistake in ("exception", "result") and role != "api")
    if way == "up":
        assert f"{file}:{line}" in project.suite.output()

    project.run("-m", "experimento", "dead-letters", "--resend")
    code, output = project.run_test("--requests", "40")
    assert code == Exit.MET, output
    assert title not in output + project.read_status()


@pytest.mark.parametrize(
    ("role", "file", "old", "new", "message"),
    [
        (
            "callcenter",
            "receptor_de_callcenter/app.py",
            "register(bus, receptor, named)",
            "",
            "app.py no llama a register",
        ),
        (
            "api",
            "monitor/app.py",
            "# Add your own",
            "app.before_request(lambda: request)  #",
            "falla en monitor/app.py:",
        ),
        ("api", "monitor/web.py", "return build_json_response(", "return 'ok' or dict(", "qué devuelve request_check"),
    ],
)
def test_a_mistake_around_the_tasks_is_not_blamed_on_a_command(terminals, *, role, file, old, new, message):
    path = terminals.folder / file
    original = path.read_text()
    try:
        path.write_text(original.replace(old, new))
        terminals.restart(role)
        _code, output = terminals.run_test(CHECK_DEADLINE="1")
    finally:
        path.write_text(original)
        terminals.restart(role)
        wait_until(lambda: "-Q" not in terminals.read_status(), 60)  # a killed worker stays listed for a moment
    advice = output.rpartition("Veredicto:")[2]
    assert message in advice
    assert not re.search("--url|-Q", advice)
