"""The suite itself, with default settings and all delivery guarantees enabled."""

import json
from typing import Any

from benchmarks.contestants import Running
from benchmarks.stand import Stand, free_port


def environment(stand: Stand) -> dict[str, str]:
    """Return the settings that keep the suite within the stand's directory."""
    return {"VAR_DIR": str(stand.directory / "var"), "LOGS_DIR": str(stand.directory)}


def start(stand: Stand, *options: str, **variables: str) -> Running:
    """Start `python -m experimento up`, with these options and settings if any."""
    port = free_port()
    stand.python("up", "experimento", "up", "--port", str(port), *options, env=environment(stand) | variables)
    statuses = stand.directory / "call_center_status.txt"
    return Running(port, statuses, lambda: {**stand.processes(), **_pids(stand)})


def is_ready(stand: Stand) -> bool:
    """Return whether `up` reports every process ready: workers are consuming and `/health/ready` returns 200."""
    processes = _supervised(stand)
    return bool(processes) and all(process["state"] == "ready" for process in processes.values())


def _pids(stand: Stand) -> dict[str, int]:
    return {name: process["pid"] for name, process in _supervised(stand).items() if process["pid"]}


def _supervised(stand: Stand) -> dict[str, Any]:
    try:
        processes: dict[str, Any] = json.loads((stand.directory / "var" / "up.json").read_text())["processes"]
    except FileNotFoundError:
        return {}  # `up` has not written the file yet
    return processes
