"""Write the files through which the suite directs the agents."""

import os
from collections.abc import Iterable, Sequence
from contextlib import suppress
from pathlib import Path

from celery_accounting.worker_record import SUFFIX
from comun import files
from experimento.journal.containers import find_record_files
from experimento.journal.workers import Worker

_READABLE = 0o644  # only the application's user can enter the journal's folder


def write_for_agent(path: Path, text: str, agent_file: Path) -> None:
    """Write a file atomically, in such a way that the owner of `agent_file` can read it and rename it."""
    draft = path.with_name(f"pause-{path.name}.draft")
    draft.unlink(missing_ok=True)
    with files.open_bytes(draft, "xb") as file:
        file.write(text.encode())
        # The worker may be another user. It reads the file, and in a sticky folder renames only its own.
        os.fchmod(file.fileno(), _READABLE)
        with suppress(OSError):  # only root can give a file away
            agent_uid = agent_file.stat().st_uid
            os.fchown(file.fileno(), agent_uid, -1)
    draft.replace(path)


def find_worker_folders(journals: Sequence[Path], workers: Iterable[Worker]) -> dict[Path, Path]:
    """Return the journal folders of these workers, each with a worker's record."""
    endings = tuple(f".{worker.process}{SUFFIX}" for worker in workers)
    folders = {}
    for record in find_record_files(journals, SUFFIX):
        if record.name.endswith(endings):
            folders[record.parent] = record
    return folders
