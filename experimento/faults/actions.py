"""What an experiment does: the probes and actions that its JSON names, about whatever `target` says.

Chaos Toolkit calls them, ours or a plain `chaos run`. Each keeps on disk what undoes it before it does anything.
"""

import json
import os
import signal
import socket
import subprocess
import time
from collections.abc import Callable
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

import requests

from comun import files, receptor_choice, store
from comun.clock import Clock
from comun.errors import StoreUnavailable, SuiteError
from comun.installation import WORK_DIR, python_command
from comun.language import _
from comun.messages import QUEUES
from comun.outbox import Outbox
from comun.receptor_model import Model, parse
from comun.settings import Settings, variable
from comun.signals import ending_with
from experimento.exits import Exit
from experimento.faults import marks
from experimento.faults.link import taken
from experimento.faults.places import CABLE, CLOCK, CONTROL, SLOW, is_in_time
from experimento.faults.target import Described, Target, described, faults_for, is_there, running_suite
from experimento.runs import records
from experimento.runs.events import Kind
from experimento.runs.records import Outcome
from experimento.supervision import undo
from experimento.supervision.descriptors import sockets_allowed
from experimento.supervision.running import Running
from experimento.system.reading import System
from experimento.workload.client import ask_once

QUIET = 5.0  # seconds that a steady state is waited for
FULL = 256 * 1024 * 1024  # bytes: a disk that takes more is not one that was made small for this
_JUDGED = (Exit.MET, Exit.NOT_MET, Exit.INCONCLUSIVE, Exit.BROKEN)  # what a load that was put on ends with
_held: list[socket.socket] = []
_bursts: list[subprocess.Popen[bytes]] = []
_going_on: set[str] = set()  # faults that have begun and not ended


def steady() -> bool:
    """Tell whether every process is ready, a check is answered and none stays behind; waits QUIET seconds for it.

    Of another system: whether every process that its file names is there, and a request is accepted.
    """
    settings = Settings.load()
    if system := described(settings):
        return is_in_time(partial(_is_up, system), QUIET)
    suite = running_suite(settings)
    return is_in_time(lambda: _is_steady(suite, settings), QUIET)


def loading(seconds: float, told: str) -> None:
    """Wait until the load that writes its folder into the file `told` has run for so many seconds."""
    if not is_in_time(lambda: Path(told).exists() and _has_records(Path(files.read_text(Path(told)))), 30):
        raise SuiteError(_("La carga no ha empezado."))
    time.sleep(seconds)


def load(threads: int, requests_each: int, pause: float, out: str, told: str) -> int:
    """Put a load on from start to end, and return its exit code. Raises SuiteError if there was none."""
    words = ["--threads", threads, "--requests", requests_each, "--pause", pause, "--out", out, "--folder-in", told]
    words += ["--name", "faults"]
    if variable("EXPERIMENT") is None:
        words += ["--url", f"{running_suite(Settings.load()).url}/status"]
    with _started(_experiment("load", *words)) as process:
        code = process.wait()
    if code not in _JUDGED:
        raise SuiteError(_("La carga ha terminado con el código {code}.", code=code))
    return code


def inject(fault: str) -> dict[str, int]:
    """Do a fault and return when, in microseconds since the epoch. Raises SuiteError."""
    system = described(Settings.load())
    row, target = faults_for(system)[fault], Target(fault) if system is None else Described(fault, system)
    _going_on.add(fault)
    marks.tell(target.broker_url if system is None else "", target.settings.var_dir, fault, Kind.INJECTED)
    at = Clock().now()
    _ACTIONS[row.action](target, **row.arguments)
    return {"at": at}


def end(fault: str) -> dict[str, int]:
    """Undo a fault and return when, in microseconds since the epoch; as a rollback it comes a second time."""
    settings = Settings.load()
    undo.replay(settings.var_dir, fault)
    _let_go()
    at = Clock().now()
    if fault in _going_on:
        _going_on.remove(fault)
        url = "" if described(settings) else running_suite(settings).store
        marks.tell(url, settings.var_dir, fault, Kind.UNDONE)
    return {"at": at}


def _is_up(system: System) -> bool:
    """Tell whether the processes are there, and one more request is accepted."""
    if not all(is_there(process, system.folder) for process in system.tables.process):
        return False
    return ask_once(system)[0].outcome is Outcome.ACCEPTED


def _is_steady(suite: Running, settings: Settings) -> bool:
    now = running_suite(settings)
    if any(process.state != "ready" for process in now.processes.values()):
        return False
    try:
        answered = requests.get(f"{suite.url}/status?wait=2", headers=_bearer(settings), timeout=5).ok
        with store.translated():
            client = store.connect(suite.store)
            return answered and Outbox(client).size() == 0 and not any(client.llen(queue) for queue in QUEUES)
    except (requests.RequestException, StoreUnavailable):
        return False


def _bearer(settings: Settings) -> dict[str, str]:
    return {"Authorization": f"Bearer {settings.monitor_token}"} if settings.monitor_token else {}


def _has_records(folder: Path) -> bool:
    path = folder / records.RECORDS
    return path.exists() and path.stat().st_size > 0


def _experiment(*words: object) -> list[str]:
    return list(python_command("experimento", *map(str, words)))


def _started(argv: list[str]) -> subprocess.Popen[bytes]:
    """Start a load that ends when this process is killed."""
    return subprocess.Popen(
        argv,
        cwd=WORK_DIR,
        stdin=subprocess.DEVNULL,
        preexec_fn=ending_with(os.getpid(), signal.SIGKILL),  # noqa: PLW1509 - it only calls the kernel
    )


def _nothing(_target: Target) -> None:
    pass


def _kill(target: Target, process: str) -> None:
    pids = target.pids(process)
    for pid in pids:
        with suppress(ProcessLookupError):
            os.kill(pid, 0)  # who may not kill it starts no second one beside it
    target.started_again(process)
    for pid in pids:
        with suppress(ProcessLookupError):  # a child that went with its parent
            os.kill(pid, signal.SIGKILL)


def _pause(target: Target, process: str) -> None:
    pids = target.pids(process)
    target.undone_by(*map(undo.resume, pids))
    for pid in pids:
        os.kill(pid, signal.SIGSTOP)


def _restart(target: Target, process: str) -> None:
    target.restart(process)


def _drop_connections(target: Target) -> None:
    target.store("CLIENT", "KILL", "TYPE", "normal", "SKIPME", "yes")


def _freeze_writes(target: Target) -> None:
    target.undone_by_command("CLIENT", "UNPAUSE")
    target.store("CLIENT", "PAUSE", "60000", "WRITE")


def _configure(target: Target, option: str, value: str) -> None:
    def configured(name: str) -> str:
        found = target.store("CONFIG", "GET", name)
        return str(found[name] if isinstance(found, dict) else found[1])  # as the protocol's version has it

    if option == "maxmemory" and configured("maxmemory-policy") != "noeviction":
        raise SuiteError(
            _("Este broker borraría datos en vez de rechazar escrituras: maxmemory-policy no es noeviction.")
        )
    before = configured(option)
    target.undone_by_command("CONFIG", "SET", option, before)
    target.store("CONFIG", "SET", option, value)


def _bend_link(target: Target, **mode: Any) -> None:
    control = target.place(CONTROL)
    before = files.read_text(control)
    target.undone_by(undo.write(control, before))
    files.replace(control, json.dumps(mode))
    if not is_in_time(lambda: taken(control).exists() and json.loads(files.read_text(taken(control))) == mode, QUIET):
        raise SuiteError(_("El relé no contesta."))


def _cut_cable(target: Target) -> None:
    cable = files.read_text(target.place(CABLE)).split()
    target.undone_by(undo.run(*cable, "up"))
    subprocess.run([*cable, "down"], check=True, capture_output=True, timeout=10)


def _set_receptor(target: Target, model: str) -> None:
    chosen = parse(model)
    if not isinstance(chosen, Model):
        raise SuiteError(_("«{model}» no es un receptor simulado.", model=model))
    client = store.connect(target.suite.store)
    before = receptor_choice.read(client)
    with store.translated():
        kept = client.get(store.RECEPTOR_MODEL)
    target.undone_by_command("SET", store.RECEPTOR_MODEL, str(kept or ""))
    receptor_choice.choose(client, chosen, configured=before.configured if before else "")


def _delete_file(target: Target, name: str) -> None:
    (target.suite.logs_dir / name).unlink(missing_ok=True)


def _fill_disk(target: Target) -> None:
    filler = target.suite.logs_dir / "filler"
    room = os.statvfs(target.suite.logs_dir)
    if room.f_bavail * room.f_frsize > FULL:
        raise SuiteError(_("El disco de {path} no es uno pequeño que se pueda llenar.", path=target.suite.logs_dir))
    target.undone_by(undo.remove(filler))
    with suppress(OSError), filler.open("xb", buffering=0) as file:
        while True:
            file.write(bytes(4_096))


def _slow_disk(target: Target) -> None:
    delay = target.place(SLOW)
    target.undone_by(undo.write(delay, "0"))
    files.replace(delay, "1000")


def _set_clock(target: Target, hours: int) -> None:
    offset = target.place(CLOCK)
    target.undone_by(undo.write(offset, "0"))
    files.replace(offset, str(hours * 3_600))


def _overload(target: Target, rate: int) -> None:
    out = target.settings.var_dir / undo.FOLDER / "burst"
    words = ("--rate", f"{rate}/s", "--duration", "60s", "--out", out, "--name", "burst", "--settle", "0s")
    url = f"{target.suite.url}/status"
    _bursts.append(_started(_experiment("load", *words, "--url", url)))


def _hold_connections(target: Target, count: int) -> None:
    host, port = target.suite.url.removeprefix("http://").rsplit(":", 1)
    for _number in range(min(count, sockets_allowed() - 64)):
        held = socket.create_connection((host.strip("[]"), int(port)), timeout=5)
        held.sendall(b"GET /status HTTP/1.1\r\n")  # and never the rest
        _held.append(held)


def _let_go() -> None:
    """End what lives in this process: it needs no file, since it ends with it."""
    while _held:
        _held.pop().close()
    while _bursts:
        burst = _bursts.pop()
        burst.send_signal(signal.SIGTERM)
        burst.wait(30)


_ACTIONS: dict[str, Callable[..., None]] = {  # by the names that the catalogue has for them
    action.__name__.removeprefix("_"): action
    for action in (
        *(_nothing, _kill, _pause, _restart, _drop_connections, _freeze_writes, _configure, _bend_link, _cut_cable),
        *(_set_receptor, _delete_file, _fill_disk, _slow_disk, _set_clock, _overload, _hold_connections),
    )
}
