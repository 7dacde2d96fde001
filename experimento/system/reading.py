"""Reads an experiment file; what is wrong with it is said with its line, its key and the nearest one that there is."""

import re
import tomllib
from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass, replace
from difflib import get_close_matches
from pathlib import Path
from typing import Any
from urllib.parse import urlsplit

from pydantic import ValidationError
from pydantic_core import ErrorDetails

from comun import files
from comun.errors import ConfigurationError
from comun.language import N_, _
from experimento.account.broker_address import BrokerAddress, with_prefix
from experimento.account.structure import Part
from experimento.system.grammar import DEFAULT_BROKER, Experiment

_VARIABLE = re.compile(r"\$\{(\w+)(?::-([^}]*))?\}")  # as in a shell: ${NAME}, ${NAME:-what is taken without it}
_HEAD = re.compile(r"\s*\[\[?\s*([\w.-]+)\s*\]\]?")
_KEY = re.compile(r"\s*([\w.-]+)\s*=")
_REPEATED = re.compile("overwrite|twice|mutate|Duplicate")  # of what tomllib says of a key or a table
_LINE = re.compile(r"line (\d+)")
_OTHER = N_("no es del tipo que se espera")
_WHY = {
    "missing": N_("falta"),
    "literal_error": N_("es de una versión posterior: esta suite lee la 1"),
    "int_parsing": N_("debe ser un número"),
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
        return f"{put.method} {urlsplit(put.url).path or '/'}" if put.url else put.task or put.command.split()[0]

    def defaults(self) -> dict[str, Any]:
        """Return the values that the file gives to the options of a command line, by their names."""
        require, load = self.tables.require, self.tables.load.model_dump(exclude_none=True)
        # Without any of its own the usual requirements hold, as far as they can be judged.
        own = require.that if "that" in require.model_fields_set else ()
        shares = [text.partition(">=")[2].strip() for text in own if text.replace(" ", "").startswith("service>=")]
        if (replay := load.get("replay")) and (self.folder / replay).exists():  # else it counts from the working folder
            load["replay"] = str(self.folder / replay)
        load.setdefault("settle", max(60.0, require.deadline))
        told = {"texts": own or None, "outage": require.outage, "target": next(iter(shares), None)}
        return {**load, **{name: value for name, value in told.items() if value is not None}}


def read(path: Path, variable: Callable[[str], str | None]) -> System:
    """Read a file; `variable` looks up what `${NAME}` stands for. Raises ConfigurationError."""
    try:
        text = files.read_text(path).removeprefix("\ufeff")  # the mark of Windows' editors
        data = tomllib.loads(text)
    except OSError as exc:
        raise ConfigurationError(files.in_words(exc)) from exc
    except UnicodeDecodeError as exc:
        raise ConfigurationError(_("{path}: no es texto en UTF-8", path=path)) from exc
    except tomllib.TOMLDecodeError as exc:
        found = _LINE.search(str(exc))
        line = found[1] if found else text.count("\n") + 1
        if _REPEATED.search(str(exc)):
            raise ConfigurationError(
                _("{path}, línea {line}: repite lo que ya está dicho", path=path, line=line)
            ) from exc
        raise ConfigurationError(_("{path}, línea {line}: no es TOML", path=path, line=line)) from exc
    if isinstance(app := data.get("app"), dict):
        app.setdefault("broker", DEFAULT_BROKER)  # before the variables are filled in: it has one
    try:
        return System(path, Experiment.model_validate(_filled(data, (), variable, path, text)))
    except ValidationError as exc:
        wrong = dict.fromkeys(_told(error, path, text) for error in exc.errors())
        raise ConfigurationError("\n".join(wrong)) from None  # pydantic's own text would quote what was filled in


def _filled(value: Any, place: Place, variable: Callable[[str], str | None], path: Path, text: str) -> Any:
    """Return a value with what its variables stand for."""
    if isinstance(value, dict):
        return {key: _filled(inner, (*place, key), variable, path, text) for key, inner in value.items()}
    if isinstance(value, list):
        return [_filled(inner, (*place, number), variable, path, text) for number, inner in enumerate(value)]
    if not isinstance(value, str):
        return value

    def fill(found: re.Match[str]) -> str:
        known = variable(found[1]) or found[2]
        if known is None:
            told = {"path": path, "line": line_of(text, place), "name": found[1]}
            raise ConfigurationError(_("{path}, línea {line}: falta la variable de entorno {name}", **told))
        return known

    return _VARIABLE.sub(fill, value)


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
    if kind == "literal_error" and place[-1] != "version":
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
    best, line, table, seen = 0, 1, list[str](), list[str]()
    for number, content in enumerate(text.splitlines(), 1):
        if head := _HEAD.match(content):
            table = head[1].split(".")
            seen.append(head[1])
            found = table
        elif key := _KEY.match(content):
            found = table + key[1].split(".")
        else:
            continue
        deep = next((n for n, pair in enumerate(zip(found, names, strict=False)) if pair[0] != pair[1]),
                    min(len(found), len(names)))  # fmt: skip
        if deep > best and (not table or table[0] != names[0] or seen.count(table[0]) in (0, item + 1)):
            best, line = deep, number
    return line
