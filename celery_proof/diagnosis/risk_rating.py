"""Give each risk of the settings its severity. A harm that demonstrates the risk may raise it."""

from collections.abc import Sequence
from dataclasses import replace

from celery_proof.diagnosis.deployment import Deployment
from celery_proof.diagnosis.model import Risk
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.judge.occasion import ORDINARY_DELAY, find_broker_occasion, find_task_occasion
from celery_proof.proof.judge.stored_harms import list_row_harms
from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.proof.model.severity import UNRATED, Damage, Occasion, Rating, Severity
from experimento.causes.catalogue import Diagnosis
from experimento.causes.trials import Trial

_NEGLIGIBLE = 0.01  # share of a timeout; runs this short are unlikely to keep a message waiting beyond it
_KILLS = {Diagnosis.EARLY_ACK: (Trial.CHILD_KILL, Trial.WORKER_KILL), Diagnosis.KILLED_CHILD: (Trial.CHILD_KILL,)}
_REDELIVERIES = (Diagnosis.RUN_BEYOND_TIMEOUT, Diagnosis.ETA_BEYOND_TIMEOUT)
_FINISHED = (CrashOutcome.ONCE, CrashOutcome.RAN_TWICE, CrashOutcome.EFFECT_TWICE, CrashOutcome.HELD)
# Celery's defaults for these lose and repeat nothing. If the value in effect does, that is a risk of its own.
_TUNING_SETTINGS = (
    "result_expires",
    "result_chord_expires",
    "worker_prefetch_multiplier",
    "worker_enable_remote_control",
)
_RATINGS = {
    Diagnosis.PUBLISHED_BEFORE_COMMIT: Rating(Occasion.NO_FAULT, Damage.EARLY_PUBLICATION),
    Diagnosis.ETA_BEYOND_TIMEOUT: Rating(Occasion.NO_FAULT, Damage.REPEAT),
    Diagnosis.RUN_BEYOND_TIMEOUT: Rating(Occasion.NO_FAULT, Damage.REPEAT),
    Diagnosis.DOUBLE_SCHEDULE: Rating(Occasion.NO_FAULT, Damage.REPEAT),
    Diagnosis.NO_CONSUMER: Rating(Occasion.NO_FAULT, Damage.LOSS),
    Diagnosis.UNREGISTERED: Rating(Occasion.NO_FAULT, Damage.LOSS),
    Diagnosis.REFUSED_SERIALIZER: Rating(Occasion.NO_FAULT, Damage.LOSS),
    Diagnosis.TIME_LIMIT: Rating(Occasion.TIME_LIMIT, Damage.LOSS),
    Diagnosis.HELD: Rating(Occasion.UNKNOWN, Damage.DELAY),
    Diagnosis.BACKLOG: Rating(Occasion.NO_FAULT, Damage.DELAY),
}


def add_redeliveries(usual: UsualRequest, risks: Sequence[Risk], deployment: Deployment) -> UsualRequest:
    """Return a request that knows which of its tasks have a high risk of being delivered again without any fault."""
    tasks: set[str] = set()
    for risk in risks:
        is_predicted = risk.diagnosis in _REDELIVERIES and not risk.is_tradeoff
        if is_predicted and rate_risk(risk, deployment, usual).severity is Severity.HIGH:
            tasks.update(risk.tasks or usual.recorded_tasks)  # unlimited prefetch concerns every task
    return replace(usual, declared=replace(usual.declared, redelivered_tasks=usual.recorded_tasks & tasks))


def rate_after_proof(risk: Risk, deployment: Deployment, usual: UsualRequest, rows: Sequence[CrashRow]) -> Risk:
    """Return a risk with its rating, and with the tasks to which it owes that.

    Early acknowledgement is low for the request's brief task, and high for a nightly import that nobody timed.
    """
    rated = replace(risk, rating=rate_risk(risk, deployment, usual, rows))
    if not risk.tasks or risk.diagnosis.cause.is_observed:
        return rated
    if rated.rating.severity is Severity.HIGH:
        ratings = {task: rate_risk(replace(risk, tasks=(task,)), deployment, usual, rows) for task in risk.tasks}
        low_tasks = {task: rating for task, rating in ratings.items() if rating.severity is Severity.LOW}
        rated = replace(rated, low_tasks=low_tasks)
    request_tasks = {*usual.runs, *usual.postponed_tasks, *deployment.expected.tasks}
    return replace(rated, is_outside_request=request_tasks.isdisjoint(rated.worst_tasks))


def rate_risk(
    risk: Risk, deployment: Deployment, usual: UsualRequest | None = None, rows: Sequence[CrashRow] = ()
) -> Rating:
    """Return a risk's rating. One that needs a crash is low only if a proof saw no long work that it loses."""
    if usual and risk.diagnosis is Diagnosis.BROKER_RESTART:
        return Rating(find_broker_occasion(usual), Damage.LOSS)
    if usual and risk.diagnosis in _KILLS:
        frequent_tasks = _list_frequent_tasks(deployment) - usual.runs.keys()
        exposed = [task for task in risk.tasks if task not in frequent_tasks and not _is_taken_over(task, risk, rows)]
        occasions = [find_task_occasion(task, usual) for task in exposed]
        if deployment.expected.longest or not risk.tasks:  # a task may take longer than with the test's data
            occasions.append(Occasion.UNTIMED_CRASH)
        if not occasions:
            return Rating(damage=Damage.TAKEN_OVER)
        return Rating(min(occasions, key=lambda occasion: occasion.position), Damage.LOSS)
    if usual and risk.fact.code == "long_wait" and _rests_on_time_limits(risk, deployment, usual):
        return Rating(Occasion.SLOW_RUNS, Damage.REPEAT)
    if usual and risk.diagnosis is Diagnosis.IGNORED_SETTING and _is_only_tuning(risk, deployment):
        return Rating(damage=Damage.NONE)
    return UNRATED if risk.fact.code == "never_restored" else _RATINGS.get(risk.diagnosis, UNRATED)


def _is_only_tuning(risk: Risk, deployment: Deployment) -> bool:
    """Return whether an ignored name, such as `CELERY_RESULT_EXPIRES`, was not meant to protect any work."""
    written = str(risk.fact.values["written"])
    configurations = [worker.configuration for worker in deployment.workers if worker.configuration]
    return any(configuration.ignored.get(written) in _TUNING_SETTINGS for configuration in configurations)


def _list_frequent_tasks(deployment: Deployment) -> set[str]:
    """Return the periodic tasks whose next tick soon replaces a lost one."""
    schedule = [entry for worker in deployment.workers for entry in worker.intervals.items()]
    return {task for task, interval in schedule if interval and interval <= ORDINARY_DELAY}


def _is_taken_over(task: str, risk: Risk, rows: Sequence[CrashRow]) -> bool:
    """Return whether a task was killed, and each time a tick or a sweeper did its work or recorded its failure."""
    kills = [row for row in rows if row.point.task == task and row.point.trial in _KILLS[risk.diagnosis]]
    has_sweeper = any(row.was_taken_over and row.point.step.is_in_pool for row in kills)

    def is_settled(row: CrashRow) -> bool:
        if has_sweeper and row.is_only_in_records:  # a kill after the last effect leaves the sweeper nothing to do
            return True
        damages = {harm.rating.damage for harm in list_row_harms(row, ())} - {Damage.DELAY}
        # A handler runs only if the worker survives, and early acknowledgement also loses work if it does not.
        is_handled = damages == {Damage.HANDLED} and risk.diagnosis is Diagnosis.KILLED_CHILD
        return row.outcome in _FINISHED or damages == {Damage.RECORDED} or is_handled

    return any(row.point.step.is_in_pool for row in kills) and all(map(is_settled, kills))


def _rests_on_time_limits(risk: Risk, deployment: Deployment, usual: UsualRequest) -> bool:
    """Return whether neither the file nor any measured run comes near the wait that the time limits would allow."""
    declared = usual.declared.is_long_by_task
    runs = [timing.run or 0.0 for task, timing in deployment.timings.items() if task not in declared]
    return max([deployment.expected.longest or 0.0, *runs]) < _NEGLIGIBLE * float(risk.fact.values["timeout"])
