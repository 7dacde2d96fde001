"""Send a proof's requests one at a time, and keep track of those that had no fault.

Every trial sends its request through `run_request`, and may call `check_next_request` afterwards.

- A *probe* sends one request, and reads from the journals what it does.
- A *sibling* is a task that the request publishes apart from the task with its id, as a view's second `delay()` does.
- A *relay* publishes the request's task later, as from an outbox.
- A *late effect* is one that the web server has after its response, such as a mail that a thread sends.
- A *row* is a line of the report's table. Its outcome is `ONCE` if the request ended well.

The package `compare` defines *baseline*, *usual* and *site*.
"""

import time
from collections.abc import Callable, Iterator
from contextlib import closing, contextmanager

from celery_proof.processes.services import list_workers
from celery_proof.proof.compare.usual import UsualRequest
from celery_proof.proof.judge.model import Analysis
from celery_proof.proof.judge.uncrashed import UncrashedRequest, UncrashedRequests
from celery_proof.proof.judge.verdict import analyze, choose_policy
from celery_proof.proof.model.evidence import NO_CRASH, Evidence
from celery_proof.proof.model.row import CrashOutcome, CrashRow
from celery_proof.proof.observe.baselines import judge_baseline, make_unknown_row
from celery_proof.proof.observe.damage import DamageLog
from celery_proof.proof.observe.effects import EffectWatcher
from celery_proof.proof.observe.postponed import PostponedTasks
from celery_proof.proof.observe.probe import REMINDER_INTERVAL, Probe, WaitListener
from celery_proof.proof.observe.refusals import Refusals
from celery_proof.proof.observe.sending import LockedOut, Missed, Refused, Unreachable
from celery_proof.proof.observe.time_limits import TimeLimits
from celery_proof.proof.observe.trailing import TrailingWork
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.language import _
from experimento.journal.siblings import Siblings
from experimento.journal.worker_records import read_beats
from experimento.journal.workers import Worker
from experimento.processes.find import find_instances
from experimento.processes.instance import Instance
from experimento.processes.waiting import READY
from experimento.system.evidence.application import ApplicationEvidence
from experimento.system.preparation import prepare_request
from experimento.system.reading import System

MAX_HARMED = 10  # requests in a row that may fail by themselves, once another has ended well
MAX_FAILURES = 2  # the application counts as broken after this many requests go wrong for no known reason
RETRY_INTERVAL = 0.5  # seconds between two requests to a web server that is starting


class Follower:
    """What a proof knows about the application's request. Methods raise SuiteError if the proof cannot go on."""

    def __init__(self, system: System, settings: Settings, on_wait: WaitListener) -> None:
        self.system = system
        self._on_wait = on_wait
        self._sources = ApplicationEvidence(system, settings, started=time.time())
        self._journals, _query = self._sources.question((), 0.0)  # kept, so that each account reads only new lines
        self._siblings = Siblings(excluded=set(self._journals.ignore), earlier=set())
        self._used_process_names: set[str] = set()  # the `[[process]]` tables that ran a task of the request
        self._task_names = {hop.task for hop in system.tables.hop}
        self.postponed = PostponedTasks(system)
        no_siblings = Siblings(excluded=set(), earlier=set())
        self.time_limits = TimeLimits(system)
        observer = Probe(
            self._sources, self._journals, no_siblings, PostponedTasks(system), on_wait, time_limits=self.time_limits
        )
        self.trailing = TrailingWork(system, observer, self._siblings, self._journals.ignore)
        self._expects_late_effects = False  # the web server may have effects after its response
        self._lateness = 0.0  # extra seconds to wait for those late effects
        self._on_request: Callable[[], object] = lambda: None
        self._refusals = Refusals(on_wait)
        self._knows_tasks = False  # a request has ended well while its siblings were looked for
        self._uncompared: list[tuple[UncrashedRequest, Probe]] = []  # those followed before the baselines were chosen
        self.uncrashed = UncrashedRequests()
        self.damage = DamageLog()
        self.handler_tasks: set[str] = set()  # the names of the tasks that only injected errors ran, such as errbacks
        self.queues: set[str] = set()
        self.request_seconds = 0.0  # how long the baseline took
        self.claim_seconds = 0.0  # how long the proof has waited for claims
        self.countdowns: dict[str, float] = {}  # the seconds for which every request waits, by task name
        self.watcher: EffectWatcher | None = None  # None unless the workers record effects
        self.web = ""  # the `[[process]]` that had the effects of the web request

    def run_request[T](self, send: Callable[[Probe], T]) -> T:
        """Return what `send` returns for a new probe. After a short rate limit, wait and call it again.

        Raises LockedOut, and from then on sends nothing more.
        """
        waits = 0
        while True:
            self.check_lockout()
            values = prepare_request(self.system)  # before the probe exists, so that its effects are not the request's
            try:
                with self.make_probe() as probe:
                    probe.values = values
                    result = send(probe)
                    self._check_no_beat(probe)
                    return result
            except LockedOut as exc:
                self._refusals.wait_or_give_up(exc, earlier_waits=waits)
            waits += 1

    def check_next_request(self) -> list[UncrashedRequest]:
        """Return the two failed requests that show that a crash has broken the application, or else an empty list.

        A killed view may leave a lock file, so that every later order fails. It sends up to ten requests, until one
        ends well. Failures that also happen without a crash, or that an early publication may explain, do not count.
        """
        unexplained = []
        for _try in range(MAX_HARMED):
            request, probe = self._follow_once(start_timeout=READY)
            if request.has_ended_well:
                return []
            also_fails_without_crash = request.is_harmed and self.uncrashed.is_spontaneous(request)
            if not also_fails_without_crash:
                unexplained.append(request)
            if len(unexplained) < MAX_FAILURES:
                continue
            if self._may_have_run_before_commit(probe):  # such a task may fail in any way
                return []
            return unexplained
        return []

    @property
    def task_names(self) -> set[str]:
        """The names of the tasks that any request has had, or that the file declares."""
        return self._task_names - set(self._journals.ignore) - self._siblings.relays

    @property
    def has_relay(self) -> bool:
        """Whether a task is published after the response even without a crash."""
        return bool(self._siblings.late)

    @property
    def usual(self) -> UsualRequest | None:
        return self.watcher.usual if self.watcher else None

    def analyze(self, evidence: Evidence) -> Analysis:
        """Return how a trial looks so far, to decide whether it needs a further wait or observation."""
        return analyze(evidence, choose_policy(evidence), self.usual)

    @contextmanager
    def make_probe(self) -> Iterator[Probe]:
        """Yield the probe for one request. Afterwards, keep its tasks and effects apart from the next request's."""
        probe = self._create_probe()
        self._on_request()
        try:
            yield probe
            self.wait_for_late_effects(probe)
        except BaseException as exc:  # Ctrl-C too
            was_turned_away = isinstance(exc, LockedOut) and not probe.id
            if not was_turned_away:
                self.damage.note_abandoned(probe)
            raise
        finally:
            probe.close()
            if self.watcher:
                self.watcher.leftovers.forget_removed_rows(probe.operations)
            self._note_request(probe)

    def make_observer(self) -> closing[Probe]:
        """Return a probe that sends nothing, and from which nothing is learned."""
        return closing(self._create_probe())

    def check_lockout(self) -> None:
        """Raise LockedOut if the application has stopped letting the proof's requests in."""
        self._refusals.check_lockout()

    def follow_missed(self, probe: Probe, miss: Missed) -> UncrashedRequest | None:
        """Return how a request ended that did not get to its crash, or None if it never reached the application.

        Raises LockedOut if too many in a row were refused.
        """
        was_accepted = bool(probe.id)
        if was_accepted:
            return self._record_uncrashed(judge_baseline(probe, self.postponed), probe)
        if not isinstance(miss, Refused):
            return None
        request = self._record_uncrashed(make_unknown_row(miss, probe), probe)
        self._refusals.note_refused_request(miss)
        return request

    def wait_for_late_effects(self, probe: Probe) -> None:
        """Wait for the effects that the web server has after its response, if it has any."""
        if self._expects_late_effects:
            probe.wait_for_late_effects(self._lateness)

    def list_instances(self) -> list[Instance]:
        """Return the running `[[process]]` instances that may get one of the request's tasks."""
        return [instance for instance in find_instances(self.system) if self._may_get_task(instance)]

    def list_workers(self) -> list[Worker]:
        return list_workers(self.list_instances())

    def wait_for_claim(self, seconds: float) -> None:
        """Wait for a claim that stops every tick to lapse. A time in a row, like `started_at`, cannot be moved."""
        seconds_left = seconds
        while seconds_left > 0:
            awaited = [_("que caduque una reserva (o libérela en `prepare`)")]
            self._on_wait(awaited, seconds_left, is_reminder=seconds_left < seconds)
            time.sleep(min(seconds_left, REMINDER_INTERVAL))
            seconds_left -= REMINDER_INTERVAL
        self.claim_seconds += seconds

    def is_refusal_temporary(self) -> bool:
        """Return whether a new request ends well, after a wait as long as for a rate limit."""
        if self.system.tables.put.in_worker:  # there is no web server to limit it
            return False
        self._refusals.wait_for_possible_rate_limit()
        request, _probe = self._follow_once()
        return request.has_ended_well

    def _create_probe(self) -> Probe:
        probe = Probe(
            self._sources, self._journals, self._siblings, self.postponed, self._on_wait, time_limits=self.time_limits
        )
        if self.watcher:
            probe.earlier_rows = frozenset(self.watcher.leftovers.rows)
        return probe

    def _note_request(self, probe: Probe) -> None:
        """Remember the names of a finished request's tasks, and whether the application accepted it."""
        if probe.failed_runs:  # after an injected error, a new name is a handler's, such as an errback
            self.handler_tasks |= {event.name for event in probe.new_events} - self._task_names
        else:
            self._task_names |= probe.names
        if probe.id:  # only an accepted request has one
            self.trailing.request_count += 1
        if probe.id or probe.was_crashed:
            self._refusals.note_accepted_request()

    def _check_no_beat(self, probe: Probe) -> None:
        """Raise SuiteError if the periodic task has had a tick that is not the proof's, which may take its work."""
        is_periodic = bool(self.system.tables.put.every)
        if not is_periodic or not probe.own_tasks:
            return
        task = next(iter(probe.own_tasks.values()))
        ticks = {event.task for event in probe.new_events if event.name == task and not event.parent}
        foreign_ticks = ticks - probe.own_tasks.keys() - self._siblings.earlier
        # Both signs are needed: a probe misses a tick between two requests, and a beat without a journal has no record.
        last_times = [beat.sent[task][-1] for beat in read_beats(self.system.journals) if task in beat.sent]
        has_beat_sent_it = max(last_times, default=0.0) > self._sources.started
        if foreign_ticks or has_beat_sent_it:
            raise SuiteError(
                _("beat u otro proceso también publica «{task}». Deténgalo o quítele esa tarea, y repita.", task=task)
            )

    def _may_get_task(self, instance: Instance) -> bool:
        """Return whether an instance has run a task of the request, or may consume one of its queues."""
        if instance.process.name in self._used_process_names:
            return True
        if self.queues:
            return any(self.queues.intersection(worker.queues) for worker in instance.workers)
        put = self.system.tables.put
        if put.in_worker:  # until the first request, it is unknown to which queue the application routes the task
            return any(put.task in worker.tasks for worker in instance.workers)
        return False

    def _may_have_run_before_commit(self, probe: Probe) -> bool:
        """Return whether a request was accepted by code that is known to publish a task before its commit."""
        if not probe.id or self.usual is None:
            return False
        return self.usual.has_early_publication

    def _follow_once(
        self, *, finds_siblings: bool = False, start_timeout: float = 0.0
    ) -> tuple[UncrashedRequest, Probe]:
        """Send one request without a fault, wait for its end, and return its result and its probe.

        With `finds_siblings`, look for new siblings. An unreachable web server is retried for `start_timeout` seconds.
        """
        deadline = time.monotonic() + start_timeout

        def send_and_judge(probe: Probe) -> tuple[CrashRow | None, Probe]:
            """Return the request's row and its probe. There is no row if the web server may still be starting."""
            try:
                probe.send()
            except Missed as exc:
                may_be_starting = isinstance(exc, Unreachable) and time.monotonic() < deadline
                if may_be_starting:
                    return None, probe
                return make_unknown_row(exc, probe), probe
            if finds_siblings:
                probe.discover_siblings()
            return judge_baseline(probe, self.postponed), probe

        while True:
            row, probe = self.run_request(send_and_judge)
            if row is not None:
                needs_another_try = self._extend_wait_for_postponed_tasks(row, probe)
                if not needs_another_try:
                    return self._record_uncrashed(row, probe), probe
            time.sleep(RETRY_INTERVAL)

    def _extend_wait_for_postponed_tasks(self, row: CrashRow, probe: Probe) -> bool:
        """Wait longer from now on, if the first request is undecided for that reason. Return whether it will.

        An order's only task has `countdown=60`, and the deadline is 30 s. `[app] longest` may allow that wait.
        """
        if self.uncrashed.has_success:
            return False
        if row.outcome is not CrashOutcome.UNKNOWN:
            return False
        return self.postponed.wait_longer(probe.postponed_tasks)

    def _record_uncrashed(self, row: CrashRow, probe: Probe) -> UncrashedRequest:
        """Add a request to those without a fault, and return its entry, with the effects that it lacks."""
        request = self.uncrashed.add(row, probe.trace.failures, probe.operations)
        if self.watcher is None:  # there are no baselines to compare it with yet
            self._uncompared.append((request, probe))
        elif probe.id:
            self.watcher.note_later_request(probe)
            if request.has_ended_well:
                self.watcher.wait_for_helpers(probe)
            self._add_missing_effects(self.watcher, request, probe)
        self.damage.note_uncrashed(probe, request.row)
        if request.has_ended_well:
            self.uncrashed.note_recovery()
            self.time_limits.note_request(probe.seconds)
        return request

    def _add_missing_effects(self, watcher: EffectWatcher, request: UncrashedRequest, probe: Probe) -> None:
        """Compare a request without a fault with the baselines, and store with it the effects that it lacks."""
        observation = watcher.observe(probe, with_relayed=False)
        missing = self.analyze(Evidence(NO_CRASH, observation=observation)).missing
        if missing:
            task_before_commit = watcher.usual.find_idle_early_task(observation)
            self.uncrashed.add_missing_effects(request, missing, task_before_commit)
