"""Sandboxes: temporary suites for fault experiments.

Each has its own VAR_DIR and, depending on its `SandboxKind`, a proxy, network namespaces or preloaded libraries.
Context managers set up each part and tear it down.
"""

import json
import os
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass, field, replace
from pathlib import Path

from comun import files
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.installation import WORK_DIR, python_command
from comun.signals import make_parent_death_hook
from experimento.faults.catalogue import SandboxKind
from experimento.processes.waiting import READY, wait_until
from experimento.supervision import broker as embedded
from experimento.supervision import rollback
from experimento.supervision.broker import find_free_port
from experimento.supervision.running import Running, read_supervised
from experimento.system.commands import read_output

# Control files in `VAR_DIR/faults`.
CONTROL = "link.json"
CABLE = "cable"
CLOCK = "clock"
SLOW = "slow"
DISK = "96m"  # size of the log manager's tmpfs
UP = ("experimento", "up")  # the program that starts a suite
KILL = getattr(signal, "SIGKILL", signal.SIGTERM)  # on Windows, SIGTERM kills
_NEW_PROCESS_GROUP = getattr(subprocess, "CREATE_NEW_PROCESS_GROUP", 0)  # on Windows, it ignores Ctrl-C
_SOURCES = Path(__file__).parent / "preload"
_NAMES = ("suite", "broker")  # of the two hosts
_ADDRESSES = {"suite": "10.79.0.1", "broker": "10.79.0.2"}
_NOT_INHERITED = (
    "BROKER_URL",
    "BROKER_URL_FILE",
    "STORE_URL",
    "STORE_URL_FILE",
    "STORE_REPLICAS",
    "RUNS_DIR",
    "TARGETS",
    "TARGETS_FALLBACK",
    "ALERT_PING_URL",
    "ALERT_PING_URL_FILE",
)  # variables that a sandbox must not inherit from another suite


@dataclass
class Sandbox:
    """The settings, command prefix and environment of the system under test."""

    var_dir: Path  # holds its events and undo records; for another system, the experiment file's history folder
    settings: Settings
    prefix: tuple[str, ...] = ()  # command prefix that enters the suite's network namespace
    variables: dict[str, str] = field(default_factory=dict)  # for both the suite's processes and the commands
    bent: dict[str, str] = field(default_factory=dict)  # for the suite only, so that the load keeps the real clock

    @property
    def environment(self) -> dict[str, str]:
        """The environment for commands that address this suite."""
        inherited = self.settings.build_role_environment()  # so that a default does not look like a choice
        if self.settings.alert_stopped_after == Settings().alert_stopped_after:  # a fault stops it on purpose
            inherited["ALERT_STOPPED_AFTER"] = "3600"
        return {name: value for name, value in inherited.items() if name not in _NOT_INHERITED} | self.variables

    def suite(self) -> Running:
        """Return the running suite. Raises SuiteError if it has stopped."""
        if (suite := read_supervised(self.var_dir)) is None:
            raise SuiteError(_("La suite del experimento ha terminado: véase {path}.", path=self.var_dir / "up.txt"))
        return suite


def find_missing_prerequisite(place: SandboxKind) -> str:
    """Return the prerequisite that this machine lacks for a kind of sandbox, or ""."""
    linux = sys.platform == "linux"
    if place is SandboxKind.PRELOADED:
        if not linux or shutil.which("gcc") is None:
            return _("hacen falta Linux y gcc")
        return "" if os.geteuid() == 0 else _("montar un disco pequeño pide ser root")
    if place is SandboxKind.HOSTS:
        if not linux or shutil.which("ip") is None or shutil.which("unshare") is None:
            return _("hacen falta Linux, iproute2 y unshare")
        return "" if os.geteuid() == 0 else _("los espacios de nombres de red piden ser root")
    return ""


@contextmanager
def open_sandbox(
    place: SandboxKind, settings: Settings, folder: Path, program: Sequence[str] = UP
) -> Iterator[Sandbox]:
    """Run a suite in a sandbox of this kind, with `folder` as its VAR_DIR. Raises SuiteError."""
    logs_dir = folder / "registros"
    for directory in (folder, folder / rollback.FOLDER, logs_dir):
        directory.mkdir(files.OWN_DIRECTORY, parents=True, exist_ok=True)
    sandbox_settings = replace(
        settings, var_dir=folder, logs_dir=logs_dir, monitor_host="127.0.0.1", monitor_port=find_free_port(),
        monitor_interval=0.0, alert_webhook="", alert_command="", traces_url="", runs_dir=folder / "runs",
        broker_port=0, store_url="", store_replicas=0, targets="", alert_urls="",
    )  # fmt: skip
    box = Sandbox(folder, sandbox_settings)
    with ExitStack() as stack:
        for part in _SETUP_STEPS[place]:
            stack.enter_context(part(box))
        stack.enter_context(_run_suite(box, program))
        yield box


@contextmanager
def _run_suite(box: Sandbox, program: Sequence[str]) -> Iterator[None]:
    output = box.var_dir / "up.txt"
    argv = [*box.prefix, *python_command(*program)]
    with output.open("wb") as file:
        process = start_program(argv, box.environment | box.bent, file.fileno())
    try:
        _wait_ready(box, process, output)
        yield
    finally:
        _stop_process(process)


def _wait_ready(box: Sandbox, process: subprocess.Popen[bytes], output: Path) -> None:
    def is_ready() -> bool:
        suite = read_supervised(box.var_dir)
        return bool(suite and suite.processes and all(child.state == "ready" for child in suite.processes.values()))

    if wait_until(lambda: process.poll() is not None or is_ready(), READY) and process.poll() is None:
        return
    with output.open("rb") as file:
        tail = read_output(file).strip()[-500:]
    raise SuiteError(_("La suite del experimento no arranca: {said}", said=tail))


@contextmanager
def _run_proxy(box: Sandbox) -> Iterator[None]:
    """Run an external broker, and route the suite's connections to it through the fault-injecting proxy."""
    port = find_free_port()
    broker = _prepare_broker(box, port)
    control = box.var_dir / rollback.FOLDER / CONTROL
    files.replace(control, json.dumps({"mode": "pass"}))
    proxy_port = find_free_port()
    argv = python_command("experimento.faults.inject.proxy", str(proxy_port), str(port), str(control))
    with _run_program(box, broker.argv, port), _run_program(box, argv, proxy_port):
        box.variables["BROKER_URL"] = f"redis://:{broker.password}@127.0.0.1:{proxy_port}/0"
        yield


@contextmanager
def _create_hosts(box: Sandbox) -> Iterator[None]:
    """Simulate two hosts with network namespaces: one for the broker and one for the suite."""
    names = {name: f"ex{os.getpid()}{name[0]}" for name in _NAMES}
    rollback.keep(box.var_dir, "hosts", [rollback.run("ip", "netns", "del", name) for name in names.values()])
    try:
        for name in names.values():
            _run_ip("netns", "add", name)
        interfaces = {name: f"ex{os.getpid() % 100_000}{name[0]}" for name in _NAMES}
        _run_ip("link", "add", interfaces["suite"], "netns", names["suite"], "type", "veth",
            "peer", "name", interfaces["broker"], "netns", names["broker"])  # fmt: skip
        for name, namespace in names.items():
            _run_ip("-n", namespace, "addr", "add", f"{_ADDRESSES[name]}/24", "dev", interfaces[name])
            for device in ("lo", interfaces[name]):
                _run_ip("-n", namespace, "link", "set", device, "up")
        port = 6379
        broker = _prepare_broker(box, port)
        argv = [*build_host_prefix(names["broker"], "broker"), *broker.argv, "--bind", _ADDRESSES["broker"]]
        cable = f"ip -n {names['broker']} link set {interfaces['broker']}"
        files.replace(box.var_dir / rollback.FOLDER / CABLE, cable)
        with _run_program(box, argv):
            box.prefix = build_host_prefix(names["suite"], "suite")
            box.variables["BROKER_URL"] = f"redis://:{broker.password}@{_ADDRESSES['broker']}:{port}/0"
            yield
    finally:
        rollback.replay(box.var_dir, "hosts")


@contextmanager
def _preload_libraries(box: Sandbox) -> Iterator[None]:
    """Preload the libraries that shift the wall clock and delay fsync, and mount a small disk for the log manager."""
    folder = box.var_dir / rollback.FOLDER
    for name in (CLOCK, SLOW):
        files.replace(folder / name, "0")
    libraries = [compile_library(name, folder) for name in ("wall_clock", "slow_disk")]
    box.bent |= {
        "LD_PRELOAD": ":".join(map(str, libraries)),
        "WALL_CLOCK": str(folder / CLOCK),
        "SLOW_DISK": str(folder / SLOW),
    }
    rollback.keep(box.var_dir, "disk", [rollback.run("umount", "-l", str(box.settings.logs_dir))])
    mount = ["mount", "-t", "tmpfs", "-o", f"size={DISK},mode=700", "tmpfs", str(box.settings.logs_dir)]
    if subprocess.run(mount, capture_output=True, check=False).returncode:
        raise SuiteError(_("No se puede montar un disco pequeño en {path}.", path=box.settings.logs_dir))
    try:
        yield
    finally:
        rollback.replay(box.var_dir, "disk")


_SETUP_STEPS = {
    SandboxKind.PLAIN: (),
    SandboxKind.LINKED: (_run_proxy,),
    SandboxKind.PRELOADED: (_preload_libraries,),
    SandboxKind.HOSTS: (_create_hosts,),
}


def compile_library(name: str, directory: Path) -> Path:
    """Compile one of the LD_PRELOAD libraries into `directory` and return its path. Raises SuiteError."""
    path = directory / f"{name}.so"
    argv = ["gcc", "-shared", "-fPIC", "-O1", "-o", str(path), str(_SOURCES / f"{name}.c")]
    result = subprocess.run(argv, capture_output=True, text=True, check=False)
    if result.returncode:
        raise SuiteError(_("gcc no compila {name}.c: {why}", name=name, why=result.stderr.strip()[-300:]))
    return path


def _prepare_broker(box: Sandbox, port: int) -> embedded.Broker:
    folder = box.var_dir / "other"
    folder.mkdir(files.OWN_DIRECTORY, exist_ok=True)
    return embedded.prepare(folder, port)


@contextmanager
def _run_program(box: Sandbox, argv: Sequence[str], port: int = 0) -> Iterator[None]:
    """Run a program beside the suite; with `port`, wait until it listens there."""
    process = start_program(argv, box.environment)
    try:
        if port and not wait_until(lambda: process.poll() is not None or not embedded.is_port_free(port), READY):
            raise SuiteError(_("{program} no arranca.", program=argv[0]))
        yield
    finally:
        _stop_process(process)


def start_program(
    argv: Sequence[str],
    environment: Mapping[str, str],
    output: int = subprocess.DEVNULL,
    orphaned: signal.Signals = signal.SIGTERM,
    pass_fds: Sequence[int] = (),
) -> subprocess.Popen[bytes]:
    """Start a program in its own session, out of reach of Ctrl-C. On Linux it gets `orphaned` if this process dies."""
    return subprocess.Popen(
        argv,
        cwd=WORK_DIR,
        env=environment,
        stdin=subprocess.DEVNULL,
        stdout=output,
        stderr=output,
        pass_fds=() if sys.platform == "win32" else pass_fds,
        start_new_session=True,
        creationflags=_NEW_PROCESS_GROUP,
        preexec_fn=make_parent_death_hook(os.getpid(), orphaned),  # noqa: PLW1509 - it only calls the kernel
    )


def _stop_process(process: subprocess.Popen[bytes]) -> None:
    process.send_signal(signal.SIGTERM)
    try:
        process.wait(READY)
    except subprocess.TimeoutExpired:
        process.kill()
        process.wait()


def build_host_prefix(space: str, host: str) -> tuple[str, ...]:
    """Return the prefix that runs a command in a network namespace, under its own host name."""
    hostname_prefix = ("unshare", "--uts", "sh", "-c", f'hostname {host}; exec "$@"', "sh")
    return ("ip", "netns", "exec", space, *hostname_prefix)


def _run_ip(*words: str) -> None:
    result = subprocess.run(["ip", *words], capture_output=True, text=True, check=False)
    if result.returncode:
        raise SuiteError(_("No se pueden crear las dos máquinas: ip {words}: {why}", words=" ".join(words),
                           why=result.stderr.strip()))  # fmt: skip
