"""Diagnose chords whose body was never sent."""

from dataclasses import replace
from itertools import pairwise

from celery_accounting.event import Role
from experimento.account.diagnosis.context import NO_SETTINGS, SECOND, Case, Context, decided, fact
from experimento.account.endings import Cause, Ending, Fate
from experimento.account.tasks import Stage, Task
from experimento.account.workflow import is_poller
from experimento.findings.catalogue import Diagnosis
from experimento.findings.remedies import Remedy


def explain(context: Context, ending: Ending, task: Task) -> Case | None:
    """Diagnose a chord whose header finished, or whose poller can never see it finish."""
    is_polling = ending.fate is Fate.UNDER_WAY and is_poller(task)
    body = next((successor for successor in task.successors if successor.role is Role.CHORD), None)
    if body is None or not (is_polling or (ending.cause is Cause.BODY_UNSENT and ending.fate is Fate.LOST)):
        return None
    members = [member for member in context.members[body] if not is_poller(member)]
    if is_polling:
        return _ignored_result(context, members, body.name)
    worker = context.worker_of(task)
    # The result backend renews the counter's expiry whenever a member finishes.
    times = sorted([min(member.first for member in members), *(member.ended for member in members if member.ended)])
    idle = max((later - earlier for earlier, later in pairwise(times)), default=0) / SECOND
    if worker and worker.chord_expires and idle >= worker.chord_expires:
        expired = fact("header_expired", seconds=idle, limit=worker.chord_expires, body=body.name)
        return replace(decided(Diagnosis.CHORD_BODY_UNSENT, worker, task, expired), weight=idle)
    evidence = (fact("header_finished", body=body.name), *(() if worker else (NO_SETTINGS,)))
    return Case(Diagnosis.CHORD_BODY_UNSENT, Remedy.CHECK_BACKEND, evidence)


def _ignored_result(context: Context, members: list[Task], body: str) -> Case | None:
    for member in members:
        worker = context.worker_of(member)
        if member.stage is Stage.FINISHED and worker and worker.task(member.name).ignore_result:
            evidence = fact("header_ignored", task=member.name, body=body)
            return Case(Diagnosis.CHORD_BODY_UNSENT, Remedy.KEEP_RESULTS, (evidence,))
    return None
