"""Crash one request at each of its points. The worker pauses the task there, and the suite kills."""

import time
from collections import Counter
from collections.abc import Iterable, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from celery_accounting import pause
from celery_accounting.event import Kind
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.account.brokers.snapshot import read_snapshot
from experimento.account.outcomes import Ending, Outcome, Reason
from experimento.causes.model import Trial
from experimento.journal.tasks import SECOND, Stage
from experimento.journal.worker_records import read_workers
from experimento.journal.workers import TaskSettings, Worker
from experimento.processes.find import find_instances
from experimento.processes.instance import BROKER, Instance
from experimento.processes.restarter import RedisChanged, Restarter
from experimento.processes.waiting import wait_until
from experimento.proof.effects import has_missing
from experimento.proof.follower import Follower
from experimento.proof.outcome import (
    Aftermath,
    Crash,
    has_ended_well,
    list_repeated_runs,
    make_row,
)
from experimento.proof.pauses import PauseControl, PauseStatus
from experimento.proof.points import (
    CrashOutcome,
    CrashPoint,
    CrashRow,
)
from experimento.proof.probe import CONFIRMATION, Missed, Probe, return_held_messages
from experimento.system.containers import list_containers

_TRIES = 3  # requests per point: another client's task may take the pause
_ACKNOWLEDGEMENT = 10.0  # seconds allowed for a worker to send one; gevent in Celery 5.2 takes up to 2
_BLOCKED = 0.5  # seconds of silence after which the tasks behind a pool's only slot are taken to be waiting for it
_POP_TIMEOUT = 1.3  # seconds after which kombu's BRPOP has timed out
_FLUSH = 1.0  # seconds for RabbitMQ to write a persistent message to disk


class _Owed(NamedTuple):
    """The deliveries that have to follow a crash."""

    by_task: Counter[str]
    unread: int = 0  # the length of RabbitMQ's queues, whose ids cannot be read


class ResponseWaits(SuiteError):
    """Raised when the application does not answer while a task is paused. The request's id then stays unknown."""


class TaskCrasher:
    """Makes the crashes of tasks. Methods raise SuiteError if the proof cannot go on."""

    def __init__(
        self, follower: Follower, restarter: Restarter, control: PauseControl, points: Sequence[CrashPoint], hold: float
    ) -> None:
        """A message that would be held for up to `hold` seconds is not harmed."""
        self._follower, self._system, self._restarter = follower, follower.system, restarter
        self._control, self._tolerated_hold = control, hold
        self._publishers = {point.task for point in points if point.step.follows_publication}  # of other tasks
        self._unwitnessed: set[tuple[str, int]] = set()  # the names and calls without which the witnesses are satisfied

    def crash(self, point: CrashPoint) -> CrashRow:
        """Send a request, crash it at a point, restart what died, and return what became of the request."""
        began, why = time.monotonic(), _("ningún [[process]] del archivo es su trabajador")
        for _try in range(_TRIES if point.process else 0):
            with self._follower.make_probe() as probe:
                try:
                    return replace(self._crash_request(point, probe), seconds=time.monotonic() - began)
                except Missed as exc:
                    why = str(exc)
                    if probe.id:
                        probe.wait(partial(probe.is_at_rest, Crash(point), {}))
        return CrashRow(point, CrashOutcome.UNKNOWN, why=why, seconds=time.monotonic() - began)

    def _crash_request(self, point: CrashPoint, probe: Probe) -> CrashRow:
        instances = self._follower.list_instances()
        for instance in instances if point.trial is Trial.DEPLOY else ():
            if instance.process.name == point.process and (why := instance.describe_missing_wrapper()):
                raise Missed(why)
        try:  # before any worker is killed for it
            for broker in find_instances(self._system, BROKER) if point.trial is Trial.BROKER_KILL else ():
                self._restarter.plan(broker)
        except SuiteError as exc:
            raise Missed(str(exc)) from exc
        workers = [worker for instance in instances for worker in instance.workers]
        try:
            held = self._hold_message(point, probe)
            worker = next((worker for worker in workers if worker.process == held.process), None)
            if worker is None:
                raise Missed(_("ningún [[process]] del archivo es su trabajador"))
            crash = Crash(point, held.task, worker)
            self._wait_for_other_tasks(crash, probe, has_started=False)
            is_needed = probe.siblings or point.trial is Trial.BROKER_KILL
            if is_needed and point.attempt == 1 and self._system.tables.witness and probe.has_effect():
                self._unwitnessed.add((point.task, point.call))
            paused = self._advance(crash, probe)
            make_crash = self._kill_child if point.trial is Trial.CHILD_KILL else self._end_worker
            crash, owed = make_crash(crash, paused, probe, instances)
        finally:
            self._control.clear()
        self._restarter.start_all()
        self._revive(instances)
        return self._make_row(probe, crash, probe.gather(crash, partial(probe.is_at_rest, crash, *owed)))

    def _hold_message(self, point: CrashPoint, probe: Probe) -> PauseStatus:
        """Send the request, and wait until a worker keeps the point's message from its pool."""
        skip = {"skip": point.call - 1} if point.call > 1 else {}  # an older celery_accounting then pauses nothing
        self._control.request(pause.RESERVED, name=point.task, attempt=point.attempt, **skip)
        try:
            probe.send()
        except Missed as exc:
            if self._control.read_status(pause.RESERVED):
                raise ResponseWaits(str(exc)) from exc
            raise
        status = self._wait_for_pause(pause.RESERVED, probe)
        if not probe.wait(lambda: status.task in probe.trace.tasks, CONFIRMATION):
            raise Missed(_("la tarea que se detuvo no consta como de esta petición"))
        return status

    def _advance(self, crash: Crash, probe: Probe) -> PauseStatus:
        """Let the held task go on to the step of its crash, and return the status of its pause."""
        step = crash.point.step.spec.pause
        if crash.point.step.is_in_pool:
            if crash.point.effect:
                self._control.request_effect(crash.task, crash.point.effect)
            else:
                self._control.request(step, task=crash.task)
            self._release(crash, probe)
            self._wait_for_pause(step, probe)
            self._wait_for_other_tasks(crash, probe, has_started=True)
        status = self._control.read_status(step)
        if not (status and status.is_paused):
            raise Missed(_("la pausa terminó antes de la caída"))
        return status

    def _release(self, crash: Crash, probe: Probe) -> None:
        """Give the held message to the pool.

        While it held the message, a solo worker asked Redis for the next one, which it never does during a task.
        That request has to time out first, or it would take what this task publishes.
        """
        is_solo = crash.worker is not None and crash.worker.pool == "solo" and self._system.broker.is_redis
        must_wait = is_solo and crash.point.task in self._publishers
        is_first_step = not crash.point.step.has_begun
        if must_wait and not is_first_step:
            self._control.request(pause.STARTED, task=crash.task)
        self._control.release(pause.RESERVED)
        if must_wait and (not is_first_step or crash.point.trial is Trial.DEPLOY):  # its body will run
            self._wait_for_pause(pause.STARTED, probe)
            time.sleep(_POP_TIMEOUT)
        if not is_first_step:
            self._control.release(pause.STARTED)

    def _wait_for_pause(self, step: str, probe: Probe) -> PauseStatus:
        def is_over() -> bool:
            return bool(probe.events) and not probe.trace.unfinished and probe.silence > CONFIRMATION

        probe.wait(lambda: self._control.read_status(step) or (is_over() and not probe.list_open_tasks()))
        if status := self._control.read_status(step):
            return status
        raise Missed(_("la petición no llegó a este paso en un trabajador del archivo"))

    def _wait_for_other_tasks(self, crash: Crash, probe: Probe, *, has_started: bool) -> None:
        """Wait until the request's other tasks have ended, and the acknowledgements that are due have been sent.

        Otherwise the outcome would depend on which of them the crash also hits.
        """
        worker, own_run = crash.worker, (crash.task, crash.point.attempt)
        if worker is None or (has_started and worker.pool == "solo"):
            return  # nothing moves in that process

        def have_others_ended() -> bool:
            unended = [one for one in probe.deliveries if one.end is None and not one.is_poll]
            own = next((one for one in unended if one.task == crash.task), None)
            has_own_ended = has_started and crash.point.step.spec.pause == pause.STORED
            others = [one for one in unended if one is not own or has_own_ended]
            if others and worker.concurrency == 1 and probe.silence > _BLOCKED:
                return not any(one.start for one in others)
            return not others and probe.is_complete

        def are_acknowledged() -> bool:
            runs = {(one.task, one.attempt) for one in probe.deliveries if one.start}
            if not has_started or worker.task(crash.point.task).acks_late:
                runs.discard(own_run)
            status = self._control.read_status(pause.RESERVED)
            return status is None or runs.isdisjoint(status.unacknowledged)

        # Not for long: a parent may be waiting for this task.
        probe.wait(have_others_ended, self._follower.request_seconds + CONFIRMATION)
        probe.wait(are_acknowledged, _ACKNOWLEDGEMENT)

    def _kill_child(
        self, crash: Crash, paused: PauseStatus, probe: Probe, instances: Sequence[Instance]
    ) -> tuple[Crash, _Owed]:
        """Kill the pool process, and wait for its worker's reaction."""
        instance, crash = _find_instance(instances, crash.worker), _note_progress(crash, paused, probe)
        is_main = crash.worker is not None and paused.process == crash.worker.process
        if is_main or not self._restarter.kill_pool_process(instance, paused.process):
            raise Missed(_("la tarea no se ejecuta en un proceso del pool"))

        def has_reacted() -> bool:
            status = self._control.read_status(pause.RESERVED)
            return status is not None and not status.is_active and status.message != "RECEIVED"

        probe.wait(has_reacted)
        status = self._control.read_status(pause.RESERVED)
        is_requeued = status is not None and _is_requeued(status, crash)
        is_dropped = has_reacted() and not is_requeued
        return replace(crash, is_dropped=is_dropped), _Owed(Counter({crash.task: int(is_requeued)}))

    def _end_worker(
        self, crash: Crash, paused: PauseStatus, probe: Probe, instances: Sequence[Instance]
    ) -> tuple[Crash, _Owed]:
        """Kill or deploy the worker, and return the messages that it held to their queues."""
        instance, trial = _find_instance(instances, crash.worker), crash.point.trial
        if trial is Trial.DEPLOY:
            crash = self._deploy(crash, instance, probe)
        else:  # a message waits in its queue only while none of the queue's workers runs
            others = [other for other in instances if other is not instance and trial is Trial.BROKER_KILL]
            for victim in (*others, instance):
                self._restarter.kill(victim)
            crash = _note_progress(crash, paused, probe)
        probe.read()
        returned = self._return_messages(crash, probe) if self._system.broker.is_redis else []
        if trial is Trial.BROKER_KILL:
            self._kill_broker(crash)
            return crash, self._count_waiting(probe, ())
        if returned:
            return self._note_hold(replace(crash, returned=returned)), self._count_waiting(probe, returned)
        # RabbitMQ requeues the message of a killed worker a moment later, so the queue may not show it yet.
        status = self._control.read_status(pause.RESERVED)
        is_unacknowledged = status is not None and (crash.task, crash.point.attempt) in status.unacknowledged
        was_cut = crash.was_cut and (crash.deploy is None or not crash.has_returned)
        is_coming = self._system.broker.is_rabbitmq and is_unacknowledged and was_cut
        return crash, self._count_waiting(probe, [crash.task] if is_coming else ())

    def _count_waiting(self, probe: Probe, requeued: Iterable[str]) -> _Owed:
        """Return the deliveries to expect: the `requeued` task ids, and whatever waits in the request's queues."""
        snapshot, tasks = read_snapshot(self._system.broker, self._follower.queues), probe.trace.tasks
        queued = Counter(task for task in tasks if snapshot.ids.get(task) is Stage.QUEUED)
        unread = sum(snapshot.details.waiting.values()) if self._system.broker.is_rabbitmq else 0
        return _Owed(queued | Counter(task for task in requeued if task in tasks), unread)

    def _deploy(self, crash: Crash, instance: Instance, probe: Probe) -> Crash:
        """Deploy a worker whose task is about to begin.

        A worker that never gets SIGTERM is killed in the middle of some task, so this one stays paused for that.
        """
        release = partial(self._control.release, pause.STARTED)
        with self._restarter.ending(instance):
            to_all = instance.process.sigterm == "all"
            deploy = instance.deploy(to_all=to_all, on_stopping=release)
        status, ended_at = self._control.read_status(pause.STARTED), probe.mark_time()
        ends = (event for event in probe.events if event.kind in (Kind.FINISHED, Kind.RETRIED))
        ended_runs = sum(event.task == crash.task and event.name == crash.point.task for event in ends)
        return replace(
            crash, time=ended_at, deploy=deploy, has_begun=status is not None and not status.is_paused,
            has_returned=ended_runs >= crash.point.attempt,
        )  # fmt: skip

    def _return_messages(self, crash: Crash, probe: Probe) -> list[str]:
        """Return the request's messages that a dead worker had, instead of waiting for the visibility timeout."""
        receivers = {event.task: event.process for event in probe.events if event.kind == Kind.RECEIVED}
        dead = probe.list_dead_processes() | ({crash.worker.process} if crash.worker else set())
        orphans = {task for task, process in receivers.items() if process in dead}
        return return_held_messages(self._system.broker, orphans, crash.time / SECOND + probe.clock_lead)

    def _note_hold(self, crash: Crash) -> Crash:
        """Record how long a message would have been held. The worker with the shortest timeout restores it."""
        others = (
            worker for worker in read_workers(self._system.journals, list_containers(self._system)) if worker.is_alive
        )
        workers = [worker for worker in (crash.worker, *others) if worker and worker.visibility_timeout]
        held = min((worker.visibility_timeout or 0.0 for worker in workers), default=0.0)
        return replace(crash, held=held, is_stranded=not any(worker.restores_messages for worker in workers))

    def _kill_broker(self, crash: Crash) -> None:
        def is_waiting() -> bool:
            snapshot = read_snapshot(self._system.broker, self._follower.queues)
            return snapshot.ids.get(crash.task) is Stage.QUEUED or any(snapshot.counts.values())

        try:
            if not (brokers := find_instances(self._system, BROKER)):
                raise Missed(_("«{name}» no está en marcha.", name=BROKER))
            if len(brokers) > 1:  # the others may belong to someone else
                raise Missed(_("varios procesos coinciden con el [[process]] del broker"))
            if not wait_until(is_waiting, CONFIRMATION):
                raise Missed(_("otro trabajador tomó el mensaje antes de la caída del broker"))
            time.sleep(_FLUSH if self._system.broker.is_rabbitmq else 0.0)
            self._restarter.kill(brokers[0])
        except SuiteError as exc:
            self._restarter.start_all()
            raise Missed(str(exc)) from exc
        try:
            self._restarter.start_broker()
        except RedisChanged as exc:
            self._restarter.start_all()
            raise Missed(str(exc)) from exc

    def _revive(self, instances: Sequence[Instance]) -> None:
        """Start a worker that did not survive the crash of its pool process."""
        running = Counter(instance.process.name for instance in self._follower.list_instances())
        for instance in instances:
            running[instance.process.name] -= 1
            if running[instance.process.name] < 0:
                self._restarter.kill(instance)
        self._restarter.start_all()

    def _make_row(self, probe: Probe, crash: Crash, aftermath: Aftermath) -> CrashRow:
        is_unwitnessed = (crash.point.task, crash.point.call) in self._unwitnessed
        names = {name for name, _call in self._unwitnessed}
        repeated = list_repeated_runs(crash, aftermath.events)
        if probe.siblings and any(
            is_unwitnessed if task == crash.task else name in names for task, name, _n in repeated
        ):
            aftermath = replace(aftermath, is_counted=False)
        ending = aftermath.ending
        if ending.cause is Reason.UNSEEN_RUN and ending.task == crash.task and is_unwitnessed:
            # The effect is another task's, so it does not suggest that a worker without a journal ran this one.
            aftermath = replace(aftermath, ending=Ending(Outcome.LOST, Stage.HANDED_OVER, crash.task))
        if judge := self._follower.judge:
            aftermath = replace(aftermath, differences=judge.compare(probe, crash))
            if has_missing(aftermath.differences or ()) and has_ended_well(crash, aftermath):
                judge.wait_for_relay(probe, crash)
                judge.wait_for_tasks(probe)
                aftermath = replace(aftermath, differences=judge.compare(probe, crash, adopts=True))
        return replace(make_row(crash, aftermath, probe.id, tolerated_hold=self._tolerated_hold), sent_at=probe.sent_at)


def _is_requeued(status: PauseStatus, crash: Crash) -> bool:
    """Return whether a worker requeued the message of a dead pool process. kombu calls that REJECTED too."""
    task = crash.worker.task(crash.point.task) if crash.worker else TaskSettings()
    requeues = task.acks_late and task.reject_on_worker_lost and not task.retry_on_worker_lost
    return status.message == "REQUEUED" or (status.message == "REJECTED" and bool(requeues))


def _find_instance(instances: Sequence[Instance], worker: Worker | None) -> Instance:
    return next(instance for instance in instances if worker in instance.workers)


def _note_progress(crash: Crash, paused: PauseStatus, probe: Probe) -> Crash:
    """Record the time of a kill, and how far the task had got."""
    has_begun = crash.point.step.has_begun
    return replace(crash, time=probe.mark_time(), has_begun=has_begun, has_returned=paused.has_returned)
