"""How the suite is installed: its folders, the command that starts it, and the commands that add packages to it.

Needs only the standard library and runs on old Pythons, because it is used before the dependencies are checked.
"""

import os
import re
import shutil
import sys
from importlib.util import find_spec
from pathlib import Path

from comun.quoting import chain_commands, quote_argument, quote_program

DISTRIBUTION = "experimento-de-disponibilidad"
MODULE_COMMAND = "python -m experimento"  # the spelling in messages; `language` replaces it with the user's own

ROOT = Path(__file__).resolve().parent.parent  # the code: a checkout, or site-packages
IS_INSTALLED = any(ROOT.glob(DISTRIBUTION.replace("-", "_") + "-*.dist-info"))
WORK_DIR = Path.cwd() if IS_INSTALLED else ROOT  # holds var/ and runs/; the working directory of child processes
LOCK = ROOT / "requirements.lock"  # the suite's own packages with their hashes; requirements.txt is for users to edit
VENV = ROOT / "venv"  # the environment that `make run` creates in a checkout
VENV_PYTHON = VENV / ("Scripts/python.exe" if os.name == "nt" else "bin/python")


def python_command(module: str, *arguments: str) -> "tuple[str, ...]":
    """Return the command that runs a module with this interpreter, for a child process that starts in WORK_DIR.

    Installed, WORK_DIR is the user's folder: -P keeps a `monitor/` or `celery.py` there from shadowing ours.
    """
    return (sys.executable, "-Pm" if IS_INSTALLED else "-m", module, *arguments)


def invoked_command(script: str, interpreter: str) -> str:
    """Return the command as the user typed it, from `sys.argv[0]` and the interpreter's own `argv[0]`."""
    if Path(script).stem == "experimento":
        return _shorten_program(script)
    if sys.platform == "win32":  # a venv's python.exe starts the base interpreter, under that one's name
        interpreter = sys.executable
    return f"{_shorten_program(interpreter)} -m experimento"


def spell_script(name: str) -> str:
    """Return how to type a script of the suite's environment, such as `celery`, in WORK_DIR."""
    script = Path(sys.executable).with_name(name)
    if not shutil.which(str(script)) or _shorten_program(str(script)) == name:
        return name
    if WORK_DIR in script.parent.parents:
        script = script.relative_to(WORK_DIR)
    return quote_program(str(script))


def install_command(*requirements: str) -> str:
    """Return the shell command that adds packages to the suite's own environment."""
    if (Path(sys.prefix) / "pipx_metadata.json").exists():
        return shell_join("pipx", "runpip", Path(sys.prefix).name, "install", *requirements)
    if find_spec("pip") is None:  # uv creates environments without pip
        return shell_join("uv", "pip", "install", "--python", sys.executable, *requirements)
    python = _shorten_program(sys.executable) if sys.platform == "win32" else quote_program(sys.executable)
    return f"{python} {shell_join('-m', 'pip', 'install', *requirements)}"


def accounting_install_command(python: str = "") -> str:
    """Return the shell command that installs `celery_accounting` for an interpreter, whose environment may lack pip.

    Without one, the command has to be run in the application's environment.
    """
    install = shell_join("pip", "install", str(ROOT / "celery_accounting"))
    if not python:
        return install
    home = Path(python).parent.parent
    program = quote_program(python)
    with_pip = f"{program} -m {install}"
    try:
        configuration = (home / "pyvenv.cfg").read_bytes()
    except OSError:
        return with_pip
    if any(home.glob("lib/*/site-packages/pip")) or any(home.glob("Lib/site-packages/pip")):
        return with_pip
    if re.search(rb"^uv *=", configuration, re.MULTILINE):
        return f"uv {install} --python {shell_join(python)}"
    return chain_commands(f"{program} -m ensurepip", with_pip)


def rename_command(path: Path, name: str) -> str:
    """Return the shell command that gives a file another name in its folder."""
    if sys.platform == "win32":
        return shell_join("ren", str(path), name)
    return shell_join("mv", str(path), str(path.with_name(name)))


def shell_join(*words: str) -> str:
    """Quote words for the user's shell. A program's path needs `quote_program` instead."""
    return " ".join(map(quote_argument, words))


def quote_word(word: str) -> str:
    """Quote a word for this platform's shell even if it needs no quotes, as an example of how to write others."""
    quote = '"' if sys.platform == "win32" else "'"
    return quoted if (quoted := shell_join(word)) != word else f"{quote}{word}{quote}"


def _shorten_program(program: str) -> str:
    """Return a program's bare name if PATH leads to it, else its path. A venv's Python is a link: do not resolve."""
    path = Path(program)
    for name in (path.stem, path.name):
        on_path = shutil.which(name)
        if on_path and Path(on_path).parent == path.parent and Path(on_path).stem == path.stem:
            return name
    if sys.platform == "win32" and Path.cwd() in path.parent.parents:  # without quotes, it suits every shell
        return quote_program(str(path.relative_to(Path.cwd())))
    return quote_program(program)


def read_version() -> str:
    """Return the suite's version: the installed one, or that of the checkout."""
    from importlib import metadata  # noqa: PLC0415 slow to import

    if IS_INSTALLED:
        return metadata.version(DISTRIBUTION)
    lines = (ROOT / "pyproject.toml").read_text("utf-8").splitlines()
    return next(line.split('"')[1] for line in lines if line.startswith("version = "))
