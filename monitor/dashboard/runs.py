"""List the runs in the runs directory, and read their summaries and reports.

The monitor and `experimento` share only these files; neither imports the other. The files may have been copied from
elsewhere, so their contents are not trusted.
"""

import json
import threading
from collections.abc import Mapping
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any

from comun import files, run_names
from comun.formats import SUMMARY_VERSION
from comun.text import clean

FOLDER = run_names.FOLDER  # pattern of a run folder's name: no path, no markup, not hidden
SHOWN = 30  # runs
LARGEST = 32 * 1024 * 1024  # maximum size in bytes of a file that is read
VERDICTS = ("met", "not_met", "inconclusive", "broken")
BROKEN = 3  # the exit code of a run that failed reconciliation
ASKED = ("threads", "requests", "rate", "duration")
SUMMARY, REPORT, RECORDS = "summary.json", "report.html", "records*.jsonl"

Json = dict[str, Any]


class Runs:
    """Lists the runs and finds the files of one."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._lock = threading.Lock()
        self._known: dict[Path, tuple[tuple[int, int], Json]] = {}  # summary path → (mtime, size), parsed description

    def latest(self) -> list[Json]:
        """Describe the newest runs, newest first. Folder names start with a timestamp, so they sort by age."""
        try:
            folders = sorted(self._directory.iterdir(), reverse=True)
        except OSError:  # no run has created the directory yet
            return []
        shown = list(islice(filter(is_run, folders), SHOWN))
        with self._lock:
            self._known = {path: known for path, known in self._known.items() if path.parent in shown}
            return [self._describe(folder) for folder in shown]

    def folder(self, name: str) -> Path | None:
        folder = self._directory / name
        return folder if run_names.is_folder_name(name) and is_run(folder) else None

    def report(self, name: str) -> bytes | None:
        folder = self.folder(name)
        return None if folder is None else _read(folder / REPORT)

    def _describe(self, folder: Path) -> Json:
        path = folder / SUMMARY
        try:
            stat = files.stat_regular(path)
        except OSError:
            return _described(folder, {})
        stamp = (stat.st_mtime_ns, stat.st_size)
        if self._known.get(path, (None,))[0] != stamp:
            self._known[path] = (stamp, _described(folder, _document(_read(path))))
        return {**self._known[path][1], "report": (folder / REPORT).is_file()}


def is_run(folder: Path) -> bool:
    """Return whether a path is a run folder. Symbolic links are not."""
    return not folder.is_symlink() and folder.is_dir() and any(folder.glob(RECORDS))


def _described(folder: Path, summary: Mapping[str, Any]) -> Json:
    """Describe a run from its summary, replacing missing or invalid values with null or 0."""
    if (_number(summary.get("version")) or 0) > SUMMARY_VERSION:
        summary = {}  # a newer format, whose fields may have other meanings
    run, service = _mapping(summary.get("run")), _mapping(summary.get("service"))
    verdict = "broken" if summary.get("exit") == BROKEN else summary.get("verdict")
    started, plan = _number(run.get("started")), _mapping(run.get("plan"))
    counts = {name: int(_number(service.get(name)) or 0) for name in ("good", "total")}
    return {
        "name": clean(folder.name, 128),
        "started": None if started is None else started / 1e6,
        "seconds": _number(run.get("seconds")),
        "verdict": verdict if verdict in VERDICTS else None,
        "interrupted": run.get("interrupted") is True,
        "asked": {name: _number(plan.get(name)) for name in ASKED},
        "service": counts | {name: _number(service.get(name), 1) for name in ("ratio", "low", "high")},
        "report": (folder / REPORT).is_file(),
    }


def _read(path: Path) -> bytes | None:
    try:
        if files.stat_regular(path).st_size <= LARGEST:
            return files.read_bytes(path)
    except OSError:
        pass
    return None


def _document(text: bytes | None) -> Mapping[str, Any]:
    with suppress(ValueError, RecursionError):
        return _mapping(json.loads(text or b"{}"))
    return {}


def _mapping(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, dict) else {}


def _number(value: object, highest: float = 1e18) -> float | None:
    """Return the value if it is a number between 0 and `highest`, otherwise None."""
    if isinstance(value, bool) or not isinstance(value, int | float):
        return None
    return value if 0 <= value <= highest else None  # also rejects NaN and integers too large for a float
