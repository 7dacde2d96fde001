"""Read a TOML file that a user typed: expand its variables, validate it with pydantic, and locate every error.

The targets, services and experiment files all go through `TypedFile`, so they follow the same rules (docs/inputs.md).
"""

import json
import logging
import os
import re
from collections.abc import Callable, Iterator, Mapping
from contextlib import suppress
from difflib import get_close_matches
from functools import cache
from pathlib import Path
from typing import Any, ClassVar
from urllib.parse import unquote, unquote_plus

from pydantic import BaseModel, ConfigDict, PlainValidator, ValidationError
from pydantic_core import ErrorDetails

from celery_accounting.credentials import list_command_passwords
from comun import secrets
from comun.errors import ConfigurationError
from comun.i18n.language import N_, _
from comun.inputs import quantities, toml_reader, variables
from comun.inputs.toml_reader import KeyPath
from comun.text import clean

log = logging.getLogger(__name__)
Scalar = str | int | float | bool

MAX_VARIABLES = 1_000  # in one value
_MAX_ERRORS = 20
_SHORTEST_PRIVATE = 6  # characters of a value that is masked for its place in the file rather than for its name
_CREDENTIAL_TABLES = ("headers", "cookies", "form", "body", "env")  # where a key's name tells whether it is a secret
_BARE_VARIABLE = re.compile(r"(?<![\w\\$])(?:\$(?:env:)?([A-Z][A-Z0-9_]{2,})\b|%([A-Z][A-Z0-9_]{3,})%(?![0-9A-F]{2}))")
_WRONG_TYPE = N_("no es del tipo que se espera")
_REASONS = {
    "missing": N_("falta"),
    "tuple_type": N_("debe ser una lista, entre corchetes"),
    "list_type": N_("debe ser una lista, entre corchetes"),
    "string_type": N_("debe ser un texto, entre comillas"),
    "model_type": N_("debe ser una tabla"),
    "dict_type": N_("debe ser una tabla"),
    "greater_than": N_("debe ser mayor que cero"),
    "greater_than_equal": N_("debe ser mayor que cero"),
}


class BadKeyError(ValueError):
    """Raised by a table's validator to blame one of its keys. The text quotes no value."""

    def __init__(self, key: str, why: object) -> None:
        super().__init__(str(why))
        self.key = key


class Table(BaseModel):
    """Base class of the file's tables. Unknown keys are rejected."""

    model_config = ConfigDict(extra="forbid", frozen=True, use_attribute_docstrings=True)

    def _one_of(self, *names: str) -> None:
        if sum(bool(getattr(self, name)) for name in names) != 1:
            raise ValueError(_("hace falta una de estas claves, y solo una: {names}", names=", ".join(names)))


def parsed_by(parse: Callable[[Any], object]) -> PlainValidator:
    """Return the validator of a field whose `parse` raises ValueError with a description of the allowed values."""

    def validate(value: object) -> object:
        try:
            return parse(value)
        except quantities.AmbiguousQuantity:
            raise
        except ValueError as exc:
            raise ValueError(_("debe ser {allowed}", allowed=exc)) from None

    return PlainValidator(validate)


class TypedFile:
    """A parsed file. A subclass says what is particular to one kind of file."""

    private_keys: ClassVar[frozenset[str]] = frozenset()
    synonyms: ClassVar[Mapping[str, str]] = {}  # the names that other tools give to the keys

    def __init__(self, text: str, path: Path, variable: Callable[[str], str | None]) -> None:
        """`variable` looks up `${NAME}`. Raises ConfigurationError if the text is not TOML."""
        self.text = text
        self.path = path
        self._variable = variable
        self.data = toml_reader.parse(text, path)
        self.substitutions: list[tuple[KeyPath, str, str]] = []  # where, the variable's name and its value
        self.secrets: list[str] = []
        self._hosts: set[str] = set()  # the origin of every address, which is no secret
        self._literal_secrets: list[str] = []
        self._warnings = 0

    def load[M: BaseModel](self, model: type[M], context: object = None) -> M:
        """Expand and validate the file, and register its secrets. Raises ConfigurationError, with a line per error."""
        errors: list[tuple[KeyPath, str]] = []
        data = self._expand_tree(self.data, (), errors)
        self.secrets = self._list_secrets()
        secrets.register(*self.secrets)
        if not errors:
            try:
                return model.model_validate(data, context=context)
            except ValidationError as exc:  # its own message would reveal expanded secrets
                errors = [self._explain(error, model) for error in exc.errors()[:_MAX_ERRORS]]
        raise self.make_error(errors)

    def expand(self, key: str) -> Any:
        """Return the expanded value of a top-level key. Raises ConfigurationError."""
        errors: list[tuple[KeyPath, str]] = []
        value = self._expand_tree(self.data.get(key), (key,), errors)
        if errors:
            raise self.make_error(errors)
        return value

    def make_error(self, errors: list[tuple[KeyPath, str]]) -> ConfigurationError:
        """Return the error for these keys and reasons."""
        return ConfigurationError("\n".join(dict.fromkeys(self.locate(*error) for error in errors[:_MAX_ERRORS])))

    def locate(self, key_path: KeyPath, reason: str) -> str:
        """Return a message with the file, the line, the key and the reason."""
        if not key_path:
            return f"{self.path}: {reason}"
        location = _("{path}, línea {line}", path=self.path, line=toml_reader.find_line(self.text, key_path))
        return f"{location}: {self.label_key(key_path)}: {reason}"

    def warn(self, key_path: KeyPath, reason: str) -> None:
        """Report a value that is accepted, but is probably not what the user meant."""
        self._warnings += 1
        if self._warnings <= _MAX_ERRORS:
            _warn_once(self.locate(key_path, reason))

    def label_key(self, key_path: KeyPath) -> str:
        return clean(".".join(map(str, key_path)), 200)

    def substitute(self, text: str, key_path: KeyPath, lookup: variables.Lookup) -> str:
        """Replace the variables of one value, escaped for its place. Raises ValueError."""
        return variables.substitute(text, lookup)

    def get_variable(self, name: str, key_path: KeyPath) -> str | None:
        return self._variable(name)

    def is_in_environment(self, name: str) -> bool:
        """Return whether a variable is set, even to an empty value."""
        return False

    def describe_missing(self, name: str) -> str:
        if self.is_in_environment(name):
            return _("la variable de entorno {name} está vacía; dele un valor", name=name)
        return _("falta la variable de entorno {name}", name=name)

    def resolve_missing(self, reference: re.Match[str], key_path: KeyPath) -> str:
        """Return the text for a reference that has neither a value nor a default. Raises ValueError to refuse it."""
        raise ValueError(self.describe_missing(reference[1]))

    def is_private(self, key_path: KeyPath) -> bool:
        """Return whether a variable in this value may be a secret, whatever its name."""
        return not self.private_keys.isdisjoint(key_path)

    def is_secret_variable(self, name: str) -> bool:
        """Return whether a variable comes from a source of secrets, whatever its name."""
        return False

    def is_shell_source(self, key_path: KeyPath) -> bool:
        """Return whether a shell reads this value, so that `$NAME` works in it."""
        return False

    def allows_null(self, key_path: KeyPath) -> bool:
        """Return whether this value may contain a null character."""
        return False

    def _expand_tree(self, value: Any, key_path: KeyPath, errors: list[tuple[KeyPath, str]]) -> Any:
        if isinstance(value, dict):
            return {key: self._expand_tree(inner, (*key_path, key), errors) for key, inner in value.items()}
        if isinstance(value, list):
            return [self._expand_tree(inner, (*key_path, index), errors) for index, inner in enumerate(value)]
        if not isinstance(value, str):
            return value
        try:
            expanded = self._expand_text(value, key_path)
        except ValueError as exc:
            errors.append((key_path, str(exc)))
            return value
        self._note_credentials(value, expanded, key_path)
        return expanded

    def _expand_text(self, text: str, key_path: KeyPath) -> str:
        def lookup(reference: re.Match[str]) -> str | None:
            value = self.get_variable(reference[1], key_path) or None
            if value is None and reference[2] is None:
                return self.resolve_missing(reference, key_path)
            if value:
                self.substitutions.append((key_path, reference[1], value))
            return value

        if "\0" in text and not self.allows_null(key_path):
            raise ValueError(_("no puede llevar un carácter nulo"))
        if text.count("${") - text.count("${'") > MAX_VARIABLES:
            raise ValueError(_("un valor puede llevar {most} variables como máximo", most=MAX_VARIABLES))
        if ("$" in text or "%" in text) and not self.is_shell_source(key_path):
            self._check_unexpanded(text, key_path)
        return self.substitute(text, key_path, lookup) if "${" in text else text

    def _check_unexpanded(self, text: str, key_path: KeyPath) -> None:
        """Report what looks like a variable but is taken literally. As a whole credential it can only be a mistake."""
        rest = variables.REFERENCE.sub(" ", text)
        if "${" in rest:
            forms = "${NAME}, ${NAME:-default}"
            self.warn(key_path, _("«${{» se toma tal cual: una variable se escribe {forms}", forms=forms))
        for match in _BARE_VARIABLE.finditer(rest):
            name = match[1] or match[2]
            if "_" in name or secrets.is_secret(name) or self.get_variable(name, key_path):
                variable = f"${{{name}}}"
                literal = f"${{'{match[0]}'}}"
                reason = _("{written} se toma tal cual; escriba {variable}", written=match[0], variable=variable)
                reason += _(", o {literal} si de verdad es ese texto", literal=literal) if match[1] else ""
                is_credential = {"headers", "token"}.intersection(key_path) and secrets.is_secret(name)
                if is_credential and text.rpartition(" ")[2] == match[0]:
                    raise ValueError(reason)
                self.warn(key_path, reason)

    def _note_credentials(self, text: str, expanded: str, key_path: KeyPath) -> None:
        """Remember the origin of an address, and the credentials that the file spells out."""
        if "://" in expanded and (origin := re.match(r"([\w+.-]+://)(?:[^/?#]*@)?([^/?#]*)", expanded)):
            self._hosts.add(origin[1] + origin[2])
            self._literal_secrets += secrets.list_url_secrets(expanded)
        if self.is_shell_source(key_path):  # the command may print its password when it fails
            self._literal_secrets += list_command_passwords(text)
        key = str(key_path[-1])
        is_named = len(key_path) > 1 and key_path[-2] in _CREDENTIAL_TABLES and secrets.is_secret(key)
        if (is_named or key == "token") and "{" not in text:
            self._literal_secrets.append(text.rpartition(" ")[2])

    def _list_secrets(self) -> list[str]:
        """Return the values to mask. A plain word that the file spells out is left, or it would vanish everywhere."""
        values = [value for value in self._literal_secrets if "{" not in value]
        hosts = " ".join(self._hosts)
        uses = {(name, value, self.is_private(path)) for path, name, value in self.substitutions}
        for name, value, is_private in uses:
            values += secrets.list_url_secrets(value, is_private=True)
            if secrets.is_secret(name):
                values += [value, *_list_decodings(value)]
            elif secrets.is_url(value):
                continue
            elif (is_private and (name, value, False) not in uses) or self.is_secret_variable(name):
                is_public = _is_word(value) or value in hosts or value in self.text or _is_file_or_program(value)
                values += [value] if len(value) >= _SHORTEST_PRIVATE and not is_public else []
        return [value for value in dict.fromkeys(values) if not (_is_word(value) and value in self.text)]

    def _explain(self, error: ErrorDetails, model: type[BaseModel]) -> tuple[KeyPath, str]:
        kind = error["type"]
        context = error.get("ctx") or {}
        key_path = _drop_type_labels(error, self.data)
        if kind == "value_error":
            cause = context["error"]
            return ((*key_path, cause.key) if isinstance(cause, BadKeyError) else key_path), str(cause)
        if kind == "extra_forbidden":
            return key_path, self._suggest_key(model, key_path)
        if kind == "less_than_equal":
            return key_path, _("puede ser {most} como máximo", most=context["le"])
        if kind == "literal_error":
            return key_path, _("debe ser {allowed}", allowed=context["expected"].replace(" or ", ", "))
        return key_path, _explain_brackets(error, model, key_path) or _(_REASONS.get(kind, _WRONG_TYPE))

    def _suggest_key(self, model: type[BaseModel], key_path: KeyPath) -> str:
        key = str(key_path[-1])
        known = list(_list_keys(model, key_path[:-1]))
        synonym = self.synonyms.get(key.lower())
        # A line that is pasted at the end of a file lands in its last table.
        is_typo = synonym in known or get_close_matches(key.lower(), known, cutoff=0.85)
        if not is_typo and (headers := _list_tables_with(key, model)):
            return _("no se conoce aquí; esa clave va en {tables}", tables=_(" o ").join(headers))
        near = [synonym] if synonym in known else get_close_matches(key.lower(), known, n=1, cutoff=0.5)
        if near:
            return _("no se conoce; ¿será «{near}»?", near=near[0])
        return _("no se conoce; las claves son {known}", known=", ".join(known)) if known else _("no se conoce")


@cache
def _warn_once(message: str) -> None:
    log.warning("%s", message)


def _list_decodings(value: str) -> list[str]:
    """Return what a server reads in a value that is already encoded for a URL or for JSON."""
    decodings = [unquote(value), unquote_plus(value)]
    with suppress(ValueError):
        decodings.append(json.loads(f'"{value}"'))
    return decodings


def _is_word(text: str) -> bool:
    return text.isalpha() and text.islower() and len(text) < 12


def _is_file_or_program(text: str) -> bool:
    """Return whether a value starts with the path of something that exists."""
    return os.path.lexists(text) or os.path.lexists(text.partition(" ")[0])


def _explain_brackets(error: ErrorDetails, model: type[BaseModel], key_path: KeyPath) -> str:
    """Give the right spelling for `[fault]`, which may be repeated, and for `[[put]]`, which may not."""
    name = clean(".".join(step for step in key_path if isinstance(step, str)))
    value = error["input"]
    if error["type"] in ("tuple_type", "list_type") and isinstance(value, dict):
        holds_tables = any(_list_keys(model, (*key_path, 0)))
        return _("cada tabla empieza con [[{name}]], entre corchetes dobles", name=name) if holds_tables else ""
    is_table_array = isinstance(value, list) and any(isinstance(item, dict) for item in value)
    if error["type"] == "model_type" and is_table_array:
        return _("es una sola tabla, y empieza con [{name}], entre corchetes simples", name=name)
    return ""


def _drop_type_labels(error: ErrorDetails, data: Any) -> KeyPath:
    """Return an error's location without the labels that pydantic adds for the members of a union."""
    key_path: list[str | int] = []
    for step in error["loc"]:
        is_key = isinstance(data, dict) and step in data
        if is_key or isinstance(step, int) or step.isidentifier():
            key_path.append(step)
        is_item = isinstance(data, list) and isinstance(step, int) and step < len(data)
        data = data[step] if is_key or is_item else data
    return key_path


@cache  # a file may have many unknown keys
def _build_schema(model: type[BaseModel]) -> dict[str, Any]:
    return model.model_json_schema()


def _list_tables_with(key: str, model: type[BaseModel]) -> list[str]:
    """Return the headers of the top-level tables that have a key, such as `[app]` or `[[process]]`."""
    headers = []
    for name, node in _build_schema(model)["properties"].items():
        if key in _list_keys(model, (name, 0)):
            headers.append(f"[[{name}]]" if "items" in node else f"[{name}]")
    return headers


def _list_keys(model: type[BaseModel], key_path: KeyPath) -> Iterator[str]:
    """Yield the valid keys of the table at `key_path`."""
    schema = _build_schema(model)
    node: dict[str, Any] = schema
    for step in key_path:
        if isinstance(step, str):  # a key, or a name that the user chose
            node = node.get("properties", {}).get(step) or node.get("additionalProperties") or {}
        else:
            node = node.get("items", node)
        node = next((variant for variant in node.get("anyOf", ()) if "$ref" in variant), node)
        if "$ref" in node:
            node = schema["$defs"][node["$ref"].rpartition("/")[2]]
    yield from node.get("properties", ())
