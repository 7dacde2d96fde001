"""What each request of an application consists of (pure): whether it had all of that, and when each part ended."""

from collections import Counter, defaultdict
from collections.abc import Mapping, Sequence
from dataclasses import replace
from itertools import accumulate
from typing import NamedTuple

from experimento.account.accounting import Account, Cause, Ending, Fate, request_of
from experimento.account.journals import Gap
from experimento.account.tasks import Stage, Task

_WELL = (Fate.DONE, Fate.STARTED_TWICE)


class Part(NamedTuple):
    """Tasks of one name that belong to each request."""

    task: str
    times: int = 1
    optional: bool = False


def held_against(account: Account, parts: Sequence[Part], gaps: Sequence[Gap] = ()) -> Account:
    """Call lost a request that ended well without all of its parts, and done twice one that has too much of them.

    A part counts as had if what followed it was seen, or if the request had its effect although a worker ended with the
    part in its hands. Where the journals lack lines, or the beginning of a request, nobody knows. Nor is a part
    missing that may be misnamed, or belong to another workflow: see `_misfits`.
    """
    had: dict[str, Counter[str]] = defaultdict(Counter)
    cut: dict[str, Counter[str]] = defaultdict(Counter)  # whose worker ended meanwhile: it may have come again
    speaks: dict[tuple[str, str], str] = {}  # one of its tasks of each name
    first: dict[str, Task] = {}
    pending, failed = {}, {}
    for task_id, task in account.tasks.items():
        request = request_of(task_id, account.tasks)
        if not task.parent:
            first[request] = task
        if task.finished or task.ignored or task.stage is Stage.FINISHED:
            had[request][task.name] += 1
            speaks[request, task.name] = task_id
        elif task.stage is Stage.BROKEN_OFF:
            cut[request][task.name] += 1
        elif task.stage.is_pending:
            pending[request] = Ending(Fate.UNDER_WAY, task.stage, task_id)
        elif task.stage is Stage.FAILED:
            failed[request, task.name] = Ending(Fate.FAILED, task.stage, task_id)
    misfits = _misfits(account.tasks, parts) if parts else set()
    wrong = {}
    for request, ending in account.of(*_WELL).items():
        before = ending.task
        for part in parts:
            times = had[request][part.task]
            if times > part.times:
                wrong[request] = Ending(Fate.EFFECT_TWICE, Cause.TOO_MANY, speaks[request, part.task], part.task)
            elif times + cut[request][part.task] < part.times and not (part.optional and not times):
                start = first.get(request)
                is_known = start is not None and not any(gap.may_hide(start) for gap in gaps)
                missing = Ending(Fate.LOST if is_known else Fate.INCOMPLETE, Cause.TOO_FEW, before, part.task)
                if is_known and (request, part.task) in misfits:
                    missing = replace(missing, fate=Fate.INCOMPLETE, cause=Cause.HOP_UNSEEN)
                wrong[request] = pending.get(request) or failed.get((request, part.task)) or missing
            else:
                before = speaks.get((request, part.task), before)
                continue
            break
    return replace(account, endings={**account.endings, **wrong})


def _misfits(tasks: Mapping[str, Task], parts: Sequence[Part]) -> set[tuple[str, str]]:
    """Return each request with an unlisted task, and the parts that no request with the same first task has."""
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
    """Return when each request was through with each of these tasks and all before it, in microseconds.

    Of tasks that run beside each other only the one that ends last takes time. Requests of which no end is known are
    left out.
    """
    places = {name: place for place, name in enumerate(tasks)}
    times: dict[str, list[int]] = defaultdict(lambda: [0] * len(tasks))
    for task_id, task in account.tasks.items():
        if task.ended and task.name in places:
            row = times[request_of(task_id, account.tasks)]
            row[places[task.name]] = max(row[places[task.name]], task.ended)
    return {request: _filled(row) for request, row in times.items()}


def _filled(row: list[int]) -> tuple[int, ...]:
    """Give a task that did not run the time of the one before it, or at the beginning of the one after it."""
    first = next(time for time in row if time)
    return tuple(accumulate((time or first * (place == 0) for place, time in enumerate(row)), max))
