"""Make one effect of a task fail, and follow its retries."""

import time
from collections.abc import Callable
from dataclasses import replace
from functools import partial

from celery_accounting import faults, pause
from celery_accounting.event import IGNORED, Kind
from celery_accounting.faults import FaultEventKind
from comun.secrets import mask
from experimento.proof.inject.injector import ErrorInjector, make_unended_row
from experimento.proof.inject.task_crasher import TaskHolder
from experimento.proof.judge.crash_outcome import Crash
from experimento.proof.model.points import CrashPoint, CrashRow
from experimento.proof.observe.probe import CONFIRMATION, Probe


class TaskErrorInjector(ErrorInjector, TaskHolder):
    def _crash_request(self, point: CrashPoint, probe: Probe) -> Callable[[], CrashRow]:
        try:
            task = self._pause_at_reservation(point, probe).task
            self._check_no_failure(probe)
            if self._is_linked_by_time(point):  # if the held task is a stranger's, the request's own is still to come
                probe.follow(self._follower.request_seconds)
            self._check_alone(point, probe)
            token = self._request_fault(task, point)
            probe.mark_crash()
            self._control.release(pause.RESERVED)
            return self._follow_error(point, probe, task, token)
        finally:
            self._control.clear()

    def _follow_error(self, point: CrashPoint, probe: Probe, task: str, token: str) -> Callable[[], CrashRow]:
        if not self._wait_for_rest(probe, token):
            return partial(make_unended_row, point, probe)
        log = self._control.read_fault_log(token)
        self._check_injected(point, log)
        collect_evidence = partial(self._collect_evidence, point, probe, log, _read_failure(point, probe, task))
        self._wait_for_relay(probe, collect_evidence())
        evidence = collect_evidence()
        if evidence.is_endless or not evidence.may_be_stuck:
            return lambda: self._make_row(collect_evidence(), probe)

        rerun_at = time.time()
        if not self._run_again(point, probe, task):
            return partial(make_unended_row, point, probe)
        evidence = replace(evidence, is_stuck=bool(collect_evidence().own_missing))
        return partial(self._make_row, evidence, probe, rerun_at=rerun_at)

    def _run_again(self, point: CrashPoint, probe: Probe, task: str) -> bool:
        """Run a task once more without the fault, and return whether it ended."""
        starts = len(probe.trace.events(Kind.STARTED))
        token = self._request_fault(task, replace(point, effect=None))
        self._control.request(faults.RERUN, task=task)
        has_started = probe.wait(lambda: len(probe.trace.events(Kind.STARTED)) > starts)
        return has_started and self._wait_for_rest(probe, token)

    def _wait_for_rest(self, probe: Probe, token: str) -> bool:
        """Return whether the request's tasks ended, or retried more often than the agent hurries them."""

        def is_endless() -> bool:
            hurried = [event for event in self._control.read_fault_log(token) if event.kind is FaultEventKind.HURRIED]
            return len(hurried) >= faults.MAX_HURRIED

        if not probe.wait(lambda: probe.is_at_rest() or is_endless()):
            return False
        if is_endless():
            probe.wait(probe.is_at_rest, CONFIRMATION)
            return True
        self._judge.wait_for_copies(probe)
        return probe.wait(probe.is_at_rest)


def _read_failure(point: CrashPoint, probe: Probe, task: str) -> str:
    """Return a task's final exception, or the state of failure that it stored before raising `Ignore`; else ""."""
    if failures := [event for event in probe.trace.failures if event.name == point.task]:
        return mask(failures[-1].detail or failures[-1].kind)
    is_ignored = any(event.task == task and event.detail == IGNORED for event in probe.trace.events(Kind.FINISHED))
    return "FAILURE" if is_ignored and probe.has_stored_failure(Crash(point, task=task)) else ""


CRASHER = TaskErrorInjector
