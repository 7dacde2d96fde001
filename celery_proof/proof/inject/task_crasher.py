"""What all faults of a task have in common: pause the task at a point, inject the fault, and collect evidence."""

import time
from abc import abstractmethod
from collections import Counter
from collections.abc import Callable, Sequence
from dataclasses import replace
from functools import partial
from typing import NamedTuple

from celery_accounting import pause
from celery_proof.proof.inject.crasher import Crasher
from celery_proof.proof.inject.next_tick import send_next_tick, tick_after_sweep
from celery_proof.proof.inject.pauses import PauseStatus
from celery_proof.proof.judge.crash_outcome import list_repeated_runs
from celery_proof.proof.judge.crash_policy import may_be_relayed
from celery_proof.proof.model.evidence import Crash, Evidence, RequestState
from celery_proof.proof.model.points import CrashPoint
from celery_proof.proof.model.row import NextTick
from celery_proof.proof.observe.probe import CONFIRMATION, DueDeliveries, Probe
from celery_proof.proof.observe.request_state import take_snapshot, wait_for_state
from celery_proof.proof.observe.sending import Missed, Reply
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.account.outcomes import Ending, Outcome, Reason
from experimento.journal.deliveries import Delivery
from experimento.journal.tasks import Stage
from experimento.journal.workers import Worker
from experimento.processes.instance import Instance

_ACK_TIMEOUT = 10.0  # seconds allowed for a worker to acknowledge; gevent in Celery 5.2 takes up to 2
_BLOCKED = 0.5  # seconds of silence after which the tasks behind a pool's only slot are taken to be waiting for it
_POP_TIMEOUT = 1.3  # seconds after which kombu's BRPOP has timed out


class ResponseWaits(SuiteError):
    """Raised when the application does not answer while a task is paused. The request's id then stays unknown."""


class PausedTask(NamedTuple):
    """A task that waits at its point for the fault."""

    crash: Crash  # so far, only its point, task and worker
    status: PauseStatus
    probe: Probe
    instance: Instance  # the instance that runs the task's worker
    other_instances: Sequence[Instance]  # the other instances that may get one of the request's tasks

    def mark_crashed(self) -> Crash:
        """Take the present as the time of the fault. Return the crash with that time, and how far the task had got."""
        return replace(
            self.crash,
            time=self.probe.mark_crash(),
            has_begun=self.crash.point.step.has_begun,
            has_returned=self.status.has_returned,
        )


class TaskHolder(Crasher):
    """Holds a task before it starts, to make sure that it is the proof's own."""

    def crash(self, point: CrashPoint) -> Evidence:
        if not point.process:
            return Evidence(Crash(point), why=_("ningún [[process]] del archivo es su trabajador"))
        return self._crash_with_retries(point, partial(self._crash_request, point))

    @abstractmethod
    def _crash_request(self, point: CrashPoint, probe: Probe) -> Callable[[], Evidence]:
        """Send one request and inject the fault. Return the function that observes it. Raises Missed."""

    def _send_next_tick(self, probe: Probe, crash: Crash, has_settled: Callable[[], bool]) -> NextTick | None:
        """Let a periodic task's request settle, and tick again. Only recorded effects can show what that finishes."""
        watcher = self._follower.watcher
        if not (self._system.tables.put.every and watcher and probe.wait(has_settled)):
            return None
        return send_next_tick(watcher, self._control, probe, crash, has_settled)

    def _pause_at_reservation(self, point: CrashPoint, probe: Probe) -> PauseStatus:
        """Send the request, and wait until a worker has the point's message but has not given it to its pool."""
        self._request_reservation_pause(point)
        reply = probe.send_untracked()
        try:
            probe.track(reply)
        except Missed as exc:
            if self._control.read_status(pause.RESERVED) and self._is_caused_by_pause(point, probe, reply):
                raise ResponseWaits(str(exc)) from exc
            raise
        status = self._wait_for_pause(pause.RESERVED, probe)
        if not probe.wait(lambda: status.task in probe.trace.tasks, CONFIRMATION):
            raise Missed(_("la tarea que se detuvo no consta como de esta petición"))
        watcher = self._follower.watcher
        if watcher and watcher.has_overlap(probe):
            raise Missed(_("el servidor web atendió a otro cliente a la vez"))
        return status

    def _request_reservation_pause(self, point: CrashPoint) -> None:
        wanted = {"name": point.task, "attempt": point.attempt}
        if point.call > 1:
            wanted["skip"] = point.call - 1
        self._control.request(pause.RESERVED, **wanted)
        if self._parks_copies(point):
            self._control.request(pause.PARKED, name=point.task, attempt=1)

    def _parks_copies(self, point: CrashPoint) -> bool:
        """Return whether a task's copies have to wait. They would do its work while it is paused."""
        usual = self._follower.usual
        is_first_run = point.call == 1 and point.attempt == 1
        is_at_effect = point.effect is not None and not point.rival
        return bool(usual and is_first_run and is_at_effect and usual.list_copies_of_first(point.task))

    def _list_unparked(self, point: CrashPoint, task: str, probe: Probe) -> list[Delivery]:
        """Return the request's unended deliveries, without the copies that wait for the task with this id."""
        unended = probe.unended_deliveries
        waiting_copies = [run for run in unended if run.name == point.task and run.task != task and not run.start]
        if waiting_copies and self._parks_copies(point):
            return [run for run in unended if run not in waiting_copies]
        return unended

    def _is_caused_by_pause(self, point: CrashPoint, probe: Probe, reply: Reply) -> bool:
        """Return whether a request failed because its response waited for the paused task.

        An error may come from a view that gave up waiting, or from a refusal that published the task, for example to
        mail the administrators. Only the first kind goes away without the pause, and comes back with it.
        """
        if not reply.is_answered:
            return True
        self._control.clear()
        if Reply.fetch(self._system).is_accepted:
            self._request_reservation_pause(point)
            is_refused_again = not Reply.fetch(self._system).is_accepted
            self._control.clear()
            if is_refused_again and Reply.fetch(self._system).is_accepted:
                return True
        probe.follow(self._follower.request_seconds + CONFIRMATION)  # their tasks must not take the next pause
        return False

    def _wait_for_pause(self, step: str, probe: Probe) -> PauseStatus:
        """Wait until a task pauses at a step. Raises Missed if the request ends or stalls first."""

        def has_request_ended() -> bool:
            if not probe.events or probe.trace.unfinished:
                return False
            is_final = probe.silence > CONFIRMATION or bool(self._list_failures(probe))
            return is_final and not probe.list_open_tasks()

        probe.wait(lambda: self._control.read_status(step) or has_request_ended())
        if status := self._control.read_status(step):
            return status
        raise Missed(_("la petición no llegó a este paso en un trabajador del archivo"))


class TaskCrasher(TaskHolder):
    """The base of the faults that hit a paused task. A subclass implements `inject`."""

    resumes_task = False  # `inject` lets the task's body run
    drops_queued_messages = False  # a task may then vanish without any event

    def check_possible(self, point: CrashPoint, instances: Sequence[Instance]) -> None:
        """Raise Missed if the fault cannot be injected. This is called before the request is sent."""

    @abstractmethod
    def inject(self, paused: PausedTask) -> tuple[Crash, DueDeliveries]:
        """Inject the fault, and return what it did and which deliveries must follow. Raises Missed if it cannot.

        The caller then ends the pause, and starts whatever the restarter has ended.
        """

    def _crash_request(self, point: CrashPoint, probe: Probe) -> Callable[[], Evidence]:
        """Send one request, crash it, and restart what died. Return the function that observes it. Raises Missed."""
        instances = self._follower.list_instances()
        self.check_possible(point, instances)
        try:
            paused = self._pause_task(point, probe, instances)
            crash, due_deliveries = self.inject(paused)
        finally:
            self._control.clear()
        self._restarter.start_all()
        self._restart_dead_workers(instances)
        tick = self._send_next_tick(probe, crash, partial(probe.has_settled, crash, due_deliveries))
        return partial(self._collect_evidence, crash, due_deliveries, probe, tick)

    def _collect_evidence(
        self, crash: Crash, due_deliveries: DueDeliveries, probe: Probe, tick: NextTick | None
    ) -> Evidence:
        """Wait for a crashed request to settle. A relay gets time to make up for a missing effect."""

        def read_state() -> RequestState:
            return self._discount_witnesses(crash, probe, wait_for_state(probe, crash, due_deliveries))

        evidence = Evidence(crash, probe.id, read_state(), tolerated_hold=self._context.tolerated_hold, next_tick=tick)
        evidence = replace(evidence, is_looping=probe.is_looping)
        watcher = self._follower.watcher
        if watcher is None:
            return evidence
        evidence = replace(evidence, observation=watcher.observe(probe, with_relayed=False))
        analysis = self._follower.analyze(evidence)
        may_be_swept = bool(analysis.missing) and watcher.has_sweeper
        has_waited_enough = tick is not None or evidence.is_looping
        if may_be_swept or (may_be_relayed(analysis) and not has_waited_enough):
            self._context.relays.wait(self._follower, watcher, probe, evidence)
            watcher.wait_for_tasks(probe, crash)
            evidence = replace(evidence, observation=watcher.observe(probe, with_relayed=True))
        if tick and watcher.awaits_tick(probe):
            has_settled = partial(probe.has_settled, crash, due_deliveries)
            tick = tick_after_sweep(watcher, self._control, probe, tick, has_settled)
            evidence = replace(evidence, state=read_state(), next_tick=tick)
            return replace(evidence, observation=watcher.observe(probe, with_relayed=True))
        if watcher.list_taken_over(probe) and self._system.tables.witness:
            return replace(evidence, state=read_state())  # the witnesses may have been asked before that work was done
        return evidence

    def _pause_task(self, point: CrashPoint, probe: Probe, instances: Sequence[Instance]) -> PausedTask:
        """Send the request, and bring its task to the point of the crash. Raises Missed."""
        reserved = self._pause_at_reservation(point, probe)
        instance, worker = find_worker(instances, reserved.process)
        crash = Crash(point, reserved.task, worker)
        self._wait_for_other_tasks(crash, probe, has_started=False)
        if probe.siblings or self.drops_queued_messages:
            self._note_if_unwitnessed(point, probe)
        status = self._advance_to_step(crash, probe)
        probe.read()
        self._check_no_failure(probe)
        other_instances = [other for other in instances if other is not instance]
        return PausedTask(crash, status, probe, instance, other_instances)

    def _note_if_unwitnessed(self, point: CrashPoint, probe: Probe) -> None:
        """Remember that the witnesses do not cover a task, if they are satisfied before its first attempt."""
        if point.attempt == 1 and self._system.tables.witness and take_snapshot(probe).effects:
            self._context.unwitnessed.add((point.task, point.call))

    def _advance_to_step(self, crash: Crash, probe: Probe) -> PauseStatus:
        """Let the reserved task go on to the step of its crash, and return the status of its pause."""
        step = crash.point.step.spec.pause
        if crash.point.step.is_in_pool:
            if crash.point.effect:
                self._control.request_effect(crash.task, crash.point.effect)
            else:
                self._control.request(step, task=crash.task)
            self._release_message(crash, probe)
            self._wait_for_pause(step, probe)
            self._wait_for_other_tasks(crash, probe, has_started=True)
        status = self._control.read_status(step)
        if not (status and status.is_paused):
            raise Missed(_("la pausa terminó antes de la caída"))
        return status

    def _release_message(self, crash: Crash, probe: Probe) -> None:
        """Give the reserved message to the pool. If needed, delay the task's body until a pending BRPOP times out."""
        passes_start = crash.point.step.has_begun  # otherwise the crash's own pause is at the start
        will_run_body = passes_start or self.resumes_task
        must_delay = will_run_body and self._would_prefetch_successor(crash)
        if must_delay and passes_start:
            self._control.request(pause.STARTED, task=crash.task)
        self._control.release(pause.RESERVED)
        if must_delay:
            self._wait_for_pause(pause.STARTED, probe)
            time.sleep(_POP_TIMEOUT)
        if passes_start:
            self._control.release(pause.STARTED)

    def _would_prefetch_successor(self, crash: Crash) -> bool:
        """Return whether our pause would make the worker take the message that its task publishes.

        While it holds a message for us, a solo worker asks Redis for the next one. It never does that during a task.
        """
        is_solo = crash.worker is not None and crash.worker.pool == "solo"
        publishers = {point.task for point in self._context.points if point.step.follows_publication}
        return is_solo and self._system.broker.is_redis and crash.point.task in publishers

    def _wait_for_other_tasks(self, crash: Crash, probe: Probe, *, has_started: bool) -> None:
        """Wait until the request's other tasks have ended, and the acknowledgements that are due have been sent.

        Otherwise the outcome would depend on which of them the crash also hits.
        """
        worker = crash.worker
        if worker is None or (has_started and worker.pool == "solo"):
            return  # nothing moves in that process

        def are_acknowledged() -> bool:
            runs = {(delivery.task, delivery.attempt) for delivery in probe.deliveries if delivery.start}
            if not has_started or worker.task(crash.point.task).acks_late:
                runs.discard((crash.task, crash.point.attempt))
            status = self._control.read_status(pause.RESERVED)
            return status is None or runs.isdisjoint(status.unacknowledged)

        has_finished = has_started and crash.point.step.spec.pause == pause.STORED
        paused_task = None if has_finished else crash.task
        timeout = self._follower.request_seconds + CONFIRMATION  # short, since a parent may wait for this task
        list_unended = partial(self._list_unparked, crash.point, crash.task, probe)
        probe.wait(lambda: _have_others_ended(probe, list_unended(), worker, paused_task), timeout)
        probe.wait(
            lambda: not probe.has_open_run(probe.trace.tasks.keys() - {crash.task} - probe.list_open_tasks()), timeout
        )
        probe.wait(are_acknowledged, _ACK_TIMEOUT)

    def _restart_dead_workers(self, instances: Sequence[Instance]) -> None:
        """Restart any of the `instances` that died by itself, as a worker may when its pool process is killed."""
        running = Counter(instance.process.name for instance in self._follower.list_instances())
        for instance in instances:
            if running[instance.process.name] > 0:
                running[instance.process.name] -= 1
            else:
                self._restarter.kill(instance)  # ends its leftovers, and marks it as down
        self._restarter.start_all()

    def _discount_witnesses(self, crash: Crash, probe: Probe, state: RequestState) -> RequestState:
        """Withdraw what the account concluded from the witnesses about tasks that they do not cover."""
        unwitnessed_names = {name for name, _call in self._context.unwitnessed}
        is_crashed_unwitnessed = (crash.point.task, crash.point.call) in self._context.unwitnessed
        for run in list_repeated_runs(crash, state.events):
            is_unwitnessed = is_crashed_unwitnessed if run.task == crash.task else run.name in unwitnessed_names
            if is_unwitnessed and probe.siblings:
                state = replace(state, is_counted_by_witness=False)
        ending = state.ending
        if ending.cause is Reason.UNSEEN_RUN and ending.task == crash.task and is_crashed_unwitnessed:
            # The effect is another task's, so it does not suggest that a worker without a journal ran this one.
            return replace(state, ending=Ending(Outcome.LOST, Stage.HANDED_OVER, crash.task))
        return state


def find_worker(instances: Sequence[Instance], process: str) -> tuple[Instance, Worker]:
    """Return the instance and the worker that have this process id in the journals. Raises Missed."""
    for instance in instances:
        for worker in instance.workers:
            if worker.process == process:
                return instance, worker
    raise Missed(_("ningún [[process]] del archivo es su trabajador"))


def _have_others_ended(probe: Probe, unended: Sequence[Delivery], worker: Worker, paused_task: str | None) -> bool:
    """Return whether every delivery but the paused task's has ended, or is waiting for the worker's only slot."""
    paused = next((delivery for delivery in unended if delivery.task == paused_task), None)
    others = [delivery for delivery in unended if delivery is not paused]
    if not others:
        return probe.is_complete
    is_blocked = worker.concurrency == 1 and probe.silence > _BLOCKED
    return is_blocked and not any(delivery.start for delivery in others)
