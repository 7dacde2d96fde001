"""List the runs in the runs directory, and read their summaries and reports.

The monitor and `experimento` share only these files; neither imports the other. The files may have been copied from
elsewhere, so their contents are not trusted.
"""

import json
import logging
import os
import threading
from collections.abc import Callable, Iterable, Mapping
from contextlib import suppress
from itertools import islice
from pathlib import Path
from typing import Any

from comun import files, run_names
from comun.formats import SUMMARY_VERSION
from comun.inputs.text_reader import TooLarge
from comun.text import clean
from observatorio.panel import responses
from observatorio.panel.responses import REQUIREMENT_KINDS, VERDICTS

log = logging.getLogger(__name__)

FOLDER = run_names.FOLDER  # pattern of a run folder's name: no path, no markup, not hidden
MAX_RUNS = 30  # runs
MAX_FILE_SIZE = 32 * 1024 * 1024  # maximum size in bytes of a file that is read
MAX_ITEMS = 100  # faults of a run, and requirements of a run or fault
BROKEN = 3  # the exit code of a run that failed reconciliation
LOAD_FIELDS = ("threads", "requests", "rate", "duration")
SUMMARY = "summary.json"
REPORT = "report.html"
RECORDS = "records*.jsonl"
FAULTS = "faults.json"
FAULT_PAGE = "faults.html"
_FAULT_VERDICTS: dict[float | None, str] = dict(zip((0, 1, 2, BROKEN, 69), VERDICTS, strict=True))  # by exit code


class Runs:
    """Lists the load runs and fault runs, and finds the files of one."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._lock = threading.Lock()
        self._cache: dict[Path, tuple[tuple[int, int], responses.Run]] = {}  # by summary: (mtime, size), run

    def latest(self, *, with_faults: bool = False) -> list[responses.Run]:
        """Describe the newest runs, newest first. Folder names start with a timestamp, so they sort by age."""
        try:
            folders = sorted(self._directory.iterdir(), reverse=True)
        except OSError:  # no run has created the directory yet
            return []
        wanted = (folder for folder in folders if is_run(folder) or (with_faults and is_fault_run(folder)))
        newest = list(islice(wanted, MAX_RUNS))
        with self._lock:
            self._cache = {path: known for path, known in self._cache.items() if path.parent in newest}
            return [self._describe(folder) for folder in newest]

    def folder(self, name: str) -> Path | None:
        """Return the folder of a load run."""
        return _find_child(self._directory, name, is_run)

    def fault_folder(self, name: str) -> Path | None:
        """Return the folder of a fault run."""
        return _find_child(self._directory, name, is_fault_run)

    def load_folder(self, name: str, fault: str, run: str) -> Path | None:
        """Return the folder of the load that ran during one fault of a fault run."""
        return _find_child(_find_child(self.fault_folder(name), fault, _is_folder), run, is_run)

    def _describe(self, folder: Path) -> responses.Run:
        source, page, describe = (
            (SUMMARY, REPORT, _describe_load_run) if is_run(folder) else (FAULTS, FAULT_PAGE, _describe_fault_run)
        )
        path = folder / source
        has_page = (folder / page).is_file()
        try:
            stat = files.stat_regular(path)
        except OSError:
            return {**describe(folder, {}), "report": has_page}
        stamp = (stat.st_mtime_ns, stat.st_size)
        if self._cache.get(path, (None,))[0] != stamp:
            self._cache[path] = (stamp, describe(folder, _parse_document(read_file(path))))
        return {**self._cache[path][1], "report": has_page}


def is_run(folder: Path) -> bool:
    """Return whether a path is the folder of a load run. Symbolic links are not."""
    return _is_folder(folder) and any(folder.glob(RECORDS))


def is_fault_run(folder: Path) -> bool:
    """Return whether a path is a folder that the `faults` command wrote."""
    return _is_folder(folder) and os.path.isfile(folder / FAULTS)  # noqa: PTH113 - false if access is denied


def _is_folder(path: Path) -> bool:
    return not path.is_symlink() and path.is_dir()


def _find_child(parent: Path | None, name: str, is_wanted: Callable[[Path], bool]) -> Path | None:
    return parent / name if parent and run_names.is_folder_name(name) and is_wanted(parent / name) else None


def _describe_load_run(folder: Path, summary: Mapping[str, Any]) -> responses.Run:
    """Describe a load run from its summary, replacing missing or invalid values with null or 0."""
    if (_as_number(summary.get("version")) or 0) > SUMMARY_VERSION:
        summary = {}  # a newer format, whose fields may have other meanings
    run = _as_mapping(summary.get("run"))
    service = _as_mapping(summary.get("service"))
    verdict = "broken" if summary.get("exit") == BROKEN else summary.get("verdict")
    started = _as_number(run.get("started"))
    plan = _as_mapping(run.get("plan"))
    good, total = (int(_as_number(service.get(name)) or 0) for name in ("good", "total"))
    ratio, low, high = (_as_number(_get_measured(service, name), 1) for name in ("ratio", "low", "high"))
    is_unjudged = 0 < total <= _count_unknown_results(summary)  # the first releases stored 0 %, without a mark
    if is_unjudged:
        ratio = low = high = None
    served = None if total and ratio is None else good
    threads, requests, rate, duration = (_as_number(plan.get(name)) for name in LOAD_FIELDS)
    run_row: responses.Run = {
        "name": clean(folder.name, 128),
        "kind": "load",
        "system": _as_text(plan.get("experiment")),
        "started": None if started is None else started / 1e6,
        "seconds": _as_number(run.get("seconds")),
        "verdict": _as_verdict(verdict),
        "interrupted": run.get("interrupted") is True,
        "acceptance_only": service.get("basis") == "accepted" and "experiment" not in plan,
        "asked": {"threads": threads, "requests": requests, "rate": rate, "duration": duration},
        "service": {"good": served, "total": total, "ratio": ratio, "low": low, "high": high},
        "requirements": _list_requirements(summary, is_unjudged=is_unjudged),
        "faults": [],
        "report": False,
    }
    return _mark_if_partly_read(run_row, [_as_mapping(summary.get("requests"))])


def _mark_if_partly_read(run_row: responses.Run, counts: Iterable[Mapping[str, Any]]) -> responses.Run:
    if any(_as_number(counted.get("partly_read")) for counted in counts):
        run_row["partly_read"] = True
    return run_row


def _describe_fault_run(folder: Path, document: Mapping[str, Any]) -> responses.Run:
    """Describe a fault run from its faults.json. It starts with its first injection."""
    rows = _as_mappings(document.get("faults"))
    started = min((time for row in rows if (time := _as_number(row.get("injected")))), default=None)
    run_row: responses.Run = {
        **_describe_load_run(folder, {}),
        "kind": "faults",
        "system": _as_text(_as_mapping(document.get("experiment")).get("name")),
        "started": None if started is None else started / 1e6,
        "verdict": _FAULT_VERDICTS.get(_as_number(document.get("exit"))),
        "requirements": _list_requirements(document),
        "faults": [
            {"name": name, "verdict": _as_verdict(row.get("verdict")), "requirements": _list_requirements(row)}
            for row in rows
            if (name := _as_text(row.get("fault")))
        ],
    }
    return _mark_if_partly_read(run_row, rows)


def _list_requirements(document: Mapping[str, Any], *, is_unjudged: bool = False) -> list[responses.JudgedRequirement]:
    """Return each judged requirement with its observed figure: a share, microseconds, a count or a rate per second."""
    return [
        {
            "text": text,
            "kind": item["kind"] if item.get("kind") in REQUIREMENT_KINDS else None,
            "verdict": _as_verdict(item.get("verdict")),
            "observed": _read_observed(item, is_unjudged=is_unjudged),
            "service_target": _as_number(item.get("target"), 1) if item.get("subject") == "service" else None,
        }
        for item in _as_mappings(document.get("requirements"))
        if (text := _as_text(item.get("text")))
    ]


def _read_observed(requirement: Mapping[str, Any], *, is_unjudged: bool) -> float | None:
    """Return a requirement's figure; None for a stored 0 that is no measurement, even if nothing marks it."""
    observed = _as_number(_get_measured(requirement, "observed"))
    is_open_count = requirement.get("kind") == "count" and requirement.get("verdict") == "inconclusive"
    is_unknown_share = is_unjudged and requirement.get("kind") == "share"
    return None if observed == 0 and (is_open_count or is_unknown_share) else observed


def _count_unknown_results(summary: Mapping[str, Any]) -> float:
    """Count the requests that a limit of the client ended, or whose end no source knows."""
    counts = (
        _as_mapping(summary.get("requests")).get("unjudged"),
        _as_mapping(summary.get("accounting")).get("unknown"),
    )
    return sum(_as_number(number) or 0 for number in counts)


def _get_measured(figures: Mapping[str, Any], name: str) -> Any:
    """Return a stored figure; None if its number is no measurement."""
    unmeasured = figures.get("unmeasured")
    if isinstance(unmeasured, list) and name in unmeasured:
        return None
    return figures.get(name)


def read_file(path: Path) -> bytes | None:
    try:
        return files.read_bytes(path, MAX_FILE_SIZE)
    except TooLarge as exc:
        log.warning("%s", exc)
    except OSError:
        pass
    return None


def _parse_document(text: bytes | None) -> Mapping[str, Any]:
    with suppress(ValueError, RecursionError, MemoryError):
        return _as_mapping(json.loads(text or b"{}"))
    return {}


def _as_mapping(value: object) -> Mapping[str, Any]:
    return value if isinstance(value, dict) else {}


def _as_mappings(value: object) -> list[Mapping[str, Any]]:
    return [_as_mapping(item) for item in value[:MAX_ITEMS]] if isinstance(value, list) else []


def _as_text(value: object) -> str | None:
    return clean(value, 128) if isinstance(value, str) else None


def _as_verdict(value: object) -> str | None:
    return value if isinstance(value, str) and value in VERDICTS else None


def _as_number(value: object, highest: float = 1e18) -> float | None:
    """Return the value if it is a number between 0 and `highest`, otherwise None."""
    if isinstance(value, bool) or not isinstance(value, int | float):
        return None
    return value if 0 <= value <= highest else None  # also rejects NaN and integers too large for a float
