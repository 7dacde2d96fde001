"""Read from the services' commands which queues they consume, and for which roles they run beat."""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from comun.installation import ROOT, WORK_DIR
from comun.messages import Role
from experimento.supervision.code_files import find_imports, find_named_files, list_module_files
from experimento.supervision.plan import ChildSpec, ServiceDuties, name_application, name_beat
from experimento.supervision.shipped_code import PACKAGES, read_source

_WORKER_ROLES = [role for role in Role if role is not Role.API]
_SHELL_SCRIPTS = (".sh", ".ps1", ".bat", ".cmd")
_QUEUES_OPTION = re.compile(r"""(?<![\w-])(?:-Q|--queues)(?:["']\s*,)?[\s="']*([\w.:,-]+)""")
_QUEUE_SETTING = re.compile(r"""(?:default_queue["'\]]*\s*[=:]|\bQueue\((?:name=)?)\s*["']([^"']+)""", re.IGNORECASE)
_APPLICATION_OPTION = re.compile(r"""(?<![\w-])(?:-A|--app)[\s="']*([\w.]+)""")
_BEAT_WORD = re.compile(r"""(?<!\S)(?:beat|--beat|-B)(?![^\s"';&])""")


def find_duties(services: Sequence[ChildSpec]) -> ServiceDuties:
    """Return what the services do, as their commands, the scripts that those name, and their own modules show."""
    queues: set[str] = set()
    beats: set[Role] = set()
    for service in services:
        directory = (service.directory or WORK_DIR).resolve()
        files = find_named_files(service.argv, directory, PACKAGES)
        scripts = [read_source(path).replace("\\\n", " ") for path in files if path.suffix in _SHELL_SCRIPTS]
        commands = "\n".join([" ".join(service.argv), *scripts])
        files |= find_named_files(_APPLICATION_OPTION.findall(commands), directory, PACKAGES)
        own_modules = [read_source(path) for path in files if path.suffix == ".py" and not _is_suite_code(path)]

        queues.update(_list_queues(commands, "\n".join(own_modules)))
        for command in filter(_BEAT_WORD.search, re.split(r"[\n;&]", commands)):
            for application in _APPLICATION_OPTION.findall(command):
                beats.update(_iter_roles_of(application, directory, commands))
        beats.update(role for role in _WORKER_ROLES if service.name == name_beat(role))
    return ServiceDuties(frozenset(queues), frozenset(beats))


def _list_queues(commands: str, code: str) -> list[str]:
    """Return the queues that a service names with `-Q` or in its settings. A worker's default is `celery`."""
    options = _QUEUES_OPTION.findall(f"{commands}\n{code}")
    named = [*(name for names in options for name in names.split(",") if name), *_QUEUE_SETTING.findall(code)]
    return named or (["celery"] if "worker" in commands.split() else [])


def _is_suite_code(path: Path) -> bool:
    return any(path.is_relative_to(ROOT / package) for package in PACKAGES)


def _iter_roles_of(application: str, directory: Path, commands: str) -> Iterator[Role]:
    """Yield the role whose Celery application a value of `-A` names.

    That is `monitor.app.celery`, or `app.celery` in `monitor/`, or a module that imports `celery` from `monitor.app`.
    """
    module = application.removesuffix(".celery")
    imports = {name for file in list_module_files(module) for name in find_imports(file, read_source(directory / file))}
    for role in _WORKER_ROLES:
        package = role.module.partition(".")[0]
        is_in_folder = directory == ROOT / package or bool(re.search(rf"(cd|--workdir)[ =]\S*{package}\b", commands))
        is_named = module.partition(".")[0] == package or (is_in_folder and module == "app")
        if is_named or imports & {name_application(role), f"{role.module}.celery", f"{package}.celery"}:
            yield role
