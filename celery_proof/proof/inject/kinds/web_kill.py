"""Kill the web server between two effects of a request."""

from collections.abc import Callable, Sequence
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import replace
from functools import partial
from typing import cast

from celery_accounting import pause
from celery_proof.proof.inject.crasher import CrashContext, Crasher, Unrecorded
from celery_proof.proof.inject.stray_files import find_file
from celery_proof.proof.judge.excuses import list_changes
from celery_proof.proof.judge.model import TrialVerdict
from celery_proof.proof.judge.verdict import CRASH_POLICY, judge
from celery_proof.proof.model.evidence import Crash, Evidence
from celery_proof.proof.model.points import CrashPoint, NextEffect, has_missing
from celery_proof.proof.observe.effects import EffectWatcher
from celery_proof.proof.observe.probe import CONFIRMATION, Probe
from celery_proof.proof.observe.sending import LockedOut, Missed, Reply
from comun.i18n.figures import count
from comun.i18n.language import _
from experimento.processes.find import find_instances
from experimento.processes.instance import Instance
from experimento.processes.local import LocalInstance
from experimento.processes.machine import make_relative


class WebKiller(Crasher):
    """Makes all the crashes of the web server when the first is asked for, and keeps their evidence."""

    max_misses = 2

    def __init__(self, context: CrashContext) -> None:
        super().__init__(context)
        self._watcher = cast("EffectWatcher", context.follower.watcher)  # these crashes are planned from its effects
        self._trials: dict[CrashPoint, Evidence] = {}

    def introduce(self, point: CrashPoint) -> str:
        batch = self._list_batch(point)
        if len(batch) > 1 and point == batch[0]:
            return _("Provocando las {n} caídas del servidor web; sus resultados salen juntos.", n=count(len(batch)))
        return ""

    def crash(self, point: CrashPoint) -> Evidence:
        if point not in self._trials:
            trials = self._crash_batch(self._list_batch(point))
            self._trials = {evidence.point: evidence for evidence in trials}
        if point not in self._trials:
            self._follower.check_lockout()
        return self._trials.pop(point)

    def _list_batch(self, point: CrashPoint) -> list[CrashPoint]:
        return [other for other in self._context.points if other.trial is point.trial]

    def _crash_batch(self, points: Sequence[CrashPoint]) -> list[Evidence]:
        """Make these crashes, and return their evidence.

        A relay, such as an outbox's publisher, may supply the missing effects as late as `[require] deadline`.
        Most applications have none, so unless one is known, make all the crashes first and wait only once.
        If a relay does publish in that time, the trials were judged too early: repeat the crashes, and wait after each.
        """
        if self._follower.has_relay or self._watcher.has_sweeper:
            return self._crash_each(points, awaits_relay=True)
        with self._follower.make_probe() as observer:
            trials = self._crash_each(points, awaits_relay=False)
            lacks_effects = any(has_missing(self._judge(evidence).effects) for evidence in trials)
            if not lacks_effects or trials[-1].later_failure:
                return trials
            deadline = self._system.tables.require.deadline
            has_relayed = observer.wait(
                lambda: self._watcher.has_relayed(observer) or self._watcher.has_swept(observer),
                deadline,
                is_relay=True,
            )
            if not has_relayed:
                return trials
            for evidence in trials:
                self._follower.damage.note_outdated(evidence.sent_at)
            if len(trials) > 1:  # let the relay make up for the other crashes too
                observer.follow(deadline, is_relay=True)
            self._watcher.wait_for_tasks(observer)
        return self._crash_each(points, awaits_relay=True)

    def _crash_each(self, points: Sequence[CrashPoint], *, awaits_relay: bool) -> list[Evidence]:
        """Make the crashes in turn, and stop after one that breaks the application, or when it locks the proof out."""
        trials = []
        for point in points:
            try:
                evidence = self._crash_with_retries(
                    point, partial(self._crash_request, point, awaits_relay=awaits_relay)
                )
            except LockedOut:
                break  # `crash` raises it after these trials
            trials.append(evidence)
            if evidence.later_failure:
                break
        return trials

    def _crash_request(self, point: CrashPoint, probe: Probe, *, awaits_relay: bool) -> Callable[[], Evidence]:
        """Send one request, crash it, and restart the server. Return the function that observes it. Raises Missed."""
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
            self._watcher.wait_for_tasks(probe)
            raise
        except Missed:
            self._watcher.wait_for_tasks(probe)
            probe.track(response.result())
            raise
        self._restarter.start_all()
        was_answered = response.result().looks_successful
        return partial(self._collect_evidence, point, probe, was_answered=was_answered, awaits_relay=awaits_relay)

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
        if not self._watcher.gaps.has_recorded_up_to(probe.observe(), cast("NextEffect", point.effect)):
            raise Unrecorded(_("el servidor web no registró los efectos anteriores a este"))
        probe.mark_crash()
        if self._watcher.has_overlap(probe):
            raise Unrecorded(_("el servidor web atendió a otro cliente a la vez"))
        self._restarter.kill(server)

    def _find_paused_server(self, point: CrashPoint) -> Instance:
        status = self._control.read_status(pause.EFFECT)
        for instance in find_instances(self._system, point.process):
            if status and instance.has(status.process):
                return instance
        raise Missed(_("la petición no llegó a este efecto en el servidor web del archivo"))

    def _collect_evidence(self, point: CrashPoint, probe: Probe, *, was_answered: bool, awaits_relay: bool) -> Evidence:
        """Wait for a crashed request's tasks, and for a relay if the request left anything for it to find."""
        crash = Crash(point)

        def observe_after_tasks() -> Evidence:
            has_ended = self._watcher.wait_for_tasks(probe)
            observation = self._watcher.observe(probe, with_relayed=True)
            return Evidence(crash, observation=observation, has_ended=has_ended, is_unanswered=not was_answered)

        evidence = observe_after_tasks()
        analysis = self._follower.analyze(evidence)
        if awaits_relay and (was_answered or list_changes(analysis.effects, analysis)):
            self._watcher.wait_for_relay(probe, crash)
            evidence = observe_after_tasks()
        return replace(evidence, file_paths=self._find_stray_files(evidence))

    def _find_stray_files(self, evidence: Evidence) -> dict[str, str]:
        """Return the real path of each site's stray file, if it is near the server or the experiment file."""
        instances = find_instances(self._system, evidence.point.process)
        servers = [server for server in instances if isinstance(server, LocalInstance)]
        server_folders = [server.top_as_found.cwd for server in servers if server.top_as_found.cwd]
        paths = {}
        for _owner, file in self._judge(evidence).stray_files or ():
            if path := find_file(file.item, self._control.digests, [*server_folders, self._system.folder]):
                paths[file.site] = make_relative(path, self._system.folder)
        return paths

    def _judge(self, evidence: Evidence) -> TrialVerdict:
        return judge(evidence, CRASH_POLICY, self._watcher.usual)


CRASHER = WebKiller
