"""A baseline for comparison: the same system on Celery's defaults, without outbox, ledger or re-sending.

`python -m experimento.faults.stock [late]` supervises it like `up`, so that the same faults can be injected. With
`late`, tasks use `acks_late`. Each answer appends a line with the check's id, status and time.
"""

import os
import random
import socket
import sys
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path

sys.path.insert(0, str(Path(__file__).resolve().parents[2]))

from celery import Celery
from flask import Flask, Response, jsonify

import celery_accounting
from comun.clock import Clock
from comun.config import env_files
from comun.config.settings import Settings
from comun.ids import new_id
from comun.installation import python_command
from comun.messages import QUEUES
from experimento.exits import Exit
from experimento.supervision import broker as embedded
from experimento.supervision.foreground import describe_addresses, describe_ready, supervise
from experimento.supervision.plan import API, WORKERS, ChildSpec, build_broker_spec
from experimento.supervision.probes import Probes
from experimento.supervision.running import build_monitor_url
from experimento.supervision.startup_checks import apply_overrides, claim_var_dir

ANSWERS = "stock.txt"  # a file in LOGS_DIR, as in stock.toml
JOURNAL = "stock"  # a folder beside it
_LATE = "late"
_MODULE = "experimento.faults.stock"


def create_celery(*, late: bool) -> Celery:
    """Return the Celery application with its tasks. It connects on first use."""
    settings = Settings.load()
    celery_accounting.install(folder=settings.logs_dir / JOURNAL)
    app = Celery("stock", broker=settings.broker_url, set_as_current=False)
    app.conf.task_acks_late = late

    @app.task(name="platform_request")
    def platform_request(check_id: str) -> None:
        app.send_task("callcenter_request", [check_id], queue="callcenter")

    @app.task(name="callcenter_request")
    def callcenter_request(check_id: str) -> None:
        app.send_task("platform_callback", [check_id, int(random.random() < 0.9)], queue="platform")

    @app.task(name="platform_callback")
    def platform_callback(check_id: str, status: int) -> None:
        app.send_task("monitor_callback", [check_id, status], queue="monitor")

    @app.task(name="monitor_callback")
    def monitor_callback(check_id: str, status: int) -> None:
        app.send_task("write_log", [check_id, status, Clock().now()], queue="logs")

    @app.task(name="write_log")
    def write_log(check_id: str, status: int, received: int) -> None:
        descriptor = os.open(settings.logs_dir / ANSWERS, os.O_WRONLY | os.O_CREAT | os.O_APPEND, 0o600)
        os.write(descriptor, f"{check_id} {status} {received}\n".encode())
        os.close(descriptor)

    return app


def create_app() -> Flask:
    app = Flask(__name__)
    celery = create_celery(late=False)
    clock = Clock()

    @app.get("/status")
    def status() -> Response:
        check_id = new_id(clock.now(), random.getrandbits(62))
        with celery_accounting.request(check_id):
            celery.send_task("platform_request", [check_id], queue="platform")
        return jsonify(id=check_id, status="in_flight")

    @app.get("/health/live")
    def live() -> Response:
        return jsonify(status="live")

    return app


def main(*, late: bool) -> Exit:
    settings = apply_overrides(Settings.load())
    lock = claim_var_dir(settings)
    broker = embedded.prepare(settings.var_dir, embedded.find_free_port())
    settings = replace(settings, broker_url=broker.tcp_url)
    probes = Probes(broker.url, build_monitor_url(settings))
    app = Celery("asks", broker=broker.tcp_url, set_as_current=False)
    kind = _LATE if late else "early"
    specs = [build_broker_spec(broker, probes), *(_make_worker_spec(queue, kind, app) for queue in QUEUES)]
    flask = ("flask", "--app", f"{_MODULE}:create_app", "run", "--port", str(settings.monitor_port))
    environment = settings.build_role_environment() | env_files.SKIP_FILES
    specs.append(ChildSpec("api", python_command(*flask), API, probes.api_is_ready, environment=environment))

    def welcome(seconds: float) -> str:
        return f"{describe_ready(seconds)}\n{describe_addresses(settings)}"

    return supervise(specs, settings, probes, lock=lock, welcome=welcome, verbose=True)


def _make_worker_spec(queue: str, kind: str, app: Celery) -> ChildSpec:
    name = f"{queue}@{socket.gethostname()}"
    words = ("worker", "--loglevel=warning", "-Q", queue, "-n", name, "--concurrency=2")
    argv = python_command("celery", "-A", f"{_MODULE}:{kind}", *words)
    return ChildSpec(queue, argv, WORKERS, _make_ping_probe(app, name))


def _make_ping_probe(app: Celery, name: str) -> Callable[[int], bool]:
    def is_ready(_pid: int) -> bool:
        try:
            return bool(app.control.ping([name], timeout=0.5))
        except OSError:
            time.sleep(0.2)
            return False

    return is_ready


def __getattr__(name: str) -> Celery:
    """Create the application named by a worker's `-A` lazily, so that the supervisor does not create one."""
    if name not in ("early", "late"):
        raise AttributeError(name)
    return create_celery(late=name == "late")


if __name__ == "__main__":
    sys.exit(main(late=_LATE in sys.argv[1:]))
