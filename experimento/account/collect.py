"""Looks at an application until what it sees stands still: journals, broker and witness, in that order."""

import socket
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from itertools import chain
from math import inf
from pathlib import Path
from typing import Any

from comun.errors import ConfigurationError, StoreUnavailable
from comun.i18n.language import _
from comun.inputs.id_spelling import Spellings
from experimento.account.accounting import Account, Fate, Held, account, confirmed, request_of
from experimento.account.brokers import snapshot as broker
from experimento.account.brokers.address import BrokerAddress, with_prefix
from experimento.account.effects import Ask, Together
from experimento.account.evidence import Doubt, Source, State
from experimento.account.journals import Journals
from experimento.account.structure import Part, held_against
from experimento.account.tasks import Task
from experimento.account.witnesses.result_backend import Results
from experimento.supervision.rollback import born

_NAMESPACE = Path("/proc/self/ns/pid")  # its inode tells among which processes this one has its number
_PAUSE = 3.0  # seconds between two looks: longer than a starved worker needs from taking a message to recording it


@dataclass(frozen=True, slots=True)
class Asked:
    """What a user says of an application. Times in seconds."""

    broker_url: str = ""  # empty: there is none to look into
    prefix: str = ""
    witness: Ask | None = None
    accepted: Collection[str] | None = None
    longest: float = 600.0  # that a task takes: of another host nobody knows which processes live
    wait: float = 0.0  # for what is under way
    parts: Sequence[Part] = ()  # of which each request consists; none: nobody says so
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
    """Account for an application. What seems lost has to seem so twice: an event may be a moment behind its message.

    Of an application at work that is a matter of each request: what seems lost in the last look only is under way.

    Tells `reading` of the bytes read, and `waiting` of what is still under way, for which `is_stopped` ends the wait.
    Raises ConfigurationError, OSError and, if a broker or a witness is away at first or when the wait ends,
    StoreUnavailable.
    """
    end = time.monotonic() + asked.wait
    before: Mapping[str, str] | None = None  # doubtful request → its task
    is_second = False  # of two snapshots in a row
    while True:
        has_time = time.monotonic() < end  # before the snapshot: a slow witness must not use up the wait
        try:
            found = look(journals, asked, reading)
        except (StoreUnavailable, ConfigurationError):
            if before is None or time.monotonic() >= end or is_stopped():
                raise  # at the first look it is the address that is wrong
            time.sleep(_PAUSE)
            continue
        doubtful = found.of(Fate.LOST, Fate.INCOMPLETE)
        unseen = any(not ending.task for ending in doubtful.values())  # nobody can say that it is over
        # A request that is doubtful at another task than before has moved on.
        stuck = {name for name, ending in doubtful.items() if before and before.get(name) == ending.task}
        is_moving = len(stuck) < len(doubtful) or bool(found.of(Fate.UNDER_WAY))
        pending = has_time and not is_stopped() and (unseen or is_moving)
        if not pending and (before is not None or not doubtful):
            if is_second or not _has_done_without_end(found, journals):
                return confirmed(found, stuck)
            is_second = True
            continue
        before = {name: ending.task for name, ending in doubtful.items()}
        waiting(found)
        time.sleep(_PAUSE)


def _has_done_without_end(found: Account, journals: Journals) -> bool:
    """Tell whether a witness confirmed a request that ended after the journals were read: its times are missing."""
    done = found.of(Fate.DONE, Fate.STARTED_TWICE)
    is_unseen = bool(journals.folders) and any(not ending.task for ending in done.values())
    pending = (task_id for task_id, task in found.tasks.items() if task.stage.is_pending)
    return is_unseen or any(request_of(task_id, found.tasks) in done for task_id in pending)


def look(journals: Journals, asked: Asked, reading: Callable[[int], object] = lambda _read: None) -> Account:
    """Look once. The journals are read on both sides of the broker: a message may leave it for a worker meanwhile."""
    journals.read(reading)
    tasks = journals.tasks
    queues = {*asked.queues, *(task.queue for task in tasks.values() if task.queue)}
    held = broker.read(asked.broker, queues) if asked.broker_url else Held()
    journals.read(reading)
    lives = _Living(asked.longest)
    spelled = Spellings(chain(journals.ids(), held.ids))
    respelled = {name: own for name in asked.accepted or () if (own := spelled(name)) != name}
    if respelled:
        asked = replace(asked, accepted=[respelled.get(name, name) for name in asked.accepted or ()])
    # The witnesses come last: an effect is there before its task has ended.
    witness, effects = _effects(journals, asked, spelled)
    states, doubts = _states(journals, asked)
    doubts += witness.doubts if witness else []
    gaps = journals.gaps()

    def joined(held: Held) -> Account:
        found = account(
            tasks, held, gaps, lives=lives, effects=effects, accepted=asked.accepted, states=states, doubts=doubts,
            counts_effects=witness is None or witness.counts,
        )  # fmt: skip
        return replace(held_against(found, asked.parts, found.gaps), respelled=respelled)

    found = joined(held)
    is_doubted = any(doubt.only is None for doubt in held.doubts)
    doubt = None if is_doubted else _broker_doubt(found, asked, queues)
    return joined(replace(held, doubts=(*held.doubts, doubt))) if doubt else found


def _effects(journals: Journals, asked: Asked, spelled: Spellings) -> tuple[Together | None, Mapping[str, int] | None]:
    if asked.witness is None:
        return None, None
    tasks = journals.tasks
    witness = asked.witness if isinstance(asked.witness, Together) else Together([("command", 1, asked.witness)])
    began: dict[str, float] = {}
    for task_id, task in tasks.items():
        request = request_of(task_id, tasks)
        began[request] = min((task.first or task.at) / 1e6, began.get(request, inf))
    witness.request_of, witness.journaled = lambda name: request_of(spelled(name), tasks), began
    return witness, witness(began.keys() if asked.accepted is None else asked.accepted)


def _states(journals: Journals, asked: Asked) -> tuple[Mapping[str, State] | None, list[Doubt]]:
    """Ask the result backends for every task of the requests. Their doubts only explain: they prove no loss."""
    if asked.results is None:
        return None, []
    tasks = journals.tasks
    ids = set(tasks)
    if asked.accepted is not None:
        requests = {request_of(name, tasks) for name in asked.accepted}
        ids = {*asked.accepted, *(task_id for task_id in tasks if request_of(task_id, tasks) in requests)}
    states = asked.results(ids, with_children=ids.isdisjoint(tasks))
    return states, [Doubt(Source.WITNESS, reason, only=()) for reason in asked.results.doubts]


def _broker_doubt(found: Account, asked: Asked, queues: Collection[str]) -> Doubt | None:
    """Before calling a message lost, make sure that it does not wait in a place that was not read."""
    lost = found.of(Fate.LOST)
    if not lost:
        return None
    tasks = found.tasks
    gone = {task_id for task_id, task in tasks.items() if task.stage.is_lost and request_of(task_id, tasks) in lost}
    if not asked.broker_url:
        return Doubt(Source.BROKER, _("no se leyó ningún broker: sus mensajes pueden seguir en él")) if gone else None
    gone.update(request for request, ending in lost.items() if not ending.task)
    if gone and asked.broker.is_rabbitmq:
        return broker.unconsumed(asked.broker, _consumed_now(tasks))
    return broker.misplaced(asked.broker, queues, gone) if gone else None


def _consumed_now(tasks: Mapping[str, Task]) -> set[str]:
    """Return the queues from which a worker has received that is still alive on this host."""
    here = socket.gethostname()
    workers = {(task.queue, *task.receiver.partition("/")[::2]) for task in tasks.values() if task.receiver}
    return {queue for queue, host, process in workers if queue and host == here and _is_there(process)}


class _Living:
    """Tells whether the process that had a task last still lives; asked once for each process."""

    def __init__(self, longest: float) -> None:
        self._here = socket.gethostname()
        self._since = (time.time() - longest) * 1e6
        self._known: dict[str, bool | None] = {}

    def __call__(self, task: Task) -> bool:
        host, _slash, process = task.process.partition("/")
        if task.process not in self._known:
            self._known[task.process] = _is_there(process) if host == self._here else None
        known = self._known[task.process]
        return task.at > self._since if known is None else known


def _is_there(process: str) -> bool | None:
    """Tell whether a process is there, and not a later one with its number; None of a container, which has its own.

    No clock is asked: it may have been set.
    """
    pid, _dot, token = process.partition(".")
    began, dash, rest = token.partition("-")
    namespace = rest.rpartition("-")[0]  # the version before wrote none
    if namespace and not (_NAMESPACE.exists() and namespace == str(_NAMESPACE.stat().st_ino)):
        return None
    found = born(int(pid)) if pid.isdecimal() else None
    return found is not None and (not dash or found in (began, ""))
