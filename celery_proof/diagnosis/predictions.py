"""The rules that find which causes an application's settings allow. The causes' modules have their texts."""

from collections import defaultdict
from collections.abc import Callable, Collection, Iterable, Iterator
from math import inf

from celery_proof.diagnosis import hold_time
from celery_proof.diagnosis.deployment import RESTORE_QUEUE, Change, Deployment, Prediction, Scope, name_publishers
from comun.causes import Cause as QueueCause
from comun.causes import Code
from experimento.account.outcomes import Outcome
from experimento.causes.acknowledgement import EARLY_ACK, KILLED_CHILD
from experimento.causes.chord_body import CHORD_BODY_UNSENT
from experimento.causes.crash_loop import CRASH_LOOP
from experimento.causes.discarded import EXPIRED, REFUSED_SERIALIZER, UNREGISTERED
from experimento.causes.duplicates import NOT_IDEMPOTENT
from experimento.causes.held import ADD_RESTORER, DEFAULT_PERIOD, HELD, SWEEP_OFTEN, lacks_restorer
from experimento.causes.misconfigured import DOUBLE_SCHEDULE, IGNORED_SETTING
from experimento.causes.model import Cause, Fact
from experimento.causes.no_consumer import KEEP_RECONNECTING, NO_CANCELLATION, NO_CONSUMER
from experimento.causes.redelivery import (
    ETA_BEYOND_TIMEOUT,
    LIMIT_PREFETCH,
    NO_HEARTBEAT,
    RUN_BEYOND_TIMEOUT,
    SLOWER_HEARTBEAT,
    VISIBILITY_ABOVE_WAIT,
)
from experimento.causes.stalled import BACKLOG, POOL_STUCK, REMOTE_CONTROL, STALLED, WIDER_PREFETCH, explain_wait
from experimento.causes.task_error import NO_DEDUPLICATION, TASK_ERROR
from experimento.causes.time_limit import ACK_ON_TIMEOUT, TIME_LIMIT, USE_PREFORK
from experimento.causes.uncommitted import PUBLISHED_BEFORE_COMMIT, describe_publication
from experimento.causes.vanished import (
    ACK_EMULATION,
    BROKER_RESTART,
    CONFIRM_PUBLISH,
    EVICTED,
    PERSISTENT_MESSAGES,
    POP_GAP,
)
from experimento.journal.workers import Beat, Worker, find_double_schedules

Predictor = Callable[[Deployment], Iterable[Prediction]]

_RABBITMQ_HEARTBEAT = 60.0  # seconds: its default; the lower of the two sides' values applies
_FAST_HEARTBEAT = 4  # seconds: RabbitMQ then sends a frame at least every 2 s
_CANCELS_SINCE = {"thread": (5, 7), "gevent": (5, 5)}  # the Celery whose worker survives a cancellation in that pool
_HANGING_KOMBU = (5, 7)
_CONTENT_TYPES = {  # of kombu's serializers; `accept_content` takes either name
    "json": "application/json",
    "pickle": "application/x-python-serialize",
    "yaml": "application/x-yaml",
    "msgpack": "application/x-msgpack",
}
_PERSIST = Change(Scope.SETTING, "task_default_delivery_mode", "persistent")
_CONFIRM = Change(Scope.OPTION, "confirm_publish", value=True)

PREDICTORS: dict[Cause, list[Predictor]] = defaultdict(list)


def predicts(cause: Cause) -> Callable[[Predictor], Predictor]:
    """Register a function that finds the settings that allow a cause."""

    def register(predictor: Predictor) -> Predictor:
        PREDICTORS[cause].append(predictor)
        return predictor

    return register


@predicts(EARLY_ACK)
def _predict_early_ack(deployment: Deployment) -> Iterator[Prediction]:
    for worker, name, task in deployment.list_tasks():
        if not task.acks_late and name != deployment.expected.periodic_task:
            yield Prediction(
                Fact("early_ack"), worker, name, changes=_list_changes(worker, name), outcomes=(Outcome.LOST,)
            )


@predicts(KILLED_CHILD)
def _predict_killed_child(deployment: Deployment) -> Iterator[Prediction]:
    for worker, name, task in deployment.list_tasks():
        is_requeued = task.retry_on_worker_lost or (task.acks_late and task.reject_on_worker_lost)
        if worker.pool == "prefork" and not is_requeued and name != deployment.expected.periodic_task:
            changes = _list_changes(worker, name)
            outcomes = (Outcome.LOST, Outcome.FAILED)
            yield Prediction(Fact("not_requeued"), worker, name, changes=changes, outcomes=outcomes)
        if worker.pool == "prefork" and task.retry_on_worker_lost:  # even with `reject_on_worker_lost`
            yield Prediction(Fact("last_retry"), worker, name, is_tradeoff=True)


def _list_changes(worker: Worker, task: str) -> tuple[Change, ...]:
    options = (option for option in ("acks_late", "reject_on_worker_lost") if not getattr(worker.task(task), option))
    return tuple(Change.enabling(option, worker, task) for option in options)


@predicts(HELD)
def _predict_hold(deployment: Deployment) -> Iterator[Prediction]:
    workers = [worker for worker in deployment.workers if worker.visibility_timeout and worker.ack_emulation]
    if not workers:
        return
    advised = hold_time.advise_timeout(deployment)
    for worker in workers:
        timeout = worker.visibility_timeout or 0.0
        is_needed = hold_time.is_timeout_needed(deployment, timeout)
        is_kept = (
            is_needed or hold_time.find_chosen_timeout(worker) > advised or hold_time.list_computed_delays(deployment)
        )
        changes = () if is_kept else (hold_time.change_timeout(worker, advised),)
        yield Prediction(Fact.of("held", timeout=timeout), worker, is_tradeoff=is_needed, changes=changes)
        if (period := worker.restore_period or 0) > max(deployment.acceptable_hold, DEFAULT_PERIOD):
            defaults = tuple(Change(Scope.OPTION, f"unacked_restore_{name}", 10) for name in ("interval", "throttle"))
            yield Prediction(Fact.of("rare_sweep", seconds=period), worker, remedy=SWEEP_OFTEN, changes=defaults)
    if lacks_restorer(workers):
        is_green = workers[0].pool in ("gevent", "eventlet")  # on Windows no pool has an event loop
        changes = (Change(Scope.WORKER, "queues", RESTORE_QUEUE),) if is_green else ()
        fact = Fact.of("never_restored", pool=workers[0].pool)
        yield Prediction(fact, workers[0], remedy=ADD_RESTORER, changes=changes)


@predicts(ETA_BEYOND_TIMEOUT)
def _predict_distant_eta(deployment: Deployment) -> Iterator[Prediction]:
    for worker in deployment.task_workers:
        if (timeout := hold_time.find_timeout(deployment, worker)) is not None:
            yield Prediction(Fact.of("eta", timeout=timeout), worker, is_tradeoff=True)
    yield from _predict_overruns(deployment, "long_delay", "long_delay_and_wait")


@predicts(RUN_BEYOND_TIMEOUT)
def _predict_long_run(deployment: Deployment) -> Iterator[Prediction]:
    yield from _predict_overruns(deployment, "long_run", "long_wait")
    for worker, name, _task in deployment.list_tasks():
        if (timeout := hold_time.find_timeout(deployment, worker)) is None:
            continue
        if hold_time.find_run_limit(deployment, worker, name) is None:
            yield Prediction(Fact.of("unlimited_run", timeout=timeout), worker, name, is_tradeoff=True)
        takes_one = worker.prefetch_disabled or (worker.pool == "solo" and not worker.uses_rabbitmq)
        if worker.prefetch_multiplier == 0 and not takes_one:
            changes = (Change(Scope.SETTING, "worker_prefetch_multiplier", 4),)
            fact = Fact.of("unlimited_prefetch", timeout=timeout)
            yield Prediction(fact, worker, remedy=LIMIT_PREFETCH, changes=changes)


@predicts(RUN_BEYOND_TIMEOUT)
def _predict_missed_heartbeats(deployment: Deployment) -> Iterator[Prediction]:
    for worker, name, _task in deployment.list_tasks():
        if worker.uses_rabbitmq and worker.pool == "solo" and worker.heartbeat:
            heartbeat = min(worker.heartbeat, _RABBITMQ_HEARTBEAT)
            is_long = (hold_time.find_longest_run(deployment, worker, name) or 0) >= heartbeat
            if is_long or hold_time.find_run_limit(deployment, worker, name) is None:
                fact = Fact.of("no_heartbeat", seconds=heartbeat)
                changes = (Change(Scope.SETTING, "broker_heartbeat", 0),)
                yield Prediction(fact, worker, name, not is_long, NO_HEARTBEAT, changes)


@predicts(RUN_BEYOND_TIMEOUT)
def _predict_starved_acknowledgements(deployment: Deployment) -> Iterator[Prediction]:
    for worker in deployment.task_workers:
        is_exposed = worker.uses_rabbitmq and not worker.has_event_loop and worker.get_version("celery") < (5, 7)
        if is_exposed and worker.heartbeat and worker.heartbeat <= _FAST_HEARTBEAT:
            changes = (Change(Scope.SETTING, "broker_heartbeat", 120),)
            yield Prediction(
                Fact.of("starved_acks", pool=worker.pool), worker, remedy=SLOWER_HEARTBEAT, changes=changes
            )


def _predict_overruns(deployment: Deployment, *codes: str) -> Iterator[Prediction]:
    """Yield the tasks whose hold reaches the timeout for one of these reasons. Each reason quotes its longest hold."""
    overruns: dict[tuple[str, float], list[hold_time.Hold]] = defaultdict(list)
    for hold in hold_time.list_holds(deployment):
        timeout = hold_time.find_timeout(deployment, hold.worker) or inf
        if hold.total >= timeout and (code := _name_overrun(hold, timeout)) in codes:
            overruns[code, timeout].append(hold)
    for (code, timeout), holds in overruns.items():
        part = {"long_delay": "delay", "long_run": "run"}.get(code, "total")
        fact = Fact.of(code, timeout=timeout, longest=round(max(getattr(hold, part) for hold in holds), 1))
        advised = hold_time.advise_timeout(deployment)
        remedy = VISIBILITY_ABOVE_WAIT if code == "long_wait" and not holds[0].worker.uses_rabbitmq else None
        yield from (Prediction(fact, hold.worker, hold.task, remedy=remedy) for hold in holds)
        # On Redis the timeout that applies may be another worker's, and a longer one must stay.
        for peer in deployment.workers:
            if peer.transport == holds[0].worker.transport and (peer.visibility_timeout or 0) < advised:
                yield Prediction(fact, peer, remedy=remedy, changes=(hold_time.change_timeout(peer, advised),))


def _name_overrun(hold: hold_time.Hold, timeout: float) -> str:
    if hold.delay >= timeout:
        return "long_delay"
    if hold.run >= timeout:
        return "long_run"
    return "long_wait" if hold.wait + hold.run >= timeout else "long_delay_and_wait"


@predicts(CRASH_LOOP)
def _predict_crash_loop(deployment: Deployment) -> Iterator[Prediction]:
    for worker, name, task in deployment.list_tasks():
        if worker.pool == "prefork" and task.acks_late and task.reject_on_worker_lost and not task.retry_on_worker_lost:
            yield Prediction(Fact("requeued_on_crash"), worker, name, is_tradeoff=True)


@predicts(CHORD_BODY_UNSENT)
def _predict_expired_chord(deployment: Deployment) -> Iterator[Prediction]:
    deadline = deployment.expected.deadline
    for worker in deployment.workers:
        if worker.result_backend and (expires := worker.chord_expires) and expires < deployment.acceptable_hold:
            yield Prediction(Fact.of("chord", seconds=expires), worker, is_tradeoff=expires >= deadline)


@predicts(NO_CONSUMER)
def _predict_no_consumer(deployment: Deployment) -> Iterator[Prediction]:
    for queue in deployment.expected.queues:
        is_reported = queue in deployment.queues and deployment.queues[queue].cause == QueueCause(Code.NO_CONSUMER)
        if not is_reported and not any(queue in worker.queues for worker in deployment.workers):
            yield Prediction(Fact.of("no_consumer", queue=queue))


@predicts(NO_CONSUMER)
def _predict_exit(deployment: Deployment) -> Iterator[Prediction]:
    for worker in deployment.workers:
        if not worker.reconnects:
            changes = (Change(Scope.SETTING, "broker_connection_retry", value=True),)
            yield Prediction(Fact("no_reconnection"), worker, remedy=KEEP_RECONNECTING, changes=changes)
        elif attempts := int(worker.max_reconnections or 0):
            growing = min(attempts, 15)  # kombu pauses for 2, 4, 6… seconds, up to 30
            outage = growing * (growing + 1) + 30.0 * (attempts - growing)
            changes = (Change(Scope.SETTING, "broker_connection_max_retries", None),)
            is_long = outage >= deployment.acceptable_hold
            yield Prediction(Fact.of("gives_up", seconds=outage), worker, "", is_long, KEEP_RECONNECTING, changes)


@predicts(NO_CONSUMER)
def _predict_failed_cancellation(deployment: Deployment) -> Iterator[Prediction]:
    for worker, name, task in deployment.list_tasks():
        is_exposed = worker.get_version("celery") < _CANCELS_SINCE.get(worker.pool, ())
        if is_exposed and worker.cancels_on_disconnection and task.acks_late:
            changes = (Change(Scope.SETTING, "worker_cancel_long_running_tasks_on_connection_loss", value=False),)
            yield Prediction(Fact.of("cannot_cancel", pool=worker.pool), worker, name, False, NO_CANCELLATION, changes)


@predicts(STALLED)
def _predict_hang(deployment: Deployment) -> Iterator[Prediction]:
    for worker in deployment.task_workers:
        is_exposed = worker.transport == "redis" and worker.prefetch_multiplier == 1 and not worker.remote_control
        if is_exposed and worker.has_event_loop and worker.get_version("kombu") >= _HANGING_KOMBU:
            fact = Fact.of("hangs_after_restart", version=worker.versions["kombu"])
            changes = (Change(Scope.SETTING, "worker_enable_remote_control", value=True),)
            yield Prediction(fact, worker, remedy=REMOTE_CONTROL, changes=changes)
        if worker.transport == "redis" and worker.prefetch_multiplier == 1 and worker.pool in ("gevent", "eventlet"):
            # Remote control has a connection of its own there, so it does not wake the consumer.
            wider = () if worker.has_prefetch_option else (Change(Scope.SETTING, "worker_prefetch_multiplier", 4),)
            yield Prediction(Fact.of("green_hang", pool=worker.pool), worker, remedy=WIDER_PREFETCH, changes=wider)


def _predict_present(deployment: Deployment, *causes: Cause) -> Iterator[Prediction]:
    """Yield the queues that have one of these causes right now. A backlog is only a limit."""
    for queue, wait in deployment.queues.items():
        if (case := explain_wait(queue, wait)) and case.cause in causes:
            yield Prediction(case.evidence[0], is_tradeoff=case.cause is BACKLOG, remedy=case.remedy)


predicts(STALLED)(lambda deployment: _predict_present(deployment, STALLED))
predicts(POOL_STUCK)(lambda deployment: _predict_present(deployment, POOL_STUCK))
predicts(NO_CONSUMER)(lambda deployment: _predict_present(deployment, NO_CONSUMER))


@predicts(BACKLOG)
def _predict_waits(deployment: Deployment) -> Iterator[Prediction]:
    yield from _predict_present(deployment, BACKLOG)
    for queue, wait in deployment.queues.items():
        if wait.cause and wait.age is not None:
            yield Prediction(Fact.of("oldest_wait", queue=queue, seconds=round(wait.age, 1)), is_tradeoff=True)


@predicts(UNREGISTERED)
def _predict_unregistered(deployment: Deployment) -> Iterator[Prediction]:
    for name in deployment.expected.tasks:
        if not any(name in worker.tasks for worker in deployment.workers):
            yield Prediction(Fact("unregistered"), task=name)


@predicts(REFUSED_SERIALIZER)
def _predict_refused_serializer(deployment: Deployment) -> Iterator[Prediction]:
    for worker, name, task in deployment.list_tasks():
        if _refuses(worker, task.serializer):
            # A library may register a task that the application never publishes.
            is_unused = name in deployment.expected.ignored and all(name not in beat.sent for beat in deployment.beats)
            yield Prediction(Fact.of("serializer", serializer=task.serializer), worker, name, is_tradeoff=is_unused)
        for serializer in (other for other in _CONTENT_TYPES if other != task.serializer):
            publishers = [
                publisher for publisher in deployment.publishers if publisher.serializers.get(name) == serializer
            ]
            if publishers and _refuses(worker, serializer):
                fact = Fact.of("publisher_serializer", serializer=serializer, publishers=name_publishers(publishers))
                yield Prediction(fact, worker, name)


def _refuses(worker: Worker, serializer: str) -> bool:
    content_type = _CONTENT_TYPES.get(serializer)  # unknown for a custom serializer, which may be accepted
    return bool(content_type and worker.accept_content) and {serializer, content_type}.isdisjoint(worker.accept_content)


@predicts(EXPIRED)
def _predict_expiry(deployment: Deployment) -> Iterator[Prediction]:
    for worker, name, task in deployment.list_tasks():
        if task.expires:
            is_enough = task.expires >= deployment.expected.deadline
            yield Prediction(Fact.of("expires", seconds=task.expires), worker, name, is_enough)


@predicts(TIME_LIMIT)
def _predict_time_limit(deployment: Deployment) -> Iterator[Prediction]:
    longest = deployment.expected.longest
    for worker, name, task in deployment.list_tasks():
        if (limit := worker.get_enforced_limit(name)) is None:
            if task.time_limit or task.soft_time_limit:
                setting = "time_limit" if task.time_limit else "soft_time_limit"
                fact = Fact.of("limit_ignored", pool=worker.pool, setting=setting)
                yield Prediction(fact, worker, name, is_tradeoff=True, remedy=USE_PREFORK)
            continue
        first = limit if worker.pool == "gevent" else task.soft_time_limit or limit
        yield Prediction(Fact.of("time_limit", seconds=first), worker, name, longest is None or first >= longest)
        if task.time_limit and task.acks_late and not task.acks_on_timeout:
            yield Prediction(
                Fact.of("timeout_loop", seconds=limit), worker, name, remedy=ACK_ON_TIMEOUT,
                changes=(_enable_ack_on_timeout(worker, name),),
            )  # fmt: skip


def _enable_ack_on_timeout(worker: Worker, task: str) -> Change:
    """Use the option of Celery 5.7 where it exists. A task's own value of either option overrides the settings."""
    option = "acks_on_timeout" if "task_acks_on_timeout" in worker.names else "acks_on_failure_or_timeout"
    is_own = worker.defaults.acks_on_timeout or option in worker.task(task).overrides
    return Change(Scope.TASK if is_own else Scope.SETTING, option if is_own else f"task_{option}", value=True)


@predicts(BROKER_RESTART)
def _predict_restart(deployment: Deployment) -> Iterator[Prediction]:
    for worker in deployment.workers:
        if worker.transport == "redis" and deployment.append_only is False:
            yield Prediction(Fact("no_append_only"), worker, changes=(Change(Scope.REDIS, "appendonly", "yes"),))
        if worker.uses_rabbitmq and (worker.transient_queues or not worker.persistent_messages):
            yield Prediction(Fact("transient"), worker, changes=() if worker.persistent_messages else (_PERSIST,))
        if worker.uses_rabbitmq and worker.confirm_publish is False:
            yield Prediction(Fact("unconfirmed"), worker, remedy=CONFIRM_PUBLISH, changes=(_CONFIRM,))


@predicts(BROKER_RESTART)
def _predict_for_publishers(deployment: Deployment) -> Iterator[Prediction]:
    """Yield what the publishers lack. While a worker lacks it too, both are one risk."""
    workers = [worker for worker in deployment.workers if worker.uses_rabbitmq]
    publishers = [publisher for publisher in deployment.publishers if publisher.transport == "amqp"]
    for code, field, remedy, change in (
        ("transient", "persistent_messages", PERSISTENT_MESSAGES, _PERSIST),
        ("unconfirmed", "confirm_publish", CONFIRM_PUBLISH, _CONFIRM),
    ):
        lacking = [publisher for publisher in publishers if getattr(publisher, field) is False]
        is_shared = any(getattr(worker, field) is False for worker in workers)
        fact = Fact(code) if is_shared else Fact.of(f"{code}_publisher", publishers=name_publishers(lacking))
        yield from (Prediction(fact, remedy=remedy, changes=(change,), publisher=publisher) for publisher in lacking)


@predicts(EVICTED)
def _predict_eviction(deployment: Deployment) -> Iterator[Prediction]:
    if (policy := deployment.eviction_policy or "").startswith("allkeys"):  # the others spare keys without an expiry
        changes = (Change(Scope.REDIS, "maxmemory-policy", "noeviction"),)
        yield Prediction(Fact.of("eviction", policy=policy), changes=changes)


@predicts(POP_GAP)
def _predict_pop_gap(deployment: Deployment) -> Iterator[Prediction]:
    for worker in deployment.workers:
        if worker.transport == "redis":
            yield Prediction(Fact("pop_gap"), worker, is_tradeoff=True)
            if not worker.ack_emulation:
                changes = (Change(Scope.OPTION, "ack_emulation", value=True),)
                yield Prediction(Fact("no_ack_emulation"), worker, remedy=ACK_EMULATION, changes=changes)


@predicts(NOT_IDEMPOTENT)
def _predict_rerun(deployment: Deployment) -> Iterator[Prediction]:
    for worker, name, task in deployment.list_tasks():
        # Other pools than prefork may send an early acknowledgement long after the start.
        if task.acks_late or task.retry_on_worker_lost or worker.pool != "prefork":
            yield Prediction(Fact("rerun"), worker, name, is_tradeoff=True)


@predicts(IGNORED_SETTING)
def _predict_ignored(deployment: Deployment) -> Iterator[Prediction]:
    for worker in deployment.workers:
        for written, setting in worker.configuration.ignored.items() if worker.configuration else ():
            if setting in worker.names:
                yield Prediction(Fact.of("ignored_setting", written=written, name=worker.names[setting]), worker)
            else:
                name = worker.names.get("broker_transport_options", "")
                yield Prediction(Fact.of("ignored_option", written=written, option=setting, name=name), worker)


@predicts(DOUBLE_SCHEDULE)
def _predict_double_schedule(deployment: Deployment) -> Iterator[Prediction]:
    for task, (first, second) in find_double_schedules(select_current_beats(deployment.beats)).items():
        yield Prediction(Fact.of("two_beats", one=first.label, other=second.label), task=task)


@predicts(PUBLISHED_BEFORE_COMMIT)
def _predict_uncommitted(deployment: Deployment) -> Iterator[Prediction]:
    return (
        Prediction(describe_publication(publication), task=publication.task) for publication in deployment.uncommitted
    )


@predicts(TASK_ERROR)
def _predict_blind_deduplication(deployment: Deployment) -> Iterator[Prediction]:
    for worker, name, task in deployment.list_tasks():
        if worker.deduplicates and not worker.result_backend and (task.acks_late or worker.defaults.acks_late):
            changes = (Change(Scope.SETTING, "worker_deduplicate_successful_tasks", value=False),)
            yield Prediction(Fact("blind_deduplication"), worker, name, remedy=NO_DEDUPLICATION, changes=changes)


def select_current_beats(beats: Collection[Beat]) -> list[Beat]:
    """Return the running beats. One that cannot be checked has ended once another has taken two turns without it."""

    def is_outdated(beat: Beat) -> bool:
        turns = ((times[-1], other.sent.get(task)) for task, times in beat.sent.items() for other in beats)
        return any(theirs and last < theirs[1] for last, theirs in turns)

    return [beat for beat in beats if beat.is_alive or (beat.is_alive is None and not is_outdated(beat))]
