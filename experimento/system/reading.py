"""Load an experiment file. Errors give the line, the key and, for a misspelled key, the closest valid one."""

import os
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field, replace
from pathlib import Path
from typing import TYPE_CHECKING, Any
from urllib.parse import urlsplit

from comun import formats
from comun.config.settings import get_user_environment
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.inputs import bodies, toml_reader
from comun.inputs.toml_reader import KeyPath
from comun.inputs.typed_file import TypedFile
from comun.inputs.variables import Lookup
from comun.secrets import mask
from comun.text import clean
from experimento.account.structure import DeclaredTask
from experimento.limits import REQUEST_TIMEOUT
from experimento.output.echo_masking import register_sent_values
from experimento.output.request_masking import mask_path
from experimento.runs.models import FileEntry
from experimento.system.file import env_file, expansion, shell
from experimento.system.file.http_tables import HttpRequest
from experimento.system.file.record import WrittenFile, record_file
from experimento.system.file.schema import DEFAULT_BROKER, Experiment, UnloadedExperiment, derive_system_name
from experimento.system.request.counted_value import names_credential
from experimento.system.request.http_request import get_header
from experimento.system.request.request_fields import list_fields, select_fields
from experimento.system.request.sent_values import list_sent_values

if TYPE_CHECKING:
    from comun.brokers.address import BrokerAddress
    from experimento.system.request.session import Session

_DATA = {*expansion.BODIES, ("put", "args"), ("put", "kwargs")}  # sent verbatim; only these may contain a NUL

_PACKAGE = Path(__file__).resolve().parents[1]
SUITE_FILE = Path(__file__).with_name("callcenter.toml")
# These keys describe no other system.
_KEYS_BESIDE_SUITE = {"version", "name", "hypothesis", "env_file", "monitor", "load", "require"}


@dataclass(frozen=True, slots=True)
class System:
    """A system under test: its validated experiment file, with environment variables expanded."""

    file: Path
    tables: Experiment
    secrets: tuple[str, ...] = field(default=(), repr=False, compare=False)  # values of variables to hide in messages
    has_other_url: bool = field(default=False, compare=False)  # `--url` replaced the file's address
    written: WrittenFile = field(default_factory=WrittenFile, repr=False, compare=False)
    _sessions: list[Session] = field(default_factory=list, init=False, repr=False, compare=False)

    @property
    def session(self) -> Session:
        """The login that this system's requests and witnesses share. It is opened on first use."""
        from experimento.system.request.session import Session  # noqa: PLC0415 aiohttp takes a tenth of a second

        if not self._sessions:
            self._sessions.append(Session(self.tables.setup, self.folder, self.secrets))
        return self._sessions[0]

    @property
    def journals(self) -> tuple[Path, ...]:
        """The application's journal folders; none without `[app]`."""
        configured = self.tables.app.journals if self.tables.app else ()
        return tuple(
            dict.fromkeys(self.folder / path for path in ((configured,) if isinstance(configured, str) else configured))
        )

    @property
    def folder(self) -> Path:
        """The file's directory: the base of relative paths and the working directory of commands."""
        return self.file.resolve().parent

    @property
    def broker(self) -> BrokerAddress:
        """The application's broker with its settings; the URL is empty without `[app]`."""
        from comun.brokers.address import BrokerAddress, add_key_prefix  # noqa: PLC0415 kombu is slow to import

        if (app := self.tables.app) is None:
            return BrokerAddress("")
        return BrokerAddress(app.broker, add_key_prefix(app.transport_options, app.prefix), app.ssl).within(self.folder)

    @property
    def hops(self) -> list[str]:
        return [hop.title for hop in self.tables.hop]

    @property
    def parts(self) -> list[DeclaredTask]:
        """The tasks that each request is expected to run."""
        return [DeclaredTask(hop.task, hop.times, hop.optional) for hop in self.tables.hop]

    @property
    def is_suite(self) -> bool:
        """Whether it is this suite's own call center."""
        return any(witness.ledger for witness in self.tables.witness)

    @property
    def has_load(self) -> bool:
        """Whether its file has a `[put]`."""
        return not isinstance(self.tables, UnloadedExperiment)

    @property
    def timeout(self) -> float:
        """The seconds for which a request outside a load waits for its answer."""
        return self.tables.load.timeout or REQUEST_TIMEOUT

    @property
    def has_default_deadline(self) -> bool:
        """Whether the file is the user's own, and sets no `[require] deadline`."""
        is_shipped = self.folder.is_relative_to(_PACKAGE)  # as for `faults run --stock`
        return not is_shipped and "deadline" not in self.tables.require.model_fields_set

    @property
    def checks_status_only(self) -> bool:
        """Whether nothing checks the content of another application's HTTP answers."""
        return bool(self.tables.put.url) and not (self.tables.request.checks_content or self.is_suite)

    @property
    def shown_url(self) -> str | None:
        """The request URL without the parts that may hold secrets: login, query, fragment and odd segments."""
        url = self.tables.put.url
        if not url:
            return None
        parts = urlsplit(url)
        return parts._replace(
            netloc=parts.netloc.rpartition("@")[2], path=self._masked_path, query="", fragment=""
        ).geturl()

    @property
    def _masked_path(self) -> str:
        return mask_path(mask(urlsplit(self.tables.put.url).path, self.secrets))

    def register_values(self) -> None:
        """Keep the values of its requests out of the answers that this process quotes in a run."""
        register_sent_values(list_sent_values(self.tables, self.folder))

    def with_headers(self, headers: Mapping[str, str]) -> System:
        """Return a copy whose request has more headers. It shares this system's login."""
        put = self.tables.put.model_copy(update={"headers": {**self.tables.put.headers, **headers}})
        copy = replace(self, tables=self.tables.model_copy(update={"put": put}))
        copy._sessions.append(self.session)
        return copy

    def at(self, url: str) -> System:
        """Return a copy of the system with another request URL."""
        put = self.tables.put.model_copy(update={"url": url})
        return replace(self, tables=self.tables.model_copy(update={"put": put}), has_other_url=True)

    def list_options(self) -> list[str]:
        """Return the options of `load` that select this file and address, without secrets."""
        options = ["--experiment", str(self.file)]
        if self.has_other_url and self.shown_url:
            options += ["--url", self.shown_url]
        return options

    def describe_hypothesis(self) -> dict[str, str]:
        """Return the `run.json` field with the author's hypothesis, if the file has one."""
        hypothesis = self.tables.hypothesis.strip()
        return {"hypothesis": mask(hypothesis, self.secrets)} if hypothesis else {}

    def describe_measures(self) -> dict[str, dict[str, str]]:
        """Return the `run.json` field with the unit of each measure, if the file has any."""
        return {"measures": self.tables.measure_units} if self.tables.measure else {}

    def list_entries(self, var_dir: Path | None = None) -> list[FileEntry]:
        """Return the file's keys as a run stores them, without secrets. `var_dir` has the key for digests."""
        sent_values = list_sent_values(self.tables, self.folder)
        return record_file(
            self.written, self.tables, self.secrets, var_dir, sent_values=sent_values, has_other_url=self.has_other_url
        )

    @property
    def asked(self) -> str:
        """A short label for the request, without secrets: method and path, task name or program."""
        put = self.tables.put
        return (
            f"{put.method} {self._masked_path or '/'}" if put.url else put.task or shell.get_program_name(put.command)
        )

    def defaults(self) -> dict[str, Any]:
        """Return the file's values as defaults for command-line options, by parameter name."""
        require = self.tables.require
        load = self.tables.load.model_dump(exclude_none=True)
        # If the file lists no requirements, the default ones apply where they can be judged.
        declared = require.that if "that" in require.model_fields_set else ()
        shares = [text.partition(">=")[2].strip() for text in declared if text.replace(" ", "").startswith("service>=")]
        if replay := load.get("replay"):
            # Resolve against the file's directory, unless the path exists only in the working directory.
            beside_file = self.folder / replay
            load["replay"] = (
                replay if os.path.lexists(replay) and not os.path.lexists(beside_file) else str(beside_file)
            )
        from_require = {"texts": declared or None, "outage": require.outage, "target": next(iter(shares), None)}
        return {**load, **{name: value for name, value in from_require.items() if value is not None}}


def read_system(path: Path, variable: Callable[[str], str | None], *, needs_load: bool = True) -> System:
    """Load and validate an experiment file. `variable` looks up `${NAME}`. Raises ConfigurationError.

    Unless the caller `needs_load`, a file with a `[[fault]]` or a `[[measure]]` may lack `[put]`.
    """
    return parse_system(toml_reader.read(path), path, variable, needs_load=needs_load)


def parse_system(text: str, path: Path, variable: Callable[[str], str | None], *, needs_load: bool = True) -> System:
    """Validate the text of an experiment file that is, or will be, at `path`. Raises ConfigurationError."""
    file = _ExperimentFile(text, path, variable)
    formats.check_version(path, file.data.get("version"), 1)
    is_monitor_of_suite = "monitor" in file.data and file.data.keys() <= _KEYS_BESIDE_SUITE
    if is_monitor_of_suite:
        file.data = toml_reader.parse(toml_reader.read(SUITE_FILE), SUITE_FILE) | file.data
    file.data.setdefault("name", derive_system_name(path))
    if isinstance(app := file.data.get("app"), dict):
        app.setdefault("broker", DEFAULT_BROKER)  # before expansion, because the default contains a variable
    if isinstance(name := file.expand("env_file"), str) and name:
        env_path = path.resolve().parent / name
        file.stored = env_file.read(env_path)
        file.lacks_env_file = not env_path.exists()
    is_unloaded = "put" not in file.data and not file.data.keys().isdisjoint(("fault", "monitor", "measure"))
    tables = file.load(UnloadedExperiment if is_unloaded else Experiment)
    if is_unloaded and needs_load and tables.measure:
        raise file.make_error([((), _("falta [put]; sin esa tabla, sus [[measure]] se juzgan con «load»"))])
    if is_unloaded and needs_load:
        raise file.make_error([((), _("falta [put]; sin esa tabla, el archivo solo sirve para «faults» y «check»"))])
    file.check_body(("put", "body"), tables.put)
    for index, step in enumerate(tables.setup):
        file.check_body(("setup", index, "body"), step)
    if tables.put.vary:
        try:
            select_fields(list_fields(tables.put, path.resolve().parent), tables.put.vary)
        except ConfigurationError as exc:
            raise file.make_error([(("put", "vary"), str(exc))]) from exc
    if names_credential(tables.request.count_by):
        file.warn(("request", "count_by"), _("parece nombrar una credencial, así que sus valores se cuentan como ***"))
    variables = {name: value for _key_path, name, value in file.substitutions}
    written = WrittenFile(text, file.data, variables, path.resolve().parent)
    return System(path, tables, tuple(file.secrets), written=written)


class _ExperimentFile(TypedFile):
    private_keys = frozenset(
        ("url", "headers", "token", "cookies", "body", "form", "files", "args", "kwargs", "where", "text", "down", "up")
    ) | {"command", "inject", "undo", "confirm_url", "confirm_command", "database", "redis", "result_backend", "sql"}
    private_keys |= {"prepare"}
    stored: Mapping[str, str] = {}  # the variables of `env_file`
    lacks_env_file = False

    def check_body(self, key_path: KeyPath, request: HttpRequest) -> None:
        """Warn about a body that looks mistyped. It is never refused: `init --curl` writes what curl would send."""
        if isinstance(body := request.body, str):
            content_type = get_header(request.headers, "content-type")
            doubt = bodies.find_file_reference(body, content_type, _("un archivo se envía con body_file"))
            if doubt := doubt or bodies.find_typographic_quotes(body, content_type):
                self.warn(key_path, doubt.reason)

    def substitute(self, text: str, key_path: KeyPath, lookup: Lookup) -> str:
        keys = _drop_table_index(key_path)
        content_type = self._get_content_type(key_path) if keys in expansion.BODIES else ""
        return expansion.expand(text, keys, lookup, content_type)

    def get_variable(self, name: str, key_path: KeyPath) -> str | None:
        return super().get_variable(name, key_path) or self.stored.get(name)

    def describe_missing(self, name: str) -> str:
        file = self.data.get("env_file")
        if file and name in self.stored:
            return _("la variable {name} está vacía en {file}; dele un valor", name=name, file=clean(file))
        if file and self.lacks_env_file and not self.is_in_environment(name):
            return _("falta la variable {name}, en el entorno o en {file}, que no existe", name=name, file=clean(file))
        if file and not self.is_in_environment(name):
            return _("falta la variable {name}, en el entorno o en {file}", name=name, file=clean(file))
        return super().describe_missing(name)

    def is_private(self, key_path: KeyPath) -> bool:
        return key_path[0] != "process" and super().is_private(key_path)  # its variables name modules and queues

    def is_secret_variable(self, name: str) -> bool:
        return name in self.stored

    def is_shell_source(self, key_path: KeyPath) -> bool:
        return _drop_table_index(key_path) in expansion.SHELL_KEYS

    def is_in_environment(self, name: str) -> bool:
        return name in get_user_environment()

    def allows_null(self, key_path: KeyPath) -> bool:
        return _drop_table_index(key_path)[:2] in _DATA

    def _get_content_type(self, key_path: KeyPath) -> str:
        table = self.data[str(key_path[0])]
        headers = (table[int(key_path[1])] if isinstance(table, list) else table).get("headers")
        pairs = headers.items() if isinstance(headers, dict) else ()
        return next((str(value) for name, value in pairs if name.lower() == "content-type"), "")


def _drop_table_index(key_path: KeyPath) -> tuple[str, ...]:
    """Drop the index of a [[witness]] or [[process]] table, but keep indices inside a JSON body."""
    return tuple(str(key) for depth, key in enumerate(key_path) if depth != 1 or isinstance(key, str))
