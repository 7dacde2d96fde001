"""Detect an old Python or stale packages before an import fails.

Every entry point calls `require` first, so this module must work on an old Python with only the standard library.
"""

import re
import sys
from functools import lru_cache
from importlib import metadata
from pathlib import Path
from typing import NoReturn

from comun.i18n.language import _, use_session_language
from comun.installation import DISTRIBUTION, IS_INSTALLED, LOCK, ROOT, VENV, VENV_PYTHON, install_command
from comun.pythons import OLDEST, explain_with_remedy, inspect_python

UNAVAILABLE = 69  # exit code, as in `experimento.exits`


def require() -> None:
    """Exit with the remedy if this Python is too old, or if a dependency is missing or too old."""
    refuse_old_python()
    stale = find_stale_packages()
    if not stale:
        return
    _refuse_unsupported_python()  # there, the advice to reinstall would not work
    pip_arguments = stale.values() if IS_INSTALLED else ("-r", str(LOCK))
    with use_session_language():
        text = _(
            "Faltan paquetes, o son demasiado antiguos: {packages}. Reinstálelos con: {remedy}",
            packages=", ".join(stale),
            remedy=install_command(*pip_arguments),
        )
        if not IS_INSTALLED and Path(sys.prefix).resolve() != VENV.resolve():  # an editor may choose any Python
            text += "\n" + _advise_venv()
    abort(text)


def refuse_old_python() -> None:
    """Exit with the remedy if this Python cannot even parse the suite's modules."""
    if sys.version_info < OLDEST:
        _refuse_unsupported_python()


def abort(text: str) -> NoReturn:
    """Print why the environment cannot run the suite, and exit with UNAVAILABLE."""
    sys.stderr.write(text + "\n")
    sys.exit(UNAVAILABLE)


def _refuse_unsupported_python() -> None:
    """This starts processes, so call it only once something is known to be wrong."""
    python = inspect_python(sys.executable)
    with use_session_language():
        refusal = explain_with_remedy(python) if python else None
    if refusal:
        abort(refusal)


def _advise_venv() -> str:
    if VENV_PYTHON.exists():
        return _("O use el Python del proyecto, que no es este: {python}", python=VENV_PYTHON)
    return _("O deje que make run (o python -m experimento up) los instale en venv/ y arranque la suite.")


@lru_cache
def find_stale_packages() -> "dict[str, str]":
    """Return the declared requirements that are missing or below their lower bound, by package name.

    Requirements with a marker are skipped: they are extras, or optional on some platform.
    """
    stale = {}
    for requirement in read_requirements():
        parts = re.fullmatch(r"([\w.-]+)[^;]*>=([\d.]+)[^;]*", requirement)
        if parts and _read_installed_version(parts[1]) < _parse_release(parts[2]):
            stale[parts[1]] = requirement
    return stale


def read_requirements() -> "list[str]":
    """Return the requirements that the suite declares, with their bounds and markers."""
    if IS_INSTALLED:
        return metadata.requires(DISTRIBUTION) or []
    import tomllib  # noqa: PLC0415 an old Python imports this module before it is refused

    try:
        project = tomllib.loads((ROOT / "pyproject.toml").read_text("utf-8"))["project"]
    except (OSError, KeyError, ValueError):  # the packages were copied into another project
        return []
    return list(project["dependencies"]) if project.get("name") == DISTRIBUTION else []


def _read_installed_version(package: str) -> "tuple[int, ...]":
    try:
        return _parse_release(metadata.version(package))
    except metadata.PackageNotFoundError:
        return ()


def _parse_release(version: str) -> "tuple[int, ...]":
    """Return major, minor and patch. `packaging` would do this, but it may be the missing package."""
    return (*map(int, re.findall(r"\d+", version)), 0, 0)[:3]
