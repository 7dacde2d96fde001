"""Re-execute a command inside the project's `venv/`, creating it if necessary.

This module runs before the dependencies are installed, so it must work on an old Python with only the standard library.
"""

import codecs
import os
import shutil
import signal
import subprocess
import sys
import sysconfig
import unicodedata
from contextlib import redirect_stdout
from importlib.util import find_spec
from pathlib import Path
from typing import Any

from comun import dependencies
from comun.dependencies import abort
from comun.i18n import language
from comun.i18n.language import _
from comun.installation import IS_INSTALLED, ROOT, VENV
from comun.pythons import OLDEST
from experimento.bootstrap import PYTHON, InstallationError, has_pending_entries, is_venv_unfinished, prepare_venv

NEEDED = ("celery", "click", "granian")  # check several: a system Python may well have one of them
_ASCII_SIGNS = str.maketrans(
    {
        **{"✓": "+", "✕": "x", "≈": "~", "≥": ">=", "≤": "<=", "≠": "!=", "∞": "inf", "→": "->", "×": "x", "│": "|"},
        **dict.fromkeys("·—–─", "-"),
        **dict.fromkeys("«»“”", '"'),
    }
)


def enter(make: bool = False) -> None:
    """Return if this interpreter has the dependencies; otherwise re-execute the command with the Python of `venv/`.

    Closed standard streams are reopened and the language is selected first. If `venv/` is missing and `make` is true,
    it is created as `make run` would create it; otherwise the program exits with a message. If the installed packages
    are out of date, the program exits and prints the command that reinstalls them.
    """
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # no traceback on Ctrl-C during imports; `run` undoes this
    _open_streams()
    language.start(sys.argv)
    is_other_environment = IS_INSTALLED or (Path(sys.prefix) != VENV and _is_usable())
    if make and sys.argv[1:2] == ["up"] and not is_other_environment and has_pending_entries():
        _prepare_venv()  # as `make run` would; Windows has no make
    if is_other_environment or Path(sys.prefix) == VENV:
        dependencies.require()
        return
    if make and is_venv_unfinished():
        _prepare_venv()
    if not PYTHON.exists():
        dependencies.refuse_old_python()
        abort(_("Faltan los paquetes del proyecto. Antes, una vez: make run (o python -m experimento up)."))
    spec = sys.modules["__main__"].__spec__  # set when run as `python -m package`
    command = [str(PYTHON), *(["-m", spec.parent] if spec else sys.argv[:1]), *sys.argv[1:]]
    if os.name == "nt":  # on Windows, exec returns to the shell before the program has finished
        signal.signal(signal.SIGINT, lambda _number, _frame: None)  # the program gets Ctrl-C too, and may take a while
        sys.exit(subprocess.run(command, check=False).returncode)
    os.execv(PYTHON, command)  # noqa: S606 no shell is wanted


def _open_streams() -> None:
    """Point closed standard streams (`>&-`) at the null device, or the next file opened would take their descriptor.

    Also replace characters that the output encoding cannot represent, as with `> out.txt` on Windows.
    """
    codecs.register_error("likest", _closest_ascii)
    for name, mode in (("stdin", "r"), ("stdout", "w"), ("stderr", "w")):
        if getattr(sys, name) is None:
            descriptor = os.open(os.devnull, os.O_RDWR)  # gets the lowest free descriptor, which is this stream's
            os.set_inheritable(descriptor, True)
            setattr(sys, name, os.fdopen(descriptor, mode, encoding="utf-8"))
        elif mode == "w":
            getattr(sys, name).reconfigure(errors="likest")


def _closest_ascii(exc: Any) -> "tuple[str, int]":
    """Codec error handler: substitute the closest ASCII characters (a space for a narrow space) or question marks."""
    decomposed = unicodedata.normalize("NFKD", exc.object[exc.start : exc.end].translate(_ASCII_SIGNS))
    return decomposed.encode("ascii", "replace").decode(), exc.end


def _is_usable() -> bool:
    """Return whether this interpreter, which is outside `venv/`, can run the command."""
    if sys.version_info < OLDEST or not all(map(find_spec, NEEDED)):
        return False
    return not (PYTHON.exists() and dependencies.find_stale_packages())


def _prepare_venv() -> None:
    try:
        with redirect_stdout(sys.stderr):  # the command's own output may be JSON
            prepare_venv()
    except InstallationError as exc:
        abort(str(exc))


def link_checkout() -> None:
    """Add a `.pth` file so that the checkout is importable from any directory, which `chaos run` requires.

    Also add the one that the wheels have, which lets `celery_accounting` record effects from a process's start.
    """
    site_packages = Path(sysconfig.get_path("purelib"))
    (site_packages / "experimento.pth").write_text(os.path.relpath(ROOT, site_packages) + "\n")
    shutil.copy(ROOT / "celery_accounting" / "start_celery_accounting.pth", site_packages)


if __name__ == "__main__":  # run by the Python of venv/ after it is created
    link_checkout()
