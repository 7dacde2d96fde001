"""Choose the trials that a proof was asked for, and note what they leave unexamined."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

import click

from celery_accounting.effects.record import Effect, EffectKind
from celery_proof.processes.services import find_services, list_workers
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.judge.occasion import can_be_high
from celery_proof.proof.model.points import CrashPoint, name_effect
from celery_proof.proof.model.recording import list_effects, select_outside_tasks
from celery_proof.proof.observe.follower import Follower
from celery_proof.proof.observe.surveyor import CrashPlan
from celery_proof.proof.results import ProofRequest, ProofResults
from comun.i18n.language import _
from comun.text import clean
from experimento.causes.model import Fact
from experimento.causes.trials import Trial
from experimento.system.file.scaffold import format_toml_value
from experimento.system.reading import System


def record_plan(plan: CrashPlan, follower: Follower, request: ProofRequest, results: ProofResults) -> None:
    """Record the trials to run, and notes on what they do not cover."""
    if plan.has_only_view and follower.postponed.names:  # not even the view has an effect to try
        tasks = ", ".join(f"`{name}`" for name in sorted(follower.postponed.names))
        results.notes.append(Fact.of("not_planned", tasks=tasks))
        if not follower.system.tables.put.task:
            results.unexamined.append(_explain_uncrashed_web(plan, follower, request) or Fact("no_web_errors"))
        return
    if not plan.points:
        results.notes.append(Fact("request_failed"))
        return
    wanted = plan._replace(points=[point for point in plan.points if _is_wanted(point, request)])
    omitted = {point for point in wanted.points if request.is_high_only and not can_be_high(point, follower.usual)}
    optional = {point for point in wanted.points if point.may_stay_undecided}
    results.planned = frozenset(point.task for point in set(wanted.points) - omitted - optional)
    results.idle_tasks = {point.task for point in plan.points if point.process} - results.planned
    web = follower.web
    if web in request.tasks and web not in wanted.task_names:
        message = _("«{name}» no tiene dos efectos entre los que provocar una caída.", name=web)
        if not request.with_crashes:
            message = _("«{name}» no tiene ningún efecto que hacer fallar.", name=web)
        raise click.BadParameter(message, param_hint="--task")
    selected = [point for point in select_points(plan.points, request.tasks) if _is_wanted(point, request)]
    results.points = [point for point in selected if point not in omitted]
    results.omitted_trials = len(selected) - len(results.points)
    if any(point.rival for point in selected) and not any(point.rival for point in results.points):
        results.unexamined.append(Fact("low_overlaps"))
    _drop_impossible_overlaps(follower, results)
    results.owed_points = [point for point in wanted.points if point not in omitted]
    if request.is_high_only:
        results.owed_points = list(_add_worker_kills(results.owed_points, follower))
        results.points = list(_add_worker_kills(results.points, follower))
    results.task_names = follower.task_names

    usual = follower.usual
    if usual is None:
        results.unexamined.append(Fact("no_effects"))
        return
    results.usual = usual
    results.brief_tasks = _list_spared_tasks(omitted.intersection(selected), usual)
    results.has_errors = request.with_errors
    if request.with_errors and not web and not follower.system.tables.put.task:
        results.unexamined.append(Fact("no_web_errors"))
    if usual.has_guessed_sql:
        results.unexamined.append(Fact("no_rows"))
    if reason := _explain_uncrashed_web(plan, follower, request):
        results.unexamined.append(reason)
    if follower.has_relay:
        results.unexamined.append(Fact("relay"))


def _list_spared_tasks(omitted: Collection[CrashPoint], usual: UsualRequest) -> tuple[str, ...]:
    """Return the tasks that lack a trial only because they are not in `long_tasks`."""
    all_long = replace(usual.declared, is_long_by_task=dict.fromkeys(usual.runs, True))
    if_long = replace(usual, declared=all_long)
    return tuple(sorted({point.task for point in omitted if can_be_high(point, if_long)}))


def _drop_impossible_overlaps(follower: Follower, results: ProofResults) -> None:
    """Leave out the overlaps of the workers that have one slot for their queues, and say how to get two."""
    instances = follower.list_instances()
    task_overlaps = [point for point in results.points if point.rival and not point.trial.hits_web]
    for name in dict.fromkeys(point.process for point in task_overlaps if point.process):
        own_workers = list_workers([instance for instance in instances if instance.process.name == name])
        queues = {queue for worker in own_workers for queue in worker.queues}
        workers = [worker for worker in list_workers(instances) if queues.intersection(worker.queues)]
        if len(workers) == 1 and (workers[0].pool == "solo" or workers[0].concurrency == 1):
            impossible = [point for point in task_overlaps if point.process == name]
            results.notes.append(Fact.of("one_slot", name=name))
            results.points = [point for point in results.points if point not in impossible]


def _add_worker_kills(points: Sequence[CrashPoint], follower: Follower) -> Iterator[CrashPoint]:
    """Also kill the worker between two effects, if only that makes the task run again.

    A whole proof sees such a second run at the task's last steps, which `--severity high` leaves out.
    """
    workers = follower.list_workers()
    for point in points:
        yield point
        if point.trial is Trial.CHILD_KILL and point.effect:
            tasks = [worker.task(point.task) for worker in workers]
            if any(task.acks_late and not task.reject_on_worker_lost for task in tasks):
                yield replace(point, trial=Trial.WORKER_KILL)


def _is_wanted(point: CrashPoint, request: ProofRequest) -> bool:
    if point.rival:
        return request.with_overlaps
    return request.with_errors if point.fault else request.with_crashes


def _explain_uncrashed_web(plan: CrashPlan, follower: Follower, request: ProofRequest) -> Fact | None:
    """Return why the plan has no crash of the web server; None if it has one, or the request is only a task."""
    if not request.with_crashes or any(point.trial is Trial.WEB_KILL for point in plan.points):
        return None
    if follower.web:
        return Fact.of("no_web_gap", name=follower.web)
    if follower.system.tables.put.task:
        return None
    if names := list_service_names(follower.system):
        return Fact.of("silent_web", names=", ".join(f"`{name}`" for name in names))
    return Fact("no_web")


def note_trailing_effects(follower: Follower, results: ProofResults) -> None:
    """Report the effects outside tasks that were not compared.

    The web server's effects get a note, since its crash would lose them. Others are only listed as unexamined.
    """
    source_lines_by_service: dict[str, list[str]] = {}
    view_inserts = _find_view_inserts(results)
    for name, effect in follower.trailing.list_effects(follower.usual, follower.web):
        if effect.site in view_inserts:
            continue
        if name == follower.web:
            results.add_note_once(_describe_late_effect(effect))
        else:
            source_lines_by_service.setdefault(name, []).append(f"`{effect.where}`")
    if source_lines_by_service:  # these replace the general remark about a relay
        results.unexamined = [fact for fact in results.unexamined if fact.code != "relay"]
    for name, lines in source_lines_by_service.items():
        distinct_lines = ", ".join(dict.fromkeys(lines))
        results.unexamined.append(Fact.of("other_process", name=name, lines=distinct_lines))


def _find_view_inserts(results: ProofResults) -> set[str]:
    """Return the sites at which a view wrote, before its response, in a table to which its tasks usually add.

    A view's `get_or_create` does so only if it comes before its task, and then it was compared.
    """
    if results.usual is None:
        return set()
    tables = results.usual.web_profile.task_tables
    sites = set()
    for observation in filter(None, (trial.observation for trial in results.trials.values())):
        early = observation.operations[: observation.operations_before_response]
        marked = [operation for operation in observation.operations if operation.is_marked]
        effects = list_effects(select_outside_tasks([*early, *marked]))
        sites |= {effect.site for effect in effects if effect.kind is EffectKind.SQL and effect.target in tables}
    return sites


def list_service_names(system: System) -> list[str]:
    return [instance.process.name for instance in find_services(system)]


def _describe_late_effect(effect: Effect) -> Fact:
    """Return the note on a late effect of the web server. `ignore_effects` accepts only a kind that the agent sees."""
    code = "late_web" if effect.kind.is_seen else "late_unseen"
    ignore_entry = format_toml_value(name_effect(effect.kind, effect.target))
    return Fact.of(code, where=effect.where, effect=ignore_entry)


def select_points(points: Sequence[CrashPoint], tasks: Collection[str]) -> list[CrashPoint]:
    """Return the crashes of some tasks, or all. Raises click.BadParameter if the request lacks one of them."""
    if not tasks:
        return list(points)
    names = list(dict.fromkeys(point.task for point in points))
    chosen = set()
    for task in tasks:
        matches = [task] if task in names else [name for name in names if name.endswith(f".{task}")]
        if not matches:
            message = _(
                "La petición no tiene ninguna tarea «{task}». Tiene: {tasks}.",
                task=clean(task, 200),
                tasks=clean(", ".join(names), 1_000),
            )
            raise click.BadParameter(message, param_hint="--task")
        chosen.update(matches)
    return [point for point in points if point.task in chosen or point.rival_task in chosen]
