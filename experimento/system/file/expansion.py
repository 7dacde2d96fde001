"""Expands `${NAME}` in the values of an experiment file; each value is escaped for the syntax around it."""

import re
from collections.abc import Mapping

from comun.inputs.variables import Escape, Lookup, choose_body_escape, escape_for_url, substitute
from experimento.runs.file_entries import COMMAND_KEYS
from experimento.supervision import windows
from experimento.system.file import cmd_shell, shell

SHELL_KEYS = {tuple(key.split(".")) for key in COMMAND_KEYS}
BODIES = (("put", "body"), ("setup", "body"))
_FILLED = {"url", "token", "headers", "cookies", "body", "form"}  # keys of a request that take `{placeholders}`


def expand(text: str, keys: tuple[str, ...], lookup: Lookup, content_type: str = "") -> str:
    """Expand the text at a key such as `("put", "url")`. Raises ValueError for a value that cannot be passed.

    `content_type` is that of the request. A default is part of the file and is not escaped.
    """
    protect = _hide_braces if _takes_placeholders(keys) else str
    if keys in SHELL_KEYS and windows.IS_WINDOWS:
        command = cmd_shell.expand(text, lookup, protect)
        if keys[0] != "process":  # the file must stay usable, although only WSL stops and starts a process
            cmd_shell.require_one_line(command)
        return command.strip()
    if keys in SHELL_KEYS:
        return shell.expand(text, lookup, protect)
    escape = choose_body_escape(text, content_type.lower()) if keys in BODIES else _ESCAPES.get(keys)
    return substitute(text, lookup, escape, protect)


def _takes_placeholders(keys: tuple[str, ...]) -> bool:
    match keys:
        case ("put", "command" | "prepare" | "args" | "kwargs", *_rest):
            return True
        case ("put" | "setup", "files" | "parts", _name, *_rest, "content" | "filename"):
            return True
        case ("put" | "setup" | "witness", key, *_rest):
            return key in _FILLED
    return False


def _hide_braces(text: str) -> str:
    """Keep literal braces escaped until `http_request.fill` has replaced the placeholders."""
    return text.replace("{", "${'{'}")


def _escape_for_sql(value: str, before: str, _after: str) -> str:
    """Escape a value inside a string literal, where SQLAlchemy would still take `:name` for a parameter."""
    return value.replace("'", "''").replace(":", "\\:") if before.count("'") % 2 else value


def _escape_for_regex(value: str, _before: str, _after: str) -> str:
    return re.escape(value)


_ESCAPES: Mapping[tuple[str, ...], Escape] = {
    **dict.fromkeys((("put", "url"), ("app", "broker"), ("request", "known_as", "database")), escape_for_url),
    **dict.fromkeys((("setup", "url"), ("monitor", "url"), ("fault", "confirm_url")), escape_for_url),
    **dict.fromkeys((("fault", "database"), ("monitor", "database"), ("measure", "database")), escape_for_url),
    **dict.fromkeys((("fault", "sql"), ("monitor", "sql"), ("measure", "sql")), _escape_for_sql),
    **dict.fromkeys((("request", "text"), ("monitor", "down"), ("monitor", "up")), _escape_for_regex),
    **{("witness", key): escape_for_url for key in ("url", "database", "redis", "result_backend")},
    **dict.fromkeys((("witness", "sql"), ("request", "known_as", "sql")), _escape_for_sql),
    **dict.fromkeys((("process", "command"), ("witness", "line"), ("fault", "line")), _escape_for_regex),
    ("measure", "line"): _escape_for_regex,
    **{("request", "id", key): _escape_for_regex for key in ("text", "like")},
}
