"""Describe how this process was started, since `setproctitle` erases what the system knows about that."""

from __future__ import annotations

import os
import re
import sys
from collections.abc import Iterator, Sequence
from contextlib import suppress
from pathlib import Path
from typing import Any

from celery_accounting import settings
from celery_accounting.credentials import find_command_secrets, is_local_path, is_secret_variable
from celery_accounting.masking import mask_message
from celery_accounting.secret_patterns import MASK

_HARMLESS_NAME = re.compile(r"CELERY_(?:LOADER|ACCOUNTING_\w+)|(?:PYTHON|MAN|\w*LIBRARY_)?PATH|LANG|LC_\w+|TZ")
_HOSTS = re.compile(r"(?:(?:\w+://)?(?:[\w.-]+|\[[\da-f:]+\]|::1?)(?::\d{1,5})?/?(?:,|\Z))+|unix://[\w./-]+")
_MODULE = re.compile(r"[\w./-]+(?::[\w.]+(?:\((?:['\"][a-z]+['\"])?\))?)?")
_WORDS = re.compile(r"(?:[A-Z]?[a-z]{0,15}\d{0,4}[/\\_.:~ -])*[A-Z]?[a-z]{0,15}\d{0,4}")  # a path without a token
_HARMLESS_VALUE = re.compile(
    r"(?i:true|false|yes|no|on|off|[\d.]{0,5}|(?:rediss?|amqps?|sqlite|db\+sqlite|rpc)://[\w./:-]*)"
    r"|SIG(?:HUP|INT|QUIT|KILL|TERM|USR[12])"  # as in REMAP_SIGTERM=SIGQUIT
)
_SERVERS = ("celery", "gunicorn", "uvicorn", "hypercorn", "daphne", "granian", "flask", "waitress-serve")
_OPTION_NAME = re.compile(r"\A(?:--[a-z][a-z-]*(?:=|\Z)|-[A-Za-z]\Z|(?:worker|beat|runserver)\Z)")  # or a subcommand
_VARIABLE_ARGUMENT = re.compile(r"(?:--env=|-e)?([A-Z][A-Z\d_]*)=(.*)", re.DOTALL)  # gunicorn's `--env`
_FROM_OPTIONS = ("CELERY_BROKER_URL", "CELERY_RESULT_BACKEND")
# Variables that a worker or a server sets for its own children. A new one must not start with them.
_SET_AT_RUN_TIME = re.compile(
    r"_MP_\w+|CELERY_LOG_(?:LEVEL|FILE|REDIRECT\w*)|celery_dummy_proxy|FORKED_BY_MULTIPROCESSING|SERVER_SOFTWARE"
    r"|RUN_MAIN|WERKZEUG_(?:RUN_MAIN|SERVER_FD)|GUNICORN_(?:FD|PID)"
)
_CLOSE_ON_EXEC = 1  # MFD_CLOEXEC
ENVIRONMENT_COPY = "celery-accounting-environment"


def keep_environment() -> None:
    """Copy the environment to an anonymous file in memory, so that a restart can restore it. Only Linux has those.

    It never reaches a disk, and `/proc/PID/fd` shows it only to those who could have read `/proc/PID/environ`.
    """
    if "setproctitle" not in sys.modules or sys.platform != "linux":
        return
    with suppress(OSError, ImportError, AttributeError):
        import ctypes  # noqa: PLC0415 - portable builds of Python, such as conda's, have no `os.memfd_create`

        variables = parse_environment(Path("/proc/self/environ").read_bytes())
        if len(variables) <= 1:  # a title has erased it already, so take what the application has made of it
            variables = settings.read_environment()
        entries = [f"{name}={value}" for name, value in variables.items() if not _SET_AT_RUN_TIME.fullmatch(name)]
        descriptor = ctypes.CDLL(None).memfd_create(ENVIRONMENT_COPY.encode(), _CLOSE_ON_EXEC)
        os.write(descriptor, os.fsencode("\0".join(entries)))


def parse_environment(content: bytes) -> dict[str, str]:
    """Parse the format of `/proc/PID/environ`."""
    entries = [entry.partition("=") for entry in os.fsdecode(content).split("\0")]
    return {name: value for name, separator, value in entries if name and separator}


def describe_launch() -> dict[str, Any]:
    """Return the `command` and the `variables` for this process's record, or nothing without `setproctitle`.

    A word that may hold a secret is `***`. So is every value that is not plainly harmless.
    """
    if "setproctitle" not in sys.modules:
        return {}
    # A test database's password is often the project's name, which the records show anyway.
    secrets = [secret for secret in settings.list_own_secrets() if secret not in sys.modules]
    variables = {}
    for name, value in settings.read_environment().items():
        # The `celery` command copies `--broker` and `--result-backend` to these variables.
        is_option = name in _FROM_OPTIONS and any(word.endswith(value) for word in sys.argv)
        if not is_option and not _SET_AT_RUN_TIME.fullmatch(name):
            is_harmless = is_plain_setting(name, value) and mask_message(value, secrets) == value
            variables[name] = value if is_harmless else MASK
    return {"command": [sys.executable, *_mask_arguments(_list_arguments(), secrets)], "variables": variables}


def is_plain_setting(name: str, value: str) -> bool:
    """Return whether a variable is of a kind that is no secret, such as a flag, a module or a path."""
    if not value:
        return True
    if is_secret_variable(name, value) or find_command_secrets([value]):
        return False
    is_path = value.startswith("/") and os.path.exists(value)  # noqa: PTH110 - Path.exists raises for a long name
    if is_path or _HARMLESS_NAME.fullmatch(name) or _HARMLESS_VALUE.fullmatch(value):
        return True
    return _fits_name(name, value)


def _fits_name(name: str, value: str) -> bool:
    """Return whether a value is just the host, module or path that its name promises, unlike `app:password@db`."""
    if name.endswith("_HOST"):
        return bool(_HOSTS.fullmatch(value))
    if name.endswith(("_MODULE", "_APP")):
        return bool(_MODULE.fullmatch(value))
    if name.endswith(("PATH", "_DIR")):
        return is_local_path(value) or bool(_WORDS.fullmatch(value))
    return False


def _list_arguments() -> list[str]:
    """Return the interpreter's arguments. A child of `multiprocessing` returns those of its parent."""
    original: list[str] = getattr(sys, "orig_argv", [])  # since Python 3.10
    if original and not any("from multiprocessing." in word for word in original):
        return original[1:]
    if spec := getattr(sys.modules.get("__main__"), "__spec__", None):
        return ["-m", spec.name.removesuffix(".__main__"), *sys.argv[1:]]
    script, *arguments = sys.argv or [""]
    folder, name = os.path.split(script)
    if name == "__main__.py" and (package := os.path.basename(folder)) in sys.modules:  # noqa: PTH119
        return ["-m", package, *arguments]  # a spawned child does not import its parent's `__main__`
    return [MASK if script in ("", "-", "-c") else script, *arguments]


def _mask_arguments(words: Sequence[str], secrets: Sequence[str]) -> Iterator[str]:
    """Yield the harmless words of a command, and `***` for the others.

    A server's arguments name modules, queues and addresses. Those of the user's own script may be anything.
    """
    positions = {secret.position for secret in find_command_secrets(words)}
    program_position = next((position for position, word in enumerate(words) if not word.startswith("-")), 0)
    is_server = bool(words) and Path(words[program_position]).stem in _SERVERS
    for position, word in enumerate(words):
        is_secret = position in positions or mask_message(word, secrets) != word
        is_harmless = position <= program_position or _is_harmless_argument(word, is_server=is_server)
        yield word if is_harmless and not is_secret else MASK


def _is_harmless_argument(word: str, *, is_server: bool) -> bool:
    if assignment := _VARIABLE_ARGUMENT.fullmatch(word):
        return is_plain_setting(*assignment.groups())
    value = _OPTION_NAME.sub("", word)
    return is_server or is_plain_setting("", value) or value in sys.modules or os.path.exists(value)  # noqa: PTH110
