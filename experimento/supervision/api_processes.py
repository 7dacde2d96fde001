"""Choose how many processes serve the API (decision 0027).

Two survive a kill, but each has its own variables: a list in memory, or a random `secret_key`, would differ between
them. So an application with code of the user's gets one, as under `flask run`. The code is read, and never run.
"""

import ast
from collections.abc import Iterator
from pathlib import Path

from comun.config.settings import Settings, is_configured
from comun.i18n.language import _
from comun.installation import ROOT
from experimento.supervision.code_files import add_parents, find_imports, list_module_files
from experimento.supervision.plan import ApiProcesses
from experimento.supervision.shipped_code import digest_code, find_original, read_digests, read_source

_LAUNCHERS = ("monitor/app.py", "monitor/worker.py")  # the API and the monitor's worker both run these
_API_CODE = ("monitor/", "observatorio/panel/", "comun/access.py", "comun/middleware.py")
_WORKER_CODE = ("monitor/tasks.py", "monitor/answers.py", "monitor/resend.py")
_API_OBJECTS = {"app", "application", "server", "intake"}  # the names of `monitor/app.py` through which requests pass
_WEB_LIBRARIES = ("flask", "werkzeug")  # their extensions begin alike


def choose_api_processes(settings: Settings, *, reload: bool) -> ApiProcesses:
    """Return the number of processes for the code as it is now."""
    if settings.monitor_workers == 1 or is_configured("MONITOR_WORKERS"):
        return ApiProcesses(settings.monitor_workers)
    if reload:
        return ApiProcesses(1, _("Con --reload, la API tiene un solo proceso, como con flask run."))
    if file := find_edit_of_api():
        notice = _(
            "La API tiene un solo proceso, como con flask run, porque {file} tiene código suyo. "
            "Con MONITOR_WORKERS=2 resiste la caída de uno, pero cada uno tiene sus propias variables.",
            file=file,
        )
        return ApiProcesses(1, notice)
    return ApiProcesses(settings.monitor_workers)


def find_edit_of_api(root: Path = ROOT) -> str | None:
    """Return a file in which the user has changed the Flask application. Adding a Celery task changes nothing of it."""
    for name, digest in read_digests().items():
        is_examined = name in _LAUNCHERS or _is_api_code(name)
        if not is_examined or digest_code(read_source(root / name)) == digest:
            continue
        if name not in _LAUNCHERS or _touches_api(name, root, seen=set()):
            return name
    return None


def _is_api_code(name: str) -> bool:
    return name.startswith(_API_CODE) and name not in (*_LAUNCHERS, *_WORKER_CODE)


def _touches_api(name: str, root: Path, seen: set[str]) -> bool:
    """Return whether the user's statements in a file, or their modules that it imports, use Flask or the API."""
    try:
        code = _parse_own_code(name, root)
    except SyntaxError, ValueError, RecursionError:  # the API will name the line
        return False
    if _API_OBJECTS.intersection(_iter_names(code)):
        return True

    modules = add_parents(find_imports(name, ast.unparse(code))) - {"monitor"}
    imported = {file for module in modules for file in list_module_files(module) if (root / file).is_file()}
    shipped = imported & read_digests().keys()
    if any(module.startswith(_WEB_LIBRARIES) for module in modules) or any(map(_is_api_code, shipped)):
        return True

    own_files = imported - shipped - seen
    seen.update(own_files)
    return any(_touches_api(file, root, seen) for file in own_files)


def _parse_own_code(name: str, root: Path) -> ast.Module:
    """Return the top-level statements that the shipped file lacks, except Celery's tasks, which run in a worker."""
    shipped = {ast.dump(statement) for statement in ast.parse(find_original(name, root) or "").body}
    statements = ast.parse(read_source(root / name)).body
    own = [statement for statement in statements if ast.dump(statement) not in shipped and not _is_task(statement)]
    return ast.Module(own, [])


def _is_task(statement: ast.stmt) -> bool:
    if not isinstance(statement, ast.FunctionDef):
        return False
    decorators = [ast.unparse(decorator) for decorator in statement.decorator_list]
    return bool(decorators) and all(text.startswith(("celery.", "shared_task")) for text in decorators)


def _iter_names(code: ast.Module) -> Iterator[str]:
    """Yield each variable, attribute and imported name: `app` is in `app.get`, `monitor.app.app` and `import app`."""
    for node in ast.walk(code):
        match node:
            case ast.Name(id=name) | ast.Attribute(attr=name) | ast.alias(name=name):
                yield name
