"""`venv/bin/python tools/install_with_uv.py LOCK_FILE [UV [OPTION…]]`: install a lock file into this environment.

uv is several times faster than pip. If it is not on the path, pip first installs the locked version. On any failure
the exit code is 1, and the caller uses pip. Nothing is installed yet, so this uses only the standard library.
"""

import ast
import os
import re
import shutil
import signal
import subprocess
import sys
import sysconfig
import tempfile
from importlib.util import find_spec
from pathlib import Path

DEVELOPMENT_LOCK = Path(__file__).resolve().parent.parent / "requirements-dev.txt"
PIP = (sys.executable, "-m", "pip", "--disable-pip-version-check")
TIMEOUT = "10"  # seconds of silence from the index; pip then takes over, with the user's own timeout and retries

# uv reads none of pip's settings. Each row gives uv's variable for one, and the separator if it holds a list.
# Variables also keep an index's password out of the process list.
UV_VARIABLES = {
    "index-url": ("UV_INDEX_URL", None),
    "extra-index-url": ("UV_EXTRA_INDEX_URL", " "),
    "find-links": ("UV_FIND_LINKS", ","),
    "trusted-host": ("UV_INSECURE_HOST", " "),
    "cert": ("SSL_CERT_FILE", None),
    "client-cert": ("SSL_CLIENT_CERT", None),
    "proxy": ("ALL_PROXY", None),
}
UV_DEFAULTS = {
    "UV_HTTP_RETRIES": "0",
    "UV_HTTP_TIMEOUT": TIMEOUT,
    "UV_INDEX_STRATEGY": "unsafe-best-match",  # like pip, search every index; the hashes make that safe
}


def install_lock_file(lock_file: str, uv: str = "uv", *options: str) -> None:
    """Raises OSError or CalledProcessError."""
    if uv == "uv":
        uv = shutil.which("uv") or install_locked_uv()
    pip_settings = read_pip_settings()
    command = [uv, "pip", "install", "--quiet", "--python", sys.executable, "--require-hashes", "-r", lock_file]
    if pip_settings.get("no-index", "").lower() in ("1", "y", "yes", "t", "true", "on"):
        command.append("--no-index")
    environment = {**UV_DEFAULTS, **translate_pip_settings(pip_settings), **os.environ}
    # uv's errors can quote an index's password. pip runs next, and reports whatever is really wrong.
    has_pip = find_spec("pip") is not None
    subprocess.run([*command, *options], env=environment, capture_output=has_pip, check=True)


def install_locked_uv() -> str:
    """Install uv with the version and hashes of the development lock, and return its path."""
    (requirement,) = re.findall(r"^uv==.*\n(?: +--hash.*\n)+", DEVELOPMENT_LOCK.read_text("utf-8"), re.MULTILINE)
    options = ["--require-hashes", "--only-binary=:all:", "--no-user", "--no-input"]
    options += ["--retries=0", f"--timeout={TIMEOUT}"]
    with tempfile.TemporaryDirectory() as directory:
        requirements_file = Path(directory, "uv.txt")
        requirements_file.write_text(requirement, "utf-8")
        # An index without uv is no error for the user, so pip's complaint is not shown.
        subprocess.run([*PIP, "install", *options, "-r", requirements_file], capture_output=True, check=True)
    return str(Path(sysconfig.get_path("scripts"), "uv"))


def read_pip_settings() -> dict[str, str]:
    """Return the settings that `pip install` would take from its files and variables; none if pip is missing."""
    environment = {**os.environ, "PIP_QUIET": "0"}  # a quiet pip would list nothing
    listing = subprocess.run([*PIP, "config", "list"], env=environment, capture_output=True, text=True, check=False)
    settings = {}
    for section in ("global", "install", ":env:"):  # each overrides the ones before it
        for name, quoted_value in re.findall(rf"^{section}\.([\w-]+)=(.+)$", listing.stdout, re.MULTILINE):
            if value := ast.literal_eval(quoted_value):
                settings[name] = value
    return settings


def translate_pip_settings(pip_settings: dict[str, str]) -> dict[str, str]:
    """Return the variables that make uv download from where pip would."""
    variables = {}
    for name, (variable, separator) in UV_VARIABLES.items():
        if value := pip_settings.get(name):
            variables[variable] = separator.join(value.split()) if separator else value
    return variables


if __name__ == "__main__":
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # no traceback on Ctrl-C
    try:
        install_lock_file(*sys.argv[1:])
    except OSError, subprocess.CalledProcessError:
        sys.exit(1)
