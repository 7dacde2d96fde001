"""Mask the values of an experiment file: as a run stores them, and again when they are read."""

import hashlib
import json
import re
from collections.abc import Iterable, Mapping, Sequence
from contextlib import suppress
from typing import Any

from celery_accounting.credentials import holds_secret
from celery_accounting.secret_patterns import is_secret_field
from comun.secrets import MASK, mask
from experimento.output.command_masking import mask_command
from experimento.runs.models import FileEntry, Provenance, RunPlan

COMMAND_KEYS = frozenset(
    (
        *("put.command", "put.prepare", "witness.command", "monitor.command"),
        *("process.start", "process.stop", "process.kill", "process.exec"),
        *("fault.inject", "fault.undo", "fault.confirm_command", "fault.command"),
    )
)
COMMAND_LIKE_KEYS = COMMAND_KEYS | {"process.command"}  # that one is a pattern for a command
UNKNOWN_VALUE = "…"  # replaces a cut value whose digest covers a secret, and so matches no later one
_DATA_KEYS = ("headers", "body", "form", "files", "parts", "args", "kwargs", "where")
_LOGIN_KEYS = ("setup.body", "setup.form", "setup.parts")  # the user's name is a credential too
_TOKEN = re.compile(r"(?<![\w-])(?=[\w-]{8})(?=[\w-]{0,80}?(?:[A-Za-z]\d{1,80}[A-Za-z]|\d[A-Za-z]{1,80}\d))[\w-]+")
_ADDRESS = re.compile(r"\w+://(?:[^/]*@)?([^/?#]+)([^?#]*)")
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
    text = mask(value, secrets)
    address, mark, query = text.partition("?")
    return address + mark + _TOKEN.sub(MASK, query) if "://" in address else text


def list_defined_names(entries: Iterable[FileEntry]) -> set[str]:
    """Return the words that a command may show because the file's other keys do: names, paths, hosts and ports."""
    names = set()
    for entry in entries:
        names.add(entry.get("item", ""))
        if entry["key"] not in COMMAND_LIKE_KEYS:
            value = entry.get("used", entry["value"])
            address = _ADDRESS.match(value)
            names |= {address[1], *re.split("[:/]", address[1] + address[2])} if address else {value}
    return names


def read_entries(plan: RunPlan) -> list[FileEntry]:
    """Return a run's entries, masked by today's rules. Earlier releases hid only the secrets that they recognised."""
    entries = plan.get("experiment_file", [])
    names = list_defined_names(entries) | set(plan.get("system_files", {}).get("digests", ()))
    masked_entries = []
    for entry in entries:
        masked_entry = entry.copy()
        if "digest" not in entry:
            masked_entry["value"] = _mask_stored_text(entry["key"], entry["value"], names)
            if "used" in entry:
                masked_entry["used"] = _mask_stored_text(entry["key"], entry["used"], names)
            if entry["key"] in COMMAND_LIKE_KEYS:
                masked_entry["digest"] = _digest_stored_command(entry.get("used", entry["value"]))
        masked_entries.append(masked_entry)
    return masked_entries


def read_service_commands(made_with: Provenance) -> dict[str, str]:
    """Return the command of each of the suite's services, masked by today's rules."""
    commands = made_with.get("services", {})
    if "service_digests" in made_with:
        return commands
    return {name: mask_command(command, names=commands) for name, command in commands.items()}


def read_service_digest(made_with: Provenance, name: str) -> str:
    """Return the digest of a service's command."""
    if "service_digests" in made_with:
        return made_with["service_digests"].get(name, "")
    return _digest_stored_command(made_with["services"][name])


def _digest_stored_command(command: str) -> str:
    """This digest has no key, so it must never be shown."""
    return f"stored:{hashlib.sha256(command.encode(errors='replace')).hexdigest()}"


def _mask_stored_text(key: str, text: str, names: set[str]) -> str:
    if key in COMMAND_LIKE_KEYS:
        # A stored `\n` may also be part of a Windows path. Only the start of a line is known to be a program.
        return mask_command(re.sub(r"\\n(?=[ ./])", "\n", text), names=names).replace("\n", "\\n")
    if _CUT.search(text):  # no longer JSON, and its digest is no token
        return text if mask(text) == text else UNKNOWN_VALUE
    return text and mask_entry_value(key, parse_collection(text), ())


def differ_only_in_masks(commands: Sequence[str]) -> bool:
    """Return whether one command has a mask wherever the others differ from it, as after a change of the rules."""

    def covers(masked: str, other: str) -> bool:
        masked_words = masked.split()
        other_words = other.split()
        return len(masked_words) == len(other_words) and all(map(_covers_word, masked_words, other_words, strict=True))

    return any(all(covers(masked, other) for other in commands) for masked in commands)


def _covers_word(masked: str, word: str) -> bool:
    if MASK not in masked:
        return masked == word
    return word.startswith(masked.partition(MASK)[0]) and word.endswith(masked.rpartition(MASK)[2])
