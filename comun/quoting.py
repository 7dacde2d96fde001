"""Spell a suggested command for the shell in which the user will paste it.

Windows has three shells, and no spelling of `$` or `"` suits them all. Other words get double quotes in all three.
Like `installation`, this module is used before the dependencies are checked, and runs on old Pythons.
"""

import os
import re
import shlex
import sys
from contextlib import suppress
from enum import Enum
from functools import lru_cache

from comun.secrets import mask

# PowerShell would split `-o.txt` and `-a:b` in two.
_PLAIN_ON_WINDOWS = re.compile(r"(?!-(?!-).*[.:])[\w./\\:=+*?-]+")
_BACKSLASHES_BEFORE_QUOTE = re.compile(r'\\+(?="|\Z)')
# The first sign of `%TEMP%` or `%CD%`, but not of a URL's `%C3%A9`.
_CMD_VARIABLE_START = re.compile(r"%(?=CD%|(?![0-9A-F]{2}%)[A-Z_][\w()]*[%:])", re.IGNORECASE)
# PowerShell takes typographic quotes for plain ones.
_SPECIAL_IN_DOUBLE_QUOTES = re.compile('[$`"\u201c-\u201e]')
_SINGLE_QUOTE = re.compile("['\u2018-\u201b]")


class UserShell(Enum):
    """A shell, by the name of its program on Windows."""

    POSIX = "bash.exe"  # also Git Bash
    CMD = "cmd.exe"
    WINDOWS_POWERSHELL = "powershell.exe"  # 5.1, which passes an argument to a program without escaping it
    POWERSHELL = "pwsh.exe"  # 7.3 and later, which escapes it


def find_user_shell() -> UserShell:
    """Return the shell from which the suite was started."""
    if sys.platform != "win32":
        return UserShell.POSIX
    likely_shell = UserShell.CMD if "PROMPT" in os.environ else UserShell.WINDOWS_POWERSHELL  # only cmd sets it
    return _find_ancestor_shell() or likely_shell


@lru_cache(maxsize=1)
def _find_ancestor_shell() -> "UserShell | None":
    try:
        import psutil  # noqa: PLC0415 it may not be installed yet
    except ImportError:
        return None
    shell_by_program = {shell.value: shell for shell in UserShell}
    with suppress(psutil.Error):
        for ancestor in psutil.Process().parents():
            shell = shell_by_program.get(ancestor.name().lower())
            if shell is UserShell.CMD and "/c" in map(str.lower, ancestor.cmdline()):
                continue  # nobody types there: it runs a script, such as pyenv's python.bat
            if shell:
                return shell
    return None


def quote_argument(word: str) -> str:
    """Quote a program's argument if it needs that. Bare, `service>=99%` would write a file named `99%`."""
    shell = find_user_shell()
    if shell is UserShell.POSIX:
        return shlex.quote(word)
    if shell is UserShell.CMD:
        return quote_for_cmd(word)
    if _PLAIN_ON_WINDOWS.fullmatch(word):
        return word
    needs_escaping = not word or '"' in word or word.endswith("\\")
    if shell is UserShell.WINDOWS_POWERSHELL and needs_escaping:
        word = _quote_for_c_runtime(word)
    return _spell_powershell_string(word)


def quote_program(path: str) -> str:
    """Quote the first word of a command. Without `&`, PowerShell takes a quoted path for a text to print."""
    quoted = quote_argument(path)
    if quoted == path or find_user_shell() in (UserShell.POSIX, UserShell.CMD):
        return quoted
    return f"& {quoted}"


def join_masked(*words: str) -> str:
    """Quote arguments without their secrets. `mask` reads the quotes of `sh`, and would miss `""token"":""abc""`."""
    masked = mask(shlex.join(words))
    if find_user_shell() is UserShell.POSIX:
        return masked
    try:
        return " ".join(map(quote_argument, shlex.split(masked)))
    except ValueError:  # a mask has covered a quote
        return masked


def spell_export(name: str, value: str) -> str:
    """Return the line that sets an environment variable for the commands that follow."""
    shell = find_user_shell()
    if shell is UserShell.POSIX:
        return f"export {name}={shlex.quote(value)}"
    if shell is UserShell.CMD:
        return f'set "{name}={value}"'
    return f"$env:{name}={_spell_powershell_string(value)}"


def spell_python_path_export() -> str:
    """Return the line that puts the current folder first on PYTHONPATH."""
    shell = find_user_shell()
    if shell is UserShell.POSIX:
        return 'export PYTHONPATH="$PWD${PYTHONPATH:+:$PYTHONPATH}"'
    if shell is UserShell.CMD:
        return 'set "PYTHONPATH=%CD%;%PYTHONPATH%"'
    return '$env:PYTHONPATH="$PWD;$env:PYTHONPATH"'


def chain_commands(first: str, second: str) -> str:
    """Return a line that runs the second command if the first succeeds."""
    if find_user_shell() is UserShell.WINDOWS_POWERSHELL:  # it has no `&&`
        return f"{first}; if ($?) {{ {second} }}"
    return f"{first} && {second}"


def quote_for_cmd(word: str) -> str:
    """Quote a word for cmd. It expands variables even in quotes, so a quote spoils the name: `"a"%"OS%"`."""
    if _PLAIN_ON_WINDOWS.fullmatch(word):
        return word
    return "%".join(map(_quote_for_c_runtime, _CMD_VARIABLE_START.split(word)))


def _quote_for_c_runtime(word: str) -> str:
    r"""Quote a word as a Windows program reads it. A quote is doubled: at `\"`, a shell would see the quotes end."""
    escaped = _BACKSLASHES_BEFORE_QUOTE.sub(r"\g<0>\g<0>", word).replace('"', '""')
    return f'"{escaped}"'


def _spell_powershell_string(text: str) -> str:
    if not _SPECIAL_IN_DOUBLE_QUOTES.search(text):
        return f'"{text}"'
    escaped = _SINGLE_QUOTE.sub(r"\g<0>\g<0>", text)
    return f"'{escaped}'"
