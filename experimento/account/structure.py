"""Check each request against its declared tasks, and extract the time at which each task ended."""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import accumulate
from typing import NamedTuple

from experimento.account.accounting import Account, Cause, Ending, Fate, request_of
from experimento.account.journals import Gap
from experimento.account.tasks import Stage, Task

_SUCCESSFUL = (Fate.DONE, Fate.STARTED_TWICE)


class Part(NamedTuple):
    """A task name, and the number of times that it must run in each request."""

    task: str
    times: int = 1
    optional: bool = False


def held_against(account: Account, parts: Sequence[Part], gaps: Sequence[Gap] = ()) -> Account:
    """Reclassify successful requests: LOST if a required part is missing, EFFECT_TWICE if one ran too often.

    A part counts as present if its successor was seen, or if the request had its effect although the worker died while
    running that part. A missing part gives INCOMPLETE instead if the journals lack lines or the start of the request,
    or if the part may be misnamed or belong to another workflow (see `_misfits`).
    """
    return _reclassified(account, parts, gaps) if parts else account


def _reclassified(account: Account, parts: Sequence[Part], gaps: Sequence[Gap]) -> Account:
    completed: dict[str, Counter[str]] = defaultdict(Counter)
    interrupted: dict[str, Counter[str]] = defaultdict(
        Counter
    )  # runs whose worker died; they may have been redelivered
    example_ids: dict[tuple[str, str], str] = {}  # (request, task name) → one task id
    first: dict[str, Task] = {}
    pending, failed = {}, {}
    for task_id, task in account.tasks.items():
        request = request_of(task_id, account.tasks)
        if not task.parent:
            first[request] = task
        if task.finished or task.ignored or task.stage is Stage.FINISHED:
            completed[request][task.name] += 1
            example_ids[request, task.name] = task_id
        elif task.stage is Stage.BROKEN_OFF:
            interrupted[request][task.name] += 1
        elif task.stage.is_pending:
            pending[request] = Ending(Fate.UNDER_WAY, task.stage, task_id)
        elif task.stage is Stage.FAILED:
            failed[request, task.name] = Ending(Fate.FAILED, task.stage, task_id)
    misfits = _misfits(account.tasks, parts)
    reclassified = {}
    for request, ending in account.of(*_SUCCESSFUL).items():
        before = ending.task
        for part in parts:
            times = completed[request][part.task]
            if times > part.times:
                reclassified[request] = Ending(
                    Fate.EFFECT_TWICE, Cause.TOO_MANY, example_ids[request, part.task], part.task
                )
            elif times + interrupted[request][part.task] < part.times and not (part.optional and not times):
                start = first.get(request)
                is_known = start is not None and not any(gap.may_hide(start) for gap in gaps)
                missing = Ending(Fate.LOST if is_known else Fate.INCOMPLETE, Cause.TOO_FEW, before, part.task)
                if is_known and (request, part.task) in misfits:
                    missing = replace(missing, fate=Fate.INCOMPLETE, cause=Cause.HOP_UNSEEN)
                reclassified[request] = pending.get(request) or failed.get((request, part.task)) or missing
            else:
                before = example_ids.get((request, part.task), before)
                continue
            break
    return replace(account, endings={**account.endings, **reclassified})


def _misfits(tasks: Mapping[str, Task], parts: Sequence[Part]) -> set[tuple[str, str]]:
    """Return the (request, part) pairs where the declaration may not apply.

    The request has an undeclared task, and no request with the same first task has that part.
    """
    names: dict[str, set[str]] = defaultdict(set)
    starts: dict[str, set[str]] = defaultdict(set)
    for task_id, task in tasks.items():
        request = request_of(task_id, tasks)
        names[request].add(task.name)
        if not task.parent:
            starts[request].add(task.name)
    seen = {(start, name) for request, own in starts.items() for start in own for name in names[request]}
    listed = {part.task for part in parts}
    return {
        (request, part)
        for request, own in starts.items()
        if not names[request] <= listed
        for part in listed
        if all((start, part) not in seen for start in own)
    }


def ended(account: Account, tasks: Sequence[str]) -> Mapping[str, tuple[int, ...]]:
    """Return, per request, when each of these tasks and all earlier ones had finished, in microseconds.

    Among parallel tasks, only the last to finish adds time. Requests without any known end are omitted, and those
    outside the account may be.
    """
    places = {name: place for place, name in enumerate(tasks)}
    times: dict[str, list[int]] = defaultdict(lambda: [0] * len(tasks))
    own = account.own_tasks
    for task_id, task in own.items():
        if task.ended and task.name in places:
            row = times[request_of(task_id, own)]
            row[places[task.name]] = max(row[places[task.name]], task.ended)
    return {request: _filled(row) for request, row in times.items()}


def _filled(row: list[int]) -> tuple[int, ...]:
    """Make the times non-decreasing. A task that did not run takes the previous time, or the first known one."""
    first = next(time for time in row if time)
    return tuple(accumulate((time or first * (place == 0) for place, time in enumerate(row)), max))
