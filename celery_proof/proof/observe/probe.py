"""Send one request to an application, and wait until it has settled."""

import math
import time
import uuid
from collections import Counter
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import NamedTuple, Protocol

from celery_accounting import faults
from celery_accounting.event import CHORD_UNLOCK, REQUEUED, Event, Kind
from celery_proof.proof.model.evidence import NO_CRASH, Crash
from celery_proof.proof.observe.postponed import PostponedTasks
from celery_proof.proof.observe.request_log import RequestLog
from celery_proof.proof.observe.sending import Reply
from celery_proof.proof.observe.time_limits import TimeLimits
from comun.config.durations import spoken
from comun.i18n.language import _
from comun.secrets import mask
from experimento.journal.deliveries import DeliveryState, is_expiry
from experimento.journal.reader import Journals
from experimento.journal.siblings import Siblings
from experimento.journal.trace import Trace
from experimento.system.evidence.application import ApplicationEvidence
from experimento.system.file.schema import PREPARED

CONFIRMATION = 3.0  # seconds of silence after which a missing step is not merely late
_LATE_SIBLING = 1.5  # seconds after its response in which a request may still publish, as from a thread
_LONG_WAIT = 10.0  # seconds towards its limit after which the user is told what the proof waits for
REMINDER_INTERVAL = 60.0  # seconds of waiting between two lines that say so
_MAX_PASSES = 2  # through a request's tasks: the first, and one after a fault
_EVENTS_PER_TURN = 20  # at most, in one turn of a loop
_POLL_INTERVAL = 0.02
_DEADLINE_MARGIN = 10 * _POLL_INTERVAL  # seconds by which a relay is given up before `Probe.wait` times out


class WaitListener(Protocol):
    def __call__(self, tasks: Collection[str], seconds: float, /, *, is_reminder: bool = False) -> object:
        """Tell the user what the proof waits for, and the seconds allowed. A reminder has the seconds that are left."""


class DueDeliveries(NamedTuple):
    """The deliveries that have to follow a crash."""

    by_task: Mapping[str, int] = {}  # how many, by task id
    unidentified: int = 0  # the length of RabbitMQ's queues, whose ids cannot be read


NOTHING_DUE = DueDeliveries()


class Probe(RequestLog):
    """One request. It follows the journals from its creation, so create it before anything can pause."""

    def __init__(
        self,
        sources: ApplicationEvidence,
        journals: Journals,
        siblings: Siblings,
        postponed: PostponedTasks,
        on_wait: WaitListener,
        *,
        time_limits: TimeLimits,
    ) -> None:
        super().__init__(sources, siblings, postponed)
        self.journals = journals
        self._on_wait = on_wait
        self._time_limits = time_limits
        self._announced_limit = 0.0  # the seconds that the user was told for the current wait
        self.hurried_retries = 0  # each may repeat all the request's work
        self.is_looping = False  # its tasks were still being published or delivered again when their time ran out
        self.is_overdue = False  # it has reached the trial's limit
        self._followed_seconds = 0.0  # those spent in waits without a fixed length, which count towards that limit
        self._unreported_seconds = 0.0  # those spent in any wait since the last reminder
        self._answered_at = 0.0  # monotonic time
        self.sent_at = 0.0  # in epoch seconds
        self.reply: Reply | None = None
        self.data_ids: list[str] = []  # as in `Reply.list_data_ids`
        self.values: Mapping[str, str] = {}  # of the request's placeholders, once it is prepared

    def send(self) -> None:
        """Send the request, and begin to follow it. Raises Missed or LockedOut if it is not accepted."""
        self.track(self.send_untracked())

    def track(self, reply: Reply) -> None:
        """Take the request's id from its response. Raises as `send` does."""
        self.mark_response(reply.read_id())
        self.reply = reply
        self._answered_at = time.monotonic()

    def send_marked(self, token: str) -> Reply:
        """Send the request for a fault of the web server. It is not tracked, since an error's response has no id."""
        reply = self.send_untracked({faults.HEADER: token})
        self._answered_at = time.monotonic()
        return reply

    def send_untracked(self, headers: Mapping[str, str] | None = None) -> Reply:
        """Send the request and wait for its response, without reading any journal. Any thread may call this."""
        self.sent_at = time.time()
        reply = Reply.fetch(self._system.with_headers(headers) if headers else self._system, self.values)
        self.data_ids = reply.list_data_ids(self.values.get(PREPARED, ""))
        return reply

    def tick_again(self) -> bool:
        """Send the request once more, with a new id and without `prepare`, and follow both as one.

        Return as soon as it is published; False if the application declines to. Raises as `send` does.
        """
        reply = Reply.fetch(self._system, self.values, uuid.uuid4().hex)
        if reply.is_declined:
            return False
        self.add_tick(reply.read_id())
        return True

    def discover_siblings(self) -> None:
        """Wait for siblings that are not expected yet, and exclude those that do not end."""
        if self._system.tables.put.task:  # such a request is one message
            return
        self._accept_new_siblings()
        self._wait_for_publications()
        self._accept_only_known_siblings()
        self._exclude_unended_siblings()
        self._select_events()

    def _wait_for_publications(self) -> None:
        """Wait for the tasks that the request publishes after its response.

        An outbox's relay may take until the deadline. It is waited for if one is suspected, or there is no task yet.
        """
        deadline = self._system.tables.require.deadline

        def has_late_task() -> bool:
            are_all_late = bool(self.events) and self._entries_before_response == 0
            return are_all_late or bool(self.late_tasks)

        self.follow(_LATE_SIBLING)
        if self._siblings.awaits_relay or not (self.events or self.postponed_tasks):
            self._siblings.awaits_relay = True
            if self.wait(has_late_task, deadline, is_relay=True):
                self.follow(_LATE_SIBLING)
        if not self.has_journal:  # a task then appears only when a worker has room for it
            self.wait(lambda: self.has_settled() and self.silence > _LATE_SIBLING, deadline)

    def _exclude_unended_siblings(self) -> None:
        """Give the siblings time to end, and exclude from the proof the names of those that do not."""
        deadline = self._system.tables.require.deadline

        def has_ended_or_stalled() -> bool:
            if not self.siblings or self.has_settled():
                return True
            return self.silence > deadline and not self.deliveries.select(DeliveryState.RUNNING)

        self.wait(has_ended_or_stalled, deadline)
        self.wait(has_ended_or_stalled)  # a running task gets longer
        unended = {delivery.task for delivery in self.unended_deliveries}
        for sibling in self.siblings:
            branch_tasks = Trace.of(sibling.task, self.entries).tasks
            if unended.intersection(branch_tasks):
                self._siblings.excluded.add(sibling.name)

    def list_foreign_tasks(self, seconds: float) -> set[str]:
        """Send nothing for some seconds, and return the names of the tasks that appear anyway.

        A task with a parent counts only if a relay is awaited.
        """
        self.follow(seconds)
        return {event.name for event in self.new_events if not event.parent or self._siblings.awaits_relay}

    @property
    def is_complete(self) -> bool:
        """Whether every expected task has appeared, or has been waited for long enough."""
        if len(self.list_ticks()) < len(self._tick_ids):
            return False
        awaited_from_relay = self._siblings.late - self.trace.hops
        if awaited_from_relay:
            return self.silence > self._system.tables.require.deadline - _DEADLINE_MARGIN
        return not self.missing_siblings or self.silence > CONFIRMATION

    @property
    def has_only_postponed_tasks(self) -> bool:
        """Whether workers hold all its tasks for much later, and no other is expected, as from an outbox."""
        postponed = self.postponed_tasks
        if self.events or not postponed:
            return False
        required = {hop.task for hop in self._system.tables.hop if not hop.optional}
        if not required.union(self._siblings.expected, self._siblings.late) <= set(postponed.values()):
            return False
        received = {event.task for event in self.postponed_events if event.kind == Kind.RECEIVED}
        return received.issuperset(postponed)

    def wait(self, condition: Callable[[], object], seconds: float | None = None, *, is_relay: bool = False) -> bool:
        """Follow the journals until a condition holds, and return whether it does.

        Give up after `seconds`. By default, give up after too long a silence, if the request's tasks loop, or at the
        trial's limit. A long wait is announced to the user, as a wait for an outbox if `is_relay`.
        """
        began = time.monotonic()
        waited = 0.0
        self._announced_limit = 0.0
        while True:
            self.read()
            if condition():
                return True
            step = time.monotonic() - began - waited
            waited += step
            if seconds is None:
                self._followed_seconds += step
                self._time_limits.trial_seconds += step
                elapsed = min(waited, self.silence)
                limit = self._choose_silence_limit(elapsed)
                seconds_left = self._count_seconds_left(waited)
            else:
                elapsed = waited
                limit = seconds
                seconds_left = seconds - waited
            if elapsed > limit or seconds_left < 0:
                return False
            if elapsed > _LONG_WAIT:
                seconds_left = min(seconds_left, limit - elapsed)  # if the silence goes on, it ends the wait sooner
                self._announce_wait(min(limit, math.ceil(elapsed + seconds_left)), is_relay=is_relay)
            self._unreported_seconds += step
            if self._unreported_seconds >= REMINDER_INTERVAL:
                self._unreported_seconds = 0.0
                self._on_wait(self._describe_awaited(is_relay=is_relay), math.ceil(seconds_left), is_reminder=True)
            time.sleep(_POLL_INTERVAL)

    def follow(self, seconds: float, *, is_relay: bool = False) -> None:
        """Follow the journals for a fixed time."""
        self.wait(lambda: False, seconds, is_relay=is_relay)

    def explain_limit(self) -> str:
        """Say why an overdue request is undecided."""
        return _(
            "la petición seguía en marcha tras {time}, el límite del ensayo. Si necesita más, suba `[app] longest`",
            time=spoken(round(self._followed_seconds)),
        )

    def _count_seconds_left(self, waited: float) -> float:
        """Return how much longer the request may stay busy. Once that is negative, no wait is renewed."""
        if self.is_looping or self.is_overdue:
            return -math.inf
        may_loop = waited > self._system.tables.require.deadline and self._is_repeating()
        trial_limit = self._time_limits.choose_trial_limit(self._followed_seconds, self.hurried_retries)
        seconds_left = trial_limit - self._followed_seconds
        if may_loop:
            # This wait is announced, and it may outlast the trial's limit to see a claim lapse.
            may_give_up = self.was_crashed and not self.hurried_retries and bool(self.trace.events(Kind.RETRIED))
            limit = self._time_limits.choose_loop_limit(self.operations, self.hurried_retries, may_give_up=may_give_up)
            if limit - waited > _LONG_WAIT:
                self._announce_wait(math.ceil(limit), is_relay=False)
            self.is_looping = waited > limit
            return limit - waited
        self.is_overdue = seconds_left < 0
        return seconds_left

    def _is_repeating(self) -> bool:
        """Return whether a task is still being published or delivered, after more runs than its fault explains."""
        usual = self._time_limits.usual
        usual_runs = usual.runs if usual else Counter[str]()
        starts = self.trace.events(Kind.STARTED)
        runs = Counter(start.name for start in starts)
        passes = _MAX_PASSES * (1 + self.hurried_retries)  # those retries end by their number
        frequent_tasks = {name for name, count in runs.items() if count > passes * (usual_runs[name] or 1)}
        latest = [event for event in self.events[-_EVENTS_PER_TURN:] if event.name in frequent_tasks]
        if any(event.kind == Kind.PUBLISHED for event in latest):
            return True
        # A large group is received piece by piece too, but each of its messages runs once.
        runs_by_id = Counter(start.task for start in starts)
        return any(event.kind == Kind.RECEIVED and runs_by_id[event.task] > _MAX_PASSES for event in latest)

    def _choose_silence_limit(self, silence: float) -> float:
        """Return `[require] deadline`, extended to `[app] longest` while a worker has one of the request's tasks."""
        tables = self._system.tables
        # Listing the open tasks inspects processes, which costs too much for every poll.
        is_limit_needed = silence > min(tables.require.deadline, _LONG_WAIT)
        if is_limit_needed and tables.app and self.list_open_tasks():
            return max(tables.require.deadline, tables.app.longest)
        return tables.require.deadline

    def _announce_wait(self, seconds: float, *, is_relay: bool) -> None:
        """Tell the user of a wait, and again if its limit grows."""
        if seconds > self._announced_limit:
            self._announced_limit = seconds
            self._on_wait(self._describe_awaited(is_relay=is_relay), seconds)

    def _describe_awaited(self, *, is_relay: bool) -> list[str]:
        """Name the outbox, or each unfinished task and why it is being retried: `bill [HTTPError: 501]`."""
        if is_relay:
            return [_("un posible outbox")]
        reasons = {event.name: f" [{mask(event.detail)}]" for event in self.trace.events(Kind.RETRIED) if event.detail}
        return [name + reasons.get(name, "") for name in self.trace.unfinished]

    def has_settled(self, crash: Crash = NO_CRASH, due: DueDeliveries = NOTHING_DUE) -> bool:
        """Return whether every message since a crash has been received, and its task has ended."""
        if not self.events:
            return self.has_only_postponed_tasks
        if not (self._are_all_received(crash, due) and self.is_complete):
            return False
        open_tasks = self.list_open_tasks(crash)
        if not open_tasks:
            # A process in a container may have been killed unnoticed, so do not wait for its run until the deadline.
            is_overdue = self.silence > self._system.tables.require.deadline / 2
            return is_overdue or not self.has_open_run(self.trace.tasks, crash)
        return all(map(self._may_be_deduplicated, open_tasks)) and self.silence > CONFIRMATION

    def _are_all_received(self, crash: Crash, due: DueDeliveries) -> bool:
        """Return whether workers have received the `due` messages, and those published since the crash."""
        recent = [event for event in self.events if int(event.time) > crash.time and event.name != CHORD_UNLOCK]
        recent = list(map(_count_expiry_as_receipt, recent))
        published = Counter(event.task for event in recent if event.kind == Kind.PUBLISHED)
        received = Counter(event.task for event in recent if event.kind == Kind.RECEIVED)
        outstanding = published + Counter(due.by_task) - received
        if outstanding or _has_requeued_run(recent):
            return False
        if has_queued_retry(event for event in recent if event.task not in self._postponed.delays):
            return False
        # An unidentified message may be any client's, so every receipt counts.
        events = [*(entry.event for entry in self.entries), *self.postponed_events]
        receipts = [event for event in map(_count_expiry_as_receipt, events) if event.kind == Kind.RECEIVED]
        recent_receipts = [receipt for receipt in receipts if int(receipt.time) > crash.time]
        return len(recent_receipts) >= due.unidentified + published.total()

    def _may_be_deduplicated(self, task: str) -> bool:
        """Return whether a finished task was received again and has not started.

        `worker_deduplicate_successful_tasks` drops such a delivery without any event.
        """
        kinds = [event.kind for event in self.events if event.task == task]
        return Kind.FINISHED in kinds and kinds[-1] == Kind.RECEIVED

    def wait_for_late_effects(self, lateness: float) -> None:
        """Wait until `lateness` seconds, plus a margin, after the response. A web thread may still have effects."""
        until = self._answered_at + lateness + _LATE_SIBLING
        self.follow(until - time.monotonic())


def _has_requeued_run(events: Sequence[Event]) -> bool:
    """Return whether a run that began among these events handed its message back, and no worker has it yet."""
    started = {event.task for event in events if event.kind == Kind.STARTED}
    last_events = {event.task: event for event in events if event.task in started}
    return any(event.kind == Kind.REJECTED and event.detail == REQUEUED for event in last_events.values())


def _count_expiry_as_receipt(event: Event) -> Event:
    """A worker records no receipt of a message that has already expired, only that it discards it."""
    return event._replace(kind=Kind.RECEIVED) if is_expiry(event) else event


def has_queued_retry(events: Iterable[Event]) -> bool:
    """Return whether a run has published its own task again, and no worker has received that task since it started.

    Counting cannot tell: a receipt whose publisher keeps no journal would stand for that of the retry. Nor can the
    order alone: in a thread pool, a task may start before its parent has recorded its publication.
    """
    started: set[tuple[str, str]] = set()  # the task and the process of each run since its task's last receipt
    queued: set[str] = set()
    for event in events:
        if event.kind == Kind.RECEIVED:
            started = {(task, process) for task, process in started if task != event.task}
            queued.discard(event.task)
        elif event.kind == Kind.STARTED:
            started.add((event.task, event.process))
        elif event.kind == Kind.PUBLISHED and event.parent == event.task and (event.task, event.process) in started:
            queued.add(event.task)
    return bool(queued)
