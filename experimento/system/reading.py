"""Load an experiment file. Errors give the line, the key and, for a misspelled key, the closest valid one."""

import os
import re
from collections.abc import Callable, Iterator
from dataclasses import dataclass, field, replace
from difflib import get_close_matches
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import unquote, urlsplit

from pydantic import ValidationError
from pydantic_core import ErrorDetails

from comun import formats
from comun.errors import ConfigurationError
from comun.i18n.language import N_, _
from comun.inputs import toml_errors, toml_reader
from comun.inputs.toml_errors import Place, line_of
from comun.secrets import register
from comun.text import clean
from experimento.account.brokers.address import BrokerAddress, with_prefix
from experimento.account.structure import Part
from experimento.system import env_file, expansion, shell
from experimento.system.expansion import SHORTEST_SECRET
from experimento.system.schema import DEFAULT_BROKER, Experiment

if TYPE_CHECKING:
    from experimento.system.session import Session

_ERRORS_SHOWN = 20
_DATA = {*expansion.BODIES, ("put", "args"), ("put", "kwargs")}  # sent verbatim; only these may contain a NUL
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


@dataclass(frozen=True, slots=True)
class System:
    """A system under test: its validated experiment file, with environment variables expanded."""

    file: Path
    tables: Experiment
    secrets: tuple[str, ...] = field(default=(), repr=False, compare=False)  # values of variables to hide in messages
    _sessions: "list[Session]" = field(default_factory=list, init=False, repr=False, compare=False)

    @property
    def session(self) -> "Session":
        """The login that this system's requests and witnesses share. It is opened on first use."""
        from experimento.system.session import Session  # noqa: PLC0415 aiohttp takes a tenth of a second

        if not self._sessions:
            self._sessions.append(Session(self.tables.setup, self.folder, self.secrets))
        return self._sessions[0]

    @property
    def journals(self) -> tuple[Path, ...]:
        """The application's journal folders; none without `[app]`."""
        given = self.tables.app.journals if self.tables.app else ()
        return tuple(dict.fromkeys(self.folder / path for path in ((given,) if isinstance(given, str) else given)))

    @property
    def folder(self) -> Path:
        """The file's directory: the base of relative paths and the working directory of commands."""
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
        """The tasks that each request is expected to run."""
        return [Part(hop.task, hop.times, hop.optional) for hop in self.tables.hop]

    @property
    def is_suite(self) -> bool:
        """Whether it is this suite's own call center."""
        return any(witness.ledger for witness in self.tables.witness)

    @property
    def shown_url(self) -> str | None:
        """The request URL without the parts that may hold secrets: user, password, query and fragment."""
        url = self.tables.put.url
        if not url:
            return None
        parts = urlsplit(url)
        return parts._replace(
            netloc=parts.netloc.rpartition("@")[2], path=self._shown_path, query="", fragment=""
        ).geturl()

    @property
    def _shown_path(self) -> str:
        """The request's path, with any segment that is a secret variable masked."""
        secrets = {unquote(secret) for secret in self.secrets if len(secret) >= SHORTEST_SECRET}
        segments = urlsplit(self.tables.put.url).path.split("/")
        return "/".join("***" if unquote(segment) in secrets else segment for segment in segments)

    def at(self, url: str) -> "System":
        """Return a copy of the system with another request URL."""
        put = self.tables.put.model_copy(update={"url": url})
        return replace(self, tables=self.tables.model_copy(update={"put": put}))

    @property
    def asked(self) -> str:
        """A short label for the request, without secrets: method and path, task name or program."""
        put = self.tables.put
        return f"{put.method} {self._shown_path or '/'}" if put.url else put.task or shell.program(put.command)

    def defaults(self) -> dict[str, Any]:
        """Return the file's values as defaults for command-line options, by parameter name."""
        require, load = self.tables.require, self.tables.load.model_dump(exclude_none=True)
        # If the file lists no requirements, the default ones apply where they can be judged.
        declared = require.that if "that" in require.model_fields_set else ()
        shares = [text.partition(">=")[2].strip() for text in declared if text.replace(" ", "").startswith("service>=")]
        if replay := load.get("replay"):
            # Resolve against the file's directory, unless the path exists only in the working directory.
            beside = self.folder / replay
            load["replay"] = replay if os.path.lexists(replay) and not os.path.lexists(beside) else str(beside)
        load.setdefault("settle", max(60.0, require.deadline))
        from_require = {"texts": declared or None, "outage": require.outage, "target": next(iter(shares), None)}
        return {**load, **{name: value for name, value in from_require.items() if value is not None}}


def read(path: Path, variable: Callable[[str], str | None]) -> System:
    """Load and validate an experiment file. `variable` looks up `${NAME}`. Raises ConfigurationError."""
    return parse(toml_reader.read(path), path, variable)


def parse(text: str, path: Path, variable: Callable[[str], str | None]) -> System:
    """Validate the text of an experiment file that is, or will be, at `path`. Raises ConfigurationError."""
    data = toml_errors.parse(text, path)
    formats.check_version(path, data.get("version"), 1)
    if isinstance(app := data.get("app"), dict):
        app.setdefault("broker", DEFAULT_BROKER)  # before expansion, because the default contains a variable
    variables = _Variables(variable, path, text, data)
    if isinstance(name := data.get("env_file"), str) and name:
        variables.stored.update(env_file.read(path.resolve().parent / variables.filled(name, ("env_file",))))
    try:
        tables = Experiment.model_validate(variables.filled(data, ()))
        return System(path, tables, tuple(variables.secrets))
    except ValidationError as exc:
        messages = dict.fromkeys(_error_message(error, path, text) for error in exc.errors()[:_ERRORS_SHOWN])
        raise ConfigurationError("\n".join(messages)) from None  # pydantic's message could reveal expanded secrets


@dataclass(frozen=True, slots=True)
class _Variables:
    """Expands the variables of a file."""

    variable: Callable[[str], str | None]
    path: Path
    text: str
    data: dict[str, Any]
    stored: dict[str, str] = field(default_factory=dict)  # the variables of `env_file`
    secrets: list[str] = field(default_factory=list)  # the values that were expanded into credentials

    def filled(self, value: Any, place: Place) -> Any:
        """Return a value with its variables expanded. Raises ConfigurationError."""
        if isinstance(value, dict):
            return {key: self.filled(inner, (*place, key)) for key, inner in value.items()}
        if isinstance(value, list):
            return [self.filled(inner, (*place, number)) for number, inner in enumerate(value)]
        if not isinstance(value, str):
            return value
        # Drop the index of a [[witness]] or [[process]] table, but keep indices inside a JSON body.
        keys = tuple(str(key) for depth, key in enumerate(place) if depth != 1 or isinstance(key, str))
        try:
            if "\0" in value and keys[:2] not in _DATA:
                raise ValueError(_("{key}: no puede llevar un carácter nulo", key=clean(".".join(keys))))
            if "${" not in value:
                return value
            content_type = self._content_type(place) if keys in expansion.BODIES else ""
            return expansion.expand(value, keys, self._lookup, content_type)
        except ValueError as exc:
            where = _("{path}, línea {line}", path=self.path, line=line_of(self.text, place))
            raise ConfigurationError(f"{where}: {exc}") from None

    def _lookup(self, found: re.Match[str]) -> str | None:
        name = found[1]
        value = self.variable(name) or self.stored.get(name) or None
        if value is None and found[2] is None:
            if file := self.data.get("env_file"):
                raise ValueError(_("falta la variable {name}, en el entorno o en {file}", name=name, file=clean(file)))
            raise ValueError(_("falta la variable de entorno {name}", name=name))
        if value and (name in self.stored or expansion.is_secret(name)):
            self.secrets.append(value)
            register(value)
        return value

    def _content_type(self, place: Place) -> str:
        table = self.data[str(place[0])]
        headers = (table[int(place[1])] if isinstance(table, list) else table).get("headers")
        given = headers.items() if isinstance(headers, dict) else ()
        return next((str(value) for name, value in given if name.lower() == "content-type"), "")


def _error_message(error: ErrorDetails, path: Path, text: str) -> str:
    # an unknown key is kept, whatever its characters
    unknown_key = error["loc"][-1:] if error["type"] == "extra_forbidden" else ()
    place = [step for step in error["loc"] if not isinstance(step, str) or step.isidentifier() or step in unknown_key]
    where = ".".join(map(str, place))
    location = _("{path}, línea {line}", path=path, line=line_of(text, place)) if place else str(path)
    return f"{location}: {where}: {_why(error, place)}" if where else f"{location}: {_why(error, place)}"


def _why(error: ErrorDetails, place: Place) -> str:
    kind, context = error["type"], error.get("ctx") or {}
    if kind == "value_error":
        return str(context["error"])
    if kind == "extra_forbidden":
        near = get_close_matches(str(place[-1]), _valid_keys(place[:-1]), n=1, cutoff=0.5)
        return _("no se conoce; ¿será «{near}»?", near=near[0]) if near else _("no se conoce")
    if kind == "less_than_equal":
        return _("puede ser {most} como máximo", most=context["le"])
    if kind == "literal_error":
        return _("debe ser {allowed}", allowed=context["expected"].replace(" or ", ", "))
    return _(_WHY.get(kind, _OTHER))


def _valid_keys(place: Place) -> Iterator[str]:
    """Yield the valid keys of the table at `place`."""
    schema = Experiment.model_json_schema()
    node: dict[str, Any] = schema
    for step in place:
        if isinstance(step, str):  # a key, or a name that the user chose
            node = node.get("properties", {}).get(step) or node.get("additionalProperties") or {}
        else:
            node = node.get("items", node)
        node = next((variant for variant in node.get("anyOf", ()) if "$ref" in variant), node)
        if "$ref" in node:
            node = schema["$defs"][node["$ref"].rpartition("/")[2]]
    yield from node.get("properties", ())
