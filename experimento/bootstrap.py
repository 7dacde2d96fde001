"""Create `venv/` with a Python that can run the suite, and install a lock file into it.

The Makefile, the Dockerfile and `environment.enter` use this module. It must work on an old Python with only the
standard library.
"""

from __future__ import annotations

import argparse
import os
import re
import shutil
import signal
import subprocess
import sys
from collections.abc import Iterable, Iterator, Sequence
from contextlib import contextmanager
from pathlib import Path

from comun.i18n import language
from comun.i18n.language import _
from comun.installation import LOCK, ROOT, VENV, VENV_PYTHON
from comun.pythons import (
    OLDEST,
    Python,
    advise_download,
    explain_unsupported,
    explain_with_remedy,
    find_pythons,
    inspect_python,
)
from comun.requirements_file import SplitRequirements, drop_version, is_frozen, split_requirements
from comun.secrets import mask

PYTHON = VENV_PYTHON
REQUIREMENTS = "requirements.txt"
COMMON_PIP_OPTIONS = ("--quiet", "--disable-pip-version-check", "--no-user")
PIP_OPTIONS = (*COMMON_PIP_OPTIONS, "--no-compile", "--require-hashes")
WHEELS_ONLY = "--only-binary=:all:"
INSTALLERS = {"pip", "setuptools", "uv", "wheel"}
UNREACHABLE_INDEX = re.compile("Retrying|Failed to fetch")  # in the errors of pip and of uv
SHOWN_ENTRIES = 5  # of those that are installed without a hash; `pip freeze` writes seventy


class InstallationError(Exception):
    """Raised when `venv/` cannot be prepared. `comun.errors` is not for old Pythons."""


class UnusablePython(InstallationError):
    """Raised when one Python cannot serve, but another might."""


class MissingWheel(UnusablePython):
    """Raised when a locked package would have to be compiled."""


def prepare_venv(lock: str = REQUIREMENTS, uv: str = "uv", command: Sequence[str] = ()) -> None:
    """Install a lock file into `venv/`, which is created if necessary. Raises InstallationError.

    `command` starts the Python for a new `venv/`; without it, one is chosen. With an empty `uv`, pip installs.
    """
    existing = inspect_python(str(PYTHON))
    if existing and _is_installed(lock):
        return
    if existing and _should_keep_venv(existing, uv):
        _update_venv(existing, lock, uv)
    elif command:
        _create_with_first_usable([_require_python(command)], lock, uv)
    else:
        _create_with_first_usable(find_pythons(), lock, uv)
    if not _run(str(PYTHON), "-m", "experimento.environment"):  # links the checkout
        raise InstallationError(_("No se pudo crear venv/; la causa está en las líneas de arriba."))
    _install_added_entries(lock, uv)
    _locate_stamp(lock).touch()


def has_pending_entries() -> bool:
    """Return whether a user has added or changed lines of `requirements.txt` since `venv/` was last prepared."""
    sources = _locate_sources(REQUIREMENTS)
    if not all(path.exists() for path in (PYTHON, *sources)) or _is_installed(REQUIREMENTS):
        return False
    parts = split_requirements(*sources)
    return bool(parts.added_entries) or parts.is_overridden


def is_venv_unfinished() -> bool:
    """Return whether `venv/` has no Python, or was left before its first package was installed."""
    if not PYTHON.exists():
        return True
    return not _locate_stamp(REQUIREMENTS).exists() and not _has_packages()


def is_venv_moved() -> bool:
    """Return whether the checkout was renamed or copied with its `venv/`, whose scripts name the earlier folder."""
    try:
        configuration = (VENV / "pyvenv.cfg").read_text("utf-8")
    except (OSError, ValueError):
        return False
    command = re.search(r"^command = .* -m venv(?: --\S+)* (.+)", configuration, re.MULTILINE)
    if not command:
        return False
    original = Path(command[1])
    return original.is_absolute() and not (original.exists() and original.samefile(VENV))


def _locate_stamp(lock: str) -> Path:
    """Return the file whose time says, to make as well, when a lock was installed."""
    return VENV / f".{Path(lock).stem}"


def _is_installed(lock: str) -> bool:
    stamp = _locate_stamp(lock)
    return stamp.exists() and all(stamp.stat().st_mtime >= path.stat().st_mtime for path in _locate_sources(lock))


def _locate_sources(lock: str) -> tuple[Path, Path]:
    """Return a requirements file, and the file that has its locked versions even if a user has overwritten it."""
    return ROOT / lock, LOCK if lock == REQUIREMENTS else ROOT / lock


def _has_packages() -> bool:
    records = [*VENV.glob("lib/*/site-packages/*-info"), *VENV.glob("Lib/site-packages/*-info")]
    return any(record.name.split("-")[0] not in INSTALLERS for record in records)


def _should_keep_venv(python: Python, uv: str) -> bool:
    if _has_packages():  # some may be the user's own
        return True
    has_installer = python.has_pip or bool(shutil.which(uv))
    return has_installer and not explain_unsupported(python)


def _require_python(command: Sequence[str]) -> Python:
    python = inspect_python(*command)
    if not python:
        problem = _("Hace falta Python 3.14 o 3.15, y {name} no está.", name=" ".join(command))
        raise InstallationError(f"{problem}\n{advise_download()}")
    return python


def _refuse_other_venv(command: Sequence[str]) -> None:
    """Raise if `venv/` was made with another kind of Python than `command`, which would then have no effect."""
    wanted = _require_python(command)
    existing = inspect_python(str(PYTHON))
    if existing and existing.build != wanted.build:
        if wanted.series < OLDEST:  # `make clean` would delete a good environment for nothing
            raise InstallationError(explain_with_remedy(wanted))
        text = _("venv/ ya tiene Python {version}. Para usar {python}, antes: make clean")
        raise InstallationError(text.format(version=existing.version, python=wanted))


def _update_venv(python: Python, lock: str, uv: str) -> None:
    if python.series < OLDEST:  # the packages might install, but the suite would not start
        raise InstallationError(explain_with_remedy(python))
    obstacle = explain_unsupported(python)
    try:
        _install_lock(python, lock, uv, may_compile=not obstacle)
    except InstallationError as exc:
        if obstacle or isinstance(exc, MissingWheel):
            remedy = _("Borre venv/ y repita la orden, que buscará otro Python.")
            raise InstallationError(f"{obstacle or exc}\n{remedy}") from exc
        raise


def _create_with_first_usable(pythons: Iterable[Python], lock: str, uv: str) -> None:
    """Prefer a Python that has all the wheels. If none has, compile the rest with the first that is supported.

    orjson is never compiled.
    """
    lacking_wheels: list[Python] = []
    for python in pythons:
        if any(python.build == tried.build for tried in lacking_wheels):
            continue
        try:
            _create_venv(python, lock, uv, may_compile=False)
        except UnusablePython as exc:
            print(exc, file=sys.stderr)
            if isinstance(exc, MissingWheel):
                lacking_wheels.append(python)
        else:
            return
    if not lacking_wheels:
        remedy = _("Instale lo que falta, o elija otro Python: make PYTHON=python3.14 …")
        raise InstallationError(f"{remedy}\n{advise_download()}")
    _create_venv(lacking_wheels[0], lock, uv, may_compile=True)


def _create_venv(python: Python, lock: str, uv: str, *, may_compile: bool) -> None:
    obstacle = explain_unsupported(python)
    if obstacle:
        raise UnusablePython(obstacle)
    if not python.has_ensurepip:
        text = _("A {python} le falta ensurepip. En Debian y Ubuntu: apt install {package}")
        raise UnusablePython(text.format(python=python, package="python{}.{}-venv".format(*python.series)))
    if VENV in Path(python.path).parents:  # the folder is activated, and about to be cleared
        python = python._replace(path=os.path.realpath(python.path))

    print(_("Creando venv/ con {python}…", python=python), flush=True)
    with _remove_venv_on_failure():
        if not _run(python.path, "-m", "venv", "--clear", "venv"):
            raise UnusablePython(_("No se pudo crear venv/; la causa está en las líneas de arriba."))
        _install_lock(python._replace(has_pip=True), lock, uv, may_compile=may_compile)


@contextmanager
def _remove_venv_on_failure() -> Iterator[None]:
    earlier_handler = signal.getsignal(signal.SIGINT)
    if earlier_handler is signal.SIG_DFL:  # Ctrl-C would end the process without the clean-up below
        signal.signal(signal.SIGINT, lambda number, _frame: sys.exit(128 + number))
    try:
        yield
    except BaseException:
        shutil.rmtree(VENV, ignore_errors=True)
        raise
    finally:
        signal.signal(signal.SIGINT, earlier_handler)


def _install_lock(python: Python, lock: str, uv: str, *, may_compile: bool) -> None:
    """Install the lines that have hashes: with uv, or with pip if that fails.

    Neither writes bytecode: most of scipy is never imported.
    """
    locked_file = _write_part("locked", lock, split_requirements(*_locate_sources(lock)).locked)
    if uv:
        print(_("Instalando {lock} en venv/ con {installer}…", lock=lock, installer="uv"), flush=True)
        options = [WHEELS_ONLY] if python.has_pip else []  # compiling is left to pip, where there is one
        if _run(str(PYTHON), "tools/install_with_uv.py", locked_file, uv, *options):
            return
        print(_("No se pudo con uv."), end=" ")

    print(_("Instalando {lock} en venv/ con {installer}…", lock=lock, installer="pip"), flush=True)
    pip = [str(PYTHON), "-m", "pip", "install", *PIP_OPTIONS, "-r", locked_file]
    has_installed, errors = _run_and_read_errors(*pip, WHEELS_ONLY)
    if has_installed:
        return
    package = _find_missing_wheel(errors, locked_file)
    if not package:
        raise InstallationError(_("No se pudo instalar {lock}; la causa está en las líneas de arriba.", lock=lock))

    text = _("No hay wheel de {package} para {python} en {platform}.")
    problem = text.format(package=package, python=python, platform=python.platform)
    if not may_compile:
        raise MissingWheel(problem)
    print(_("Compilando {package}; puede tardar varios minutos…", package=package), flush=True)
    if not _run(*pip):
        remedy = _(
            "Tampoco se pudo compilar. Hay wheels para CPython 3.14 (64 bits, con GIL) en macOS, en Linux "
            "con glibc y en Windows x64. También puede usar: docker compose up"
        )
        raise MissingWheel(f"{problem} {remedy}")


def _install_added_entries(lock: str, uv: str) -> None:
    """Install the packages that a user has added without a hash. They cannot change a locked version."""
    parts = split_requirements(*_locate_sources(lock))
    if parts.is_overridden:
        print(_("Los paquetes de la suite tienen sus versiones fijadas, y no las de {lock}.", lock=lock), flush=True)
    if not parts.added_entries:
        return
    text = _("Instalando sin verificar las líneas añadidas a {lock}: {entries}…")
    print(text.format(lock=lock, entries=mask(", ".join(parts.added_entries[:SHOWN_ENTRIES]))), flush=True)
    installer = _UnverifiedInstaller(lock, uv, parts)
    if installer.install(*parts.added_entries):
        return

    # A `pip freeze` from another Python or system has lines that cannot be installed here, such as pywin32's.
    # Those must not keep the suite from starting. A mistyped name is still an error.
    typed_entries = [entry for entry in parts.added_entries if not is_frozen(entry)]
    if typed_entries and not installer.install(*typed_entries):
        raise installer.make_error()
    for entry in filter(is_frozen, parts.added_entries):
        if installer.install(entry):
            continue
        reason = installer.reason
        name = drop_version(entry)
        if name and installer.install(name):
            print(_("{entry} no se puede instalar aquí, así que se usa otra versión.", entry=entry), flush=True)
        else:
            print(
                mask(_("Se omite {entry}, que no se puede instalar aquí: {why}", entry=entry, why=reason)), flush=True
            )


class _UnverifiedInstaller:
    """Installs entries that have no hash into `venv/`, with pip, or with uv where there is no pip."""

    def __init__(self, lock: str, uv: str, parts: SplitRequirements) -> None:
        python = inspect_python(str(PYTHON))
        self._command = [str(PYTHON), "-m", "pip", "install", "--no-input", *COMMON_PIP_OPTIONS]
        if python and not python.has_pip and shutil.which(uv):
            self._command = [uv, "pip", "install", "--quiet", "--python", str(PYTHON)]
        self._command += ["-c", _write_part("constraints", lock, parts.constraints)]
        self._lock = lock
        self._options = parts.options
        self._errors = ""  # of the last attempt

    @property
    def reason(self) -> str:
        """The last line of the last attempt's errors."""
        return self._errors.strip().rpartition("\n")[2]

    def install(self, *entries: str) -> bool:
        """Return whether the entries were installed. Raises InstallationError if the index cannot be reached."""
        command = [*self._command, "-r", _write_part("unverified", self._lock, self._options + "\n".join(entries))]
        result = subprocess.run(command, cwd=ROOT, stderr=subprocess.PIPE, text=True, errors="replace", check=False)
        self._errors = result.stderr
        if result.returncode and UNREACHABLE_INDEX.search(self._errors):  # the next start must try again
            raise self.make_error()
        return result.returncode == 0

    def make_error(self) -> InstallationError:
        text = _("No se pudieron instalar esas líneas de {lock}; la causa está arriba.", lock=self._lock)
        return InstallationError(mask(self._errors) + text)


def _write_part(name: str, lock: str, text: str) -> str:
    """Write a part of a lock file into `venv/`, and return its path from the root."""
    path = VENV / f"{name}-{Path(lock).name}"
    path.write_text(text, "utf-8")
    return str(path.relative_to(ROOT))


def _find_missing_wheel(pip_errors: str, lock: str) -> str | None:
    """Return the package for which pip found no wheel, or None if it failed for another reason."""
    unmatched = re.search(r"No matching distribution found for ([\w.-]+)", pip_errors)
    if not unmatched:
        return None
    # pip says the same when it cannot read the index. It has then retried, or has not found even the lock's first
    # package, whose wheel serves every platform.
    packages = re.findall(r"^\w[\w.-]*", (ROOT / lock).read_text("utf-8"), re.MULTILINE)
    is_index_unreadable = UNREACHABLE_INDEX.search(pip_errors) or unmatched[1] in packages[:1]
    return None if is_index_unreadable else unmatched[1]


def _run(*command: str) -> bool:
    return subprocess.run(command, cwd=ROOT, check=False).returncode == 0


def _run_and_read_errors(*command: str) -> tuple[bool, str]:
    """Return whether a command succeeded, and its error output, which the user also sees as it comes."""
    errors = ""
    with subprocess.Popen(command, cwd=ROOT, stderr=subprocess.PIPE, text=True, errors="replace") as process:
        for line in process.stderr or ():
            sys.stderr.write(line)
            errors += line
    return process.returncode == 0, errors


def main() -> None:
    """The entry point of the Makefile and the Dockerfile."""
    if signal.getsignal(signal.SIGINT) is signal.default_int_handler:
        signal.signal(signal.SIGINT, signal.SIG_DFL)  # no traceback on Ctrl-C
    sys.stdout.reconfigure(errors="replace")  # type: ignore[union-attr]
    language.start(sys.argv)
    parser = argparse.ArgumentParser()
    parser.add_argument("lock")
    parser.add_argument("--uv", default="uv")
    parser.add_argument("--refuse-other-venv", action="store_true")
    parser.add_argument("--added-only", action="store_true", help="venv/ already has the locked packages")
    parser.add_argument("--python", nargs=argparse.REMAINDER, default=[])
    arguments = parser.parse_args()
    try:
        if arguments.refuse_other_venv:
            _refuse_other_venv(arguments.python)
        if arguments.added_only:
            _install_added_entries(arguments.lock, arguments.uv)
        else:
            prepare_venv(arguments.lock, arguments.uv, arguments.python)
    except InstallationError as exc:
        sys.exit(str(exc))


if __name__ == "__main__":
    main()
