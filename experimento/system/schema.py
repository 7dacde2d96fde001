"""What may stand in an experiment file, table by table. Pure; published as docs/schemas/experiment-1.json."""

import re
from collections import Counter
from collections.abc import Iterator, Sequence
from typing import Annotated, Any, Literal, get_args

from pydantic import BaseModel, ConfigDict, Field, model_validator

from comun.errors import ConfigurationError
from comun.i18n.language import _
from comun.messages import DEADLINE
from experimento.judgement import requirements
from experimento.runs.latency import END_TO_END, GET
from experimento.runs.records import NAME, NAME_RULE
from experimento.stats import outage
from experimento.system.values import (
    Address,
    Boolean,
    Command,
    Count,
    Expression,
    Outage,
    Pointer,
    PositiveTime,
    Rate,
    Store,
    Time,
    Times,
    TransportOptions,
    Window,
    any_case,
)

MARK = "{id}"  # stands for the id of a request wherever one is sent or asked for
DEFAULT_BROKER = "${BROKER_URL:-redis://127.0.0.1:6379/0}"
_KINDS = ("command", "file", "sql", "redis", "url", "ledger", "result_backend")  # of witnesses
_ONLY_FOR = {  # key of a witness → the kinds that use it
    **dict.fromkeys(("headers", "token"), ("url",)),
    **dict.fromkeys(("transport_options", "ssl"), ("redis", "result_backend")),
    "table": ("result_backend",),
}
_NO_LETTER = re.compile(r"[^a-z]+")  # what the grammar of requirements has in no name


Scalar = str | int | float | bool
_Method = Literal["GET", "POST", "PUT", "PATCH", "DELETE"]
_Arrivals = Literal["constant", "poisson"]
_Part = Literal["main", "child", "group"]


class Table(BaseModel):
    """A table of the file; a key that it does not know is an error."""

    model_config = ConfigDict(extra="forbid", frozen=True, use_attribute_docstrings=True)

    def _one_of(self, *names: str) -> None:
        if sum(bool(getattr(self, name)) for name in names) != 1:
            raise ValueError(_("hace falta una de estas claves, y solo una: {names}", names=", ".join(names)))


class Application(Table):
    """A Celery application whose processes keep journals (celery_accounting). Without it, only witnesses speak."""

    broker: str = DEFAULT_BROKER
    """Its `broker_url`: any Redis or AMQP form that kombu takes."""
    transport_options: TransportOptions = {}
    """Its `broker_transport_options`, such as `master_name`, `sep` and `priority_steps`."""
    ssl: bool | dict[str, Scalar] = False
    """Its `broker_use_ssl`, with names such as `"CERT_REQUIRED"` for Python's constants."""
    prefix: str = ""
    """What its keys in Redis begin with (`global_keyprefix`)."""
    journals: str = "celery-accounting"
    """Folder of its journals."""
    ignore: tuple[str, ...] = ()
    """Tasks that belong to no request, as those of beat."""
    longest: Time = 600.0
    """What a task takes at the most."""

    @model_validator(mode="after")
    def _has_one_prefix(self) -> "Application":
        if self.prefix and self.transport_options.get("global_keyprefix", self.prefix) != self.prefix:
            raise ValueError(_("«prefix» y «transport_options.global_keyprefix» no coinciden"))
        return self


class Put(Table):
    """What is put on the system for each request: one of `url`, `task` and `command`. `{id}` stands for its id."""

    url: Address = ""
    """Address that is asked."""
    method: Annotated[_Method, any_case(*get_args(_Method))] = "GET"
    headers: dict[str, str] = {}
    token: str = ""
    """Goes as `Authorization: Bearer …`; empty: nothing does."""
    body: str | dict[str, Any] | list[Any] = ""
    """A text, or what is sent as JSON."""
    task: str = ""
    """Name of a Celery task, which is sent to the broker of `[app]`."""
    args: list[Any] = []
    kwargs: dict[str, Any] = {}
    queue: str = "celery"
    command: Command = ""
    """Program that makes one request."""

    @model_validator(mode="after")
    def _is_one(self) -> "Put":
        self._one_of("url", "task", "command")
        return self

    @property
    def sends_id(self) -> bool:
        """Whether a request carries an id that we make; that of a task always does."""
        return bool(self.task) or MARK in self.model_dump_json()


class Id(Table):
    """Where in the answer the id of a request is: one of `json`, `header` and `text`."""

    pointer: Pointer = Field("", alias="json")
    """JSON pointer (RFC 6901), such as `/order/id`."""
    header: str = ""
    text: Expression = ""
    """Regular expression; its first group is the id."""
    like: Expression = ""
    """Regular expression that the whole of an id matches."""

    @model_validator(mode="after")
    def _is_one(self) -> "Id":
        if sum(map(bool, (self.pointer, self.header, self.text))) != 1:
            raise ValueError(_("hace falta una de estas claves, y solo una: {names}", names="json, header, text"))
        return self


class Names(Table):
    """By which id journals and witnesses know a request, if not by the one of its answer."""

    sql: str
    """Query of two columns: the id of the answer, and theirs."""
    database: str
    """Address as SQLAlchemy has it."""


class Request(Table):
    """What counts as accepted, and which id a request has."""

    status: tuple[Count, ...] = ()
    """Codes that mean accepted; by default 200, 201, 202 and 204, and of a command 0."""
    where: dict[Pointer, Scalar] = {}
    """What else has to stand in the answer, by JSON pointer."""
    id: Id | None = None
    """Without it we make the id, and `[put]` sends it."""
    known_as: Names | None = None


class Hop(Table):
    """A task that each request has to pass, in the order of the file."""

    task: str
    name: str = ""
    """As requirements call it (`NAME_p99<1s`): small letters and `_`; by default the last part of the task's."""
    times: Times = 1
    """Tasks of this name that one request sends. Retries do not count."""
    optional: Boolean = False
    """Some requests do without it."""

    @property
    def title(self) -> str:
        """What it is called."""
        return self.name or hop_name(self.task)


class Witness(Table):
    """A source of effects: one of `command`, `file`, `sql`, `redis`, `url`, `ledger` and `result_backend`."""

    name: str = ""
    command: Command = ""
    """Program that writes, for each effect, the id of its request or of one of its tasks."""
    file: str = ""
    line: Expression = r"(\S+)"
    """Regular expression of a line of `file` that is an effect; its first group is the id."""
    sql: str = ""
    """Query that returns the id of each effect; where it says `:ids`, of these requests only."""
    database: str = ""
    """Address for `sql`, as SQLAlchemy has it."""
    redis: Store = ""
    """Address of a Redis or Valkey."""
    key: str = ""
    """For `redis`: a list, set or stream of ids; with `{id}`, a key that is there if the request had its effect."""
    url: Address = ""
    """Address that is asked for each request, with `{id}` in it; 200 means that it had its effect."""
    where: dict[Pointer, Scalar] = {}
    """For `url`: what has to stand in that answer, by JSON pointer."""
    headers: dict[str, str] = {}
    """For `url`: request headers."""
    token: str = ""
    """For `url`: sent as `Authorization: Bearer …`."""
    result_backend: str = ""
    """Celery's `result_backend` (Redis, `db+…` or `file://`): the state of each task is read."""
    table: str = ""
    """For a database `result_backend`: `[SCHEMA.]TABLE`; by default Celery's, or that of django-celery-results."""
    transport_options: TransportOptions = {}
    """For `redis` and `result_backend`: `result_backend_transport_options`, such as `master_name`."""
    ssl: bool | dict[str, Scalar] = False
    """For `redis` and `result_backend`: `redis_backend_use_ssl`."""
    ledger: str = ""
    """Folder of the log manager of this suite's own call center."""
    times: Times = 1
    """Effects that one request has; more of them are a duplicate, fewer a loss."""

    @model_validator(mode="after")
    def _is_one(self) -> "Witness":
        self._one_of(*_KINDS)
        for key, kinds in _ONLY_FOR.items():
            if getattr(self, key) and not any(getattr(self, kind) for kind in kinds):
                raise ValueError(_("«{one}» necesita «{other}»", one=key, other="» / «".join(kinds)))
        for one, other in (("sql", "database"), ("redis", "key")):
            if getattr(self, one) and not getattr(self, other):
                raise ValueError(_("«{one}» necesita «{other}»", one=one, other=other))
        if self.url and MARK not in self.url:
            raise ValueError(_("la dirección tiene que llevar {mark}", mark=MARK))
        return self

    @property
    def title(self) -> str:
        """What it is called."""
        return self.name or next(kind for kind in _KINDS if getattr(self, kind))


class Load(Table):
    """The load, as the options of `load` say it; those of the command line go before these."""

    threads: Count | None = None
    requests: Count | None = None
    pause: Time | None = None
    lockstep: Boolean | None = None
    rate: Rate | None = None
    duration: PositiveTime | None = None
    arrivals: Annotated[_Arrivals, any_case(*get_args(_Arrivals))] | None = None
    shape: str | None = None
    replay: str | None = None
    seed: Count | None = None
    timeout: PositiveTime | None = None
    settle: Time | None = None
    maintenance: tuple[Window, ...] | None = None


class Process(Table):
    """A process that faults may be done to, found by one of `pid_file`, `command`, `unit` and `container`."""

    name: str
    pid_file: str = ""
    command: Expression = ""
    """Regular expression of its command line."""
    unit: str = ""
    """Of systemd."""
    container: str = ""
    """Of Docker or Podman."""
    part: Annotated[_Part, any_case(*get_args(_Part))] = "main"
    """Who is hit: the process itself, one of those that it started, or all of them."""
    start: Command = ""
    """Command that starts it again after a fault; needed where nobody else does."""

    @model_validator(mode="after")
    def _is_one(self) -> "Process":
        self._one_of("pid_file", "command", "unit", "container")
        if not NAME.fullmatch(self.name):
            raise ValueError(_("«{name}»: {rule}", name=self.name, rule=NAME_RULE))
        return self


class Require(Table):
    """What has to hold."""

    that: tuple[str, ...] = requirements.DEFAULT
    """Requirements as `--require` takes them."""
    outage: Outage | None = None
    """The longest outage that the verdict has to hold against, as `--outage` takes it."""
    deadline: PositiveTime = DEADLINE
    """Within which a request has to end to count as served."""


class Experiment(Table):
    """One system under test."""

    version: Literal[1] = 1
    name: str
    put: Put
    request: Request = Request()
    app: Application | None = None
    hop: tuple[Hop, ...] = ()
    witness: tuple[Witness, ...] = ()
    load: Load = Load()
    process: tuple[Process, ...] = ()
    require: Require = Require()

    @model_validator(mode="after")
    def _fits_together(self) -> "Experiment":
        for why in self._faults():
            raise ValueError(why)
        return self

    def _faults(self) -> Iterator[str]:
        if not NAME.fullmatch(self.name):
            yield _("«{name}»: {rule}", name=self.name, rule=NAME_RULE)
        if self.request.id is None and not self.put.sends_id:
            yield _(
                "nada lleva el id de la petición: o se toma de la respuesta ([request.id]), o va «{mark}» en [put]",
                mark=MARK,
            )
        if self.put.task and self.app is None:
            yield _("una tarea se envía al broker de [app], y falta esa tabla")
        hops = Counter(hop.title for hop in self.hop)
        if twice := next((hop for hop in hops if hops[hop] > 1 or hop in (GET, END_TO_END)), None):
            yield _("el salto «{hop}» necesita otro «name»", hop=twice)
        try:
            for text in self.require.that:
                requirements.parse(text, hops)
            if self.require.outage is not None:
                outage.parse(self.require.outage)
        except ConfigurationError as exc:
            yield str(exc)


def hop_name(task: str) -> str:
    """Return what a task is called where only small letters and `_` can stand."""
    return _NO_LETTER.sub("_", task.rpartition(".")[2].lower()).strip("_") or "task"


def hop_names(tasks: Sequence[str]) -> dict[str, str]:
    """Return what tasks that no file names are called: by their last part, where that tells them apart."""
    names = Counter([*map(hop_name, tasks), GET, END_TO_END])
    return {task: hop_name(task) if names[hop_name(task)] == 1 else task for task in tasks}
