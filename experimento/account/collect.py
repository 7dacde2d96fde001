"""Poll an application's journals, broker and witnesses, in that order, until the account is stable."""

import gc
import socket
import time
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from contextlib import contextmanager
from dataclasses import dataclass, field, replace
from typing import Any

from comun.errors import ConfigurationError, StoreUnavailable
from comun.i18n.language import _
from comun.inputs.id_spelling import Spellings
from experimento.account.accounting import Account, Fate, Held, account, confirmed, request_of
from experimento.account.brokers import snapshot as broker
from experimento.account.brokers.address import BrokerAddress, with_prefix
from experimento.account.directory import Directory, spellings_of
from experimento.account.effects import Ask, Together
from experimento.account.evidence import Doubt, Source, State
from experimento.account.folding.sampling import Answers, sampled
from experimento.account.journals import Journals
from experimento.account.lazy import loaded
from experimento.account.pins import pinned
from experimento.account.structure import Part, held_against
from experimento.account.tasks import Task
from experimento.account.witnesses.result_backend import Results
from experimento.account.worker_records import is_running, liveness, read_workers
from experimento.findings.worker import Worker

_PAUSE = 3.0  # seconds between polls: longer than a starved worker needs to record a message that it took


@dataclass(frozen=True, slots=True)
class Asked:
    """The sources and options for an account. Times are in seconds."""

    broker_url: str = ""  # empty: do not read a broker
    prefix: str = ""
    witness: Ask | None = None
    accepted: Collection[str] | None = None
    longest: float = 600.0  # maximum task duration; used where process liveness cannot be checked
    wait: float = 0.0  # how long to wait for requests in progress
    parts: Sequence[Part] = ()  # tasks expected in each request; empty: not checked
    transport_options: Mapping[str, Any] = field(default_factory=dict)
    tls: Mapping[str, Any] | bool = False
    queues: Collection[str] = ()  # read even if no journal names them
    results: Results | None = None

    @property
    def broker(self) -> BrokerAddress:
        return BrokerAddress(self.broker_url, with_prefix(self.transport_options, self.prefix), self.tls)


def settled(
    journals: Journals,
    asked: Asked,
    *,
    reading: Callable[[int], object] = lambda _read: None,
    waiting: Callable[[Account], object] = lambda _account: None,
    is_stopped: Callable[[], bool] = lambda: False,
) -> Account:
    """Poll until the account is stable, and return it.

    A journal event may lag behind its message, so a request must appear lost in two consecutive snapshots. One that
    appears lost only in the last snapshot counts as under way.

    `reading` receives the number of bytes read, and `waiting` each provisional account. `is_stopped` ends the wait
    early. Raises ConfigurationError and OSError. Raises StoreUnavailable if the broker or a witness is unreachable at
    the first poll or when the wait ends.
    """
    with pinned(journals.folders):
        return _poll(journals, asked, reading, waiting, is_stopped)


def _poll(
    journals: Journals,
    asked: Asked,
    reading: Callable[[int], object],
    waiting: Callable[[Account], object],
    is_stopped: Callable[[], bool],
) -> Account:
    deadline = time.monotonic() + asked.wait
    before: Mapping[str, str] | None = None  # doubtful request → its task
    is_second = False  # whether the extra snapshot for missing times was taken
    while True:
        has_time = time.monotonic() < deadline  # before the snapshot: a slow witness must not use up the wait
        try:
            current = look(journals, asked, reading)
        except (StoreUnavailable, ConfigurationError):
            if before is None or time.monotonic() >= deadline or is_stopped():
                raise  # a failure of the first poll suggests a wrong address
            time.sleep(_PAUSE)
            continue
        doubtful = current.of(Fate.LOST, Fate.INCOMPLETE)
        unseen = any(not ending.task for ending in doubtful.values())  # no journal has it, so it may still arrive
        # A request that is doubtful at another task than before has moved on.
        stuck = {name for name, ending in doubtful.items() if before and before.get(name) == ending.task}
        is_moving = len(stuck) < len(doubtful) or bool(current.of(Fate.UNDER_WAY))
        pending = has_time and not is_stopped() and (unseen or is_moving)
        if not pending and (before is not None or not doubtful):
            if is_second or not _has_done_without_end(current, journals):
                return confirmed(current, stuck)
            is_second = True
            continue
        before = {name: ending.task for name, ending in doubtful.items()}
        waiting(current)
        time.sleep(_PAUSE)


def _has_done_without_end(found: Account, journals: Journals) -> bool:
    """Return whether a witness confirmed a request that ended after the journals were read, so it lacks times."""
    done = loaded(found.of(Fate.DONE, Fate.STARTED_TWICE))
    is_unseen = bool(journals.folders) and any(not ending.task for ending in done.values())
    pending = (task_id for task_id, task in found.sample.items() if task.stage.is_pending)
    return is_unseen or any(request_of(task_id, found.sample) in done for task_id in pending)


@contextmanager
def _without_collection() -> Iterator[None]:
    """Pause the garbage collector, which would scan all tasks again and again while they are being built."""
    was_enabled = gc.isenabled()
    gc.disable()
    try:
        yield
    finally:
        if was_enabled:
            gc.enable()


@_without_collection()
def look(journals: Journals, asked: Asked, reading: Callable[[int], object] = lambda _read: None) -> Account:
    """Take one snapshot. Journals are read before and after the broker, since a worker may take a message between."""
    journals.read(reading)
    queues = {*asked.queues, *(task.queue for task in journals.sample.values() if task.queue)}
    held = broker.read(asked.broker, queues) if asked.broker_url else Held()
    journals.read(reading)
    workers = read_workers(journals.folders)
    lives = _Liveness(asked.longest, workers)
    answers, respelled, witness, doubts = _ask(journals, asked, held)
    gaps = journals.gaps()

    def joined(held: Held) -> Account:
        def judge(tasks: Mapping[str, Task], answers: Answers) -> Account:
            result = account(
                tasks, held, gaps, lives=lives, effects=answers.effects, accepted=answers.accepted,
                states=answers.states, doubts=doubts, counts_effects=witness is None or witness.counts,
            )  # fmt: skip
            result = held_against(result, asked.parts, result.gaps)
            return replace(result, respelled=respelled, workers=workers, broker=held.details, alive=liveness(result))

        if journals.index is None:
            return judge(journals.tasks, answers)
        return sampled(journals.index, judge, answers, held=held, gaps=gaps, doubts=doubts)

    result = joined(held)
    is_doubted = any(doubt.only is None for doubt in held.doubts)
    doubt = None if is_doubted else _broker_doubt(result, asked, queues)
    return joined(replace(held, doubts=(*held.doubts, doubt))) if doubt else result


def _ask(journals: Journals, asked: Asked, held: Held) -> tuple[Answers, dict[str, str], Together | None, list[Doubt]]:
    """Return the answers of clients and witnesses, the respelled accepted ids, the witness and the doubts."""
    directory = Directory(journals) if asked.witness or asked.results else None
    if directory and asked.witness:
        spelled = directory.spellings(held.ids)
    else:
        spelled = spellings_of(asked.accepted, journals, held.ids) if asked.accepted else Spellings()
    respelled = {name: own for name in asked.accepted or () if (own := spelled(name)) != name}
    if respelled:
        asked = replace(asked, accepted=[respelled.get(name, name) for name in asked.accepted or ()])
    if directory is None:
        return Answers(asked.accepted), respelled, None, []
    # Query the witnesses last: every task that the journals show as finished has already had its effect.
    witness, effects = _effects(directory, asked, spelled)
    states, doubts = _states(directory, asked)
    return Answers(asked.accepted, effects, states), respelled, witness, doubts + (witness.doubts if witness else [])


def _effects(
    directory: Directory, asked: Asked, spelled: Spellings
) -> tuple[Together | None, Mapping[str, int] | None]:
    if asked.witness is None:
        return None, None
    witness = asked.witness if isinstance(asked.witness, Together) else Together([("command", 1, asked.witness)])
    witness.request_of, witness.journaled = lambda name: directory.request_of(spelled(name)), directory.began
    return witness, witness(directory.began.keys() if asked.accepted is None else asked.accepted)


def _states(directory: Directory, asked: Asked) -> tuple[Mapping[str, State] | None, list[Doubt]]:
    """Query the result backends for every task of the requests. Their doubts are informational only."""
    if asked.results is None:
        return None, []
    if asked.accepted is None:
        ids = set(directory.task_ids())
    else:
        requests = set(map(directory.request_of, asked.accepted))
        ids = {*asked.accepted, *(name for name in directory.task_ids() if directory.request_of(name) in requests)}
    states = asked.results(ids, with_children=ids.isdisjoint(directory.task_ids()))
    return states, [Doubt(Source.WITNESS, reason, only=()) for reason in asked.results.doubts]


def _broker_doubt(found: Account, asked: Asked, queues: Collection[str]) -> Doubt | None:
    """Return a doubt if messages that appear lost may be waiting somewhere that was not read."""
    lost = found.of(Fate.LOST)
    if not lost:
        return None
    tasks = found.sample
    gone = {task_id for task_id, task in tasks.items() if task.stage.is_lost and request_of(task_id, tasks) in lost}
    if not asked.broker_url:
        return Doubt(Source.BROKER, _("no se leyó ningún broker: sus mensajes pueden seguir en él")) if gone else None
    gone.update(request for request, ending in lost.items() if not ending.task)
    if gone and asked.broker.is_rabbitmq:
        return broker.unconsumed(asked.broker, _consumed_now(tasks))
    return broker.misplaced(asked.broker, queues, gone) if gone else None


def _consumed_now(tasks: Mapping[str, Task]) -> set[str]:
    """Return the queues from which a live worker on this host has received."""
    here = socket.gethostname()
    workers = {(task.queue, *task.receiver.partition("/")[::2]) for task in tasks.values() if task.receiver}
    return {queue for queue, host, process in workers if queue and host == here and is_running(process)}


class _Liveness:
    """Cached check of whether a task's last process is alive. Falls back to the age of the task's last event."""

    def __init__(self, longest: float, workers: Sequence[Worker] = ()) -> None:
        self._on_rabbitmq = {worker.key: worker for worker in workers if worker.is_alive and worker.transport == "amqp"}
        self._here = socket.gethostname()
        self._since = (time.time() - longest) * 1e6
        self._known: dict[str, bool | None] = {}

    def __call__(self, task: Task) -> bool:
        host, _slash, process = task.process.partition("/")
        if task.process not in self._known:
            self._known[task.process] = is_running(process) if host == self._here else None
        known = self._known[task.process]
        return task.at > self._since if known is None or (not known and self._is_still_held(task)) else known

    def _is_still_held(self, task: Task) -> bool:
        """Return whether a live worker has the unacknowledged message of its dead child. RabbitMQ does not list it."""
        worker = self._on_rabbitmq.get(task.receiver)
        return worker is not None and task.is_open and not task.finished and worker.task(task.name).acks_late
