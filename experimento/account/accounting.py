"""Assign each request exactly one outcome, and locate the task at which an unsuccessful request stopped."""

from collections import Counter, defaultdict
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from itertools import groupby
from math import inf

from comun.i18n.language import _
from experimento.account.evidence import Doubt, Source, TaskState
from experimento.account.outcomes import Account, BrokerSnapshot, Ending, Outcome, Reason
from experimento.account.rules import OutcomeRules
from experimento.account.workflow import Workflow, is_poller
from experimento.journal.gaps import Damage, Gap, reads_other_queues
from experimento.journal.lazy import apply_change
from experimento.journal.tasks import Stage, Task, determine_stage, find_request

USUAL_SHARE = 0.9  # fraction of a task's runs that must publish a successor for its absence to be reported
_RIVAL_SHARE = 0.1  # fraction of a queue's messages above which scattered absences suggest another consumer


def build_account(
    tasks: Mapping[str, Task],
    held: BrokerSnapshot,
    gaps: Sequence[Gap],
    *,
    lives: Callable[[Task], bool],
    effects: Mapping[str, int] | None = None,
    accepted: Collection[str] | None = None,
    states: Mapping[str, TaskState] | None = None,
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
        requests[find_request(task_id, tasks)].append(task_id)
    effect_counts = Counter[str]()
    for name, times in (effects or {}).items():
        effect_counts[find_request(name, tasks)] += times
    request_ids = list(requests if accepted is None else dict.fromkeys(find_request(name, tasks) for name in accepted))
    doubts = [*held.doubts, *doubts]
    is_explained = effects is not None or any(doubt.source is Source.JOURNAL for doubt in doubts)
    if request_ids and not is_explained and not any(request in requests for request in request_ids):
        doubts += _doubt_unknown_ids(request_ids, states or {}, held)
    # 2. Determine the stage of each task.
    workflow = Workflow(tasks)
    returned = workflow.returned()
    for task_id, task in tasks.items():
        task.stage = determine_stage(task_id, task, held.ids, returned, lives)
        if states and task_id in states:
            task.stage = _apply_backend_state(task, states[task_id], is_last=task.request in ("", task_id))
    queues = _find_foreign_consumers(tasks, workflow, requests, effect_counts, states or {})
    if effects is None:
        queues |= _find_scattered_losses(tasks, lives)
    queues |= _apply_queue_lengths(tasks, held.counts)
    # A message whose publisher keeps no journal is known only through its receiver, or as an accepted request.
    own_tasks = [tasks[task_id] for request in request_ids for task_id in requests.get(request, ())]
    are_all_known = (
        all(task.published for task in own_tasks) if accepted is None else requests.keys() >= set(request_ids)
    )
    relevant_gaps = [gap for gap in gaps if not (are_all_known and reads_other_queues(gap, own_tasks))]
    gaps = gaps if accepted is None else relevant_gaps
    # 3. Determine the outcome of each request.
    rules = OutcomeRules(
        *(tasks, workflow, requests, held, relevant_gaps, queues),
        effects=None if effects is None else effect_counts,
        counts_effects=counts_effects,
        states=states or {},
        doubts=doubts,
        are_accepted=accepted is not None,
    )
    endings = {request: rules.ending(request) for request in request_ids}
    # 4. A request is not lost while the broker holds any of its messages, even one of a finished task.
    for task_id, stage in held.ids.items():
        request = find_request(task_id, tasks)
        is_work = task_id not in tasks or not is_poller(tasks[task_id])
        if is_work and request in endings and endings[request].fate in (Outcome.LOST, Outcome.INCOMPLETE):
            endings[request] = Ending(Outcome.UNDER_WAY, stage, task_id)
    _withhold_losses_while_queued(endings, tasks, held)
    _locate_missing_effects(endings, tasks)
    if accepted is None:  # a gap may hide whole requests
        is_partial = bool(gaps) or any(doubt.source is Source.JOURNAL for doubt in doubts)
    else:  # a gap may hide a second run, unless a witness has counted the effects
        unproved = (request for request in request_ids if not (counts_effects and effect_counts[request]))
        is_partial = _has_later_gap([tasks[name] for request in unproved for name in requests.get(request, ())], gaps)
    strangers = sum(request not in requests for request, times in effect_counts.items() if times)
    return Account(endings, tasks, strangers, tuple(doubts), is_partial, tuple(gaps))


def confirm_losses(account: Account, before: Collection[str]) -> Account:
    """Keep LOST and INCOMPLETE only for the requests in `before`; the others were moving during the snapshot."""
    doubtful = account.of(Outcome.LOST, Outcome.INCOMPLETE)
    moving = {name: Ending(Outcome.UNDER_WAY, Reason.MOVING, doubtful[name].task) for name in doubtful.keys() - before}
    return replace(account, endings=apply_change(account.endings, lambda endings: {**endings, **moving}))


def _doubt_unknown_ids(
    request_ids: Collection[str], states: Mapping[str, TaskState], snapshot: BrokerSnapshot
) -> list[Doubt]:
    """Doubt journals that contain none of the requests: the journals or the ids may be another application's."""
    if all(request in states or request in snapshot.ids for request in request_ids):
        return []
    reason = _("ningún diario conoce ninguno de estos ids: comprueba la carpeta y con qué id se conoce cada petición")
    return [Doubt(Source.JOURNAL, reason)]


def _apply_backend_state(task: Task, state: TaskState, *, is_last: bool) -> Stage:
    """Let the result backend supply the end of a task for which the journals have none."""
    if task.finished or not (task.stage.is_lost or task.stage in (Stage.IGNORED, Stage.UNSENT)):
        return task.stage
    if state in (TaskState.FAILED, TaskState.REVOKED):
        return Stage.FAILED
    # Without its start, a task's successors are unknown.
    return Stage.FINISHED if state is TaskState.SUCCEEDED and (task.started or is_last) else task.stage


def _find_foreign_consumers(
    tasks: Mapping[str, Task],
    workflow: Workflow,
    requests: Mapping[str, list[str]],
    effects: Mapping[str, int],
    states: Mapping[str, TaskState],
) -> dict[str, Reason]:
    """Return the queues that have a consumer without a journal: no known worker reads them, or an unseen task ran."""
    consumed_queues = {task.queue for task in tasks.values() if task.received}
    queues = {task.queue for task in tasks.values()} - consumed_queues
    for request, ids in requests.items():
        if unseen_ids := [task_id for task_id in ids if tasks[task_id].is_unseen and tasks[task_id].published]:
            had_effect = effects.get(request, 0) > 0 and len(unseen_ids) == len(ids)
            # Celery itself stores FAILURE for the end of a broken canvas, and REVOKED when a task is revoked.
            queues.update(
                tasks[task_id].queue
                for task_id in unseen_ids
                if had_effect or workflow.has_children(task_id) or states.get(task_id) not in (None, TaskState.REVOKED)
            )
    return dict.fromkeys(queues, Reason.NO_JOURNAL)


def _find_scattered_losses(tasks: Mapping[str, Task], is_process_alive: Callable[[Task], bool]) -> dict[str, Reason]:
    """Return the queues whose missing messages alternate with received ones, which suggests an unknown consumer.

    A killed worker loses one message during delivery, and a purge or a broker restart loses one contiguous range.
    """
    suspects = find_leaking_queues(tasks)
    queues: dict[str, list[Task]] = defaultdict(list)
    for task in tasks.values():
        if task.queue in suspects:
            queues[task.queue].append(task)
    doubted_queues = {}
    for queue, messages in queues.items():
        missing_flags = [task.stage is Stage.HANDED_OVER for task in sorted(messages, key=lambda task: task.first)]
        loss_runs = sum(is_missing for is_missing, _messages in groupby(missing_flags))
        workers = {task.receiver: task for task in messages if task.receiver}
        dead_workers = sum(not is_process_alive(replace(task, process=worker)) for worker, task in workers.items())
        if loss_runs > dead_workers + 1:
            doubted_queues[queue] = Reason.NO_JOURNAL
    return doubted_queues


def find_leaking_queues(tasks: Mapping[str, Task]) -> set[str]:
    """Return the queues that miss so many messages that the order of all their tasks matters. Stages must be set."""
    missing_counts = Counter(task.queue for task in tasks.values() if task.stage is Stage.HANDED_OVER)
    totals = Counter[str]()
    for task in tasks.values() if missing_counts else ():
        totals[task.queue] += task.copies
    return {queue for queue, messages in missing_counts.items() if messages >= _RIVAL_SHARE * totals[queue]}


def _apply_queue_lengths(tasks: Mapping[str, Task], queue_lengths: Mapping[str, int]) -> dict[str, Reason]:
    """Use queue lengths to explain missing tasks, and return the queues where that is ambiguous.

    If a queue is long enough to hold all of its missing tasks, they are marked QUEUED.
    """
    missing_by_queue: dict[str, list[Task]] = defaultdict(list)
    for task in tasks.values():
        if task.stage.is_lost:
            missing_by_queue[task.queue].append(task)
    doubted_queues = {}
    for queue, missing_tasks in missing_by_queue.items():
        if queue_lengths.get(queue, 0) >= len(missing_tasks):
            for task in missing_tasks:
                task.stage = Stage.QUEUED
        elif queue_lengths.get(queue):
            doubted_queues[queue] = Reason.SOME_WAIT
    return doubted_queues


def _withhold_losses_while_queued(
    endings: dict[str, Ending], tasks: Mapping[str, Task], snapshot: BrokerSnapshot
) -> None:
    """Withhold LOST from requests absent from the journals while the broker holds unexplained messages."""
    queued_counts = Counter(task.queue for task in tasks.values() if task.stage is Stage.QUEUED)
    unexplained_count = sum(max(0, messages - queued_counts[queue]) for queue, messages in snapshot.counts.items())
    unrecorded = [
        name
        for name, ending in endings.items()
        if not ending.task and ending.fate in (Outcome.LOST, Outcome.INCOMPLETE)
    ]
    if unexplained_count >= len(unrecorded):
        endings.update(dict.fromkeys(unrecorded, Ending(Outcome.UNDER_WAY, Stage.QUEUED)))
    elif unexplained_count:
        endings.update(dict.fromkeys(unrecorded, Ending(Outcome.INCOMPLETE, Reason.SOME_WAIT)))
    elif any(task_id not in tasks and task_id not in endings for task_id in snapshot.ids):
        lost_requests = [name for name in unrecorded if endings[name].fate is Outcome.LOST]
        endings.update(dict.fromkeys(lost_requests, Ending(Outcome.INCOMPLETE, Reason.OTHER_MESSAGES)))


def _has_later_gap(tasks: Collection[Task], gaps: Sequence[Gap]) -> bool:
    """Return whether lines are missing from the time since the first of these tasks."""
    hosts = {task.host for task in tasks}
    first = min((task.first for task in tasks), default=None)
    return first is not None and any(gap.damage is Damage.WORKER or gap.overlaps(first, inf, hosts) for gap in gaps)


def _locate_missing_effects(endings: dict[str, Ending], tasks: Mapping[str, Task]) -> None:
    """For each request without an effect, record its last task and the usual successor that was not published."""
    effectless_requests = {request for request, ending in endings.items() if ending.cause is Reason.NO_EFFECT}
    if not effectless_requests:
        return
    published_names: dict[str, set[str]] = defaultdict(set)  # task id → names of the tasks that it published
    for task in tasks.values():
        published_names[task.parent].add(task.name)
    runs = Counter[str]()
    successor_counts = Counter[tuple[str, str]]()
    for task_id, task in tasks.items():
        runs[task.name] += task.copies
        for name in published_names.get(task_id, ()):
            successor_counts[task.name, name] += task.copies
    usual_links = sorted(pair for pair, times in successor_counts.items() if times >= USUAL_SHARE * runs[pair[0]])
    task_ids = [task_id for task_id in tasks if find_request(task_id, tasks) in effectless_requests]
    names: dict[str, set[str]] = defaultdict(set)  # request → task names; any chord member may publish the body
    for task_id in task_ids:
        names[find_request(task_id, tasks)].add(tasks[task_id].name)
    for task_id in sorted(task_ids, key=lambda task_id: _measure_depth(task_id, tasks)):  # the deepest last task wins
        if not endings[request := find_request(task_id, tasks)].missing:
            name = tasks[task_id].name
            missing = next(
                (
                    successor
                    for predecessor, successor in usual_links
                    if predecessor == name and successor not in names[request]
                ),
                "",
            )
            if missing or task_id not in published_names:
                endings[request] = replace(endings[request], task=task_id, missing=missing)


def _measure_depth(task_id: str, tasks: Mapping[str, Task]) -> int:
    """Return the length of the parent chain, including the task itself."""
    visited = set[str]()
    while (task := tasks.get(task_id)) and task_id not in visited:
        visited.add(task_id)
        task_id = task.parent
    return len(visited)
