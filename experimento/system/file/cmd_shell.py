"""Expand `${NAME}` in a command for cmd.exe without allowing shell injection.

cmd parses the result of its own `%NAME%`, so a value cannot go through a variable as in `shell.py`. It goes between
double quotes, where only `"`, `%` and line ends are special. Nothing escapes those there, so they are refused.
"""

import os
import re
from collections.abc import Callable

from comun.i18n.language import _
from comun.inputs.variables import LITERAL, VARIABLE, Lookup

_TOKEN = re.compile(rf"{VARIABLE.pattern}|{LITERAL.pattern}|.", re.DOTALL)
_is_plain_word = re.compile(r"[\w@+:,./\\-]+").fullmatch
_UNQUOTABLE = re.compile(r'["%\x00-\x1f]')
_WORD = re.compile(r'"([^"]*)"|(\S+)')
_PROGRAM_FOLLOWS = re.compile(r"(?:\A|(?<![\^<>])[&|(])\s*\Z").search
# These parse their arguments again, with other quotes.
_OTHER_SHELL = re.compile(r'(?:\A|[\s&|(\\/"@])(cmd|powershell|pwsh|wsl|bash|sh|for)(?:\.exe)?"?[\s/]', re.IGNORECASE)


def expand(command: str, lookup: Lookup, protect: Callable[[str], str] = str) -> str:
    """Return the command with each variable replaced so that its value reaches the program as one literal word.

    It has the exceptions of `shell.expand`. Raises ValueError for a value that cannot be passed.
    """
    if whole := VARIABLE.fullmatch(command.strip()):
        return lookup(whole) or whole[2]
    expanded = ""
    for token in _TOKEN.finditer(command):
        variable = VARIABLE.fullmatch(token[0])
        if variable is None:
            expanded += protect(token["literal"]) if token["literal"] else token[0]
        elif (value := lookup(variable)) is None:
            expanded += variable[2] or ""
        else:
            following = command[token.end() : token.end() + 1]
            is_program = following in " \t&|)<>" and _PROGRAM_FOLLOWS(expanded) and not _ends_in_quotes(expanded)
            first, *others = _split_program(value) if is_program else [value]
            expanded = _append_word(expanded, protect(first), variable[1], following)
            for word in others:
                expanded = _append_word(f"{expanded} ", protect(word), variable[1], following)
    return expanded


def require_one_line(command: str) -> None:
    """Raise ValueError for a command of several lines, because cmd would silently drop all but the first."""
    if "\n" in command.strip():
        raise ValueError(_("cmd.exe solo ejecuta la primera línea de una orden: únalas con &&"))


def _split_program(value: str) -> list[str]:
    r"""Split `docker compose` into two words, and keep `C:\Program Files\Python\python.exe` whole."""
    if os.path.isfile(value):  # noqa: PTH113 never raises
        return [value]
    return [quoted or bare for quoted, bare in _WORD.findall(value)] or [value]


def _append_word(command: str, word: str, name: str, following: str) -> str:
    """Append a word of the variable `name`, quoted if it needs that. `following` is the command's next character."""
    if not _is_plain_word(word):
        _require_quotable(command, word, name)
        if not _ends_in_quotes(command):
            # A program takes `\"` for a literal quote, so `C:\data\` and `a b` become `C:\data"\a b"`.
            start = command.rstrip("\\")
            quoted = _double_final_backslashes(command[len(start) :] + word)
            return f'{_drop_open_escape(start)}"{quoted}"'
    return command + (_double_final_backslashes(word) if following == '"' else word)


def _require_quotable(command: str, word: str, name: str) -> None:
    if _UNQUOTABLE.search(word):
        raise ValueError(
            _("cmd.exe no puede pasar el valor de {name}, que tiene comillas, «%» o un salto de línea", name=name)
        )
    if shell := _OTHER_SHELL.search(command):
        raise ValueError(
            _("«{shell}» interpretaría los espacios o signos del valor de {name}", shell=shell[1], name=name)
        )


def _ends_in_quotes(command: str) -> bool:
    """Return whether a double quote is open. Outside quotes, `^` escapes the next character."""
    return '"' in re.sub(r'\^.|"[^"]*"|(".*)', r"\1", command, flags=re.DOTALL)


def _drop_open_escape(command: str) -> str:
    """Remove a final `^` that would escape the next character."""
    carets = len(command) - len(command.rstrip("^"))
    return command[:-1] if carets % 2 else command


def _double_final_backslashes(word: str) -> str:
    return word + word[len(word.rstrip("\\")) :]
