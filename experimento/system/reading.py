"""Reads an experiment file; what is wrong with it is said with its line, its key and the nearest one that there is."""

import os
import re
import tomllib
from collections import Counter
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from difflib import get_close_matches
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from pydantic import ValidationError
from pydantic_core import ErrorDetails

from comun import formats
from comun.errors import ConfigurationError
from comun.i18n.language import N_, _
from comun.inputs import toml_reader
from comun.text import clean
from experimento.account.brokers.address import BrokerAddress, with_prefix
from experimento.account.structure import Part
from experimento.system import expansion, shell
from experimento.system.schema import DEFAULT_BROKER, Experiment

_ERRORS_SHOWN = 20
_DATA = {("put", "body"), ("put", "args"), ("put", "kwargs")}  # sent as they are: only these may hold a NUL
_HEAD = re.compile(r"\s*\[\[?\s*([\w.-]+)\s*\]\]?")
_KEY = re.compile(r"\s*([\w.-]+)\s*=")
_REPEATED = re.compile("overwrite|twice|mutate|Duplicate")  # of what tomllib says of a key or a table
_LINE = re.compile(r"line (\d+)")
_PASTED = re.compile("[\u00a0\u200b\u202f\u2018\u2019\u201c\u201d]")
_UNQUOTED = re.compile(r"^[^\"'=]*=\s*[0-9][0-9.]*\s*[,%/a-z]")  # `duration = 30s`
_UNQUOTED_TEXT = re.compile(r"^[^\"'=]*=\s*(?!(?i:true|false)\b)[A-Za-z$/]")  # `task = shop.ship`
_OTHER = N_("no es del tipo que se espera")
_WHY = {
    "missing": N_("falta"),
    "tuple_type": N_("debe ser una lista, entre corchetes"),
    "list_type": N_("debe ser una lista, entre corchetes"),
    "string_type": N_("debe ser un texto, entre comillas"),
    "model_type": N_("debe ser una tabla"),
    "dict_type": N_("debe ser una tabla"),
    "greater_than": N_("debe ser mayor que cero"),
    "greater_than_equal": N_("debe ser mayor que cero"),
}
Place = Sequence[str | int]  # the way to a value: names of tables and keys, numbers of items


@dataclass(frozen=True, slots=True)
class System:
    """A system under test: what its file says, the variables of the environment filled in."""

    file: Path
    tables: Experiment

    @property
    def folder(self) -> Path:
        """From which the file's paths count, and in which its commands run."""
        return self.file.resolve().parent

    @property
    def broker(self) -> BrokerAddress:
        """The application's broker with its settings; the URL is empty without `[app]`."""
        if (app := self.tables.app) is None:
            return BrokerAddress("")
        return BrokerAddress(app.broker, with_prefix(app.transport_options, app.prefix), app.ssl).within(self.folder)

    @property
    def hops(self) -> list[str]:
        return [hop.title for hop in self.tables.hop]

    @property
    def parts(self) -> list[Part]:
        """What each request consists of."""
        return [Part(hop.task, hop.times, hop.optional) for hop in self.tables.hop]

    @property
    def is_suite(self) -> bool:
        """Whether it is this suite's own call center."""
        return any(witness.ledger for witness in self.tables.witness)

    @property
    def shown_url(self) -> str | None:
        """The address that is asked, without what may be secret in it: user, password and query."""
        url = self.tables.put.url
        if not url:
            return None
        parts = urlsplit(url)
        return parts._replace(netloc=parts.netloc.rpartition("@")[2], query="", fragment="").geturl()

    def at(self, url: str) -> "System":
        """Return the same system, asked at another address."""
        put = self.tables.put.model_copy(update={"url": url})
        return replace(self, tables=self.tables.model_copy(update={"put": put}))

    @property
    def asked(self) -> str:
        """What a request asks, in a word or two and without any secret."""
        put = self.tables.put
        return f"{put.method} {urlsplit(put.url).path or '/'}" if put.url else put.task or shell.program(put.command)

    def defaults(self) -> dict[str, Any]:
        """Return the values that the file gives to the options of a command line, by their names."""
        require, load = self.tables.require, self.tables.load.model_dump(exclude_none=True)
        # Without any of its own the usual requirements hold, as far as they can be judged.
        own = require.that if "that" in require.model_fields_set else ()
        shares = [text.partition(">=")[2].strip() for text in own if text.replace(" ", "").startswith("service>=")]
        if replay := load.get("replay"):
            # A path that exists only from the working directory is taken from there.
            beside = self.folder / replay
            load["replay"] = replay if os.path.lexists(replay) and not os.path.lexists(beside) else str(beside)
        load.setdefault("settle", max(60.0, require.deadline))
        told = {"texts": own or None, "outage": require.outage, "target": next(iter(shares), None)}
        return {**load, **{name: value for name, value in told.items() if value is not None}}


def read(path: Path, variable: Callable[[str], str | None]) -> System:
    """Read a file; `variable` looks up what `${NAME}` stands for. Raises ConfigurationError."""
    text = toml_reader.read(path)
    try:
        data = toml_reader.parse(text, path)
    except tomllib.TOMLDecodeError as exc:
        found = _LINE.search(str(exc))
        line = found[1] if found else text.count("\n") + 1
        if _REPEATED.search(str(exc)):
            raise ConfigurationError(
                _("{path}, línea {line}: repite lo que ya está dicho", path=path, line=line)
            ) from exc
        message = _("{path}, línea {line}: no es TOML", path=path, line=line)
        raise ConfigurationError(message + _syntax_hint(text.split("\n")[int(line) - 1], str(exc))) from exc
    formats.check_version(path, data.get("version"), 1)
    if isinstance(app := data.get("app"), dict):
        app.setdefault("broker", DEFAULT_BROKER)  # before the variables are filled in: it has one
    try:
        return System(path, Experiment.model_validate(_Variables(variable, path, text, data).filled(data, ())))
    except ValidationError as exc:
        wrong = dict.fromkeys(_told(error, path, text) for error in exc.errors()[:_ERRORS_SHOWN])
        raise ConfigurationError("\n".join(wrong)) from None  # pydantic's own text would quote what was filled in


def _syntax_hint(line: str, error: str) -> str:
    """Name the likely cause of a syntax error if it is hard to see; never quote the line, which may hold a secret."""
    if re.search("Unescaped|hex value", error):
        return _("; una barra invertida va doble, o entre comillas simples")
    if pasted := _PASTED.search(line):
        return _("; lleva un espacio o unas comillas de un procesador de textos (U+{code:04X})", code=ord(pasted[0]))
    if _UNQUOTED_TEXT.search(line) and "Invalid value" in error:
        return _("; un texto va entre comillas")
    return _("; un valor con unidad o con coma va entre comillas") if _UNQUOTED.search(line) else ""


@dataclass(frozen=True, slots=True)
class _Variables:
    """Expands the variables of a file."""

    variable: Callable[[str], str | None]
    path: Path
    text: str
    data: dict[str, Any]

    def filled(self, value: Any, place: Place) -> Any:
        """Return a value with its variables expanded. Raises ConfigurationError."""
        if isinstance(value, dict):
            return {key: self.filled(inner, (*place, key)) for key, inner in value.items()}
        if isinstance(value, list):
            return [self.filled(inner, (*place, number)) for number, inner in enumerate(value)]
        if not isinstance(value, str):
            return value
        # The number of a [[witness]] or [[process]] is left out; an item of a JSON body keeps its own.
        keys = tuple(str(key) for depth, key in enumerate(place) if depth != 1 or isinstance(key, str))
        try:
            if "\0" in value and keys[:2] not in _DATA:
                raise ValueError(_("{key}: no puede llevar un carácter nulo", key=clean(".".join(keys))))
            if "${" not in value:
                return value
            return expansion.expand(value, keys, self._lookup, self._content_type() if keys == ("put", "body") else "")
        except ValueError as exc:
            where = _("{path}, línea {line}", path=self.path, line=line_of(self.text, place))
            raise ConfigurationError(f"{where}: {exc}") from None

    def _lookup(self, found: re.Match[str]) -> str | None:
        value = self.variable(found[1]) or None
        if value is None and found[2] is None:
            raise ValueError(_("falta la variable de entorno {name}", name=found[1]))
        return value

    def _content_type(self) -> str:
        headers = self.data["put"].get("headers")
        given = headers.items() if isinstance(headers, dict) else ()
        return next((str(value) for name, value in given if name.lower() == "content-type"), "")


def _told(error: ErrorDetails, path: Path, text: str) -> str:
    own = error["loc"][-1:] if error["type"] == "extra_forbidden" else ()  # the user's word, whatever is in it
    place = [each for each in error["loc"] if not isinstance(each, str) or each.isidentifier() or each in own]
    where = ".".join(map(str, place))
    told = _("{path}, línea {line}", path=path, line=line_of(text, place)) if place else str(path)
    return f"{told}: {where}: {_why(error, place)}" if where else f"{told}: {_why(error, place)}"


def _why(error: ErrorDetails, place: Place) -> str:
    kind, context = error["type"], error.get("ctx") or {}
    if kind == "value_error":
        return str(context["error"])
    if kind == "extra_forbidden":
        near = get_close_matches(str(place[-1]), _known(place[:-1]), n=1, cutoff=0.5)
        return _("no se conoce; ¿será «{near}»?", near=near[0]) if near else _("no se conoce")
    if kind == "less_than_equal":
        return _("puede ser {most} como máximo", most=context["le"])
    if kind == "literal_error":
        return _("debe ser {allowed}", allowed=context["expected"].replace(" or ", ", "))
    return _(_WHY.get(kind, _OTHER))


def _known(place: Place) -> Iterator[str]:
    """Yield the keys that the table at a place may have."""
    schema = Experiment.model_json_schema()
    node: dict[str, Any] = schema
    for step in place:
        node = node["properties"][step] if isinstance(step, str) else node["items"]
        node = next((each for each in node.get("anyOf", ()) if "$ref" in each), node)
        if "$ref" in node:
            node = schema["$defs"][node["$ref"].rpartition("/")[2]]
    yield from node.get("properties", ())


def line_of(text: str, place: Place) -> int:
    """Return the line on which a key stands, else that of the innermost table around it that is there; else 1."""
    names = [each for each in place if isinstance(each, str)]
    item = next((each for each in place if isinstance(each, int)), 0)  # which of the tables of one name
    best, line, table, seen = 0, 1, list[str](), Counter[str]()
    for number, content in enumerate(text.split("\n"), 1):
        if head := _HEAD.match(content):
            table = head[1].split(".")
            seen[head[1]] += 1
            found = table
        elif key := _KEY.match(content):
            found = table + key[1].split(".")
        else:
            continue
        deep = next((n for n, pair in enumerate(zip(found, names, strict=False)) if pair[0] != pair[1]),
                    min(len(found), len(names)))  # fmt: skip
        if deep > best and (not table or table[0] != names[0] or seen[table[0]] in (0, item + 1)):
            best, line = deep, number
    return line
