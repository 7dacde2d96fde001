"""Find the broker of the suite that `up` or `broker` supervises, from the files in VAR_DIR."""

import os
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import NamedTuple

from comun import files
from comun.config import addresses

STATE_FILE = "up.json"
# Held by the supervisor alone, and only after it has written STATE_FILE. Unlike a PID, a lock is never reused.
SUPERVISOR_LOCK = "supervisor.lock"
_MODEL = ("RECEPTOR_MODEL", "RECEPTOR_AVAILABILITY", "RECEPTOR_SEED")  # together they describe one receptor


class Addresses(NamedTuple):
    """The values of BROKER_URL and STORE_URL that join a running suite, and that suite's RECEPTOR_… variables."""

    broker_url: str
    store_url: str  # empty: the broker is also the store
    receptor: Mapping[str, str]
    processes: tuple[str, ...] = ()  # the names of those that it supervises

    def inherited(self, is_set: Callable[[str], bool]) -> dict[str, str]:
        """Return the receptor's variables that a joining process takes over: those that it does not set itself.

        With the defaults instead, an extra receptor worker would not answer from the running experiment's model.
        """
        overridden = _MODEL if any(map(is_set, _MODEL)) else ()
        return {name: value for name, value in self.receptor.items() if name not in overridden and not is_set(name)}


def supervisor_is_running(var_dir: Path) -> bool | None:
    """Return whether a supervisor holds its lock; None if there is no lock file. Raises OSError."""
    path = var_dir / SUPERVISOR_LOCK
    if not path.exists():
        return None
    lock = files.take_lock(path, shared=True)
    if lock is not None:
        os.close(lock)
    return lock is None


def read_running_addresses(var_dir: Path) -> Addresses | None:
    """Return the addresses of the suite that is running in `var_dir`, or None.

    Stale or unreadable files count as no suite. So does a directory that other users can write to: they could
    redirect this process to a broker of their own.
    """
    try:
        files.check_directory(var_dir)
        if not supervisor_is_running(var_dir):
            return None
        state = files.read_json(var_dir / STATE_FILE)
        broker_url = addresses.broker(state["broker_url"])
        store_url = state["store_url"]
        receptor = {name: str(value) for name, value in state.get("receptor", {}).items()}
        store_url = "" if store_url in ("", broker_url) else addresses.store(store_url)
        return Addresses(broker_url, store_url, receptor, tuple(state.get("processes", ())))
    except OSError, ValueError, LookupError, TypeError, AttributeError, RecursionError:
        return None


def list_supervised_processes(var_dir: Path, broker_url: str) -> tuple[str, ...]:
    """Return the names of the processes that the supervisor in `var_dir` runs, if it uses this broker."""
    suite = read_running_addresses(var_dir)
    return suite.processes if suite and suite.broker_url == broker_url else ()
