"""The table of processes: which command each one is, how one knows that it is ready, and who goes before whom."""

import signal
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field
from pathlib import Path

from comun.config.settings import Settings
from comun.installation import IS_INSTALLED, ROOT, python_command
from comun.messages import Role
from comun.signals import PATIENCE
from experimento.supervision.broker import Broker, address_of
from experimento.supervision.probes import Probes

BROKER, LOGS, WORKERS, API = range(4)  # stages: the broker starts first, the rest together; they end in reverse
SPARE = 80  # descriptors an API process needs besides its clients: a store connection for each of 64 threads, and a few
SCARCE = 1024  # descriptors below which a connection serves one request only
BACKLOG = 4096  # connections the kernel holds for us; above Linux's own limit it counts as that limit
# Libraries for the fork server to preload. Never a project module: a restart has to load the edited code.
_STORE = ("redis", "hiredis", "orjson", "kombu.transport.redis", "sqlite3")
_POOLS = ("celery.concurrency.solo", "celery.concurrency.prefork")
_WORKER = ("celery.apps.worker", *_POOLS, "celery.worker.consumer", "celery.worker.loops", *_STORE)
_API = ("granian.cli", "flask", "babel", "prometheus_client", "prometheus_client.core", *_WORKER)


@dataclass(frozen=True, slots=True)
class ChildSpec:
    """One process that the supervisor keeps running."""

    name: str
    argv: tuple[str, ...]
    stage: int
    ready: Callable[[int], bool]  # asked with the process's pid until it says yes
    queue: str | None = None  # the queue it works on: it is watched for hanging
    # Libraries that a Python program needs: the fork server preloads them, and forks the program.
    loads: tuple[str, ...] = ()
    # What the kernel sends it if the supervisor is killed (Linux). Workers are made for SIGKILL, and a polite one
    # could wait for the broker for ever; so could granian for its own, which end by themselves without it
    # (`comun.signals`). Who has data to close must get SIGTERM.
    orphaned: signal.Signals = getattr(signal, "SIGKILL", signal.SIGTERM)  # Windows: never used
    is_service: bool = False  # declared by the user; it has no heartbeat
    directory: Path | None = None  # its working directory; None: the suite's
    environment: Mapping[str, str] | None = field(default=None, repr=False, hash=False)  # None: the suite's
    ready_text: str = ""  # it is not ready before its output has this text
    reloads: bool = True  # whether `up --reload` restarts it

    @property
    def role(self) -> str:
        """As which it beats: several may have one."""
        return self.queue or self.name


def plan(
    settings: Settings,
    probes: Probes,
    *,
    sockets: int,
    broker: Broker | None,
    roles: Collection[Role] = tuple(Role),
    receptors: int = 1,
) -> list[ChildSpec]:
    """Return the suite's processes, or those of some roles, with so many receptors.

    `sockets` is how many a process may open, `broker` is None if one runs already.
    """
    specs = [broker_spec(broker, probes)] if broker else []
    for role in Role:
        if role in roles and role is not Role.API:
            specs += [_worker(role, probes, number) for number in range(receptors if role is Role.CALLCENTER else 1)]
    api = ChildSpec("api", _api(settings, sockets), API, probes.api_is_ready, loads=_API)
    return specs + [api] * (Role.API in roles)


def broker_spec(broker: Broker, probes: Probes) -> ChildSpec:
    """Return the broker's row."""
    return ChildSpec("broker", broker.argv, BROKER, probes.broker_answers, orphaned=signal.SIGTERM, reloads=False)


def _worker(role: Role, probes: Probes, number: int) -> ChildSpec:
    """Return a worker's row: each is named like the queue it works on, from the second on with its number."""
    name = f"{role.id}-{number + 1}" if number else role.id
    # The monitor's worker loads monitor/app.py, as the README's command does: a user's tasks are defined there.
    module = Role.API.module if role is Role.MONITOR else role.module
    argv = python_command("experimento.supervision.worker", f"{module}.celery", role.id, name)
    stage = LOGS if role is Role.LOGS else WORKERS
    return ChildSpec(name, argv, stage, probes.worker_beats, queue=role.id, loads=_WORKER)


def _api(settings: Settings, sockets: int) -> tuple[str, ...]:
    options = {
        "--interface": "asginl",
        "--http": "1",
        "--host": address_of(settings.monitor_host),
        "--port": settings.monitor_port,
        "--workers": settings.monitor_workers,
        "--backlog": BACKLOG,
        # Connections beyond this wait in the backlog: they are served late, not refused, and no process runs out of
        # descriptors.
        "--backpressure": max(16, min(sockets - SPARE, BACKLOG)),
        "--http1-buffer-size": 32_768,  # bytes; all headers of a request fit in, or it is refused
        "--http1-header-read-timeout": 5_000,  # ms; a connection that says nothing gives its place back
        "--respawn-interval": 0.1,
        "--workers-kill-timeout": PATIENCE,
        "--log-level": "error",  # a dead process is one; starting and stopping is told by the supervisor
    }
    # With few descriptors, clients that keep their connection while they pause would shut the others out for seconds
    # (measured with `ulimit -n 256` and 1,000 clients that pause for a second: 15.6 s instead of 1.1 s at worst).
    keep_alive = "--http1-keep-alive" if sockets >= SCARCE else "--no-http1-keep-alive"
    flags = ("--no-ws", "--respawn-failed-workers", keep_alive)
    flat = [str(word) for pair in options.items() for word in pair]
    return python_command("granian", *_application(), *flags, *flat)


def _application() -> tuple[str, ...]:
    """Return granian's arguments that name the API.

    Given a module name, granian puts the working directory first on the path. Installed, that is the user's folder,
    which may hold a `monitor/` or a `celery.py`; given a file, it puts the package's parent there instead.
    """
    if not IS_INSTALLED:
        return (f"{Role.API.module}:server",)
    return f"{ROOT.joinpath(*Role.API.module.split('.'))}.py:server", "--working-dir", str(ROOT)
