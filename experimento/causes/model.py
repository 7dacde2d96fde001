"""The definition of a cause, and the inputs and results of its rules. Backticks in texts enclose code."""

from bisect import bisect_left
from collections import Counter, defaultdict
from collections.abc import Callable, Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from enum import IntEnum, auto
from functools import cached_property
from math import inf
from typing import NamedTuple

from celery_accounting.event import Role, Successor
from comun.i18n.language import N_
from experimento.account.outcomes import Account, Ending, Outcome, Reason
from experimento.causes.trials import Trial
from experimento.journal.gaps import Damage
from experimento.journal.tasks import SECOND, Stage, Task, find_request
from experimento.journal.workers import Publication, Worker

LONG_HOLD = 300.0  # seconds
_REPLAYED = 50_000  # requests above which the account's sample stands for their tasks


@dataclass(frozen=True, slots=True)
class Fact:
    """One piece of evidence. Its cause has the sentence of each code."""

    code: str
    values: Mapping[str, str | int | float] = field(default_factory=dict)

    @classmethod
    def of(cls, code: str, **values: str | float) -> Fact:
        return cls(code, values)

    @classmethod
    def of_worker(cls, code: str, worker: Worker) -> Fact:
        return cls.of(code, node=worker.node, pid=str(worker.pid))

    @classmethod
    def list_for_restorer(cls, restorer: Worker | None, holder: Worker | None) -> list[Fact]:
        """Return the fact that names the worker whose timeout applies, if it is shorter than the holder's own."""
        limit, own = (worker.visibility_timeout or 0.0 if worker else 0.0 for worker in (restorer, holder))
        if restorer is None or holder is None or limit >= own:
            return []
        values = {"node": restorer.node, "pid": str(restorer.pid), "holder": holder.node}
        return [cls("others_timeout", {**values, "limit": limit, "seconds": own})]

    @classmethod
    def of_deliveries(cls, task: Task) -> Fact:
        return cls.of("deliveries", n=task.received, runs=task.started)


class Rank(IntEnum):
    """The order in which rules are tried. The first that applies decides, and the catalogue's order breaks ties."""

    TIMEOUT_LOOP = auto()  # loops come first: at a snapshot their task may look queued, held or lost
    CRASH_LOOP = auto()
    REDELIVERY = auto()
    SPECIFIC = auto()  # evidence that takes precedence over a usual rule's
    USUAL = auto()
    FALLBACK = auto()  # it applies to every request with some outcome


class Advice(NamedTuple):
    """A change to an application or its broker, and its cost. Run folders store the code."""

    code: str
    text: str
    price: str
    runs_task_again: bool = False  # it advises late acknowledgement, requeueing or a retry


class Case(NamedTuple):
    """The diagnosis of one request."""

    cause: Cause
    remedy: Advice
    evidence: tuple[Fact, ...]
    candidates: tuple[Cause, ...] = ()
    error: str = ""  # cases with different errors are different findings
    weight: float = 0.0  # a finding shows the evidence of its case with the highest weight

    @classmethod
    def undecided(cls, candidates: tuple[Cause, ...], *evidence: Fact) -> Case:
        """Return a case whose evidence fits several causes, or does not prove its only one."""
        return cls(UNDECIDED, GATHER_EVIDENCE, evidence, candidates)


Rule = Callable[["Context", Ending, Task], Case | None]
UnrecordedRule = Callable[["Context", Ending], Case | None]
Adviser = Callable[[Worker, str], Advice]


@dataclass(eq=False)
class Cause:
    """One cause with its untranslated texts. Its decorators register its rules, all of which are optional."""

    code: str  # stored in run folders
    title: str  # in lower case
    page: str  # in Celery's documentation
    remedies: Sequence[Advice]  # the first suits Celery's default settings on Redis
    trial: Trial = Trial.BASELINE  # the fault that would show it
    evidence: Mapping[str, str] = field(default_factory=dict)  # the sentence of each fact of its cases
    settings: Mapping[str, str] = field(default_factory=dict)  # the sentence of each fact of its predictions
    is_observed: bool = False  # its predictions are records of what happened, so they need no fault
    error_title: str = ""  # after an injected error, it replaces a `title` that names a crash
    rules: list[tuple[Rank, Outcome, Rule]] = field(default_factory=list, init=False)
    unrecorded_rules: list[UnrecordedRule] = field(default_factory=list, init=False)
    adviser: Adviser | None = field(default=None, init=False)

    def detects(self, *outcomes: Outcome, rank: Rank = Rank.USUAL) -> Callable[[Rule], Rule]:
        """Register a rule for requests with these outcomes, or with any but DONE. It gets the deciding task."""

        def register(rule: Rule) -> Rule:
            self.rules += [(rank, outcome, rule) for outcome in outcomes or Outcome]
            return rule

        return register

    def detects_unrecorded(self, rule: UnrecordedRule) -> UnrecordedRule:
        """Register a rule for a request that no journal has."""
        self.unrecorded_rules.append(rule)
        return rule

    def advises(self, adviser: Adviser) -> Adviser:
        """Register the function that picks a remedy for a worker and a task name. It names no setting that is on."""
        self.adviser = adviser
        return adviser

    def choose_remedy(self, worker: Worker | None, task: str = "") -> Advice:
        """Return the remedy that fits a worker's broker and its settings for a task."""
        return self.adviser(worker, task) if self.adviser and worker else self.remedies[0]

    def blame(self, *evidence: Fact, remedy: Advice | None = None, error: str = "", weight: float = 0.0) -> Case:
        """Return a case of this cause, by default with its first remedy."""
        return Case(self, remedy or self.remedies[0], evidence, (), error, weight)

    def blame_worker(self, worker: Worker | None, task: Task, *evidence: Fact) -> Case:
        """Return a case with the remedy that fits the worker. Without its settings, the evidence says so."""
        return Case(
            self, self.choose_remedy(worker, task.name), evidence if worker else (*evidence, Fact("no_settings"))
        )


MAY_RUN_TWICE = N_("La tarea puede entonces ejecutarse dos veces, así que debe ser idempotente.")
GATHER_EVIDENCE = Advice(
    "gather_evidence",
    N_("Consiga la evidencia que falta y repita la prueba antes de cambiar un ajuste."),
    N_("Hace falta otra ejecución."),
)
MATCH_IDS = Advice(
    "match_ids",
    N_(
        "Arranque la aplicación con `CELERY_ACCOUNTING_ID` igual a la posición o al nombre del argumento de la tarea "
        "que lleva ese id. Compruebe también la carpeta de los diarios."
    ),
    GATHER_EVIDENCE.price,
)
CHECK_BY_HAND = Advice(
    "check_by_hand",
    N_("Mire en sus datos qué dejó ese efecto tras el fallo. Si es correcto, acepte este hallazgo con `accept`."),
    N_("La prueba no notará si ese resultado cambia."),
)
NARROW_FALLBACK = Advice(
    "narrow_fallback",
    N_(
        "Use el respaldo solo tras un error que descarte la primera llamada, como una conexión rechazada. Tras un "
        "timeout, pregunte al primer servicio o reinténtelo con la misma clave. La prueba no ve qué hace el respaldo, "
        "así que acepte con `accept` la duda que quede."
    ),
    N_("Mientras el primer servicio no responda, el trabajo espera."),
)
UNDECIDED = Cause(
    "undecided",
    N_("la evidencia no decide la causa"),
    "",
    [GATHER_EVIDENCE, MATCH_IDS, CHECK_BY_HAND, NARROW_FALLBACK],
    evidence={
        "ids_unknown": N_(
            "El testigo no tiene su efecto. Los diarios tienen tareas, pero no conocen ninguno de estos ids, ni "
            "siquiera los de las peticiones que terminaron."
        ),
        "no_settings": N_("No se registraron los ajustes del trabajador: actualice su celery_accounting."),
        "error": N_("El trabajador registró «{error}»."),
        "similar_errors": N_("Hay {n} textos de error que solo difieren en direcciones, ids o números."),
        "others_timeout": N_(
            "Ese plazo de {limit} es el `visibility_timeout` de otro trabajador, {node} (PID {pid}), que devuelve los "
            "mensajes vencidos de todas las colas de ese Redis. El de {holder}, que tenía el mensaje, es de {seconds}."
        ),
        "error_undecided": N_("Tras el error, {why}."),
        "beside_low": N_("Además de un daño leve, no se sabe qué pasó con: {subjects}."),
        "beside_accepted": N_("Además del resultado aceptado, no se sabe qué pasó con: {subjects}."),
        "deliveries": N_("Entregas: {n}; ejecuciones: {runs}."),
    },
)


class Context:
    """An account with the indexes that the rules need. `endings` are the requests that did not simply finish."""

    def __init__(self, account: Account, endings: Mapping[str, Ending]) -> None:
        self.account = account
        self.broker = account.broker
        self.workers = account.workers
        self._endings = endings
        self._by_key = {worker.key: worker for worker in account.workers}

    def worker(self, process: str) -> Worker | None:
        """Return the settings of a worker's main process."""
        return self._by_key.get(process)

    def worker_of(self, task: Task) -> Worker | None:
        """Return the worker that received a task last, or that discarded it on arrival."""
        return self.worker(task.receiver or task.process)

    def is_alive(self, process: str) -> bool | None:
        """Return whether a process was running at the snapshot; None if that cannot be checked."""
        worker = self.worker(process)
        return worker.is_alive if worker else self.account.alive.get(process)

    def ended_before(self, worker: Worker, time: float) -> bool:
        """Return whether a worker is known to have ended before a time, in epoch seconds."""
        end = worker.stopped or self._replacement_times.get(worker.key)
        return worker.is_alive is False and end is not None and end < time

    def find_uncommitted(self, task: str, time: float, tolerance: float) -> Publication | None:
        """Return the recorded publication of a task name that is nearest to a time, if it preceded its commit."""
        publications = self._publications.get(task, [])
        index = bisect_left(publications, time, key=lambda publication: publication.time)
        nearest = min(
            publications[max(0, index - 1) : index + 1],
            key=lambda publication: abs(publication.time - time),
            default=None,
        )
        return nearest if nearest and nearest.uncommitted and abs(nearest.time - time) <= tolerance else None

    @cached_property
    def _publications(self) -> dict[str, list[Publication]]:
        by_task = defaultdict(list)
        for publication in self.account.read_publications():
            by_task[publication.task].append(publication)
        return by_task

    @cached_property
    def _replacement_times(self) -> dict[str, float]:
        """The start of the next worker with the same role, by worker."""
        next_starts: dict[object, float] = {}
        starts = {}
        for worker in reversed(self.workers):
            if start := next_starts.get(worker.role):
                starts[worker.key] = start
            next_starts[worker.role] = worker.started
        return starts

    @cached_property
    def running(self) -> list[Worker]:
        """The workers that are not known to have ended."""
        return [worker for worker in self.workers if worker.is_alive is not False]

    @cached_property
    def visibility_timeout(self) -> float | None:
        """The shortest of the running workers: any of them restores an overdue message."""
        restorer = self.find_restorer(None)
        return restorer.visibility_timeout if restorer else None

    def find_restorer(self, holder: Worker | None, among: Iterable[Worker] | None = None) -> Worker | None:
        """Return the worker whose visibility timeout applies to a holder's messages, whatever queues it consumes.

        That is the shortest among the given workers, by default the running ones. The holder wins a tie.
        """
        workers = self.running or self.workers[-1:] if among is None else among
        peers = [
            worker
            for worker in workers
            if worker.visibility_timeout and (holder is None or worker is holder or worker.can_restore_for(holder))
        ]
        return min(peers, key=lambda worker: (worker.visibility_timeout, worker is not holder), default=None)

    @cached_property
    def lacks_a_worker(self) -> bool:
        """Whether gossip revealed a worker whose journal is missing."""
        return any(gap.damage is Damage.WORKER for gap in self.account.gaps)

    @cached_property
    def unrecorded_queues(self) -> set[str]:
        """The queues of the workers that have a journal and no recorded settings, unless they have ended."""
        receivers = {(task.queue, task.receiver) for task in self.account.sample.values() if task.receiver}
        return {queue for queue, name in receivers if not self.worker(name) and self.is_alive(name) is not False}

    @cached_property
    def has_publishers(self) -> bool:
        """Whether the requests' publishers keep a journal."""
        first_tasks = [task for task in self._own_tasks if not task.parent]
        return bool(first_tasks) and all(task.published or task.unsent for task in first_tasks)

    @cached_property
    def has_other_ids(self) -> bool:
        """Whether the journals have tasks, but none of any request, although a witness confirms some requests."""
        if not self.account.sample or self._own_tasks:
            return False
        if self.account.count(Outcome.DONE):
            return True
        unknown_endings = self.account.of(Outcome.INCOMPLETE).values()
        return any(ending.cause is Reason.ONLY_WITNESSED for ending in unknown_endings)

    @cached_property
    def began(self) -> float:
        """The time of the requests' first event, in epoch seconds; infinity without any."""
        return min((task.first / SECOND for task in self._own_tasks), default=inf)

    @cached_property
    def _own_tasks(self) -> list[Task]:
        """The tasks of the account's requests. The journals may also hold earlier runs."""
        if len(self.account.endings) > _REPLAYED:
            return list(self.account.sample.values())
        tasks = self.account.own_tasks
        return [task for task_id, task in tasks.items() if find_request(task_id, tasks) in self.account.endings]

    @cached_property
    def members(self) -> dict[Successor, list[Task]]:
        """The known tasks of each chord's header, by its body."""
        members = defaultdict(list)
        for task in self.account.sample.values():
            for successor in task.successors:
                if successor.role is Role.CHORD:
                    members[successor].append(task)
        return members

    @cached_property
    def undelivered(self) -> dict[str, list[float]]:
        """The publication times of the lost messages that reached no worker, by queue; 0 and "" if unknown."""
        times = defaultdict(list)
        for ending in self._endings.values():
            task = self.account.tasks.get(ending.task)
            if ending.fate is Outcome.LOST and (task is None or ending.cause is Stage.HANDED_OVER):
                times[task.queue if task else ""].append(task.at / SECOND if task else 0.0)
        return {queue: sorted(queue_times) for queue, queue_times in times.items()}

    @cached_property
    def dropped(self) -> Counter[str]:
        """The number of lost messages that each worker received and did not start."""
        dropped = (ending for ending in self._endings.values() if ending.cause is Stage.DROPPED)
        return Counter(self.account.tasks[ending.task].receiver for ending in dropped)
