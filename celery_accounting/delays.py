"""Keep the delay of the latest tasks that were sent with an ETA or a countdown, so that a proof need not wait for them.

`<host>.delays` has one line for each: its id, a tab, and the seconds. The journal cannot hold them, because released
readers take a new kind of event for damage.
"""

from __future__ import annotations

import os
import socket
import time
from contextlib import suppress
from datetime import datetime, timezone
from pathlib import Path

from celery_accounting.event import column

SUFFIX = ".delays"
_MAX_SIZE = 65_536  # bytes, or about 1,500 tasks. The file then replaces `<host>.old.delays`


def record_delay(folder: Path, task_id: str, eta: str | datetime) -> None:
    """Append a task's line. After an error the line is only missing, and a proof waits for that task."""
    path = folder / f"{socket.gethostname().replace(os.sep, '_')}{SUFFIX}"
    with suppress(OSError, ValueError):
        due = datetime.fromisoformat(str(eta))
        seconds = due.replace(tzinfo=due.tzinfo or timezone.utc).timestamp() - time.time()
        folder.mkdir(mode=0o700, parents=True, exist_ok=True)
        with open(path, "ab", buffering=0, opener=lambda name, flags: os.open(name, flags, 0o600)) as file:
            file.write(f"{column(task_id)}\t{seconds:.1f}\n".encode())
            is_full = file.tell() > _MAX_SIZE
        if is_full:
            path.replace(path.with_suffix(f".old{SUFFIX}"))


def read_delays(path: Path) -> dict[str, float]:
    """Return a file's seconds by task id, without its damaged lines. A task's first line counts."""
    delays: dict[str, float] = {}
    with suppress(OSError), path.open(encoding="utf-8", errors="replace") as file:
        for line in file.read(2 * _MAX_SIZE).split("\n")[:-1]:
            task_id, _tab, seconds = line.partition("\t")
            with suppress(ValueError):
                delays.setdefault(task_id, float(seconds))
    return delays
