"""Kill the pool process that runs a task. Its worker lives on, and decides what becomes of the message."""

from dataclasses import replace

from celery_accounting import pause
from celery_proof.proof.inject.crasher import LoadSetup
from celery_proof.proof.inject.task_crasher import PausedTask, TaskCrasher
from celery_proof.proof.model.evidence import Crash
from celery_proof.proof.observe.probe import DueDeliveries
from celery_proof.proof.observe.sending import Missed
from comun.i18n.language import _
from experimento.journal.workers import TaskSettings


class ChildKiller(TaskCrasher):
    @staticmethod
    def list_load_faults(setup: LoadSetup) -> list[str]:
        return [f"{worker.name}-kill-child" for worker in setup.workers if worker.is_prefork]

    def inject(self, paused: PausedTask) -> tuple[Crash, DueDeliveries]:
        crash = paused.mark_crashed()
        process_id = paused.status.process
        is_main_process = crash.worker is not None and process_id == crash.worker.process
        if is_main_process or not self._restarter.kill_pool_process(paused.instance, process_id):
            raise Missed(_("la tarea no se ejecuta en un proceso del pool"))
        paused.probe.wait(self._has_worker_reacted)
        if self._was_requeued(crash):
            return crash, DueDeliveries({crash.task: 1})
        return replace(crash, is_dropped=self._has_worker_reacted()), DueDeliveries()

    def _has_worker_reacted(self) -> bool:
        """Return whether the worker has noticed the death, and has acknowledged or rejected the message."""
        status = self._control.read_status(pause.RESERVED)
        return status is not None and not status.is_active and status.message != "RECEIVED"

    def _was_requeued(self, crash: Crash) -> bool:
        status = self._control.read_status(pause.RESERVED)
        if status is None:
            return False
        if status.message != "REJECTED":
            return status.message == "REQUEUED"
        # kombu also says REJECTED of a message that was requeued, so the task's settings decide.
        task = crash.worker.task(crash.point.task) if crash.worker else TaskSettings()
        return bool(task.acks_late and task.reject_on_worker_lost and not task.retry_on_worker_lost)


CRASHER = ChildKiller
