"""Tasks, signal handlers and Celery's tools work under `up`, in a copy of the project that a user has edited."""

import json
import subprocess
import sys
import time
from collections.abc import Iterator
from pathlib import Path
from typing import Any, NamedTuple

import pytest
import requests

from comun import store
from experimento.supervision.policy import HANG_TIMEOUT
from tests.acceptance.conftest import Suite, copy_project, launching
from tests.support.waiting import free_port, wait_until

GREETING = """
import time

@celery.task(name="saludar")
def saludar(name):
    celery.store.rpush("greeted", f"{celery.main} {name}")

@celery.task(name="insistir", bind=True)
def insistir(self):
    celery.store.rpush("tries", self.request.retries)
    if self.request.retries < 2:
        raise self.retry(countdown=1)

@celery.task(name="esperar")
def esperar(key):
    celery.store.incr(f"started:{key}")
    while not celery.store.exists(key):
        time.sleep(0.1)
"""
# For roles without a task of the user's, which stay in the solo pool.
SIGNALS = """
from celery import signals
from opentelemetry.instrumentation.celery import CeleryInstrumentor
from opentelemetry.sdk.trace import TracerProvider
from opentelemetry.sdk.trace.export import ConsoleSpanExporter, SimpleSpanProcessor

@signals.task_prerun.connect
def note(task, **_):
    celery.store.sadd("prerun", task.name)

spans = open("spans.txt", "a", buffering=1)
exporter = ConsoleSpanExporter(out=spans, formatter=lambda span: f"{span.context.trace_id} {span.name}\\n")
provider = TracerProvider()
provider.add_span_processor(SimpleSpanProcessor(exporter))
CeleryInstrumentor().instrument(tracer_provider=provider)
"""
EDITS = {
    "monitor": GREETING,
    "plataforma_de_mensajes": GREETING + SIGNALS,
    "receptor_de_callcenter": SIGNALS,
}


class Project(NamedTuple):
    suite: Suite
    folder: Path

    def python(self, *words: str) -> str:
        """Run Python in the project's folder, as in a second terminal, and return its output."""
        argv = [sys.executable, *words]
        ended = subprocess.run(argv, cwd=self.folder, env=self.suite.env, capture_output=True, text=True, check=False)
        assert ended.returncode == 0, ended.stdout + ended.stderr
        return ended.stdout

    def send(self, role: str, *calls: str) -> None:
        self.python("-c", "\n".join((f"from {role}.app import esperar, insistir, saludar", *calls)))

    def inspect(self, command: str) -> dict[str, Any]:
        """Return the replies of `celery inspect` by the workers' names, once all four have answered."""

        def replies() -> dict[str, Any] | None:
            found = json.loads(self.python("-m", "celery", "-A", "log_manager", "inspect", command, "-j", "-t", "3"))
            return {name.partition("@")[0]: reply for name, reply in found.items()} if len(found) == 4 else None

        return wait_until(replies, timeout=60)

    def check(self) -> None:
        assert requests.get(f"{self.suite.url}/status?wait=30", timeout=60).json()["text"] != "En curso"


@pytest.fixture(scope="module")
def project(tmp_path_factory: pytest.TempPathFactory) -> Iterator[Project]:
    directory = tmp_path_factory.mktemp("celery")
    folder = copy_project(directory / "project")
    for role, text in EDITS.items():
        with (folder / role / "app.py").open("a") as launcher:
            launcher.write(text)
    with launching(directory) as launch:
        suite = launch(prefix=("sh", "-c", 'cd "$0" && exec "$@"', str(folder))).wait_ready()
        yield Project(suite, folder)
        assert suite.store().lrange(store.DEAD_LETTERS, 0, -1) == []
        assert "se mata" not in suite.output()
        assert suite.interrupt() == 0
        assert "se mata" not in suite.output()


@pytest.mark.parametrize(("role", "queue"), [("monitor", "monitor"), ("plataforma_de_mensajes", "platform")])
def test_a_task_added_to_a_launcher_runs_in_that_roles_worker(project: Project, role: str, queue: str) -> None:
    project.send(role, "saludar.delay('Ana')")
    assert wait_until(lambda: project.suite.store().lpop("greeted"), timeout=30) == f"{queue} Ana"


def test_retry_countdown_and_expires_work(project: Project) -> None:
    project.send(
        "plataforma_de_mensajes",
        "saludar.apply_async(['caducado'], countdown=1, expires=0.5)",
        "saludar.apply_async(['mañana'], countdown=86_400)",  # still held when the suite shuts down
        "saludar.apply_async(['luego'], countdown=1.5)",
        "insistir.delay()",
    )
    client = project.suite.store()
    wait_until(lambda: client.llen("tries") == 3 and client.exists("greeted"), timeout=30)
    assert client.lrange("tries", 0, -1) == ["0", "1", "2"]
    assert client.lpop("greeted", 9) == ["platform luego"]


def test_signals_fire_and_opentelemetry_traces_a_check_across_workers(project: Project) -> None:
    project.check()
    assert project.suite.store().smembers("prerun") >= {"platform_request", "callcenter_request", "platform_callback"}
    way = {"run/platform_request", "apply_async/callcenter_request", "run/callcenter_request", "run/platform_callback"}

    def is_one_trace() -> bool:
        spans = [line.split() for line in (project.folder / "spans.txt").read_text().splitlines()]
        return any(way <= {name for trace, name in spans if trace == one} for one, _ in spans)

    wait_until(is_one_trace, timeout=30)


def test_inspect_shows_registered_and_active_tasks_while_checks_go_on(project: Project) -> None:
    registered = project.inspect("registered")
    assert {"saludar", "monitor_callback"} <= set(registered["monitor"])
    assert registered["logs"] == ["write_log"]
    project.send("monitor", "esperar.delay('inspected')")
    wait_until(lambda: project.suite.store().exists("started:inspected"), timeout=30)
    assert "esperar" in [task["name"] for task in project.inspect("active")["monitor"]]
    project.check()
    project.suite.store().set("inspected", 1)


def test_a_worker_that_is_busy_with_long_tasks_is_not_killed_as_hanging(project: Project) -> None:
    client = project.suite.store()
    project.send("monitor", "for _ in range(8): esperar.delay('long')")
    wait_until(lambda: client.get("started:long") == "2" and client.llen("monitor"), timeout=30)
    pid, until = project.suite.pid("monitor"), time.monotonic() + HANG_TIMEOUT + 3
    wait_until(lambda: time.monotonic() > until or project.suite.pid("monitor") != pid, timeout=60, step=0.5)
    client.set("long", 1)
    wait_until(lambda: client.get("started:long") == "8", timeout=30)
    assert project.suite.pid("monitor") == pid


def test_flower_shows_workers_and_tasks(project: Project) -> None:
    port = free_port()
    argv = [sys.executable, "-m", "celery", "-A", "monitor.app.celery", "flower", "--address=127.0.0.1"]
    env = project.suite.env | {"FLOWER_UNAUTHENTICATED_API": "true"}

    def get(path: str) -> dict[str, Any]:
        try:
            return dict(requests.get(f"http://127.0.0.1:{port}/api/{path}", timeout=30).json())
        except requests.RequestException:
            return {}

    def shows_a_check() -> bool:
        project.check()
        succeeded = {task["name"] for task in get("tasks").values() if task["state"] == "SUCCESS"}
        return succeeded >= {"platform_request", "callcenter_request", "monitor_callback", "write_log"}

    with subprocess.Popen([*argv, f"--port={port}"], cwd=project.folder, env=env) as flower:
        try:
            workers = wait_until(lambda: len(found := get("workers?refresh=1")) == 4 and found, timeout=60, step=0.5)
            assert {name.partition("@")[0] for name in workers} == {"platform", "callcenter", "monitor", "logs"}
            wait_until(shows_a_check, timeout=60, step=0.5)
            assert project.suite.store().get_connection_kwargs()["password"] not in json.dumps(get("workers"))
            tab = requests.get(f"http://127.0.0.1:{port}/broker", timeout=30)
            assert (tab.status_code, "callcenter" in tab.text) == (200, True)
            assert project.suite.store().get_connection_kwargs()["password"] not in tab.text
        finally:
            flower.terminate()
