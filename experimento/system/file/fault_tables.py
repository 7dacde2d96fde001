"""The `[[fault]]`, `[monitor]` and `[[process]]` tables of an experiment file: what breaks, and what notices it."""

# ruff: noqa: RUF012 - pydantic copies the defaults

import re
from typing import Annotated, Literal, Self, get_args

from pydantic import Field, model_validator

from comun.i18n.language import _
from comun.inputs.typed_file import Table
from experimento.limits import MOST_REPETITIONS
from experimento.runs.records import NAME, NAME_RULE
from experimento.system.file.values import (
    Address,
    Boolean,
    Command,
    ComponentAddress,
    Count,
    Expression,
    PositiveTime,
    Where,
    any_case,
)

COMPONENT = "{component}"  # placeholder for the process or component that a fault breaks
_CONFIRM_KEYS = ("confirm_url", "confirm_command")
_LOGS = ("log", "command", "sql")
_SOURCES = (*_LOGS, "url", "target")
_ONLY_FOR = {  # key of `[monitor]` → the sources that use it
    **dict.fromkeys(("status", "where", "headers", "token"), ("url",)),
    **dict.fromkeys(("down", "up"), (*_LOGS, "url")),
    "database": ("sql",),
    "sql": ("database",),
}
_Part = Literal["main", "child", "group"]
_Sigterm = Literal["top", "all"]


class CommandFault(Table):
    """A fault that one shell command injects and another undoes, or one that the system makes itself."""

    name: str
    inject: Command = ""
    """Shell command that breaks the component, such as `docker compose kill payments`."""
    undo: Command = ""
    """Shell command that repairs it and exits, such as `docker compose start payments`."""
    log: str = ""
    """Instead of `inject` and `undo`: the file in which the system logs its own faults."""
    command: Command = ""
    """Instead of `log`: a shell command that keeps printing it, or that prints it and exits."""
    sql: str = ""
    """Instead of `log`: a query with a row for each fault. Its first column is the fault's id."""
    database: str = ""
    """For `sql`: SQLAlchemy database URL."""
    unserved: Boolean = False
    """Instead of `log`: each request of `[put]` that is not served is one fault, at the time of its response."""
    line: Expression = ""
    """Regular expression for the line of a fault. A group `id` ties it to its request, and to its alarm in `down`.

    Optional for `sql`, and for a `command` that exits: each row or line is then a fault.
    """
    component: str = ""
    """What it breaks. Pages show it beside `inject`, and it replaces `{component}` in `[monitor]`.

    Default: the fault's name.
    """
    lasts: PositiveTime = 5.0
    """Time from the fault's beginning to `undo`; the minimum, if a monitor times it. Requirements raise the default.

    For a system's own faults: lines closer than this are one fault. By default each is one; paired by id, 1 s.
    """
    recovers: PositiveTime = 30.0
    """Time that the service may take to recover after `undo`, and the component to stop after `inject`."""
    confirm_url: ComponentAddress = ""
    """The component's own HTTP or `tcp://HOST:PORT` address. It must fail after `inject`, and work after `undo`."""
    confirm_command: Command = ""
    """Instead of `confirm_url`: a shell command that exits with 0 only while the component works."""

    @model_validator(mode="after")
    def _is_complete(self) -> Self:
        if not NAME.fullmatch(self.name):
            raise ValueError(_("«{name}»: {rule}", name=self.name, rule=_(NAME_RULE)))
        if self.unserved:
            self._check_unserved()
            return self
        if self.source or self.line or self.database:
            self._check_log()
            return self
        for key in ("inject", "undo"):
            if key not in self.model_fields_set:
                raise ValueError(_("falta «{key}»: un fallo lleva inject y undo, o bien log, command o sql", key=key))
            if not getattr(self, key):
                raise ValueError(_("«{key}» no puede estar vacío", key=key))
        if self.confirm_key:
            self._one_of(*_CONFIRM_KEYS)
        return self

    def _check_unserved(self) -> None:
        for key in sorted(self.model_fields_set - {"name", "unserved", "component"}):
            raise ValueError(_("con «unserved», cada petición sin servir es un fallo: quite «{key}»", key=key))

    def _check_log(self) -> None:
        for key in ("inject", "undo", "recovers", *_CONFIRM_KEYS):
            if key in self.model_fields_set:
                raise ValueError(_("«{key}» es de un fallo inyectado, y no va con log, command, sql ni line", key=key))
        self._one_of(*_LOGS)
        for key, needed_key in (("log", "line"), ("sql", "database"), ("database", "sql")):
            if getattr(self, key) and not getattr(self, needed_key):
                raise ValueError(_("«{one}» necesita «{other}»", one=key, other=needed_key))
        if self.line and re.search(self.line, ""):
            raise ValueError(_("«{key}» coincide hasta con una línea vacía", key="line"))

    @property
    def source(self) -> str:
        """The key through which the system's own faults are read; empty for an injected fault."""
        return next((key for key in (*_LOGS, "unserved") if getattr(self, key)), "")

    @property
    def has_ids(self) -> bool:
        """Whether each line or row of the system's own faults has an id."""
        return bool(self.sql) or "id" in re.compile(self.line).groupindex

    @property
    def confirm_key(self) -> str:
        """The key that confirms each injection; empty if there is none."""
        return next((key for key in _CONFIRM_KEYS if getattr(self, key)), "")


class Monitor(Table):
    """The monitor whose detection is measured, read through one of `log`, `command`, `sql`, `url` and `target`.

    `{component}` is replaced by the process or component that the fault breaks.
    """

    log: str = ""
    """The monitor's log file. It may be rotated, emptied or trimmed."""
    command: Command = ""
    """Shell command that keeps printing the monitor's log, such as `docker compose logs -f --tail 0 monitor`.

    One that prints it and exits with 0 is run for each reading.
    """
    sql: str = ""
    """Query with a row for each alarm. Its first column is the alarm's id."""
    database: str = ""
    """For `sql`: SQLAlchemy database URL."""
    url: Address = ""
    """URL that shows the component's state. Without `status`, `where` and `down`, any 5xx status means down."""
    target: str = ""
    """Name of a target of this suite's own monitor, which must be running."""
    down: Expression = ""
    """Regular expression for a log line, or for the response body, that reports the component as down.

    Optional for `sql`, and for a `command` that exits: each row or line that does not match `up` is then an alarm.
    """
    up: Expression = ""
    """Regular expression for a log line, or for the response body, that reports the component as up."""
    status: tuple[Annotated[Count, Field(ge=100, le=599)], ...] = ()
    """For `url`: status codes that mean down."""
    where: Where = {}
    """For `url`: values of the JSON response that mean down, by JSON pointer."""
    headers: dict[str, str] = {}
    """For `url`: request headers."""
    token: str = ""
    """For `url`: sent as `Authorization: Bearer …`."""
    period: PositiveTime | None = None
    """The monitor's polling period. Each fault follows a random wait of up to one period."""
    timeout: PositiveTime | None = None
    """Time after which an unreported fault is a miss. Default: twice the required detection time, at least 10 s.

    For a system's own faults without ids: half the median gap between them, or the required time if that is longer.
    """
    poll: Annotated[PositiveTime, Field(le=60)] | None = None
    """Interval between two readings of the monitor. Default: 10 ms for a file or a command, 50 ms otherwise."""
    repeat: Annotated[Count, Field(ge=1, le=MOST_REPETITIONS)] | None = None
    """Number of repetitions. Default: enough to decide the requirements, at least 20."""

    @model_validator(mode="after")
    def _is_readable(self) -> Self:
        self._one_of(*_SOURCES)
        for key, sources in _ONLY_FOR.items():
            if getattr(self, key) and not any(getattr(self, source) for source in sources):
                raise ValueError(_("«{one}» necesita «{other}»", one=key, other="» / «".join(sources)))
        if self.log and not self.down:
            raise ValueError(_("«{one}» necesita «{other}»", one=self.source, other="down"))
        for key in ("down", "up"):
            if getattr(self, key) and re.search(getattr(self, key), "") and not self.url:
                raise ValueError(_("«{key}» coincide hasta con una línea vacía", key=key))
        return self

    @property
    def source(self) -> str:
        """The key through which the monitor is read."""
        return next(source for source in _SOURCES if getattr(self, source))


class Process(Table):
    """A target for faults, found by one of `pid_file`, `command`, `unit` and `container`, or run by commands."""

    name: str
    pid_file: str = ""
    command: Expression = ""
    """Regular expression that matches the process's command line."""
    cwd: str = ""
    """For `command`: the process's working directory, which tells it from those of other checkouts."""
    unit: str = ""
    """Name of a systemd unit."""
    container: str = ""
    """Name of a Docker or Podman container."""
    part: Annotated[_Part, any_case(*get_args(_Part))] = "main"
    """Target of the fault: the main process, one of its children, or the process and all its descendants."""
    start: Command = ""
    """Shell command that restarts the process after a fault; needed unless a supervisor restarts it."""
    stop: Command = ""
    """Shell command that stops it as a deploy does, such as `docker compose stop worker`. It needs no PID here."""
    kill: Command = ""
    """Shell command that kills it with all its processes, such as `docker compose kill worker`."""
    exec: Command = ""
    """Prefix that runs a program inside it, such as `docker compose exec -T worker`. The broker needs none."""
    start_timeout: PositiveTime | None = None
    """Time that a proof allows for `start`. Default: five times the slowest start that it has seen, at least 60 s."""
    wrapper: Expression = ""
    """Regular expression that matches the command line of the shell or script above it, which a deploy signals."""
    grace: PositiveTime = 10.0
    """Time between a deploy's SIGTERM and its SIGKILL."""
    sigterm: Annotated[_Sigterm, any_case(*get_args(_Sigterm))] = "top"
    """Who gets SIGTERM in the proof's deploy: the top process, as in Docker, or all, as in systemd and Heroku."""

    @property
    def has_commands(self) -> bool:
        """Whether commands stop, kill and enter it, instead of signals to a PID of this host."""
        return bool(self.stop or self.kill or self.exec)

    def _check_commands(self) -> None:
        needed = ("stop", "kill", "start") if self.name == "broker" else ("stop", "kill", "start", "exec")
        if missing := [key for key in needed if not getattr(self, key).strip()]:
            message = _("un proceso que se maneja con órdenes necesita {needed}; falta: {missing}",
                        needed=", ".join(needed), missing=", ".join(missing))  # fmt: skip
            raise ValueError(message)
        extra = [key for key in ("pid_file", "command", "unit", "container", "wrapper") if getattr(self, key)]
        extra += ['part = "child"'] * (self.part == "child") + ['sigterm = "all"'] * (self.sigterm == "all")
        if extra:
            raise ValueError(_("con «stop» y «kill», esas órdenes deciden qué proceso recibe cada señal: quite {keys}",
                               keys=", ".join(extra)))  # fmt: skip

    @model_validator(mode="after")
    def _is_one(self) -> Process:
        if self.has_commands:
            self._check_commands()
        else:
            self._one_of("pid_file", "command", "unit", "container")
        if self.cwd and not self.command:
            raise ValueError(_("«{one}» necesita «{other}»", one="cwd", other="command"))
        if not NAME.fullmatch(self.name):
            raise ValueError(_("«{name}»: {rule}", name=self.name, rule=_(NAME_RULE)))
        return self
