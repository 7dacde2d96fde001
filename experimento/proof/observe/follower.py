"""Follow requests without a crash, to learn their tasks and effects and where they can be crashed."""

import math
import time
from collections.abc import Callable, Iterator, Sequence
from contextlib import closing, contextmanager
from dataclasses import replace
from typing import NamedTuple, TypeVar

from comun.config.durations import spoken
from comun.config.settings import Settings
from comun.errors import SuiteError
from comun.i18n.language import _
from comun.text import clean
from experimento.journal.trace import Trace
from experimento.journal.worker_records import read_beats
from experimento.journal.workers import Worker
from experimento.processes.find import find_instances
from experimento.processes.instance import BROKER, Instance, list_workers
from experimento.processes.services import RELAY_PROCESS, WEB_PROCESS, find_services
from experimento.processes.waiting import READY
from experimento.proof.compare.usual import Baseline, UsualRequest
from experimento.proof.judge.model import Analysis
from experimento.proof.judge.uncrashed import UncrashedRequest, UncrashedRequests
from experimento.proof.judge.verdict import analyze, choose_policy, judge_trial
from experimento.proof.model.declarations import Declarations
from experimento.proof.model.evidence import NO_CRASH, Evidence
from experimento.proof.model.points import BASELINE, CrashPoint
from experimento.proof.model.recording import list_effects, select_outside_tasks
from experimento.proof.model.row import CrashOutcome, CrashRow
from experimento.proof.observe.baselines import BaselineSearch, RecordedRequest
from experimento.proof.observe.effects import EffectWatcher, suggests_relay
from experimento.proof.observe.postponed import PostponedTasks
from experimento.proof.observe.probe import CONFIRMATION, Probe, WaitListener
from experimento.proof.observe.request_state import wait_for_state
from experimento.proof.observe.sending import LockedOut, Missed, RateLimited, Refused, Unreachable
from experimento.proof.observe.siblings import Siblings
from experimento.proof.observe.time_limits import TimeLimits
from experimento.proof.observe.trailing import TrailingWork
from experimento.proof.planning import plan_crashes, plan_web_faults
from experimento.system.evidence.application import ApplicationEvidence
from experimento.system.preparation import prepare_request
from experimento.system.reading import System

_MAX_BASELINES = 8  # the most requests to send in search of two with the same effects
MAX_HARMED = 10  # requests in a row that may fail by themselves, once another has ended well
_MAX_FIRST_HARMED = 4  # the same, while none has ended well
_SLOW_FAILURE = 120.0  # seconds; a first request that takes longer to fail, as after retries, is the only one
_MAX_FAILURES = 2  # the application counts as broken after this many requests go wrong for no known reason
_MAX_REFUSALS = 3  # the proof ends after this many refusals in a row
_LONGEST_RETRY_AFTER = 60.0  # seconds of a rate limit that the proof waits out
_RETRY_AFTER_MARGIN = 1.0  # seconds; servers round the header down
_RETRY_INTERVAL = 0.5  # seconds between two requests to a web server that is starting
_T = TypeVar("_T")


class CrashPlan(NamedTuple):
    """The row of a request without a crash, and the crashes to make. There are none if that request went wrong."""

    baseline: CrashRow
    points: Sequence[CrashPoint] = ()

    @property
    def task_names(self) -> frozenset[str]:
        return frozenset(point.task for point in self.points)


class Follower:
    """What a proof knows about the application's request. Methods raise SuiteError if the proof cannot go on."""

    def __init__(self, system: System, settings: Settings, on_wait: WaitListener) -> None:
        self.system = system
        self._on_wait = on_wait
        self._sources = ApplicationEvidence(system, settings, started=time.time())
        self._journals, _query = self._sources.question((), 0.0)  # kept, so that each account reads only new lines
        self._siblings = Siblings(excluded=set(self._journals.ignore), earlier=set())
        self._worker_table_names: set[str] = set()  # the `[[process]]` tables that ran a task of the request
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
        self._lockout: LockedOut | None = None
        self._refusals = 0  # how many requests in a row that were meant for a crash have been refused
        self._knows_tasks = False  # a request has ended well while its siblings were looked for
        self._uncompared: list[tuple[UncrashedRequest, Probe]] = []  # those followed before the baselines were chosen
        self.uncrashed = UncrashedRequests()
        self.handler_tasks: set[str] = set()  # the names of the tasks that only injected errors ran, such as errbacks
        self.queues: set[str] = set()
        self.request_seconds = 0.0  # how long the baseline took
        self.claim_seconds = 0.0  # how long the proof has waited for claims
        self.countdowns: dict[str, float] = {}  # the seconds for which every request waits, by task name
        self.watcher: EffectWatcher | None = None  # None unless the workers record effects
        self.web = ""  # the `[[process]]` that had the effects of the web request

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
        finally:
            probe.close()
            if self.watcher:
                self.watcher.leftovers.forget_removed_rows(probe.operations)
            if probe.failed_runs:
                self.handler_tasks |= {event.name for event in probe.new_events} - self._task_names
            else:
                self._task_names |= probe.names
            if probe.id:
                self.trailing.request_count += 1
            if probe.id or probe.was_crashed:
                self._refusals = 0

    def make_observer(self) -> closing[Probe]:
        """Return a probe that sends nothing, and from which nothing is learned."""
        return closing(self._create_probe())

    def _create_probe(self) -> Probe:
        probe = Probe(
            self._sources, self._journals, self._siblings, self.postponed, self._on_wait, time_limits=self.time_limits
        )
        if self.watcher:
            probe.earlier_rows = frozenset(self.watcher.leftovers.rows)
        return probe

    def run_request(self, send: Callable[[Probe], _T]) -> _T:
        """Call `send` with a new probe, and again after waiting out a short rate limit.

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
                seconds = exc.seconds if isinstance(exc, RateLimited) else math.inf
                if self._lockout or seconds > _LONGEST_RETRY_AFTER or waits == _MAX_REFUSALS:
                    self._lockout = exc
                    raise
            waits += 1
            self._on_wait([_("que pase el límite de peticiones")], math.ceil(seconds + _RETRY_AFTER_MARGIN))
            time.sleep(seconds + _RETRY_AFTER_MARGIN)

    def _check_no_beat(self, probe: Probe) -> None:
        """Raise SuiteError if the periodic task has had a tick that is not the proof's, which may take its work."""
        if not (self.system.tables.put.every and probe.own_tasks):
            return
        task = next(iter(probe.own_tasks.values()))
        ticks = {event.task for event in probe.new_events if event.name == task and not event.parent}
        foreign_ticks = ticks - probe.own_tasks.keys() - self._siblings.earlier
        # A probe misses a tick between two requests, and a beat without a journal has no record.
        last_times = [beat.sent[task][-1] for beat in read_beats(self.system.journals) if task in beat.sent]
        if foreign_ticks or max(last_times, default=0.0) > self._sources.started:
            raise SuiteError(
                _("beat u otro proceso también publica «{task}». Deténgalo o quítele esa tarea, y repita.", task=task)
            )

    def check_lockout(self) -> None:
        """Raise LockedOut if the application has stopped letting the proof's requests in."""
        if self._lockout:
            raise self._lockout

    def follow_missed(self, probe: Probe, miss: Missed) -> UncrashedRequest | None:
        """Follow a request that did not get to its crash. Return None if it never reached the application."""
        if probe.id:
            return self._record_uncrashed(_judge_baseline(probe), probe)
        if not isinstance(miss, Refused):
            return None
        request = self._record_uncrashed(_make_unknown_row(miss, probe), probe)
        self._refusals += 1
        if self._refusals >= _MAX_REFUSALS:
            raise LockedOut(_("{why}. Revise la sesión, los permisos y los límites de peticiones.", why=miss))
        return request

    def wait_for_late_effects(self, probe: Probe) -> None:
        """Wait for the effects that the web server has after its response, if it has any."""
        if self._expects_late_effects:
            probe.wait_for_late_effects(self._lateness)

    def list_instances(self) -> list[Instance]:
        """Return the instances that may get one of the request's tasks."""
        put = self.system.tables.put
        instances = []
        for instance in find_instances(self.system):
            shares_queue = any(self.queues.intersection(worker.queues) for worker in instance.workers)
            # Until the first request, it is unknown to which queue the application routes the task.
            may_publish = (
                put.in_worker and not self.queues and any(put.task in worker.tasks for worker in instance.workers)
            )
            if shares_queue or may_publish or instance.process.name in self._worker_table_names:
                instances.append(instance)
        return instances

    def list_workers(self) -> list[Worker]:
        return list_workers(self.list_instances())

    def follow_request(self) -> CrashPlan:
        """Follow a request without a crash, learn its tasks, and plan their crashes.

        If it has siblings, an idle period and a second request distinguish them from the tasks of other clients.
        """
        self._journals.read()
        self._siblings.earlier.update(self._journals.sample)
        row, probe = self._follow_until_success(discovers=True)
        siblings_by_request = [probe.siblings]
        if probe.siblings and row.outcome is CrashOutcome.ONCE:
            relay_delay = probe.seconds if probe.late_tasks else 0.0
            with self.make_probe() as idle:
                self._siblings.foreign = idle.list_foreign_tasks(CONFIRMATION + relay_delay)
            row, probe = self._follow_until_success(discovers=True)
            siblings_by_request.append(probe.siblings)
        self.queues |= probe.trace.queues - {""}
        if row.outcome is not CrashOutcome.ONCE:
            return CrashPlan(row)
        self._siblings.learn(siblings_by_request, has_journal=probe.has_journal, has_id=probe.has_id)
        self._siblings.late = probe.late_tasks
        self.request_seconds = row.seconds
        self.countdowns = self.postponed.find_awaited_delays(probe.own_tasks)
        self._knows_tasks = True
        return CrashPlan(row, self._plan_task_crashes(probe))

    def record_effects(self, on_request: Callable[[], object]) -> CrashPlan:
        """Follow requests while the agent records, until two have the same effects. Plan the crashes from them.

        `on_request` is called before each request from now on.
        """
        services = find_services(self.system)
        self._on_request = on_request
        self._expects_late_effects = bool(services)
        search = BaselineSearch(self._siblings)
        self._uncompared.clear()  # nothing was recorded of them
        for _request in range(_MAX_BASELINES):
            row, probe = self._follow_recorded_request(services)
            if row.outcome is not CrashOutcome.ONCE:
                return CrashPlan(row)
            baseline_row = replace(row, is_compared=True)
            search.add(self._make_baseline(probe, services))
            if search.has_matching_pair:
                break

        baselines = search.choose_baselines()
        watcher = self._start_watcher(baselines)
        self._compare_earlier_requests(watcher)
        web_points = plan_web_faults(self.web, watcher.gaps)
        task_points = self._plan_task_crashes(baselines[-1].probe)
        return CrashPlan(baseline_row, web_points + task_points)

    def check_next_request(self) -> list[UncrashedRequest]:
        """Send requests after a crash until one ends well. If two go wrong first for no known reason, return them."""
        unexplained = []
        for _try in range(MAX_HARMED):
            request, probe = self._follow_once(start_timeout=READY)
            if request.has_ended_well:
                break
            if not (request.is_harmed and self.uncrashed.is_spontaneous(request)):
                unexplained.append(request)
            if len(unexplained) < _MAX_FAILURES:
                continue
            if probe.id and self.usual and self.usual.has_early_publication:
                break  # a task that runs before its commit may fail in any way
            return unexplained
        return []

    def wait_for_claim(self, seconds: float) -> None:
        """Let a claim that stops every tick grow old, since its time in a row cannot be moved."""
        self._on_wait([_("que caduque una reserva (o libérela en `prepare`)")], seconds)
        time.sleep(seconds)
        self.claim_seconds += seconds

    def is_refusal_temporary(self) -> bool:
        """Wait as long as for a rate limit, and return whether a request ends well then."""
        if self.system.tables.put.in_worker:
            return False
        seconds = _LONGEST_RETRY_AFTER + _RETRY_AFTER_MARGIN
        self._on_wait([_("que pase un posible límite de peticiones")], seconds)
        time.sleep(seconds)
        request, _probe = self._follow_once()
        return request.has_ended_well

    def _follow_recorded_request(self, services: Sequence[Instance]) -> tuple[CrashRow, Probe]:
        """Follow a request. If it suggests a relay or is the first to end well, learn the tasks and follow another."""
        row, probe = self._follow_until_success(start_timeout=READY)
        if row.outcome is not CrashOutcome.ONCE:
            return row, probe
        if self._suspects_relay(probe, services):
            self._siblings.awaits_relay = True
        elif self._knows_tasks:
            return row, probe
        self.follow_request()
        return self._follow_until_success()

    def _follow_until_success(self, *, discovers: bool = False, start_timeout: float = 0.0) -> tuple[CrashRow, Probe]:
        """Follow requests until one ends well, or too many have not. Return the last one."""
        max_harmed = MAX_HARMED if self.uncrashed.has_success else _MAX_FIRST_HARMED
        max_undecided = _MAX_FAILURES if self.uncrashed.has_success else 1  # each may take the whole deadline
        undecided = 0
        for _try in range(max_harmed):
            request, probe = self._follow_once(discovers=discovers, start_timeout=start_timeout)
            if not request.is_harmed:
                undecided += 1
            is_costly = not self.uncrashed.has_success and request.row.seconds > _SLOW_FAILURE
            if request.has_ended_well or undecided == max_undecided or is_costly:
                break
        return request.row, probe

    def _follow_once(self, *, discovers: bool = False, start_timeout: float = 0.0) -> tuple[UncrashedRequest, Probe]:
        """Send one request without a crash, and follow it to its end.

        With `discovers`, look for new siblings. An unreachable web server is retried for `start_timeout` seconds.
        """
        deadline = time.monotonic() + start_timeout

        def follow(probe: Probe) -> tuple[CrashRow | None, Probe]:
            try:
                probe.send()
            except Missed as exc:
                may_be_starting = isinstance(exc, Unreachable) and time.monotonic() < deadline
                return None if may_be_starting else _make_unknown_row(exc, probe), probe
            if discovers:
                probe.discover_siblings()
            return _judge_baseline(probe), probe

        while True:
            row, probe = self.run_request(follow)
            if row and not self._needs_postponed_tasks(row, probe):
                return self._record_uncrashed(row, probe), probe
            time.sleep(_RETRY_INTERVAL)

    def _needs_postponed_tasks(self, row: CrashRow, probe: Probe) -> bool:
        """Return whether the first request says nothing without its postponed tasks, which are awaited from now on."""
        if self.uncrashed.has_success or row.outcome is not CrashOutcome.UNKNOWN:
            return False
        return self.postponed.wait_longer(probe.postponed_tasks)

    def _record_uncrashed(self, row: CrashRow, probe: Probe) -> UncrashedRequest:
        """Keep a request without a crash, with the effects that it lacks."""
        request = self.uncrashed.add(row, probe.trace.failures, probe.operations)
        if self.watcher is None:
            self._uncompared.append((request, probe))
        elif probe.id:
            self.watcher.note_later_request(probe)
            if request.has_ended_well:
                self.watcher.wait_for_helpers(probe)
            self._add_missing_effects(self.watcher, request, probe)
        if request.has_ended_well:
            self.uncrashed.note_recovery()
            self.time_limits.note_request(probe.seconds)
        return request

    def _compare_earlier_requests(self, watcher: EffectWatcher) -> None:
        """Find the effects that the failed baselines lack. The others may differ, as when they fill a cache."""
        for request, probe in self._uncompared:
            if request.is_harmed or watcher.usual.find_idle_early_task(probe.observe()):
                self._add_missing_effects(watcher, request, probe)

    def _add_missing_effects(self, watcher: EffectWatcher, request: UncrashedRequest, probe: Probe) -> None:
        observation = watcher.observe(probe, with_relayed=False)
        if missing := self.analyze(Evidence(NO_CRASH, observation=observation)).missing:
            self.uncrashed.add_missing_effects(request, missing, watcher.usual.find_idle_early_task(observation))

    def _start_watcher(self, requests: Sequence[RecordedRequest]) -> EffectWatcher:
        """Make these requests the reference for all later ones, and learn how late their effects come."""
        points = self._plan_task_crashes(requests[-1].probe)
        # A late effect that a baseline has seen takes no longer than this. What goes on afterwards is not the proof's.
        longest_delay = time.time() - self._sources.started
        delays = self._measure_delays(requests, longest_delay)
        foreign_sites = frozenset(site for site, delay in delays.items() if delay > longest_delay)
        self.trailing.foreign_sites = set(foreign_sites)
        app = self.system.tables.app
        usual = UsualRequest(
            [replace(request.baseline, foreign_sites=foreign_sites) for request in requests],
            recorded_tasks=frozenset(point.task for point in points if point.process),
            web=self.web,
            needs_work=self.system.tables.put.needs_work,
            ignored_tasks=app.ignore if app else (),
            ignored_effects=app.ignore_effects if app else (),
            postponed_tasks=frozenset(self.postponed.names),
            has_witness=bool(self.system.tables.witness),
            declared=Declarations.from_table(app),
        )
        self.watcher = EffectWatcher(self.system, usual, requests[-1].probe)
        self.time_limits.usual = usual
        self._expects_late_effects = any(baseline.late_sites for baseline in usual.baselines)
        self._lateness = max((delay for delay in delays.values() if delay <= longest_delay), default=0.0)
        return self.watcher

    def _measure_delays(self, baselines: Sequence[RecordedRequest], longest: float) -> dict[str, float]:
        """Wait while the web server still has late effects, until each of their sites ends or outlasts `longest`.

        Return the seconds from the last request to each site's last effect. A late effect that seemed to be a request's
        own may have been the previous request's, or another client's.
        """
        sites = set.union(*(baseline.late_sites for _probe, baseline in baselines))
        if not sites:
            return {}
        last_sent_at = baselines[-1].probe.sent_at
        # Late effects are as far apart as the requests.
        timeout = last_sent_at - baselines[0].probe.sent_at + _RETRY_INTERVAL
        delays: dict[str, float] = {}
        with self.make_observer() as idle:
            while sites and (recurring := _wait_for_sites(idle, sites, timeout)):
                delay = time.time() - last_sent_at
                delays |= dict.fromkeys(recurring, delay)
                if delay > longest:
                    sites -= recurring
        return delays

    def _suspects_relay(self, probe: Probe, services: Sequence[Instance]) -> bool:
        """Return whether there are signs of a relay that the proof has not waited for yet."""
        if self._siblings.awaits_relay or self.has_relay or self.system.tables.put.task:
            return False
        has_relay_process = any(service.process.name == RELAY_PROCESS for service in services)
        return has_relay_process or suggests_relay(probe.operations)

    def _make_baseline(self, probe: Probe, services: Sequence[Instance]) -> RecordedRequest:
        """Pair a request with the web server's processes, and identify that server if it is still unknown."""
        names = self.trailing.map_processes_to_services(probe.operations) if services else {}
        if not self.web:
            self.web = _identify_web_server(probe, names)
        web_processes = {process for process, name in names.items() if name == self.web}
        return RecordedRequest(probe, Baseline(probe.observe(), frozenset(web_processes)))

    def _plan_task_crashes(self, probe: Probe) -> list[CrashPoint]:
        """Return the crashes of a request's tasks, without relays and the siblings that other requests lack."""
        strays = [sibling.task for sibling in probe.siblings if sibling.name not in self._siblings.expected]
        stray_tasks = Trace.of("", probe.trace.entries, *strays).tasks
        relays = self._siblings.relays
        events = [event for event in probe.events if event.task not in stray_tasks and event.name not in relays]
        workers = {
            worker.process: (instance.process.name, worker)
            for instance in find_instances(self.system)
            for worker in instance.workers
        }
        has_broker = any(process.name == BROKER for process in self.system.tables.process)
        interval = self.system.tables.put.every
        points = plan_crashes(events, workers, has_broker=has_broker, usual=self.usual, interval=interval)
        self._worker_table_names = {point.process for point in points}
        return points


def _wait_for_sites(probe: Probe, sites: set[str], seconds: float) -> set[str]:
    """Wait for a new effect outside tasks at one of some sites. Return the sites that had one."""
    start = len(probe.operations)

    def list_new_sites() -> set[str]:
        operations = select_outside_tasks(probe.operations[start:])
        return sites & {effect.site for effect in list_effects(operations)}

    probe.wait(list_new_sites, seconds)
    return list_new_sites()


def _judge_baseline(probe: Probe) -> CrashRow:
    """Wait for the end of a request that was sent without a crash, and return its row."""
    began = time.monotonic() - probe.seconds  # leaves out the wait for further siblings
    state = wait_for_state(probe)
    if probe.is_looping:
        why = _(
            "«{task}» seguía atascada tras {time}, y se publicará una y otra vez hasta que se libere lo que espera",
            task=clean(probe.trace.hops.most_common(1)[0][0], 200),
            time=spoken(round(probe.seconds)),
        )
        return replace(_make_unknown_row(why, probe), request=probe.id)
    row = judge_trial(Evidence(NO_CRASH, probe.id, state), usual=None)
    lacks_result = not probe.events or (state.effects == 0 and not probe.trace.failures)
    if lacks_result and probe.postponed_tasks:
        why = _("su resultado puede depender de una tarea programada para después de [require] deadline")
        return _make_unknown_row(why, probe)
    if probe.reply and not probe.events:  # a form's error may come with the status of a success
        try:
            probe.reply.check_words()
        except Refused as exc:
            return _make_unknown_row(exc, probe)
    if row.outcome is CrashOutcome.ONCE and not probe.events:  # such as an answer from a cache
        row = _make_unknown_row(_("la petición no publicó ninguna tarea nueva"), probe)
    return replace(row, seconds=time.monotonic() - began, sent_at=probe.sent_at)


def _make_unknown_row(why: Missed | str, probe: Probe) -> CrashRow:
    return CrashRow(BASELINE, CrashOutcome.UNKNOWN, why=str(why), sent_at=probe.sent_at)


def _identify_web_server(probe: Probe, service_by_process: dict[str, str]) -> str:
    """Return the service that is named `web`, or else the first that had an effect before the response, or ""."""
    if WEB_PROCESS in service_by_process.values():
        return WEB_PROCESS
    early_operations = probe.operations[: probe.operations_before_response]
    early_processes = {operation.process for operation in early_operations}
    return next((name for process, name in service_by_process.items() if process in early_processes), "")
