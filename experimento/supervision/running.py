"""Find the running suite from another terminal. `up.json` in VAR_DIR describes it; the locks show that it is alive."""

import json
import os
import time
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, NamedTuple

import psutil

from comun import files
from comun.config.addresses import choose_store_url
from comun.config.discovery import STATE_FILE, SUPERVISOR_LOCK, supervisor_is_running
from comun.config.settings import Settings, is_configured
from comun.errors import StoreUnavailable, SuiteError
from comun.i18n.language import _
from comun.reasons import describe_error
from comun.secrets import mask_url
from experimento.supervision.last_run import advise_start

LOCK = "up.lock"


class Process(NamedTuple):
    """One supervised process."""

    pid: int | None
    state: str  # starting, ready, stopped or given up
    since: float  # epoch seconds at which the state began
    restarts: int
    created: float | None = None  # psutil's creation time, to detect PID reuse
    failure: str = ""  # the end of its output, if its last start ended before it was ready
    server_processes: int = 0  # of the API


@dataclass(frozen=True, slots=True)
class Running:
    """The suite's addresses and processes. If unsupervised, `pid` is None and the values come from the settings."""

    url: str
    broker_url: str
    logs_dir: Path
    pid: int | None = None  # the supervisor's
    started: float = 0.0  # epoch seconds
    processes: dict[str, Process] = field(default_factory=dict)
    made_with: dict[str, Any] = field(default_factory=dict)  # settings, versions and code revision at start-up
    store_url: str = ""  # empty: the broker is the store, too
    receptor: dict[str, str] = field(default_factory=dict, repr=False)  # RECEPTOR_… and TARGETS, for extra workers
    service_queues: list[str] = field(default_factory=list)  # those that its services are known to consume

    @property
    def store(self) -> str:
        """The URL of the store, which holds the outbox, results and counters. Raises ConfigurationError if unknown."""
        return choose_store_url(self.broker_url, self.store_url)


def find(settings: Settings) -> Running:
    """Return the suite supervised in VAR_DIR, or else the one that the settings describe."""
    suite = read_supervised(settings.var_dir)
    if suite and "logs" not in suite.processes and is_configured("LOGS_DIR"):  # its log manager was started by hand
        suite = replace(suite, logs_dir=settings.logs_dir.resolve())
    return suite or Running(
        build_monitor_url(settings), settings.broker_url, settings.logs_dir.resolve(), store_url=settings.store_url
    )


@contextmanager
def explain_store_errors(suite: Running, settings: Settings) -> Iterator[None]:
    """Add the store's address to a StoreUnavailable error and, if no suite is running, the command to start one."""
    try:
        yield
    except StoreUnavailable as exc:
        address = mask_url(suite.store)
        if suite.pid is not None:
            raise StoreUnavailable(f"{address}: {exc}.") from exc
        refuse_deleted_files(settings.var_dir)
        raise StoreUnavailable(
            _(
                "No hay ninguna suite en marcha con VAR_DIR={var_dir}, y en {address} {why}. {advice}",
                advice=advise_start(settings.var_dir),
                var_dir=settings.var_dir,
                address=address,
                why=exc,
            )
        ) from exc


def read_supervised(var_dir: Path) -> Running | None:
    """Return the suite supervised in this directory, or None.

    Raises SuiteError if its state file belongs to another user or cannot be read.
    """
    try:
        text = files.read_bytes(_get_state_path(var_dir)).decode(errors="replace")
        if supervisor_is_running(var_dir) is False:
            return None
        lock = take_lock(var_dir)
    except FileNotFoundError:
        return None
    except OSError as exc:
        raise SuiteError(_("No se puede leer {what}", what=describe_error(exc))) from exc
    if lock is not None:  # the lock was free, so the state file is stale
        os.close(lock)
        return None
    suite = _decode(_get_state_path(var_dir), text)
    return suite if is_alive(suite.pid or 0) else None


def list_orphaned(var_dir: Path) -> dict[str, Process]:
    """Return the processes that a killed supervisor had recorded; none if it is running, or if that is unknown."""
    with suppress(OSError, SuiteError):
        # The file is read first: a supervisor that starts meanwhile takes its lock before it records any PID.
        recorded = _decode(
            _get_state_path(var_dir), files.read_bytes(_get_state_path(var_dir)).decode(errors="replace")
        )
        is_running = supervisor_is_running(var_dir)
        if not (is_alive(recorded.pid or 0) if is_running is None else is_running):
            return recorded.processes
    return {}


def find_supervisor_without_files(var_dir: Path) -> int | None:
    """Return the PID of a supervisor that still runs in this VAR_DIR, although its files there were deleted.

    Its children show the folder. The roles have it in their environment, and the broker works there.
    """
    from experimento.supervision.broker import DATA  # noqa: PLC0415 it imports redis, which `stop` does without

    resolved = var_dir.resolve()
    for process in psutil.process_iter():
        with suppress(psutil.Error, OSError):
            uses_folder = process.environ().get("VAR_DIR") == str(resolved) or Path(process.cwd()) == resolved / DATA
            parent = process.parent() if uses_folder and process.pid != os.getpid() else None
            if parent and parent.pid != os.getpid() and _is_supervisor_of(parent, process):
                return int(parent.pid)
    return None


def _is_supervisor_of(parent: psutil.Process, child: psutil.Process) -> bool:
    """In `timeout 60 python -m experimento up`, both processes have those words, and only the inner one supervises."""
    return _runs_supervisor(parent) and not _runs_supervisor(child)


def _runs_supervisor(process: psutil.Process) -> bool:
    words = process.cmdline()
    return any(Path(word).stem == "experimento" for word in words) and not {"up", "broker"}.isdisjoint(words)


def refuse_deleted_files(var_dir: Path) -> None:
    """Raise SuiteError if a suite runs in this VAR_DIR. Call it when its files say that none does."""
    if pid := find_supervisor_without_files(var_dir):
        raise SuiteError(describe_deleted_files(var_dir, pid))


def describe_deleted_files(var_dir: Path, pid: int) -> str:
    """Return the message and the cure for a running suite whose VAR_DIR was deleted."""
    return _(
        "La suite (PID {pid}) sigue en marcha, pero se han borrado sus archivos de {var_dir}. "
        "Deténgala con Ctrl-C en su terminal, o con: python -m experimento stop",
        pid=pid,
        var_dir=var_dir,
    )


def _decode(path: Path, text: str) -> Running:
    try:
        state = json.loads(text)
        state["pid"] = int(state["pid"])
        state["logs_dir"] = Path(state["logs_dir"])
        state["processes"] = {name: Process(**values) for name, values in state["processes"].items()}
        return Running(**state)
    except (ValueError, TypeError, LookupError, AttributeError, RecursionError) as exc:
        raise SuiteError(_("{path}: no dice qué está en marcha", path=path)) from exc


def is_alive(pid: int) -> bool:
    """Return whether a process with this PID is running. A zombie is not."""
    try:
        return bool(psutil.Process(pid).status() != psutil.STATUS_ZOMBIE)
    except psutil.NoSuchProcess:
        return False
    except psutil.AccessDenied:
        return True  # it exists, and belongs to another user


def read_creation_time(pid: int) -> float | None:
    """Return a process's creation time in epoch seconds; None if it is gone or hidden."""
    try:
        return psutil.Process(pid).create_time()
    except psutil.Error:
        return None


def publish(var_dir: Path, running: Running) -> None:
    """Write the state file atomically. Only its owner can read it, because the broker URL contains the password."""
    values = asdict(running) | {"logs_dir": str(running.logs_dir)}
    values["processes"] = {name: process._asdict() for name, process in running.processes.items()}
    files.replace(_get_state_path(var_dir), json.dumps(values, indent=1))


def withdraw(var_dir: Path) -> None:
    """Remove the state file. Errors are ignored: without the lock, a leftover file is treated as stale."""
    with suppress(OSError):
        _get_state_path(var_dir).unlink()


def take_lock(var_dir: Path) -> int | None:
    """Take the directory's lock and return its descriptor, or None if it is held.

    Every child inherits the descriptor, so the lock is free only when the supervisor and all its children have exited.
    Two brokers on one data directory would corrupt it.
    """
    return files.take_lock(var_dir / LOCK)


def take_supervisor_lock(var_dir: Path) -> int | None:
    """Take the lock that children do not inherit. Return its descriptor, or None on failure (such as a full disk).

    The caller holds the directory's lock, so this one can only be held briefly, by a command that is testing it.
    """
    with suppress(OSError):
        for _attempt in range(500):
            if (lock := files.take_lock(var_dir / SUPERVISOR_LOCK)) is not None:
                return lock
            time.sleep(0.01)
    return None


def build_monitor_url(settings: Settings) -> str:
    """Return the monitor's base URL for a client on this machine."""
    host = {"0.0.0.0": "127.0.0.1", "::": "::1"}.get(settings.monitor_host, settings.monitor_host)  # noqa: S104 - compared
    return f"http://[{host}]:{settings.monitor_port}" if ":" in host else f"http://{host}:{settings.monitor_port}"


def _get_state_path(var_dir: Path) -> Path:
    return var_dir / STATE_FILE


def require_running_suite(settings: Settings) -> Running:
    """Return the running suite. Raises SuiteError if there is none."""
    suite = read_supervised(settings.var_dir)
    if suite is None:
        refuse_deleted_files(settings.var_dir)
        raise make_not_running_error(settings)
    return suite


def make_not_running_error(settings: Settings) -> SuiteError:
    """Return the error that says that no suite is running, and how to start one."""
    return SuiteError(
        _(
            "No hay ninguna suite en marcha con VAR_DIR={var_dir}. {advice}",
            advice=advise_start(settings.var_dir),
            var_dir=settings.var_dir,
        )
    )
