"""Undo the fault of a process as soon as its experiment dies, even by `kill -9`.

The guard is a shell that waits on a pipe from the experiment. A line dismisses it. If the pipe closes without one, it
runs `python -m experimento.faults.inject.guard HISTORY PID`, which replays the undo records in the folder HISTORY.
"""

import os
import subprocess
import sys
import time
from contextlib import suppress
from pathlib import Path

from comun.config.settings import get_user_environment, isolate_environment
from comun.installation import WORK_DIR, python_command
from experimento.faults.inject.locks import hold_lock
from experimento.supervision import rollback
from experimento.supervision.fault_events import FaultInProgress

_SCRIPT = 'read -r line || exec "$@"'
_POLL = 0.2  # seconds


class Guard:
    """The guard of one injection by this process."""

    def __init__(self, history: Path) -> None:
        """Start it in its own session, so that it outlives this process's group. Raises OSError."""
        command = python_command("experimento.faults.inject.guard", str(history.resolve()), str(os.getpid()))
        self._shell = subprocess.Popen(
            ["/bin/sh", "-c", _SCRIPT, "sh", *command],
            cwd=WORK_DIR,
            env=get_user_environment(),
            stdin=subprocess.PIPE,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            start_new_session=True,
        )

    def dismiss(self) -> None:
        self._shell.communicate(b"\n")


def undo_when_free(history: Path, pid: int) -> None:
    """Undo what the dead experiment with this PID left. Raises OSError.

    Whoever has the system's lock replays the records too, as `faults run` does after Ctrl-C. Two replays at once would
    start a killed process twice, so wait until the lock is free or the records are gone.
    """
    while True:
        try:
            with hold_lock(history):
                return
        except FaultInProgress:
            if not rollback.has_records(history, pid):
                return
            time.sleep(_POLL)


if __name__ == "__main__":
    isolate_environment()
    with suppress(FileNotFoundError):  # a temporary suite has been removed
        undo_when_free(Path(sys.argv[1]), int(sys.argv[2]))
