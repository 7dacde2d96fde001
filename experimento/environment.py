"""The project's own environment, `venv/`: what is typed without it goes on in it. Needs nothing but an old Python."""

import codecs
import os
import shutil
import signal
import subprocess
import sys
import sysconfig
import unicodedata
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from comun import dependencies
from comun.dependencies import UNAVAILABLE
from comun.i18n import language
from comun.i18n.language import _
from comun.installation import IS_INSTALLED, ROOT

VENV = ROOT / "venv"
PYTHON = VENV / ("Scripts/python.exe" if os.name == "nt" else "bin/python")
OLDEST, NEWEST = (3, 11), (3, 14)  # `requires-python` in pyproject.toml
NEEDED = ("celery", "click", "granian")  # of all packages: a machine's own Python may well have one of them


def enter(make: bool = False) -> None:
    """Return if this interpreter has the packages; otherwise run the same command with that of `venv/` and end.

    First of all the program gets the streams that it was started without, and the language in which the rest is said.
    Without `venv/` it is made first, as `make run` does, if `make` says so; else the program ends with a sentence.
    A stale environment ends it with the command that reinstalls the packages.
    """
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # Ctrl-C among the imports ends without a traceback, until `run`
    _open_streams()
    language.start(sys.argv)
    if IS_INSTALLED or Path(sys.prefix) == VENV or _is_usable():
        if sys.version_info < OLDEST:
            _refuse_python()
        dependencies.require()
        return
    if not PYTHON.exists():
        if not make:
            _end(_("Faltan los paquetes del proyecto. Antes, una vez: make run (o python -m experimento up)."))
        _make()
    spec = sys.modules["__main__"].__spec__  # of `python -m package`
    command = [str(PYTHON), *(["-m", spec.parent] if spec else sys.argv[:1]), *sys.argv[1:]]
    if os.name == "nt":  # there, exec gives the terminal back before the program has ended
        sys.exit(subprocess.run(command, check=False).returncode)
    os.execv(PYTHON, command)  # noqa: S606 no shell is wanted


def _open_streams() -> None:
    """Read nothing from a stream that is closed (`>&-`), and write to nobody: the next file would get its number.

    What the terminal or file of another encoding than UTF-8 has no character for (on Windows, `> out.txt`) is replaced.
    """
    codecs.register_error("likest", _likest)
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            descriptor = os.open(os.devnull, os.O_RDWR)  # the lowest number that is free: the stream's own
            os.set_inheritable(descriptor, True)
            setattr(sys, name, os.fdopen(descriptor, mode, encoding="utf-8"))
        elif mode == "w":
            getattr(sys, name).reconfigure(errors="likest")


def _likest(exc: Any) -> tuple[str, int]:
    """Return the likest characters of ASCII, as a space for a narrow one, or question marks."""
    likest = unicodedata.normalize("NFKD", exc.object[exc.start : exc.end])
    return likest.encode("ascii", "replace").decode(), exc.end


def _is_usable() -> bool:
    """Tell whether to stay in this interpreter, which is not that of `venv/`."""
    if sys.version_info < OLDEST or not all(map(find_spec, NEEDED)):
        return False
    return not (PYTHON.exists() and dependencies.stale_packages())


def _refuse_python() -> None:
    _end(_("Hace falta Python 3.11 a 3.14, y este es {version}.", version="{}.{}".format(*sys.version_info[:2])))


def _make() -> None:
    if not OLDEST <= sys.version_info[:2] <= NEWEST:
        _refuse_python()
    print(_("Se crea venv/ y se instalan los paquetes; puede tardar un par de minutos…"), file=sys.stderr)
    if not (_run(sys.executable, "-m", "venv", "--clear", "venv") and _install()):
        shutil.rmtree(VENV, ignore_errors=True)  # else it would pass for one that is whole
        _end(_("No se pudo crear venv/; la causa está en las líneas de arriba."))
    _run(str(PYTHON), "-m", __name__)
    (VENV / ".requirements").touch()  # so that make does not install again


def _install() -> bool:
    """Install the lock as the Makefile does: with uv if it is present and works, else with pip."""
    lock = ("--quiet", "--require-hashes", "-r", "requirements.txt")
    if shutil.which("uv") and _run("uv", "pip", "install", "--python", str(PYTHON), *lock):
        return True
    return _run(str(PYTHON), "-m", "pip", "install", "--disable-pip-version-check", "--no-compile", *lock)


def _run(*command: str) -> bool:
    return subprocess.run(command, cwd=ROOT, check=False).returncode == 0


def _end(text: str) -> None:
    print(text, file=sys.stderr)
    sys.exit(UNAVAILABLE)


def link_checkout() -> None:
    """Make the checkout importable by this interpreter from any folder, as `chaos run` needs it."""
    site_packages = Path(sysconfig.get_path("purelib"))
    (site_packages / "experimento.pth").write_text(os.path.relpath(ROOT, site_packages) + "\n")


if __name__ == "__main__":  # run with the Python of venv/, once it is made
    link_checkout()
