"""Record an experiment file for `run.json`: each key as it was written, masked, in one spelling."""

import hashlib
import json
import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from pydantic import BaseModel

from celery_accounting.credentials import is_secret_variable
from celery_accounting.secret_patterns import find_anchor, find_secrets, is_secret_field, replace_spans
from comun.inputs.variables import REFERENCE, VARIABLE, substitute
from comun.secrets import MASK, is_url, mask
from comun.text import clean
from experimento.output.command_masking import mask_command
from experimento.output.echo_masking import SentValues
from experimento.output.request_masking import parse_collection
from experimento.runs.digest_key import digest_masked_text
from experimento.runs.file_entries import (
    COMMAND_LIKE_KEYS,
    CONDITION_KEYS,
    hides_request_values,
    is_request_key,
    list_defined_names,
    mask_entry_value,
)
from experimento.runs.models import FileEntry
from experimento.system.file.schema import Experiment

_LONGEST = 1_000  # characters of a value; a digest stands for the rest
_NAMED_TABLES = ("fault", "process", "measure")  # the other repeated tables are told apart by their position
_SUITE = "SUITE_"  # variables that only locate the suite, which a temporary one does anew for each run
_USUAL_STATUS = {"url": [200, 201, 202, 204], "command": [0]}
_QUANTITY = re.compile(r"\d{1,5}(?:[.,]\d{1,3})?(?:[a-zµ/%]{1,4})?")  # a port, a count or a time


@dataclass(frozen=True, slots=True)
class WrittenFile:
    """An experiment file before its variables were expanded."""

    text: str = ""
    data: Mapping[str, Any] = field(default_factory=dict)
    variables: Mapping[str, str] = field(default_factory=dict)  # those that were set
    folder: Path | None = None


def record_file(
    written: WrittenFile,
    tables: Experiment,
    secrets: Sequence[str],
    var_dir: Path | None,
    *,
    sent_values: Sequence[str],
    has_other_url: bool,
) -> list[FileEntry]:
    """Return an entry for each key that has a variable or differs from its default.

    `var_dir` has the digests' key. `sent_values` are those of the requests, which a condition may repeat.
    """
    sent = SentValues()
    sent.add(sent_values)
    entries = list(_Recorder(written, tables, secrets, sent, var_dir, has_other_url).iter_entries(tables, written.data))
    names = list_defined_names(entries)

    def show(command: str) -> str:
        return _shorten(mask_command(command, written.folder, names, secrets))

    for entry in entries:
        if entry["key"] in COMMAND_LIKE_KEYS:
            entry["digest"] = digest_masked_text(var_dir, entry.get("used", entry["value"]))
            entry["value"] = show(entry["value"])
            if "used" in entry:
                entry["used"] = show(entry["used"])
    return entries


@dataclass(frozen=True, slots=True)
class _Recorder:
    written: WrittenFile
    tables: Experiment
    secrets: Sequence[str]
    sent: SentValues
    var_dir: Path | None
    has_other_url: bool  # `--url` replaced the file's address

    def iter_entries(
        self, table: BaseModel, data: Mapping[str, Any], prefix: str = "", item: str = ""
    ) -> Iterator[FileEntry]:
        values = table.model_dump(by_alias=True, exclude_defaults=True)
        for attribute, definition in type(table).model_fields.items():
            name = definition.alias or attribute
            key = prefix + name
            value = getattr(table, attribute)
            if isinstance(value, BaseModel):
                yield from self.iter_entries(value, data.get(name, {}), f"{key}.", item)
            elif isinstance(value, tuple) and not prefix:
                for number, (inner, inner_data) in enumerate(zip(value, data.get(name, ()), strict=False), 1):
                    label = inner.name if key in _NAMED_TABLES else str(number)
                    yield from self.iter_entries(inner, inner_data, f"{key}.", label)
            elif entry := self._make_entry(key, item, data.get(name), values.get(name)):
                yield entry

    def _make_entry(self, key: str, item: str, written: Any, value: Any) -> FileEntry | None:
        """Return the entry of one key. `value` is the validated one, or None for the default."""
        value = self._normalise(key, item, value)
        if is_request_key(key) and not key.endswith("url"):
            written = None  # it has the same names as the value
        has_variables = any(match[1] for text in _iter_texts(written) for match in REFERENCE.finditer(text))
        is_replaced = key == "put.url" and self.has_other_url
        if value is None and not has_variables:
            return None

        if key == "put.url" and _SUITE in str(written):
            used = value = "${SUITE_URL}" + urlsplit(value)._replace(scheme="", netloc="").geturl()
        elif has_variables and not is_replaced and any(_iter_texts(value)):
            used = _map_texts(written, self._expand_public)
        else:
            used = value  # a number that a variable gave is no secret
        used_text = self._format(key, used)

        entry: FileEntry = {"key": key, "value": used_text}
        if item:
            entry["item"] = item
        if has_variables or is_replaced:
            as_written = written if key in COMMAND_LIKE_KEYS else _map_texts(written, self._mask_defaults)
            entry["value"] = self._format(key, as_written)
            entry["used"] = used_text
            names = (match[1] for match in REFERENCE.finditer(used_text) if match[1] in self.written.variables)
            if withheld := sorted({name for name in names if not name.startswith(_SUITE)}):
                entry["withheld"] = withheld
        if hides_request_values(key, used_text) or (key in CONDITION_KEYS and self._mask_echoes(value) != value):
            entry["digest"] = self._digest_values(key, value)
        return entry

    def _digest_values(self, key: str, value: Any) -> str:
        """Digest a value without its credentials, so that a renewed session makes no other request.

        As in a command, those are the variables that are named like one. So are an address's login and `Authorization`.
        """
        variables = self.written.variables
        credentials = [(text, find_anchor(text)) for name, text in variables.items() if is_secret_field(name)]
        value = _normalise_request(key, value)
        if key.endswith("url"):
            value = re.sub(r"//[^/?#]*@", "//", value, count=1)
        if key.endswith("headers"):
            value = {name: text for name, text in value.items() if name != "authorization"}
        value = _map_texts(value, lambda text: replace_spans(text, list(find_secrets(text, credentials))))
        return digest_masked_text(self.var_dir, json.dumps(value, sort_keys=True, default=str))

    def _mask_echoes(self, condition: Any) -> Any:
        """Mask each expected value that repeats one of a request."""
        if isinstance(condition, Mapping):
            return {pointer: self._mask_echoes(expected) for pointer, expected in condition.items()}
        if condition is None or isinstance(condition, bool):
            return condition
        return condition if self.sent.mask(str(condition)) == str(condition) else MASK

    def _normalise(self, key: str, item: str, value: Any) -> Any:
        """Return None for the defaults that the schema does not know, and sort what has no order."""
        if key.endswith(".status") and value:
            usual = _USUAL_STATUS["command" if self.tables.put.command else "url"] if key == "request.status" else None
            value = sorted(set(value))
            return None if value == usual else value
        return None if key == "fault.component" and value == item else value

    def _expand_public(self, text: str) -> str:
        """Replace the variables that are known to hold no secret. A credential becomes the mask, and others stay."""

        def expand(reference: re.Match[str]) -> str:
            name = reference[1]
            if not name or name.startswith(_SUITE):
                return reference[0]
            if is_secret_field(name):
                return MASK
            value = self.written.variables.get(name, reference[2] or "")
            return value if self._is_public(name, value) else f"${{{name}}}"

        return REFERENCE.sub(expand, text)

    def _is_public(self, name: str, value: str) -> bool:
        """Return whether a value is a quantity, an address, or a text that the file or the request's address shows."""
        if is_secret_variable(name, value) or value in self.secrets:
            return False
        address = urlsplit(self.tables.put.url)
        shown_texts = (self.written.text, address.hostname or "", address.path)
        return bool(_QUANTITY.fullmatch(value)) or is_url(value) or any(value in text for text in shown_texts)

    def _mask_defaults(self, text: str) -> str:
        """Mask the default in `${PASSWORD:-secret}`, and in `?token=${T:-secret}`."""
        with_defaults = substitute(text, lambda _reference: None)
        masked = mask(with_defaults, self.secrets)

        def mask_default(variable: re.Match[str]) -> str:
            name, default = variable.groups("")
            is_secret = is_secret_variable(name, default) or masked.count(default) < with_defaults.count(default)
            return f"${{{name}}}" if is_secret else variable[0]

        return VARIABLE.sub(mask_default, text)

    def _format(self, key: str, value: Any) -> str:
        """Return a value as one masked line; a table or a list as JSON. A command is left to `record_file`."""
        if value is None:
            return ""
        if key in COMMAND_LIKE_KEYS:
            return str(value)
        value = self._mask_echoes(value) if key in CONDITION_KEYS else _normalise_request(key, value)
        return _shorten(mask_entry_value(key, value, self.secrets))


def _normalise_request(key: str, value: Any) -> Any:
    """Return one spelling for a body that is JSON, and for the names of headers."""
    if key.endswith(".body") and isinstance(value, str):
        return parse_collection(value)
    if key.endswith(".headers"):
        return {header.lower(): content for header, content in value.items()}
    return value


def _shorten(text: str) -> str:
    if len(text) <= _LONGEST:
        return clean(text, _LONGEST)
    digest = hashlib.sha256(text.encode(errors="replace")).hexdigest()[:12]
    return f"{clean(text, _LONGEST)} {digest}"


def _iter_texts(value: Any) -> Iterator[str]:
    if isinstance(value, str):
        yield value
    elif isinstance(value, Mapping | list | tuple):
        for inner in value.values() if isinstance(value, Mapping) else value:
            yield from _iter_texts(inner)


def _map_texts(value: Any, convert: Callable[[str], str]) -> Any:
    if isinstance(value, Mapping):
        return {name: _map_texts(inner, convert) for name, inner in value.items()}
    if isinstance(value, list | tuple):
        return [_map_texts(inner, convert) for inner in value]
    return convert(value) if isinstance(value, str) else value
