"""Diagnose lost requests, and unknown ones for which the evidence suggests a cause."""

from dataclasses import replace

from experimento.account.diagnosis import vanished
from experimento.account.diagnosis.context import NO_SETTINGS, Case, Context, about, decided, fact, undecided
from experimento.account.diagnosis.failures import killed_child
from experimento.account.endings import Cause, Ending, Fate
from experimento.account.tasks import Stage, Task
from experimento.findings.catalogue import Diagnosis

_UNSENT = (Cause.SUCCESSOR_UNSENT, Cause.RETRY_UNSENT, Cause.REPLACEMENT_UNSENT, Cause.IGNORED, Cause.TOO_FEW)


def explain(context: Context, ending: Ending, task: Task) -> Case | None:
    """Diagnose a request whose task, or the next one, disappeared."""
    if ending.cause is Cause.PUBLICATION_FAILED and ending.fate is not Fate.INCOMPLETE:
        evidence = fact("publication_failed", task=task.name, queue=task.queue)
        return Case(Diagnosis.NOT_PUBLISHED, Diagnosis.NOT_PUBLISHED.remedy, (evidence,))
    if ending.fate is Fate.INCOMPLETE:
        return _suspected(context, ending, task)
    if ending.fate is not Fate.LOST:
        return None
    if isinstance(ending.cause, Stage):
        return _in_worker(context, task) or vanished.explain(context, task)
    unsent = fact("step_unsent", task=task.name, missing=ending.missing or task.name)
    if ending.cause in _UNSENT:
        reasons = (unsent, fact("ignored")) if ending.cause is Cause.IGNORED else (unsent,)
        return Case(Diagnosis.STEP_UNSENT, Diagnosis.STEP_UNSENT.remedy, reasons)
    reasons = (fact("no_effect"), unsent) if ending.missing else (fact("no_effect"),)
    return Case(Diagnosis.NO_EFFECT, Diagnosis.NO_EFFECT.remedy, reasons)


def explain_unrecorded(context: Context, ending: Ending) -> Case | None:
    """Diagnose an accepted request that no journal has."""
    if ending.fate is Fate.FAILED:
        return undecided((), fact("backend_failed"))
    if ending.fate is Fate.EFFECT_TWICE:
        return undecided((Diagnosis.NOT_IDEMPOTENT, Diagnosis.PUBLISHED_TWICE), fact("several_effects"))
    if ending.fate is not Fate.LOST:
        return None
    if context.has_publishers:
        return Case(Diagnosis.NOT_PUBLISHED, Diagnosis.NOT_PUBLISHED.remedy, (fact("unpublished"),))
    case = vanished.explain(context, None)
    if case.diagnosis is Diagnosis.BROKER_RESTART:
        return case
    candidates = (*(case.candidates or (case.diagnosis,)), Diagnosis.NOT_PUBLISHED)
    return undecided(candidates, *case.evidence, fact("publisher_unrecorded"))


def _in_worker(context: Context, task: Task) -> Case | None:
    """Diagnose a message that died with a worker's process. With late acknowledgement, the broker lost it instead."""
    if task.stage not in (Stage.BROKEN_OFF, Stage.DROPPED):
        return None
    worker = context.worker(task.receiver)
    if worker and worker.task(task.name).acks_late:
        return None
    if task.stage is Stage.BROKEN_OFF and context.is_alive(task.receiver):
        return killed_child(worker, task)  # Celery reports the failure only after `worker_lost_wait`
    if worker is None:
        return undecided((Diagnosis.EARLY_ACK, Diagnosis.BROKER_RESTART), fact("vanished"), NO_SETTINGS)
    # A message is acknowledged just before it starts, so each pool slot can lose only one that has not started.
    is_too_many = context.dropped[task.receiver] > (worker.concurrency or 1)
    if task.stage is Stage.DROPPED and (is_too_many or vanished.has_restarted(context, task)):
        return None
    ended = about("worker_killed" if worker.was_killed else "worker_ended", worker)
    return decided(Diagnosis.EARLY_ACK, worker, task, fact("acked_early", task=task.name), ended)


def _suspected(context: Context, ending: Ending, task: Task) -> Case | None:
    """Name the likely cause of a request that is not proved lost."""
    if ending.cause is Cause.SOME_WAIT and task.stage is Stage.BROKEN_OFF:
        case = _in_worker(context, task)
        return replace(case, evidence=(*case.evidence, fact("only_counted"))) if case else None
    if ending.cause is Cause.WITNESS_DOUBTED and task.stage is Stage.BROKEN_OFF:
        return _in_worker(context, task)  # the run was cut short, whether or not it had its effect
    if ending.cause not in (Cause.BROKER_DOUBTED, Cause.NO_JOURNAL) or not vanished.has_restarted(context, task):
        return None
    case = vanished.explain(context, task)
    if ending.cause is Cause.BROKER_DOUBTED:  # a restart also deletes the keys that identify the broker
        return undecided((Diagnosis.BROKER_RESTART,), *case.evidence, fact("broker_doubted"))
    if context.lacks_a_worker or context.broker.append_only:
        return undecided((Diagnosis.BROKER_RESTART, Diagnosis.REMOVED), *case.evidence, fact("removal_unrecorded"))
    return case
