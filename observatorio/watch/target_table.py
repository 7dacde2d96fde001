"""The schema of the targets file, and the `Target` that each of its tables describes."""

import hashlib
import json
import math
import re
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import suppress
from dataclasses import replace
from datetime import UTC, tzinfo
from pathlib import Path
from typing import Annotated, Any, Self
from urllib.parse import urlsplit

from pydantic import ConfigDict, Field, ValidationInfo, model_validator

from comun import formats, secrets
from comun.config import addresses, parsers, receptor_model
from comun.config.receptor_model import QUEUE, WEB, Component, Model
from comun.config.schedules import Cron, Window, find_cron_doubt, parse_cron
from comun.config.settings import get_user_environment
from comun.config.targets import CeleryQueue, Conditions, Job, JsonValue, Target, Targets, compose_name
from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.ids import target_key
from comun.inputs import bodies, quantities, variables
from comun.inputs.doubts import Doubt
from comun.inputs.moments import Moment, find_local_time_doubt, find_zone_doubt, parse_moment, parse_zone
from comun.inputs.toml_reader import KeyPath
from comun.inputs.typed_file import BadKeyError, Table, TypedFile, parsed_by
from comun.text import clean
from observatorio.watch.target_values import (
    DAY,
    flatten_json,
    make_table_parser,
    make_time_parser,
    parse_broker,
    parse_count,
    parse_headers,
    parse_length,
    parse_method,
    parse_name,
    parse_pattern,
    parse_probe,
    parse_statuses,
    parse_text,
    parse_texts,
    parse_tls,
    parse_validity,
)

VERSION = 1
MAX_TARGETS = 10_000
QUEUE_TIMEOUT = 6.0  # default seconds for a check of a queue
INTERVAL = 10.0  # default seconds between checks
LONGEST_TIMEOUT = 20.0  # seconds; below the default CHECK_DEADLINE

_ACCEPTED = "accepted"  # the validation context of a supervisor's copy
_COMMON = ("name", "interval", "failures", "successes", "objective")
_OF_PROBES = ("url", "timeout", "max_latency")
_OF_HTTP = (
    *("method", "body", "headers", "external_redirects"),
    *("status", "body_contains", "body_matches", "json", "read_whole"),
)
_OF_HTTPS = ("certificate_valid_for",)
_OF_JOBS = ("heartbeat", "cron", "timezone", "grace", "token")
_OF_QUEUES = ("broker", "queue", "max_wait", "probe", "prefix", "transport_options", "ssl")
KEYS = (*_COMMON, *_OF_QUEUES, *_OF_PROBES, *_OF_HTTP, *_OF_HTTPS, *_OF_JOBS)
# The names that other monitors give to these keys.
_SYNONYMS = {
    **dict.fromkeys(("period", "kind", "type"), "heartbeat"),
    **dict.fromkeys(("expect", "code"), "status"),
    **dict.fromkeys(("contains", "keyword"), "body_contains"),
    **dict.fromkeys(("data", "payload"), "body"),
    **dict.fromkeys(("pattern", "regex"), "body_matches"),
    **dict.fromkeys(("address", "host", "endpoint"), "url"),
    **dict.fromkeys(("every", "frequency"), "interval"),
    **dict.fromkeys(("follow_redirects", "redirects"), "external_redirects"),
    **dict.fromkeys(("tz", "zone", "time_zone"), "timezone"),
    "schedule": "cron",
    **dict.fromkeys(("broker_url", "celery"), "broker"),
    "queues": "queue",
    "global_keyprefix": "prefix",
    "retries": "failures",
    "where": "json",
}
_ESCAPES: Mapping[str | int, variables.Escape] = {
    **dict.fromkeys(("url", "broker"), variables.escape_for_url),
    "body_matches": lambda value, _before, _after: re.escape(value),
}


class _CheckedTable(Table):
    """A table whose valid values may still be mistakes."""

    model_config = ConfigDict(use_attribute_docstrings=False)  # which would read this file in every process

    def find_doubts(self) -> Iterator[tuple[str, Doubt | None]]:
        """Yield each key that was examined, with its doubt if it has one."""
        raise NotImplementedError

    @model_validator(mode="after")
    def _is_unambiguous(self, info: ValidationInfo) -> Self:
        for key, doubt in self.find_doubts() if info.context != _ACCEPTED else ():
            if doubt and doubt.refuses:
                raise BadKeyError(key, doubt.reason)
        return self


class TargetTable(_CheckedTable):
    """One `[[target]]`. A key that is None has a default that depends on the kind of target."""

    name: Annotated[str, parsed_by(parse_name)]
    interval: Annotated[float | None, parsed_by(make_time_parser(0.1, DAY))] = None
    failures: Annotated[int | None, parsed_by(parse_count)] = None
    successes: Annotated[int | None, parsed_by(parse_count)] = None
    objective: Annotated[float | None, parsed_by(parsers.share)] = None
    url: Annotated[Model | Component | None, parsed_by(parse_probe)] = None
    timeout: Annotated[float | None, parsed_by(make_time_parser(receptor_model.TIMEOUTS[0], LONGEST_TIMEOUT))] = None
    max_latency: Annotated[float | None, parsed_by(make_time_parser(0.001, LONGEST_TIMEOUT))] = None
    method: Annotated[str, parsed_by(parse_method)] = "GET"
    body: Annotated[str, parsed_by(parse_text)] = ""
    headers: Annotated[tuple[tuple[str, str], ...], parsed_by(parse_headers)] = ()
    status: Annotated[frozenset[int], parsed_by(parse_statuses)] = frozenset()
    body_contains: Annotated[tuple[str, ...], parsed_by(parse_texts)] = ()
    body_matches: Annotated[re.Pattern[str] | None, parsed_by(parse_pattern)] = None
    json_values: Annotated[
        tuple[tuple[tuple[str, ...], JsonValue], ...], parsed_by(lambda value: tuple(flatten_json(value, ())))
    ] = Field((), alias="json")
    external_redirects: Annotated[bool, parsed_by(quantities.boolean)] = False
    read_whole: Annotated[bool, parsed_by(quantities.boolean)] = False
    certificate_valid_for: Annotated[float | None, parsed_by(parse_validity)] = None
    broker: Annotated[str, parsed_by(parse_broker)] = ""
    queue: Annotated[str, parsed_by(parse_text)] = "celery"
    max_wait: Annotated[float, parsed_by(make_time_parser(1, 7 * DAY))] = 600.0
    probe: Annotated[bool | None, parsed_by(quantities.boolean)] = None
    prefix: Annotated[str, parsed_by(parse_text)] = ""
    transport_options: Annotated[dict[str, Any] | None, parsed_by(make_table_parser('{ sep = ":" }'))] = None
    ssl: Annotated[dict[str, Any] | bool, parsed_by(parse_tls)] = False
    heartbeat: Annotated[float | None, parsed_by(make_time_parser(0.1, 366 * DAY))] = None
    cron: Annotated[str, parsed_by(parse_cron)] = ""
    timezone: Annotated[tzinfo, parsed_by(parse_zone)] = Field(default_factory=lambda: UTC)
    grace: Annotated[float | None, parsed_by(make_time_parser(0, 366 * DAY))] = None
    token: Annotated[str, parsed_by(lambda value: parsers.token(parse_text(value)))] = ""

    @model_validator(mode="after")
    def _has_keys_of_its_kind(self) -> Self:
        allowed: tuple[str, ...]
        if self.heartbeat and self.cron:
            raise BadKeyError("cron", _("no puede ir junto con {other}", other="heartbeat"))
        if self.heartbeat and "timezone" in self.model_fields_set:
            raise BadKeyError("timezone", _("solo puede ir junto con {other}", other="cron"))
        if self.heartbeat or self.cron:
            kind = "heartbeat"
            allowed = _OF_JOBS
        elif self.broker:
            kind = QUEUE
            allowed = (*_OF_QUEUES, "timeout")
        elif "queue" in self.model_fields_set and not self.url:
            raise BadKeyError("queue", _("solo puede ir junto con {other}", other="broker"))
        elif self.url:
            kind = self.url.kind
            allowed = (*_OF_PROBES, *(_OF_HTTP if kind in WEB else ()), *(_OF_HTTPS if kind == "https" else ()))
        else:
            raise BadKeyError("url", _("falta; un destino que llama al monitor lleva heartbeat en su lugar"))
        for name, field in type(self).model_fields.items():
            if name in self.model_fields_set and (key := field.alias or name) not in (*_COMMON, *allowed):
                raise BadKeyError(key, _("un destino de tipo {kind} no admite esta clave", kind=kind))
        return self

    @model_validator(mode="after")
    def _has_method_for_its_bodies(self) -> Self:
        if self.body and "method" not in self.model_fields_set:
            raise BadKeyError("body", _("se envía, y necesita method; la respuesta se comprueba con body_contains"))
        if self.method == "HEAD" and (self.body_contains or self.body_matches or self.json_values):
            raise BadKeyError("method", _("la respuesta a HEAD no tiene un cuerpo que comprobar"))
        return self

    def find_doubts(self) -> Iterator[tuple[str, Doubt | None]]:
        if self.cron:
            yield "cron", find_cron_doubt(self.cron)
            yield "timezone", find_zone_doubt(self.timezone)
        if self.body:
            yield "body", _find_body_doubt(self.body, _find_content_type(self.headers))
        if self.body_matches and "\b" in self.body_matches.pattern:
            yield "body_matches", Doubt(_("entre comillas dobles, \\b es un retroceso; use comillas simples"))
        yield "broker", addresses.find_cut_login(self.broker)
        yield "url", addresses.find_cut_login(self.url.text) if self.url else None
        if isinstance(self.url, Component) and not (self.status or self.timeout):
            yield "url", _find_ignored_timeout(self.url)
        if isinstance(self.url, Component) and not self.status and receptor_model.has_unusable_status(self.url):
            reason = _(
                "expect= no es un único código de HTTP y no se usa, así que se espera 200; use la clave status, como "
                'status = "2xx" o status = [200, 204]'
            )
            yield "url", Doubt(reason)

    def build_target(self, default_timeout: float, values: list[str]) -> Target:
        """Return the target. `values` are those of the variables that may hold its secrets."""
        if self.url:
            target = self._build_probed(self.url, default_timeout)
        else:
            target = self._build_queue() if self.broker else self._build_job()
        headers = target.headers
        if self.body and not _find_content_type(headers):
            headers = (*headers, ("Content-Type", _guess_content_type(self.body)))
        return replace(
            target,
            interval=self.interval or target.interval,
            failures=self.failures or target.failures,
            successes=self.successes or target.successes,
            objective=self.objective,
            external_redirects=self.external_redirects,
            secrets=_list_secrets(target, values),
            method=self.method,
            body=self.body.encode(errors="surrogateescape") or None,
            headers=headers,
        )

    def _build_job(self) -> Target:
        cron = Cron(self.cron, self.timezone) if self.cron else None
        period = cron.measure_period() if cron else self.heartbeat or 0.0
        job = Job(period, max(1.0, period / 10) if self.grace is None else self.grace, self.token, cron)
        # The grace period already absorbs a late call, so one failed check opens an incident.
        return Target(self.name, job, interval=min(INTERVAL, max(1.0, period / 4)), failures=1, successes=1)

    def _build_queue(self) -> Target:
        options = (self.transport_options or {}) | ({"global_keyprefix": self.prefix} if self.prefix else {})
        queue = CeleryQueue(
            self.broker,
            QUEUE,
            self.broker,
            name=self.queue,
            max_wait=self.max_wait,
            options=options,
            tls=self.ssl,
            probe=self.probe,
        )
        return Target(self.name, queue, INTERVAL, self.timeout or QUEUE_TIMEOUT)

    def _build_probed(self, probe: Model | Component, timeout: float) -> Target:
        statuses = self.status
        if isinstance(probe, Component):
            probe = probe if statuses else receptor_model.withhold_probe_options(probe)
            timeout = probe.timeout or timeout
            statuses = statuses or frozenset([probe.expect] if probe.kind in WEB else [])
        conditions = Conditions(
            statuses,
            self.body_contains,
            self.body_matches,
            self.json_values,
            self.max_latency,
            self.certificate_valid_for,
            self.read_whole,
        )
        return Target(self.name, probe, INTERVAL, self.timeout or timeout, self.headers, conditions)


class MaintenanceTable(_CheckedTable):
    """One `[[maintenance]]`."""

    targets: Annotated[tuple[str, ...], parsed_by(lambda value: tuple(map(compose_name, parse_texts(value))))] = ()
    cron: Annotated[str, parsed_by(parse_cron)] = ""
    start: Annotated[Moment | None, parsed_by(parse_moment)] = None
    end: Annotated[Moment | None, parsed_by(parse_moment)] = None
    duration: Annotated[float, parsed_by(parse_length)] = 0.0
    timezone: Annotated[tzinfo, parsed_by(parse_zone)] = Field(default_factory=lambda: UTC)

    @model_validator(mode="after")
    def _has_start_and_end(self) -> Self:
        self._one_of("cron", "start")
        self._one_of("duration", "end")
        if self.cron and self.end:
            raise BadKeyError("end", _("solo puede ir junto con {other}", other="start"))
        if self.cron and self.duration >= Cron(self.cron).measure_period():
            raise BadKeyError("duration", _("debe ser menor que el tiempo entre dos ventanas"))
        if self.build_window().duration <= 0:
            raise BadKeyError("end", _("debe ser posterior a start"))
        return self

    def find_doubts(self) -> Iterator[tuple[str, Doubt | None]]:
        yield "cron", find_cron_doubt(self.cron, is_window=True)
        yield "timezone", find_zone_doubt(self.timezone)
        for key, moment in (("start", self.start), ("end", self.end)):
            if moment:
                yield key, moment.doubt if moment.range_length is None else self._find_range_doubt(moment)
            if moment and "timezone" in self.model_fields_set:
                yield key, find_local_time_doubt(moment.time, self.timezone)
        if self.end and not self.end.has_hour:
            yield "end", Doubt(_("sin hora, la ventana termina al empezar ese día; para incluirlo, añada 24:00"))

    def _find_range_doubt(self, moment: Moment) -> Doubt | None:
        """Decide from the other keys whether `02:00-04:00` is a time with its offset, or a range."""
        other = self.end if moment is self.start else self.start
        offsets = [other.time.utcoffset()] if other else []
        offsets += [moment.time.astimezone(self.timezone).utcoffset()] if "timezone" in self.model_fields_set else []
        if moment.doubt is None or moment.time.utcoffset() in offsets:
            return None
        return moment.doubt._replace(refuses=not self.end and self.duration in (0, moment.range_length))

    def build_window(self) -> Window:
        keys = frozenset(map(target_key, self.targets))
        if self.start is None:
            return Window(Cron(self.cron, self.timezone), self.duration, keys)
        start = self._to_seconds(self.start)
        return Window(start, self._to_seconds(self.end) - start if self.end else self.duration, keys)

    def _to_seconds(self, moment: Moment) -> float:
        return moment.time.replace(tzinfo=moment.time.tzinfo or self.timezone).timestamp()


class _Document(Table):
    version: Any = VERSION
    target: list[TargetTable]
    maintenance: list[MaintenanceTable] = Field(default_factory=list)

    @model_validator(mode="before")
    @classmethod
    def _has_tables(cls, document: dict[str, Any]) -> dict[str, Any]:
        for key in document:
            if key in KEYS:
                raise BadKeyError(key, _("debe ir debajo de una línea [[target]]"))
        if str(document.get("version", VERSION)) != str(VERSION):
            raise BadKeyError("version", _("debe ser {allowed}", allowed=VERSION))
        if not isinstance(document.get("maintenance", []), list):
            raise BadKeyError("maintenance", _("cada ventana empieza con [[maintenance]], entre corchetes dobles"))
        tables = document.get("target", [])
        if not isinstance(tables, list) or not all(isinstance(table, dict) for table in tables):
            raise BadKeyError("target", _("cada destino empieza con [[target]], entre corchetes dobles"))
        if not 1 <= len(tables) <= MAX_TARGETS and document.keys() <= cls.model_fields.keys():
            raise BadKeyError("target", _("el archivo debe tener de 1 a {most} tablas [[target]]", most=MAX_TARGETS))
        return {**document, "target": tables}


class TargetsFile(TypedFile):
    """The text of a targets file."""

    private_keys = frozenset(
        ("url", "broker", "transport_options", "body", "headers", "token", "body_contains", "body_matches", "json")
    )
    synonyms = _SYNONYMS

    def load_targets(self, timeout: float, deadline: float, *, is_accepted: bool = False, now: float = 0.0) -> Targets:
        """Return the targets. `timeout` is the default of each, and a given one must be below `deadline`.

        `is_accepted` is for a supervisor's copy, which an earlier release may have written: an ambiguous value keeps
        the reading that it was accepted with. A window that ended before `now`, in epoch seconds, gets a warning.
        Raises ConfigurationError, with a line per error.
        """
        formats.check_version(self.path, self.data.get("version"), VERSION)
        document = self.load(_Document, _ACCEPTED if is_accepted else None)
        tables = document.target
        values: list[list[str]] = [[] for _table in tables]
        for key_path, _variable, value in self.substitutions:
            if self.is_private(key_path):
                values[int(key_path[1])].append(value)
        by_key: dict[str, Target] = {}
        errors: list[tuple[KeyPath, str]] = []
        for index, table in enumerate(tables):
            target = table.build_target(timeout, values[index])
            same_key = by_key.setdefault(target.key, target)
            conflicts = _find_conflicts(target, same_key, deadline if table.timeout else None)
            errors += [(("target", index, key), reason) for key, reason in conflicts]
        names = {table.name for table in tables}
        errors += [
            (("maintenance", index, "targets"), _("no hay ningún destino llamado «{name}»", name=clean(name, 64)))
            for index, window in enumerate(document.maintenance)
            for name in window.targets
            if name not in names
        ]
        if errors:
            raise self.make_error(errors)
        windows = [table.build_window() for table in document.maintenance]
        if not is_accepted:
            self._warn_of_doubts("target", tables)
            self._warn_of_doubts("maintenance", document.maintenance)
            for index, window in enumerate(windows):
                if now and not isinstance(window.start, Cron) and window.start + window.duration <= now:
                    self.warn(("maintenance", index, "start"), _("la ventana ya terminó, así que no silenciará nada"))
        return Targets(by_key.values(), windows, self._hash_data())

    def require_variables_only_of(self, names: Collection[str]) -> None:
        """Replace each other target whose variables cannot be read with a stand-in, so that errors keep their lines."""
        tables = self.data.get("target")
        for index, table in enumerate(tables) if isinstance(tables, list) else ():
            if not isinstance(table, dict) or self._try_expanding(table, ("target", index)) is not None:
                continue
            name = self._try_expanding(table.get("name"), ("target", index, "name")) or f"target-{index}"
            if compose_name(str(name)) not in names:
                self.data["target"][index] = {"name": name, "heartbeat": "1d"}
        self.substitutions.clear()

    def _try_expanding(self, value: object, key_path: KeyPath) -> object:
        errors: list[tuple[KeyPath, str]] = []
        try:
            expanded = self._expand_tree(value, key_path, errors)
        except ConfigurationError:  # a secret's file that only another user can read
            return None
        return None if errors else expanded

    def _warn_of_doubts(self, kind: str, tables: Sequence[_CheckedTable]) -> None:
        for index, table in enumerate(tables):
            for key, doubt in table.find_doubts():
                if doubt:
                    self.warn((kind, index, key), doubt.reason)

    def _hash_data(self) -> str:
        """Return a short hash that depends on neither comments, layout nor the values of variables."""
        return hashlib.blake2b(json.dumps(self.data, default=str, sort_keys=True).encode(), digest_size=3).hexdigest()

    def label_key(self, key_path: KeyPath) -> str:
        if [type(key) for key in key_path[:3]] != [str, int, str] or key_path[0] != "target":
            return super().label_key(key_path)
        name = self.data["target"][key_path[1]].get("name")
        label = _("destino «{name}»: ", name=clean(name, 64)) if isinstance(name, str) and name else ""
        return label + super().label_key(key_path[2:])

    def substitute(self, text: str, key_path: KeyPath, lookup: variables.Lookup) -> str:
        if key_path[::2] == ("target", "body") and len(key_path) == 3:
            headers: tuple[tuple[str, str], ...] = ()
            with suppress(ValueError):  # reported with its own key
                headers = parse_headers(self.data["target"][key_path[1]].get("headers", {}))
            content_type = _find_content_type(headers) or _guess_content_type(text)
            return variables.substitute(text, lookup, variables.choose_body_escape(text, content_type.lower()))
        return variables.substitute(text, lookup, _ESCAPES.get(key_path[-1]) if len(key_path) == 3 else None)

    def is_in_environment(self, name: str) -> bool:
        return name in get_user_environment()

    def allows_null(self, key_path: KeyPath) -> bool:
        return not {"body", "body_contains", "body_matches", "json"}.isdisjoint(key_path)


def build(table: Mapping[str, Any], variable: Callable[[str], str | None], timeout: float) -> Target:
    """Return the target of one table. `variable` looks up `${NAME}`; `timeout` is the default."""
    file = TargetsFile("", Path(), variable)
    file.data = {"target": [dict(table)]}
    return next(iter(file.load_targets(timeout, math.inf)))


def _find_content_type(headers: tuple[tuple[str, str], ...]) -> str:
    return next((value for name, value in headers if name.lower() == "content-type"), "")


def _guess_content_type(body: str) -> str:
    """Return the type of JSON if the body looks like JSON, or else that of a form, as curl does."""
    return "application/json" if variables.is_json_text(body) else "application/x-www-form-urlencoded"


def _find_body_doubt(body: str, content_type: str) -> Doubt | None:
    remedy = _("pegue el contenido del archivo entre ''' y ''', o declare Content-Type: text/plain si es ese texto")
    return (
        bodies.find_file_reference(body, content_type, remedy)
        or bodies.find_typographic_quotes(body, content_type)
        or bodies.find_type_mismatch(body, content_type)
    )


def _find_ignored_timeout(probe: Component) -> Doubt | None:
    """Recognise a `timeout=` that is neither sent to the service nor valid for the probe."""
    is_ignored = probe.timeout is None and "timeout" in dict(receptor_model.read_probe_options(probe))
    if not is_ignored or receptor_model.withhold_probe_options(probe) is probe:
        return None
    low, high = receptor_model.TIMEOUTS
    reason = _(
        "timeout= no se usa, porque no está entre {low:g}s y {high:g}s; use la clave timeout", low=low, high=high
    )
    return Doubt(reason)


def _find_conflicts(target: Target, same_key: Target, deadline: float | None) -> Iterator[tuple[str, str]]:
    """Yield each key whose value conflicts with another key, target or setting, and the reason."""
    if same_key is not target and same_key.name == target.name:
        yield "name", _("otro destino ya tiene este nombre")
    elif same_key is not target:
        reason = _("daría a sus consultas los mismos ids que «{name}»; cambie uno de los nombres", name=same_key.name)
        yield "name", reason
    if deadline is not None and target.timeout >= deadline:
        yield "timeout", _("debe ser menor que CHECK_DEADLINE ({deadline:g} s)", deadline=deadline)
    if (target.conditions.max_latency or 0) > target.timeout:
        yield "max_latency", _("no puede superar timeout ({timeout:g} s)", timeout=target.timeout)


def _list_secrets(target: Target, values: list[str]) -> tuple[str, ...]:
    """Return what the target's own texts must not show: variables' values outside the host, headers and the query."""
    texts = {*values, *(text for _name, value in target.headers for text in (value, value.rpartition(" ")[2]))}
    if isinstance(target.probe, Component) and target.kind != "python":
        parts = urlsplit(target.probe.target)
        origin = f"{parts.scheme}://{parts.netloc.rpartition('@')[2]}"
        # Of a variable that holds the start of the address, or all of it, only the path may be a secret.
        starts = {text for text in texts if target.probe.text.startswith(text)}
        texts = {text for text in texts - starts if text not in origin}
        if target.kind != QUEUE:
            texts |= {urlsplit(text).path.strip("/") for text in starts if "://" in text and addresses.can_split(text)}
        texts |= {parts.query, *secrets.list_url_secrets(target.probe.target)}
        texts |= {*addresses.list_cut_passwords(target.probe.target)}
    return tuple(sorted(text for text in texts if len(text) >= secrets.SHORTEST))
