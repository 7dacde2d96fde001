"""Make one effect of the web server fail, in the request that carries the fault's token."""

from collections.abc import Callable
from functools import partial
from typing import cast

from celery_accounting import faults
from celery_accounting.effects.record import EffectKind
from comun.i18n.language import _
from experimento.causes.model import Fact
from experimento.proof.crasher import NotInjectable
from experimento.proof.injector import ErrorInjector
from experimento.proof.points import CrashOutcome, CrashPoint, CrashRow, NextEffect
from experimento.proof.probe import CONFIRMATION, Probe
from experimento.proof.sending import Missed


class WebErrorInjector(ErrorInjector):
    def crash(self, point: CrashPoint) -> CrashRow:
        return self._crash_with_retries(point, partial(self._fail_request, point))

    def _fail_request(self, point: CrashPoint, probe: Probe) -> Callable[[], CrashRow]:
        token = self._control.request_fault("", point)

        def has_reached_effect() -> bool:
            return any(event.number for event in self._control.read_fault_log(token))

        try:
            reply = probe.send_untracked({faults.HEADER: token})
            probe.wait(has_reached_effect, CONFIRMATION)  # the effect may follow the response
            if not has_reached_effect():
                probe.track(reply)
            probe.mark_crash()
            have_tasks_ended = self._judge.wait_for_tasks(probe)
            log = self._control.read_fault_log(token)
        finally:
            self._control.clear()
        if not log:
            raise NotInjectable(Fact.of("unmarked_web", name=point.process))
        self._check_injected(point, log)
        if not have_tasks_ended:
            return lambda: CrashRow(point, CrashOutcome.UNKNOWN, why=_("alguna de sus tareas no terminó"))
        # A publication that kombu repeats looks like a second client's.
        if cast("NextEffect", point.effect).kind is not EffectKind.PUBLISH and self._judge.is_crowded(probe):
            raise Missed(_("el servidor web atendió a otro cliente a la vez"))
        return lambda: self._make_row(self._collect_evidence(point, probe, log, reply.failure), probe)


CRASHER = WebErrorInjector
