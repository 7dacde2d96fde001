"""Make one effect of a task fail, and follow its retries."""

import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from celery_accounting import faults, pause
from celery_accounting.event import IGNORED, Kind
from celery_accounting.faults import FaultEventKind
from celery_proof.proof.inject.injector import ErrorInjector
from celery_proof.proof.inject.next_tick import tick_after_sweep
from celery_proof.proof.inject.task_crasher import TaskHolder
from celery_proof.proof.judge.continuation import Continuation
from celery_proof.proof.model.evidence import Crash, Evidence
from celery_proof.proof.model.points import CrashPoint
from celery_proof.proof.observe.probe import CONFIRMATION, Probe
from celery_proof.proof.observe.request_state import take_snapshot
from comun.secrets import mask
from experimento.account.evidence import TaskState


class TaskErrorInjector(ErrorInjector, TaskHolder):
    def _crash_request(self, point: CrashPoint, probe: Probe) -> Callable[[], Evidence]:
        try:
            task = self._pause_at_reservation(point, probe).task
            self._check_no_failure(probe)
            if self._is_linked_by_time(point):  # if the held task is a stranger's, the request's own is still to come
                probe.follow(self._follower.request_seconds)
            self._check_alone(point, probe)
            token = self._request_fault(task, point)
            probe.mark_crash()
            self._control.clock.write(self._watcher.list_expiring_keys(probe))
            self._control.release(pause.RESERVED)
            if self._parks_copies(point):
                self._release_copies_in_turn(point, probe, task)
            return self._follow_error(point, probe, task, token)
        finally:
            self._control.clear()

    def _release_copies_in_turn(self, point: CrashPoint, probe: Probe, task: str) -> None:
        """Let a task's parked copies run once it has ended, with its retries, so that no result depends on chance."""

        def has_task_ended() -> bool:
            if probe.count_open_runs():
                return False
            is_retry_blocked = probe.silence > CONFIRMATION  # a parked copy may fill the worker's prefetch
            return is_retry_blocked or not self._list_unparked(point, task, probe)

        probe.wait(has_task_ended)
        self._control.release(pause.PARKED)

    def _follow_error(self, point: CrashPoint, probe: Probe, task: str, token: str) -> Callable[[], Evidence]:
        has_settled = self._wait_until_settled(probe, token)
        is_stuck = probe.is_looping and not point.is_permanent  # an error that lasts may be what keeps it looping
        if not (has_settled or is_stuck):
            return partial(Evidence, Crash(point), probe.id, has_ended=False, is_looping=probe.is_looping)
        log = self._control.read_fault_log(token)
        self._check_injected(point, log)
        if is_stuck:
            return partial(replace, self._collect_evidence(point, probe, log, failure=""), is_looping=True)
        failure = _read_failure(point, probe, task)
        tick = self._send_next_tick(probe, Crash(point), probe.has_settled) if probe.has_settled() else None

        def collect_evidence() -> Evidence:
            evidence = self._collect_evidence(point, probe, log, failure)
            return replace(evidence, next_tick=tick, tolerated_hold=self._context.tolerated_hold)

        self._wait_for_relay(probe, collect_evidence())
        if tick and self._watcher.awaits_tick(probe):
            tick = tick_after_sweep(self._watcher, self._control, probe, tick, probe.has_settled)
        evidence = collect_evidence()
        if evidence.was_retried_by_tick or not Continuation(self._follower.analyze(evidence)).may_be_turned_away:
            return collect_evidence

        rerun_at = time.time()
        has_ended = self._run_again(point, probe, task) or probe.is_looping  # a loop turns the work away too
        evidence = replace(evidence, has_ended=has_ended, rerun=collect_evidence().observation, rerun_at=rerun_at)
        evidence = replace(evidence, is_looping=probe.is_looping)
        return lambda: evidence

    def _run_again(self, point: CrashPoint, probe: Probe, task: str) -> bool:
        """Run a task once more without the fault, and return whether it ended."""
        starts = len(probe.trace.events(Kind.STARTED))
        token = self._request_fault(task, replace(point, effect=None))
        self._control.request(faults.RERUN, task=task)
        has_started = probe.wait(lambda: len(probe.trace.events(Kind.STARTED)) > starts)
        return has_started and self._wait_until_settled(probe, token)

    def _wait_until_settled(self, probe: Probe, token: str) -> bool:
        """Return whether the request's tasks ended, or retried more often than the agent hurries them."""

        def is_endless() -> bool:
            hurried = [event for event in self._control.read_fault_log(token) if event.kind is FaultEventKind.HURRIED]
            probe.hurried_retries = len(hurried)
            return len(hurried) >= faults.MAX_HURRIED

        def has_settled() -> bool:
            """After a time limit, the worker may record the failure before it calls the task's handlers."""
            if not probe.has_settled():
                return False
            kinds = [event.kind for event in self._control.read_fault_log(token)]
            return kinds.count(FaultEventKind.LIMIT_REACHED) == kinds.count(FaultEventKind.LIMIT_ENFORCED)

        if not probe.wait(lambda: has_settled() or is_endless()):
            return False
        if is_endless():
            probe.wait(probe.has_settled, CONFIRMATION)
            return True
        self._watcher.wait_for_copies(probe)
        return probe.wait(probe.has_settled)


def _read_failure(point: CrashPoint, probe: Probe, task: str) -> str:
    """Return a task's final exception, or the state of failure that it stored before raising `Ignore`; else ""."""
    if failures := [event for event in probe.trace.failures if event.name == point.task]:
        # After a hard time limit, the pool process also reports the signal that ended it.
        reasons = [event for event in failures if not event.detail.startswith("SystemExit")] or failures
        return mask(reasons[-1].detail or reasons[-1].kind)
    is_ignored = any(event.task == task and event.detail == IGNORED for event in probe.trace.events(Kind.FINISHED))
    has_stored_failure = is_ignored and take_snapshot(probe, Crash(point, task=task)).task_state is TaskState.FAILED
    return "FAILURE" if has_stored_failure else ""


CRASHER = TaskErrorInjector
