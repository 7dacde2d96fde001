"""Mask the values of an experiment file: as a run stores them, and again when they are read."""

import hashlib
import json
import re
from collections.abc import Iterable, Mapping, Sequence
from typing import Any

from celery_accounting.credentials import holds_secret
from celery_accounting.secret_patterns import is_secret_field
from comun.secrets import MASK, is_url, mask
from experimento.output.command_masking import mask_command
from experimento.output.request_masking import RANDOM_WORD, RequestMasker, mask_address, mask_path, parse_collection
from experimento.runs.models import FileEntry, Provenance, RunPlan

COMMAND_KEYS = frozenset(
    (
        *("put.command", "put.prepare", "witness.command", "monitor.command", "measure.command"),
        *("process.start", "process.stop", "process.kill", "process.exec"),
        *("fault.inject", "fault.undo", "fault.confirm_command", "fault.command"),
    )
)
COMMAND_LIKE_KEYS = COMMAND_KEYS | {"process.command"}  # that one is a pattern for a command
UNKNOWN_VALUE = "…"  # replaces a cut value whose digest covers a secret, and so matches no later one
REQUEST_PARTS = (
    "url",
    "confirm_url",
    "headers",
    "token",
    "cookies",
    "body",
    "form",
    "files",
    "parts",
    "args",
    "kwargs",
)
CONDITION_KEYS = frozenset(  # what an answer must hold, which may be a value that its request carried
    ("request.where", "request.text", "request.redirect", "witness.where", "monitor.where")
)
_REQUEST_LABEL = re.compile(r"([A-Z]+ )(/.*)", re.DOTALL)  # `GET /pay`, unlike the name of a task or a program
_ADDRESS = re.compile(r"\w+://(?:[^/]*@)?([^/?#]+)([^?#]*)")
_CUT = re.compile(r"… \(\+\d+\) [\da-f]{12}\Z")  # how a value that was too long ends


def is_request_key(key: str) -> bool:
    """Return whether a key, such as `put.body` or `monitor.url`, is a part of a request that the suite sends."""
    return key.rpartition(".")[2] in REQUEST_PARTS


def mask_entry_value(key: str, value: Any, secrets: Sequence[str]) -> str:
    """Return the value of a key such as `put.body` as masked text; a table or a list as JSON."""
    name = key.rpartition(".")[2]
    if is_request_key(key):
        masked = RequestMasker().mask_part(name, mask(value, secrets) if name.endswith("url") else value)
    else:
        masked = _mask_setting(value, secrets, is_condition=name == "where", is_secret=False)
    if isinstance(masked, str):
        return masked
    if isinstance(masked, float):
        return str(masked).removesuffix(".0")
    return json.dumps(masked, ensure_ascii=False, sort_keys=True, default=str)


def _mask_setting(value: Any, secrets: Sequence[str], *, is_condition: bool, is_secret: bool) -> Any:
    """Mask the credentials in a value that is no part of a request, such as `where` or a broker's options."""
    if isinstance(value, Mapping):
        return {
            name: _mask_setting(inner, secrets, is_condition=is_condition, is_secret=is_secret or is_secret_field(name))
            for name, inner in value.items()
        }
    if isinstance(value, list | tuple):
        return [_mask_setting(inner, secrets, is_condition=is_condition, is_secret=is_secret) for inner in value]
    if is_secret and not isinstance(value, bool):
        return MASK
    if not isinstance(value, str):
        return value
    text = mask(value, secrets)
    if is_condition:
        is_one_secret = MASK not in text and holds_secret(text)
        return MASK if is_one_secret else RANDOM_WORD.sub(MASK, text)
    address, mark, query = text.partition("?")
    return address + mark + RANDOM_WORD.sub(MASK, query) if "://" in address else text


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
            stored = entry.get("used", entry["value"])
            if entry["key"] in COMMAND_LIKE_KEYS:
                masked_entry["digest"] = _digest_stored_text(stored)
            elif hides_request_values(entry["key"], masked_entry.get("used", masked_entry["value"])):
                # Each release masked other values. Two texts can be compared only if they hide as many.
                masked_entry["digest"] = f"{stored.count(MASK)}-{_digest_stored_text(stored)}"
        masked_entries.append(masked_entry)
    return masked_entries


def hides_request_values(key: str, masked: str) -> bool:
    """Return whether an entry needs a digest to be compared. Another `token` makes no other request."""
    return is_request_key(key) and MASK in masked and not key.endswith(".token")


def mask_stored_request(plan: RunPlan) -> RunPlan:
    """Return a plan whose address and request are masked by today's rules. Earlier releases stored whole paths."""
    masked = plan.copy()
    if url := plan.get("url"):
        masked["url"] = mask_address(url)
    if label := _REQUEST_LABEL.fullmatch(plan.get("request") or ""):
        masked["request"] = label[1] + mask_path(label[2])
    if options := plan.get("system_options"):
        masked["system_options"] = [mask_address(word) if is_url(word) else word for word in options]
    return masked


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
    return _digest_stored_text(made_with["services"][name])


def _digest_stored_text(text: str) -> str:
    """This digest has no key, so it must never be shown."""
    return f"stored:{hashlib.sha256(text.encode(errors='replace')).hexdigest()}"


def _mask_stored_text(key: str, text: str, names: set[str]) -> str:
    if key in COMMAND_LIKE_KEYS:
        # A stored `\n` may also be part of a Windows path. Only the start of a line is known to be a program.
        return mask_command(re.sub(r"\\n(?=[ ./])", "\n", text), names=names).replace("\n", "\\n")
    if _CUT.search(text):  # no longer JSON, and its digest is no token
        if is_request_key(key):
            return MASK
        return text if mask(text) == text else UNKNOWN_VALUE
    return text and mask_entry_value(key, parse_collection(text), ())


def differ_only_in_masks(key: str, texts: Sequence[str]) -> bool:
    """Return whether one text has a mask wherever the others differ from it, as after a change of the rules."""
    if is_request_key(key) or key in CONDITION_KEYS:
        values = [parse_collection(text) for text in texts]
        return any(all(_covers_value(masked, other) for other in values) for masked in values)
    return any(all(_covers_command(masked, other) for other in texts) for masked in texts)


def _covers_value(masked: Any, other: Any) -> bool:
    if isinstance(masked, dict) and isinstance(other, dict):
        return masked.keys() == other.keys() and all(_covers_value(masked[name], other[name]) for name in masked)
    if isinstance(masked, list) and isinstance(other, list):
        return len(masked) == len(other) and all(map(_covers_value, masked, other, strict=True))
    return masked in (MASK, other)


def _covers_command(masked: str, other: str) -> bool:
    masked_words = masked.split()
    other_words = other.split()
    return len(masked_words) == len(other_words) and all(map(_covers_word, masked_words, other_words, strict=True))


def _covers_word(masked: str, word: str) -> bool:
    if MASK not in masked:
        return masked == word
    return word.startswith(masked.partition(MASK)[0]) and word.endswith(masked.rpartition(MASK)[2])
