"""The fault catalogue: each fault's action, duration, required sandbox and recovery limit."""

from collections.abc import Collection, Iterable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from enum import StrEnum
from typing import Any

from comun.i18n.figures import count
from comun.i18n.language import N_, _
from experimento.judgement.masking import NOTHING

PROCESSES = ("api", "monitor", "platform", "callcenter", "logs")
DEFAULT_DURATION = 5.0  # default duration of a fault, in seconds
# Recovery limits in seconds.
WORKER = 5.0
BROKER = 10.0
LONGEST_HOLD = 600  # seconds for which a fault is held, or repeated, to prove a requirement
_LEAST_WATCH = 10.0  # seconds of load after a fault is undone
_COMMANDS = 1.5  # seconds that `inject` and `undo` take from the time in which the recovery is watched

# Reasons why availability may fall below 99 % during a fault. The accounting must still be exact.
_NO_API = N_("no queda ningún proceso de la API que atienda")
_BUDGET = N_("dura tanto como el plazo que la API tiene para aceptar")
_REFUSES = N_("la API rechaza las peticiones que superan su capacidad")
_GENERIC_ACTIONS = ("nothing", "kill", "pause", "restart", "drop_connections", "freeze_writes", "configure")


class SandboxKind(StrEnum):
    """The kind of sandbox that a fault needs. Consecutive faults of one kind share a suite."""

    PLAIN = "plain"  # as `up` starts it
    LINKED = "linked"  # a fault-injecting proxy sits between the suite and its broker
    PRELOADED = "preloaded"  # adjustable wall clock and fsync delay, and a small disk for the log manager
    HOSTS = "hosts"  # suite and broker in separate network namespaces, joined by a veth pair


@dataclass(frozen=True, slots=True)
class Fault:
    """A fault definition. `action` is a key of `injections.INJECTIONS`, whose function is called with `arguments`."""

    name: str
    title: str
    action: str
    arguments: Mapping[str, Any] = field(default_factory=dict)
    lasts: float = DEFAULT_DURATION  # seconds until it is undone; 0: instantaneous
    place: SandboxKind = SandboxKind.PLAIN
    recovers: float = WORKER  # seconds allowed for recovery after it is undone
    excuse: str = ""  # why the default requirements exclude the fault and its recovery time
    outlasts: float = 0.0  # if set, it is held until the outage that clients are in has lasted so many seconds
    repeats_to_mask: bool = False  # it is injected again while `masked` lacks requests

    @property
    def is_unchecked(self) -> bool:
        """Whether it is a user's command whose effect nothing confirms."""
        return self.action == "command" and not self.arguments.get("confirm_key")

    @property
    def watch_time(self) -> float:
        """The seconds of load after its undo that can show a late recovery."""
        return max(_LEAST_WATCH, self.recovers + _COMMANDS)

    @property
    def is_own(self) -> bool:
        """Whether the system makes it itself, so that it is only read from a log or a table."""
        return self.action == "own"

    @property
    def component(self) -> str:
        """The name of the process or component that it breaks, which replaces `{component}` in `[monitor]`."""
        return str(self.arguments.get("component") or self.arguments.get("process") or self.name.partition("-")[0])

    @property
    def process(self) -> str:
        """The name of the process that it kills, pauses or stops; "" if it acts on none."""
        return str(self.arguments.get("process", ""))

    @property
    def ends_process(self) -> bool:
        """Whether its process has to be started again."""
        return self.action in ("kill", "restart", "deploy")

    @property
    def of_any(self) -> bool:
        """Whether the fault applies to any Celery system, rather than only to this suite."""
        return self.action in _GENERIC_ACTIONS

    @property
    def here(self) -> bool:
        """Whether the fault is allowed on a running suite (`--here`): it needs no sandbox and is fully reversible."""
        return self.place is SandboxKind.PLAIN and self.action != "delete_file"


def _iter_process_faults(names: Iterable[str]) -> Iterator[Fault]:
    for name in names:
        subject = _("un proceso de la API") if name == "api" else _("«{name}»", name=name)
        yield Fault(f"{name}-kill", _("kill -9 a {who}", who=subject), "kill", {"process": name}, 0)
        yield Fault(f"{name}-pause", _("{who} en pausa 5 s (SIGSTOP)", who=subject), "pause", {"process": name},
                    excuse=_(_BUDGET) if name == "api" else "")  # fmt: skip
        excuse = _(_NO_API) if name == "api" else ""
        title = _("reinicio ordenado de «{name}»", name=name)
        yield Fault(f"{name}-restart", title, "restart", {"process": name}, 0, excuse=excuse)


def _iter_deploy_faults(names: Iterable[str]) -> Iterator[Fault]:
    for name in names:
        title = _("despliegue de «{name}»: SIGTERM al proceso superior, plazo de gracia y SIGKILL", name=name)
        yield Fault(f"{name}-deploy", title, "deploy", {"process": name, "to_all": False}, 0)
        title = _("despliegue de «{name}» con SIGTERM a todos sus procesos", name=name)
        yield Fault(f"{name}-deploy-all", title, "deploy", {"process": name, "to_all": True}, 0)


def _iter_broker_faults() -> Iterator[Fault]:
    def fault(
        name: str, title: str, action: str, lasts: float = DEFAULT_DURATION, excuse: str = "", **arguments: Any
    ) -> Fault:
        return Fault(f"broker-{name}", title, action, arguments, lasts, recovers=BROKER, excuse=excuse)

    yield fault("kill", _("kill -9 al broker"), "kill", 0, process="broker")
    yield fault("restart", _("reinicio ordenado del broker"), "restart", 0, process="broker")
    yield fault("pause", _("el broker en pausa 5 s (SIGSTOP)"), "pause", excuse=_(_BUDGET), process="broker")
    yield fault("drop", _("todas las conexiones con el broker cortadas"), "drop_connections", 0)
    yield fault("freeze", _("escrituras del broker congeladas 5 s"), "freeze_writes", excuse=_(_BUDGET))
    yield fault("refuse", _("el broker rechaza escribir 5 s (NOREPLICAS)"), "configure", excuse=_(_BUDGET),
                option="min-replicas-to-write", value="1")  # fmt: skip
    yield fault("memory", _("el broker sin memoria 5 s (OOM)"), "configure", excuse=_(_BUDGET),
                option="maxmemory", value="1")  # fmt: skip


def _iter_network_faults() -> Iterator[Fault]:
    def fault(name: str, title: str, excuse: str = "", lasts: float = DEFAULT_DURATION, **mode: Any) -> Fault:
        return Fault(f"link-{name}", title, "bend_link", mode, lasts, SandboxKind.LINKED, BROKER, excuse)

    yield fault("latency", _("20 ms más en cada sentido entre la suite y el broker, 5 s"), mode="latency", delay=0.02)
    yield fault("reset", _("cada conexión con el broker cortada con RST, 5 s"), _(_BUDGET), mode="reset")
    yield fault(
        "blackhole", _("se descarta todo el tráfico entre la suite y el broker, 5 s"), _(_BUDGET), mode="blackhole"
    )
    yield fault("half-open", _("conexiones con el broker a medio abrir"), lasts=0, mode="half-open")
    yield fault("cut", _("cada conexión con el broker cortada tras 64 KiB, 5 s"), mode="cut", after=65_536)
    yield Fault("hosts-cut", _("partición de red de 5 s entre la suite y el broker, en dos máquinas"), "cut_cable",
                place=SandboxKind.HOSTS, recovers=BROKER, excuse=_(_BUDGET))  # fmt: skip


def _iter_receptor_faults() -> Iterator[Fault]:
    def fault(name: str, title: str, model: str) -> Fault:
        return Fault(f"receptor-{name}", title, "set_receptor", {"model": model})

    yield fault("slow", _("el receptor tarda 50 ms, 5 s"), "bernoulli?latency=50ms")
    yield fault("hanging", _("una de cada diez consultas al receptor no contesta, 5 s"), "bernoulli?hang=10%")
    yield fault("malformed", _("el receptor da respuestas no válidas la mitad de las veces, 5 s"),
                "bernoulli?malformed=50%")  # fmt: skip
    yield fault("down", _("el receptor caído, 5 s"), "bernoulli?p=0")


def _iter_disk_and_clock_faults() -> Iterator[Fault]:
    yield Fault("logs-file-deleted", _("logs.txt borrado"), "delete_file", {"name": "logs.txt"}, 0)
    preloaded = SandboxKind.PRELOADED
    yield Fault("logs-disk-full", _("disco del log manager lleno, 5 s"), "fill_disk", place=preloaded)
    yield Fault("logs-slow-disk", _("cada fsync tarda 1 s, 5 s"), "slow_disk", place=preloaded)
    for direction, hours in (("forward", 1), ("back", -1)):
        title = _("el reloj adelanta una hora, y vuelve") if hours > 0 else _("el reloj atrasa una hora, y vuelve")
        yield Fault(f"clock-{direction}", title, "set_clock", {"hours": hours}, place=preloaded)


def _iter_client_faults() -> Iterator[Fault]:
    yield Fault(
        "api-overload",
        _("{rate} peticiones/s más, 5 s", rate=count(1_500)),
        "overload",
        {"rate": 1_500},
        excuse=_(_REFUSES),
    )
    yield Fault("api-connections", _("500 conexiones abiertas e inactivas, 5 s"), "hold_connections",
                {"count": 500})  # fmt: skip


def _make_baseline() -> Fault:
    return Fault(NOTHING, _("sin fallo: la referencia"), "nothing", lasts=0)


def _iter_suite_faults(added_processes: Iterable[str]) -> Iterator[Fault]:
    yield _make_baseline()
    yield from _iter_process_faults((*PROCESSES, *added_processes))
    yield from _iter_broker_faults()
    yield from _iter_receptor_faults()
    yield from _iter_client_faults()
    yield from _iter_disk_and_clock_faults()
    yield from _iter_network_faults()


def is_added_process(name: str) -> bool:
    """Return whether a supervised process is one that the user added: a service, or a further receptor."""
    return name not in (*PROCESSES, "broker")


def build_suite_faults(processes: Iterable[str]) -> dict[str, Fault]:
    """Return the faults for a suite that runs these processes. Those of added processes follow the roles'."""
    return {fault.name: fault for fault in _iter_suite_faults(filter(is_added_process, processes))}


def make_command_fault(name: str, component: str, lasts: float, recovers: float, confirm_key: str = "") -> Fault:
    """Return the fault of a `[[fault]]` table. Its commands stay in the file, because they may hold secrets."""
    title = _("las órdenes «inject» y «undo» del archivo")
    arguments = {"name": name, "component": component or name, "confirm_key": confirm_key}
    return Fault(name, title, "command", arguments, lasts, recovers=recovers)


def make_own_fault(name: str, component: str, lasts: float, *, is_unserved: bool = False) -> Fault:
    """Return the fault of a `[[fault]]` table without `inject`. Lines closer than `lasts` seconds are one fault."""
    title = _("cada petición sin servir") if is_unserved else _("lo produce y lo anota el propio sistema")
    return Fault(name, title, "own", {"component": component or name}, lasts)


def build_application_faults(processes: Collection[str], *, has_redis: bool) -> dict[str, Fault]:
    """Return the faults for another system: those of the processes in its experiment file, and those of its Redis."""
    faults = [_make_baseline(), *_iter_process_faults(name for name in processes if name != "broker")]
    faults += _iter_deploy_faults(name for name in processes if name != "broker")
    faults += [
        fault
        for fault in _iter_broker_faults()
        if (has_redis and "process" not in fault.arguments) or ("broker" in processes and "process" in fault.arguments)
    ]
    return {fault.name: replace(fault, excuse="") for fault in faults}  # the excuses describe the suite's own design
