"""`make test-windows`: run this folder's tests against a real Windows CPython, under Wine. It needs root on Debian.

    python -m tests.windows.wine [PYTEST OPTIONS]

The first run installs Debian 13 with Wine and Redis, PowerShell, a Windows Python and the Windows wheels into CACHE.
Each run then has network, mount and PID namespaces of its own, so ports 5000 and 6379 are free, and no process
outlives it. It tests a copy of the working tree with CRLF line endings, in a folder whose name has a space and accents.

The tests also paste suggested commands, with seeded arguments, into conda-forge's PowerShell 7 for Linux. Its `Legacy`
argument passing stands in for Windows PowerShell 5.1.
"""

import fcntl
import hashlib
import os
import pty
import re
import shutil
import signal
import socket
import subprocess
import sys
import tempfile
import termios
import threading
import time
from contextlib import suppress
from pathlib import Path

import click
import psutil
from packaging.requirements import Requirement

from comun.installation import ROOT
from tests.support.waiting import wait_until

CACHE = Path(os.environ.get("WINE_CACHE") or Path(tempfile.gettempdir()) / "experimento-wine")
SYSTEM = CACHE / "debian"  # Debian 12's Wine 8 cannot load pydantic_core
DRIVE = SYSTEM / "prefix/drive_c"
CHECKOUT = DRIVE / "users/José Muñoz/suite"
POWERSHELL = CACHE / "powershell"  # for Linux
PYTHON_VERSION = "3.14"
TIMEOUT = int(
    os.environ.get("WINE_TIMEOUT", "300")
)  # seconds; processes start slowly under Wine, so no test judges a time
_PYTHONS = ("python", "celery", "flask")
BARE_PYTHON = r"C:\python;C:\python\Library\bin"  # the PATH before `activate`
INSIDE = "INSIDE_WINE_NAMESPACES"
ENVIRONMENT = {
    "PATH": "/usr/sbin:/usr/bin",
    "HOME": "/root",
    "TERM": "xterm",
    "LANG": "C.UTF-8",
    "XDG_RUNTIME_DIR": "/tmp",  # noqa: S108 - private to the run
    "WINEPREFIX": "/prefix",
    "WINEDEBUG": "-all",
    # No .NET, browser, menus or debugger. numpy needs Microsoft's C runtime, which conda-forge ships.
    "WINEDLLOVERRIDES": "mscoree,mshtml=;winemenubuilder.exe,winedbg.exe=d;ucrtbase=n,b",
    "WINEPATH": rf"C:\users\José Muñoz\suite\venv\Scripts;{BARE_PYTHON}",  # as after `activate`
    "OPENBLAS_NUM_THREADS": "1",  # with its threads, an import of numpy has hung
    "PIP_NO_INDEX": "1",
    "PIP_FIND_LINKS": r"C:\wheels",
    "PIP_COMPILE": "0",
    "PIP_DISABLE_PIP_VERSION_CHECK": "1",
}
# Stand-ins for what Wine gets wrong by itself. The product has no code for these.
SITE_CUSTOMIZE = """
import os, sys
import psutil

sys.modules["_wmi"] = None  # its query can hang
psutil.Process.open_files = lambda process: []  # it breaks the console's output

def refuse_link(*_args, **_options):  # as Windows does without Developer Mode; Wine would succeed and make nothing
    raise OSError(22, "A required privilege is not held by the client", None, 1314)

os.symlink = refuse_link
"""


class Console:
    """A console window in which `cmd` runs some lines, in the checkout and with its `venv` activated."""

    def __init__(self, lines: str | list[str], **variables: str) -> None:
        """A list is one program's words, without `cmd`. Ctrl-C needs that: Wine's `cmd` would close the window."""
        words = lines if isinstance(lines, list) else ["cmd", "/c", _write_script(lines)]
        self._screen, device = pty.openpty()
        termios.tcsetwinsize(device, (50, 200))
        folder = f"/{CHECKOUT.relative_to(SYSTEM)}"
        command = ["setsid", "-c", "unshare", f"--root={SYSTEM}", f"--wd={folder}", "wine", *words]
        streams = dict.fromkeys(("stdin", "stdout", "stderr"), device)
        self.process = subprocess.Popen(command, env=ENVIRONMENT | variables, **streams)
        os.close(device)
        self._written = b""
        self._reader = threading.Thread(target=self._read, daemon=True)
        self._reader.start()

    @property
    def text(self) -> str:
        """What the console has shown. Wine draws spaces by moving the cursor."""
        text = re.sub(r"\x1b\[(\d*)C", lambda move: " " * int(move[1] or 1), self._written.decode(errors="replace"))
        return re.sub(r"\x1b\[[0-9;?]*[A-Za-z]|\r", "", text)

    def wait(self, timeout: float = TIMEOUT) -> int:
        """Wait for the lines to end, and return the exit code of the last."""
        with suppress(subprocess.TimeoutExpired):
            self.process.wait(timeout)
        assert self.process.returncode is not None, f"still running:\n{self.text}"
        self._reader.join(1)  # a program in the background keeps the console open
        return self.process.returncode

    def wait_for(self, pattern: str, times: int = 1) -> None:
        def is_shown() -> bool:
            return len(re.findall(pattern, self.text)) >= times

        with suppress(AssertionError):
            wait_until(lambda: is_shown() or self.process.poll() is not None, TIMEOUT, step=0.2)
        assert is_shown(), self.text

    def press_ctrl_c(self) -> None:
        os.write(self._screen, b"\x03")

    def close(self) -> None:
        """Close the window."""
        os.killpg(self.process.pid, signal.SIGHUP)

    def _read(self) -> None:
        with suppress(OSError):
            while chunk := os.read(self._screen, 65_536):
                self._written += chunk


def _write_script(lines: str) -> str:
    """Write a batch file in which `%` means what it means when typed, and return its Windows path."""
    script = SYSTEM / "tmp" / f"{time.time_ns()}.bat"
    script.write_text(f"@echo off\n{lines.replace('%', '%%')}\nexit %ERRORLEVEL%\n", newline="\r\n")
    return rf"Z:\tmp\{script.name}"


def run(lines: str, *codes: int, **variables: str) -> str:
    """Run lines in a new console, check the exit code (by default 0), and return the output."""
    console = Console(lines, **variables)
    code = console.wait()
    assert code in (codes or (0,)), f"{lines}: exit code {code}\n{console.text}"
    return console.text


def start_in_system(*command: str) -> subprocess.Popen[bytes]:
    """Start a Linux program of the installed Debian."""
    streams = dict.fromkeys(("stdin", "stdout", "stderr"), subprocess.DEVNULL)
    return subprocess.Popen(["chroot", SYSTEM, *command], env=ENVIRONMENT, **streams)


def list_pythons() -> list[psutil.Process]:
    """Return the Windows Python processes. The PID namespace has only those of this run."""
    processes = psutil.process_iter(["name", "status", "exe", "cmdline"])
    running = (item for item in processes if item.info["status"] != "zombie")
    under_wine = (item for item in running if "wine" in Path(item.info["exe"] or "").name)
    return [item for item in under_wine if item.info["name"].removesuffix(".exe") in _PYTHONS]


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


def _digest_requirements() -> str:
    return hashlib.sha256((ROOT / "requirements.lock").read_bytes()).hexdigest()[:8]


def _install_once(name: str, *commands: list[str | Path]) -> None:
    done = CACHE / f"{name}.done"
    if done.exists():
        return
    click.echo(f"Installing {name}…")
    with (CACHE / f"{name}.log").open("w") as log:
        for command in commands:
            if subprocess.run(command, stdin=subprocess.DEVNULL, stdout=log, stderr=log, check=False).returncode:
                sys.exit(f"Could not install {name}: see {log.name}")
    done.touch()


def _list_windows_pins() -> list[str]:
    lines = (ROOT / "requirements.lock").read_text().splitlines()
    requirements = [Requirement(line.removesuffix("\\")) for line in lines if line[:1].isalnum()]
    windows = {"sys_platform": "win32", "os_name": "nt", "platform_system": "Windows"}
    windows |= {"python_version": PYTHON_VERSION, "python_full_version": f"{PYTHON_VERSION}.0"}
    needed = [item for item in requirements if item.marker is None or item.marker.evaluate(windows)]
    return [f"{item.name}{item.specifier}" for item in needed]


def _install_system() -> None:
    if not shutil.which("debootstrap"):
        _install_once("debootstrap", ["apt-get", "update"], ["apt-get", "install", "-y", "debootstrap"])
    bootstrap = ["unshare", "--mount", "debootstrap", "--variant=minbase", "trixie", SYSTEM]
    _install_once("debian", ["rm", "-rf", "--one-file-system", SYSTEM], bootstrap)
    apt = ["chroot", SYSTEM, "env", "DEBIAN_FRONTEND=noninteractive", "apt-get"]
    packages = ["wine", "wine64", "redis-server", "iproute2"]
    _install_once("wine", [*apt, "update"], [*apt, "install", "-y", "--no-install-recommends", *packages])
    conda = ["micromamba", "create", "-y", "--always-copy", "--platform", "win-64", "-c", "conda-forge"]
    # micromamba also leaves a `lib`, which Windows cannot tell from `Lib`.
    python = DRIVE / "python"
    _install_once("python", [*conda, "-p", python, f"python={PYTHON_VERSION}"], ["rm", "-rf", python / "lib"])
    _install_once("powershell", ["micromamba", "create", "-y", "-c", "conda-forge", "-p", POWERSHELL, "powershell"])
    pip = [sys.executable, "-m", "pip", "download", "--no-deps", "--only-binary", ":all:", "-d", DRIVE / "wheels"]
    target = ["--platform", "win_amd64", "--python-version", PYTHON_VERSION]
    _install_once(f"wheels-{_digest_requirements()}", [*pip, *target, *_list_windows_pins()])


def _mount(*arguments: str | Path) -> None:
    Path(arguments[-1]).mkdir(parents=True, exist_ok=True)
    subprocess.run(["mount", *arguments], check=True)


def _copy_working_tree() -> None:
    """Copy the files as git checks them out on Windows."""
    listing = ["git", "ls-files", "-z", "--cached", "--others", "--exclude-standard", "--", ".", ":!tests"]
    for name in filter(None, subprocess.check_output(listing, cwd=ROOT, text=True).split("\0")):
        if (ROOT / name).is_file():
            content = (ROOT / name).read_bytes()
            (CHECKOUT / name).parent.mkdir(parents=True, exist_ok=True)
            (CHECKOUT / name).write_bytes(content if b"\0" in content else re.sub(rb"\r?\n", b"\r\n", content))


def _install_venv() -> None:
    """Type the README's first command, unless an earlier run has done so for these requirements."""
    done = CHECKOUT / "venv" / "done"
    if not done.exists():
        click.echo("Installing venv…")
        console = Console("python -m experimento up", WINEPATH=BARE_PYTHON)
        console.wait(10 * TIMEOUT)
        assert "docker run" in console.text, console.text  # it got as far as asking for a Redis
        done.touch()
    (CHECKOUT / "venv/Lib/site-packages/sitecustomize.py").write_text(SITE_CUSTOMIZE)


def _prepare_namespaces() -> None:
    _mount("-t", "proc", "proc", SYSTEM / "proc")
    _mount("-t", "sysfs", "-o", "ro", "sysfs", SYSTEM / "sys")  # Wine counts the CPUs there
    _mount("--rbind", "/dev", SYSTEM / "dev")
    _mount("-t", "tmpfs", "tmpfs", SYSTEM / "tmp")  # has the socket of this run's own Wine server
    _mount("-t", "tmpfs", "tmpfs", CHECKOUT)
    venv = CACHE / f"venv-{_digest_requirements()}"
    venv.mkdir(exist_ok=True)
    _mount("--bind", venv, CHECKOUT / "venv")
    _copy_working_tree()
    for command in ("ip link set lo up", "wineserver --persistent", "wine wineboot"):
        start_in_system(*command.split()).wait()
    _install_venv()


def main(options: list[str]) -> int:
    if os.geteuid() or not shutil.which("micromamba"):
        sys.exit("make test-windows needs root, Debian and micromamba: see docs/contributing/testing.md")
    CACHE.mkdir(exist_ok=True)
    with (CACHE / "lock").open("w") as lock:  # runs at the same time share what is installed
        fcntl.flock(lock, fcntl.LOCK_EX)
        (_prepare_namespaces if INSIDE in os.environ else _install_system)()
    if INSIDE in os.environ:
        command = [sys.executable, "-m", "pytest", "tests/windows", *options]
    else:
        namespaces = ["unshare", "--net", "--mount", "--pid", "--fork", "--kill-child", "--mount-proc"]
        # The shell is the namespace's first process, and so reaps the orphans.
        command = [*namespaces, "sh", "-c", '"$@"; exit', "sh", sys.executable, "-m", "tests.windows.wine", *options]
    return subprocess.run(command, cwd=ROOT, env=os.environ | {INSIDE: "1"}, check=False).returncode


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
