"""Find a stray file on disk. Its record has only a masked name, such as `*.csv`, and the digest of its path."""

from collections.abc import Iterable
from itertools import islice
from pathlib import Path

from celery_accounting.effects.digests import Digests
from experimento.processes.paths import walk_project

_MAX_ENTRIES = 100_000  # files and folders that are examined


def find_file(digest: str, digests: Digests, folders: Iterable[Path]) -> Path | None:
    """Return the file below some folders whose absolute path has this digest. The search is breadth-first."""
    paths = islice(walk_project(folders), _MAX_ENTRIES)
    return next((Path(path) for path in paths if digests.identify(path) == digest), None)
