"""Kill a task's worker, with its pool."""

from celery_proof.proof.inject.crasher import LoadSetup
from celery_proof.proof.inject.task_crasher import PausedTask
from celery_proof.proof.inject.worker_crasher import WorkerCrasher
from celery_proof.proof.model.evidence import Crash
from celery_proof.proof.observe.probe import DueDeliveries


class WorkerKiller(WorkerCrasher):
    @staticmethod
    def list_load_faults(setup: LoadSetup) -> list[str]:
        """Every worker is killed whatever its settings, since a sound one must survive that too."""
        return [f"{worker.name}-kill-busy" for worker in setup.workers if worker.is_whole]

    def inject(self, paused: PausedTask) -> tuple[Crash, DueDeliveries]:
        self._restarter.kill(paused.instance)
        crash = paused.mark_crashed()
        return self._redeliver(crash, paused.probe)


CRASHER = WorkerKiller
