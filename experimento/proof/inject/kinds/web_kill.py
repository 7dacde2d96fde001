"""Kill the web server between two effects of a request."""

from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from typing import cast

from celery_accounting import pause
from comun.i18n.figures import count
from comun.i18n.language import _
from experimento.account.outcomes import Ending, Outcome
from experimento.causes.findings import to_document
from experimento.processes.find import find_instances
from experimento.processes.instance import Instance
from experimento.processes.local import LocalInstance
from experimento.processes.machine import make_relative
from experimento.proof.inject.crasher import CrashContext, Crasher, Unrecorded
from experimento.proof.inject.stray_files import find_file
from experimento.proof.judge.crash_outcome import Aftermath, Crash, judge_request
from experimento.proof.judge.crash_policy import explain_effects
from experimento.proof.model.points import (
    CrashOutcome,
    CrashPoint,
    CrashRow,
    Deviation,
    EffectDifference,
    NextEffect,
    RequestEffect,
)
from experimento.proof.model.recording import OwnedEffect
from experimento.proof.observe.effects import EffectJudge, has_missing
from experimento.proof.observe.probe import CONFIRMATION, Probe
from experimento.proof.observe.sending import LockedOut, Missed, Reply


class WebKiller(Crasher):
    """Makes all the crashes of the web server when the first is asked for, and keeps their rows."""

    max_misses = 2

    def __init__(self, context: CrashContext) -> None:
        super().__init__(context)
        self._judge = cast("EffectJudge", context.follower.judge)  # these crashes are planned from its effects
        self._rows: dict[CrashPoint, CrashRow] = {}

    def introduce(self, point: CrashPoint) -> str:
        batch = self._list_batch(point)
        if len(batch) > 1 and point == batch[0]:
            return _("Provocando las {n} caídas del servidor web; sus resultados salen juntos.", n=count(len(batch)))
        return ""

    def crash(self, point: CrashPoint) -> CrashRow:
        if point not in self._rows:
            rows = self._crash_batch(self._list_batch(point))
            self._rows = {row.point: row for row in rows}
        if point not in self._rows:
            self._follower.check_lockout()
        return self._rows.pop(point)

    def _list_batch(self, point: CrashPoint) -> list[CrashPoint]:
        return [other for other in self._context.points if other.trial is point.trial]

    def _crash_batch(self, points: Sequence[CrashPoint]) -> list[CrashRow]:
        """Make these crashes, and return their rows.

        A relay, such as an outbox's publisher, may supply the missing effects as late as `[require] deadline`.
        Most applications have none, so unless one is known, make all the crashes first and wait only once.
        If a relay does publish in that time, the rows were judged too early: repeat the crashes, and wait after each.
        """
        if self._follower.has_relay or self._judge.has_sweeper:
            return self._crash_each(points, awaits_relay=True)
        with self._follower.make_probe() as observer:
            rows = self._crash_each(points, awaits_relay=False)
            lacks_effects = any(has_missing(row.effects) for row in rows)
            if not lacks_effects or rows[-1].breaks_later_requests:
                return rows
            deadline = self._system.tables.require.deadline
            has_relayed = observer.wait(
                lambda: self._judge.has_relayed(observer) or self._judge.has_swept(observer), deadline, is_relay=True
            )
            if not has_relayed:
                return rows
            if len(rows) > 1:  # let the relay make up for the other crashes too
                observer.follow(deadline, is_relay=True)
            self._judge.wait_for_tasks(observer)
        return self._crash_each(points, awaits_relay=True)

    def _crash_each(self, points: Sequence[CrashPoint], *, awaits_relay: bool) -> list[CrashRow]:
        """Make the crashes in turn, and stop after one that breaks the application, or when it locks the proof out."""
        rows = []
        for point in points:
            try:
                row = self._crash_with_retries(point, partial(self._crash_request, point, awaits_relay=awaits_relay))
            except LockedOut:
                break  # `crash` raises it after these rows
            rows.append(row)
            if row.breaks_later_requests:
                break
        return rows

    def _crash_request(self, point: CrashPoint, probe: Probe, *, awaits_relay: bool) -> Callable[[], CrashRow]:
        """Send one request, crash it, and restart the server. Return the function that judges it. Raises Missed."""
        try:
            with ThreadPoolExecutor(max_workers=1) as client:
                try:
                    self._control.request_effect(task="", effect=cast("NextEffect", point.effect))
                    response = client.submit(probe.send_untracked)
                    self._wait_for_pause(probe, response)
                    self._kill_paused_server(point, probe)
                finally:
                    self._control.clear()
        except Unrecorded:  # the pause may have harmed it, so it is not judged
            self._judge.wait_for_tasks(probe)
            raise
        except Missed:
            self._judge.wait_for_tasks(probe)
            probe.track(response.result())
            raise
        self._restarter.start_all()
        was_answered = response.result().looks_successful
        return partial(self._judge_crash, point, probe, was_answered=was_answered, awaits_relay=awaits_relay)

    def _wait_for_pause(self, probe: Probe, response: Future[Reply]) -> None:
        """Give the server time to pause. Raises Missed if a task fails first; a later failure may be the pause's."""

        def is_paused() -> bool:
            if self._control.read_status(pause.EFFECT):
                return True
            self._check_no_failure(probe)
            return False

        probe.wait(lambda: is_paused() or response.done())
        if response.done() and not response.result().looks_successful:
            raise Missed(_("la petición no llegó a este efecto en el servidor web del archivo"))
        probe.wait(is_paused, self._follower.request_seconds + CONFIRMATION)  # the effect may follow the response

    def _kill_paused_server(self, point: CrashPoint, probe: Probe) -> None:
        server = self._find_paused_server(point)
        # Each of the server's processes may load the agent only during its first request.
        if not self._judge.gaps.has_recorded_up_to(probe, cast("NextEffect", point.effect)):
            raise Unrecorded(_("el servidor web no registró los efectos anteriores a este"))
        probe.mark_crash()
        if self._judge.is_crowded(probe):
            raise Unrecorded(_("el servidor web atendió a otro cliente a la vez"))
        self._restarter.kill(server)

    def _find_paused_server(self, point: CrashPoint) -> Instance:
        status = self._control.read_status(pause.EFFECT)
        for instance in find_instances(self._system, point.process):
            if status and instance.has(status.process):
                return instance
        raise Missed(_("la petición no llegó a este efecto en el servidor web del archivo"))

    def _judge_crash(self, point: CrashPoint, probe: Probe, *, was_answered: bool, awaits_relay: bool) -> CrashRow:
        """Wait for a crashed request's tasks, and return its row.

        A request is unharmed if it has all its effects, or if it got no response and left nothing but new files.
        """
        crash = Crash(point)
        have_tasks_ended = self._judge.wait_for_tasks(probe)
        is_void = not was_answered and not self._judge.build_recording(probe, with_relayed=True).has_changes
        if awaits_relay and not is_void:
            self._judge.wait_for_relay(probe, crash)
            have_tasks_ended = self._judge.wait_for_tasks(probe)
        if not have_tasks_ended:
            return CrashRow(point, CrashOutcome.UNKNOWN, why=_("alguna de sus tareas no terminó"), is_compared=True)

        differences = self._judge.compare(probe, crash, with_relayed=True)
        recording = self._judge.build_recording(probe, with_relayed=True)
        stray_files = None if was_answered else recording.list_stray_files()
        if stray_files is not None:
            # Such a request owes no effects, but a call that the agent cannot inspect may have changed something.
            differences = _select_reached_unseen_effects(differences, probe)
        aftermath = Aftermath(events=(), ending=Ending(Outcome.DONE), differences=differences)
        task_outcome = CrashOutcome.RAN_TWICE if self._judge.has_repeated_run(probe) else CrashOutcome.ONCE
        findings = explain_effects(point, aftermath, is_loss_explained=False)
        outcome = judge_request(task_outcome, aftermath)
        leftovers = self._describe_leftovers(point, stray_files) if stray_files and outcome is CrashOutcome.ONCE else []
        return CrashRow(
            point,
            outcome,
            is_counted=aftermath.is_decided,
            diagnoses=tuple(map(to_document, findings)),
            effects=tuple(differences),
            is_compared=True,
            is_void=stray_files == [],
            leftovers=tuple(leftovers),
        )

    def _describe_leftovers(self, point: CrashPoint, files: Sequence[OwnedEffect]) -> list[RequestEffect]:
        """Return one file for each line of code, with its real path if it is near the server or the experiment file."""
        servers = [
            server for server in find_instances(self._system, point.process) if isinstance(server, LocalInstance)
        ]
        server_folders = [server.top_as_found.cwd for server in servers if server.top_as_found.cwd]
        leftovers = []
        for file in {file.site: file for file in files}.values():
            (leftover,) = self._judge.describe_effects([file])
            if path := find_file(file.effect.item, self._control.digests, [*server_folders, self._system.folder]):
                leftover = replace(leftover, target=make_relative(path, self._system.folder))
            leftovers.append(leftover)
        return leftovers


def _select_reached_unseen_effects(differences: Sequence[EffectDifference], probe: Probe) -> list[EffectDifference]:
    """Select the effects that began before the crash, and whose result the agent cannot see."""
    operations = probe.operations[: probe.operations_before_crash]
    reached_source_lines = {effect.where for operation in operations for effect in operation.effects}
    unseen = [difference for difference in differences if difference.deviation is Deviation.UNSEEN]
    return [difference for difference in unseen if difference.where in reached_source_lines]


CRASHER = WebKiller
