"""The processes to supervise, each with its command, readiness probe and stage."""

import signal
from collections.abc import Callable, Collection, Mapping
from dataclasses import dataclass, field, replace
from functools import partial
from pathlib import Path
from typing import NamedTuple

from comun.config.settings import Settings
from comun.i18n.language import _
from comun.installation import IS_INSTALLED, ROOT, python_command, shell_join, spell_script
from comun.messages import Role
from comun.signals import EXIT_TIMEOUT
from experimento.supervision.broker import Broker, resolve_host
from experimento.supervision.broker_repair import STRICT_LOADING, repair_files
from experimento.supervision.probes import Probes

BROKER, LOGS, WORKERS, BEAT, API = range(5)  # stages: the broker starts first, then the rest; shutdown is in reverse
RESERVED_DESCRIPTORS = 80  # non-client descriptors of an API process: 64 threads' store connections, and a few more
MIN_KEEP_ALIVE_DESCRIPTORS = 1024  # with fewer descriptors than this, HTTP keep-alive is disabled
# Sends granian's log to stderr, so that the API's stdout has only what its code prints.
GRANIAN_LOGGING = Path(__file__).with_name("granian_logging.json")
BEAT_READY = "beat: ready"  # Celery's own line depends on how the user has configured logging
BACKLOG = 4096  # listen backlog; Linux caps it at its own limit
# Modules for the fork server to preload. Never a role's launcher, which reads the settings and builds its application.
_STORE = ("redis", "hiredis", "orjson", "kombu.transport.redis", "sqlite3", "cronsim", "encodings.idna")
_POOLS = ("celery.concurrency.solo", "celery.concurrency.prefork")
_CELERY = (  # a worker imports most of these only as it starts
    *("celery.apps.worker", "celery.app.control", "celery.app.events", "celery.app.log", "celery.backends.base"),
    *("celery.events.dispatcher", "celery.events.receiver", "celery.fixups.django", "celery.worker.autoscale"),
    *("celery.worker.components", "celery.worker.consumer.delayed_delivery", "celery.worker.loops"),
    "celery.worker.strategy",
)
_BUS = ("comun.messaging.bus", "comun.messaging.redis_transport", "comun.store.receptor_choice")
_MONITOR = (
    *("monitor.serving.asgi", "monitor.resend", "observatorio.panel.api", "observatorio.panel.runs_api"),
    *("observatorio.watch.job_calls", "observatorio.watch.watcher"),
    *("observatorio.watch.targets.notify", "observatorio.watch.targets.schedule"),
)
_WORKER = (*_CELERY, *_POOLS, *_STORE, *_BUS)
_TARGETS = ("observatorio.watch.target_table",)  # the reader of the targets file, with pydantic
_API = (*_WORKER, "granian.cli", *_MONITOR)


class ApiProcesses(NamedTuple):
    """How many processes serve the API, and a message if that is not what the settings say."""

    number: int
    notice: str = ""


class ServiceDuties(NamedTuple):
    """What the user's services do, and the roles' processes therefore leave alone."""

    queues: frozenset[str] = frozenset()  # they consume these
    beats: frozenset[Role] = frozenset()  # they run the beat of these roles


class BeatPlan(NamedTuple):
    """What to do about a role's periodic tasks. Only its worker can tell whether it has any, once it is ready."""

    is_needed: Callable[[int], bool]  # takes that worker's PID
    spec: ChildSpec | None  # None if this `up` runs no beat
    notice: str = ""  # said instead


@dataclass(frozen=True, slots=True)
class ChildSpec:
    """One process that the supervisor keeps running."""

    name: str
    argv: tuple[str, ...]
    stage: int
    ready: Callable[[int], bool]  # polled with the PID until it returns True
    queue: str | None = None  # the queue it consumes; enables hang detection
    # Modules that a Python program needs: the fork server preloads them, and forks the program.
    loads: tuple[str, ...] = ()
    # The signal that the kernel sends if the supervisor is killed (Linux). Workers tolerate SIGKILL, and on SIGTERM
    # could wait forever for the broker. granian could likewise wait for its workers, which exit by themselves without
    # it (`comun.signals`). A process with data to flush needs SIGTERM.
    orphaned: signal.Signals = getattr(signal, "SIGKILL", signal.SIGTERM)  # Windows: never used
    is_service: bool = False  # declared by the user; it has no heartbeat
    directory: Path | None = None  # its working directory; None: the suite's
    environment: Mapping[str, str] | None = field(default=None, repr=False, hash=False)  # None: the suite's
    ready_text: str = ""  # text that must appear in its output before it counts as ready
    crash_text: str = ""  # text that it prints when one of its own subprocesses has crashed
    reloads: bool = True  # whether `up --reload` restarts it
    shows_prints: bool = False  # it logs to stderr, so the console shows its stdout
    beat: BeatPlan | None = None  # only the first worker of a role has one
    replan: Callable[[], ChildSpec] | None = None  # gives the spec for each start, if that depends on the code
    server_processes: int = 0  # of the API
    notice: str = ""  # said at a start, unless the previous start had it too
    # Called before each start, with whether the previous one failed. Returns a message or "". Raises OSError.
    repair: Callable[[bool], str] | None = field(default=None, compare=False)

    @property
    def role(self) -> str:
        """The role in its heartbeats. Several processes can share a role."""
        return self.queue or self.name


def plan_processes(
    settings: Settings,
    probes: Probes,
    *,
    sockets: int,
    broker: Broker | None,
    roles: Collection[Role] = tuple(Role),
    receptors: int = 1,
    services: ServiceDuties = ServiceDuties(),  # noqa: B008 it is immutable
    runs_beat: bool = True,
    choose_api_processes: Callable[[], ApiProcesses] | None = None,
) -> list[ChildSpec]:
    """Return the specs of the processes for `roles`, with `receptors` callcenter workers.

    `sockets` is the socket limit per process. `broker` is None if an external broker is used.
    `choose_api_processes` is called at each start of the API; by default the settings decide.
    """
    specs = [build_broker_spec(broker, probes)] if broker else []
    for role in Role:
        if role in roles and role is not Role.API:
            first, *others = (
                _build_worker_spec(role, probes, number, services.queues)
                for number in range(receptors if role is Role.CALLCENTER else 1)
            )
            beat = None if role in services.beats else _plan_beat(role, settings, probes, runs_beat=runs_beat)
            specs += [replace(first, beat=beat), *others]
    if Role.API not in roles:
        return specs

    def plan_api() -> ChildSpec:
        processes = choose_api_processes() if choose_api_processes else ApiProcesses(settings.monitor_workers)
        return ChildSpec(
            Role.API.id,
            _build_api_command(settings, sockets, processes.number),
            API,
            probes.api_is_ready,
            loads=_API + _TARGETS if settings.targets else _API,
            # granian respawns forever if its workers crash slowly or in turns, so the supervisor counts the crashes.
            crash_text="Unexpected exit from worker",
            shows_prints=True,
            replan=plan_api,
            server_processes=processes.number,
            notice=processes.notice,
        )

    return [*specs, plan_api()]


def build_broker_spec(broker: Broker, probes: Probes) -> ChildSpec:
    """Return the spec of the embedded broker."""
    argv = (*broker.argv, *STRICT_LOADING)
    repair = partial(repair_files, broker)
    return ChildSpec(
        "broker", argv, BROKER, probes.broker_answers, orphaned=signal.SIGTERM, reloads=False, repair=repair
    )


def _build_worker_spec(role: Role, probes: Probes, number: int, service_queues: Collection[str]) -> ChildSpec:
    """Return a worker's spec. It is named after its queue, with a numeric suffix from the second worker on."""
    name = f"{role.id}-{number + 1}" if number else role.id
    argv = python_command(
        "experimento.supervision.worker", name_application(role), role.id, name, *sorted(service_queues)
    )
    stage = LOGS if role is Role.LOGS else WORKERS
    return ChildSpec(name, argv, stage, probes.worker_beats, queue=role.id, loads=_WORKER, shows_prints=True)


def name_application(role: Role) -> str:
    """Return a role's Celery application. The monitor's is that of `monitor/app.py`, where a user adds tasks."""
    return f"{Role.API.module if role is Role.MONITOR else role.module}.celery"


def name_beat(role: Role) -> str:
    """Return the name of the process that sends a role's periodic tasks."""
    return f"beat-{role.id}"


def _plan_beat(role: Role, settings: Settings, probes: Probes, *, runs_beat: bool) -> BeatPlan:
    name = name_beat(role)
    schedule_file = settings.var_dir / f"{name}.schedule"
    if not runs_beat:
        arguments = shell_join("-A", name_application(role), "beat", "-l", "info", "-s", str(schedule_file))
        notice = _(
            "«{role}» tiene tareas periódicas, y una parte de la suite no las envía, porque puede haber varias copias. "
            "Arranque un solo beat, con el mismo BROKER_URL: {command}",
            role=role.id,
            command=f"{spell_script('celery')} {arguments}",
        )
        return BeatPlan(probes.has_periodic_tasks, None, notice)
    argv = python_command("experimento.supervision.beat", name_application(role), str(schedule_file))
    # It is restarted after its worker, and so needs no reload of its own.
    spec = ChildSpec(name, argv, BEAT, lambda _pid: True, loads=_WORKER, ready_text=BEAT_READY, reloads=False)
    return BeatPlan(probes.has_periodic_tasks, spec)


def _build_api_command(settings: Settings, sockets: int, processes: int) -> tuple[str, ...]:
    options = {
        "--interface": "asginl",
        "--http": "1",
        "--host": resolve_host(settings.monitor_host),
        "--port": settings.monitor_port,
        "--workers": processes,
        "--backlog": BACKLOG,
        # Connections beyond this wait in the backlog: they are served late, not refused, and no process runs out of
        # descriptors.
        "--backpressure": max(16, min(sockets - RESERVED_DESCRIPTORS, BACKLOG)),
        "--http1-buffer-size": 32_768,  # bytes; a request with larger headers is rejected
        "--http1-header-read-timeout": 5_000,  # ms; closes silent connections to free their slots
        "--respawn-interval": 0.1,
        "--workers-kill-timeout": EXIT_TIMEOUT,
        "--log-level": "error",  # includes worker crashes; the supervisor reports starts and stops
        "--log-config": GRANIAN_LOGGING,
    }
    # With few descriptors, idle keep-alive connections would lock other clients out for seconds. Measured with `ulimit
    # -n 256` and 1,000 clients that pause for a second: 15.6 s at worst, against 1.1 s without keep-alive.
    keep_alive = "--http1-keep-alive" if sockets >= MIN_KEEP_ALIVE_DESCRIPTORS else "--no-http1-keep-alive"
    flags = ("--no-ws", "--respawn-failed-workers", keep_alive)
    flat = [str(word) for pair in options.items() for word in pair]
    return python_command("granian", *_name_api_application(), *flags, *flat)


def _name_api_application() -> tuple[str, ...]:
    """Return granian's arguments that name the API.

    Given a module name, granian puts the working directory first on the path. Installed, that is the user's folder,
    which may hold a `monitor/` or a `celery.py`; given a file, it puts the package's parent there instead.
    """
    if not IS_INSTALLED:
        return (f"{Role.API.module}:server",)
    return f"{ROOT.joinpath(*Role.API.module.split('.'))}.py:server", "--working-dir", str(ROOT)
