"""Choose the crashes to make, and their order, from a request without a crash."""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from celery_accounting.effects.record import EffectKind, Operation
from celery_accounting.event import Event
from celery_accounting.faults import Fault
from celery_proof.proof.compare.publications import Publications
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.gaps import GapFinder
from celery_proof.proof.model.points import CrashPoint, NextEffect, Rival
from celery_proof.proof.model.steps import CrashStep, RunShape, list_steps
from experimento.causes.trials import Situation, Trial, Victim
from experimento.journal.deliveries import Deliveries, Delivery
from experimento.journal.workers import Worker

_MAX_CALLS = 3


class _ChosenRun(NamedTuple):
    """A run to crash. `attempt` numbers the retries, and `call` the separate publications of one task name."""

    run: Delivery
    attempt: int = 1
    call: int = 1


def plan_crashes(
    events: Sequence[Event],
    workers: Mapping[str, tuple[str, Worker]],
    *,
    has_broker: bool,
    usual: UsualRequest | None = None,
    interval: float = 0.0,
) -> list[CrashPoint]:
    """Return the crashes for a request with these events, in the order of its tasks and their steps.

    `workers` maps the process id of each worker that the suite can kill to its `[[process]]` name and the worker.
    The effects in `usual` add the crashes between them, the errors and the overlaps.
    """
    finder = GapFinder(usual) if usual else None
    points = []
    for name, runs in _group_runs(events).items():
        process, worker = _find_worker(runs, workers)
        is_prefork = worker is not None and worker.pool == "prefork"
        copies = _list_copies(usual, runs) if usual else []
        chosen_runs = _choose_attempts(runs) + _choose_later_calls(runs)
        if usual and finder and (first_copies := usual.list_copies_of_first(name)):
            first_attempts = [run for run in copies if run.task in first_copies]
            chosen_runs = _choose_one_copy(chosen_runs, first_attempts, finder)
        for run, attempt, call in chosen_runs:
            gaps = finder.list_task_gaps(run) if finder else ()
            for step, effect in _list_places(RunShape.of(run, events), gaps):
                trials = _list_task_trials(Situation(step, is_prefork, has_broker))
                points += [CrashPoint(name, step, trial, attempt, process, call, effect) for trial in trials]
            if usual and finder:
                place = CrashPoint(name, CrashStep.EFFECT, Trial.TASK_ERROR, attempt, process, call)
                points += _plan_errors(place, finder.list_error_targets(run))
                overlaps = plan_overlaps(usual, interval, replace(place, trial=Trial.OVERLAP), run)
                points += [overlap for overlap in overlaps if overlap.rival is Rival.TICK or run not in copies]
        if finder and copies:
            points += _plan_copy_overlaps(finder, copies, process)
    return points


def plan_overlaps(usual: UsualRequest, interval: float, place: CrashPoint, run: Delivery) -> Iterator[CrashPoint]:
    """Yield the overlaps of a run. `interval` is 0 unless the request is a tick of a periodic task."""
    holds = [replace(place, effect=hold) for hold in GapFinder(usual).list_holds(run)]
    is_child = run.receipt is not None and run.receipt.parent not in ("", run.task)
    has_own_arguments = is_child if interval else not usual.has_fixed_arguments(run.name)
    if has_own_arguments or run.name in usual.declared.redelivered_tasks:
        yield from (replace(hold, rival=Rival.REDELIVERY) for hold in holds)
    if not interval:
        if not has_own_arguments:
            yield from (replace(hold, rival=Rival.REQUEST) for hold in holds)
        return
    if is_child and holds:
        holds.insert(0, replace(place, step=CrashStep.RESERVED))
    yield from (replace(hold, rival=Rival.TICK, interval=interval) for hold in holds)


def _list_copies(usual: UsualRequest, runs: Sequence[Delivery]) -> list[Delivery]:
    """Return those first attempts of one task that share their arguments with another, if every request has such."""
    groups = [Publications(baseline.observation).group_copies(runs[0].name) for baseline in usual.baselines]
    copy_ids = {task for group in groups[-1] for task in group} if all(groups) else set()
    return [run for run in runs if run.task in copy_ids and run.attempt == 1]


def _choose_one_copy(chosen: Sequence[_ChosenRun], copies: Sequence[Delivery], finder: GapFinder) -> list[_ChosenRun]:
    """Let the first call stand for its copies, which its trials hold back. Plan it from the one that did most."""
    first_call, *others = chosen
    busiest = max(copies, key=lambda run: len(finder.list_holds(run)), default=first_call.run)
    return [first_call._replace(run=busiest), *(other for other in others if other.run not in copies)]


def _plan_copy_overlaps(finder: GapFinder, copies: Sequence[Delivery], process: str) -> list[CrashPoint]:
    """Return the overlaps of two copies. Either may have found the work done, so plan from the one that did most."""
    holds = max(map(finder.list_holds, copies), key=len)
    place = CrashPoint(copies[0].name, CrashStep.EFFECT, Trial.COPY_OVERLAP, process=process, rival=Rival.COPY)
    return [replace(place, effect=hold) for hold in holds]


def plan_web_faults(process: str, finder: GapFinder) -> list[CrashPoint]:
    """Return the crashes of the web server's `[[process]]` between its effects, its errors and its overlaps."""
    place = CrashPoint(process, CrashStep.EFFECT, Trial.WEB_ERROR, process=process)
    trials = [trial for trial in Trial if trial.hits_web and trial.is_crash]
    crashes = [replace(place, trial=trial, effect=gap) for gap in finder.list_web_gaps() for trial in trials]
    hold = replace(place, trial=Trial.WEB_OVERLAP, rival=Rival.OWN_TASK)
    overlaps = [replace(hold, effect=write.effect, rival_task=write.task) for write in finder.list_late_writes()]
    return [*crashes, *_plan_errors(place, finder.list_error_targets(None)), *overlaps]


def _plan_errors(place: CrashPoint, targets: Sequence[NextEffect]) -> Iterator[CrashPoint]:
    for target in targets:
        faults = [Fault.REFUSED]
        if target.connection:
            faults.append(Fault.CUT)
        if target.kind.is_seen and target.kind is not EffectKind.FILE:
            faults.append(Fault.ANSWER_LOST)
        if target.kind is EffectKind.HTTP:
            faults.append(Fault.UNAVAILABLE)
        for fault in dict.fromkeys((*faults, *target.extra_faults)):
            yield replace(place, effect=target, fault=fault)


def order_crashes(points: Sequence[CrashPoint], usual_operations: Sequence[Operation] = ()) -> list[CrashPoint]:
    """Put the trials that need no restart first, but postpone the ones that can damage data.

    A fault between two effects may break the application, which ends the proof. So it follows the restarts, unless
    its task's data cannot be half written. The kinds marked `goes_last` come at the very end.
    Among errors, those of Redis come last: one may leave a lock that every request needs.
    Overlaps precede everything, since a lock or unfinished work that a fault leaves would change their result.
    """
    trials = list(Trial)
    has_restarts = any(map(is_plain_restart, points))
    atomic_tasks = _list_atomic_tasks(usual_operations) if has_restarts else set()

    def rank(point: CrashPoint) -> tuple[int, ...]:
        if point.rival:
            return ()
        spec = point.trial.spec
        may_leave_lock = bool(point.fault and point.effect and point.effect.kind is EffectKind.REDIS)
        is_between_effects = point.step is CrashStep.EFFECT
        can_go_early = point.task in atomic_tasks and spec.victim is Victim.TASK and not may_leave_lock
        is_postponed = is_between_effects and not can_go_early
        kind = trials.index(point.trial)
        return spec.goes_last, is_postponed, spec.needs_restart, is_between_effects, kind, may_leave_lock

    return sorted(points, key=rank)


def is_plain_restart(point: CrashPoint) -> bool:
    """Return whether a crash needs a restart, and is not expected to damage any data."""
    spec = point.trial.spec
    return spec.needs_restart and not spec.goes_last and point.step is not CrashStep.EFFECT


def _list_atomic_tasks(operations: Sequence[Operation]) -> set[str]:
    """Return the tasks that store at most once and call outside at most once, apart from mails and publications.

    Any fault leaves their data as it is before or after the task, and so does a crash at one of its steps.
    """
    counts = Counter[tuple[str, str, bool]]()
    for operation in operations:
        kinds = {effect.kind for effect in operation.effects} - {EffectKind.MAIL, EffectKind.PUBLISH}
        if operation.has_ended and kinds:
            counts[operation.name, operation.run, EffectKind.HTTP in kinds] += 1
    divisible_tasks = {name for (name, _run, _is_call), count in counts.items() if count > 1}
    return {operation.name for operation in operations if operation.task} - divisible_tasks


def _group_runs(events: Sequence[Event]) -> dict[str, list[Delivery]]:
    """Return the deliveries that started, by task name and in the order of their starts.

    The names are in the order of their first messages, since two slots of a pool may start those in either order.
    """
    runs = [delivery for delivery in Deliveries(events) if delivery.start and not delivery.is_poll]
    runs_by_name: dict[str, list[Delivery]] = {run.name: [] for run in sorted(runs, key=_get_first_time)}
    for run in sorted(runs, key=lambda run: _get_time(run.start)):
        runs_by_name[run.name].append(run)
    return runs_by_name


def _find_worker(runs: Sequence[Delivery], workers: Mapping[str, tuple[str, Worker]]) -> tuple[str, Worker | None]:
    """Return the first entry of `workers` that received one of these runs."""
    for run in runs:
        if run.receipt and run.receipt.process in workers:
            return workers[run.receipt.process]
    return "", None


def _choose_attempts(runs: Sequence[Delivery]) -> list[_ChosenRun]:
    """Choose the first attempt among the runs of one task name, and the last retry if there is one.

    So of several tasks with one name, as in a chord, only one is crashed. `_choose_later_calls` has the exception.
    """
    last_attempt = max(run.attempt for run in runs)
    chosen = []
    for attempt in dict.fromkeys((1, last_attempt)):
        run = next((run for run in runs if run.attempt == attempt), runs[0])
        chosen.append(_ChosenRun(run, attempt=attempt))
    return chosen


def _choose_later_calls(runs: Sequence[Delivery]) -> list[_ChosenRun]:
    """Choose further runs of a task that the request itself publishes several times.

    Each call may do something different, so the first `_MAX_CALLS` and the last are crashed.
    The first call is not returned, because `_choose_attempts` covers it.
    """
    run_by_task_id = {}
    request_by_task_id = {}
    for run in runs:
        if run.receipt and not run.receipt.parent and run.attempt == 1:
            run_by_task_id[run.task] = run
            request_by_task_id[run.task] = run.receipt.request or run.receipt.task
    if len(set(request_by_task_id.values())) < 2:  # they belong together, like the members of a chord
        return []
    calls = sorted(run_by_task_id.values(), key=lambda run: _get_time(run.receipt))
    return [
        _ChosenRun(run, call=call)
        for call, run in enumerate(calls[1:], start=2)
        if call <= _MAX_CALLS or call == len(calls)
    ]


def _list_places(shape: RunShape, gaps: Sequence[NextEffect]) -> Iterator[tuple[CrashStep, NextEffect | None]]:
    """Yield the steps of a run. The step EFFECT comes once for each gap."""
    for step in list_steps(shape):
        if step is CrashStep.EFFECT:
            yield from ((step, gap) for gap in gaps)
        else:
            yield step, None


def _list_task_trials(situation: Situation) -> Iterator[Trial]:
    """Yield the kinds of fault that can hit a task in this situation."""
    for trial in Trial:
        steps = [CrashStep(code) for code in trial.spec.steps]  # raises ValueError for a misspelled code
        if situation.step in steps and trial.is_crash and not trial.hits_web and trial.spec.is_possible(situation):
            yield trial


def _get_first_time(run: Delivery) -> int:
    """Return when a message was first seen. Its publication may be recorded late, or not at all."""
    return min(_get_time(event) for event in (run.publication, run.receipt, run.start) if event)


def _get_time(event: Event | None) -> int:
    return int(event.time) if event else 0
