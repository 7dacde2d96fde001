"""Hold a view before a write until the task that it has published ends. Another request lets the view write first.

In both, the task waits until the view has got to its write. A view that never does so is waiting for the task.

The task runs only once, so one worker slot is enough.
"""

import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from contextlib import contextmanager
from dataclasses import replace
from functools import partial
from typing import cast

from celery_accounting import pause
from celery_accounting.event import Event, Kind
from celery_proof.proof.compare.publications import Publications
from celery_proof.proof.gaps import count_turns
from celery_proof.proof.inject.crasher import CrashContext, Crasher
from celery_proof.proof.judge.late_write_policy import explain_missing_result
from celery_proof.proof.judge.occasion import measure_task
from celery_proof.proof.model.evidence import Crash, Evidence, Observation, Overlap
from celery_proof.proof.model.names import Guess
from celery_proof.proof.model.points import CrashPoint, NextEffect
from celery_proof.proof.model.row import SecondRun
from celery_proof.proof.observe.effects import EffectWatcher
from celery_proof.proof.observe.probe import CONFIRMATION, Probe
from celery_proof.proof.observe.sending import Missed, Reply
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.secrets import mask
from experimento.journal.deliveries import is_final, is_final_failure

# A task counts as waiting for the view once it has run this much longer than usual.
_SLOWDOWN = 1.2
_MARGIN = 2.5  # seconds; within SQLite's default timeout of 5
_RESPONSE_WAIT = 0.5  # seconds
_LONGEST_HOLD = 20.0  # seconds; by default, gunicorn kills a view after 30


class _NotHeld(SuiteError):
    """Raised when a view and its task do not both get to their pauses."""


class WebOverlapper(Crasher):
    max_misses = 2

    def __init__(self, context: CrashContext) -> None:
        super().__init__(context)
        self._watcher = cast("EffectWatcher", context.follower.watcher)  # these overlaps are planned from its effects

    def crash(self, point: CrashPoint) -> Evidence:
        if why := self._explain_impossible_hold(point):
            return Evidence(Crash(point), why=why)
        view_first = self._crash_with_retries(point, partial(self._race_request, point, None))
        if view_first.observation is None:
            return view_first
        task_first = self._crash_with_retries(point, partial(self._race_request, point, view_first.observation))
        return replace(task_first, seconds=view_first.seconds + task_first.seconds)

    def _explain_impossible_hold(self, point: CrashPoint) -> str:
        """Return why the baselines rule a hold out, or ""."""
        if cast("NextEffect", point.effect).follows_early_publication:
            return _("la tarea se publica antes del commit, y esperaría la transacción de la vista")
        if Publications(self._watcher.usual.last.observation).is_delayed(point.rival_task):
            return _("la tarea tiene un `countdown` o una `eta`")
        if self._estimate_hold(point) > self._longest_hold:
            return _("la tarea dura más de lo que puede esperar la vista")
        return ""

    def _estimate_hold(self, point: CrashPoint) -> float:
        return _SLOWDOWN * measure_task(point.rival_task, self._watcher.usual) + _MARGIN

    @property
    def _longest_hold(self) -> float:
        """The seconds for which a view can wait before its client or its server gives it up."""
        return min(_LONGEST_HOLD, max(self._system.tables.require.deadline - 1.0, 0.0))

    def _race_request(self, point: CrashPoint, view_first: Observation | None, probe: Probe) -> Callable[[], Evidence]:
        """Send one request. Its view goes first, unless that order has been observed already. Raises Missed."""
        try:
            with ThreadPoolExecutor(max_workers=1) as client, self._hold_view_and_task(point):
                response = client.submit(probe.send_untracked)
                task = self._wait_for_both(probe, response)
                overlap = Overlap(view_first, self._let_task_end(point, task, probe)) if view_first else None
                probe.mark_crash()
                if not view_first:
                    self._let_view_write(point, probe, response)
            evidence = self._collect_evidence(point, task, probe, response.result(), overlap)
        except _NotHeld as exc:
            self._wait_for_end(probe, response.result())
            evidence = Evidence(Crash(point), why=str(exc))
        finally:
            self._control.clear()  # a released view reports that once more, which would pass for the next pause
        return lambda: evidence

    @contextmanager
    def _hold_view_and_task(self, point: CrashPoint) -> Iterator[None]:
        try:
            self._control.request(pause.RESERVED, name=point.rival_task, attempt=1)
            self._control.request_write(cast("NextEffect", point.effect))
            yield
        finally:
            self._control.clear()

    def _wait_for_both(self, probe: Probe, response: Future[Reply]) -> str:
        """Wait until the view and its task are both held, and return the task's id. Raises _NotHeld."""

        def are_both_held() -> bool:
            return all(map(self._control.read_status, (pause.RESERVED, pause.EFFECT)))

        probe.wait(are_both_held, min(self._follower.request_seconds + CONFIRMATION, self._longest_hold / 2))
        reserved = self._control.read_status(pause.RESERVED)
        if not reserved:
            raise _NotHeld(_("la tarea no llegó a su trabajador con la vista detenida"))
        if self._control.read_status(pause.EFFECT):
            return reserved.task
        if response.done() and response.result().looks_successful:
            raise _NotHeld(_("la petición no llegó a este efecto en el servidor web del archivo"))
        raise _NotHeld(_("la vista espera a la tarea antes de escribir"))

    def _let_view_write(self, point: CrashPoint, probe: Probe, response: Future[Reply]) -> None:
        """Release the view, and wait for its write. Wait only briefly for its response, which may need the task."""
        write = cast("NextEffect", point.effect)
        self._control.release(pause.EFFECT)
        probe.wait(lambda: count_turns(probe.operations, write.site).total() >= write.occurrence, CONFIRMATION)
        probe.wait(response.done, _RESPONSE_WAIT)

    def _let_task_end(self, point: CrashPoint, task: str, probe: Probe) -> SecondRun:
        """Release the task, and wait until it ends, asks for a retry, or seems to be waiting for the view."""
        deadline = probe.sent_at + self._longest_hold

        def list_events() -> list[Event]:
            return [event for event in probe.new_events if event.task == task]

        def list_ends() -> list[Event]:
            return [event for event in list_events() if is_final(event) or event.kind == Kind.RETRIED]

        self._control.release(pause.RESERVED)
        probe.wait(lambda: any(event.kind == Kind.STARTED for event in list_events()), deadline - time.time())
        longest_wait = min(self._estimate_hold(point), deadline - time.time())
        if not probe.wait(lambda: list_ends() and not probe.has_open_run([task]), longest_wait):
            return SecondRun.WAITED
        end = list_ends()[0]
        if end.kind == Kind.RETRIED:
            return SecondRun.RETRIED
        has_timed_out = is_final_failure(end) and Guess.TIMEOUT_ERROR.fits(end.detail)
        return SecondRun.WAITED if has_timed_out else SecondRun.ENDED

    def _wait_for_end(self, probe: Probe, reply: Reply) -> bool:
        """Return whether the tasks of a request whose pauses are over have ended."""
        if not reply.is_accepted:  # it has no id
            return self._watcher.wait_for_tasks(probe)
        probe.track(reply)
        return probe.wait(probe.has_settled)

    def _collect_evidence(
        self, point: CrashPoint, task: str, probe: Probe, reply: Reply, overlap: Overlap | None
    ) -> Evidence:
        """Wait for the rest of a request whose pauses are over. Raises Missed if another client interfered."""
        has_ended = self._wait_for_end(probe, reply)
        if not reply.is_accepted:  # as when the view's transaction finds that the task wants its row
            error = reply.describe_failure(self._watcher.usual_probe.reply or reply) or "?"
            return Evidence(Crash(point), why=explain_missing_result(overlap, error))
        if not has_ended:
            return Evidence(Crash(point), has_ended=False)
        self._follower.wait_for_late_effects(probe)
        if task not in probe.trace.tasks or self._watcher.has_overlap(probe):
            raise Missed(_("el servidor web atendió a otro cliente a la vez"))
        failures = self._list_failures(probe)
        failure = mask(failures[0].detail or failures[0].kind).partition(": ")[0] if failures else ""
        observation = self._watcher.observe(probe, with_relayed=False)
        return Evidence(Crash(point), probe.id, observation=observation, failure=failure, overlap=overlap)


CRASHER = WebOverlapper
