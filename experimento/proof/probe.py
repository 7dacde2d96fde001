"""Send one request to an application, and follow it in the journals and the broker until it comes to rest."""

import json
import sys
import time
from collections import Counter
from collections.abc import Callable, Collection, Mapping
from contextlib import suppress
from dataclasses import replace
from functools import partial

from celery_accounting.effects.record import Action, Operation
from celery_accounting.event import CHORD_UNLOCK, Event, Kind
from comun.brokers.address import BrokerAddress
from comun.brokers.connection import connect, get_redis_channel, make_redis_client
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.inputs.id_spelling import canonical
from experimento.account.collect import AccountQuery, take_account
from experimento.account.outcomes import Ending, Outcome, Reason
from experimento.causes.findings import diagnose
from experimento.journal.deliveries import Deliveries, DeliveryState
from experimento.journal.effects import EffectTail
from experimento.journal.reader import Journals
from experimento.journal.tail import JournalEntry, JournalTail
from experimento.journal.trace import Trace
from experimento.journal.worker_records import Liveness, read_beats
from experimento.proof.clocks import ClockAligner
from experimento.proof.outcome import Aftermath, Branch, Crash
from experimento.proof.points import BASELINE
from experimento.proof.siblings import Siblings, has_publisher_journal
from experimento.runs.records import Record, RequestOutcome
from experimento.system.application import ApplicationEvidence
from experimento.workload.client import send_one_request

CONFIRMATION = 3.0  # seconds of silence after which a missing step is not merely late
_LATE_SIBLING = 1.5  # seconds after its response in which a request may still publish, as from a thread
_LONG_WAIT = 10.0  # seconds of silence after which the user is told what the proof waits for
_POLL = 0.02
_SESSIONS = "sql django_session"  # written after the view, outside its transaction
_GATEWAY_ERRORS = (502, 503, 504)  # a proxy's answers while its server starts
_REREAD = 0.25  # seconds between two accounts, or two queries of `known_as`

WaitListener = Callable[[Collection[str], float], object]  # gets the names of some tasks, and the seconds allowed


class Missed(SuiteError):
    """Raised when a request did not get to the point of its crash. Nothing was killed."""


class Unreachable(Missed):
    """Raised when no web server was there to take a request."""


class Probe:
    """One request. It follows the journals from its creation, so create it before anything can pause."""

    def __init__(
        self, evidence: ApplicationEvidence, journals: Journals, siblings: Siblings, on_wait: WaitListener
    ) -> None:
        self._evidence, self._journals, self._system = evidence, journals, evidence.system
        self._siblings, self._on_wait, self._earlier = siblings, on_wait, frozenset(siblings.earlier)
        self._tail = JournalTail(self._system.journals, relist=_REREAD)
        self._effects, self._clocks = EffectTail(self._system.journals), ClockAligner()
        self._entries: list[JournalEntry] = []
        self._name, self._named_at = "", 0.0  # its id in the journals, and when that was last sought
        self._answered = self._closed = 0  # as in `Siblings.select`
        self._created_at = self._changed_at = time.monotonic()
        self._late: Counter[str] = Counter()  # as in `Siblings`
        self._answered_at, self._has_announced_wait = 0.0, False
        self.id = ""  # as the client knows it
        self.trace = Trace(())
        self.events: list[Event] = []  # its own and its siblings', by time
        self.deliveries = Deliveries()
        self.siblings: list[Event] = []  # the first event of each
        self.names: set[str] = set()  # of every task that it has had, also those that were left out since
        self.has_journal = False  # its publisher
        self.sent_at = 0.0  # in epoch seconds
        self.operations: list[Operation] = []  # the lines of every process since its creation
        self.answered_operations = 0  # how many of them preceded the response
        self.crashed_operations = sys.maxsize  # and the crash

    def send(self) -> None:
        """Raises Missed if the application does not accept the request."""
        record = self.ask()
        if record.outcome is not RequestOutcome.ACCEPTED or record.id is None:
            why = record.reason or _("no lleva el id donde dice [request.id]")
            error = Unreachable if record.code is None or record.code in _GATEWAY_ERRORS else Missed
            raise error(_("la aplicación no aceptó la petición: {why}", why=why))
        self._entries += self._clocks.align(self._tail.read())
        self._read_operations()
        self.answered_operations = len(self.operations)
        self.id, self._changed_at, self._answered = record.id, time.monotonic(), len(self._entries)
        self._answered_at = self._changed_at
        self._find_name()
        self._select_events()

    def ask(self) -> Record:
        """Send the request and wait for its response, without reading any journal. Any thread may call this."""
        self.sent_at = time.time()
        return send_one_request(self._system, self._system.tables.require.deadline)[0]

    def discover_siblings(self) -> None:
        """Look for siblings that are not expected, and leave out those that do not end, such as a reminder.

        An outbox's relay may take until the deadline. It is waited for if one is suspected, or there is no task yet.
        """
        if self._system.tables.put.task:
            return
        deadline, is_at_rest = self._system.tables.require.deadline, partial(self.is_at_rest, Crash(BASELINE), {})

        def is_stalled() -> bool:
            return self.silence > deadline and not self.deliveries.select(DeliveryState.RUNNING)

        self._closed = sys.maxsize
        self.wait(lambda: False, _LATE_SIBLING)
        if self._siblings.awaits_relay or not self.events:
            self._siblings.awaits_relay = True
            if self.wait(lambda: self._late or (self.events and not self._answered), deadline, is_relay=True):
                self.wait(lambda: False, _LATE_SIBLING)
        if not self.has_journal:  # a task then appears only when a worker has room for it
            self.wait(lambda: is_at_rest() and self.silence > _LATE_SIBLING, deadline)
        self._closed = len(self._entries)
        for seconds in (deadline, None):  # after the deadline, only for a task that is running
            self.wait(lambda: not self.siblings or is_at_rest() or is_stalled(), seconds)
        unended = {one.task for one in self.deliveries if one.end is None and not one.is_poll}
        for sibling in self.siblings:
            if unended & Trace.of(sibling.task, self._entries).tasks.keys():
                self._siblings.excluded.add(sibling.name)
        self._select_events()

    def list_foreign_tasks(self, seconds: float) -> set[str]:
        """Send nothing for some seconds, and return the names of the first tasks that appear meanwhile."""
        self.wait(lambda: False, seconds)
        return {event.name for event in self.new_events if not event.parent or self._siblings.awaits_relay}

    def close(self) -> None:
        """Keep the next requests from taking this one's tasks as theirs."""
        self._siblings.earlier.update(entry.event.task for entry in self._entries)

    @property
    def seconds(self) -> float:
        """The time until its last event."""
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
    def late_tasks(self) -> Counter[str]:
        """The names of its first tasks that were published after the response."""
        return self._late

    @property
    def has_id(self) -> bool:
        """Whether some task has the request's id."""
        return bool(self._name)

    @property
    def missing(self) -> Collection[str]:
        """The names of the expected siblings that have not appeared."""
        return self._siblings.expected - Counter(event.name for event in self.siblings)

    @property
    def is_complete(self) -> bool:
        """Whether no further sibling is to be waited for, nor a task from a relay."""
        if self._siblings.late - self.trace.hops:
            return self.silence > self._system.tables.require.deadline - _POLL * 10  # before `wait` gives up
        return not self.missing or self.silence > CONFIRMATION

    @property
    def silence(self) -> float:
        """The seconds since its last event."""
        return time.monotonic() - self._changed_at

    def wait(self, condition: Callable[[], object], seconds: float | None = None, *, is_relay: bool = False) -> bool:
        """Follow the journals until a condition holds, and return whether it does.

        By default it gives up after `[require] deadline` of silence, or `[app] longest` if a worker has one of its
        messages. `is_relay` names what a long wait is for.
        """
        tables, began = self._system.tables, time.monotonic()
        longest = max(tables.require.deadline, tables.app.longest if tables.app else 0.0)
        while True:
            self.read()
            if condition():
                return True
            waited = time.monotonic() - began
            limit = longest if seconds is None and self.list_open_tasks() else tables.require.deadline
            if min(waited, self.silence) > limit if seconds is None else waited > seconds:
                return False
            if min(waited, self.silence) > _LONG_WAIT and not self._has_announced_wait:
                self._has_announced_wait = True
                self._on_wait([_("un posible outbox")] if is_relay else self.trace.unfinished, seconds or limit)
            time.sleep(_POLL)

    def list_dead_processes(self) -> set[str]:
        """Return the processes of its events that are known to have ended."""
        liveness = Liveness(self._system.journals)
        processes = {(entry.host, entry.event.process) for entry in self.trace.entries}
        return {process for host, process in processes if liveness.check(host, process) is False}

    def mark_time(self) -> int:
        """Return a time, in epoch microseconds, that separates the events so far from all later ones."""
        self._tail.relist()
        self.read()
        self.crashed_operations = min(self.crashed_operations, len(self.operations))
        return self._clocks.mark()

    @property
    def clock_lead(self) -> float:
        """The seconds by which some container's clock was seen to be ahead of ours."""
        return self._clocks.lead

    def list_open_tasks(self, crash: Crash | None = None) -> set[str]:
        """Return the ids of the messages that a living worker has, but for the run that was crashed."""
        dead = self.list_dead_processes()
        return {
            delivery.task
            for delivery in self.deliveries.select(DeliveryState.RESERVED, DeliveryState.RUNNING)
            if (receipt := delivery.receipt)
            and not (delivery.is_poll or receipt.process in dead or (crash and crash.has_ended(receipt)))
        }

    def is_at_rest(self, crash: Crash, owed: Mapping[str, int], waiting: int = 0) -> bool:
        """Return whether every message since a crash has been received, and has ended.

        `owed` counts the messages that were to be delivered again, by task id. `waiting` is the length of queues
        whose ids cannot be read.
        """
        recent = [event for event in self.events if int(event.time) > crash.time and event.name != CHORD_UNLOCK]
        published = Counter(event.task for event in recent if event.kind == Kind.PUBLISHED)
        received = Counter(event.task for event in recent if event.kind == Kind.RECEIVED)
        receipts = sum(one.event.kind == Kind.RECEIVED and int(one.event.time) > crash.time for one in self._entries)
        if not self.events or published + Counter(owed) - received or receipts < waiting + published.total():
            return False
        if not self.is_complete:
            return False
        finished = {event.task for event in self.events if event.kind == Kind.FINISHED}
        open_tasks = self.list_open_tasks(crash)
        last_kinds = {event.task: event.kind for event in self.events}
        # `worker_deduplicate_successful_tasks` drops a second delivery without any event.
        are_dropped = open_tasks <= finished and all(last_kinds[task] == Kind.RECEIVED for task in open_tasks)
        return not open_tasks or (are_dropped and self.silence > CONFIRMATION)

    def gather(self, crash: Crash, is_at_rest: Callable[[], bool]) -> Aftermath:
        """Wait for the request to come to rest, and ask every source. Raises ConfigurationError or StoreUnavailable."""
        aftermaths: list[Aftermath] = []

        def is_decided() -> bool:
            if not is_at_rest():
                return False
            time.sleep(_REREAD if aftermaths else 0.0)
            aftermaths.append(self._take_snapshot(crash))
            endings = (aftermaths[-1].ending, *(other.ending for other in aftermaths[-1].others))
            return is_at_rest() and all(map(has_ended, endings))

        def has_ended(ending: Ending) -> bool:
            if ending.task == crash.task and ending.fate is not Outcome.UNDER_WAY:
                return True
            is_final = ending.fate is not Outcome.UNDER_WAY or (ending.task == crash.task and crash.is_dropped)
            return ending.fate.is_done or ending.fate is Outcome.FAILED or (is_final and self.silence > CONFIRMATION)

        if self.wait(is_decided):
            return aftermaths[-1]
        aftermath = self._take_snapshot(crash)
        if crash.task and not is_at_rest():  # a delivery that was due never came
            return replace(aftermath, ending=Ending(Outcome.UNDER_WAY, Reason.MOVING))
        return aftermath

    def has_effect(self) -> bool:
        """Return whether the witnesses already have the request's effects. Raises as `gather` does."""
        return bool(self._take_snapshot(Crash(BASELINE)).effects)

    def _take_snapshot(self, crash: Crash) -> Aftermath:
        name = self._name or self.id
        independent = Trace.of("", self._entries, *(sibling.task for sibling in self.siblings)).tasks
        aliases = dict.fromkeys(independent, name)
        evidence = replace(self._evidence, aliases=aliases, has_baseline=crash.point != BASELINE)
        _journals, query = evidence.question([name], 0.0)
        account = take_account(self._journals, query)
        request, witness = account.request(name), query.witness
        effects = witness([name]).get(request, 0) if witness else None
        states = query.results({crash.task}, with_children=False) if query.results and crash.task else {}
        branches = self._account_branches(query)
        self.read()
        is_counted = bool(effects) and getattr(witness, "counts", False)
        aftermath = Aftermath(
            self.events, account.endings[request], diagnose(account), effects, is_counted,
            has_backend=query.results is not None, state=states.get(crash.task),
        )  # fmt: skip
        if branches and not self._name:
            ending = _judge_by_effects(effects, is_doubted=bool(getattr(witness, "doubts", ())))
            aftermath = replace(aftermath, ending=ending, findings=())
        return aftermath.add_branches(crash, branches) if branches else aftermath

    def _account_branches(self, query: AccountQuery) -> list[Branch]:
        """Return the request's own tasks and then each sibling, by the journals alone; nothing without siblings."""
        unseen = () if self.has_journal else self.missing  # otherwise, this request did not publish them
        if not (self.siblings or unseen):
            return []
        names = list(filter(None, (self._name, *(sibling.task for sibling in self.siblings))))
        account = take_account(self._journals, replace(query, accepted=names, witness=None, parts=(), results=None))
        findings, branches = diagnose(account), [] if self._name else [Branch({}, Ending(Outcome.DONE))]
        for request, member in {account.request(member): member for member in names}.items():
            own_findings = [finding for finding in findings if request in finding.requests]
            branches.append(Branch(Trace.of(member, self._entries).tasks, account.endings[request], own_findings))
        return [*branches, *(Branch({"": task}, Ending(Outcome.INCOMPLETE, Reason.NEVER_SENT)) for task in unseen)]

    def read(self) -> None:
        """Read the journals' new lines."""
        entries = self._clocks.align(self._tail.read())
        self._entries += entries
        self._read_operations()  # later, so an ended task's are whole
        is_named = not self._name and self._find_name()
        if entries or is_named:
            self._select_events()

    def _read_operations(self) -> None:
        """An ignored effect is treated like a cache's: it is not compared, but it may guard another."""
        app = self._system.tables.app
        ignored = {_SESSIONS, *(app.ignore_effects if app else ())}
        for _folder, _host, operation in self._effects.read():
            effects = [
                effect._replace(action=Action.CACHE, values={})
                if ignored & {effect.kind.value, f"{effect.kind} {effect.target}"}
                else effect
                for effect in operation.effects
            ]
            self.operations.append(operation._replace(effects=effects))

    def linger(self, lateness: float) -> None:
        """Wait for what the web server does after its response, as in a thread. `lateness` is the longest known."""
        self.wait(lambda: False, self._answered_at + lateness + _LATE_SIBLING - time.monotonic())

    def _select_events(self) -> None:
        if not (self._name or (self.id and self._siblings.may_lack_id)):
            return
        own, everything = Trace.of(self._name, self._entries).tasks, [entry.event for entry in self._entries]
        has_others = any(event.task and event.task not in own for event in everything)
        beats = {beat.process for beat in read_beats(self._system.journals)} if has_others else set()
        self.has_journal = has_publisher_journal(everything, own, beats, self._answered)
        if not self._system.tables.put.task:  # that request is one message
            self.siblings = self._siblings.select(everything, own, beats, answered=self._answered, closed=self._closed)
        self.trace = Trace.of(self._name, self._entries, *(sibling.task for sibling in self.siblings))
        events = sorted((entry.event for entry in self.trace.entries), key=lambda event: int(event.time))
        if any(event.name != CHORD_UNLOCK for event in set(events) - set(self.events)):
            self._changed_at = time.monotonic()
        self.events, self.deliveries = events, Deliveries(events)
        if self._siblings.awaits_relay:
            periodic = self._siblings.list_periodic_tasks(everything, beats)
            self._siblings.relays.update(periodic[one.parent] for one in events if one.parent in periodic)
        own_tasks = self.own_tasks
        self.names.update(own_tasks.values())
        late = (event for event in everything[self._answered :] if event.kind == Kind.PUBLISHED)
        self._late = Counter(one.name for one in late if one.task in own_tasks and one.parent not in own_tasks)

    def _find_name(self) -> bool:
        if not self.id or (self._system.tables.request.known_as and time.monotonic() - self._named_at < _REREAD):
            return False
        self._named_at, wanted = time.monotonic(), canonical(self._evidence.known_as([self.id])[self.id])
        names = (name for entry in self._entries for name in (entry.event.request, entry.event.task))
        self._name = next((name for name in names if name and canonical(name) == wanted), "")
        return bool(self._name)


def _judge_by_effects(effects: int | None, *, is_doubted: bool) -> Ending:
    """Return the ending of a request whose id only the witnesses know. A repeated effect is judged with its crash."""
    if effects != 0:
        return Ending(Outcome.DONE)
    return Ending(Outcome.INCOMPLETE, Reason.WITNESS_DOUBTED) if is_doubted else Ending(Outcome.LOST, Reason.NO_EFFECT)


def return_held_messages(broker: BrokerAddress, tasks: Collection[str], before: float) -> list[str]:
    """Return to their queues the unacknowledged Redis messages of these task ids, as the visibility timeout would.

    Only those that were taken `before` an epoch time. Returns their ids. Raises as `connect` does.
    """
    returned = []
    with connect(broker) as connection:
        channel, client = get_redis_channel(connection), make_redis_client(connection)
        index, messages = (channel.global_keyprefix + key for key in (channel.unacked_index_key, channel.unacked_key))
        for tag in client.zrangebyscore(index, 0, before):
            task = ""
            with suppress(ValueError, LookupError, TypeError):  # acknowledged meanwhile, or not a Celery task
                message = json.loads(client.hget(messages, tag))[0]
                task = message["headers"].get("id") or message["properties"]["correlation_id"]
            if task in tasks:
                channel.qos.restore_by_tag(tag)
                returned.append(task)
    return returned
