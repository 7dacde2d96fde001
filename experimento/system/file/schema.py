"""The schema of an experiment file, with one model per TOML table.

It is published as docs/schemas/experiment-1.json, including the class and field docstrings.
"""

# ruff: noqa: RUF012 - pydantic copies the defaults

import re
import unicodedata
from collections import Counter
from collections.abc import Iterator, Sequence
from pathlib import Path
from typing import Annotated, Any, Literal, get_args

from pydantic import AfterValidator, ConfigDict, Field, field_validator, model_validator

from comun import run_names
from comun.errors import ConfigurationError
from comun.i18n.language import N_, _
from comun.inputs.typed_file import Scalar, Table
from comun.messages import DEADLINE
from experimento.runs.latency import END_TO_END, GET, HOPS
from experimento.runs.records import NAME, NAME_RULE
from experimento.stats import outage, requirements
from experimento.system.file.accept_table import Accept, spell_effects
from experimento.system.file.fault_tables import CommandFault, Monitor, Process
from experimento.system.file.http_tables import PLACEHOLDER, HttpRequest, Setup
from experimento.system.file.measure_table import Measure
from experimento.system.file.values import (
    Address,
    Boolean,
    Command,
    Count,
    Expression,
    Folders,
    Outage,
    Pointer,
    PositiveTime,
    Rate,
    Store,
    Time,
    Times,
    TransportOptions,
    Where,
    Window,
    any_case,
)

MARK = "{id}"  # placeholder for the request id in requests and witness queries
PREPARED = "prepared"  # the name of the placeholder for what `[put] prepare` prints
DEFAULT_BROKER = "${BROKER_URL:-redis://127.0.0.1:6379/0}"
NEEDS_REQUESTS = N_("{requirement} habla de peticiones, y el archivo no tiene [put] con que hacerlas")
WITNESS_KINDS = ("command", "file", "sql", "redis", "url", "ledger", "result_backend")
_ONLY_FOR = {  # key of a witness → the kinds that use it
    **dict.fromkeys(("headers", "token", "cookies", "insecure"), ("url",)),
    **dict.fromkeys(("transport_options", "ssl"), ("redis", "result_backend")),
    "table": ("result_backend",),
}
_NO_LETTER = re.compile(r"[^a-z]+")  # characters that a hop name in a requirement cannot contain


_Arrivals = Literal["constant", "poisson"]
_Connections = Literal["keep", "replace"]


Effects = Annotated[tuple[str, ...], AfterValidator(spell_effects)]
Treatment = Literal["payment", "bookkeeping", "work"]


def _spell_treatments(treatments: dict[str, Treatment]) -> dict[str, Treatment]:
    return {spell_effects((effect,))[0]: treatment for effect, treatment in treatments.items()}


class Application(Table):
    """A Celery application that writes celery_accounting journals. Without it, witnesses are the only evidence."""

    broker: str = DEFAULT_BROKER
    """The application's `broker_url`: any Redis or AMQP URL that kombu accepts."""
    transport_options: TransportOptions = {}
    """The application's `broker_transport_options`, such as `master_name`, `sep` and `priority_steps`."""
    ssl: bool | dict[str, Scalar] = False
    """The application's `broker_use_ssl`, with names such as `"CERT_REQUIRED"` for Python's constants."""
    prefix: str = ""
    """The application's Redis key prefix (`global_keyprefix`)."""
    journals: Folders = "celery-accounting"
    """Directory of the application's journals, or a list of directories."""
    ignore: tuple[str, ...] = ()
    """Tasks that belong to no request, such as Celery beat tasks."""
    ignore_effects: Effects = ()
    """Effects that the proof does not compare, each as a kind and a target (`sql audit`), or a whole kind."""
    errors: bool = True
    """Whether `diagnose --prove` also makes each effect fail, as `--errors` does."""
    overlaps: bool = False
    """Whether `diagnose --prove` also runs each task twice at once, as `--overlaps` does."""
    lost_work: Annotated[Literal["high", "note"], any_case("high", "note")] = "high"
    """With `note`, it is no finding if one failed mail, call or child process loses a task's work."""
    long_tasks: tuple[str, ...] = ()
    """Tasks that take a second or more in production. The proof rates them as long, whatever it measures."""
    brief_tasks: tuple[str, ...] = ()
    """Tasks that the proof rates as brief, whatever it measures."""
    treat_as: Annotated[dict[str, Treatment], AfterValidator(_spell_treatments)] = {}
    """Overrules a guess from an effect's name with `payment`, `bookkeeping` or `work`; from a column's, with `work`."""
    longest: Time = 600.0
    """Maximum duration of a task."""
    consumer_timeout: Time = 1800.0
    """RabbitMQ's `consumer_timeout`, which AMQP does not reveal."""

    @model_validator(mode="after")
    def _has_one_duration_per_task(self) -> Application:
        if both := set(self.long_tasks) & set(self.brief_tasks):
            raise ValueError(_("«{task}» está en «long_tasks» y en «brief_tasks»", task=min(both)))
        return self

    @model_validator(mode="after")
    def _has_one_prefix(self) -> Application:
        if self.prefix and self.transport_options.get("global_keyprefix", self.prefix) != self.prefix:
            raise ValueError(_("«prefix» y «transport_options.global_keyprefix» no coinciden"))
        return self


class Put(HttpRequest):
    """How to send a request: exactly one of `url`, `task` and `command`. `{id}` is replaced by the request id."""

    task: str = ""
    """Name of a Celery task to publish to the `[app]` broker."""
    args: list[Any] = []
    kwargs: dict[str, Any] = {}
    queue: str = "celery"
    in_worker: Boolean = False
    """Whether a worker publishes `task` with its `apply_async`. Omitted arguments then come from `beat_schedule`."""
    every: Time = 0.0
    """Interval of a periodic task. The proof then takes the next tick for its retry."""
    prepare: Command = ""
    """Shell command that creates the work of each request. The last line that it prints replaces `{prepared}`."""
    command: Command = ""
    """Shell command that makes one request."""
    vary: tuple[str, ...] = ()
    """Fields that get a new value of the same shape in each HTTP request, such as `email` or `user.name`."""
    read_whole: Boolean = False
    """Whether a response that looks like a live stream, such as a video without a length, is read to its end too."""

    @model_validator(mode="after")
    def _is_one(self) -> Put:
        self._one_of("url", "task", "command")
        for key in ("vary", "read_whole"):
            if getattr(self, key) and not self.url:
                raise ValueError(_("«{one}» necesita «{other}»", one=key, other="url"))
        if self.in_worker and not self.task:
            raise ValueError(_("«{one}» necesita «{other}»", one="in_worker", other="task"))
        return self

    @property
    def needs_work(self) -> bool:
        """Whether a proof is inconclusive if the request's tasks have no effect."""
        return bool(self.in_worker or self.every or self.prepare)

    @property
    def known_queues(self) -> list[str]:
        """The queue of `task`, unless the application's routes choose it."""
        is_routed = self.in_worker and "queue" not in self.model_fields_set
        return [self.queue] if self.task and not is_routed else []

    @property
    def sends_id(self) -> bool:
        """Whether requests carry a client-generated id. A task always does."""
        return bool(self.task) or MARK in self.model_dump_json()


class Id(Table):
    """Where to find the request id in the response: `json`, `header` or `text`. Without one there, use `task`."""

    pointer: Pointer = Field("", alias="json")
    """JSON pointer (RFC 6901), such as `/order/id`."""
    header: str = ""
    text: Expression = ""
    """Regular expression whose first group is the id. It searches the body, or the value of `json` or `header`."""
    task: str = ""
    """Name of the request's first task. The id is that of a publication that the journals record during the request."""
    within: PositiveTime | None = None
    """For `task`: how long after the response it may be published, as by an outbox's relay. Default: 2 s."""
    like: Expression = ""
    """Regular expression that the whole id must match."""

    @model_validator(mode="after")
    def _is_one(self) -> Id:
        if bool(self.pointer) + bool(self.header) + bool(self.task) > 1 or bool(self.task) == bool(
            self.pointer or self.header or self.text
        ):
            raise ValueError(_("hace falta una de estas claves, y solo una: {names}", names="json, header, text, task"))
        if self.within and not self.task:
            raise ValueError(_("«{one}» necesita «{other}»", one="within", other="task"))
        return self


class Names(Table):
    """Maps the id in the response to the id that journals and witnesses use, if they differ."""

    sql: str
    """Query that returns two columns: the id in the response and the id that journals and witnesses use."""
    database: str
    """SQLAlchemy database URL."""


class Request(Table):
    """How to recognise an accepted request and find its id."""

    status: tuple[Count, ...] = ()
    """Status or exit codes that mean accepted. Default: 200, 201, 202 and 204, or 0 for a command."""
    where: Where = {}
    """Values that the JSON response must contain, by JSON pointer. `[]` means absent, null or empty.

    Without `where` and `text`, a response that reports an error is doubted. `where = {}` accepts any body.
    """
    text: Expression = ""
    """Regular expression that the response body must contain."""
    redirect: Expression = ""
    """Regular expression that the Location header must contain. A redirect to a login page then means accepted."""
    id: Id | None = None
    """If omitted, the load generator creates the id and `[put]` must send it."""
    known_as: Names | None = None
    count_by: Pointer = ""
    """JSON pointer, such as `/replica`. Reports count the responses by the value that they have there."""

    @field_validator("count_by")
    @classmethod
    def _has_valid_escapes(cls, pointer: str) -> str:
        if re.search("~(?![01])", pointer):
            raise ValueError(_("en un puntero, «~» se escribe ~0, y una «/» dentro de un nombre, ~1"))
        return pointer

    @property
    def checks_content(self) -> bool:
        """Whether a response with the right status can still be wrong."""
        return bool(self.where or self.text or self.redirect)


class Hop(Table):
    """A task that each request must run. List the hops in execution order."""

    task: str
    name: str = ""
    """Name in requirements (`NAME_p99<1s`): lowercase letters and `_`. Default: the last part of the task name."""
    times: Times = 1
    """Number of these tasks per request, not counting retries."""
    optional: Boolean = False
    """Whether a request may skip this task."""

    @property
    def title(self) -> str:
        """The hop's name in reports and requirements."""
        return self.name or derive_hop_name(self.task)


class Witness(Table):
    """A source of effects: one of `command`, `file`, `sql`, `redis`, `url`, `ledger` and `result_backend`."""

    name: str = ""
    command: Command = ""
    """Shell command that prints the request id or a task id of each effect."""
    file: str = ""
    line: Expression = r"(\S+)"
    """Regular expression that matches each line of `file` that records an effect; its first group is the id."""
    sql: str = ""
    """Query that returns the id of each effect. Use `:ids` to restrict it to the requests being checked."""
    database: str = ""
    """For `sql`: SQLAlchemy database URL."""
    redis: Store = ""
    """URL of a Redis or Valkey server."""
    key: str = ""
    """For `redis`: a list, set or stream of ids; with `{id}`, a key that exists once the request has taken effect."""
    url: Address = ""
    """URL containing `{id}`, fetched for each request; status 200 means that the request took effect."""
    where: Where = {}
    """For `url`: values that the JSON response must contain, by JSON pointer. `where = {}` accepts any body."""
    headers: dict[str, str] = {}
    """For `url`: request headers."""
    token: str = ""
    """For `url`: sent as `Authorization: Bearer …`."""
    cookies: dict[str, str] = {}
    """For `url`: cookies to send, besides those of the set-up steps."""
    insecure: Boolean = False
    """For `url`: whether to accept any TLS certificate."""
    result_backend: str = ""
    """Celery's `result_backend` (Redis, `db+…` or `file://`): the state of each task is read."""
    table: str = ""
    """For a database `result_backend`: `[SCHEMA.]TABLE`; by default Celery's, or that of django-celery-results."""
    transport_options: TransportOptions = {}
    """For `redis` and `result_backend`: `result_backend_transport_options`, such as `master_name`."""
    ssl: bool | dict[str, Scalar] = False
    """For `redis` and `result_backend`: `redis_backend_use_ssl`."""
    ledger: str = ""
    """Log directory of this suite's own call center."""
    times: Times = 1
    """Expected effects per request. More count as a duplicate, fewer as a loss."""

    @model_validator(mode="after")
    def _is_one(self) -> Witness:
        self._one_of(*WITNESS_KINDS)
        for key, kinds in _ONLY_FOR.items():
            if getattr(self, key) and not any(getattr(self, kind) for kind in kinds):
                raise ValueError(_("«{one}» necesita «{other}»", one=key, other="» / «".join(kinds)))
        for given_key, needed_key in (("sql", "database"), ("redis", "key")):
            if getattr(self, given_key) and not getattr(self, needed_key):
                raise ValueError(_("«{one}» necesita «{other}»", one=given_key, other=needed_key))
        if self.url and MARK not in self.url:
            raise ValueError(_("la dirección tiene que llevar {mark}", mark=MARK))
        return self

    @property
    def kind(self) -> str:
        """The one of WITNESS_KINDS that it has."""
        return next(kind for kind in WITNESS_KINDS if getattr(self, kind))

    @property
    def title(self) -> str:
        """The witness's name in reports."""
        return self.name or self.kind


class Load(Table):
    """Defaults for the options of the `load` command. The command line overrides them."""

    threads: Count | None = None
    requests: Count | None = None
    pause: Time | None = None
    lockstep: Boolean | None = None
    rate: Rate | None = None
    duration: PositiveTime | None = None
    arrivals: Annotated[_Arrivals, any_case(*get_args(_Arrivals))] | None = None
    connections: Annotated[_Connections, any_case(*get_args(_Connections))] | None = None
    shape: str | None = None
    replay: str | None = None
    seed: Count | None = None
    timeout: PositiveTime | None = None
    settle: Time | None = None
    maintenance: tuple[Window, ...] | None = None


class Require(Table):
    """The requirements that a run must meet."""

    that: tuple[str, ...] = requirements.DEFAULT
    """Requirements, in the syntax of `--require`."""
    outage: Outage | None = None
    """The longest outage that the verdict must allow for, in the syntax of `--outage`."""
    deadline: PositiveTime = DEADLINE
    """Time within which a request must finish to count as served."""


def _make_put_optional(schema: dict[str, Any]) -> None:
    schema.pop("required", None)  # only `put`, and nothing in UnloadedExperiment
    schema["anyOf"] = [{"required": ["put"]}, {"required": ["fault", "monitor"]}, {"required": ["measure"]}]


class Experiment(Table):
    """One system under test."""

    model_config = ConfigDict(json_schema_extra=_make_put_optional)

    version: Literal[1] = 1
    name: str = ""
    """The system's name in reports. Default: that of the file's folder."""
    hypothesis: str = ""
    """What the experiment is meant to show, in the author's words. The verdict speaks only of the requirements."""
    env_file: str = ""
    """File of `NAME=value` lines for the `${NAME}` variables that the environment does not set."""
    setup: tuple[Setup, ...] = ()
    put: Put
    request: Request = Request()
    app: Application | None = None
    hop: tuple[Hop, ...] = ()
    witness: tuple[Witness, ...] = ()
    load: Load = Load()
    process: tuple[Process, ...] = ()
    fault: tuple[CommandFault, ...] = ()
    monitor: Monitor | None = None
    measure: tuple[Measure, ...] = ()
    require: Require = Require()
    accept: tuple[Accept, ...] = ()

    @model_validator(mode="after")
    def _fits_together(self) -> Experiment:
        for why in self._iter_errors():
            raise ValueError(why)
        return self

    @property
    def own_faults(self) -> list[CommandFault]:
        """The faults that the system makes itself. Any request may draw one of them."""
        return [fault for fault in self.fault if not fault.inject]

    @property
    def measure_units(self) -> dict[str, str]:
        return {measure.name: measure.unit for measure in self.measure}

    def find_fault(self, name: str) -> CommandFault:
        """Return the table of a fault that the file is known to have."""
        return next(fault for fault in self.fault if fault.name == name)

    @property
    def has_request_ids(self) -> bool:
        """Whether the system knows the ids of the requests: it gets them, or it answers with them."""
        return self.put.sends_id or self.request.id is not None

    @property
    def periodic_task(self) -> str:
        """The name of the task whose interval is `[put] every`, if the file tells it."""
        names = [self.put.task, self.request.id.task if self.request.id else "", *(hop.task for hop in self.hop)]
        return next(filter(None, names), "") if self.put.every else ""

    @property
    def may_lack_work(self) -> bool:
        """Whether nothing in the file shows that a task without effects has done its work.

        A result backend shows only that it ran. `prepare` vouches for a request, but a tick may find nothing due.
        """
        if any(not witness.result_backend for witness in self.witness):
            return False
        return bool(self.put.every) or not self.put.prepare

    def _iter_errors(self) -> Iterator[str]:
        if self.app is None and any(process.has_commands and not process.exec for process in self.process):
            yield _("sin [app], el [[process]] del broker necesita «exec» para saber si está en marcha")
        if not NAME.fullmatch(self.name):
            yield _("«{name}»: {rule}", name=self.name, rule=_(NAME_RULE))
        if not self.has_request_ids and (self.app or self.witness):
            yield _(
                "nada lleva el id de la petición: o se toma de la respuesta ([request.id]), o va «{mark}» en [put]",
                mark=MARK,
            )
        if self.put.task and self.app is None:
            yield _("una tarea se envía al broker de [app], y falta esa tabla")
        if self.put.task and self.request.count_by:
            yield _("«count_by» lee el cuerpo de la respuesta, y una tarea no tiene: use «url» o «command» en [put]")
        if self.request.id and self.request.id.task and self.app is None:
            yield _("«{one}» necesita «{other}»", one="request.id.task", other="[app]")
        yield from self._find_uncaptured()
        faults = Counter(fault.name for fault in self.fault)
        if duplicate := next((name for name in faults if faults[name] > 1), None):
            yield _("hay dos [[fault]] con el nombre «{name}»", name=duplicate)
        if any(fault.unserved for fault in self.fault) and not {"put", "monitor"} <= self.model_fields_set:
            yield _("«unserved» necesita un [put] que haga las peticiones, y un [monitor] que anote sus errores")
        yield from self._iter_requirement_errors()

    def _iter_requirement_errors(self) -> Iterator[str]:
        """Yield an error for an invalid requirement, and for each name that hops or measures share."""
        hops = Counter(hop.title for hop in self.hop)
        if duplicate := next((hop for hop in hops if hops[hop] > 1 or hop in (GET, END_TO_END)), None):
            yield _("el salto «{hop}» necesita otro «name»", hop=duplicate)
        names = Counter([*hops, *(HOPS if any(witness.ledger for witness in self.witness) else ())])
        for measure in self.measure:
            if names[measure.name]:
                yield _("«{name}» ya es el nombre de otra medida o de un salto", name=measure.name)
            names[measure.name] += 1
        try:
            for text in self.require.that:
                requirements.parse_requirement(text, hops, self.measure_units)
            if self.require.outage is not None:
                outage.parse_outage(self.require.outage)
        except ConfigurationError as exc:
            yield str(exc)

    def _find_uncaptured(self) -> Iterator[str]:
        """Yield an error for each placeholder that no earlier set-up step captures."""
        known = {"id", PREPARED} if self.put.prepare else {"id"}
        witnesses = [
            text for witness in self.witness for text in (witness.url, witness.token, *witness.headers.values())
        ]
        uses = [(list(step.placeholders()), step.capture) for step in self.setup]
        uses.append(([*self.put.placeholders(), *PLACEHOLDER.findall(" ".join(witnesses))], {}))
        for names, captures in uses if self.setup else ():
            for name in (name for name in names if name not in known):
                yield _("ningún paso [[setup]] anterior captura «{name}»", name="{" + name + "}")
            known.update(captures)


class UnloadedExperiment(Experiment):
    """A system that gets no requests, so that only its monitor and its measures are judged."""

    put: Put = Put.model_construct()

    def _iter_errors(self) -> Iterator[str]:
        if self.monitor is None and self.fault:
            yield _("falta [put]; sin peticiones, un [[fault]] necesita un [monitor]")
        if self.monitor and not self.fault:
            yield _("falta [put], o un [[fault]] que el [monitor] deba detectar")
        for table in ("setup", "request", "hop", "witness"):
            if table in self.model_fields_set:
                yield _("«{one}» necesita «{other}»", one=table, other="[put]")
        yield from super()._iter_errors()
        for text in self.require.that if "that" in self.require.model_fields_set else ():
            if requirements.parse_requirement(text, measures=self.measure_units).needs_requests:
                yield _(NEEDS_REQUESTS, requirement=text)


def derive_system_name(file: Path) -> str:
    """Return a valid name from that of an experiment file's folder: `Taller-1-señal` for `.Taller 1 (señal)`."""
    folder = unicodedata.normalize("NFC", file.resolve().parent.name)
    name = re.sub(r"[^\w.-]+", "-", folder).strip(".-")
    return name[: run_names.LONGEST] or "experiment"


def derive_hop_name(task: str) -> str:
    """Return a task's default hop name: its last dotted part, reduced to lowercase letters and `_`."""
    return _NO_LETTER.sub("_", task.rpartition(".")[2].lower()).strip("_") or "task"


def derive_hop_names(tasks: Sequence[str]) -> dict[str, str]:
    """Name undeclared tasks: by `derive_hop_name` where that is unique, otherwise by the full task name."""
    names = Counter([*map(derive_hop_name, tasks), GET, END_TO_END])
    return {task: derive_hop_name(task) if names[derive_hop_name(task)] == 1 else task for task in tasks}
