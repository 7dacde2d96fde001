"""Read the new lines of an application's journals, and select the events of one request."""

import sys
import time
from collections import Counter
from collections.abc import Collection, Sequence

from celery_accounting.effects.record import RUN_BOUNDARY, WORKER_LOST_RUN, Operation
from celery_accounting.event import CHORD_UNLOCK, Event, Kind
from celery_proof.processes.services import list_beat_processes
from celery_proof.proof.judge.excuses import ALWAYS_IGNORED
from celery_proof.proof.model.evidence import NO_CRASH, Crash, Observation
from celery_proof.proof.model.recording import list_effects, list_row_changes, mask_ignored
from celery_proof.proof.observe.clocks import ClockAligner
from celery_proof.proof.observe.postponed import PostponedTasks
from comun.inputs.id_spelling import canonical
from experimento.journal.deliveries import Deliveries, Delivery, DeliveryState
from experimento.journal.effects import EffectTail, add_file_parts
from experimento.journal.siblings import Siblings, has_publisher_journal
from experimento.journal.tail import JournalEntry, JournalTail
from experimento.journal.trace import Trace
from experimento.journal.worker_records import Liveness
from experimento.system.evidence.application import ApplicationEvidence

REREAD_INTERVAL = 0.25  # seconds between two accounts, or two queries of `known_as`


class RequestLog:
    """What has been recorded since its creation. It never waits."""

    def __init__(self, sources: ApplicationEvidence, siblings: Siblings, postponed: PostponedTasks) -> None:
        self.sources = sources
        self._siblings = siblings
        self._postponed = postponed
        self.postponed_events: list[Event] = []  # those of the tasks that are not waited for; `entries` lacks them
        self._system = sources.system
        self._earlier = frozenset(siblings.earlier)
        self._tail = JournalTail(self._system.journals, relist=REREAD_INTERVAL)
        self._effects = EffectTail(self._system.journals, is_whole=True)
        self._clocks = ClockAligner()
        self.entries: list[JournalEntry] = []  # the other tasks' events, in the order in which they were read
        self._entries_before_response = 0
        self._discovery_end = 0  # an index into `entries`; from there on, only expected tasks count as siblings
        self.journal_id = ""  # the request's id as the journals spell it
        self._tick_ids: set[str] = set()  # the canonical ids of the request's repetitions

        # Monotonic times.
        self._created_at = time.monotonic()
        self._changed_at = self._created_at
        self._id_sought_at = 0.0

        self.id = ""  # the request's id, spelled as the client got it
        self.trace = Trace(())
        self.events: list[Event] = []  # the events of the request's tasks and siblings, sorted by time
        self.deliveries = Deliveries()
        self.siblings: list[Event] = []  # the first event of each sibling
        self.names: set[str] = set()  # every task name that the request has had, even if later excluded
        self.late_tasks: Counter[str] = Counter()  # the root tasks, by name, published after the response
        self.has_journal = False  # the process that published the request's tasks keeps a journal
        self.operations: list[Operation] = []  # what all processes have recorded since its creation
        self._run_boundaries: dict[str, Operation] = {}  # the latest of each run
        self.reads: list[Operation] = []
        self._after_worker_lost: list[Operation] = []
        self.operations_before_response = 0
        self.operations_before_fault: int | None = None
        self.next_ticks = 0  # as in `Observation`
        self.failed_runs: set[str] = set()  # the runs in which an error was injected
        self.marked_tasks: set[str] = set()  # the ids of those that its view published, if the view was made to fail
        self.earlier_rows = frozenset[str]()  # those that earlier trials have left unfinished

    def mark_response(self, request_id: str) -> None:
        """Take the request's id, and mark everything recorded so far as preceding the response."""
        self.id = request_id
        self._read_new_records()
        self.operations_before_response = len(self.operations)
        self._entries_before_response = len(self.entries)
        self._changed_at = time.monotonic()
        self._find_journal_id()
        self._select_events()

    def add_tick(self, request_id: str) -> None:
        """Count the tasks of another request as this one's."""
        self._tick_ids.add(canonical(self.sources.known_as([request_id])[request_id]))
        self._changed_at = time.monotonic()
        self._read_new_records()
        self._select_events()

    def list_ticks(self) -> set[str]:
        """Return the ids of the added requests that have appeared, as the journals spell them."""
        if not self._tick_ids:
            return set()
        ids = {name for entry in self.entries for name in (entry.event.request, entry.event.task)}
        return {name for name in ids if canonical(name) in self._tick_ids}

    def observe(self) -> Observation:
        """Return what has been read so far."""
        run_reads = [(end.task, read) for end in self._run_boundaries.values() for read in end.effects if read.is_read]
        return Observation(
            tuple(self.operations),
            [_drop_values(event) for event in self.new_events],
            self.own_tasks,
            reads=tuple(read for read in self.reads if not read.is_query),
            queries=tuple(read for read in self.reads if read.is_query),
            reading_tasks=frozenset(task for task, _read in run_reads),
            sites_before_lookups=frozenset(site for _task, read in run_reads for site in read.content),
            next_ticks=self.next_ticks,
            after_worker_lost=tuple(self._after_worker_lost),
            has_id=bool(self.id),
            operations_before_response=self.operations_before_response,
            operations_before_fault=self.operations_before_fault,
            failed_runs=frozenset(self.failed_runs),
            marked_tasks=frozenset(self.marked_tasks),
            excluded_names=frozenset(self._siblings.excluded),
            earlier_rows=self.earlier_rows & {change.row for change in list_row_changes(list_effects(self.operations))},
        )

    def close(self) -> None:
        """Keep the next requests from taking this one's tasks as theirs."""
        self._siblings.earlier.update(entry.event.task for entry in self.entries)
        self._postponed.scheduled.update(self.postponed_tasks)
        self._postponed.names.update(self.postponed_tasks.values())
        self._siblings.earlier.update(event.task for event in self.postponed_events)

    @property
    def postponed_tasks(self) -> dict[str, str]:
        """The names, by id, of the tasks that its view or its tasks scheduled for after the deadline."""
        if not (self.postponed_events and (self.id or self.was_crashed)):
            return {}
        parents = {"", *self.trace.tasks}
        events = [event for event in self.postponed_events if event.task not in self._earlier]
        return {event.task: event.name for event in events if event.parent in parents}

    @property
    def seconds(self) -> float:
        """The seconds from its creation to the request's last event."""
        return self._changed_at - self._created_at

    @property
    def new_events(self) -> list[Event]:
        """The events of every task that has appeared since its creation, whoever published it."""
        events = (entry.event for entry in self.entries)
        return [event for event in events if event.task and event.task not in self._earlier]

    @property
    def own_tasks(self) -> dict[str, str]:
        """The names of its tasks by id, without the periodic ones that relayed them."""
        return {task: name for task, name in self.trace.tasks.items() if name not in self._siblings.relays}

    @property
    def has_id(self) -> bool:
        """Whether some task has the request's id."""
        return bool(self.journal_id)

    @property
    def missing_siblings(self) -> Collection[str]:
        """The names of the expected siblings that have not appeared."""
        return self._siblings.expected - Counter(event.name for event in self.siblings)

    @property
    def unended_deliveries(self) -> list[Delivery]:
        """The deliveries without an end, apart from those of a chord's polling task."""
        return [delivery for delivery in self.deliveries if delivery.end is None and not delivery.is_poll]

    @property
    def silence(self) -> float:
        """The seconds since the request's last event."""
        return time.monotonic() - self._changed_at

    def list_dead_processes(self) -> set[str]:
        """Return the ids of the processes that recorded an event of the request, and are known to have ended."""
        liveness = Liveness(self._system.journals)
        processes = {(entry.host, entry.event.process) for entry in self.trace.entries}
        return {process for host, process in processes if liveness.check(host, process) is False}

    def mark_crash(self) -> int:
        """Mark everything recorded so far as preceding the crash. Return the crash's time in epoch microseconds."""
        self._tail.relist()
        self.read()
        if not self.was_crashed:
            self.operations_before_fault = len(self.operations)
        return self._clocks.mark()

    @property
    def was_crashed(self) -> bool:
        return self.operations_before_fault is not None

    @property
    def clock_lead(self) -> float:
        """The seconds by which some container's clock was seen to be ahead of ours."""
        return self._clocks.lead

    def list_open_tasks(self, crash: Crash = NO_CRASH) -> set[str]:
        """Return the ids of the tasks that a living worker holds or runs, apart from what the crash cut off."""
        held = self.drop_interrupted(self.deliveries.select(DeliveryState.RESERVED, DeliveryState.RUNNING), crash)
        return {delivery.task for delivery in held if delivery.receipt and not delivery.is_poll}

    def drop_interrupted(self, deliveries: Sequence[Delivery], crash: Crash) -> list[Delivery]:
        """Return the deliveries without those of a dead worker, or that the crash cut off. No event ends those."""
        dead = self.list_dead_processes() if deliveries else set()

        def is_interrupted(receipt: Event | None) -> bool:
            return receipt is not None and (receipt.process in dead or crash.has_interrupted(receipt))

        return [delivery for delivery in deliveries if not is_interrupted(delivery.receipt)]

    def has_open_run(self, tasks: Collection[str], crash: Crash = NO_CRASH) -> bool:
        """Return whether one of some tasks is still running. Its signal receivers may follow its end in the journal."""
        starts = [start for start in self._run_boundaries.values() if not start.has_ended and start.task in tasks]
        processes = {start.process for start in starts if start.time > crash.time}
        return bool(processes) and not processes <= self.list_dead_processes()

    def count_open_runs(self) -> int:
        """Count the runs of the request's tasks that have begun and not ended."""
        tasks = self.trace.tasks
        return sum(not boundary.has_ended and boundary.task in tasks for boundary in self._run_boundaries.values())

    def read(self) -> None:
        """Read the journals' new lines, and update what is known about the request."""
        has_new_events = self._read_new_records()
        has_new_id = not self.has_id and self._find_journal_id()
        if has_new_events or has_new_id:
            self._select_events()

    def _accept_new_siblings(self) -> None:
        """Let any task that is published from now on count as a sibling, even if none was expected."""
        self._discovery_end = sys.maxsize

    def _accept_only_known_siblings(self) -> None:
        self._discovery_end = len(self.entries)

    def _read_new_records(self) -> bool:
        """Store the new events and operations, and return whether there were events."""
        entries = self._clocks.align(self._tail.read())
        self._postponed.learn([entry.event for entry in entries], follows_fault=self.was_crashed)
        postponed = self._postponed.delays
        self.postponed_events += [entry.event for entry in entries if entry.event.task in postponed]
        self.entries += [entry for entry in entries if entry.event.task not in postponed]
        # Operations are read second, so that a task whose end has been read has all of them.
        app = self._system.tables.app
        ignored = {*ALWAYS_IGNORED, *(app.ignore_effects if app else ())}
        for _folder, _host, operation in self._effects.read():
            if operation.number == RUN_BOUNDARY:
                self._run_boundaries[operation.run] = operation
                add_file_parts(self.operations, operation)
            elif operation.run == WORKER_LOST_RUN:
                self._after_worker_lost.append(mask_ignored(operation, ignored))
            elif operation.task not in postponed:  # an earlier request's may fall due during this one
                records = self.reads if operation.is_read else self.operations
                records.append(mask_ignored(operation, ignored))
        return bool(entries)

    def _select_events(self) -> None:
        """Decide anew which of the events that have been read are this request's."""
        can_do_without_id = bool(self.id) and self._siblings.may_lack_id
        if not (self.has_id or can_do_without_id):
            return
        all_events = [entry.event for entry in self.entries]
        with_id = Trace.of(self.journal_id, self.entries, *self.list_ticks()).tasks
        beats = frozenset[str]()
        if any(event.task and event.task not in with_id for event in all_events):
            beats = list_beat_processes(self._system.journals)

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
        self.trace = Trace.of(self.journal_id, self.entries, *sibling_ids, *self.list_ticks())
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
        if needs_query and time.monotonic() - self._id_sought_at < REREAD_INTERVAL:
            return False
        self._id_sought_at = time.monotonic()
        wanted = canonical(self.sources.known_as([self.id])[self.id])
        for entry in self.entries:
            for candidate in (entry.event.request, entry.event.task):
                if candidate and canonical(candidate) == wanted:
                    self.journal_id = candidate
                    return True
        return False


def _drop_values(event: Event) -> Event:
    """Remove an event's request id and its error, which may be another client's. A start's detail is its attempt."""
    return event._replace(request="", detail=event.detail if event.kind == Kind.STARTED else "")
