"""Make one effect of the web server fail, in the request that carries the fault's token."""

from collections.abc import Callable
from functools import partial

from celery_accounting.faults import FaultEventKind
from celery_proof.proof.inject.crasher import NotInjectable
from celery_proof.proof.inject.injector import ErrorInjector
from celery_proof.proof.model.evidence import Crash, Evidence
from celery_proof.proof.model.points import CrashPoint
from celery_proof.proof.observe.probe import CONFIRMATION, Probe
from experimento.causes.model import Fact


class WebErrorInjector(ErrorInjector):
    def crash(self, point: CrashPoint) -> Evidence:
        return self._crash_with_retries(point, partial(self._fail_request, point))

    def _fail_request(self, point: CrashPoint, probe: Probe) -> Callable[[], Evidence]:
        token = self._request_fault("", point)

        def has_reached_effect() -> bool:
            return any(event.number for event in self._control.read_fault_log(token))

        try:
            reply = probe.send_marked(token)
            self._follower.wait_for_late_effects(probe)
            probe.wait(has_reached_effect, CONFIRMATION)
            if not has_reached_effect():
                probe.track(reply)
            probe.mark_crash()
            log = self._control.read_fault_log(token)
            probe.marked_tasks = {event.detail for event in log if event.kind is FaultEventKind.ADOPTED}
            self._watcher.wait_for_copies(probe)
            have_tasks_ended = self._watcher.wait_for_tasks(probe)
            log = self._control.read_fault_log(token)
        finally:
            self._control.clear()
        is_injected = any(event.kind is FaultEventKind.INJECTED for event in log)
        if self._watcher.expects_relay and not is_injected:  # the next trial would take its task for a stranger's
            self._wait_for_relay(probe, self._collect_evidence(point, probe, log, ""))
        if not log:
            raise NotInjectable(Fact.of("unmarked_web", name=point.process))
        self._check_injected(point, log)
        if not have_tasks_ended:
            return partial(Evidence, Crash(point), probe.id, has_ended=False)
        failure = reply.describe_failure(self._watcher.usual_probe.reply or reply)
        collect_evidence = partial(self._collect_evidence, point, probe, log, failure)
        self._wait_for_relay(probe, collect_evidence())
        self._check_alone(point, probe)
        return collect_evidence


CRASHER = WebErrorInjector
