"""Registry and common interface of the contestants, the implementations that the benchmark compares."""

import importlib
from collections.abc import Callable, Mapping
from dataclasses import dataclass, replace
from pathlib import Path
from typing import cast

from benchmarks.stand import Stand
from comun.config.settings import Settings
from comun.descriptors import raise_socket_limit
from experimento.supervision.plan import plan_processes
from experimento.supervision.probes import Probes
from experimento.supervision.running import build_monitor_url
from monitor.serving.threads import THREADS

CONTESTANTS = {  # name: module with `start(stand) -> Running`, which returns before the contestant is ready
    "naive": "benchmarks.contestants.naive",
    "huey": "benchmarks.contestants.peer",
    "synced": "benchmarks.contestants.synced_peer",
    "ceiling": "benchmarks.contestants.ceiling",
    "asgi": "benchmarks.contestants.bare_asgi",
    "suite": "benchmarks.contestants.suite",
    "hooked": "benchmarks.contestants.hooked",
}
ASKED_FOR = {  # optional contestants, run only when named with --only
    "rabbitmq": "benchmarks.contestants.rabbitmq",
    "cell": "benchmarks.contestants.cell",
}


@dataclass(frozen=True)
class Running:
    """A contestant that has been started on a stand and can be put under load."""

    port: int  # answers `GET /status`
    status_file: Path | None  # one line per completed check; None for a contestant without a queue
    processes: Callable[[], Mapping[str, int]]  # pid of each process, by name


def start(name: str, stand: Stand) -> Running:
    """Start a contestant on its stand."""
    return cast(Running, importlib.import_module((CONTESTANTS | ASKED_FOR)[name]).start(stand))


def served(application: str, port: int, *, wsgi: bool = True) -> list[str]:
    """Return the suite's server command adapted to another application: WSGI (a thread per request) or ASGI."""
    settings = replace(Settings(), monitor_port=port)
    probes = Probes(settings.broker_url, build_monitor_url(settings))
    api = plan_processes(settings, probes, sockets=raise_socket_limit(), broker=None)[-1]
    command = list(api.argv)
    command[command.index("monitor.app:server")] = application
    if not wsgi:
        return command
    command[command.index("--interface") + 1] = "wsgi"
    return [*command, "--blocking-threads", str(THREADS)]
