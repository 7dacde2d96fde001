"""The table of the kinds of fault that `diagnose --prove` injects.

A new kind is a row here, and a module in `celery_proof/proof/inject/kinds/` that is named after the row's code. The
table is in this package because each cause names the kind that proves it.
"""

from collections.abc import Callable
from enum import Enum, auto
from typing import NamedTuple

from comun.i18n.language import N_

_POOL_STEPS = ("started", "effect", "finished", "published", "stored")
_SHUTDOWN = 3.0  # seconds that a graceful shutdown, or a broker's restart, adds to a worker's restart


class Victim(Enum):
    """What a fault hits."""

    NOTHING = auto()
    TASK = auto()  # one run of a task; its worker lives on
    WORKER = auto()  # a worker, with every message that it holds
    BROKER = auto()  # the broker, after the task's workers
    WEB = auto()  # the web server, in the middle of a request


class Situation(NamedTuple):
    """What decides whether a fault can be injected at one step of a task."""

    step: str  # the code of a `CrashStep`
    is_prefork: bool  # the task runs in a pool process
    has_broker: bool  # the experiment file has a `[[process]]` for the broker


class Cost(NamedTuple):
    """The estimated duration of one fault, until the proof has timed one of its kind."""

    base: str = ""  # the code of the kind to whose duration it adds; empty for a request without a fault
    seconds: float = 0.0
    worker_starts: int = 0


class TrialSpec(NamedTuple):
    """One row of the table."""

    code: str  # stored in diagnoses
    title: str  # in the table of crashes
    victim: Victim
    fault_name: str  # under which reports sum up its crashes
    steps: tuple[str, ...]  # the codes of the `CrashStep`s at which it is injected
    is_possible: Callable[[Situation], bool] = lambda _situation: True
    cost: Cost = Cost()
    is_error: bool = False  # an effect fails, and no process is harmed
    is_overlap: bool = False  # some code is held while other code runs, and nothing fails
    is_kill: bool = False  # the process that `title` names gets SIGKILL without warning
    needs_restart: bool = False
    is_batched: bool = False  # its crashes are made together, and share one wait of `[require] deadline`
    goes_last: bool = False  # it may destroy data that the other crashes need
    untried_hint: str = N_("Para probarlo, añada al archivo un `[[process]]` por cada trabajador.")


class Trial(Enum):
    """The kinds of fault, in the order in which they are injected: the least invasive first."""

    _spec: TrialSpec

    BASELINE = TrialSpec(code="baseline", title="", victim=Victim.NOTHING, fault_name="nothing", steps=())
    OVERLAP = TrialSpec(  # a second run starts while the first is held
        code="overlap",
        title=N_("solape"),
        victim=Victim.TASK,
        fault_name="{process}-overlaps",
        steps=("reserved", "effect"),
        cost=Cost(seconds=1.0),
        is_overlap=True,
    )
    COPY_OVERLAP = TrialSpec(  # the same, with two copies that the request itself publishes
        code="copy_overlap",
        title=N_("solape"),
        victim=Victim.TASK,
        fault_name="{process}-copy-overlaps",
        steps=("effect",),
        cost=Cost("overlap"),
        is_overlap=True,
    )
    WEB_OVERLAP = TrialSpec(  # a task runs while the view that published it is held
        code="web_overlap",
        title=N_("solape"),
        victim=Victim.WEB,
        fault_name="{process}-overlaps",
        steps=("effect",),
        cost=Cost("overlap", seconds=1.0),
        is_overlap=True,
    )
    WEB_ERROR = TrialSpec(
        code="web_error",
        title=N_("error"),
        victim=Victim.WEB,
        fault_name="{process}-errors",
        steps=("effect",),
        cost=Cost(seconds=1.0),
        is_error=True,
    )
    TASK_ERROR = TrialSpec(
        code="task_error",
        title=N_("error"),
        victim=Victim.TASK,
        fault_name="{process}-errors",
        steps=("effect",),
        cost=Cost(seconds=1.0),
        is_error=True,
    )
    CHILD_KILL = TrialSpec(
        code="child_kill",
        title=N_("proceso del pool"),
        victim=Victim.TASK,
        fault_name="{process}-kill-child",
        steps=_POOL_STEPS,
        is_possible=lambda situation: situation.is_prefork,
        cost=Cost(seconds=0.5),  # to pause, kill and judge
        is_kill=True,
    )
    WORKER_KILL = TrialSpec(
        code="worker_kill",
        title=N_("trabajador"),
        victim=Victim.WORKER,
        fault_name="{process}-kill",
        steps=("reserved", *_POOL_STEPS),
        # Between two effects one kill is enough, and that of a pool process needs no restart.
        is_possible=lambda situation: not (situation.step == "effect" and situation.is_prefork),
        cost=Cost("child_kill", worker_starts=1),
        is_kill=True,
        needs_restart=True,
    )
    DEPLOY = TrialSpec(  # SIGTERM, a grace period and SIGKILL
        code="deploy",
        title=N_("despliegue"),
        victim=Victim.WORKER,
        fault_name="{process}-deploy",
        steps=("running",),
        cost=Cost("worker_kill", seconds=_SHUTDOWN),
        needs_restart=True,
    )
    BROKER_KILL = TrialSpec(
        code="broker_kill",
        title=N_("broker"),
        victim=Victim.BROKER,
        fault_name="broker-kill",
        steps=("queued",),
        is_possible=lambda situation: situation.has_broker,
        cost=Cost("worker_kill", seconds=_SHUTDOWN),
        is_kill=True,
        needs_restart=True,
        goes_last=True,
        untried_hint=N_(
            "Para probarlo, añada al archivo un `[[process]]` llamado `broker`. El broker perderá sus datos."
        ),
    )
    WEB_KILL = TrialSpec(
        code="web_kill",
        title=N_("servidor web"),
        victim=Victim.WEB,
        fault_name="{process}-kill",
        steps=("effect",),
        cost=Cost("worker_kill", seconds=_SHUTDOWN),
        is_kill=True,
        needs_restart=True,
        is_batched=True,
    )

    def __new__(cls, *columns: object) -> Trial:
        spec = TrialSpec._make(columns)
        member = object.__new__(cls)
        member._value_ = spec.code
        member._spec = spec
        return member

    @property
    def spec(self) -> TrialSpec:
        return self._spec

    @property
    def is_fault(self) -> bool:
        return self.spec.victim is not Victim.NOTHING

    @property
    def is_crash(self) -> bool:
        return self.is_fault and not self.spec.is_error and not self.spec.is_overlap

    @property
    def hits_web(self) -> bool:
        return self.spec.victim is Victim.WEB
