"""Check each request against its declared tasks, and extract the time at which each task ended."""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import accumulate
from typing import NamedTuple

from experimento.account.outcomes import Account, Ending, Outcome, Reason
from experimento.journal.gaps import Gap
from experimento.journal.tasks import Stage, Task, find_request

_SUCCESSFUL = (Outcome.DONE, Outcome.STARTED_TWICE)


class DeclaredTask(NamedTuple):
    """A task name, and the number of times that it must run in each request."""

    task: str
    times: int = 1
    optional: bool = False


def check_declared_tasks(account: Account, parts: Sequence[DeclaredTask], gaps: Sequence[Gap] = ()) -> Account:
    """Reclassify successful requests: LOST if a required part is missing, EFFECT_TWICE if one ran too often.

    A part counts as present if its successor was seen, or if the request had its effect although the worker died while
    running that part. A missing part gives INCOMPLETE instead if the journals lack lines or the start of the request,
    or if the part may be misnamed or belong to another workflow (see `_find_misfits`).
    """
    return _reclassify_requests(account, parts, gaps) if parts else account


def _reclassify_requests(account: Account, parts: Sequence[DeclaredTask], gaps: Sequence[Gap]) -> Account:
    completed: dict[str, Counter[str]] = defaultdict(Counter)
    interrupted: dict[str, Counter[str]] = defaultdict(Counter)  # by a death; they may have been redelivered
    example_ids: dict[tuple[str, str], str] = {}  # (request, task name) → one task id
    first: dict[str, Task] = {}
    pending = {}
    failed = {}
    for task_id, task in account.tasks.items():
        request = find_request(task_id, account.tasks)
        if not task.parent:
            first[request] = task
        if task.finished or task.ignored or task.stage is Stage.FINISHED:
            completed[request][task.name] += 1
            example_ids[request, task.name] = task_id
        elif task.stage is Stage.BROKEN_OFF:
            interrupted[request][task.name] += 1
        elif task.stage.is_pending:
            pending[request] = Ending(Outcome.UNDER_WAY, task.stage, task_id)
        elif task.stage is Stage.FAILED:
            failed[request, task.name] = Ending(Outcome.FAILED, task.stage, task_id)
    misfits = _find_misfits(account.tasks, parts)
    reclassified = {}
    for request, ending in account.of(*_SUCCESSFUL).items():
        previous_task = ending.task
        for part in parts:
            times = completed[request][part.task]
            if times > part.times:
                reclassified[request] = Ending(
                    Outcome.EFFECT_TWICE, Reason.TOO_MANY, example_ids[request, part.task], part.task
                )
            elif times + interrupted[request][part.task] < part.times and not (part.optional and not times):
                start = first.get(request)
                is_known = start is not None and not any(gap.may_hide(start) for gap in gaps)
                cause = Reason.ONLY_WITNESSED if ending.cause is Reason.NEVER_SENT else Reason.TOO_FEW
                missing = Ending(Outcome.LOST if is_known else Outcome.INCOMPLETE, cause, previous_task, part.task)
                if is_known and (request, part.task) in misfits:
                    missing = replace(missing, fate=Outcome.INCOMPLETE, cause=Reason.HOP_UNSEEN)
                reclassified[request] = pending.get(request) or failed.get((request, part.task)) or missing
            else:
                previous_task = example_ids.get((request, part.task), previous_task)
                continue
            break
    return replace(account, endings={**account.endings, **reclassified})


def _find_misfits(tasks: Mapping[str, Task], parts: Sequence[DeclaredTask]) -> set[tuple[str, str]]:
    """Return the (request, part) pairs where the declaration may not apply.

    The request has an undeclared task, and no request with the same first task has that part.
    """
    names: dict[str, set[str]] = defaultdict(set)
    starts: dict[str, set[str]] = defaultdict(set)
    for task_id, task in tasks.items():
        request = find_request(task_id, tasks)
        names[request].add(task.name)
        if not task.parent:
            starts[request].add(task.name)
    observed_pairs = {
        (start, name) for request, first_names in starts.items() for start in first_names for name in names[request]
    }
    declared_names = {part.task for part in parts}
    return {
        (request, part)
        for request, first_names in starts.items()
        if not names[request] <= declared_names
        for part in declared_names
        if all((start, part) not in observed_pairs for start in first_names)
    }


def collect_end_times(account: Account, tasks: Sequence[str]) -> Mapping[str, tuple[int, ...]]:
    """Return, per request, when each of these tasks and all earlier ones had finished, in microseconds.

    Among parallel tasks, only the last to finish adds time. Requests without any known end are omitted, and those
    outside the account may be.
    """
    columns = {name: column for column, name in enumerate(tasks)}
    times: dict[str, list[int]] = defaultdict(lambda: [0] * len(tasks))
    own_tasks = account.own_tasks
    for task_id, task in own_tasks.items():
        if task.ended and task.name in columns:
            row = times[find_request(task_id, own_tasks)]
            row[columns[task.name]] = max(row[columns[task.name]], task.ended)
    return {request: _fill_missing_times(row) for request, row in times.items()}


def _fill_missing_times(row: list[int]) -> tuple[int, ...]:
    """Make the times non-decreasing. A task that did not run takes the previous time, or the first known one."""
    first = next(time for time in row if time)
    return tuple(accumulate((time or first * (column == 0) for column, time in enumerate(row)), max))
