"""Record the code that each supervised process starts with, so that a run can say what it tested.

The disk cannot tell: a saved edit only runs in the processes that start later. A process's files are those that its
role imports, directly or not. The *named* files are those that a setting or a service's command names, with their
imports. They are kept apart, because they only count where two runs both name them. No other file is read.
"""

import json
import re
import threading
from collections.abc import Mapping, Sequence
from contextlib import suppress
from dataclasses import asdict, dataclass, field, replace
from pathlib import Path
from typing import Any, NamedTuple

from celery_accounting.masking import list_secrets
from comun import files
from comun.installation import IS_INSTALLED, ROOT, WORK_DIR
from comun.messages import Role
from experimento.runs.models import Edit
from experimento.supervision.code_files import add_parents, find_imports, find_named_files, list_module_files
from experimento.supervision.plan import ChildSpec
from experimento.supervision.provenance import is_ignored_by_git
from experimento.supervision.shipped_code import (
    PACKAGES,
    build_diff,
    digest_code,
    read_digests,
    read_source,
)

STATE_FILE = "code.json"  # in VAR_DIR
MAX_DIFFS = 20  # in a run; further edited files are only named
_TOOLS = (
    "celery_accounting",
    "celery_proof",
    "experimento",
)  # shipped without digests, so they would pass for a user's new modules
_PROBES = ("observatorio.probes.http", "observatorio.probes.queue")
_DOTTED_NAME = re.compile(r"\w+(?:\.\w+)+")
_PYTHON_TARGET = re.compile(r"python:([\w.]+):", re.IGNORECASE)
_IMPORT = re.compile(r"^ *(from [\w.]+ import (?:\([^)]*\)|[\w, ]+)|import [\w.]+)", re.MULTILINE)


@dataclass(frozen=True, slots=True)
class ProcessCode:
    """The files of one process, each by its name within the project."""

    started: float  # epoch seconds
    digests: dict[str, str]
    edits: dict[str, Edit]
    named_digests: dict[str, str]
    named_paths: dict[str, str]
    changed_at: dict[str, float] = field(default_factory=dict)  # when a restart last brought another version


class _SourceFile(NamedTuple):
    signature: files.FileSignature
    digest: str
    imports: set[str]
    edit: Edit | None  # None if the file is as shipped


class CodeRecorder:
    """Keeps STATE_FILE up to date for one supervisor."""

    def __init__(self, var_dir: Path, environments: Sequence[Mapping[str, str]] = (), root: Path = ROOT) -> None:
        """The credentials in the processes' `environments` are masked wherever the code repeats them."""
        self._path = var_dir / STATE_FILE
        self._root = root
        self._work_dir = WORK_DIR if IS_INSTALLED else root
        self._environments = environments
        self._secrets = [*{secret for environment in environments for secret in list_secrets(environment)}]
        self._shipped = read_digests()
        self._sources: dict[str, _SourceFile] = {}
        self._processes: dict[str, ProcessCode] = {}
        self._lock = threading.Lock()  # processes start together, and share most of their files

    def scan(self, spec: ChildSpec, started: float) -> ProcessCode:
        """Return the code that a process loads if it starts now."""
        setting_words = [word for environment in self._environments for word in _list_setting_words(environment)]
        named_paths = self._find_named_paths(spec, setting_words)
        suite_files = [name for name in named_paths if name.partition("/")[0] in PACKAGES]
        suite_modules = [name.removesuffix(".py").replace("/", ".") for name in suite_files]
        modules = [*_list_entry_modules(spec, setting_words, self._root), *suite_modules]
        sources = self._read_modules(add_parents(modules))
        edits = {name: source.edit for name, source in sources.items() if source.edit}

        named_paths = {name: path for name, path in named_paths.items() if name not in sources}
        named_digests = {}
        for name, path in named_paths.items():
            source = read_source(path)
            named_digests[name] = digest_code(source)
            if self._shipped.get(name, named_digests[name]) != named_digests[name]:  # an example that was edited
                edits[name] = self._describe_edit(name, source)
        digests = {name: source.digest for name, source in sources.items()}
        return ProcessCode(
            started, digests, edits, named_digests, {name: str(path) for name, path in named_paths.items()}
        )

    def record(self, process: str, code: ProcessCode) -> None:
        """Store the code of a process that has become ready."""
        if previous := self._processes.get(process):
            earlier = previous.digests | previous.named_digests
            changed = [
                name for name, digest in (code.digests | code.named_digests).items() if earlier.get(name) != digest
            ]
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

    def _find_named_paths(self, spec: ChildSpec, setting_words: Sequence[str]) -> dict[str, Path]:
        """Return the files that a service's command names, or for the receptor the settings, by their stored name."""
        directory = spec.directory or self._work_dir
        if not (spec.is_service or spec.role == Role.CALLCENTER.id):
            return {}
        words = spec.argv if spec.is_service else setting_words
        named_paths = {}
        for path in find_named_files(words, directory.absolute(), (*PACKAGES, *_TOOLS)):
            # A service's own folder may be anywhere. Its name is stored, but not the path that leads to it.
            base = self._work_dir if path.is_relative_to(self._work_dir) else directory.absolute().parent
            name = path.relative_to(base).as_posix() if path.is_relative_to(base) else path.name
            if name.partition("/")[0] not in _TOOLS:
                named_paths[name] = path
        return named_paths

    def _read_modules(self, modules: set[str]) -> dict[str, _SourceFile]:
        """Return the project's files of some modules, and of all that they import."""
        sources: dict[str, _SourceFile] = {}
        seen: set[str] = set()
        with self._lock:
            while modules:
                module = modules.pop()
                seen.add(module)
                for name in _list_possible_files(module):
                    if source := self._read_file(name):
                        sources[name] = source
                        modules |= source.imports - seen
        return sources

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
        source = read_source(self._root / name)
        digest = digest_code(source)
        if digest == self._shipped.get(name):
            statements = "\n".join(_IMPORT.findall(source))  # parsing every file whole would slow the start
            return _SourceFile(signature, digest, add_parents(find_imports(name, statements)), None)
        imports = add_parents(find_imports(name, source))
        return _SourceFile(signature, digest, imports, self._describe_edit(name, source))

    def _describe_edit(self, name: str, source: str) -> Edit:
        path = self._root / name
        edit: Edit = {"file": name, "diff": "", "digest": digest_code(source), "is_masked": True}
        if name not in self._shipped and is_ignored_by_git(path, self._root):  # that is where people keep secrets
            edit["is_ignored"] = True
        elif path.resolve().is_relative_to(self._root.resolve()):  # a link may lead anywhere
            edit["diff"] = build_diff(name, source, self._secrets, self._root)
        return edit


def _list_entry_modules(spec: ChildSpec, setting_words: Sequence[str], root: Path) -> list[str]:
    """Return the suite's modules that a command names, as in `celery -A receptor_de_callcenter.app.celery`."""
    words = _DOTTED_NAME.findall(" ".join(spec.argv))
    if spec.directory and spec.directory.resolve().parent == root:  # `celery -A app.celery` in a role's folder
        words += [f"{spec.directory.name}.{word}" for word in words]
    if spec.name == Role.API.id:  # its command may have a path instead
        words.append(Role.API.module)
    if spec.role == Role.CALLCENTER.id:  # it loads these by name, as in `python:receptor_de_callcenter.example:f`
        words += [*_PROBES, *setting_words]
    return [word for word in (*words, *spec.loads) if word.partition(".")[0] in PACKAGES]


def _list_possible_files(module: str) -> list[str]:
    """Return the project's files that may hold a module. Installed, the packages' neighbours are libraries."""
    package = module.partition(".")[0]
    if package in _TOOLS or (IS_INSTALLED and package not in PACKAGES):
        return []
    return list_module_files(module)


def _list_setting_words(environment: Mapping[str, str]) -> list[str]:
    """Return the words by which the settings name code: each `python:` function, and the alert's command."""
    targets_file = environment.get("TARGETS")
    texts = [environment.get("RECEPTOR_MODEL", ""), read_source(Path(targets_file)) if targets_file else ""]
    return [*_PYTHON_TARGET.findall("\n".join(texts)), environment.get("ALERT_COMMAND", "")]


def describe_loaded_code(var_dir: Path, since: float, root: Path = ROOT) -> dict[str, Any]:
    """Return the provenance's keys about the code of a run that began at `since` (epoch seconds); none if unknown."""
    try:
        processes = [ProcessCode(**fields) for fields in files.read_json(var_dir / STATE_FILE).values()]
    except OSError, ValueError, TypeError, AttributeError:
        return {}
    processes.sort(key=lambda process: process.started)  # of two edits of one file, the later one is shown
    versions = {version for process in processes for version in process.digests.items()}
    named_versions = [version for process in processes for version in process.named_digests.items()]
    named_paths = {name: Path(path) for process in processes for name, path in process.named_paths.items()}
    unloaded = {
        name
        for name, digest in versions.union(named_versions)
        if digest_code(read_source(named_paths.get(name, root / name))) != digest
    }
    reloaded = {name for process in processes for name, at in process.changed_at.items() if at > since}
    edits = _list_latest_edits(processes)
    role_files = {name for name, _digest in versions}
    # With every shipped file in it, the digest does not depend on which of them the settings make the roles load.
    all_versions = versions.union(read_digests().items())
    return {
        "code": digest_code(json.dumps(sorted(all_versions)))[:12],
        "edits": [edit for edit in edits if edit["file"] in role_files],
        "named_files": dict(sorted(dict(named_versions).items())),
        "named_edits": [edit for edit in edits if edit["file"] not in role_files],
        "unloaded_files": sorted(unloaded),
        "reloaded_files": sorted(reloaded),
    }


def _list_latest_edits(processes: Sequence[ProcessCode]) -> list[Edit]:
    latest = {name: edit for process in processes for name, edit in process.edits.items()}
    edits = [latest[name] for name in sorted(latest)]
    for edit in edits[MAX_DIFFS:]:
        edit["diff"] = ""
    return edits
