"""Mask the values of an experiment file: as a run stores them, and again when they are read."""

import json
import re
import shlex
from collections.abc import Mapping, Sequence
from contextlib import suppress
from typing import Any

from celery_accounting.credentials import find_command_secrets, holds_secret, list_command_passwords
from celery_accounting.secret_patterns import is_secret_field
from comun.secrets import MASK, mask
from experimento.runs.models import FileEntry, RunPlan

COMMAND_KEYS = frozenset(
    (
        *("put.command", "put.prepare", "witness.command", "monitor.command"),
        *("process.start", "process.stop", "process.kill", "process.exec"),
        *("fault.inject", "fault.undo", "fault.confirm_command", "fault.command"),
    )
)
UNKNOWN_VALUE = "…"  # replaces a cut value whose digest covers a secret, and so matches no later one
_DATA_KEYS = ("headers", "body", "form", "files", "parts", "args", "kwargs", "where")
_LOGIN_KEYS = ("setup.body", "setup.form", "setup.parts")  # the user's name is a credential too
_TOKEN = re.compile(r"(?<![\w-])(?=[\w-]{8})(?=[\w-]{0,80}?(?:[A-Za-z]\d{1,80}[A-Za-z]|\d[A-Za-z]{1,80}\d))[\w-]+")
_CUT = re.compile(r"… \(\+\d+\) [\da-f]{12}\Z")  # how a value that was too long ends


def mask_entry_value(key: str, value: Any, secrets: Sequence[str]) -> str:
    """Return the value of a key such as `put.body` as masked text; a table or a list as JSON."""
    name = key.rpartition(".")[2]
    is_secret = name in ("token", "cookies") or key in _LOGIN_KEYS
    masked = _mask_value(value, secrets, is_data=name in _DATA_KEYS, is_secret=is_secret)
    if isinstance(masked, str):
        return masked
    if isinstance(masked, float):
        return str(masked).removesuffix(".0")
    return json.dumps(masked, ensure_ascii=False, sort_keys=True, default=str)


def parse_collection(text: str) -> Any:
    """Return the object or the array that a text spells in JSON, or else the text."""
    with suppress(ValueError, RecursionError):
        if isinstance(parsed := json.loads(text), dict | list):
            return parsed
    return text


def _mask_value(value: Any, secrets: Sequence[str], *, is_data: bool, is_secret: bool) -> Any:
    if isinstance(value, Mapping):
        names_secret = is_secret_field(str(value.get("name", ""))[-80:])  # as in `{name = "pin", content = "…"}`
        masked = {}
        for name, inner in value.items():
            is_named = is_secret_field(name) or (names_secret and name != "name")
            masked[name] = _mask_value(inner, secrets, is_data=is_data, is_secret=is_secret or is_named)
        return masked
    if isinstance(value, list | tuple):
        return [_mask_value(inner, secrets, is_data=is_data, is_secret=is_secret) for inner in value]
    if is_secret and not isinstance(value, bool):
        return MASK
    if not isinstance(value, str):
        return value
    if is_data:
        text = mask(value, secrets)
        is_one_secret = MASK not in text and holds_secret(text)
        return MASK if is_one_secret else _TOKEN.sub(MASK, text)
    text = mask_command(value, secrets)
    address, mark, query = text.partition("?")
    return address + mark + _TOKEN.sub(MASK, query) if "://" in address else text


def mask_command(text: str, secrets: Sequence[str]) -> str:
    """Mask a text that may be a shell command."""
    words = _split_words(text)
    arguments = [words[position][start:end] for position, start, end in find_command_secrets(words)]
    return mask(text, [*secrets, *arguments])


def _split_words(command: str) -> list[str]:
    """Return the unquoted words, and each separator such as `&&` as a word of its own."""
    lexer = shlex.shlex(command.replace("\\\n", " "), posix=True, punctuation_chars=";&|\n")
    lexer.whitespace = " \t\r"
    lexer.whitespace_split = True
    lexer.commenters = ""
    try:
        return list(lexer)
    except ValueError:  # it is no POSIX command, or has a here-document
        return command.split()


def read_entries(plan: RunPlan) -> list[FileEntry]:
    """Return a run's entries, masked by today's rules. Release 1.10.0 knew fewer secrets."""
    entries = plan.get("experiment_file", [])
    commands = [_restore_lines(entry["value"]) for entry in entries if entry["key"] in COMMAND_KEYS]
    passwords = [password for command in commands for password in list_command_passwords(command)]
    masked_entries = []
    for entry in entries:
        masked_entry = entry.copy()
        masked_entry["value"] = _mask_stored_text(entry["key"], entry["value"], passwords)
        if "used" in entry:
            masked_entry["used"] = _mask_stored_text(entry["key"], entry["used"], passwords)
        masked_entries.append(masked_entry)
    return masked_entries


def _mask_stored_text(key: str, text: str, passwords: Sequence[str]) -> str:
    is_cut = bool(_CUT.search(text))
    if key in COMMAND_KEYS:
        # A stored `\n` may be a line break, or the two characters that `printf` takes.
        as_one_line = mask_command(text, passwords)
        masked = mask_command(_restore_lines(as_one_line), passwords).replace("\n", "\\n")
    elif is_cut:  # no longer JSON, and its digest is no token
        masked = mask(text, passwords)
    else:
        masked = text and mask_entry_value(key, parse_collection(text), passwords)
    return UNKNOWN_VALUE if is_cut and masked != text else masked


def _restore_lines(text: str) -> str:
    return text.replace("\\n", "\n")


def differ_only_in_masks(commands: Sequence[str]) -> bool:
    """Return whether one command has a mask wherever the others differ from it, as after a change of the rules."""

    def covers(masked: str, other: str) -> bool:
        masked_words = masked.split()
        other_words = other.split()
        return len(masked_words) == len(other_words) and all(map(_covers_word, masked_words, other_words))

    return any(all(covers(masked, other) for other in commands) for masked in commands)


def _covers_word(masked: str, word: str) -> bool:
    if MASK not in masked:
        return masked == word
    return word.startswith(masked.partition(MASK)[0]) and word.endswith(masked.rpartition(MASK)[2])
