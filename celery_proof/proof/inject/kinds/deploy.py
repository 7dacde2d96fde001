"""Simulate a deploy just as a worker's task begins: SIGTERM, a grace period and SIGKILL."""

from collections.abc import Sequence
from dataclasses import replace
from functools import partial

from celery_accounting import pause
from celery_accounting.event import Event, Kind
from celery_proof.proof.inject.crasher import LoadSetup
from celery_proof.proof.inject.task_crasher import PausedTask
from celery_proof.proof.inject.worker_crasher import WorkerCrasher
from celery_proof.proof.model.evidence import Crash, Evidence
from celery_proof.proof.model.points import CrashPoint
from celery_proof.proof.observe.probe import DueDeliveries
from celery_proof.proof.observe.sending import Missed
from celery_proof.proof.shared_trials import has_let_task_finish
from experimento.processes.instance import Instance


class Deployer(WorkerCrasher):
    resumes_task = True

    @staticmethod
    def list_load_faults(setup: LoadSetup) -> list[str]:
        names = []
        for worker in setup.workers:
            if worker.is_whole:
                action = "deploy-all" if worker.signals_all else "deploy"
                names.append(f"{worker.name}-{action}")
        return names

    def can_stand_in(self, trial: Evidence, point: CrashPoint) -> bool:
        return self._context.shared_deploys.get(point) == trial.point and has_let_task_finish(trial.crash)

    def check_possible(self, point: CrashPoint, instances: Sequence[Instance]) -> None:
        for instance in instances:
            if instance.process.name != point.process:
                continue
            if why := instance.describe_missing_wrapper():
                raise Missed(why)

    def inject(self, paused: PausedTask) -> tuple[Crash, DueDeliveries]:
        instance = paused.instance
        # The task resumes once its worker has SIGTERM. A worker that never gets the signal would be killed in the
        # middle of some task, so this task then stays paused until the kill.
        resume_task = partial(self._control.release, pause.STARTED)
        with self._restarter.ending(instance):
            deploy = instance.deploy(to_all=instance.process.sigterm == "all", on_stopping=resume_task)
        status = self._control.read_status(pause.STARTED)
        ended_at = paused.probe.mark_crash()
        crash = replace(
            paused.crash,
            time=ended_at,
            deploy=deploy,
            has_begun=status is not None and not status.is_paused,
            has_returned=_has_attempt_ended(paused.crash, paused.probe.events),
        )
        return self._redeliver(crash, paused.probe)


def _has_attempt_ended(crash: Crash, events: Sequence[Event]) -> bool:
    """Return whether the crashed attempt has finished, or has asked for a retry."""
    task_events = [event for event in events if event.task == crash.task and event.name == crash.point.task]
    ends = [event for event in task_events if event.kind in (Kind.FINISHED, Kind.RETRIED)]
    return len(ends) >= crash.point.attempt


CRASHER = Deployer
