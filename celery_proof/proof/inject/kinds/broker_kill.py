"""Kill the broker while a task's message waits in its queue."""

import time
from collections.abc import Sequence

from celery_proof.processes.restarter import RedisChanged
from celery_proof.processes.services import check_single_broker
from celery_proof.proof.inject.crasher import LoadSetup
from celery_proof.proof.inject.task_crasher import PausedTask
from celery_proof.proof.inject.worker_crasher import WorkerCrasher
from celery_proof.proof.model.evidence import Crash
from celery_proof.proof.model.points import CrashPoint
from celery_proof.proof.observe.probe import CONFIRMATION, DueDeliveries
from celery_proof.proof.observe.sending import Missed
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.account.brokers.snapshot import read_snapshot
from experimento.causes.catalogue import Diagnosis
from experimento.journal.tasks import Stage
from experimento.processes.find import find_instances
from experimento.processes.instance import BROKER, Instance
from experimento.processes.waiting import wait_until

_FLUSH = 1.0  # seconds for RabbitMQ to write a persistent message to disk


class BrokerKiller(WorkerCrasher):
    drops_queued_messages = True

    @staticmethod
    def list_load_faults(setup: LoadSetup) -> list[str]:
        if Diagnosis.BROKER_RESTART in setup.causes and "broker-kill" in setup.faults:
            return ["broker-kill"]
        return []

    def check_possible(self, point: CrashPoint, instances: Sequence[Instance]) -> None:
        """Check that the broker could start again, before any worker is killed."""
        try:
            for broker in find_instances(self._system, BROKER):
                self._restarter.plan(broker)
        except SuiteError as exc:
            raise Missed(str(exc)) from exc

    def inject(self, paused: PausedTask) -> tuple[Crash, DueDeliveries]:
        # A message waits in its queue only while none of the queue's workers runs.
        for instance in (*paused.other_instances, paused.instance):
            self._restarter.kill(instance)
        crash = paused.mark_crashed()
        self._requeue_messages(crash, paused.probe)
        self._restart_broker(crash.task)
        return crash, self._count_due(paused.probe)

    def _restart_broker(self, task: str) -> None:
        """Kill the broker and start it. If that would prove nothing, start the workers again and raise Missed."""
        try:
            self._kill_broker(task)
        except SuiteError as exc:
            self._restarter.start_all()
            raise Missed(str(exc)) from exc
        try:
            self._restarter.start_broker()
        except RedisChanged as exc:
            self._restarter.start_all()
            raise Missed(str(exc)) from exc

    def _kill_broker(self, task: str) -> None:
        """Kill the broker once a task's message is back in its queue. Raises SuiteError."""
        brokers = find_instances(self._system, BROKER)
        if not brokers:
            raise Missed(_("«{name}» no está en marcha.", name=BROKER))
        check_single_broker(self._system)
        if not wait_until(lambda: self._is_queued(task), CONFIRMATION):
            raise Missed(_("otro trabajador tomó el mensaje antes de la caída del broker"))
        if self._system.broker.is_rabbitmq:
            time.sleep(_FLUSH)
        self._restarter.kill(brokers[0])

    def _is_queued(self, task: str) -> bool:
        snapshot = read_snapshot(self._system.broker, self._follower.queues)
        return snapshot.ids.get(task) is Stage.QUEUED or any(snapshot.counts.values())


CRASHER = BrokerKiller
