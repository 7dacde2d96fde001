"""The surroundings of a suite that something is done to: a directory of its own, and what bends its machine.

Each is a context manager that starts the suite and ends it with all that was made for it.
"""

import json
import os
import shutil
import signal
import socket
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

from comun import files
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.installation import WORK_DIR, python_command
from comun.signals import ending_with
from experimento.faults import events
from experimento.faults.catalogue import Place
from experimento.supervision import broker as embedded
from experimento.supervision import rollback
from experimento.supervision.running import Running, supervised

CONTROL, CABLE, CLOCK, SLOW = "link.json", "cable", "clock", "slow"  # files of `VAR_DIR/faults`
DISK = "96m"  # bytes of the log manager's own
UP = ("experimento", "up")  # the program that starts a suite
READY = 60.0  # seconds a suite has to be ready, and to end
_SOURCES = Path(__file__).parent / "preload"
_NAMES = ("suite", "broker")  # of the two hosts
_ADDRESSES = {"suite": "10.79.0.1", "broker": "10.79.0.2"}
_MINE = (
    "BROKER_URL",
    "BROKER_URL_FILE",
    "STORE_URL",
    "STORE_URL_FILE",
    "STORE_REPLICAS",
    "RUNS_DIR",
)  # of the environment: not those of another suite


@dataclass
class Sandbox:
    """A suite of its own: what its processes and its commands are started with."""

    var_dir: Path  # holds its events and undo records; for another system, the experiment file's history folder
    settings: Settings
    prefix: tuple[str, ...] = ()  # of each command: on which host it runs
    variables: dict[str, str] = field(default_factory=dict)  # of its processes and of commands
    bent: dict[str, str] = field(default_factory=dict)  # of its processes only: who measures has a good clock

    @property
    def environment(self) -> dict[str, str]:
        """The environment from which a command finds this suite."""
        found = self.settings.environment()
        return {name: value for name, value in found.items() if name not in _MINE} | self.variables

    def suite(self) -> Running:
        """Return what is up. Raises SuiteError when it has ended."""
        if (suite := supervised(self.var_dir)) is None:
            raise SuiteError(_("La suite del experimento ha terminado: véase {path}.", path=self.var_dir / "up.txt"))
        return suite


def missing(place: Place) -> str:
    """Say what this machine lacks for such surroundings; empty if nothing."""
    linux = sys.platform == "linux"
    if place is Place.PRELOADED:
        if not linux or shutil.which("gcc") is None:
            return _("hacen falta Linux y gcc")
        return "" if os.geteuid() == 0 else _("montar un disco pequeño pide ser root")
    if place is Place.HOSTS:
        if not linux or shutil.which("ip") is None or shutil.which("unshare") is None:
            return _("hacen falta Linux, iproute2 y unshare")
        return "" if os.geteuid() == 0 else _("los espacios de nombres de red piden ser root")
    return "" if sys.platform != "win32" else _("hace falta Linux o macOS")


@contextmanager
def sandbox(place: Place, settings: Settings, folder: Path, program: Sequence[str] = UP) -> Iterator[Sandbox]:
    """Start a suite in such surroundings and end it; `folder` becomes its VAR_DIR. Raises SuiteError."""
    logs_dir = folder / "registros"
    for directory in (folder, folder / rollback.FOLDER, logs_dir):
        directory.mkdir(files.OWN_DIRECTORY, parents=True, exist_ok=True)
    own = replace(settings, var_dir=folder, logs_dir=logs_dir, monitor_host="127.0.0.1", monitor_port=free_port(),
                  monitor_interval=0.0, alert_webhook="", alert_command="", traces_url="", runs_dir=folder / "runs",
                  broker_port=0, store_url="", store_replicas=0)  # fmt: skip
    made = Sandbox(folder, own)
    with ExitStack() as stack:
        for part in _PARTS[place]:
            stack.enter_context(part(made))
        stack.enter_context(_running(made, program))
        yield made


@contextmanager
def _running(made: Sandbox, program: Sequence[str]) -> Iterator[None]:
    output = made.var_dir / "up.txt"
    argv = [*made.prefix, *python_command(*program)]
    with output.open("wb") as file:
        process = start(argv, made.environment | made.bent, file.fileno())
    try:
        _wait_ready(made, process, output)
        yield
    finally:
        _end(process)


def _wait_ready(made: Sandbox, process: subprocess.Popen[bytes], output: Path) -> None:
    def is_ready() -> bool:
        suite = supervised(made.var_dir)
        return bool(suite and suite.processes and all(each.state == "ready" for each in suite.processes.values()))

    if is_in_time(lambda: process.poll() is not None or is_ready(), READY) and process.poll() is None:
        return
    said = output.read_text("utf-8", errors="replace").strip()[-500:]
    raise SuiteError(_("La suite del experimento no arranca: {said}", said=said))


@contextmanager
def _relay(made: Sandbox) -> Iterator[None]:
    """A broker outside the suite, and a relay between both."""
    port = free_port()
    broker = _own_broker(made, port)
    control = made.var_dir / rollback.FOLDER / CONTROL
    files.replace(control, json.dumps({"mode": "pass"}))
    relayed = free_port()
    argv = python_command("experimento.faults.proxy", str(relayed), str(port), str(control))
    with _started(made, broker.argv, port), _started(made, argv, relayed):
        made.variables["BROKER_URL"] = f"redis://:{broker.password}@127.0.0.1:{relayed}/0"
        yield


@contextmanager
def _hosts(made: Sandbox) -> Iterator[None]:
    """Two hosts with a name and an address each: one for the broker, one for the suite."""
    names = {name: f"ex{os.getpid()}{name[0]}" for name in _NAMES}
    rollback.keep(made.var_dir, "hosts", [rollback.run("ip", "netns", "del", name) for name in names.values()])
    try:
        for name in names.values():
            _ip("netns", "add", name)
        ends = {name: f"ex{os.getpid() % 100_000}{name[0]}" for name in _NAMES}
        _ip("link", "add", ends["suite"], "netns", names["suite"], "type", "veth",
            "peer", "name", ends["broker"], "netns", names["broker"])  # fmt: skip
        for name, space in names.items():
            _ip("-n", space, "addr", "add", f"{_ADDRESSES[name]}/24", "dev", ends[name])
            for device in ("lo", ends[name]):
                _ip("-n", space, "link", "set", device, "up")
        port = 6379
        broker = _own_broker(made, port)
        argv = [*on_host(names["broker"], "broker"), *broker.argv, "--bind", _ADDRESSES["broker"]]
        cable = f"ip -n {names['broker']} link set {ends['broker']}"
        files.replace(made.var_dir / rollback.FOLDER / CABLE, cable)
        with _started(made, argv):
            made.prefix = on_host(names["suite"], "suite")
            made.variables["BROKER_URL"] = f"redis://:{broker.password}@{_ADDRESSES['broker']}:{port}/0"
            yield
    finally:
        rollback.replay(made.var_dir, "hosts")


@contextmanager
def _preloaded(made: Sandbox) -> Iterator[None]:
    """Wall clocks that a file sets, an fsync as slow as a file says, and a small disk for the log manager."""
    folder = made.var_dir / rollback.FOLDER
    for name in (CLOCK, SLOW):
        files.replace(folder / name, "0")
    libraries = [library(name, folder) for name in ("wall_clock", "slow_disk")]
    made.bent |= {
        "LD_PRELOAD": ":".join(map(str, libraries)),
        "WALL_CLOCK": str(folder / CLOCK),
        "SLOW_DISK": str(folder / SLOW),
    }
    rollback.keep(made.var_dir, "disk", [rollback.run("umount", "-l", str(made.settings.logs_dir))])
    mount = ["mount", "-t", "tmpfs", "-o", f"size={DISK},mode=700", "tmpfs", str(made.settings.logs_dir)]
    if subprocess.run(mount, capture_output=True, check=False).returncode:
        raise SuiteError(_("No se puede montar un disco pequeño en {path}.", path=made.settings.logs_dir))
    try:
        yield
    finally:
        rollback.replay(made.var_dir, "disk")


_PARTS = {Place.PLAIN: (), Place.LINKED: (_relay,), Place.PRELOADED: (_preloaded,), Place.HOSTS: (_hosts,)}


def library(name: str, directory: Path) -> Path:
    """Compile one of the libraries that are preloaded into a directory. Raises SuiteError."""
    made = directory / f"{name}.so"
    argv = ["gcc", "-shared", "-fPIC", "-O1", "-o", str(made), str(_SOURCES / f"{name}.c")]
    done = subprocess.run(argv, capture_output=True, text=True, check=False)
    if done.returncode:
        raise SuiteError(_("gcc no compila {name}.c: {why}", name=name, why=done.stderr.strip()[-300:]))
    return made


def _own_broker(made: Sandbox, port: int) -> embedded.Broker:
    folder = made.var_dir / "other"
    folder.mkdir(files.OWN_DIRECTORY, exist_ok=True)
    return embedded.prepare(folder, port)


@contextmanager
def _started(made: Sandbox, argv: Sequence[str], port: int = 0) -> Iterator[None]:
    """Run a program beside the suite; with `port`, wait until it listens there."""
    process = start(argv, made.environment)
    try:
        if port and not is_in_time(lambda: process.poll() is not None or not embedded.port_is_free(port), READY):
            raise SuiteError(_("{program} no arranca.", program=argv[0]))
        yield
    finally:
        _end(process)


def start(
    argv: Sequence[str],
    environment: Mapping[str, str],
    output: int = subprocess.DEVNULL,
    orphaned: signal.Signals = signal.SIGTERM,
) -> subprocess.Popen[bytes]:
    """Start a program that gets no Ctrl-C, which is ours to pass on, and `orphaned` when this process is killed."""
    return subprocess.Popen(
        argv,
        cwd=WORK_DIR,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=output,
        start_new_session=True,
        preexec_fn=ending_with(os.getpid(), orphaned),  # noqa: PLW1509 - it only calls the kernel
    )


def is_in_time(condition: Callable[[], bool], seconds: float) -> bool:
    """Wait until a condition holds; tell whether it does before the time is over."""
    until = time.monotonic() + seconds
    while not (holds := condition()) and time.monotonic() < until:
        time.sleep(0.05)
    return holds


def _end(process: subprocess.Popen[bytes]) -> None:
    process.send_signal(signal.SIGTERM)
    try:
        process.wait(READY)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def on_host(space: str, host: str) -> tuple[str, ...]:
    """Return what runs a command in a network namespace, with a host name of its own."""
    named = ("unshare", "--uts", "sh", "-c", f'hostname {host}; exec "$@"', "sh")
    return ("ip", "netns", "exec", space, *named)


def _ip(*words: str) -> None:
    done = subprocess.run(["ip", *words], capture_output=True, text=True, check=False)
    if done.returncode:
        raise SuiteError(_("No se pueden hacer dos máquinas: ip {words}: {why}", words=" ".join(words),
                           why=done.stderr.strip()))  # fmt: skip


def free_port() -> int:
    """Return a port of this machine that nothing listens on now."""
    with socket.socket() as probe:
        probe.bind(("127.0.0.1", 0))
        return int(probe.getsockname()[1])


@contextmanager
def alone(var_dir: Path) -> Iterator[None]:
    """Do one fault at a time to what is up: a second one would take the first one's doing for what was before."""
    folder = var_dir / rollback.FOLDER
    folder.mkdir(files.OWN_DIRECTORY, exist_ok=True)
    if (lock := files.take_lock(folder / "lock")) is None:
        raise SuiteError(_("Otro «faults run» está haciendo un fallo aquí: hay que esperar a que termine."))
    try:
        events.tell_ends(var_dir)  # of what a killed one left, and is undone now
        yield
    finally:
        os.close(lock)
