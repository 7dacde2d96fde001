"""One function per fault action. Each writes any undo record first, and raises SuiteError if it has no effect."""

import errno
import json
import os
import shutil
import subprocess
from collections.abc import Callable, Mapping
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil

from comun import files, network, store
from comun.config.receptor_model import Model, overlay_model, parse
from comun.descriptors import raise_socket_limit
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.installation import WORK_DIR, python_command
from comun.reasons import describe_error
from comun.signals import make_parent_death_hook
from comun.store import receptor_choice
from experimento.faults.inject.busy_worker import wait_for_running_task
from experimento.faults.inject.injector import ApplicationInjector, Injector, SuiteInjector
from experimento.faults.inject.proxy import get_ack_path
from experimento.faults.inject.sandbox import CABLE, CLOCK, CONTROL, KILL, SLOW
from experimento.processes.find import require_instance
from experimento.processes.restart_plan import plan_restart
from experimento.processes.waiting import wait_until
from experimento.runs import records
from experimento.supervision import rollback
from experimento.supervision.protection import signal_process
from experimento.system.evidence.deploys import record_deploy

QUIET = 5.0  # seconds to wait for a steady state, or for an injection to take effect
FULL = 256 * 1024 * 1024  # bytes; a disk with more free space is not the sandbox's, and is never filled
BURST = "burst"  # in VAR_DIR/faults; holds the runs of the overload fault
_BURST_STARTS = 30.0  # seconds


def start_load(words: list[str], environment: Mapping[str, str] | None = None) -> subprocess.Popen[bytes]:
    """Start the `load` command. On Linux it is killed if this process dies."""
    return subprocess.Popen(
        python_command("experimento", "load", *words),
        cwd=WORK_DIR,
        env=environment,
        stdin=subprocess.DEVNULL,
        preexec_fn=make_parent_death_hook(os.getpid(), KILL),  # noqa: PLW1509 - it only calls the kernel
    )


def has_records(folder: Path) -> bool:
    """Return whether the run in this folder has recorded a request."""
    path = folder / records.RECORDS
    return path.exists() and path.stat().st_size > 0


def _nothing(_injector: Injector) -> None:
    pass


def _kill(injector: Injector, process: str, busy: str = "") -> None:
    injector.kill(process, busy)


def _pause(injector: Injector, process: str) -> None:
    main, *children = pids = injector.pids(process)
    injector.undone_by(*map(rollback.resume, pids))
    with injector.signalling(process):
        signal_process(psutil.Process(main), psutil.Process.suspend)
    for pid in children:
        with suppress(psutil.NoSuchProcess):
            signal_process(psutil.Process(pid), psutil.Process.suspend)


def _restart(injector: Injector, process: str) -> None:
    injector.restart(process)


def _deploy(injector: ApplicationInjector, process: str, *, to_all: bool) -> None:
    instance = require_instance(injector.system, process)
    if why := instance.describe_missing_wrapper():
        raise SuiteError(why)
    instance.check_permission()
    steps = plan_restart(instance, instance.read_environment()).list_steps()
    if instance.workers:
        wait_for_running_task(injector, injector.system, instance.has)
    if steps:
        injector.undone_by(*instance.list_ending_steps(), *steps)
    record_deploy(injector.history, instance.deploy(to_all=to_all))
    if steps:
        injector.undone_by(*steps)


def _command(injector: ApplicationInjector, **_others: str) -> None:
    injector.run_inject_command()


def _drop_connections(injector: Injector) -> None:
    if not injector.store("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes"):
        raise SuiteError(_("Nadie está conectado a este broker: no hay ninguna conexión que cortar."))


def _freeze_writes(injector: Injector) -> None:
    injector.undone_by_command("CLIENT", "UNPAUSE")
    injector.store("CLIENT", "PAUSE", "60000", "WRITE")


def _configure(injector: Injector, option: str, value: str) -> None:
    def read_option(name: str) -> str:
        reply = injector.store("CONFIG", "GET", name)
        return str(reply[name] if isinstance(reply, dict) else reply[1])  # a map in RESP3, a list in RESP2

    if option == "maxmemory" and read_option("maxmemory-policy") != "noeviction":
        raise SuiteError(
            _("Este broker borraría datos en vez de rechazar escrituras: maxmemory-policy no es noeviction.")
        )
    before = read_option(option)
    if before == value:  # another experiment may have set it, and undoing this one would make that permanent
        raise SuiteError(
            _("El broker ya tiene {option}={value}: el fallo no cambiaría nada.", option=option, value=value)
        )
    injector.undone_by_command("CONFIG", "SET", option, before)
    injector.store("CONFIG", "SET", option, value)


def _bend_link(injector: SuiteInjector, **mode: Any) -> None:
    control = injector.place(CONTROL)
    before = files.read_text(control)
    injector.undone_by(rollback.write(control, before))
    files.replace(control, json.dumps(mode))
    if not wait_until(
        lambda: get_ack_path(control).exists() and json.loads(files.read_text(get_ack_path(control))) == mode, QUIET
    ):
        raise SuiteError(_("El proxy no responde."))


def _cut_cable(injector: SuiteInjector) -> None:
    cable = files.read_text(injector.place(CABLE)).split()
    injector.undone_by(rollback.run(*cable, "up"))
    subprocess.run([*cable, "down"], check=True, capture_output=True, timeout=10)


def _set_receptor(injector: SuiteInjector, model: str) -> None:
    """Give the active simulated receptor the options that `model` names. A real one is replaced by `model`."""
    new_model = parse(model)
    if not isinstance(new_model, Model):
        raise SuiteError(_("«{model}» no es un receptor simulado.", model=model))
    client = store.connect(injector.suite.store)
    before = receptor_choice.read(client)
    with store.translate_errors():
        stored = client.get(store.RECEPTOR_MODEL)
    injector.undone_by_command("SET", store.RECEPTOR_MODEL, str(stored or ""))
    since = 0.0
    if before and before.model and isinstance(active_model := parse(before.model, strict=False), Model):
        new_model = overlay_model(active_model, new_model)
        since = before.since if new_model.kind == "schedule" else 0.0  # a schedule goes on
    receptor_choice.choose(client, new_model, configured=before.configured if before else "", since=since)


def _delete_file(injector: SuiteInjector, name: str) -> None:
    path = injector.suite.logs_dir / name
    try:
        path.unlink()
    except OSError as exc:
        raise SuiteError(describe_error(exc)) from exc


def _fill_disk(injector: SuiteInjector) -> None:
    filler = injector.suite.logs_dir / "filler"
    disk_stats = os.statvfs(injector.suite.logs_dir)
    if disk_stats.f_bavail * disk_stats.f_frsize > FULL:
        raise SuiteError(_("El disco de {path} no es uno pequeño que se pueda llenar.", path=injector.suite.logs_dir))
    injector.undone_by(rollback.remove(filler))
    try:
        with filler.open("xb", buffering=0) as file:
            while True:
                file.write(bytes(4_096))
    except OSError as exc:
        if exc.errno != errno.ENOSPC:
            raise SuiteError(describe_error(exc)) from exc


def _slow_disk(injector: SuiteInjector) -> None:
    delay = injector.place(SLOW)
    injector.undone_by(rollback.write(delay, "0"))
    files.replace(delay, "1000")


def _set_clock(injector: SuiteInjector, hours: int) -> None:
    offset = injector.place(CLOCK)
    injector.undone_by(rollback.write(offset, "0"))
    files.replace(offset, str(hours * 3_600))


def _overload(injector: SuiteInjector, rate: int) -> None:
    out = injector.settings.var_dir / rollback.FOLDER / BURST
    shutil.rmtree(out, ignore_errors=True)
    arguments = ["--rate", f"{rate}/s", "--duration", "60s", "--runs", str(out), "--name", "burst", "--settle", "0s"]
    burst = start_load([*arguments, "--url", f"{injector.suite.url}/status"], injector.environment)
    injector.clients.callback(burst.wait, _BURST_STARTS)
    injector.clients.callback(burst.terminate)
    wait_until(lambda: burst.poll() is not None or has_records(out / "latest"), _BURST_STARTS)
    if not has_records(out / "latest"):
        raise SuiteError(_("La carga no ha empezado."))


def _hold_connections(injector: SuiteInjector, count: int) -> None:
    host, port = injector.suite.url.removeprefix("http://").rsplit(":", 1)
    for _number in range(min(count, raise_socket_limit() - 64)):
        connection = network.connect(host.strip("[]"), int(port), timeout=5)
        injector.clients.enter_context(connection)
        connection.sendall(b"GET /status HTTP/1.1\r\n")  # the request is never completed


INJECTIONS: dict[str, Callable[..., None]] = {  # keyed by `Fault.action`
    action.__name__.removeprefix("_"): action
    for action in (
        *(_nothing, _kill, _pause, _restart, _drop_connections, _freeze_writes, _configure, _bend_link, _cut_cable),
        *(_set_receptor, _delete_file, _fill_disk, _slow_disk, _set_clock, _overload, _hold_connections, _command),
        _deploy,
    )
}
