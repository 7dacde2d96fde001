"""Send one request to an application, and follow it in the journals and the broker until it comes to rest."""

import sys
import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping, Sequence
from dataclasses import replace
from typing import NamedTuple

from celery_accounting import faults
from celery_accounting.effects.record import Action, Effect, Operation
from celery_accounting.event import CHORD_UNLOCK, Event, Kind
from comun.i18n.language import _
from comun.inputs.id_spelling import canonical
from experimento.account.collect import AccountQuery, take_account
from experimento.account.evidence import TaskState
from experimento.account.outcomes import Ending, Outcome, Reason
from experimento.causes.findings import diagnose
from experimento.journal.deliveries import Deliveries, Delivery, DeliveryState
from experimento.journal.effects import EffectTail
from experimento.journal.reader import Journals
from experimento.journal.tail import JournalEntry, JournalTail
from experimento.journal.trace import Trace
from experimento.journal.worker_records import Liveness, read_beats
from experimento.proof.judge.crash_outcome import NO_CRASH, Aftermath, Branch, Crash
from experimento.proof.model.points import BASELINE
from experimento.proof.observe.clocks import ClockAligner
from experimento.proof.observe.sending import Reply
from experimento.proof.observe.siblings import Siblings, has_publisher_journal
from experimento.system.application import ApplicationEvidence

CONFIRMATION = 3.0  # seconds of silence after which a missing step is not merely late
_LATE_SIBLING = 1.5  # seconds after its response in which a request may still publish, as from a thread
_LONG_WAIT = 10.0  # seconds of silence after which the user is told what the proof waits for
_POLL_INTERVAL = 0.02
_DEADLINE_MARGIN = 10 * _POLL_INTERVAL  # seconds by which a relay is given up before `Probe.wait` times out
_SESSIONS = "sql django_session"  # written after the view, outside its transaction
_REREAD_INTERVAL = 0.25  # seconds between two accounts, or two queries of `known_as`

WaitListener = Callable[[Collection[str], float], object]  # gets the names of some tasks, and the seconds allowed


class DueDeliveries(NamedTuple):
    """The deliveries that have to follow a crash."""

    by_task: Mapping[str, int] = {}  # how many, by task id
    unidentified: int = 0  # the length of RabbitMQ's queues, whose ids cannot be read


_NOTHING_DUE = DueDeliveries()


class Probe:
    """One request. It follows the journals from its creation, so create it before anything can pause."""

    def __init__(
        self, evidence: ApplicationEvidence, journals: Journals, siblings: Siblings, on_wait: WaitListener
    ) -> None:
        self._evidence = evidence
        self._journals = journals
        self._siblings = siblings
        self._on_wait = on_wait
        self._system = evidence.system
        self._earlier = frozenset(siblings.earlier)
        self._tail = JournalTail(self._system.journals, relist=_REREAD_INTERVAL)
        self._effects = EffectTail(self._system.journals)
        self._clocks = ClockAligner()
        self._entries: list[JournalEntry] = []  # every task's events, in the order in which they were read
        self._entries_before_response = 0
        self._discovery_end = 0  # an index into `_entries`; from there on, only expected tasks count as siblings
        self._journal_id = ""  # the request's id as the journals spell it
        self._has_announced_wait = False

        # Monotonic times.
        self._created_at = time.monotonic()
        self._changed_at = self._created_at
        self._answered_at = 0.0
        self._id_sought_at = 0.0

        self.id = ""  # the request's id, spelled as the client got it
        self.sent_at = 0.0  # in epoch seconds
        self.reply: Reply | None = None
        self.trace = Trace(())
        self.events: list[Event] = []  # the events of the request's tasks and siblings, sorted by time
        self.deliveries = Deliveries()
        self.siblings: list[Event] = []  # the first event of each sibling
        self.names: set[str] = set()  # every task name that the request has had, even if later excluded
        self.late_tasks: Counter[str] = Counter()  # the root tasks, by name, published after the response
        self.has_journal = False  # the process that published the request's tasks keeps a journal
        self.operations: list[Operation] = []  # what all processes have recorded since the probe's creation
        self.operations_before_response = 0
        self.operations_before_crash = sys.maxsize
        self.failed_runs: set[str] = set()  # the runs in which an error was injected
        self.marked_tasks: set[str] = set()  # the ids of those that its view published, if the view was made to fail

    def send(self) -> None:
        """Send the request, and begin to follow it. Raises Missed or LockedOut if it is not accepted."""
        self.track(self.send_untracked())

    def track(self, reply: Reply) -> None:
        """Take the request's id from its response, and note which events preceded that. Raises as `send` does."""
        self.id = reply.read_id()
        self.reply = reply
        self._read_new_records()
        self.operations_before_response = len(self.operations)
        self._entries_before_response = len(self._entries)
        self._answered_at = time.monotonic()
        self._changed_at = self._answered_at
        self._find_journal_id()
        self._select_events()

    def send_marked(self, token: str) -> Reply:
        """Send the request for a fault of the web server. It is not tracked, since an error's response has no id."""
        reply = self.send_untracked({faults.HEADER: token})
        self._answered_at = time.monotonic()
        return reply

    def send_untracked(self, headers: Mapping[str, str] | None = None) -> Reply:
        """Send the request and wait for its response, without reading any journal. Any thread may call this."""
        self.sent_at = time.time()
        return Reply.fetch(self._system.with_headers(headers) if headers else self._system)

    def discover_siblings(self) -> None:
        """Wait for siblings that are not expected yet, and exclude those that do not end, such as a reminder."""
        if self._system.tables.put.task:  # such a request is one message
            return
        self._discovery_end = sys.maxsize
        self._wait_for_publications()
        self._discovery_end = len(self._entries)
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
        if self._siblings.awaits_relay or not self.events:
            self._siblings.awaits_relay = True
            if self.wait(has_late_task, deadline, is_relay=True):
                self.follow(_LATE_SIBLING)
        if not self.has_journal:  # a task then appears only when a worker has room for it
            self.wait(lambda: self.is_at_rest() and self.silence > _LATE_SIBLING, deadline)

    def _exclude_unended_siblings(self) -> None:
        """Give the siblings time to end, and exclude from the proof the names of those that do not."""
        deadline = self._system.tables.require.deadline

        def has_ended_or_stalled() -> bool:
            if not self.siblings or self.is_at_rest():
                return True
            return self.silence > deadline and not self.deliveries.select(DeliveryState.RUNNING)

        self.wait(has_ended_or_stalled, deadline)
        self.wait(has_ended_or_stalled)  # a running task gets longer
        unended = {delivery.task for delivery in self.unended_deliveries}
        for sibling in self.siblings:
            branch_tasks = Trace.of(sibling.task, self._entries).tasks
            if unended.intersection(branch_tasks):
                self._siblings.excluded.add(sibling.name)

    def list_foreign_tasks(self, seconds: float) -> set[str]:
        """Send nothing for some seconds, and return the names of the tasks that appear anyway.

        A task with a parent counts only if a relay is awaited.
        """
        self.follow(seconds)
        return {event.name for event in self.new_events if not event.parent or self._siblings.awaits_relay}

    def close(self) -> None:
        """Keep the next requests from taking this one's tasks as theirs."""
        self._siblings.earlier.update(entry.event.task for entry in self._entries)

    @property
    def seconds(self) -> float:
        """The seconds from the probe's creation to the request's last event."""
        return self._changed_at - self._created_at

    @property
    def new_events(self) -> list[Event]:
        """The events of every task that has appeared since its creation, whoever published it."""
        events = (entry.event for entry in self._entries)
        return [event for event in events if event.task and event.task not in self._earlier]

    @property
    def own_tasks(self) -> dict[str, str]:
        """The names of its tasks by id, without the periodic ones that relayed them."""
        return {task: name for task, name in self.trace.tasks.items() if name not in self._siblings.relays}

    @property
    def excluded_names(self) -> Collection[str]:
        """The names of the tasks that the proof does not wait for, such as a reminder."""
        return self._siblings.excluded

    @property
    def has_id(self) -> bool:
        """Whether some task has the request's id."""
        return bool(self._journal_id)

    @property
    def missing_siblings(self) -> Collection[str]:
        """The names of the expected siblings that have not appeared."""
        return self._siblings.expected - Counter(event.name for event in self.siblings)

    @property
    def unended_deliveries(self) -> list[Delivery]:
        """The deliveries without an end, apart from those of a chord's polling task."""
        return [delivery for delivery in self.deliveries if delivery.end is None and not delivery.is_poll]

    @property
    def is_complete(self) -> bool:
        """Whether every expected task has appeared, or has been waited for long enough."""
        awaited_from_relay = self._siblings.late - self.trace.hops
        if awaited_from_relay:
            return self.silence > self._system.tables.require.deadline - _DEADLINE_MARGIN
        return not self.missing_siblings or self.silence > CONFIRMATION

    @property
    def silence(self) -> float:
        """The seconds since the request's last event."""
        return time.monotonic() - self._changed_at

    def wait(self, condition: Callable[[], object], seconds: float | None = None, *, is_relay: bool = False) -> bool:
        """Follow the journals until a condition holds, and return whether it does.

        Give up after `seconds`, or by default after too long a silence. A long wait is announced to the user, as a
        wait for an outbox if `is_relay`.
        """
        began = time.monotonic()
        while True:
            self.read()
            if condition():
                return True
            waited = time.monotonic() - began
            silence = min(waited, self.silence)
            if seconds is None:
                limit = self._choose_silence_limit(silence)
                has_timed_out = silence > limit
            else:
                limit = seconds
                has_timed_out = waited > limit
            if has_timed_out:
                return False
            if silence > _LONG_WAIT:
                self._announce_wait(limit, is_relay=is_relay)
            time.sleep(_POLL_INTERVAL)

    def follow(self, seconds: float, *, is_relay: bool = False) -> None:
        """Follow the journals for a fixed time."""
        self.wait(lambda: False, seconds, is_relay=is_relay)

    def _choose_silence_limit(self, silence: float) -> float:
        """Return `[require] deadline`, extended to `[app] longest` while a worker has one of the request's tasks."""
        tables = self._system.tables
        # Listing the open tasks inspects processes, which costs too much for every poll.
        is_limit_needed = silence > min(tables.require.deadline, _LONG_WAIT)
        if is_limit_needed and tables.app and self.list_open_tasks():
            return max(tables.require.deadline, tables.app.longest)
        return tables.require.deadline

    def _announce_wait(self, seconds: float, *, is_relay: bool) -> None:
        if not self._has_announced_wait:
            self._has_announced_wait = True
            awaited = [_("un posible outbox")] if is_relay else self.trace.unfinished
            self._on_wait(awaited, seconds)

    def list_dead_processes(self) -> set[str]:
        """Return the ids of the processes that recorded an event of the request, and are known to have ended."""
        liveness = Liveness(self._system.journals)
        processes = {(entry.host, entry.event.process) for entry in self.trace.entries}
        return {process for host, process in processes if liveness.check(host, process) is False}

    def mark_crash(self) -> int:
        """Mark everything recorded so far as preceding the crash. Return the crash's time in epoch microseconds."""
        self._tail.relist()
        self.read()
        self.operations_before_crash = min(self.operations_before_crash, len(self.operations))
        return self._clocks.mark()

    @property
    def was_crashed(self) -> bool:
        return self.operations_before_crash != sys.maxsize

    @property
    def clock_lead(self) -> float:
        """The seconds by which some container's clock was seen to be ahead of ours."""
        return self._clocks.lead

    def list_open_tasks(self, crash: Crash = NO_CRASH) -> set[str]:
        """Return the ids of the tasks that a living worker holds or runs, apart from what the crash cut off."""
        dead = self.list_dead_processes()
        tasks = set()
        for delivery in self.deliveries.select(DeliveryState.RESERVED, DeliveryState.RUNNING):
            receipt = delivery.receipt
            if receipt is None or delivery.is_poll:
                continue
            if receipt.process not in dead and not crash.has_interrupted(receipt):
                tasks.add(delivery.task)
        return tasks

    def is_at_rest(self, crash: Crash = NO_CRASH, due: DueDeliveries = _NOTHING_DUE) -> bool:
        """Return whether every message since a crash has been received, and its task has ended."""
        if not (self.events and self._are_all_received(crash, due) and self.is_complete):
            return False
        open_tasks = self.list_open_tasks(crash)
        if not open_tasks:
            return True
        return all(map(self._may_be_deduplicated, open_tasks)) and self.silence > CONFIRMATION

    def _are_all_received(self, crash: Crash, due: DueDeliveries) -> bool:
        """Return whether workers have received the `due` messages, and those published since the crash."""
        recent = [event for event in self.events if int(event.time) > crash.time and event.name != CHORD_UNLOCK]
        published = Counter(event.task for event in recent if event.kind == Kind.PUBLISHED)
        received = Counter(event.task for event in recent if event.kind == Kind.RECEIVED)
        outstanding = published + Counter(due.by_task) - received
        if outstanding:
            return False
        # An unidentified message may be any client's, so every receipt counts.
        receipts = [entry.event for entry in self._entries if entry.event.kind == Kind.RECEIVED]
        recent_receipts = [receipt for receipt in receipts if int(receipt.time) > crash.time]
        return len(recent_receipts) >= due.unidentified + published.total()

    def _may_be_deduplicated(self, task: str) -> bool:
        """Return whether a finished task was received again and has not started.

        `worker_deduplicate_successful_tasks` drops such a delivery without any event.
        """
        kinds = [event.kind for event in self.events if event.task == task]
        return Kind.FINISHED in kinds and kinds[-1] == Kind.RECEIVED

    def wait_for_aftermath(self, crash: Crash = NO_CRASH, due: DueDeliveries = _NOTHING_DUE) -> Aftermath:
        """Wait for the request to come to rest, and return the evidence of the journals, broker and witnesses.

        Raises ConfigurationError or StoreUnavailable.
        """
        snapshots: list[Aftermath] = []

        def has_final_snapshot() -> bool:
            if not self.is_at_rest(crash, due):
                return False
            if snapshots:
                time.sleep(_REREAD_INTERVAL)
            snapshot = self._take_snapshot(crash)
            snapshots.append(snapshot)
            endings = [snapshot.ending, *(branch.ending for branch in snapshot.others)]
            is_still_at_rest = self.is_at_rest(crash, due)
            return is_still_at_rest and all(self._is_final(ending, crash) for ending in endings)

        if self.wait(has_final_snapshot):
            return snapshots[-1]
        aftermath = self._take_snapshot(crash)
        if crash.task and not self.is_at_rest(crash, due):  # a delivery that was due never came
            return replace(aftermath, ending=Ending(Outcome.UNDER_WAY, Reason.MOVING))
        return aftermath

    def _is_final(self, ending: Ending, crash: Crash) -> bool:
        """Return whether more waiting would not change a branch's ending."""
        if ending.fate.is_done or ending.fate is Outcome.FAILED:
            return True
        is_crashed_task = ending.task == crash.task
        is_confirmed = self.silence > CONFIRMATION
        if ending.fate is Outcome.UNDER_WAY:
            return is_crashed_task and crash.is_dropped and is_confirmed
        return is_crashed_task or is_confirmed

    def has_effect(self) -> bool:
        """Return whether the witnesses already have the request's effects.

        Raises ConfigurationError or StoreUnavailable.
        """
        return bool(self._take_snapshot(NO_CRASH).effects)

    def has_stored_failure(self, crash: Crash) -> bool:
        """Return whether the result backend says that a crash's task has failed."""
        return self._take_snapshot(crash).state is TaskState.FAILED

    def _take_snapshot(self, crash: Crash) -> Aftermath:
        """Return the present evidence about the request and its siblings."""
        request_id = self._journal_id or self.id
        query = self._build_query(request_id, crash)
        account = take_account(self._journals, query)
        request = account.request(request_id)
        effects = None
        if query.witness:
            effects = query.witness([request_id]).get(request, 0)
        state = None
        if query.results and crash.task:
            state = query.results({crash.task}, with_children=False).get(crash.task)
        branches = self._account_branches(query)
        self.read()
        aftermath = Aftermath(
            self.events,
            account.endings[request],
            findings=diagnose(account),
            effects=effects,
            is_counted_by_witness=bool(effects) and getattr(query.witness, "counts", False),
            has_backend=query.results is not None,
            state=state,
        )
        if not branches:
            return aftermath
        if not self.has_id:
            is_doubted = bool(getattr(query.witness, "doubts", ()))
            aftermath = replace(aftermath, ending=_judge_by_effects(effects, is_doubted=is_doubted), findings=())
        return aftermath.add_branches(crash, branches)

    def _build_query(self, request_id: str, crash: Crash) -> AccountQuery:
        """Return the query for the request's account. The ids of its siblings' tasks are aliases of its own."""
        sibling_ids = [sibling.task for sibling in self.siblings]
        sibling_tasks = Trace.of("", self._entries, *sibling_ids).tasks
        aliases = dict.fromkeys(sibling_tasks, request_id)
        evidence = replace(self._evidence, aliases=aliases, has_baseline=crash.point != BASELINE)
        _journals, query = evidence.question([request_id], 0.0)
        return query

    def _account_branches(self, query: AccountQuery) -> list[Branch]:
        """Return the branch with the request's id and then each sibling's, judged by the journals alone.

        The list is empty if the request has no siblings.
        """
        # If the publisher keeps a journal, a missing sibling was certainly not published by this request.
        missing_names = () if self.has_journal else self.missing_siblings
        if not (self.siblings or missing_names):
            return []
        branches = []
        roots = [sibling.task for sibling in self.siblings]
        if self.has_id:
            roots.insert(0, self._journal_id)
        else:
            branches.append(Branch(tasks={}, ending=Ending(Outcome.DONE)))

        journal_query = replace(query, accepted=roots, witness=None, parts=(), results=None)
        account = take_account(self._journals, journal_query)
        findings = diagnose(account)
        root_by_request = {account.request(root): root for root in roots}
        for request, root in root_by_request.items():
            tasks = Trace.of(root, self._entries).tasks
            branch_findings = [finding for finding in findings if request in finding.requests]
            branches.append(Branch(tasks, account.endings[request], branch_findings))
        never_sent = Ending(Outcome.INCOMPLETE, Reason.NEVER_SENT)
        return branches + [Branch({"": name}, never_sent) for name in missing_names]

    def wait_for_late_effects(self, lateness: float) -> None:
        """Wait until `lateness` seconds, plus a margin, after the response. A web thread may still have effects."""
        until = self._answered_at + lateness + _LATE_SIBLING
        self.follow(until - time.monotonic())

    def read(self) -> None:
        """Read the journals' new lines, and update what is known about the request."""
        has_new_events = self._read_new_records()
        has_new_id = not self.has_id and self._find_journal_id()
        if has_new_events or has_new_id:
            self._select_events()

    def _read_new_records(self) -> bool:
        """Store the new events and operations, and return whether there were events."""
        entries = self._clocks.align(self._tail.read())
        self._entries += entries
        # Operations are read second, so that a task whose end has been read has all of them.
        app = self._system.tables.app
        ignored = {_SESSIONS, *app.ignore_effects} if app else {_SESSIONS}
        for _folder, _host, operation in self._effects.read():
            effects = [_mask_if_ignored(effect, ignored) for effect in operation.effects]
            self.operations.append(operation._replace(effects=effects))
        return bool(entries)

    def _select_events(self) -> None:
        """Decide anew which of the events that have been read are this request's."""
        can_do_without_id = bool(self.id) and self._siblings.may_lack_id
        if not (self.has_id or can_do_without_id):
            return
        all_events = [entry.event for entry in self._entries]
        with_id = Trace.of(self._journal_id, self._entries).tasks
        beats = set()
        if any(event.task and event.task not in with_id for event in all_events):
            beats = {beat.process for beat in read_beats(self._system.journals)}

        answered = self._entries_before_response
        self.has_journal = has_publisher_journal(all_events, with_id, beats, answered)
        if not self._system.tables.put.task:  # such a request is one message
            self.siblings = self._siblings.select(
                all_events, with_id, beats, answered=answered, closed=self._discovery_end
            )
        self._rebuild_trace()
        if self._siblings.awaits_relay:  # a periodic task that published one of the request's is a relay
            periodic = self._siblings.list_periodic_tasks(all_events, beats)
            self._siblings.relays.update(periodic[event.parent] for event in self.events if event.parent in periodic)
        self.names.update(self.own_tasks.values())
        self.late_tasks = self._count_first_publications(all_events[answered:])

    def _rebuild_trace(self) -> None:
        sibling_ids = [sibling.task for sibling in self.siblings]
        self.trace = Trace.of(self._journal_id, self._entries, *sibling_ids)
        events = [entry.event for entry in self.trace.entries]
        events.sort(key=lambda event: int(event.time))
        added = set(events) - set(self.events)
        if any(event.name != CHORD_UNLOCK for event in added):  # a chord's polling does not break the silence
            self._changed_at = time.monotonic()
        self.events = events
        self.deliveries = Deliveries(events)

    def _count_first_publications(self, events: Sequence[Event]) -> Counter[str]:
        """Count, by name, the publications of the request's tasks that none of its other tasks made."""
        tasks = self.own_tasks
        publications = [event for event in events if event.kind == Kind.PUBLISHED and event.task in tasks]
        return Counter(event.name for event in publications if event.parent not in tasks)

    def _find_journal_id(self) -> bool:
        """Look for the request's id among the events, in any spelling. Store it, and return whether it is there."""
        if not self.id:
            return False
        needs_query = bool(self._system.tables.request.known_as)
        if needs_query and time.monotonic() - self._id_sought_at < _REREAD_INTERVAL:
            return False
        self._id_sought_at = time.monotonic()
        wanted = canonical(self._evidence.known_as([self.id])[self.id])
        for entry in self._entries:
            for candidate in (entry.event.request, entry.event.task):
                if candidate and canonical(candidate) == wanted:
                    self._journal_id = candidate
                    return True
        return False


def _mask_if_ignored(effect: Effect, ignored: Collection[str]) -> Effect:
    """Turn an ignored effect into a write to a cache, which is not compared but may still guard another effect."""
    names = (effect.kind.value, f"{effect.kind} {effect.target}")
    if any(name in ignored for name in names):
        return effect._replace(action=Action.CACHE, values={})
    if effect.changes is None:
        return effect
    # A trigger or a function may write to an ignored table.
    changes = [change for change in effect.changes if f"{effect.kind} {change.table}" not in ignored]
    unread = {table: why for table, why in effect.unread.items() if f"{effect.kind} {table}" not in ignored}
    return effect._replace(changes=changes, unread=unread)


def _judge_by_effects(effects: int | None, *, is_doubted: bool) -> Ending:
    """Return the ending of a request whose id only the witnesses know. `judge_crash` deals with a repeated effect."""
    if effects != 0:
        return Ending(Outcome.DONE)
    if is_doubted:
        return Ending(Outcome.INCOMPLETE, Reason.WITNESS_DOUBTED)
    return Ending(Outcome.LOST, Reason.NO_EFFECT)
