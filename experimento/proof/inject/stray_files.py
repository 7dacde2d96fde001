"""Find a stray file on disk. Its record has only a masked name, such as `*.csv`, and the digest of its path."""

import os
from collections import deque
from collections.abc import Iterable
from contextlib import suppress
from pathlib import Path

from celery_accounting.effects.digests import Digests

_SKIPPED_FOLDERS = (".git", "__pycache__", "node_modules", "site-packages")
_MAX_ENTRIES = 100_000  # files and folders that are examined


def find_file(digest: str, digests: Digests, folders: Iterable[Path]) -> Path | None:
    """Return the file below some folders whose absolute path has this digest. The search is breadth-first."""
    pending = deque(str(folder) for folder in dict.fromkeys(folders))
    examined = 0
    while pending:
        with suppress(OSError), os.scandir(pending.popleft()) as entries:
            for entry in entries:
                examined += 1
                if examined > _MAX_ENTRIES:
                    return None
                if digests.identify(entry.path) == digest:
                    return Path(entry.path)
                if entry.is_dir(follow_symlinks=False) and entry.name not in _SKIPPED_FOLDERS:
                    pending.append(entry.path)
    return None
