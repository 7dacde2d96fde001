"""Name the cause of a task's harm after a crash. Unlike an account, the proof knows how far the task had got."""

from celery_proof.proof.judge.crash_outcome import ComparedState, was_restarted
from celery_proof.proof.model.evidence import Crash
from celery_proof.proof.model.harm import Harm, HarmKind
from comun.secrets import mask
from experimento.causes.acknowledgement import EARLY_ACK, KILLED_CHILD
from experimento.causes.deploy import FAULTY_SHUTDOWN
from experimento.causes.duplicates import ACCEPT_REPEAT, NOT_IDEMPOTENT
from experimento.causes.held import ADD_RESTORER, HELD
from experimento.causes.model import Case, Cause, Fact
from experimento.causes.vanished import BROKER_RESTART
from experimento.journal.deliveries import Deliveries, is_final_failure
from experimento.journal.tasks import SECOND, Stage


def find_crash_cause(crash: Crash, state: ComparedState, kind: HarmKind) -> Case | None:
    """Return why a crashed task was lost, failed or repeated an effect; None if no rule explains it."""
    if kind is HarmKind.REPEATED:
        return NOT_IDEMPOTENT.blame(Fact("several_effects"))
    if case := _explain_lost_message(crash, state):
        return case
    # The request without a crash succeeded, so the second run failed on what the first one left.
    if kind is HarmKind.FAILED and (error := _find_rerun_error(crash, state)):
        return NOT_IDEMPOTENT.blame(Fact.of("rerun_failed", error=error), remedy=ACCEPT_REPEAT)
    return None


def explain_hold(crash: Crash, tolerated_hold: float) -> list[Harm]:
    """Return why a crash would have delayed its message for more than `tolerated_hold` seconds."""
    cases = []
    if crash.held > tolerated_hold:
        fact = Fact.of("would_hold", limit=crash.held, until=crash.time / SECOND + crash.held)
        cases.append(HELD.blame(fact, remedy=HELD.choose_remedy(crash.worker)))
    if crash.is_stranded and crash.worker:
        cases.append(HELD.blame(Fact.of("no_sweep", pool=crash.worker.pool), remedy=ADD_RESTORER))
    return [Harm.blame(HarmKind.DELAYED, crash.point, case) for case in cases]


def _explain_lost_message(crash: Crash, state: ComparedState) -> Case | None:
    point = crash.point
    worker = crash.worker
    acks_late = worker is not None and worker.task(point.task).acks_late
    acked_early = Fact.of("acked_early", task=point.task)
    has_restarted = was_restarted(crash, state.events)

    def blame(cause: Cause, *evidence: Fact) -> Case:
        return cause.blame(*evidence, remedy=cause.choose_remedy(worker, point.task))

    if point.trial is KILLED_CHILD.trial and crash.is_dropped:
        return blame(KILLED_CHILD, Fact("child_died"), Fact("acked_when_lost") if acks_late else acked_early)
    if point.trial is BROKER_RESTART.trial and not has_restarted:
        return blame(BROKER_RESTART, Fact("gone_with_broker"))
    if point.step.is_in_pool and crash.was_cut and not (acks_late or has_restarted):
        return blame(EARLY_ACK, acked_early)

    # Before 5.7, kombu does not return a message that it pops from Redis as the worker stops.
    is_old = worker is not None and worker.transport == "redis" and (5, 0) <= worker.get_version("kombu") < (5, 7)
    is_popped = not crash.was_cut and state.ending.cause is Stage.HANDED_OVER
    return blame(FAULTY_SHUTDOWN, Fact("popped_while_stopping")) if is_old and is_popped else None


def _find_rerun_error(crash: Crash, state: ComparedState) -> str:
    """Return the error with which a task failed when it ran again, if its crashed run had begun; otherwise ""."""
    if not crash.has_begun:
        return ""
    for run in Deliveries(state.events):
        is_rerun = run.task == crash.task and run.start is not None and int(run.start.time) > crash.time
        if is_rerun and run.end and is_final_failure(run.end):
            return mask(run.end.detail)
    return ""
