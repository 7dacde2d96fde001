"""Take a digest of each file in an experiment's folder, so that a comparison can name those that changed."""

import hashlib
import os
import re
from collections import deque
from collections.abc import Collection, Iterator, Mapping
from fnmatch import fnmatch
from itertools import islice
from pathlib import Path

from comun.config.settings import Settings
from comun.files import read_signature
from comun.installation import IS_INSTALLED, ROOT
from comun.text import clean
from experimento.runs import records
from experimento.runs.digest_key import digest_with_key, identify_key, load_key
from experimento.runs.exports import KnownExports
from experimento.runs.models import SystemFiles
from experimento.supervision.code_files import PROGRAM_SUFFIXES
from experimento.supervision.provenance import make_ignore_check
from experimento.system.reading import System
from experimento.system.request.sent_values import list_sent_files
from experimento.system.secret_files import holds_credentials

MOST_FILES = 2_000
MOST_BYTES = 64 * 2**20
_ENTRIES_PER_FILE = 10  # the search also ends in a tree that has little but folders and ignored files

# What tools and running systems write by themselves. Hidden folders, such as `.git`, are left out too.
_GENERATED_FOLDERS = {"runs", "var", "logs", "venv", "node_modules", "__pycache__", "celery-accounting"}
_GENERATED_FOLDERS |= {"site-packages", "appendonlydir"}
_DATED_FOLDER = re.compile(r"\d{8}-\d{6}-.+")
# A folder with one of these holds runs, an environment or a database.
_FOLDER_MARKS = (records.PLAN, "faults.json", "capacity.json", "pyvenv.cfg", "conda-meta", "PG_VERSION", "ibdata1")
_GENERATED_FILES = (
    *("*.log", "*.log.*", "*.out", "*.pid", "*.pyc", "*.tmp", "*.swp", "*~", ".ds_store", "thumbs.db", ".git"),
    *("pid", "pids", "*.pids", "*.bak", "*.orig", "#*#"),
    *("*.db", "*.db-*", "*.sqlite", "*.sqlite-*", "*.sqlite3", "*.sqlite3-*", "*.rdb", "*.aof", "*.dump"),
    *("celerybeat-schedule*", "logs.txt*", "call_center_status.txt*", ".coverage*"),
    *("latest", "compare.html", "report.html", "faults.html"),
)
# What belongs to the suite in its checkout.
_SUITE_ENTRIES = (
    *("celery_accounting", "celery_proof", "comun", "experimento", "log_manager", "monitor", "observatorio"),
    *("plataforma_de_mensajes", "receptor_de_callcenter", "locustfile.py", "test_monitor.py"),
    *("assets", "benchmarks", "deploy", "docs", "tests", "tools", "README*", "examples/README*", "CHANGELOG.md"),
    *("LICENSE", "Makefile", "pyproject.toml", "requirements*.txt", "requirements.lock", ".importlinter"),
)


def digest_files(
    system: System, settings: Settings, *, most_files: int = MOST_FILES, most_bytes: int = MOST_BYTES
) -> SystemFiles:
    """Return the digests of the system's files. Within the limits, programs and then small files come first."""
    folder = system.folder
    left_out = {path.resolve() for path in (*_list_declared_paths(system), settings.var_dir, settings.runs_dir)}
    paths, has_all_names = _list_files(folder, left_out, most_files)
    exports = KnownExports(settings.var_dir)
    sent_files = list_sent_files(system.tables, folder)
    digests: dict[str, str] = {}
    secret_contents: dict[str, bytes] = {}
    oversized = []
    room = most_bytes
    for path in sorted(paths, key=_measure_size):  # so that a huge file takes no room from the others
        name = _spell(path, folder)
        if _measure_size(path) > room:
            oversized.append(name)
            continue
        try:
            content = path.read_bytes()
            is_export = exports.includes(path, content)
        except OSError:
            left_out.add(path)
            continue
        room -= len(content)
        if is_export:
            left_out.add(path)
        elif path in sent_files or holds_credentials(name, content, is_program=_is_program(name)):
            secret_contents[name] = content
        else:
            digests[name] = hashlib.sha256(content).hexdigest()[:12]

    files: SystemFiles = {
        "digests": {name: digests[name] for name in (_spell(path, folder) for path in paths) if name in digests},
        "left_out": sorted(_spell(path, folder) for path in left_out if folder in path.parents),
        "is_cut": bool(oversized) or not has_all_names,
    }
    if oversized:
        files["oversized"] = sorted(oversized)
        files["has_all_names"] = has_all_names
    if secret_contents:
        _add_keyed_digests(files, secret_contents, load_key(settings.var_dir))
    return files


def _list_files(folder: Path, left_out: Collection[Path], most_files: int) -> tuple[list[Path], bool]:
    """Return the programs and then the other files, the nearest first, and whether those are all."""
    most_entries = most_files * _ENTRIES_PER_FILE
    entries = list(islice(_walk(folder, left_out), most_entries + 1))
    paths = sorted(filter(None, entries), key=lambda path: not _is_program(path.name))
    return paths[:most_files], len(entries) <= most_entries and len(paths) <= most_files


def _measure_size(path: Path) -> int:
    signature = read_signature(path)
    return signature.size if signature else 0


def _is_program(name: str) -> bool:
    return name.lower().endswith(PROGRAM_SUFFIXES)


def _add_keyed_digests(files: SystemFiles, contents: Mapping[str, bytes], key: bytes | None) -> None:
    if key is None:
        files["keyed_digests"] = dict.fromkeys(sorted(contents), "")
        return
    files["keyed_digests"] = {name: digest_with_key(key, contents[name]) for name in sorted(contents)}
    files["key_id"] = identify_key(key)


def leave_out_written(before: SystemFiles, after: SystemFiles) -> SystemFiles:
    """Return the digests from before a load, with the names of the files that changed, appeared or vanished during it.

    A program was edited, and keeps its digest. Any other file may be the system's output, and is left out.
    """
    changed = _list_changed(before, after)
    edited = {name for name in changed if _is_program(name)}
    written = changed - edited
    files = before.copy()
    files["digests"] = {name: digest for name, digest in before["digests"].items() if name not in written}
    files["left_out"] = sorted({*before["left_out"], *after["left_out"], *written})
    if edited:
        files["edited"] = sorted(edited)
    if written:
        files["written"] = sorted(written)
    return files


def _list_changed(before: SystemFiles, after: SystemFiles) -> set[str]:
    """Return the files that differ. One that a limit or a new key hides on either side is not known to."""
    old_digests, new_digests = (files["digests"] | files.get("keyed_digests", {}) for files in (before, after))
    changed = {name for name, _digest in old_digests.items() ^ new_digests.items()}
    for files, digests in ((before, old_digests), (after, new_digests)):
        changed.difference_update(files["left_out"], files.get("oversized", ()))
        if not files.get("has_all_names", not files["is_cut"]):
            changed.intersection_update(digests)
    if before.get("key_id") != after.get("key_id"):
        changed -= before.get("keyed_digests", {}).keys() & after.get("keyed_digests", {}).keys()
    return changed


def _list_declared_paths(system: System) -> list[Path]:
    """Return the experiment's own files, and those that it names as output."""
    tables = system.tables
    names = [tables.env_file, tables.monitor.log if tables.monitor else ""]
    names += [fault.log for fault in tables.fault] + [measure.log for measure in tables.measure]
    names += [_get_local_path(table.database) for table in (*tables.fault, *tables.measure, tables.monitor) if table]
    names += [process.pid_file for process in tables.process]
    for witness in tables.witness:
        names += [witness.file, _get_local_path(witness.database), _get_local_path(witness.result_backend)]
    return [system.file, *system.journals, *(system.folder / name for name in names if name)]


def _get_local_path(url: str) -> str:
    """Return the path in the address of an SQLite database or of a `file://` backend; "" for any other."""
    match = re.match(r"(?:[\w+]*sqlite[\w+]*:///|file://)([^?]+)", url)
    return match[1] if match else ""


def _walk(root: Path, left_out: Collection[Path]) -> Iterator[Path | None]:
    """Yield the system's files, level by level, and None for each other entry, so that the caller can give up."""
    pending = deque([(root, make_ignore_check(root))])
    while pending:
        folder, is_ignored = pending.popleft()
        if folder != root and os.path.lexists(folder / ".git"):  # a repository of its own
            is_ignored = make_ignore_check(folder)
        for path in _list_entries(folder):
            if path in left_out or _belongs_to_suite(path) or is_ignored(path):
                yield None
            elif os.path.isfile(path):  # noqa: PTH113 - Path.is_file raises without permission
                yield None if any(fnmatch(path.name.lower(), pattern) for pattern in _GENERATED_FILES) else path
            else:
                if _is_source_folder(path):
                    pending.append((path, is_ignored))
                yield None


def _list_entries(folder: Path) -> list[Path]:
    try:
        return sorted(folder.iterdir())
    except OSError:
        return []


def _is_source_folder(path: Path) -> bool:
    if os.path.islink(path) or not os.path.isdir(path):  # noqa: PTH112, PTH114 - as above
        return False
    if path.name.startswith(".") or path.name in _GENERATED_FOLDERS or _DATED_FOLDER.fullmatch(path.name):
        return False
    return not any(os.path.lexists(path / mark) for mark in _FOLDER_MARKS)


def _belongs_to_suite(path: Path) -> bool:
    if IS_INSTALLED or ROOT not in path.parents:
        return False
    relative = path.relative_to(ROOT)
    names = (relative.parts[0], relative.as_posix())
    return any(fnmatch(name, pattern) for name in names for pattern in _SUITE_ENTRIES)


def _spell(path: Path, folder: Path) -> str:
    return clean(path.relative_to(folder).as_posix())
