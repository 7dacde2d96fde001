"""Find unsupervised suite processes by their heartbeats in the store."""

import socket
import time
from contextlib import suppress
from pathlib import Path
from typing import Any

import psutil

from comun import store
from comun.config import env_files
from comun.config.settings import variable
from comun.consumers import QueueConsumers, describe_problems, find_write_refusal, list_consumers
from comun.errors import ConfigurationError, StoreUnavailable
from comun.files import read_signature
from comun.i18n.language import _
from comun.installation import ROOT
from comun.logs_claim import CLAIM
from comun.messages import Role
from comun.store import heartbeat, role_errors, service_states
from comun.text import clean
from experimento.supervision.running import Process, Running, is_alive

MAX_NAME_LENGTH = 60  # maximum characters of a name read from the store


def list_external_processes(suite: Running) -> dict[str, Process]:
    """Return the suite's processes that this supervisor did not start; none if the store is unreachable."""
    supervised_pids = {process.pid for process in suite.processes.values()}
    beats = _read_beats(suite)
    state = "unknown" if beats and read_write_refusal(suite) else "ready"
    processes = {}
    for beat in beats:
        is_local = beat["host"] == socket.gethostname()
        is_api_worker = beat["role"] == Role.API.id and Role.API.id in suite.processes  # a worker of the supervised API
        if is_local and (beat["pid"] in supervised_pids or is_api_worker or not is_alive(beat["pid"])):
            continue
        where = _("a mano") if is_local else _("en {host}", host=beat["host"])
        processes[clean(f"{beat['role']} {beat['pid']}, {where}", MAX_NAME_LENGTH)] = Process(
            beat["pid"], state, beat["started"], 0
        )
    return dict(sorted(processes.items()))


def find_monitor_url(suite: Running) -> str | None:
    """Return the URL of the suite's API on this machine, or None if it is unknown.

    Only the port is taken from a heartbeat: write access to the store must not allow redirecting requests to a host.
    """
    if Role.API.id in suite.processes:
        return suite.url
    ports = {beat["port"] for beat in _read_beats(suite) if beat["role"] == Role.API.id and _is_local(beat)}
    return f"http://127.0.0.1:{min(ports)}" if ports else None


def find_logs_dirs(suite: Running) -> list[Path]:
    """Return the folders of the two files. A log manager that was started by hand has its own folder and variables."""
    if Role.LOGS.id in suite.processes:
        return [suite.logs_dir]
    folders = set()
    from_file = (variable("LOGS_DIR") or "") if "LOGS_DIR" in env_files.origins else ""  # no process shows it
    for beat in _read_beats(suite):
        if beat["role"] == Role.LOGS.id and beat["host"] == socket.gethostname():
            with suppress(psutil.Error, OSError):
                process = psutil.Process(beat["pid"])
                folder = Path(process.cwd(), process.environ().get("LOGS_DIR", from_file))
                if (folder / CLAIM).exists():
                    folders.add(folder.resolve())
    return sorted(folders) or [suite.logs_dir]


def has_api_heartbeat(suite: Running) -> bool:
    """Return whether a running API, on any host, uses the suite's store."""
    api_beats = [beat for beat in _read_beats(suite) if beat["role"] == Role.API.id]
    return any(beat["host"] != socket.gethostname() or is_alive(beat["pid"]) for beat in api_beats)


def was_saved_after_start(suite: Running, name: str) -> bool:
    """Return whether a file of a role is newer than every running process of that role, so that none has loaded it."""
    package = name.partition("/")[0]
    roles = [role.id for role in Role if package in ("comun", role.module.partition(".")[0])]
    starts = [beat["started"] for beat in _read_beats(suite) if beat["role"] in roles]
    signature = read_signature(ROOT / name)
    if signature is None or not starts:
        return False
    return bool(signature.modified / 1e9 > max(starts))


def read_consumers(suite: Running) -> list[QueueConsumers]:
    """Return the consumers of each of the suite's queues; an empty list if the store is unreachable."""
    try:
        beats = heartbeat.read_beats(store.connect(suite.store))
    except ConfigurationError, StoreUnavailable:
        return []
    return list_consumers(beats.values(), time.time(), suite.processes, read_write_refusal(suite))


def read_write_refusal(suite: Running) -> str:
    """Return the error code with which the store refuses writes; "" if it accepts them, or is unreachable."""
    try:
        return find_write_refusal(store.connect(suite.store))
    except ConfigurationError, StoreUnavailable:
        return ""


def read_errors(suite: Running) -> list[role_errors.RoleError]:
    """Return the errors in the roles' code; none if the store is unreachable."""
    try:
        return role_errors.read_errors(store.connect(suite.store))
    except ConfigurationError, StoreUnavailable:
        return []


def read_services(suite: Running) -> list[service_states.ServiceReport]:
    """Return the state of the user's services; none if the store is unreachable."""
    try:
        return service_states.read_services(store.connect(suite.store))
    except ConfigurationError, StoreUnavailable:
        return []


def list_problems(suite: Running) -> list[str]:
    """Return what keeps the suite from answering checks, with the cures."""
    problems = describe_problems(read_consumers(suite), read_errors(suite), suite.processes, read_services(suite))
    return [*_describe_disk_failures(suite), *problems]


def _describe_disk_failures(suite: Running) -> list[str]:
    failures = {beat["var_dir"]: beat["disk_failure"] for beat in _read_beats(suite) if beat["disk_failure"]}
    return [
        _("La API responde 503, porque no puede guardar las consultas en {folder}: {why}", folder=folder, why=_(why))
        for folder, why in failures.items()
    ]


def _is_local(beat: dict[str, Any]) -> bool:
    return beat["port"] is not None and beat["host"] == socket.gethostname()


def _read_beats(suite: Running) -> list[dict[str, Any]]:
    """Return the beats of the running processes. While no beat can be written, return those that were running last."""
    try:
        client = store.connect(suite.store)
        if not find_write_refusal(client):
            return heartbeat.read_live_beats(client, time.time())
        beats = heartbeat.read_beats(client).values()
        last_write = max((beat["beat"] for beat in beats), default=0.0)
        return [beat for beat in beats if heartbeat.is_running(beat, last_write)]
    except ConfigurationError, StoreUnavailable:
        return []
