"""Record the code that each supervised process starts with, so that a run can say what it tested.

The disk cannot tell: a saved edit only runs in the processes that start later. A process's files are those that its
role imports, directly or not. No other file is read.
"""

import ast
import json
import re
import threading
from collections.abc import Iterable, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from importlib.util import resolve_name
from pathlib import Path
from typing import Any, NamedTuple

from celery_accounting.masking import list_secrets
from comun import files
from comun.installation import IS_INSTALLED, ROOT
from comun.messages import Role
from experimento.supervision.plan import ChildSpec
from experimento.supervision.shipped_code import (
    PACKAGES,
    build_diff,
    digest_code,
    read_digests,
    read_source,
    walk_source,
)

STATE_FILE = "code.json"  # in VAR_DIR
MAX_DIFFS = 20  # in a run; further edited files are only named
_TOOLS = ("celery_accounting", "experimento")  # shipped without digests, so they would pass for a user's new modules
_PROBES = ("observatorio.probes.http", "observatorio.probes.queue")
_DOTTED_NAME = re.compile(r"\w+(?:\.\w+)+")
_IMPORT = re.compile(r"^ *(from [\w.]+ import (?:\([^)]*\)|[\w, ]+)|import [\w.]+)", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class ProcessCode:
    """The files of one process, each by its name within the project."""

    started: float  # epoch seconds
    digests: dict[str, str]
    diffs: dict[str, str]  # of the edited files
    changed_at: dict[str, float] = field(default_factory=dict)  # when a restart last brought another version


class _SourceFile(NamedTuple):
    signature: files.FileSignature
    digest: str
    imports: set[str]
    diff: str | None  # None if the file is as shipped


class CodeRecorder:
    """Keeps STATE_FILE up to date for one supervisor."""

    def __init__(self, var_dir: Path, environments: Sequence[Mapping[str, str]] = (), root: Path = ROOT) -> None:
        """The credentials in the processes' `environments` are masked wherever the code repeats them."""
        self._path = var_dir / STATE_FILE
        self._root = root
        self._secrets = {secret for environment in environments for secret in list_secrets(environment)}
        self._models = [environment.get("RECEPTOR_MODEL", "") for environment in environments]
        self._shipped = read_digests()
        self._sources: dict[str, _SourceFile] = {}
        self._processes: dict[str, ProcessCode] = {}
        self._lock = threading.Lock()  # processes start together, and share most of their files

    def scan(self, spec: ChildSpec, started: float) -> ProcessCode:
        """Return the code that a process loads if it starts now."""
        sources: dict[str, _SourceFile] = {}
        seen: set[str] = set()
        pending = _list_entry_modules(spec, self._models, self._root)
        with self._lock:
            while pending:
                module = pending.pop()
                seen.add(module)
                for name in _list_possible_files(module):
                    if source := self._read_file(name):
                        sources[name] = source
                        pending |= source.imports - seen
        digests = {name: source.digest for name, source in sources.items()}
        diffs = {name: source.diff for name, source in sources.items() if source.diff is not None}
        return ProcessCode(started, digests, diffs)

    def record(self, process: str, code: ProcessCode) -> None:
        """Store the code of a process that has become ready."""
        if previous := self._processes.get(process):
            changed = [name for name, digest in code.digests.items() if previous.digests.get(name) != digest]
            code = replace(code, changed_at=previous.changed_at | dict.fromkeys(changed, code.started))
        self._processes[process] = code
        processes = {name: asdict(loaded) for name, loaded in self._processes.items()}
        try:
            files.replace(self._path, json.dumps(processes))
        except OSError:  # on a full disk, unknown is better than outdated
            self.withdraw()

    def withdraw(self) -> None:
        """Remove the file, which then says nothing of the next suite."""
        with suppress(OSError):
            self._path.unlink()

    def _read_file(self, name: str) -> _SourceFile | None:
        signature = files.read_signature(self._root / name)
        if signature is None:
            return None
        if name not in self._shipped and name.lower() in self._shipped:
            return None  # on Windows and macOS, the constant in `from comun.store import OUTBOX` finds `outbox.py`
        if name not in self._sources or self._sources[name].signature != signature:
            self._sources[name] = self._parse_file(name, signature)
        return self._sources[name]

    def _parse_file(self, name: str, signature: files.FileSignature) -> _SourceFile:
        path = self._root / name
        source = read_source(path)
        digest = digest_code(source)
        if digest == self._shipped.get(name):
            statements = "\n".join(_IMPORT.findall(source))  # parsing every file whole would slow the start
            return _SourceFile(signature, digest, _add_parents(_find_imports(name, statements)), None)
        is_in_project = path.resolve().is_relative_to(self._root.resolve())  # a link may lead anywhere
        diff = build_diff(name, source, self._secrets, self._root) if is_in_project else ""
        return _SourceFile(signature, digest, _add_parents(_find_imports(name, source)), diff)


def _list_entry_modules(spec: ChildSpec, receptor_models: Iterable[str], root: Path) -> set[str]:
    """Return the suite's modules that a command names, as in `celery -A receptor_de_callcenter.app.celery`."""
    words = _DOTTED_NAME.findall(" ".join(spec.argv))
    if spec.directory and spec.directory.resolve().parent == root:  # `celery -A app.celery` in a role's folder
        words += [f"{spec.directory.name}.{word}" for word in words]
    if spec.name == Role.API.id:  # its command may have a path instead
        words.append(Role.API.module)
    if spec.role == Role.CALLCENTER.id:  # it loads these by name, as in `python:receptor_de_callcenter.example:f`
        words += [*_PROBES, *_DOTTED_NAME.findall(" ".join(receptor_models))]
    return _add_parents(word for word in (*words, *spec.loads) if word.partition(".")[0] in PACKAGES)


def _list_possible_files(module: str) -> list[str]:
    """Return the project's files that may hold a module. Installed, the packages' neighbours are libraries."""
    package = module.partition(".")[0]
    if package in _TOOLS or (IS_INSTALLED and package not in PACKAGES):
        return []
    stem = module.replace(".", "/")
    return [f"{stem}.py", f"{stem}/__init__.py"]


def _find_imports(name: str, source: str) -> Iterator[str]:
    """Yield the names that a file imports. In `from a import b`, `a.b` may be a module too."""
    package = ".".join(Path(name).parent.parts)
    for node in walk_source(source):
        if isinstance(node, ast.Import):
            yield from (alias.name for alias in node.names)
        elif isinstance(node, ast.ImportFrom):
            with suppress(ImportError):
                module = resolve_name("." * node.level + (node.module or ""), package)
                yield from (f"{module}.{alias.name}" for alias in node.names)


def _add_parents(modules: Iterable[str]) -> set[str]:
    """Return the modules with their packages: importing `a.b` also runs `a`."""
    return {module.rsplit(".", depth)[0] for module in modules for depth in range(module.count(".") + 1)}


def describe_loaded_code(var_dir: Path, since: float, root: Path = ROOT) -> dict[str, Any]:
    """Return the provenance's keys about the code of a run that began at `since` (epoch seconds); none if unknown."""
    try:
        processes = [ProcessCode(**fields) for fields in files.read_json(var_dir / STATE_FILE).values()]
    except (OSError, ValueError, TypeError, AttributeError):
        return {}
    processes.sort(key=lambda process: process.started)  # of two edits of one file, the later one is shown
    diffs = {name: diff for process in processes for name, diff in process.diffs.items()}
    diffs |= dict.fromkeys(sorted(diffs)[MAX_DIFFS:], "")
    versions = {version for process in processes for version in process.digests.items()}
    unloaded = {name for name, digest in versions if digest_code(read_source(root / name)) != digest}
    reloaded = {name for process in processes for name, at in process.changed_at.items() if at > since}
    # With every shipped file in it, the digest does not depend on which of them the settings make the roles load.
    all_versions = versions.union(read_digests().items())
    return {
        "code": digest_code(json.dumps(sorted(all_versions)))[:12],
        "edits": [{"file": name, "diff": diffs[name]} for name in sorted(diffs)],
        "unloaded_files": sorted(unloaded),
        "reloaded_files": sorted(reloaded),
    }
