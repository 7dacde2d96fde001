"""Assign each request exactly one outcome, and locate the task at which an unsuccessful request stopped."""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from itertools import groupby
from math import inf

from comun.i18n.language import _
from experimento.account.endings import Account, Cause, Ending, Fate, Held, request_of
from experimento.account.evidence import Doubt, Source, State
from experimento.account.gaps import Damage, Gap, reads_other_queues
from experimento.account.lazy import changed
from experimento.account.rules import Rules
from experimento.account.tasks import Stage, Task, settle
from experimento.account.workflow import Workflow, is_poller

__all__ = ["Account", "Cause", "Ending", "Fate", "Held", "account", "confirmed", "request_of"]

USUAL = 0.9  # fraction of a task's runs that must publish a successor for its absence to be reported
_RIVAL_SHARE = 0.1  # fraction of a queue's messages above which scattered absences suggest another consumer


def account(
    tasks: Mapping[str, Task],
    held: Held,
    gaps: Sequence[Gap],
    *,
    lives: Callable[[Task], bool],
    effects: Mapping[str, int] | None = None,
    accepted: Collection[str] | None = None,
    states: Mapping[str, State] | None = None,
    doubts: Sequence[Doubt] = (),
    counts_effects: bool = True,
) -> Account:
    """Join the journals with the broker's contents and the witnesses' answers.

    - `lives`: returns whether the last process that handled a task is still alive.
    - `effects`: the number of effects per request, or None without a witness.
    - `accepted`: the requests to account for, or None for all those in the journals.
    - `states`: result backend states by task id.
    - `doubts`: reasons to distrust a source.
    - `counts_effects`: False if the witness reports only whether an effect exists.

    `effects` and `accepted` may identify a request by the id of any of its tasks.
    """
    # 1. Group tasks and effects by request.
    requests: dict[str, list[str]] = defaultdict(list)
    for task_id in tasks:
        requests[request_of(task_id, tasks)].append(task_id)
    effect_counts = Counter[str]()
    for name, times in (effects or {}).items():
        effect_counts[request_of(name, tasks)] += times
    asked = list(requests if accepted is None else dict.fromkeys(request_of(name, tasks) for name in accepted))
    doubts = [*held.doubts, *doubts]
    is_explained = effects is not None or any(doubt.source is Source.JOURNAL for doubt in doubts)
    if asked and not is_explained and not any(request in requests for request in asked):
        doubts += _unknown_ids(asked, states or {}, held)
    # 2. Determine the stage of each task.
    workflow = Workflow(tasks)
    returned = workflow.returned()
    for task_id, task in tasks.items():
        task.stage = settle(task_id, task, held.ids, returned, lives)
        if states and task_id in states:
            task.stage = _with_state(task, states[task_id], is_last=task.request in ("", task_id))
    queues = _foreign_consumers(tasks, workflow, requests, effect_counts, states or {})
    if effects is None:
        queues |= _scattered(tasks, lives)
    queues |= _counted(tasks, held.counts)
    # A message whose publisher keeps no journal is known only through its receiver, or as an accepted request.
    own = [tasks[task_id] for request in asked for task_id in requests.get(request, ())]
    are_all_known = all(task.published for task in own) if accepted is None else requests.keys() >= set(asked)
    relevant = [gap for gap in gaps if not (are_all_known and reads_other_queues(gap, own))]
    gaps = gaps if accepted is None else relevant
    # 3. Determine the outcome of each request.
    rules = Rules(
        *(tasks, workflow, requests, held, relevant, queues),
        effects=None if effects is None else effect_counts,
        counts_effects=counts_effects,
        states=states or {},
        doubts=doubts,
        are_accepted=accepted is not None,
    )
    endings = {request: rules.ending(request) for request in asked}
    # 4. A request is not lost while the broker holds any of its messages, even one of a finished task.
    for task_id, stage in held.ids.items():
        request = request_of(task_id, tasks)
        is_work = task_id not in tasks or not is_poller(tasks[task_id])
        if is_work and request in endings and endings[request].fate in (Fate.LOST, Fate.INCOMPLETE):
            endings[request] = Ending(Fate.UNDER_WAY, stage, task_id)
    _excuse_waiting(endings, tasks, held)
    _locate_missing_effects(endings, tasks)
    if accepted is None:  # a gap may hide whole requests
        is_partial = bool(gaps) or any(doubt.source is Source.JOURNAL for doubt in doubts)
    else:  # a gap may hide a second run, unless a witness has counted the effects
        unproved = (request for request in asked if not (counts_effects and effect_counts[request]))
        is_partial = _has_later_gap([tasks[name] for request in unproved for name in requests.get(request, ())], gaps)
    strangers = sum(request not in requests for request, times in effect_counts.items() if times)
    return Account(endings, tasks, strangers, tuple(doubts), is_partial, tuple(gaps))


def confirmed(account: Account, before: Collection[str]) -> Account:
    """Keep LOST and INCOMPLETE only for the requests in `before`; the others were moving during the snapshot."""
    doubtful = account.of(Fate.LOST, Fate.INCOMPLETE)
    moving = {name: Ending(Fate.UNDER_WAY, Cause.MOVING, doubtful[name].task) for name in doubtful.keys() - before}
    return replace(account, endings=changed(account.endings, lambda endings: {**endings, **moving}))


def _unknown_ids(asked: Collection[str], states: Mapping[str, State], held: Held) -> list[Doubt]:
    """Doubt journals that contain none of the requests: the journals or the ids may be another application's."""
    if all(request in states or request in held.ids for request in asked):
        return []
    reason = _("ningún diario conoce ninguno de estos ids: comprueba la carpeta y con qué id se conoce cada petición")
    return [Doubt(Source.JOURNAL, reason)]


def _with_state(task: Task, state: State, *, is_last: bool) -> Stage:
    """Let the result backend supply the end of a task for which the journals have none."""
    if task.finished or not (task.stage.is_lost or task.stage in (Stage.IGNORED, Stage.UNSENT)):
        return task.stage
    if state in (State.FAILED, State.REVOKED):
        return Stage.FAILED
    # Without its start, a task's successors are unknown.
    return Stage.FINISHED if state is State.SUCCEEDED and (task.started or is_last) else task.stage


def _foreign_consumers(
    tasks: Mapping[str, Task],
    workflow: Workflow,
    requests: Mapping[str, list[str]],
    effects: Mapping[str, int],
    states: Mapping[str, State],
) -> dict[str, Cause]:
    """Return the queues that have a consumer without a journal: no known worker reads them, or an unseen task ran."""
    read = {task.queue for task in tasks.values() if task.received}
    queues = {task.queue for task in tasks.values()} - read
    for request, ids in requests.items():
        if unseen := [task_id for task_id in ids if tasks[task_id].is_unseen and tasks[task_id].published]:
            had_effect = effects.get(request, 0) > 0 and len(unseen) == len(ids)
            # Celery itself stores FAILURE for the end of a broken canvas, and REVOKED when a task is revoked.
            queues.update(
                tasks[task_id].queue
                for task_id in unseen
                if had_effect or workflow.has_children(task_id) or states.get(task_id) not in (None, State.REVOKED)
            )
    return dict.fromkeys(queues, Cause.NO_JOURNAL)


def _scattered(tasks: Mapping[str, Task], lives: Callable[[Task], bool]) -> dict[str, Cause]:
    """Return the queues whose missing messages alternate with received ones, which suggests an unknown consumer.

    A killed worker loses one message during delivery, and a purge or a broker restart loses one contiguous range.
    """
    suspects = leaking_queues(tasks)
    queues: dict[str, list[Task]] = defaultdict(list)
    for task in tasks.values():
        if task.queue in suspects:
            queues[task.queue].append(task)
    doubted = {}
    for queue, messages in queues.items():
        gone = [task.stage is Stage.HANDED_OVER for task in sorted(messages, key=lambda task: task.first)]
        stretches = sum(is_gone for is_gone, _messages in groupby(gone))
        workers = {task.receiver: task for task in messages if task.receiver}
        ended = sum(not lives(replace(task, process=worker)) for worker, task in workers.items())
        if stretches > ended + 1:
            doubted[queue] = Cause.NO_JOURNAL
    return doubted


def leaking_queues(tasks: Mapping[str, Task]) -> set[str]:
    """Return the queues that miss so many messages that the order of all their tasks matters. Stages must be set."""
    gone = Counter(task.queue for task in tasks.values() if task.stage is Stage.HANDED_OVER)
    totals = Counter[str]()
    for task in tasks.values() if gone else ():
        totals[task.queue] += task.copies
    return {queue for queue, messages in gone.items() if messages >= _RIVAL_SHARE * totals[queue]}


def _counted(tasks: Mapping[str, Task], waiting: Mapping[str, int]) -> dict[str, Cause]:
    """Use queue lengths to explain missing tasks, and return the queues where that is ambiguous.

    If a queue is long enough to hold all of its missing tasks, they are marked QUEUED.
    """
    lost: dict[str, list[Task]] = defaultdict(list)
    for task in tasks.values():
        if task.stage.is_lost:
            lost[task.queue].append(task)
    doubted = {}
    for queue, gone in lost.items():
        if waiting.get(queue, 0) >= len(gone):
            for task in gone:
                task.stage = Stage.QUEUED
        elif waiting.get(queue):
            doubted[queue] = Cause.SOME_WAIT
    return doubted


def _excuse_waiting(endings: dict[str, Ending], tasks: Mapping[str, Task], held: Held) -> None:
    """Withhold LOST from requests absent from the journals while the broker holds unexplained messages."""
    known = Counter(task.queue for task in tasks.values() if task.stage is Stage.QUEUED)
    spare = sum(max(0, messages - known[queue]) for queue, messages in held.counts.items())
    unseen = [name for name, end in endings.items() if not end.task and end.fate in (Fate.LOST, Fate.INCOMPLETE)]
    if spare >= len(unseen):
        endings.update(dict.fromkeys(unseen, Ending(Fate.UNDER_WAY, Stage.QUEUED)))
    elif spare:
        endings.update(dict.fromkeys(unseen, Ending(Fate.INCOMPLETE, Cause.SOME_WAIT)))
    elif any(task_id not in tasks and task_id not in endings for task_id in held.ids):
        lost = [name for name in unseen if endings[name].fate is Fate.LOST]
        endings.update(dict.fromkeys(lost, Ending(Fate.INCOMPLETE, Cause.OTHER_MESSAGES)))


def _has_later_gap(tasks: Collection[Task], gaps: Sequence[Gap]) -> bool:
    """Return whether lines are missing from the time since the first of these tasks."""
    hosts, first = {task.host for task in tasks}, min((task.first for task in tasks), default=None)
    return first is not None and any(gap.damage is Damage.WORKER or gap.overlaps(first, inf, hosts) for gap in gaps)


def _locate_missing_effects(endings: dict[str, Ending], tasks: Mapping[str, Task]) -> None:
    """For each request without an effect, record its last task and the usual successor that was not published."""
    silent = {request for request, ending in endings.items() if ending.cause is Cause.NO_EFFECT}
    if not silent:
        return
    sent: dict[str, set[str]] = defaultdict(set)  # task id → names of the tasks that it published
    for task in tasks.values():
        sent[task.parent].add(task.name)
    runs, followed = Counter[str](), Counter[tuple[str, str]]()
    for task_id, task in tasks.items():
        runs[task.name] += task.copies
        for name in sent.get(task_id, ()):
            followed[task.name, name] += task.copies
    usual = sorted(pair for pair, times in followed.items() if times >= USUAL * runs[pair[0]])
    theirs = [task_id for task_id in tasks if request_of(task_id, tasks) in silent]
    names: dict[str, set[str]] = defaultdict(set)  # request → task names; any chord member may publish the body
    for task_id in theirs:
        names[request_of(task_id, tasks)].add(tasks[task_id].name)
    for task_id in sorted(theirs, key=lambda task_id: _depth(task_id, tasks)):  # the deepest last task wins
        if not endings[request := request_of(task_id, tasks)].missing:
            name = tasks[task_id].name
            missing = next((after for before, after in usual if before == name and after not in names[request]), "")
            if missing or task_id not in sent:
                endings[request] = replace(endings[request], task=task_id, missing=missing)


def _depth(task_id: str, tasks: Mapping[str, Task]) -> int:
    """Return the length of the parent chain, including the task itself."""
    passed = set[str]()
    while (task := tasks.get(task_id)) and task_id not in passed:
        passed.add(task_id)
        task_id = task.parent
    return len(passed)
