"""Poll an application's journals, broker and witnesses, in that order, until the account is stable."""

import socket
import time
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import Any

from comun.brokers.address import BrokerAddress, add_key_prefix
from comun.errors import ConfigurationError, StoreUnavailable
from comun.i18n.language import _
from comun.inputs.id_spelling import Spellings
from experimento.account.accounting import build_account, confirm_losses
from experimento.account.brokers.snapshot import find_misplaced_tasks, find_unconsumed_queues, read_snapshot
from experimento.account.directory import RequestDirectory, find_spellings
from experimento.account.effects import CombinedWitness
from experimento.account.evidence import Doubt, Source, TaskState
from experimento.account.outcomes import Account, BrokerSnapshot, Outcome
from experimento.account.sampling import Answers, judge_by_sample
from experimento.account.structure import DeclaredTask, check_declared_tasks
from experimento.account.surplus import describe_double_schedules, set_aside_copies
from experimento.account.witnesses.result_backend import ResultBackends
from experimento.garbage import pause_garbage_collection
from experimento.journal.containers import Container
from experimento.journal.lazy import get_loaded
from experimento.journal.reader import Journals
from experimento.journal.rotation import pin_segments
from experimento.journal.tasks import Stage, Task, find_request
from experimento.journal.uncommitted import read_publications
from experimento.journal.worker_records import Liveness, is_running, read_beats, read_workers
from experimento.journal.workers import Worker
from experimento.runs.settling import Gain, SettleLimits, SettleTimer
from experimento.sources.effects import WitnessReader

_POLL_INTERVAL = 3.0  # seconds between polls: longer than a starved worker needs to record a message that it took
_REPORT_POLLS = 5  # a worker looks for dead pool processes every 5 s, and may then wait `worker_lost_wait`, 10 s


@dataclass(frozen=True, slots=True)
class AccountQuery:
    """The sources and options for an account. Times are in seconds."""

    broker_url: str = ""  # empty: do not read a broker
    prefix: str = ""
    witness: WitnessReader | None = None
    accepted: Collection[str] | None = None
    longest: float = 600.0  # maximum task duration; used where process liveness cannot be checked
    wait: float = 0.0  # how long to wait for requests in progress
    parts: Sequence[DeclaredTask] = ()  # tasks expected in each request; empty: not checked
    transport_options: Mapping[str, Any] = field(default_factory=dict)
    tls: Mapping[str, Any] | bool = False
    queues: Collection[str] = ()  # read even if no journal names them
    results: ResultBackends | None = None
    inspect_containers: Callable[[], Sequence[Container]] = tuple  # those that the journals' processes may be in
    omitted_tasks: Collection[str] = ()  # the ids of the tasks without which their requests are judged

    @property
    def broker(self) -> BrokerAddress:
        return BrokerAddress(self.broker_url, add_key_prefix(self.transport_options, self.prefix), self.tls)


def wait_for_account(
    journals: Journals,
    asked: AccountQuery,
    *,
    reading: Callable[[int], object] = lambda _read: None,
    waiting: Callable[[Account], object] = lambda _account: None,
    is_stopped: Callable[[], bool] = lambda: False,
    timer: SettleTimer | None = None,
) -> Account:
    """Poll until the account is stable, and return it.

    A journal event may lag behind its message, so a request must appear lost in two consecutive snapshots. One that
    appears lost only in the last snapshot counts as under way.

    `reading` receives the number of bytes read, and `waiting` each provisional account. `is_stopped` ends the wait
    early, and a `timer` replaces the query's fixed `wait`. Raises ConfigurationError and OSError. Raises
    StoreUnavailable if the broker or a witness is unreachable at the first poll or when the wait ends.
    """
    timer = timer or SettleTimer(SettleLimits(asked.wait))
    with pin_segments(journals.folders):
        return _poll_until_stable(journals, asked, reading, waiting, is_stopped, timer=timer)


def _poll_until_stable(
    journals: Journals,
    query: AccountQuery,
    on_read: Callable[[int], object],
    on_wait: Callable[[Account], object],
    is_stopped: Callable[[], bool],
    *,
    timer: SettleTimer,
) -> Account:
    previous_tasks: Mapping[str, str] | None = None  # doubtful request → its task
    has_repeated = False  # whether the extra snapshot for missing times was taken
    report_polls = 0
    while True:
        had_time = not timer.is_over  # before the snapshot: a slow witness must not use up the wait
        try:
            account = take_account(journals, query, on_read)
        except StoreUnavailable, ConfigurationError:
            if previous_tasks is None or timer.is_over or is_stopped():
                raise  # a failure of the first poll suggests a wrong address
            time.sleep(_POLL_INTERVAL)
            continue
        _note_gains(timer, account)
        has_time = had_time or not timer.is_over
        doubtful = account.of(Outcome.LOST, Outcome.INCOMPLETE)
        has_unrecorded = any(not ending.task for ending in doubtful.values())  # it may still arrive
        # A request that is doubtful at another task than before has moved on.
        stuck_ids = {
            name for name, ending in doubtful.items() if previous_tasks and previous_tasks.get(name) == ending.task
        }
        # A witness may lag behind the journals. While it clears some doubts, it may clear the others.
        is_clearing = bool(doubtful) and any(name not in doubtful for name in previous_tasks or ())
        is_moving = len(stuck_ids) < len(doubtful) or is_clearing or bool(account.of(Outcome.UNDER_WAY))
        should_wait = has_time and not is_stopped() and (has_unrecorded or is_moving)
        if not should_wait and not is_stopped() and report_polls < _REPORT_POLLS and _awaits_worker_report(account):
            report_polls += 1
            should_wait = True
        if not should_wait and (previous_tasks is not None or not doubtful):
            if has_repeated or not _has_done_without_end(account, journals):
                return confirm_losses(account, stuck_ids)
            has_repeated = True
            continue
        previous_tasks = {name: ending.task for name, ending in doubtful.items()}
        on_wait(account)
        time.sleep(_POLL_INTERVAL)


def _note_gains(timer: SettleTimer, account: Account) -> None:
    """Count finished tasks too: in one queue, a burst's first tasks all run before any request ends."""
    timer.note(Gain.ENDS, len(account.endings) - account.count(Outcome.UNDER_WAY, Outcome.LOST, Outcome.INCOMPLETE))
    under_way = account.of(Outcome.UNDER_WAY)
    tasks = account.sample
    finished = (task_id for task_id, task in tasks.items() if task.finished)
    timer.note(Gain.STEPS, sum(find_request(task_id, tasks) in under_way for task_id in finished))


def _awaits_worker_report(account: Account) -> bool:
    """Return whether a live worker has yet to say if the task of a dead pool process failed or had succeeded."""
    endings = account.of(Outcome.LOST).values()
    tasks = (account.tasks[ending.task] for ending in endings if ending.cause is Stage.BROKEN_OFF)
    return any(account.alive.get(task.receiver) for task in tasks)


def _has_done_without_end(account: Account, journals: Journals) -> bool:
    """Return whether a witness confirmed a request that ended after the journals were read, so it lacks times."""
    done = get_loaded(account.of(Outcome.DONE, Outcome.STARTED_TWICE))
    is_unseen = bool(journals.folders) and any(not ending.task for ending in done.values())
    pending = (task_id for task_id, task in account.sample.items() if task.stage.is_pending)
    return is_unseen or any(find_request(task_id, account.sample) in done for task_id in pending)


@pause_garbage_collection()
def take_account(
    journals: Journals, asked: AccountQuery, reading: Callable[[int], object] = lambda _read: None
) -> Account:
    """Take one snapshot. Journals are read before and after the broker, since a worker may take a message between."""
    containers = asked.inspect_containers()  # first: a process that has ended by then has written all its events
    journals.read(reading)
    queues = {*asked.queues, *(task.queue for task in journals.sample.values() if task.queue)}
    snapshot = read_snapshot(asked.broker, queues) if asked.broker_url else BrokerSnapshot()
    journals.read(reading)
    workers = read_workers(journals.folders, containers)
    liveness = Liveness(journals.folders, containers)
    is_process_alive = _LivenessCheck(asked.longest, workers, liveness)
    answers, respelled, witness, doubts = _query_witnesses(journals, asked, snapshot)
    gaps = journals.gaps()
    double_schedules = describe_double_schedules(read_beats(journals.folders)) if asked.accepted is None else []

    def join_sources(snapshot: BrokerSnapshot) -> Account:
        def judge_tasks(tasks: Mapping[str, Task], answers: Answers) -> Account:
            tasks = _omit_tasks(tasks, asked.omitted_tasks)
            held, copies = set_aside_copies(snapshot, tasks, workers)
            account = build_account(
                tasks, held, gaps, lives=is_process_alive, effects=answers.effects, accepted=answers.accepted,
                states=answers.states, doubts=doubts, counts_effects=witness is None or witness.counts,
            )  # fmt: skip
            account = check_declared_tasks(account, asked.parts, account.gaps)
            return replace(
                account,
                respelled=respelled,
                workers=workers,
                broker=snapshot.details,
                alive=check_liveness(account, liveness),
                warnings=(*copies, *double_schedules),
                read_publications=lambda: read_publications(journals.folders),
            )

        if journals.index is None:
            return judge_tasks(journals.tasks, answers)
        return judge_by_sample(journals.index, judge_tasks, answers, held=snapshot, gaps=gaps, doubts=doubts)

    account = join_sources(snapshot)
    is_doubted = any(doubt.only is None for doubt in snapshot.doubts)
    doubt = None if is_doubted else _find_broker_doubt(account, asked, queues)
    return join_sources(replace(snapshot, doubts=(*snapshot.doubts, doubt))) if doubt else account


def _omit_tasks(tasks: Mapping[str, Task], ids: Collection[str]) -> Mapping[str, Task]:
    """Return the tasks without some, which their parents then no longer expect."""
    if not ids:
        return tasks
    kept = {task_id: task for task_id, task in tasks.items() if task_id not in ids}
    for omitted in (tasks[task_id] for task_id in ids if task_id in tasks):
        if parent := kept.get(omitted.parent):
            successors = tuple(successor for successor in parent.successors if successor.name != omitted.name)
            kept[omitted.parent] = replace(parent, successors=successors)
    return kept


def _query_witnesses(
    journals: Journals, query: AccountQuery, snapshot: BrokerSnapshot
) -> tuple[Answers, dict[str, str], CombinedWitness | None, list[Doubt]]:
    """Return the answers of clients and witnesses, the respelled accepted ids, the witness and the doubts."""
    directory = RequestDirectory(journals) if query.witness or query.results else None
    if directory and query.witness:
        spellings = directory.spellings(snapshot.ids)
    else:
        spellings = find_spellings(query.accepted, journals, snapshot.ids) if query.accepted else Spellings()
    respelled = {name: spelling for name in query.accepted or () if (spelling := spellings(name)) != name}
    if respelled:
        query = replace(query, accepted=[respelled.get(name, name) for name in query.accepted or ()])
    if directory is None:
        return Answers(query.accepted), respelled, None, []
    # Query the witnesses last: every task that the journals show as finished has already had its effect.
    witness, effects = _query_effects(directory, query, spellings)
    states, doubts = _query_states(directory, query)
    return Answers(query.accepted, effects, states), respelled, witness, doubts + (witness.doubts if witness else [])


def _query_effects(
    directory: RequestDirectory, query: AccountQuery, spellings: Spellings
) -> tuple[CombinedWitness | None, Mapping[str, int] | None]:
    if query.witness is None:
        return None, None
    witness = (
        query.witness
        if isinstance(query.witness, CombinedWitness)
        else CombinedWitness([("command", 1, query.witness)])
    )
    witness.request_of = lambda name: directory.request_of(spellings(name))
    witness.journaled = directory.began
    witness.is_task = directory.is_task
    witness.find_sole_tasks = directory.find_sole_tasks
    return witness, witness(directory.began.keys() if query.accepted is None else query.accepted)


def _query_states(
    directory: RequestDirectory, query: AccountQuery
) -> tuple[Mapping[str, TaskState] | None, list[Doubt]]:
    """Query the result backends for every task of the requests. Their doubts are informational only."""
    if query.results is None:
        return None, []
    if query.accepted is None:
        ids = set(directory.task_ids())
    else:
        requests = set(map(directory.request_of, query.accepted))
        ids = {*query.accepted, *(name for name in directory.task_ids() if directory.request_of(name) in requests)}
    states = query.results(ids, with_children=ids.isdisjoint(directory.task_ids()))
    return states, [Doubt(Source.WITNESS, reason, only=()) for reason in query.results.doubts]


def _find_broker_doubt(account: Account, query: AccountQuery, queues: Collection[str]) -> Doubt | None:
    """Return a doubt if messages that appear lost may be waiting somewhere that was not read."""
    lost = account.of(Outcome.LOST)
    if not lost:
        return None
    tasks = account.sample
    missing_ids = {
        task_id for task_id, task in tasks.items() if task.stage.is_lost and find_request(task_id, tasks) in lost
    }
    if not query.broker_url:
        return (
            Doubt(Source.BROKER, _("no se leyó ningún broker: sus mensajes pueden seguir en él"))
            if missing_ids
            else None
        )
    missing_ids.update(request for request, ending in lost.items() if not ending.task)
    if missing_ids and query.broker.is_rabbitmq:
        return find_unconsumed_queues(query.broker, _list_consumed_queues(tasks))
    return find_misplaced_tasks(query.broker, queues, missing_ids) if missing_ids else None


def check_liveness(account: Account, liveness: Liveness | None = None) -> dict[str, bool | None]:
    """Return whether the processes that received a task, or still have a run of it, are alive."""
    liveness = liveness or Liveness()
    tasks = account.sample.values()
    receivers = {name: task.receiver for task in tasks for name in (task.receiver, *task.runners) if name}
    return {name: _check_process(liveness, name, receiver) for name, receiver in receivers.items()}


def _check_process(liveness: Liveness, name: str, receiver: str) -> bool | None:
    host, _slash, process = name.partition("/")
    return liveness.check(host, process, receiver.partition("/")[2])


def _list_consumed_queues(tasks: Mapping[str, Task]) -> set[str]:
    """Return the queues from which a live worker on this host has received."""
    hostname = socket.gethostname()
    workers = {(task.queue, *task.receiver.partition("/")[::2]) for task in tasks.values() if task.receiver}
    return {queue for queue, host, process in workers if queue and host == hostname and is_running(process)}


class _LivenessCheck:
    """Cached check of whether a task's last process is alive. Falls back to the age of the task's last event."""

    def __init__(self, longest: float, workers: Sequence[Worker] = (), liveness: Liveness | None = None) -> None:
        self._amqp_workers = {
            worker.key: worker for worker in workers if worker.is_alive and worker.transport == "amqp"
        }
        self._liveness = liveness or Liveness()
        self._since = (time.time() - longest) * 1e6
        self._cache: dict[str, bool | None] = {}

    def __call__(self, task: Task) -> bool:
        if task.process not in self._cache:
            self._cache[task.process] = _check_process(self._liveness, task.process, task.receiver)
        is_alive = self._cache[task.process]
        return task.at > self._since if is_alive is None or (not is_alive and self._is_still_held(task)) else is_alive

    def _is_still_held(self, task: Task) -> bool:
        """Return whether a live worker has the unacknowledged message of its dead child. RabbitMQ does not list it."""
        worker = self._amqp_workers.get(task.receiver)
        return worker is not None and task.is_open and not task.finished and worker.task(task.name).acks_late
