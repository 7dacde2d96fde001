"""Make one effect of a task fail, and follow its retries."""

import time
from collections.abc import Callable
from dataclasses import replace

from celery_accounting import faults, pause
from celery_accounting.event import Kind
from comun.i18n.language import _
from comun.secrets import mask
from experimento.proof.injector import ErrorInjector
from experimento.proof.points import CrashOutcome, CrashPoint, CrashRow
from experimento.proof.probe import Probe
from experimento.proof.task_crasher import TaskHolder

_QUIET = 0.3  # seconds to wait for a message that was published twice, and is in the journal once


class TaskErrorInjector(ErrorInjector, TaskHolder):
    def _crash_request(self, point: CrashPoint, probe: Probe) -> Callable[[], CrashRow]:
        try:
            task = self._pause_at_reservation(point, probe).task
            self._check_no_failure(probe)
            token = self._control.request_fault(task, point)
            probe.mark_crash()
            self._control.release(pause.RESERVED)
            row = self._follow_error(point, probe, task, token)
        finally:
            self._control.clear()
        return lambda: row

    def _follow_error(self, point: CrashPoint, probe: Probe, task: str, token: str) -> CrashRow:
        unended = CrashRow(point, CrashOutcome.UNKNOWN, probe.id, why=_("alguna de sus tareas no terminó"))
        if not _wait_for_rest(probe):
            return unended
        log = self._control.read_fault_log(token)
        self._check_injected(point, log)
        failures = [event for event in probe.trace.failures if event.name == point.task]
        failure = mask(failures[-1].detail or failures[-1].kind) if failures else ""
        evidence = self._collect_evidence(point, probe, log, failure)
        if not evidence.may_be_stuck:
            return self._make_row(evidence, probe)

        rerun_at = time.time()
        if not self._run_again(point, probe, task):
            return unended
        is_stuck = bool(self._collect_evidence(point, probe, log, failure).own_missing)
        return self._make_row(replace(evidence, is_stuck=is_stuck), probe, rerun_at=rerun_at)

    def _run_again(self, point: CrashPoint, probe: Probe, task: str) -> bool:
        """Run a task once more without the fault, and return whether it ended."""
        starts = len(probe.trace.events(Kind.STARTED))
        self._control.request_fault(task, replace(point, effect=None))
        self._control.request(faults.RERUN, task=task)
        return probe.wait(lambda: len(probe.trace.events(Kind.STARTED)) > starts) and _wait_for_rest(probe)


def _wait_for_rest(probe: Probe) -> bool:
    return probe.wait(lambda: probe.silence > _QUIET and probe.is_at_rest())


CRASHER = TaskErrorInjector
