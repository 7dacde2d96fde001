"""Overlap two copies of a task that one request publishes with equal arguments.

Left alone, they race by chance. So every task with their name is parked, and runs only when its turn comes.
"""

from dataclasses import replace
from functools import partial

from celery_accounting import pause
from celery_accounting.event import Kind
from celery_proof.proof.compare.publications import Publications
from celery_proof.proof.inject.crasher import CrashContext
from celery_proof.proof.inject.kinds.overlap import Overlapper
from celery_proof.proof.inject.pauses import PauseStatus
from celery_proof.proof.model.evidence import Crash, Evidence, Observation
from celery_proof.proof.model.points import CrashPoint
from celery_proof.proof.observe.probe import CONFIRMATION, Probe
from celery_proof.proof.observe.sending import Missed
from comun.i18n.language import _
from experimento.journal.deliveries import Delivery


class CopyOverlapper(Overlapper):
    max_misses = 2

    def __init__(self, context: CrashContext) -> None:
        super().__init__(context)
        self._one_run_by_task: dict[str, Observation] = {}
        # These describe the current request.
        self._task_name = ""
        self._second_copy = ""
        self._released: list[str] = []

    def crash(self, point: CrashPoint) -> Evidence:
        evidence = super().crash(point)
        overlap = evidence.overlap and replace(evidence.overlap, one_run=self._one_run_by_task[point.task])
        return replace(evidence, overlap=overlap)

    def _reserve_first_run(self, point: CrashPoint, probe: Probe) -> PauseStatus:
        """Send the request, and wait until two copies are parked and due. Raises Missed."""
        self._send_parked(point.task, probe)

        def group_copies() -> list[list[str]]:
            return Publications(probe.observe()).group_copies(point.task)

        if not probe.wait(group_copies, self._follower.request_seconds + CONFIRMATION):
            raise Missed(_("la petición no publicó la segunda copia mientras la primera esperaba"))
        first_copy, self._second_copy, *_others = group_copies()[0]
        # A worker prefetches only a few messages, so the other calls that precede the second copy must end first.
        namesakes = Publications(probe.observe()).list_tasks(point.task)
        for task in namesakes[: namesakes.index(self._second_copy)]:
            if task != first_copy:
                self._run_alone(task, probe)
        probe.follow(self._follower.countdowns.get(point.task, 0.0))

        def list_receivers() -> list[str]:
            return [receipt.process for receipt in probe.trace.events(Kind.RECEIVED) if receipt.task == first_copy]

        if not probe.wait(list_receivers):
            raise Missed(_("la petición no llegó a este paso en un trabajador del archivo"))
        return PauseStatus(first_copy, list_receivers()[0], is_paused=True)

    def _send_parked(self, task_name: str, probe: Probe) -> None:
        """Send the request, and park its tasks with a name. Raises Missed, also if its response needs one of them."""
        self._task_name = task_name
        self._released = []
        self._control.request(pause.PARKED, name=task_name, attempt=1)
        reply = probe.send_untracked()
        probe.read()
        has_published = any(event.name == task_name for event in probe.new_events)
        if has_published and not reply.is_accepted:
            self._control.clear()
            self._watcher.wait_for_tasks(probe)
            raise Missed(_("la respuesta espera a la tarea"))
        probe.track(reply)

    def _get_hurried_task(self, crash: Crash) -> str:
        return self._second_copy

    def _start_first_run(self, crash: Crash) -> None:
        self._release(crash.task)

    def _wait_for_pause(self, step: str, probe: Probe) -> PauseStatus:
        probe.wait(lambda: self._control.read_status(step) or self._has_settled(probe))
        if status := self._control.read_status(step):
            return status
        raise Missed(_("la petición no llegó a este paso en un trabajador del archivo"))

    def _publish_rival(self, crash: Crash, probe: Probe) -> bool:
        """Release the second copy. Return False if it has run already. Raises Missed if it was never parked."""
        if self._second_copy in self._released:
            return False
        if any(start.task == self._second_copy for start in probe.trace.events(Kind.STARTED)):
            raise Missed(_("el trabajador no retuvo la segunda copia"))
        if not crash.point.effect:  # the two runs are in sequence
            self._one_run_by_task[crash.point.task] = probe.observe()
        self._release(self._second_copy)
        return True

    def _end_pauses(self, probe: Probe) -> None:
        """Let the remaining tasks run in turn, so that no race of theirs is left in the application's data."""
        try:
            self._control.release(pause.EFFECT)
            self._control.release(pause.SECOND)
            while parked := [run.task for run in probe.unended_deliveries if self._is_parked(run)]:
                if not self._run_alone(parked[0], probe):
                    break
        finally:
            self._control.clear()

    def _has_settled(self, probe: Probe) -> bool:
        """Return whether all the request's tasks have ended, apart from the parked ones."""
        return not (self._list_unended(probe) or probe.count_open_runs())

    def _list_unended(self, probe: Probe) -> list[Delivery]:
        return [run for run in probe.unended_deliveries if not self._is_parked(run)]

    def _is_parked(self, run: Delivery) -> bool:
        return run.name == self._task_name and run.task not in self._released

    def _run_alone(self, task: str, probe: Probe) -> bool:
        """Release a parked task, and return whether it has ended."""
        self._release(task)
        return probe.wait(partial(self._has_settled, probe))

    def _release(self, task: str) -> None:
        self._released.append(task)
        self._control.release_parked(self._released)


CRASHER = CopyOverlapper
