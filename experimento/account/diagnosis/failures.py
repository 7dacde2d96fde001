"""Diagnose failed tasks from the error that their worker recorded."""

from dataclasses import replace
from difflib import get_close_matches
from functools import lru_cache

from experimento.account.diagnosis.context import SECOND, Case, Context, decided, fact, undecided
from experimento.account.endings import Cause, Ending, Fate
from experimento.account.tasks import Task
from experimento.findings.catalogue import Diagnosis
from experimento.findings.finding import Fact
from experimento.findings.remedies import Remedy
from experimento.findings.worker import Worker

_ACKNOWLEDGED = ("cancelled", "not requeued: acknowledged before")  # only tasks without `acks_late` record these
_LIMITS = {"TimeLimitExceeded": "time_limit", "SoftTimeLimitExceeded": "soft_time_limit"}


def explain(context: Context, ending: Ending, task: Task) -> Case | None:
    """Diagnose a request whose task failed, expired, or was revoked or discarded."""
    if ending.cause is Cause.EXPIRED:
        return _plain(Diagnosis.EXPIRED, fact("expired_silently"), *_lifetime(task))
    if ending.fate is not Fate.FAILED or ending.cause is Cause.PUBLICATION_FAILED:
        return None
    if not task.failures:
        return undecided((), fact("backend_failed"))
    worker = context.worker_of(task)
    return _discarded(worker, task) or _interrupted(worker, task) or _raised(task)


def killed_child(worker: Worker | None, task: Task, *evidence: Fact) -> Case:
    """Diagnose a task whose pool child died, and that was not requeued."""
    if worker and not worker.task(task.name).acks_late:
        evidence += (fact("acked_early", task=task.name),)
    elif worker and not worker.task(task.name).reject_on_worker_lost:
        evidence += (fact("acked_when_lost"),)
    return decided(Diagnosis.KILLED_CHILD, worker, task, fact("child_died"), *evidence)


def _discarded(worker: Worker | None, task: Task) -> Case | None:
    """Diagnose a message that a worker dropped without running it."""
    if task.why == "not registered":
        name = _similar_name(task.name, tuple(worker.own_tasks)) if worker else ""
        similar = [fact("similar_name", name=name)] if name else []
        return _plain(Diagnosis.UNREGISTERED, fact("unregistered", task=task.name), *similar)
    if _error_type(task) == "ContentDisallowed" and not task.started:
        accepted = [fact("accepts", types=_listed(worker))] if worker else []
        return replace(_plain(Diagnosis.REFUSED_SERIALIZER, fact("error", error=task.why), *accepted), error=task.why)
    if task.revoked and task.why == "expired":
        return _plain(Diagnosis.EXPIRED, fact("expired"), *_lifetime(task))
    if task.revoked and not task.failed:
        return _plain(Diagnosis.REVOKED, fact("error", error=task.why))
    return None


def _interrupted(worker: Worker | None, task: Task) -> Case | None:
    """Diagnose a run that its worker, or the death of its process, cut short."""
    kind, error = _error_type(task), fact("error", error=task.why)
    if kind == "WorkerLostError":
        return killed_child(worker, task, error)
    if task.why in _ACKNOWLEDGED:
        return decided(Diagnosis.EARLY_ACK, worker, task, fact("acked_early", task=task.name), fact("not_requeued"))
    is_greenlet = kind == "Timeout" and worker and worker.pool == "gevent" and worker.task(task.name).time_limit
    if setting := "time_limit" if is_greenlet else _LIMITS.get(kind):
        limit = getattr(worker.task(task.name), setting) if worker else None
        return _plain(Diagnosis.TIME_LIMIT, *([fact("limit", setting=setting, limit=limit)] if limit else []), error)
    return None


def _raised(task: Task) -> Case:
    retries = [fact("deliveries", n=task.received, runs=task.started)] if task.started > 1 else []
    evidence = (*retries, fact("error", error=task.why or "FAILURE"))
    return Case(Diagnosis.TASK_ERROR, Remedy.FIX_ERROR if task.retried else Remedy.FIX_OR_RETRY, evidence, (), task.why)


def _plain(diagnosis: Diagnosis, *evidence: Fact) -> Case:
    """Return a case whose remedy does not depend on the worker's settings."""
    return Case(diagnosis, diagnosis.remedy, evidence)


def _error_type(task: Task) -> str:
    return task.why.partition(":")[0]


def _lifetime(task: Task) -> list[Fact]:
    seconds = task.expires - task.first / SECOND
    return [fact("lifetime", seconds=seconds)] if task.published and seconds > 0 else []


def _listed(worker: Worker) -> str:
    return ", ".join(f"`{name}`" for name in worker.accept_content)


@lru_cache(maxsize=256)
def _similar_name(name: str, registered: tuple[str, ...]) -> str:
    """Return the task that was probably meant: the same function under another module, or a near spelling."""
    function = name.rpartition(".")[2]
    namesakes = [other for other in registered if other.rpartition(".")[2] == function]
    return next(iter(namesakes or get_close_matches(name, registered, 1, cutoff=0.9)), "")
