"""Choose the changes that remove all of an application's risks together.

One change may bring another risk: late acknowledgement adds the run to the time that a message is held. The changes
are therefore applied to a copy of the settings, and the causes predict again, until no risk has a change left.
"""

from collections.abc import Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from celery_proof.diagnosis import hold_time
from celery_proof.diagnosis.acceptance import names_risk
from celery_proof.diagnosis.deployment import RESTORE_QUEUE, Change, Deployment, Prediction, Scope, name_publishers
from celery_proof.diagnosis.model import Acceptance
from celery_proof.diagnosis.patch import Patch, Snippet, write_services, write_settings
from celery_proof.diagnosis.risks import list_accepted_predictions, list_predictions, list_risks
from experimento.causes.catalogue import Diagnosis
from experimento.causes.model import Fact
from experimento.journal.workers import Configuration, Publisher, Worker

_Edit = tuple[Configuration | None, str, Change]  # with the task that it concerns

_TIMEOUTS = ("visibility_timeout", "consumer_timeout")
_MAX_ROUNDS = 10
_TASK_FIELDS = {"acks_on_failure_or_timeout": "acks_on_timeout"}  # options whose recorded field has another name
_WORKER_FIELDS = {
    "worker_prefetch_multiplier": "prefetch_multiplier",
    "worker_enable_remote_control": "remote_control",
    "broker_connection_retry": "reconnects",
    "broker_connection_max_retries": "max_reconnections",
    "worker_cancel_long_running_tasks_on_connection_loss": "cancels_on_disconnection",
    "worker_deduplicate_successful_tasks": "deduplicates",
    "broker_heartbeat": "heartbeat",
    "task_default_delivery_mode": "persistent_messages",
    "unacked_restore_interval": "restore_period",
    "unacked_restore_throttle": "restore_period",
    "visibility_timeout": "visibility_timeout",
    "ack_emulation": "ack_emulation",
    "confirm_publish": "confirm_publish",
}


def plan_patch(deployment: Deployment, tables: Sequence[Acceptance] = ()) -> Patch:
    """Return the text to paste, its prices, and the risks that it leaves. It ignores those that `tables` name."""
    changed = deployment
    steps: dict[tuple[str, str, Scope, str], tuple[Configuration | None, Change]] = {}
    publisher_steps: dict[tuple[str, str], tuple[Publisher, Change]] = {}
    for _round in range(_MAX_ROUNDS):
        pending = [
            (prediction, change)
            for _diagnosis, prediction in _list_open_predictions(changed, tables)
            for change in prediction.changes
        ]
        # A timeout depends on every other change, so it comes last.
        round_steps = {}
        for prediction, change in [step for step in pending if step[1].name not in _TIMEOUTS] or pending:
            if publisher := prediction.publisher:
                publisher_steps[publisher.key, change.name] = publisher, change
                changed = _change_publisher(changed, publisher, change)
                continue
            worker = prediction.worker
            task = prediction.task if change.scope is Scope.TASK else ""
            round_steps[worker.key if worker else "", task, change.scope, change.name] = prediction, change
        for owner, prediction, change in _list_kept_choices(changed):
            if (owner, "", Scope.SETTING, f"task_{change.name}") in round_steps:
                round_steps[owner, prediction.task, change.scope, change.name] = prediction, change
        for key, (prediction, change) in round_steps.items():
            steps[key] = prediction.worker.configuration if prediction.worker else None, change
            changed = _apply_change(changed, prediction, change)
        if not pending:
            break
    before = list_risks(deployment)
    after = list_risks(changed)
    known_facts = [risk.fact for risk in before]
    prices = {repr(risk.fact): risk.fact for risk in after if risk.is_tradeoff and risk.fact not in known_facts}
    edits = [(configuration, key[1], change) for key, (configuration, change) in steps.items()]
    notes = list(_explain_timeout(changed, is_changed=any(key[3] in _TIMEOUTS for key in steps)))
    apart = []
    for publisher, change in publisher_steps.values():
        shared = _find_shared_configuration(publisher, change, deployment.workers, edits)
        edits.append((shared or publisher.configuration, "", change))
        apart += [] if shared else [publisher]
    if apart:
        notes.append(Fact.of("own_settings", publishers=name_publishers(apart)))
    return Patch(
        tuple(_write_snippets(edits)),
        tuple(notes),
        tuple(prices.values()),
        tuple(dict.fromkeys(diagnosis for diagnosis, _prediction in _list_open_predictions(changed, tables))),
    )


def _list_open_predictions(
    deployment: Deployment, tables: Sequence[Acceptance]
) -> Iterator[tuple[Diagnosis, Prediction]]:
    predictions = [pair for pair in list_predictions(deployment) if not pair[1].is_tradeoff]
    for diagnosis, prediction in predictions:
        # A report merges a prediction without a task into the risk of the tasks that have the same fact.
        merged_tasks = (other.task for _cause, other in predictions if other.fact == prediction.fact)
        tasks = [prediction.task] if prediction.task else list(merged_tasks)
        if not any(names_risk(table, diagnosis, prediction.fact, task) for table in tables for task in tasks):
            yield diagnosis, prediction


def _list_kept_choices(deployment: Deployment) -> Iterator[tuple[str, Prediction, Change]]:
    """Yield the option that keeps each accepted risk as it is, should another task need the setting that ends it."""
    for _diagnosis, prediction in list_accepted_predictions(deployment):
        for change in prediction.changes[:1]:
            is_moot = change.name == "task_acks_late" and any(  # its early acknowledgement is not accepted
                other.task == prediction.task and change in other.changes
                for _other_diagnosis, other in list_predictions(deployment)
            )
            if prediction.worker and change.scope is Scope.SETTING and not is_moot:
                kept = Change(Scope.TASK, change.name.removeprefix("task_"), value=False)
                yield prediction.worker.key, prediction, kept


def _find_shared_configuration(
    publisher: Publisher, change: Change, workers: Sequence[Worker], edits: Sequence[_Edit]
) -> Configuration | None:
    """Return the configuration of a worker whose block, with this change, also reaches a publisher."""
    for configuration in filter(None, (worker.configuration for worker in workers)):
        changes = [*(edit[1:] for edit in edits if edit[0] == configuration), ("", change)]
        places = [_identify_place(snippet) for snippet in write_settings(configuration, changes)]
        if all(_identify_place(snippet) in places for snippet in write_settings(publisher.configuration, changes)):
            return configuration
    return None


def _identify_place(snippet: Snippet) -> tuple[object, ...]:
    """Leave out the line, which differs for a process that started before the last edit."""
    return snippet.place.code, {**snippet.place.values, "line": ""}


def _change_publisher(deployment: Deployment, publisher: Publisher, change: Change) -> Deployment:
    fields: Mapping[str, Any] = {_WORKER_FIELDS[change.name]: True}  # each of a publisher's changes enables something
    publishers = [
        replace(current, **fields) if current.key == publisher.key else current for current in deployment.publishers
    ]
    return deployment._replace(publishers=publishers)


def _write_snippets(steps: Sequence[_Edit]) -> Iterator[Snippet]:
    """Yield one block for each configuration, of which there is usually one, and the broker's lines."""
    snippets = [
        snippet
        for configuration in {repr(step[0]): step[0] for step in steps}.values()
        for snippet in write_settings(configuration, [step[1:] for step in steps if step[0] == configuration])
    ]
    yield from {repr(snippet): snippet for snippet in snippets}.values()
    owner = next((configuration for configuration, _task, change in steps if change.scope is Scope.WORKER), None)
    yield from write_services(owner, [change for _configuration, _task, change in steps])


def _apply_change(deployment: Deployment, prediction: Prediction, change: Change) -> Deployment:
    """Return the deployment as its workers would record it after a change."""
    scope, name, value = change
    if scope is Scope.RABBITMQ:
        return deployment._replace(expected=replace(deployment.expected, consumer_timeout=int(str(value)) / 1_000))
    if scope is Scope.REDIS or prediction.worker is None:
        is_persistence = name == "appendonly"
        return deployment._replace(append_only=True) if is_persistence else deployment._replace(eviction_policy=None)
    if scope is Scope.WORKER:  # it loads the same application
        model = next(worker for worker in deployment.workers if worker.key == prediction.worker.key)
        restorer = replace(model, process=RESTORE_QUEUE, queues=(RESTORE_QUEUE,), pool="prefork", has_event_loop=True)
        return deployment._replace(workers=[*deployment.workers, restorer])
    workers = [
        _change_worker(worker, prediction.task, change) if worker.key == prediction.worker.key else worker
        for worker in deployment.workers
    ]
    return deployment._replace(workers=workers)


def _change_worker(worker: Worker, task: str, change: Change) -> Worker:
    scope, name, value = change
    if name in _WORKER_FIELDS:
        fields: Mapping[str, Any] = {_WORKER_FIELDS[name]: float(str(value)) if name in _TIMEOUTS else value}
        return replace(worker, **fields)
    option = name.removeprefix("task_")
    field = _TASK_FIELDS.get(option, option)
    fields = {field: value}
    if scope is Scope.TASK:
        return replace(worker, tasks={**worker.tasks, task: replace(worker.task(task), **fields)})
    tasks = {
        name: settings if option in settings.overrides else replace(settings, **fields)
        for name, settings in worker.tasks.items()
    }
    return replace(worker, defaults=replace(worker.defaults, **fields), tasks=tasks)


def _explain_timeout(deployment: Deployment, *, is_changed: bool) -> Iterator[Fact]:
    """Yield what the timeout has to cover, and the choice if that holds a dead worker's messages for too long."""
    hold = hold_time.find_longest_hold(deployment)
    if hold is None:
        return
    timeout = hold_time.find_timeout(deployment, hold.worker) or 0.0
    advised = hold_time.advise_timeout(deployment)
    acceptable = deployment.acceptable_hold
    has_visibility = not hold.worker.uses_rabbitmq
    is_conflict = has_visibility and min(timeout, hold_time.MARGIN * hold.total) > acceptable
    if hold.total and (is_changed or is_conflict):
        parts = {name: round(getattr(hold, name), 1) for name in ("total", "delay", "wait", "run")}
        yield Fact.of("longest_hold", task=hold.task, **parts)
    if is_conflict:
        yield Fact.of("choice", timeout=timeout, acceptable=acceptable, option=str(int(acceptable)))
    chosen = max(map(hold_time.find_chosen_timeout, deployment.workers))
    if has_visibility and not hold_time.is_timeout_needed(deployment, timeout):
        if chosen > advised:
            yield Fact.of("chosen_timeout", timeout=chosen, option=str(advised))
        elif tasks := hold_time.list_computed_delays(deployment):
            yield Fact.of("unknown_delay", task=tasks[0], option=str(advised))
