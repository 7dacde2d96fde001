"""Kill the web server between two effects of a request."""

import time
from collections.abc import Callable, Sequence
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from typing import cast

from celery_accounting import pause
from comun.i18n.language import _
from experimento.account.outcomes import Ending, Outcome
from experimento.causes.findings import to_document
from experimento.processes.find import find_instances
from experimento.processes.restarter import Restarter
from experimento.proof.effects import EffectJudge, has_missing
from experimento.proof.follower import Follower
from experimento.proof.outcome import Aftermath, Crash, explain_effects, judge_request
from experimento.proof.pauses import PauseControl
from experimento.proof.points import CrashOutcome, CrashPoint, CrashRow, Deviation, NextEffect
from experimento.proof.probe import CONFIRMATION, Missed, Probe
from experimento.runs.records import RequestOutcome

_TRIES = 8  # requests per point: each of the server's processes may load the agent only during its first one
_MISSES = 2


class _Unrecorded(Missed):
    """Raised when the paused process did not record the request from its beginning."""


class WebCrasher:
    """Makes the crashes of the web server. Methods raise SuiteError if the proof cannot go on."""

    def __init__(self, follower: Follower, judge: EffectJudge, restarter: Restarter, control: PauseControl) -> None:
        self._follower, self._judge, self._restarter, self._control = follower, judge, restarter, control

    def crash_all(self, points: Sequence[CrashPoint], check: Callable[[CrashRow], CrashRow]) -> list[CrashRow]:
        """Return a row for each point. `check` gets each one right after its crash, and may stop the rest.

        A relay may take until the deadline to make up for a crash. Most applications have none, so all crashes share
        one wait. Only if a relay appears are they made again, each with its own.
        """
        if self._follower.has_relay:
            return self._crash_each(points, check, awaits_relay=True)
        with self._follower.make_probe() as watch:
            rows = self._crash_each(points, check, awaits_relay=False)
            if not any(has_missing(row.effects) for row in rows) or rows[-1].breaks_later_requests:
                return rows
            deadline = self._follower.system.tables.require.deadline
            if not watch.wait(lambda: self._judge.has_relayed(watch), deadline, is_relay=True):
                return rows
            watch.wait(lambda: False, deadline if len(rows) > 1 else 0.0, is_relay=True)  # for the other crashes
            self._judge.wait_for_tasks(watch)
        return self._crash_each(points, check, awaits_relay=True)

    def _crash_each(
        self, points: Sequence[CrashPoint], check: Callable[[CrashRow], CrashRow], *, awaits_relay: bool
    ) -> list[CrashRow]:
        rows: list[CrashRow] = []
        for point in points:
            if not (rows and rows[-1].breaks_later_requests):
                rows.append(check(self._crash(point, awaits_relay=awaits_relay)))
        return rows

    def _crash(self, point: CrashPoint, *, awaits_relay: bool) -> CrashRow:
        began, why, misses = time.monotonic(), "", 0
        for _try in range(_TRIES):
            with self._follower.make_probe() as probe:
                try:
                    was_answered = self._kill_paused_server(point, probe)
                except Missed as exc:
                    why, misses = str(exc), misses + (not isinstance(exc, _Unrecorded))
                    self._judge.wait_for_tasks(probe)
                    if misses < _MISSES:
                        continue
                    break
                self._restarter.start_all()
                row = self._judge_crash(point, probe, was_answered=was_answered, awaits_relay=awaits_relay)
                return replace(row, seconds=time.monotonic() - began, sent_at=probe.sent_at)
        return CrashRow(point, CrashOutcome.UNKNOWN, why=why, seconds=time.monotonic() - began)

    def _kill_paused_server(self, point: CrashPoint, probe: Probe) -> bool:
        """Send a request, and kill the server when it pauses. Return whether the client had its response by then."""
        effect, read_status = cast("NextEffect", point.effect), partial(self._control.read_status, pause.EFFECT)
        with ThreadPoolExecutor(1) as client:
            try:
                self._control.request_effect("", effect)
                response = client.submit(probe.ask)
                probe.wait(lambda: read_status() or response.done())
                probe.wait(read_status, self._follower.request_seconds + CONFIRMATION)  # it may follow the response
                status = read_status()
                instances = find_instances(self._follower.system, point.process)
                instance = next((one for one in instances if status and one.has(status.process)), None)
                if instance is None:
                    raise Missed(_("la petición no llegó a este efecto en el servidor web del archivo"))
                if not self._judge.has_recorded_up_to(probe, effect):
                    raise _Unrecorded(_("el servidor web no registró los efectos anteriores a este"))
                probe.mark_time()
                self._restarter.kill(instance)
            finally:
                self._control.clear()
            return response.result().outcome is RequestOutcome.ACCEPTED

    def _judge_crash(self, point: CrashPoint, probe: Probe, *, was_answered: bool, awaits_relay: bool) -> CrashRow:
        """A request that got no response may have all its effects, or none."""
        crash, has_ended = Crash(point), self._judge.wait_for_tasks(probe)
        is_void = not was_answered and not self._judge.record(probe, adopts=True).has_changes
        if awaits_relay and not is_void:
            self._judge.wait_for_relay(probe, crash)
            has_ended = self._judge.wait_for_tasks(probe)
        if not has_ended:
            return CrashRow(point, CrashOutcome.UNKNOWN, why=_("alguna de sus tareas no terminó"), is_compared=True)
        differences = self._judge.compare(probe, crash, adopts=True)
        if is_void:  # unless something that the agent cannot see came first
            begun = {effect.where for one in probe.operations[: probe.crashed_operations] for effect in one.effects}
            differences = [one for one in differences if one.deviation is Deviation.UNSEEN and one.where in begun]
        aftermath = Aftermath((), Ending(Outcome.DONE), differences=differences)
        own = CrashOutcome.RAN_TWICE if self._judge.has_repeated_run(probe) else CrashOutcome.ONCE
        return CrashRow(
            point,
            judge_request(own, aftermath),
            is_counted=aftermath.is_decided,
            diagnoses=tuple(map(to_document, explain_effects(point, aftermath, is_loss_explained=False))),
            effects=tuple(differences),
            is_compared=True,
            is_void=is_void,
        )
