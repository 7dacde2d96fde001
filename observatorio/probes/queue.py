"""The probe of another application's Celery queue (docs/targets.md).

One probe task at a time travels through the queue, and may outlast many checks. Its state is in the suite's store,
so every receptor continues where another, or an earlier one, left off.

Where a probe task could do harm, none is sent. The wait is then that of a message that had been sent instead: it ends
once the messages before it have left, or nothing waits and a worker is free.
"""

import logging
import time
import zlib
from collections.abc import Iterator
from contextlib import AbstractContextManager, contextmanager, suppress
from functools import cached_property, partial

import redis
from amqp.exceptions import Blocked
from kombu.connection import Connection

from comun import store
from comun.brokers.address import BrokerAddress
from comun.brokers.connection import connect
from comun.brokers.health import QueueEvidence, QueueVerdict, Survey, choose_obstacle, classify_queue, name_workers
from comun.brokers.survey import count_processed
from comun.causes import Cause, Code, Obstacle, unpack
from comun.checks import Reading
from comun.config.receptor_model import Component
from comun.config.targets import CeleryQueue, Target
from comun.errors import ConfigurationError, StoreUnavailable
from comun.ids import target_key
from comun.installation import WORK_DIR
from observatorio.probes.base import BlockingProbe, Probe, get_stuck_limit
from observatorio.probes.failures import Failure
from observatorio.probes.queue_state import QueueHistory, StoredHistory, refine_clock_offset
from observatorio.probes.queue_task import ProbeTask, QueueView, RedisProbeTask, describe_broker_error, make_probe_task
from observatorio.probes.queue_workers import Surveyor, WorkerRoster, get_surveyor

SURVEY_INTERVALS = 6  # checks between two surveys of a healthy queue's workers
SUSPICION = 5.0  # seconds of waiting after which the workers are surveyed at every check
EVIDENCE_WAIT = 30.0  # seconds beyond `max_wait` for which a verdict waits for the surveys that give its cause
REFUSALS = 3  # probes in a row that must vanish with `probe = true`; otherwise the sending stops one earlier
_SEARCH_PAUSE = 6  # checks between two searches for a queue that is missing
_BLOCKED_PAUSE = 60.0  # seconds between probes during an alarm of RabbitMQ, which keeps each one's connection

log = logging.getLogger(__name__)


class QueueProbe(BlockingProbe):
    """Available unless a probe task waits longer than `max_wait`, or the evidence shows that nothing will run it."""

    is_serial = True

    def __init__(self, target: Target, queue: CeleryQueue) -> None:
        """Raises ConfigurationError for an address that kombu does not understand."""
        super().__init__(get_stuck_limit(target))
        self._target = target
        self._queue = queue
        self._address = BrokerAddress(queue.target, queue.options, queue.tls).within(WORK_DIR)
        self.host = self._address.connections(target.timeout)[0].hostname or ""
        location = target_key(repr((queue.shown, queue.options.get("global_keyprefix"))))
        self._key = f"{store.TARGET_DATA}{target.key}:probe:{location}"
        self._reply_wait = min(1.0, target.timeout / 4, target.interval / 2, queue.max_wait)
        self._was_reached = False  # by the last check
        self._roster = WorkerRoster(queue.name)
        self._state = QueueHistory()
        self._task = self._make_task()
        self._clock_offset = 0.0  # the store's clock minus the monotonic one
        self._nonempty_since: float | None = None  # monotonic seconds
        self._is_obstacle_in_doubt = False
        self._counted: Survey | None = None  # the last survey that was searched for progress
        self._missing: tuple[Cause, int] | None = None  # and the checks until the next search
        self._reading: tuple[int, int, Obstacle | None] | None = None

    @cached_property
    def _surveyor(self) -> Surveyor:
        return get_surveyor(self._address)  # at the first check, in the process that runs it

    def call(self, check_id: str) -> Failure | None:
        self._reading = None
        try:
            with self._hold_state():
                failure = self._check_as_new_client()
        except StoreUnavailable as exc:  # the suite's own
            return Failure(Cause(Code.CLIENT, type(exc).__name__))
        return failure

    def make_reading(self, seconds: float) -> Reading:
        length, wait, obstacle = self._reading or (None, None, None)
        return Reading(int(seconds * 1e6), length, wait, obstacle and obstacle.value)

    def close(self) -> None:
        if not self._was_reached:  # never used here, or the broker is away and would delay the shutdown
            return
        with suppress(StoreUnavailable, ConfigurationError), self._hold_state(), self._connect() as connection:
            state = self._state
            is_ours = state.has_sent or state.sent
            if is_ours and (self._address.is_redis or not state.sent) and self._task.withdraw(connection):
                state.since = max(state.since, state.moved)
                state.sent = 0.0

    def _check_as_new_client(self) -> Failure | None:
        """A broker that is full, or has a new password, would go on serving a connection that it has."""
        try:
            with self._connect() as connection:
                cause = self._check(connection)
        except (StoreUnavailable, ConfigurationError) as exc:
            self._was_reached = False
            return Failure(describe_broker_error(exc, self.host))
        self._was_reached = True
        return Failure(cause) if cause else None

    def _check(self, connection: Connection) -> Cause | None:
        state = self._state
        task = self._task
        if state.blocked and task.take_reply(connection):
            state.blocked = 0.0
        if 0 <= self._now() - state.blocked < _BLOCKED_PAUSE:
            raise Blocked("connection blocked")
        if state.resends and isinstance(task, RedisProbeTask):
            task.remove_copies(connection)
        view = task.look(connection, is_sent=bool(state.sent))
        if missing := self._find_missing(connection, view):
            return missing
        if self._queue.probe is None and not self._surveyor.latest:  # it decides whether a probe may be sent
            self._surveyor.await_first(self._target.timeout / 2)
            view = task.look(connection, is_sent=bool(state.sent))
        now = self._now()
        if state.since and now - state.seen > self._target.interval + EVIDENCE_WAIT and view.ahead is None:
            state.since += now - state.seen  # the probe may have run while nobody listened
        was_empty = not state.length
        self._note_progress(view, now)
        if self._surveyor.latest:
            self._roster.update(self._surveyor.latest[-1], view.consumers)
        self._follow_probe(connection, view, now)
        obstacle = self._update_obstacle()
        if obstacle and view.ahead is not None and task.withdraw(connection):
            state.sent = 0.0
        if not state.sent and self._may_send():
            self._send(connection, view)
        elif not state.sent:
            self._wait_without_probe(view, is_idle=was_empty or not view.length)
        state.seen = now = self._now()
        self._reading = view.length, int((now - state.since if state.since else state.last_wait) * 1e6), obstacle
        self._follow_workers(connection, now)
        if cause := self._judge_wait(view, now) if state.since else None:
            return cause
        stalled = self._roster.list_stalled(self._queue.max_wait)
        return Cause(Code.WORKER_STALLED, name_workers(stalled)) if stalled else None

    def _find_missing(self, connection: Connection, view: QueueView) -> Cause | None:
        """Return the cause if the queue does not exist. Sending to it would leave a key in Redis."""
        if isinstance(self._task, RedisProbeTask):
            if view.length or self._state.served or self._state.since:
                return None
            if self._missing and self._missing[1]:  # the search scans the server
                self._missing = self._missing[0], self._missing[1] - 1
                return self._missing[0]
            if self._task.is_declared(connection):
                return None
        elif view.exists:
            return None
        else:
            self._state.since = self._state.sent = 0.0
        self._missing = Cause(Code.QUEUE_MISSING, self._task.suggest_fix(connection)), _SEARCH_PAUSE
        return self._missing[0]

    def _note_progress(self, view: QueueView, now: float) -> None:
        state = self._state
        left = view.count_gone(state.length, state.heads)
        is_starved = bool(self._address.is_redis and state.length and not left)
        if view.ahead is not None:
            left = max(left, state.ahead - view.ahead - state.drained)
        state.length = view.length
        state.heads = list(view.heads)
        surveys = self._list_surveys_since(state.since)
        if len(surveys) == 2 and surveys[1] is not self._counted and view.ahead is None:
            self._counted = surveys[1]
            # Without a probe, counting too little would make a busy queue of steady length look late.
            include_shared = not state.sent and not is_starved
            left = max(left, count_processed(surveys[0], surveys[1], self._queue.name, include_shared=include_shared))
        if left and state.since:
            state.drained += left
            state.moved = now
        if not view.length:
            self._nonempty_since = None
        elif self._nonempty_since is None:
            self._nonempty_since = time.monotonic()

    def _follow_probe(self, connection: Connection, view: QueueView, now: float) -> None:
        """Note whether the outstanding probe has been answered, or is gone."""
        state = self._state
        task = self._task
        if (state.has_sent or state.sent) and task.take_reply(connection):
            state.vanished = 0  # also if it comes after the probe was given up
            if state.sent:
                self._end_wait(now - state.since, known_wait=state.seen - state.since)
        if view.ahead is not None and not state.since and not state.served:  # sent before the store was emptied
            state.since = state.sent = now
        if state.sent and self._is_probe_gone(view, now):
            state.sent = 0.0

    def _update_obstacle(self) -> Obstacle | None:
        """Return why no probe is sent. While the queue has no worker, the last ones decide."""
        state = self._state
        queue = self._queue
        own = [worker for survey in self._surveyor.latest[-1:] for worker in survey.list_consumers(queue.name)]
        obstacle = Obstacle.__members__.get(state.obstacle)
        self._is_obstacle_in_doubt = False
        workers = zlib.crc32(repr(sorted((w.name, w.traits and w.traits.pid) for w in own)).encode())
        if own and workers != state.workers:  # they may have new code
            state.workers = workers
            state.vanished = 0
        if queue.probe is not None:
            obstacle = None if queue.probe else Obstacle.TURNED_OFF
            state.is_examined = False
        elif own:
            obstacle = None if obstacle is Obstacle.TURNED_OFF else obstacle
            found = choose_obstacle([*own, *self._roster.missing], queue.name)
            # A worker that is starting or shutting down is unreadable too, so that takes two surveys.
            self._is_obstacle_in_doubt = found is Obstacle.UNREADABLE and not self._is_unreadable_twice()
            if not self._is_obstacle_in_doubt:
                state.is_examined = True
                obstacle = found or (Obstacle.DISCARDED if state.vanished >= REFUSALS - 1 else None)
        elif not state.is_examined:  # a queue that works although no worker shows itself
            obstacle = Obstacle.UNREADABLE if state.served and len(self._surveyor.latest) == 2 else None
        if obstacle and obstacle.name != state.obstacle and queue.probe is None:
            log.warning("%s: %s", self._target.name, obstacle.describe())
        state.obstacle = obstacle.name if obstacle else ""
        return obstacle

    def _is_unreadable_twice(self) -> bool:
        name = self._queue.name
        surveys = self._surveyor.latest
        return [choose_obstacle(survey.list_consumers(name), name) for survey in surveys] == [Obstacle.UNREADABLE] * 2

    def _may_send(self) -> bool:
        if self._queue.probe is not None:
            return self._queue.probe
        return self._state.is_examined and not self._state.obstacle and bool(self._surveyor.latest)

    def _wait_without_probe(self, view: QueueView, *, is_idle: bool) -> None:
        """End the wait if a message that was sent at its start would have been started by now, and begin the next."""
        state = self._state
        name = self._queue.name
        now = self._now()
        surveys = self._list_surveys_since(state.since)
        if is_idle and view.consumers != 0 and any(map(self._has_free_consumer, surveys)):
            self._end_wait(0.0, known_wait=0.0)
        elif state.since and state.drained:
            own = [worker for survey in self._surveyor.latest for worker in survey.list_consumers(name)]
            if not own:  # the queue moves, so its workers no longer show themselves
                state.workers = 0
            if state.drained >= state.ahead or not any(worker.processed for worker in own):
                self._end_wait(now - state.since, known_wait=state.seen - state.since)
        if not state.since:
            prefetched = sum(survey.count_prefetched(name) for survey in self._surveyor.latest[-1:])
            state.since = self._now()
            state.ahead = view.length + prefetched
            state.drained = 0

    def _has_free_consumer(self, survey: Survey) -> bool:
        """Where the queue's workers have shown themselves before, an anonymous connection is no sign of one."""
        if self._state.workers and not survey.list_consumers(self._queue.name):
            return False
        return survey.has_free_consumer(self._queue.name) is not False

    def _end_wait(self, wait: float, known_wait: float) -> None:
        """Note that the queue was served, after between `known_wait` and `wait` seconds."""
        state = self._state
        if state.sent:
            state.resends = state.vanished = 0
        state.since = state.sent = 0.0
        state.served = state.moved = self._now()
        state.last_wait = min(wait, max(0.0, known_wait) + self._target.interval)
        if known_wait <= self._queue.max_wait:
            state.late = ""

    def _is_probe_gone(self, view: QueueView, now: float) -> bool:
        """Return whether to send another probe, because this one is no longer in the queue and may never be run."""
        state = self._state
        age = now - self._state.sent
        is_redis = self._address.is_redis
        resend_delay = self._queue.max_wait / 2
        if view.ahead is not None or (view.length and not is_redis and state.drained <= state.ahead):
            return False
        if age < min(2.0**state.resends, max(resend_delay, 60.0)):
            return False
        surveys = self._list_surveys_since(state.sent)
        own = surveys[-1].list_consumers(self._queue.name) if surveys else []
        is_taken = any(
            map(self._task.has_id, (task_id for w in own for task_id in (*w.reserved, *(t.id for t in w.running))))
        )
        if is_taken or (view.is_probe_held and not surveys):
            return False
        if is_redis:
            has_vanished = not view.is_probe_held
        else:
            are_all_known = len(own) >= (view.consumers or 0) and all(w.has_answered or not w.active for w in own)
            has_vanished = are_all_known and not view.length
            if not has_vanished and (self._roster.is_missing_connected or age < resend_delay * 2**state.resends):
                return False  # a consumer may hold it, and would return it to the queue beside the new one
        state.resends = min(state.resends + 1, 20)
        state.vanished = state.vanished + 1 if has_vanished and view.consumers != 0 else 0
        if state.vanished:
            state.generation += 1
            self._task = self._make_task()
        return True

    def _send(self, connection: Connection, view: QueueView) -> None:
        state = self._state
        state.sent = self._now()
        state.ahead = view.length
        state.drained = 0
        if not state.has_sent:
            self._task.take_reply(connection)  # on RabbitMQ, this creates the queue for the reply
        state.has_sent = True
        state.since = state.since or state.sent
        state.seen = state.sent
        self._save_state()  # first, so that a crash cannot make the next check send a second probe
        if self._run_probe(connection, time.monotonic() + self._reply_wait):
            self._end_wait(wait := self._now() - (state.since if state.resends else state.sent), known_wait=wait)

    def _run_probe(self, connection: Connection, deadline: float) -> bool:
        """A probe that the broker refuses is not waited for, or the next checks would find nothing wrong."""
        state = self._state
        try:
            return self._task.run(connection, deadline)
        except (redis.ResponseError, Blocked) as exc:
            state.since = state.sent = 0.0
            state.blocked = self._now() if isinstance(exc, Blocked) else 0.0
            raise

    def _follow_workers(self, connection: Connection, now: float) -> None:
        state = self._state
        interval = self._target.interval
        self._roster.offer_work(partial(self._offer_work, connection))
        is_waiting = state.since and now - state.since >= min(SUSPICION, self._queue.max_wait / 4)
        if is_waiting or self._roster.is_in_doubt or self._is_obstacle_in_doubt or not self._may_send():
            count = 2 if is_waiting and not self._list_surveys_since(state.since) else 1
            self._surveyor.request(time.monotonic() - interval / 2, count)
        else:
            self._surveyor.request(time.monotonic() - SURVEY_INTERVALS * interval)

    def _offer_work(self, connection: Connection, count: int) -> bool:
        """Run `count` probes, one after another, unless the application's own messages have been waiting."""
        if self._state.since or not self._may_send():
            return self._nonempty_since is not None and time.monotonic() - self._nonempty_since > self._reply_wait * 1.5
        deadline = time.monotonic() + self._target.timeout / 4  # for all of them, also on a slow network
        state = self._state
        state.since = state.sent = self._now()
        self._save_state()
        if is_done := all(self._run_probe(connection, deadline) for _number in range(count)):
            state.since = state.sent = 0.0
        return is_done

    def _judge_wait(self, view: QueueView, now: float) -> Cause | None:
        """Return the cause if the outstanding probe makes the target unavailable."""
        state = self._state
        overdue = now - self._state.since - self._queue.max_wait
        verdict = self._classify(view, now)
        if verdict is None and overdue > EVIDENCE_WAIT:
            verdict = QueueVerdict(Cause(Code.UNKNOWN))
        if verdict and overdue > 0:
            state.late = verdict.cause.packed
        if verdict and verdict.is_certain:
            return verdict.cause
        if state.late and overdue <= 0 and (verdict is None or verdict.cause.code is not Code.BACKLOG):
            return unpack(state.late)  # a young probe shows no cause of its own yet
        return (verdict.cause if verdict else unpack(state.late)) if state.late else None

    def _classify(self, view: QueueView, now: float) -> QueueVerdict | None:
        """Return why the probe waits, or None until the workers have been surveyed twice."""
        state = self._state
        if view.consumers == 0:
            return QueueVerdict(Cause(Code.NO_CONSUMER), is_certain=True)
        if len(surveys := self._list_surveys_since(state.since)) < 2:
            return None
        before, after = surveys
        if state.sent and state.vanished >= REFUSALS - 1 and not view.length and not view.is_probe_held:
            return QueueVerdict(Cause(Code.PROBE_REFUSED), is_certain=state.vanished >= REFUSALS)
        elapsed = now - (state.sent or state.since)
        rate = state.drained / elapsed if elapsed > 0 else 0.0
        evidence = QueueEvidence(
            self._queue.name,
            before,
            after,
            view.length,
            view.consumers,
            was_never_empty=self._nonempty_since is not None and self._nonempty_since <= after.started,
            is_still=state.moved - self._clock_offset < before.started,
            moved_ago=now - state.moved if state.moved > state.since else None,
            expected_wait=(view.length + after.count_prefetched(self._queue.name)) / rate if rate else None,
            waiting_id=self._task.id,
            missing=self._roster.missing,
            is_missing_connected=self._roster.is_missing_connected,
            was_named=self._roster.was_named,
            served_ago=now - state.served if state.served else None,
            is_passive=not state.sent,
        )
        verdict = classify_queue(evidence, self._queue.max_wait)
        is_empty = not view.length and not after.count_prefetched(self._queue.name)
        # With nothing else waiting, a running task is in the way, and a later survey will show it as stuck.
        return None if is_empty and verdict.cause.code is Code.BACKLOG else verdict

    def _list_surveys_since(self, moment: float) -> list[Survey]:
        return [survey for survey in self._surveyor.latest if moment and survey.started + self._clock_offset >= moment]

    def _now(self) -> float:
        return time.monotonic() + self._clock_offset

    def _make_task(self) -> ProbeTask:
        target = self._target
        return make_probe_task(self._address, self._queue.name, target.key, target.interval, self._state.generation)

    def _connect(self) -> AbstractContextManager[Connection]:
        return connect(self._address, self._target.timeout / 3)

    @contextmanager
    def _hold_state(self) -> Iterator[None]:
        """Raises StoreUnavailable."""
        with self._get_history().hold(self._target.timeout) as (self._state, offset):
            self._clock_offset = refine_clock_offset(self._clock_offset, offset)
            self._task = self._make_task()
            yield

    def _save_state(self) -> None:
        self._get_history().save(self._state)

    def _get_history(self) -> StoredHistory:
        if self.store is None:
            raise TypeError("the probe of a queue needs the suite's store")
        return StoredHistory(self.store, self._key)


def build_probe(target: Target, component: Component) -> Probe:
    if not isinstance(component, CeleryQueue):
        raise TypeError(f"{target.name} is not a queue target")
    return QueueProbe(target, component)
