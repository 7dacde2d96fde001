"""Find the Pythons of this machine, say why one cannot run the suite, and how to get one that can.

This module runs before the dependencies are installed, so it must work on an old Python with only the standard library.
"""

from __future__ import annotations

import json
import os
import re
import subprocess
import sys
from collections.abc import Iterator
from contextlib import suppress
from pathlib import Path
from typing import NamedTuple

from comun.i18n.language import _
from comun.installation import VENV, VENV_PYTHON, shell_join
from comun.quoting import quote_program

# As `requires-python` in pyproject.toml.
OLDEST = (3, 14)
NEWEST = (3, 15)
TIMEOUT = 30  # seconds for a program to answer

_PROGRAM_NAME = re.compile(r"python(3(\.\d+)?)?(\.exe)?")
# Prints the fields of `Python`. It is valid Python 2 as well.
_DESCRIBE_SELF = """
import json, platform, sys, sysconfig

def can_import(name):
    try:
        return bool(__import__(name))
    except ImportError:
        return False

libc, libc_version = platform.libc_ver() if sys.platform == "linux" else ("", "")
print(json.dumps({
    "path": sys.executable,
    "version": "%d.%d.%d" % sys.version_info[:3],
    "platform": sysconfig.get_platform(),
    "glibc": libc_version if libc == "glibc" else "",
    "is_free_threaded": bool(sysconfig.get_config_var("Py_GIL_DISABLED")),
    "has_ensurepip": can_import("ensurepip"),
    "has_pip": can_import("pip"),
}))
"""


class Python(NamedTuple):
    """An interpreter, as it describes itself."""

    path: str
    version: str  # such as 3.13.2
    platform: str  # such as win-arm64
    glibc: str  # such as 2.36; empty on other systems
    is_free_threaded: bool
    has_ensurepip: bool
    has_pip: bool

    def __str__(self) -> str:
        return f"{self.path} ({self.version})"

    @property
    def series(self) -> tuple[int, ...]:
        return _parse_series(self.version)

    @property
    def build(self) -> tuple[object, ...]:
        """What two Pythons have in common if they take the same wheels."""
        return self.series, self.platform, self.is_free_threaded


def inspect_python(*command: str) -> Python | None:
    """Return the Python that a command starts, or None if it starts none, like the pyenv shim of an unused version."""
    for line in _read_lines(*command, "-c", _DESCRIBE_SELF):
        with suppress(ValueError, TypeError):  # a wrapper may print lines of its own
            return Python(**json.loads(line))
    return None


def find_pythons() -> Iterator[Python]:
    """Yield the running Python, and then the others from newest to oldest. The search waits until they are needed."""
    running = inspect_python(sys.executable)
    if running:
        yield running
    programs = dict.fromkeys([*_list_programs_on_path(), *_list_launcher_programs()])
    others = {os.path.realpath(python.path): python for python in map(inspect_python, programs) if python}
    others.pop(os.path.realpath(sys.executable), None)
    yield from sorted(others.values(), key=lambda python: python.series, reverse=True)


def explain_unsupported(python: Python) -> str | None:
    """Return why the locked packages cannot work on a Python, if that is known without asking the package index."""
    if not OLDEST <= python.series <= NEWEST:
        return _("Hace falta Python 3.14 o 3.15, y {path} es la {version}.", path=python.path, version=python.version)
    has_old_glibc = bool(python.glibc) and _parse_series(python.glibc) < (2, 39)
    if python.series == (3, 15) and has_old_glibc:
        return _(
            "Con {python}, orjson necesita glibc 2.39, y este sistema tiene la {glibc}. Use Python 3.14.",
            python=python,
            glibc=python.glibc,
        )
    return None


def explain_with_remedy(python: Python) -> str | None:
    """Return why a Python cannot run the suite, and the steps that lead to one that can; None if it is supported."""
    obstacle = explain_unsupported(python)
    return f"{obstacle}\n{_advise_replacement()}" if obstacle else None


def advise_download() -> str:
    """Return where to get a supported Python. python.org has no builds for Linux."""
    return _(
        "Si no tiene Python 3.14, descárguelo de https://www.python.org/downloads/\n"
        "En Linux, instale uv (https://docs.astral.sh/uv/) y ejecute: uv python install 3.14"
    )


def _advise_replacement() -> str:
    """The steps depend on `venv/`, which may be missing, have the wrong Python, or only need to be activated."""
    venv_python = inspect_python(str(VENV_PYTHON))
    if venv_python and not explain_unsupported(venv_python):
        text = _("El venv/ del proyecto tiene Python {version}. Actívelo con: {command}")
        return text.format(version=venv_python.version, command=_format_activation())

    # The command that the user typed would start the wrong Python again, or the one that was deleted.
    start = "py -3.14 -m experimento up" if sys.platform == "win32" else "make run"
    if venv_python:
        text = _("Borre venv/, que tiene Python {version}. Para crearlo de nuevo, en la raíz del proyecto: {command}")
        next_step = text.format(version=venv_python.version, command=start)
    else:
        next_step = _("Para crear venv/ con los paquetes, en la raíz del proyecto: {command}", command=start)
    return f"{advise_download()}\n{next_step}"


def _format_activation() -> str:
    if sys.platform == "win32":
        return quote_program(str(VENV / "Scripts" / "activate"))
    return shell_join("source", str(VENV / "bin" / "activate"))


def _list_programs_on_path() -> list[str]:
    """Look in every folder, because a broken shim may hide a working program of the same name."""
    programs: list[Path] = []
    for folder in os.get_exec_path():
        with suppress(OSError):
            programs += sorted(Path(folder).glob("python*"))
    return [str(program) for program in programs if _PROGRAM_NAME.fullmatch(program.name)]


def _list_launcher_programs() -> list[str]:
    r"""Ask Windows's `py`, which lists lines such as ` -V:3.13 *   C:\Program Files\Python313\python.exe`."""
    listing = "\n".join(_read_lines("py", "-0p")) if sys.platform == "win32" else ""
    return re.findall(r"^ *-\S+[ *]+(.+\.exe)", listing, re.MULTILINE)


def _read_lines(*command: str) -> list[str]:
    """Return a command's output, or nothing if it fails."""
    try:
        output = subprocess.check_output(
            command, stdin=subprocess.DEVNULL, stderr=subprocess.DEVNULL, text=True, errors="replace", timeout=TIMEOUT
        )
    except (OSError, subprocess.SubprocessError):
        return []
    return output.splitlines()


def _parse_series(version: str) -> tuple[int, ...]:
    return tuple(map(int, re.findall(r"\d+", version)[:2]))
