"""Find out why a role could not import a module: it is beside the importing file, or in another environment."""

import ast
import sys
from contextlib import suppress
from functools import lru_cache
from importlib import metadata
from importlib.machinery import PathFinder
from importlib.util import find_spec
from pathlib import Path

from comun.config.settings import get_user_environment
from comun.installation import ROOT, install_command
from comun.store.role_errors import ImportCure

_SITE_PACKAGES = ("lib/python*/site-packages", "Lib/site-packages")
# Common modules whose own name is that of another project in PyPI, or of none.
_DISTRIBUTIONS = {
    "Crypto": "pycryptodome",
    "PIL": "Pillow",
    "bs4": "beautifulsoup4",
    "cv2": "opencv-python",
    "dotenv": "python-dotenv",
    "jose": "python-jose",
    "jwt": "PyJWT",
    "kafka": "kafka-python",
    "psycopg2": "psycopg2-binary",
    "sklearn": "scikit-learn",
}


@lru_cache(maxsize=32)  # an import inside a view fails at each request
def find_import_cure(module: str, file: Path, line: int) -> ImportCure | None:
    """Return the cure for a failed import at this line; None if only the code's author can tell.

    That is so for `comun.nothing`, whose package exists, and for `fcntl` on Windows, which nobody can install.
    """
    if not module.isidentifier() or module in sys.stdlib_module_names:
        return None
    if package := _find_enclosing_package(module, file):
        return ImportCure(module, statement=_qualify_import(module, package, file, line))
    if _is_importable(module):  # a library raised the error for a reason of its own
        return None
    distribution = _find_distribution_elsewhere(module) or _DISTRIBUTIONS.get(module, module)
    return ImportCure(module, environment=sys.prefix, command=install_command(distribution))


def _is_importable(module: str) -> bool:
    return module in sys.modules or find_spec(module) is not None


def _find_enclosing_package(module: str, file: Path) -> str:
    """Return the package of the project that holds both the module and, at any depth, the file; "" if none does."""
    for folder in file.resolve().parents:
        if ROOT not in folder.parents:
            break
        if PathFinder.find_spec(module, [str(folder)]):
            return ".".join(folder.relative_to(ROOT).parts)
    return ""


def _qualify_import(module: str, package: str, file: Path, line: int) -> str:
    """Return the import at this line with the module's package: `from utils import f` gets `monitor.utils`."""
    with suppress(OSError, SyntaxError, ValueError):  # the file may have been edited since it was loaded
        for node in ast.walk(ast.parse(file.read_bytes())):
            if isinstance(node, ast.ImportFrom) and node.lineno == line:
                return ast.unparse(ast.ImportFrom(f"{package}.{node.module}", node.names, level=0))
            if isinstance(node, ast.Import) and node.lineno == line:
                return "; ".join(_qualify_name(name, module, package) for name in node.names)
    return f"from {package} import {module}"


def _qualify_name(name: ast.alias, module: str, package: str) -> str:
    """Return a statement that binds the same name as `import NAME` does."""
    if name.name.partition(".")[0] != module:
        return f"import {ast.unparse(name)}"
    if name.name == module:
        return f"from {package} import {ast.unparse(name)}"
    statement = f"import {package}.{ast.unparse(name)}"
    return statement if name.asname else f"{statement}; from {package} import {module}"


def _find_distribution_elsewhere(module: str) -> str | None:
    """Return the distribution that provides a module in one of the user's other environments: PyJWT for `jwt`."""
    variables = get_user_environment()
    prefixes = [variables.get("VIRTUAL_ENV"), variables.get("CONDA_PREFIX"), str(ROOT / ".venv"), sys.base_prefix]
    for prefix in filter(None, prefixes):
        folders = [str(folder) for pattern in _SITE_PACKAGES for folder in Path(prefix).glob(pattern)]
        for distribution in metadata.distributions(path=folders):
            with suppress(OSError, ValueError, KeyError):  # its records are damaged
                if module in _list_top_level_names(distribution):
                    return distribution.name
    return None


def _list_top_level_names(distribution: metadata.Distribution) -> set[str]:
    records = (distribution.read_text("RECORD") or "").splitlines()
    return {record.partition(",")[0].partition("/")[0].partition(".")[0] for record in records}
